//! The layout of a log directory: the names of its directories and files, and the small files that
//! identify its owner. It follows Kafka's layout wherever Kafka has one, so that Kafka's tools can
//! inspect it.
//!
//! ```text
//! .lock                              held by the one process that uses the directory
//! meta.properties                    cluster, node and directory id (Kafka's format)
//! ottla.format                       version of this layout; Kafka's directories have none
//! .kafka_cleanshutdown               present only after a clean shutdown
//! ottla.files                        the files of the logs at that shutdown
//! ottla.run                          the number and broker epoch of the latest run
//! *-checkpoint                       offsets of all partitions: see checkpoint.rs
//! ottla-*.ids                        the same offsets by topic id
//! ottla-journal-0, ottla-journal-1   the write-ahead journal; absent after a clean shutdown
//! ottla-append-times-0, -1           the newest append times of all logs
//! ottla-metadata/                    the controller's log; in one of the directories
//! ottla.directories                  next to it: the broker's directories at its last startup
//! ottla-images/                      RocksDB: state of internal topics; may be deleted
//! ottla-keys/                        RocksDB: indexes of keys; may be deleted
//! ottla-tier-cache/                  records read from the remote tier; may be deleted
//! kafka-cluster-metadata/            Kafka's metadata log, in an adopted directory
//! TOPIC-PARTITION/                   one partition: segments, partition.metadata, ...
//! TOPIC-PARTITION.UUID-delete/       a deleted partition whose files are still to be removed
//! ```
//!
//! Names are parsed strictly. Any name that this module would not have produced is
//! [`DirName::Other`] and is left untouched.

use std::io;

use ottla_protocol::topic_name;
use ottla_protocol::types::{Offset, TopicId, TopicPartition};
use uuid::Uuid;

use crate::disk::{Disk, LockError, read_file, write_file_atomically};

mod adopt;
pub(crate) mod checked;
mod directories;
mod identity;
mod properties;
mod run;

#[cfg(test)]
mod tests;

pub use adopt::{KAFKA_METADATA_DIR, KAFKA_METADATA_KEPT, Owner, adopt, adopt_beside, owner};
pub use directories::{DIRECTORIES, KnownDirectory, read_directories, write_directories};
pub(crate) use identity::raise_format;
pub use identity::{
    DirectoryId, Identity, LogDir, NewIds, OpenError, Wanted, has_identity, lacks_identity, open,
    prepare,
};
pub(crate) use run::Run;
pub use run::{RUN, begin_run, end_run, recorded_run};

pub const META_PROPERTIES: &str = "meta.properties";
pub const FORMAT_STAMP: &str = "ottla.format";
pub const CLEAN_SHUTDOWN: &str = ".kafka_cleanshutdown";
/// While this file exists, the directory's logs are suspected of having lost records. It is needed
/// because the evidence of data loss does not survive the startup that found it. Releases at level
/// 0 ignore the file.
pub const SUSPECT_MARKER: &str = "ottla.suspect";
pub const CONTROLLER_DIR: &str = "ottla-metadata";
pub const IMAGES_DIR: &str = "ottla-images";
/// The folder of the topics' key indexes, which can be rebuilt from the logs.
pub const KEYS_DIR: &str = "ottla-keys";
/// The folder of the cache of tiered records. Every start empties it.
pub const TIER_CACHE_DIR: &str = "ottla-tier-cache";
pub const PARTITION_METADATA: &str = "partition.metadata";

/// The format of a directory that has never had a journal. Release 0.2.0 reads and writes this
/// version.
const FORMAT_WITHOUT_JOURNAL: u32 = 1;
/// The format of a directory that may have a journal, and the highest that this build reads.
pub const FORMAT_VERSION: u32 = 3;

/// The longest name a directory may have.
const NAME_SIZE_BYTES_MAX: usize = 255;
const SMALL_FILE_SIZE_BYTES_MAX: u64 = 64 << 10;

