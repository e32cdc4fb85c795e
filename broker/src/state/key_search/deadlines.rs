//! Says when the values in a broker's files will be gone, or what keeps them.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_config::{Config, TopicConfig};
use ottla_controller::MetadataImage;
use ottla_replica::assignments::topic_config;
use ottla_replica::log_dirs::LogDir;
use ottla_replica::partition::Watermarks;
use ottla_state::key_search::{
    CompactedLog, Finding, Gone, Hit, Place, Report, Status, signed_ms, sum_ms,
};
use ottla_storage::disk::parent;
use ottla_storage::layout::SegmentFile;

use super::files::{File, Kind};
use crate::state::States;
use crate::state::keeper::EXPIRY_INTERVAL;

/// The time that each removal gets for its own work, apart from reading a log.
const WORK_MS: i64 = 10_000;
/// A deadline assumes that compaction is at least this fast, unless it is throttled.
const COMPACTED_BYTES_PER_SECOND: f64 = 10e6;
const BY_OPERATOR: &str = "it stays until you remove it";

type Found = (File, Finding);

struct Replica {
    marks: Watermarks,
    compacted_to: i64,
    is_archived: bool,
    /// Why the log cannot be compacted.
    obstacle: Option<String>,
}

pub(super) struct Deadlines<'a> {
    states: &'a States,
    image: &'a MetadataImage,
    config: Arc<Config>,
    topic: TopicConfig,
    replicas: BTreeMap<i32, Replica>,
}

