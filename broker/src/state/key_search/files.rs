//! Lists the files of the log directories that may have records of the topics with one name.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use ottla_controller::MetadataImage;
use ottla_protocol::topic_name::hidden_id;
use ottla_protocol::types::TopicId;
use ottla_replica::log_dirs::LogDir;
use ottla_storage::disk::Disk;
use ottla_storage::journal;
use ottla_storage::layout::{self, DirName, SegmentFile};
use ottla_storage::log::repair::QUARANTINE;
use uuid::Uuid;

/// These folders have no values. The key index has only hashes and offsets.
const SKIPPED: [&str; 4] = [
    layout::CONTROLLER_DIR,
    layout::IMAGES_DIR,
    layout::KEYS_DIR,
    "lost+found",
];
/// The topic's name may have been shortened in a folder name of this length.
const NAME_BYTES_MAX: usize = 255;
const DEPTH_MAX: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    /// A segment of this partition of the existing topic.
    Segment(i32),
    /// A file that compaction or a move between directories is writing.
    Unfinished(i32),
    Snapshot(i32),
    Removed,
    OfDeletedTopic(TopicId),
    Quarantine,
    Stray,
    /// A journal file that a start has set aside.
    OldJournal,
    TierCache,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct File {
    pub(super) dir: usize,
    pub(super) kind: Kind,
    pub(super) path: String,
    pub(super) len_bytes: u64,
    pub(super) modified_ms: Option<i64>,
}

/// Decides which folders and topic ids belong to a name.
pub(super) struct Owners<'a> {
    pub(super) image: &'a MetadataImage,
    pub(super) topic: &'a str,
}

impl Owners<'_> {
    /// A purged topic has no name any more, so it may have had this one.
    fn may_own(&self, id: TopicId) -> bool {
        let topics = &self.image.topics;
        let name = topics.deletion(id).map(|it| &it.name);
        let name = name.or_else(|| topics.by_id(id).map(|it| &it.name));
        name.is_none_or(|name| **name == *self.topic)
    }

    /// Returns the kind of the segments in a folder of a log directory, if it is the topic's.
    pub(super) fn kind_of(&self, folder: &str) -> Option<Kind> {
        let parsed = layout::parse_dir(folder);
        // The name of a stray folder, or of an operator's copy, begins with that of its origin.
        let mut splits = folder.rmatch_indices('-').filter_map(|(at, _)| {
            let index = folder[at + 1..]
                .split(['.', '-', '_'])
                .next()?
                .parse::<i32>()
                .ok()?;
            Some((&folder[..at], index))
        });
        let (name, index) = splits.next()?;
        let deleted = hidden_id(name).filter(|id| self.may_own(*id));
        let is_shortened = folder.len() == NAME_BYTES_MAX && self.topic.contains(name);
        if name != self.topic && deleted.is_none() && !is_shortened {
            return None;
        }
        Some(match (parsed, deleted) {
            (DirName::Deleted, _) => Kind::Removed,
            (DirName::Partition(_) | DirName::Future, Some(id)) => Kind::OfDeletedTopic(id),
            (DirName::Partition(_), None) => Kind::Segment(index),
            (DirName::Future, None) => Kind::Unfinished(index),
            (DirName::Stray | DirName::Other, _) => Kind::Stray,
        })
    }

    pub(super) fn files(&self, dirs: &[Arc<LogDir>]) -> io::Result<BTreeSet<File>> {
        let mut attempts = 1..;
        loop {
            let mut files = BTreeSet::new();
            let mut all = dirs.iter().enumerate();
            match all.try_for_each(|(at, dir)| self.walk((at, &*dir.disk), "", None, &mut files)) {
                // A file or a folder was renamed, and its new name may not have been listed.
                Err(error)
                    if error.kind() == io::ErrorKind::NotFound
                        && attempts.next() < Some(super::PASSES_MAX) => {}
                walked => return walked.map(|()| files),
            }
        }
    }

    fn walk(
        &self,
        (dir, disk): (usize, &dyn Disk),
        folder: &str,
        within: Option<Kind>,
        files: &mut BTreeSet<File>,
    ) -> io::Result<()> {
        if folder.matches('/').count() > DEPTH_MAX {
            return Err(io::Error::other(format!("{folder} is nested too deeply")));
        }
        for entry in disk.list(folder)? {
            let name = entry.name.as_str();
            let path = format!("{folder}/{name}")
                .trim_start_matches('/')
                .to_owned();
            if !entry.is_dir {
                if let Some(kind) = self.kind_of_file(folder, name, within) {
                    let modified_ms = disk.modified_ms(&path)?;
                    files.insert(File {
                        dir,
                        kind,
                        path,
                        len_bytes: entry.len_bytes,
                        modified_ms,
                    });
                }
                continue;
            }
            let kind = match (within, self.kind_of(name)) {
                (Some(Kind::Segment(index)), _) if name == "state-snapshots" => {
                    Some(Kind::Snapshot(index))
                }
                (Some(Kind::Segment(_)), _) => Some(Kind::Quarantine),
                (Some(kind), _) => Some(kind),
                (None, Some(kind)) if folder.is_empty() => Some(kind),
                (None, Some(_)) if folder == QUARANTINE => Some(Kind::Quarantine),
                (None, Some(_)) => Some(Kind::Stray),
                (None, None)
                    if SKIPPED.contains(&name) || layout::parse_dir(name) != DirName::Other =>
                {
                    continue;
                }
                (None, None) => None,
            };
            self.walk((dir, disk), &path, kind, files)?;
        }
        Ok(())
    }

    fn kind_of_file(&self, folder: &str, name: &str, within: Option<Kind>) -> Option<Kind> {
        if folder == layout::TIER_CACHE_DIR {
            let id = Uuid::try_parse(name.split('-').next()?).ok()?;
            return self.may_own(TopicId(id)).then_some(Kind::TierCache);
        }
        if journal::FILES.iter().any(|it| name.starts_with(it)) {
            let is_in_use = folder.is_empty() && journal::FILES.contains(&name);
            return (!is_in_use).then_some(Kind::OldJournal);
        }
        let (_, suffix) = name.split_once(".log")?;
        Some(match within? {
            Kind::Segment(index) if SegmentFile::parse(name).is_none() => match suffix {
                ".cleaned" | ".swap" => Kind::Unfinished(index),
                _ if suffix.ends_with(".deleted") => Kind::Removed,
                _ => Kind::Quarantine,
            },
            kind => kind,
        })
    }
}

/// Whether the later listing has nothing new but appends to the logs and to unfinished files.
pub(super) fn have_only_grown(before: &BTreeSet<File>, after: &BTreeSet<File>) -> bool {
    let last = BTreeMap::from_iter(before.iter().map(|it| ((it.dir, it.kind), it)));
    after.difference(before).all(|file| match file.kind {
        Kind::Segment(_) => last
            .get(&(file.dir, file.kind))
            .is_some_and(|last| (&file.path, file.len_bytes) >= (&last.path, last.len_bytes)),
        // Its source is still there, and has been read.
        Kind::Unfinished(_) => !file.path.ends_with(".swap"),
        _ => false,
    })
}