/// Why a log directory cannot be used. The caller knows which directory it is.
#[derive(Debug, thiserror::Error)]
pub enum LayoutError {
    #[error(
        "the directory belongs to cluster {found}, but this broker belongs to cluster {wanted}"
    )]
    OtherCluster { found: String, wanted: String },
    #[error("the directory belongs to node {found}, but this is node {wanted}")]
    OtherNode { found: i32, wanted: i32 },
    #[error(
        "the directory has format {found}, but this build supports formats up to {FORMAT_VERSION}"
    )]
    NewerFormat { found: u32 },
    #[error("the directory is empty, but it was expected to contain data")]
    Empty,
    #[error(
        "the directory was written by Apache Kafka ({META_PROPERTIES} without {FORMAT_STAMP}); \
         `ottla storage adopt` takes it over"
    )]
    KafkaDirectory,
    #[error("{file}: line {line}: {problem}")]
    Malformed {
        file: String,
        line: u32,
        problem: &'static str,
    },
    #[error(transparent)]
    Locked(#[from] LockError),
    #[error("the directory is not writable: {0}")]
    NotWritable(#[source] io::Error),
    #[error("the directory's disk is full: {0}")]
    Full(#[source] io::Error),
    #[error("{file}: {source}")]
    Io { file: String, source: io::Error },
}

impl LayoutError {
    fn malformed(file: &str, line: u32, problem: &'static str) -> LayoutError {
        LayoutError::Malformed {
            file: file.to_owned(),
            line,
            problem,
        }
    }

    fn io(file: &str, source: io::Error) -> LayoutError {
        use io::ErrorKind::{PermissionDenied, QuotaExceeded, ReadOnlyFilesystem, StorageFull};
        match source.kind() {
            PermissionDenied | ReadOnlyFilesystem => LayoutError::NotWritable(source),
            StorageFull | QuotaExceeded => LayoutError::Full(source),
            _ => LayoutError::Io {
                file: file.to_owned(),
                source,
            },
        }
    }
}

/// The kind of folder that a name in a log directory denotes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DirName {
    Partition(TopicPartition),
    /// A folder that awaits removal. Long topic names are shortened, so the name does not identify
    /// the partition.
    Deleted,
    /// An unfinished copy of a partition from another log directory (Kafka's future replica).
    Future,
    /// A partition folder that the cluster metadata does not assign to this broker.
    Stray,
    Other,
}

pub fn partition_dir(partition: &TopicPartition) -> String {
    partition.to_string()
}

/// Returns the name under which a deleted partition awaits removal. `unique` distinguishes it from
/// earlier partitions of the same name. As in Kafka, long topic names are shortened to fit the file
/// system's limit.
pub fn deleted_dir(partition: &TopicPartition, unique: Uuid) -> String {
    suffixed_dir(partition, unique, "delete")
}

/// Returns the name for the copy of a partition that is being moved from another log directory. It
/// is Kafka's name, shortened as in [`deleted_dir`].
pub fn future_dir(partition: &TopicPartition, unique: Uuid) -> String {
    suffixed_dir(partition, unique, "future")
}

fn suffixed_dir(partition: &TopicPartition, unique: Uuid, kind: &str) -> String {
    let suffix = format!("-{}.{}-{kind}", partition.partition, unique.simple());
    let topic = &*partition.topic;
    // Topic names are ASCII, so they can be shortened at any byte.
    let len = topic.len().min(NAME_SIZE_BYTES_MAX - suffix.len());
    format!("{}{suffix}", topic.get(..len).unwrap_or_default())
}

/// Returns the name under which a folder that belongs to no replica is kept. A long name loses its
/// first characters, so that the partition index stays in it.
pub fn stray_dir(folder: &str, unique: Uuid) -> String {
    let suffix = format!(".{}-stray", unique.simple());
    let excess = (folder.len() + suffix.len()).saturating_sub(NAME_SIZE_BYTES_MAX);
    format!("{}{suffix}", folder.get(excess..).unwrap_or(folder))
}

/// Returns the original folder name in a name made by [`stray_dir`], or `None` for any other name.
pub fn stray_origin(name: &str) -> Option<&str> {
    let (origin, unique) = name.strip_suffix("-stray")?.rsplit_once('.')?;
    Uuid::try_parse(unique).is_ok().then_some(origin)
}

/// Parses the partition index from a [`future_dir`] name, whose topic may be shortened.
pub fn future_index(name: &str) -> Option<i32> {
    let (partition, _) = name.strip_suffix("-future")?.rsplit_once('.')?;
    let (_, digits) = partition.rsplit_once('-')?;
    digits.parse().ok().filter(|index| *index >= 0)
}

pub fn parse_dir(name: &str) -> DirName {
    if let Some(partition) = parse_partition(name) {
        return DirName::Partition(partition);
    }
    let Some((rest, kind)) = name.rsplit_once('-') else {
        return DirName::Other;
    };
    let Some((partition, unique)) = rest.rsplit_once('.') else {
        return DirName::Other;
    };
    if parse_partition(partition).is_none() || Uuid::try_parse(unique).is_err() {
        return DirName::Other;
    }
    match kind {
        "delete" => DirName::Deleted,
        "future" => DirName::Future,
        "stray" => DirName::Stray,
        _ => DirName::Other,
    }
}

fn parse_partition(name: &str) -> Option<TopicPartition> {
    let (topic, digits) = name.rsplit_once('-')?;
    let partition: i32 = digits.parse().ok()?;
    let canonical = partition >= 0 && digits == partition.to_string();
    (canonical && topic_name::validate(topic).is_ok())
        .then(|| TopicPartition::new(topic, partition))
}

/// The files of a segment, named after its first offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SegmentFile {
    Log,
    OffsetIndex,
    TimeIndex,
    TransactionIndex,
    /// The producer state at that offset. It is not part of the segment that starts there.
    ProducerSnapshot,
}

impl SegmentFile {
    pub const ALL: [SegmentFile; 5] = [
        SegmentFile::Log,
        SegmentFile::OffsetIndex,
        SegmentFile::TimeIndex,
        SegmentFile::TransactionIndex,
        SegmentFile::ProducerSnapshot,
    ];

