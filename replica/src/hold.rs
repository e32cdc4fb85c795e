//! The facts behind the holds: which topics the cluster archives, and how far their copies have
//! come. `crate::deletion` decides what follows from them.
//!
//! A hold follows from the metadata, so it applies on every broker, and before a log is opened. It
//! covers all records until this broker has seen the copy's progress in the store. Nothing is
//! stored here: the progress is reported again after every startup.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use arc_swap::ArcSwap;
use ottla_config::archive::ID_KEY;
use ottla_controller::Service;
use ottla_controller::record::ConfigResource;
use ottla_metrics::ArchiveSample;
use ottla_protocol::topic_name::hidden_id;
use ottla_protocol::types::{LeaderEpoch, Offset, TopicId};
use parking_lot::Mutex;

use crate::clock::Clock;
use crate::deletion::{Guard, Permit};
use crate::live_config::LiveConfig;
use crate::metadata::MetadataCache;

const LOG_EVERY_MS: i64 = 60_000;

/// The end offset of a partition in a copy, and a leader epoch in which the log had those records.
/// Backups of release 0.2.0 have no epoch.
pub type CopyEnd = (Offset, Option<LeaderEpoch>);

/// The time and extent of a topic's newest backup.
struct Archived {
    time_ms: i64,
    /// The ends of what the backup's own time restores, indexed by partition.
    ends: Vec<CopyEnd>,
}

pub struct Hold {
    live_config: Arc<LiveConfig>,
    metadata: Arc<MetadataCache>,
    clock: Arc<dyn Clock>,
    archived: ArcSwap<BTreeMap<TopicId, Archived>>,
    /// The ends of each topic's table, indexed by partition.
    tables: Mutex<BTreeMap<TopicId, Vec<CopyEnd>>>,
    counted: Mutex<ArchiveSample>,
    started_ms: i64,
    logged_ms: AtomicI64,
}

impl Hold {
    pub(crate) fn new(
        live_config: &Arc<LiveConfig>,
        metadata: &Arc<MetadataCache>,
        clock: &Arc<dyn Clock>,
    ) -> Hold {
        Hold {
            archived: ArcSwap::default(),
            tables: Mutex::default(),
            counted: Mutex::default(),
            started_ms: clock.wall_ms(),
            logged_ms: AtomicI64::new(i64::MIN),
            live_config: Arc::clone(live_config),
            metadata: Arc::clone(metadata),
            clock: Arc::clone(clock),
        }
    }

    /// Replaces the known backups with the time and end offsets of each topic's newest backup.
    pub fn release(&self, backups: impl Iterator<Item = (TopicId, i64, Vec<CopyEnd>)>) {
        let archived = backups.map(|(id, time_ms, ends)| (id, Archived { time_ms, ends }));
        self.archived.store(Arc::new(archived.collect()));
    }

    /// Sets, for each partition, the first offset that the topic's table lacks, and the leader
    /// epoch of the last record that it has read.
    pub fn release_table(&self, topic: TopicId, ends: Vec<(Offset, LeaderEpoch)>) {
        let ends = ends.into_iter().map(|(end, epoch)| (end, Some(epoch)));
        self.tables.lock().insert(topic, ends.collect());
    }

    /// Forgets the topics that have no table any more, or no replica here.
    pub fn retain_tables(&self, is_kept: impl Fn(TopicId) -> bool) {
        self.tables.lock().retain(|topic, _| is_kept(*topic));
    }

    /// Lets the archiver update its metrics.
    pub fn count(&self, change: impl FnOnce(&mut ArchiveSample)) {
        change(&mut self.counted.lock());
    }

    /// Returns the end offset of the partition's newest backup, if one is known.
    pub fn archived_end(&self, partition: (TopicId, i32)) -> Option<Offset> {
        self.backup_end(partition).map(|(end, _)| end)
    }

    pub(crate) fn backup_end(&self, (topic, index): (TopicId, i32)) -> Option<CopyEnd> {
        let archived = self.archived.load();
        let ends = &archived.get(&topic)?.ends;
        ends.get(usize::try_from(index).ok()?).copied()
    }

    pub(crate) fn table_end(&self, (topic, index): (TopicId, i32)) -> Option<CopyEnd> {
        let index = usize::try_from(index).ok()?;
        self.tables.lock().get(&topic)?.get(index).copied()
    }

    /// Whether the topic has the archive's hold: any broker archives it.
    pub fn is_archived(&self, topic: &str) -> bool {
        let archive = &self.live_config.get().archive;
        let image = self.metadata.image();
        let is_reported = image.services.is_configured(Service::Archive);
        let all_brokers = image.configs.of(&ConfigResource::BrokerDefault);
        // A broker reports its file late, and not at all below level 2. If no broker has reported
        // an archive, only its id shows it, and this broker's patterns stand in for the others'.
        let has_own = archive.url.is_some() || !is_reported && all_brokers.contains_key(ID_KEY);
        match hidden_id(topic) {
            // A hidden topic is not copied, so its records wait for its undeletion or its purge.
            Some(_) => is_reported || has_own,
            None => {
                self.metadata.is_archived(topic) || has_own && archive.selection.includes(topic)
            }
        }
    }

    /// Reports the guards that a removal has overridden. It is an error, and counts as an overrun
    /// of the archive, if only the lack of space has overridden a hold.
    pub(crate) fn note_overrides(&self, partition: &dyn Debug, permit: &Permit) {
        let overridden = permit.overridden();
        if overridden.is_empty() {
            return;
        }
        let reason = permit.reason();
        let end = permit.end();
        tracing::debug!(?partition, ?reason, %end, ?overridden, "a removal has overridden guards");
        let copy = if permit.overrides_for_space(Guard::Archive) {
            self.count(|counted| counted.overruns += 1);
            "archive"
        } else if permit.overrides_for_space(Guard::Table) {
            "table"
        } else {
            return;
        };
        let now_ms = self.clock.wall_ms();
        if now_ms.saturating_sub(self.logged_ms.load(Ordering::Relaxed)) >= LOG_EVERY_MS {
            self.logged_ms.store(now_ms, Ordering::Relaxed);
            tracing::error!(
                ?partition, ?reason, %end, ?overridden,
                "the disk is low on space: the broker removes records that the {copy} may lack, so \
                 that producers can continue"
            );
        }
    }

    /// Returns the archive metrics other than the lag. The age is computed here, so that it keeps
    /// growing while the object store is unresponsive.
    pub fn sample(&self) -> ArchiveSample {
        let config = self.live_config.get();
        let mut sample = *self.counted.lock();
        if config.archive.url.is_none() {
            return sample;
        }
        let archived = self.archived.load();
        let image = self.metadata.image();
        let topics = image.topics.iter();
        let topics = topics.filter(|topic| self.is_archived(&topic.name));
        let times = topics.map(|topic| match archived.get(&topic.id) {
            Some(backup) => backup.time_ms,
            None => self.started_ms.max(topic.id.created_ms().unwrap_or(0)),
        });
        let now_ms = self.clock.wall_ms();
        sample.age_ms = times.min().map_or(0, |oldest| (now_ms - oldest).max(0));
        sample.newest_backup_ms = archived.values().map(|backup| backup.time_ms).max();
        sample.interval = config.archive.interval;
        sample
    }
}