impl<'a> Deadlines<'a> {
    /// Notes how far the logs are compacted, and reports those that may still get old records.
    pub(super) fn before_search(
        states: &'a States,
        image: &'a MetadataImage,
        name: &str,
        report: &mut Report,
    ) -> Deadlines<'a> {
        let config = states.live_config.get();
        let topic = topic_config(&config, image, &name.into());
        let mut uncleanable = states.cleaner.uncleanable();
        let is_off = !config.log_cleaner.enable || config.log_cleaner.threads == 0;
        let mut replicas = BTreeMap::new();
        let existing = image.topics.by_name(name).into_iter();
        let all = existing.flat_map(|it| (0..).map(|index| (it.id, index)).zip(&it.partitions));
        for (key, one) in all.filter(|(_, one)| one.replicas.contains(&states.node_id)) {
            let replica = states.partitions.get_by_id(key).and_then(|partition| {
                let off = is_off.then(|| "the log cleaner is turned off".to_owned());
                Some(Replica {
                    marks: partition.marks().ok()?,
                    compacted_to: partition.checkpoint_marks()?.compacted_to.0,
                    is_archived: partition.guards().ok()?.archive.is_some(),
                    obstacle: uncleanable.remove(&key).or(off),
                })
            });
            if replica.is_none() || !one.isr.contains(&states.node_id) || topic.is_being_restored {
                let note = "the replica is offline, or is still copying older records";
                let location = format!("{name}-{}", key.1);
                report
                    .hits
                    .push(Hit::new(Place::Replica, &location, Status::MayHave, note));
            }
            replicas.extend(replica.map(|it| (key.1, it)));
        }
        Deadlines {
            states,
            image,
            config,
            topic,
            replicas,
        }
    }

    pub(super) fn report(&self, dirs: &[Arc<LogDir>], found: &[Found], report: &mut Report) {
        let mut folders = BTreeMap::<_, Vec<&Found>>::new();
        let mut segments = BTreeMap::<_, Vec<&Found>>::new();
        for one @ (file, _) in found {
            let shown = match file.kind {
                Kind::Quarantine | Kind::OldJournal => &file.path,
                _ => parent(&file.path),
            };
            folders
                .entry((file.kind, file.dir, shown))
                .or_default()
                .push(one);
            segments.entry(file.kind).or_default().push(one);
        }
        let is_compacted = self.topic.cleanup_policy.compact;
        for (index, replica) in self.replicas.iter().filter(|_| is_compacted) {
            let files = segments.remove(&Kind::Segment(*index)).unwrap_or_default();
            report
                .logs
                .push(self.compacted_log(*index, replica, &files));
        }
        for ((kind, dir, shown), files) in folders {
            let finding = total(&files);
            let (place, gone, note) = self.removal(kind, &files);
            let location = format!("{}/{shown}", dirs[dir].path);
            for mut hit in finding.hits(place, &location, gone, &note) {
                if let Kind::Segment(index) | Kind::Unfinished(index) | Kind::Snapshot(index) = kind
                {
                    hit.partition = Some(index);
                }
                if let Kind::Segment(index) = kind
                    && let Some(replica) = self.replicas.get(&index).filter(|_| is_compacted)
                {
                    // Compaction uses no tombstone below these offsets.
                    hit.needs =
                        finding.needs(replica.compacted_to.max(replica.marks.log_start_offset.0));
                }
                report.hits.push(hit);
            }
        }
    }

    fn now_ms(&self) -> i64 {
        self.states.clock.wall_ms()
    }

    fn written_ms(&self, files: &[&Found]) -> i64 {
        let times = files
            .iter()
            .map(|it| it.0.modified_ms.unwrap_or_else(|| self.now_ms()));
        times.max().unwrap_or_else(|| self.now_ms())
    }

    fn removal(&self, kind: Kind, files: &[&Found]) -> (Place, Gone, String) {
        let topic = &self.topic;
        let is_compacted = topic.cleanup_policy.compact;
        let deleted_after = |time_ms: i64| {
            Gone::At(sum_ms(&[
                time_ms.max(self.now_ms()),
                topic.file_delete_delay_ms,
                WORK_MS,
            ]))
        };
        let expiry_ms = 2 * signed_ms(EXPIRY_INTERVAL.as_millis());
        let (place, gone, note) = match kind {
            Kind::Segment(index) => match self.replicas.get(&index) {
                Some(replica) if is_compacted => return self.by_compaction(replica),
                Some(replica) => return self.by_retention(replica, files),
                None => (
                    Place::Replica,
                    Gone::NoTime,
                    "the broker does not serve this log",
                ),
            },
            Kind::Unfinished(_) => (
                Place::Replica,
                Gone::AfterCompaction(topic.file_delete_delay_ms),
                "a running compaction or move",
            ),
            Kind::Snapshot(_) if is_compacted => (
                Place::Snapshot,
                Gone::AfterCompaction(expiry_ms),
                "compaction, which makes it expire",
            ),
            Kind::Snapshot(_) => {
                let time_ms = sum_ms(&[
                    self.written_ms(files),
                    topic.state_snapshot_retention_ms,
                    expiry_ms,
                ]);
                (
                    Place::Snapshot,
                    Gone::At(time_ms),
                    "ottla.state.snapshot.retention.ms",
                )
            }
            Kind::Removed | Kind::TierCache => (
                Place::RemovedFiles,
                deleted_after(0),
                "file.delete.delay.ms",
            ),
            Kind::OfDeletedTopic(id) => {
                let purge_ms = self.image.topics.deletion(id).map_or(0, |it| it.purge_ms);
                (
                    Place::DeletedTopic,
                    deleted_after(purge_ms),
                    "ottla.deleted.topics.retention.ms",
                )
            }
            Kind::Quarantine => (Place::Quarantine, Gone::NoTime, BY_OPERATOR),
            Kind::Stray => (Place::Stray, Gone::NoTime, BY_OPERATOR),
            Kind::OldJournal => (Place::Journal, Gone::NoTime, BY_OPERATOR),
        };
        (place, gone, note.to_owned())
    }

    fn by_compaction(&self, replica: &Replica) -> (Place, Gone, String) {
        if let Some(why) = &replica.obstacle {
            return (Place::Replica, Gone::NoTime, why.clone());
        }
        let topic = &self.topic;
        let has_window = topic.state_window_ms > 0;
        let waits = [
            (has_window, "ottla.state.window.ms"),
            (topic.min_compaction_lag_ms > 0, "min.compaction.lag.ms"),
            (replica.has_open_transaction(), "an open transaction"),
            (replica.is_archived, "a backup"),
            (topic.table.kind.is_some(), "a table commit"),
            (true, "compaction"),
        ];
        let note = Vec::from_iter(waits.iter().filter(|it| it.0).map(|it| it.1)).join(", ");
        let place = if has_window {
            Place::Window
        } else {
            Place::Replica
        };
        (
            place,
            Gone::AfterCompaction(topic.file_delete_delay_ms),
            note,
        )
    }

    fn by_retention(&self, replica: &Replica, files: &[&Found]) -> (Place, Gone, String) {
        let topic = &self.topic;
        let count = files
            .iter()
            .rposition(|it| it.1.values > 0)
            .map_or(0, |at| at + 1);
        let next = files
            .get(count)
            .and_then(|it| SegmentFile::parse(it.0.path.rsplit('/').next()?));
        let after = |time_ms: i64| {
            let check_ms = signed_ms(self.config.log_retention_check_interval_ms);
            let held_ms = sum_ms(&[self.now_ms(), self.hold_ms(replica)]);
            Gone::At(sum_ms(&[
                time_ms.max(held_ms),
                topic.state_window_ms,
                check_ms,
                check_ms,
                topic.file_delete_delay_ms,
                WORK_MS,
            ]))
        };
        if next.is_some_and(|(base, _)| base <= replica.marks.log_start_offset) {
            return (Place::Window, after(0), "ottla.state.window.ms".to_owned());
        }
        let Some(retention_ms) = topic.retention_ms.filter(|_| topic.cleanup_policy.delete) else {
            let note = "the topic is not compacted, and retention.ms keeps it for ever";
            return (Place::Replica, Gone::NoTime, note.to_owned());
        };
        let newest_ms = total(&files[..count])
            .newest_ms
            .max(self.written_ms(&files[..count]));
        // The active segment may get further records.
        let (open_ms, note) = match next {
            Some(_) => (0, "retention.ms"),
            None => (topic.segment_ms, "segment.ms, retention.ms"),
        };
        (
            Place::Replica,
            after(sum_ms(&[newest_ms, open_ms, signed_ms(retention_ms)])),
            note.to_owned(),
        )
    }

    /// Returns how long the archive and the table take to release a new record.
    fn hold_ms(&self, replica: &Replica) -> i64 {
        let archive = replica.is_archived.then_some(self.config.archive.interval);
        let table = &self.topic.table;
        let longest = archive.max(table.kind.as_ref().map(|_| table.commit_interval));
        signed_ms(3 * longest.unwrap_or_default().as_millis())
    }

    fn compacted_log(&self, partition: i32, replica: &Replica, files: &[&Found]) -> CompactedLog {
        let topic = &self.topic;
        let cleaner = &self.config.log_cleaner;
        let now_ms = self.now_ms();
        let backoff_ms = signed_ms(cleaner.backoff_ms);
        let size_bytes: u64 = files.iter().map(|it| it.0.len_bytes).sum();
        // A round reads the log twice, and writes it once.
        let allowed =
            cleaner.io_max_bytes_per_second / (3 * self.states.log_dirs.iter().len()) as f64;
        let round_ms = (1e3 * size_bytes as f64 / allowed.min(COMPACTED_BYTES_PER_SECOND)) as i64;
        let open_ms = match replica.has_open_transaction() {
            true => signed_ms(self.config.transactions.max_timeout_ms),
            false => 0,
        };
        let compacted_ms = |closed_ms: i64, files: &[&Found]| {
            let mut free_ms = sum_ms(&[
                closed_ms,
                open_ms,
                topic.state_window_ms.max(self.hold_ms(replica)),
            ]);
            if topic.min_compaction_lag_ms > 0 {
                let newest_ms = total(files).newest_ms.max(closed_ms);
                free_ms = free_ms.max(sum_ms(&[newest_ms, topic.min_compaction_lag_ms]));
            }
            sum_ms(&[free_ms.max(now_ms), backoff_ms, round_ms, WORK_MS])
        };
        let of_new = compacted_ms(sum_ms(&[now_ms, backoff_ms]), files);
        let count = files
            .iter()
            .rposition(|it| !it.1.tombstones.is_empty())
            .map_or(0, |at| at + 1);
        let written_ms = self.written_ms(&files[..count]);
        let mut tombstones = total(files).tombstones;
        let of_last = match tombstones.values().max() {
            Some(last) if *last < replica.compacted_to => now_ms,
            None if total(files).values == 0 => now_ms,
            Some(_) if count < files.len() => compacted_ms(written_ms, &files[..count]),
            _ => of_new,
        };
        tombstones.retain(|_, offset| *offset < replica.marks.high_watermark.0);
        let mut requested_to = topic.compact_to.get(&partition).copied().unwrap_or(0);
        // An offset beyond the log, as after a truncation, has no effect. A new tombstone's offset
        // replaces it.
        if requested_to > replica.marks.log_end_offset.0 {
            requested_to = 0;
            tombstones.clear();
        }
        CompactedLog {
            partition,
            tombstones,
            requested_to,
            written_ms,
            compacted_ms: replica.obstacle.is_none().then_some((of_last, of_new)),
        }
    }
}

impl Replica {
    fn has_open_transaction(&self) -> bool {
        self.marks.last_stable_offset < self.marks.high_watermark
    }
}

fn total(files: &[&Found]) -> Finding {
    let mut total = Finding::default();
    files.iter().for_each(|it| total.add(&it.1));
    total
}
