//! The retention hold for the archive: retention and compaction do not remove records that no
//! backup contains.
//!
//! The hold is derived from the configuration, so it applies before a log is opened, and it covers
//! all records until a backup is reported. It is suspended on a disk that is low on space. This
//! module does not access the archive and stores nothing: the backups are reported again after
//! every startup.

use ottla_protocol::topic_name::hidden_id;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use arc_swap::ArcSwap;
use ottla_metrics::ArchiveSample;
use ottla_protocol::types::{LeaderEpoch, Offset, TopicId};
use parking_lot::Mutex;

use crate::clock::Clock;
use crate::live_config::LiveConfig;
use crate::partition::Partition;
use crate::partition::map::PartitionMap;
use crate::table_hold::TableHold;
use ottla_controller::MetadataImage;

const LOG_EVERY_MS: i64 = 60_000;

/// The end offset of a partition in a backup, and the partition's leader epoch at that time.
/// Backups of release 0.2.0 have no epoch.
pub type BackupEnd = (Offset, Option<LeaderEpoch>);

/// The time and extent of a topic's newest backup.
struct Archived {
    time_ms: i64,
    /// The backup's end offsets, indexed by partition.
    ends: Vec<BackupEnd>,
}

pub struct Hold {
    live_config: Arc<LiveConfig>,
    clock: Arc<dyn Clock>,
    archived: ArcSwap<BTreeMap<TopicId, Archived>>,
    counted: Mutex<ArchiveSample>,
    started_ms: i64,
    logged_ms: AtomicI64,
    pub tables: TableHold,
}

impl Hold {
    pub(crate) fn new(live_config: &Arc<LiveConfig>, clock: &Arc<dyn Clock>) -> Hold {
        Hold {
            archived: ArcSwap::default(),
            counted: Mutex::default(),
            started_ms: clock.wall_ms(),
            logged_ms: AtomicI64::new(i64::MIN),
            tables: TableHold::new(live_config),
            live_config: Arc::clone(live_config),
            clock: Arc::clone(clock),
        }
    }

    /// Replaces the known backups with the time and end offsets of each topic's newest backup.
    pub fn release(&self, backups: impl Iterator<Item = (TopicId, i64, Vec<BackupEnd>)>) {
        let archived = backups.map(|(id, time_ms, ends)| (id, Archived { time_ms, ends }));
        self.archived.store(Arc::new(archived.collect()));
    }

    /// Lets the archiver update its metrics.
    pub fn count(&self, change: impl FnOnce(&mut ArchiveSample)) {
        change(&mut self.counted.lock());
    }

    /// Returns the end offset of the partition's newest backup, if one is known.
    pub fn archived_end(&self, partition: &Partition) -> Option<Offset> {
        self.backup_end(partition).map(|(end, _)| end)
    }

    fn backup_end(&self, partition: &Partition) -> Option<BackupEnd> {
        let archived = self.archived.load();
        let ends = &archived.get(&partition.topic_id)?.ends;
        ends.get(usize::try_from(partition.index).ok()?).copied()
    }

    fn is_archived(&self, partition: &Partition) -> bool {
        let archive = &self.live_config.get().archive;
        // A hidden topic is not copied, so its records wait for its undeletion or its purge.
        match hidden_id(&partition.topic) {
            Some(_) => archive.url.is_some(),
            None => archive.includes(&partition.topic),
        }
    }

    /// Returns the first offset that the archive lacks, or `None` if the topic is not archived.
    fn lacks_from(&self, partition: &Partition) -> Option<Offset> {
        // After a truncation, records of a later epoch have offsets below the backup's end.
        let from = || match self.backup_end(partition)? {
            (end, Some(epoch)) => Some(end.min(partition.end_of_epoch(epoch)?.1)),
            (end, None) => Some(end),
        };
        self.is_archived(partition)
            .then(|| from().unwrap_or(Offset::ZERO))
    }

    /// Returns the offset from which records must not be removed because the archive or the table
    /// lacks them. Returns `None` if the topic has neither, or if the disk is low on space and the
    /// topic is not tiered.
    pub fn on(&self, partition: &Partition) -> Option<Offset> {
        let holds = [
            self.lacks_from(partition),
            self.tables.lacks_from(partition),
        ];
        let from = holds.into_iter().flatten().min()?;
        let is_low = partition.log_dir().space.state().is_low();
        (!is_low || partition.config().tiering.copies()).then_some(from)
    }

    /// Notes that retention, compaction or a link has removed records below `end`, and logs an
    /// error if the archive may lack them.
    pub fn note_removal(&self, partition: &Partition, end: Offset) {
        let from = self.archived_end(partition).unwrap_or(Offset::ZERO);
        if from >= end || !self.is_archived(partition) {
            return;
        }
        self.count(|counted| counted.overruns += 1);
        let now_ms = self.clock.wall_ms();
        if now_ms.saturating_sub(self.logged_ms.load(Ordering::Relaxed)) >= LOG_EVERY_MS {
            self.logged_ms.store(now_ms, Ordering::Relaxed);
            tracing::error!(
                ?partition, %from, %end,
                "the disk is low on space: retention and compaction remove records that the \
                 archive may lack, so that producers can continue"
            );
        }
    }

    /// Returns the archive metrics. Age and lag are computed here, so that they keep growing while
    /// the object store is unresponsive.
    pub fn sample(&self, partitions: &PartitionMap, image: &MetadataImage) -> ArchiveSample {
        let config = self.live_config.get();
        let mut sample = *self.counted.lock();
        if config.archive.url.is_none() {
            return sample;
        }
        let archived = self.archived.load();
        let topics = image.topics.iter();
        let topics = topics.filter(|topic| config.archive.includes(&topic.name));
        let times = topics.map(|topic| match archived.get(&topic.id) {
            Some(backup) => backup.time_ms,
            None => self.started_ms.max(topic.id.created_ms().unwrap_or(0)),
        });
        let now_ms = self.clock.wall_ms();
        sample.age_ms = times.min().map_or(0, |oldest| (now_ms - oldest).max(0));
        sample.newest_backup_ms = archived.values().map(|backup| backup.time_ms).max();
        sample.interval = config.archive.interval;
        let lag = |partition: &Arc<Partition>| {
            image.topics.visible_by_id(partition.topic_id)?;
            let from = self.lacks_from(partition)?;
            let marks = partition.marks().ok()?;
            let lag = marks.high_watermark.0 - from.max(marks.log_start_offset).0;
            u64::try_from(lag).ok().filter(|_| partition.is_led_here())
        };
        sample.lag_records = partitions.all().iter().filter_map(lag).sum();
        sample
    }
}