    pub fn suffix(self) -> &'static str {
        match self {
            SegmentFile::Log => ".log",
            SegmentFile::OffsetIndex => ".index",
            SegmentFile::TimeIndex => ".timeindex",
            SegmentFile::TransactionIndex => ".txnindex",
            SegmentFile::ProducerSnapshot => ".snapshot",
        }
    }

    /// Returns the file name for a base offset, such as `00000000000000000042.log`.
    pub fn name(self, offset: Offset) -> String {
        format!("{:020}{}", offset.0, self.suffix())
    }

    /// The reverse of [`SegmentFile::name`]; `None` for everything else.
    pub fn parse(name: &str) -> Option<(Offset, SegmentFile)> {
        let (digits, _) = name.split_at_checked(20)?;
        let digits_only = digits.bytes().all(|byte| byte.is_ascii_digit());
        let offset = Offset(digits.parse().ok().filter(|_| digits_only)?);
        let file = SegmentFile::ALL
            .into_iter()
            .find(|file| name[20..] == *file.suffix())?;
        Some((offset, file))
    }
}

/// Formats the file that records the topic id of a partition directory.
pub(crate) fn format_partition_metadata(topic: TopicId) -> String {
    format!("version: 0\ntopic_id: {topic}")
}

/// Reads a partition directory's topic id. Returns `None` if the file is missing.
pub fn read_partition_metadata(disk: &dyn Disk, dir: &str) -> Result<Option<TopicId>, LayoutError> {
    let path = format!("{dir}/{PARTITION_METADATA}");
    let Some(content) = read_small(disk, &path)? else {
        return Ok(None);
    };
    let malformed = |line, problem| LayoutError::malformed(&path, line, problem);
    let text =
        std::str::from_utf8(&content).map_err(|_| malformed(1, "the file is not valid UTF-8"))?;
    let mut lines = text.lines();
    if lines.next() != Some("version: 0") {
        return Err(malformed(1, "expected \"version: 0\""));
    }
    let id = lines
        .next()
        .and_then(|line| line.strip_prefix("topic_id: "));
    match (id.and_then(TopicId::parse), lines.next()) {
        (Some(id), None) if !id.is_zero() => Ok(Some(id)),
        (_, Some(_)) => Err(malformed(3, "expected the end of the file")),
        _ => Err(malformed(2, "expected \"topic_id: \" and an id")),
    }
}

/// Writes the clean shutdown marker, which states that every log is flushed and checkpointed.
pub fn write_clean_shutdown(disk: &dyn Disk, broker_epoch: i64) -> Result<(), LayoutError> {
    let content = format!("{{\"version\":0,\"brokerEpoch\":{broker_epoch}}}");
    write_small(disk, CLEAN_SHUTDOWN, &content)
}

/// Returns the broker epoch in the clean shutdown marker, or `None` if the marker is missing,
/// unreadable, or left over from before the directory's last start.
pub fn clean_shutdown_epoch(disk: &dyn Disk) -> Option<i64> {
    marker_epoch(disk).filter(|epoch| !is_before_last_start(disk, *epoch))
}

/// Whether a marker is older than the last start, which had removed it. -1 stands for no epoch.
fn is_before_last_start(disk: &dyn Disk, epoch: i64) -> bool {
    Run::read(disk).is_ok_and(|run| (0..run.broker_epoch).contains(&epoch))
}

fn marker_epoch(disk: &dyn Disk) -> Option<i64> {
    let content = read_small(disk, CLEAN_SHUTDOWN).ok()??;
    let (_, rest) = std::str::from_utf8(&content)
        .ok()?
        .split_once("\"brokerEpoch\":")?;
    rest.split([',', '}']).next()?.trim().parse().ok()
}

/// Returns whether the last shutdown was clean, and durably removes the marker, so that a crash
/// after the first write does not look like a clean shutdown.
pub fn take_clean_shutdown(disk: &dyn Disk) -> Result<bool, LayoutError> {
    let take = || {
        if !disk.exists(CLEAN_SHUTDOWN)? {
            return Ok(false);
        }
        let is_stale = marker_epoch(disk).is_some_and(|epoch| is_before_last_start(disk, epoch));
        if is_stale {
            tracing::warn!("ignoring a clean shutdown marker from before the last start");
        }
        disk.remove(CLEAN_SHUTDOWN)?;
        disk.sync_dir("")?;
        Ok(!is_stale)
    };
    take().map_err(|error| LayoutError::io(CLEAN_SHUTDOWN, error))
}

fn read_small(disk: &dyn Disk, path: &str) -> Result<Option<Vec<u8>>, LayoutError> {
    match read_file(disk, path, SMALL_FILE_SIZE_BYTES_MAX) {
        Ok(content) => Ok(Some(content)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(LayoutError::io(path, error)),
    }
}

fn write_small(disk: &dyn Disk, path: &str, text: &str) -> Result<(), LayoutError> {
    write_file_atomically(disk, path, text.as_bytes()).map_err(|error| LayoutError::io(path, error))
}
