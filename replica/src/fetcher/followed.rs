//! The partitions of one replica fetcher, with the lists that spare it a scan: those whose position
//! may have changed, and those that are paused.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use ottla_protocol::fetch_view::Objection;
use ottla_protocol::types::LeaderEpoch;

use super::{BACKOFF, FetcherParts};
use crate::following::{FetcherId, Key};
use crate::partition::{FollowFrom, FollowPositions, Partition};
use crate::throttle::COMPACTED_PAUSE_MAX;

/// What the leader's session knows of a partition.
#[derive(Debug, Clone, Copy)]
pub(super) struct Cursor {
    /// The session epoch of the request that listed the partition.
    pub(super) listed_in: i32,
    /// The position from which the next response continues.
    pub(super) next: FollowFrom,
    /// The last position that was listed or reported as durable, and when it was sent.
    pub(super) reported: FollowFrom,
    pub(super) reported_at: Instant,
}

pub(super) struct Followed {
    pub(super) partition: Arc<Partition>,
    /// Without a cursor, responses are ignored until the partition has been listed again. Clearing
    /// it discards the partition's part of the window, and its pending reports.
    pub(super) cursor: Option<Cursor>,
    pub(super) paused_until: Option<Instant>,
    /// The position that the leader could not serve, until its log start offset has arrived.
    pub(super) lost_at: Option<FollowFrom>,
    /// A sync is overdue. The partition stays out of the session until its log is durable, so that
    /// the leader removes this replica from the ISR as if it had stopped fetching.
    pub(super) is_stalled: bool,
    /// A truncation has changed the log start offset, which is not checkpointed yet.
    pub(super) is_start_unsaved: bool,
    /// Set if this replica has refused to truncate committed records that the leader lacks. It is
    /// sent to the leader with the next request.
    pub(super) objection: Option<Objection>,
    /// The leader epoch and send time of the last request after which records arrived.
    pub(super) copied_at: Option<(LeaderEpoch, Instant)>,
    /// The last leader epoch whose leader has accepted this log, or has given it its start.
    pub(super) accepted_in: LeaderEpoch,
}

impl Followed {
    fn new(partition: Arc<Partition>) -> Followed {
        Followed {
            partition,
            cursor: None,
            paused_until: None,
            lost_at: None,
            is_stalled: false,
            is_start_unsaved: false,
            objection: None,
            copied_at: None,
            accepted_in: LeaderEpoch::NONE,
        }
    }

    /// Returns the replica's positions, or `None` if the log is unavailable. A new leader must
    /// check an empty log too, because it may have written below that log's start.
    pub(super) fn positions(&self) -> Option<FollowPositions> {
        let mut positions = self.partition.follow_positions()?;
        let received = &mut positions.received;
        if received.last_epoch == LeaderEpoch::NONE && self.accepted_in != received.leader_epoch {
            received.last_epoch = self.partition.epoch_of_empty_log().ok()?;
        }
        if positions.durable.offset == positions.received.offset {
            positions.durable = positions.received;
        }
        Some(positions)
    }

    /// Whether the partition must stay out of the session for now.
    pub(super) fn is_left_out(&self) -> bool {
        self.paused_until.is_some() || self.lost_at.is_some()
    }

    /// Whether `follower.replication.throttled.rate` holds this replica back.
    fn is_throttled(&self, parts: &FetcherParts, now: Instant) -> bool {
        let (partition, me) = (&self.partition, parts.node_id);
        let config = partition.config();
        if self.is_left_out() || !config.follower_throttled.contains(partition.index, me) {
            return false;
        }
        let image = parts.metadata.image();
        let assigned = image.topics.partition(partition.topic_id, partition.index);
        let is_late = |(_, at)| now >= at + COMPACTED_PAUSE_MAX;
        let is_overdue = config.cleanup_policy.compact && self.copied_at.is_some_and(is_late);
        assigned.is_some_and(|p| !p.isr.contains(&me)) && !is_overdue
    }
}

#[derive(Default)]
pub(super) struct Partitions {
    pub(super) all: BTreeMap<Key, Followed>,
    /// The partitions that the leader may have to hear about. They include those that have left
    /// `all`.
    pub(super) moved: BTreeSet<Key>,
    pauses: BTreeSet<(Instant, Key)>,
    /// The version of the followed partitions whose changes were last taken.
    version: Option<u64>,
    /// The time until which the throttled replicas are paused.
    throttled_until: Option<Instant>,
}

impl Partitions {
    /// Picks up metadata changes. Returns whether a partition is new or has a new leader epoch.
    pub(super) fn take_changes(&mut self, parts: &FetcherParts, id: FetcherId) -> bool {
        let version = parts.following.version();
        let known = self.version.replace(version);
        if known == Some(version) {
            return false;
        }
        let mut has_news = false;
        for (key, partition) in parts.following.take_changes(id, known.is_none()) {
            self.moved.insert(key);
            let Some(partition) = partition else {
                self.all.remove(&key);
                continue;
            };
            match self.all.get(&key) {
                Some(known) if Arc::ptr_eq(&known.partition, &partition) => {
                    let epoch = partition.follow_from().map(|from| from.leader_epoch);
                    let is_outdated = |cursor: Cursor| Some(cursor.next.leader_epoch) != epoch;
                    has_news |= known.cursor.is_some_and(is_outdated);
                }
                _ => {
                    self.all.insert(key, Followed::new(partition));
                    has_news = true;
                }
            }
        }
        has_news
    }

    /// Leaves a partition out of the session until that time.
    pub(super) fn pause(&mut self, key: Key, until: Instant) {
        if let Some(followed) = self.all.get_mut(&key) {
            followed.paused_until = Some(until);
            followed.cursor = None;
            self.pauses.insert((until, key));
            self.moved.insert(key);
        }
    }

    /// Returns the time at which the earliest pause ends.
    pub(super) fn next_resume(&self) -> Option<Instant> {
        self.pauses.first().map(|(until, _)| *until)
    }

    /// Resumes the partitions whose pause has ended.
    pub(super) fn resume(&mut self, now: Instant) {
        while let Some((until, key)) = self.pauses.first().copied().filter(|(at, _)| *at <= now) {
            self.pauses.pop_first();
            if let Some(followed) = self.all.get_mut(&key)
                && followed.paused_until == Some(until)
            {
                followed.paused_until = None;
                self.moved.insert(key);
            }
        }
    }

    /// Pauses the replicas that are listed as throttled and are not in sync, while the budget of
    /// `follower.replication.throttled.rate` is spent. It visits all partitions once per pause.
    pub(super) fn pause_throttled(&mut self, parts: &FetcherParts, rate: u64, now: Instant) {
        let Some(wait) = parts.throttles.follower.wait(rate, 0, now) else {
            return;
        };
        let candidates: Vec<Key> = if self.throttled_until.is_some_and(|until| now < until) {
            self.moved.iter().copied().collect()
        } else {
            self.throttled_until = Some(now + wait);
            self.all.keys().copied().collect()
        };
        for key in candidates {
            if let Some(followed) = self.all.get(&key)
                && followed.is_throttled(parts, now)
            {
                let partition = &followed.partition;
                // The lag is unknown until the leader has responded once.
                let lag = partition.behind().max(1);
                let throttles = &parts.throttles;
                throttles.note_lag(partition, parts.node_id, lag, false, now);
                self.pause(key, now + wait);
            }
        }
    }

    /// Checkpoints the log start offsets of fully truncated replicas before they accept records,
    /// because recovery truncates a log that starts above every checkpointed offset. Blocks on disk
    /// I/O.
    pub(super) fn save_log_starts(&mut self, parts: &FetcherParts, now: Instant) {
        let mut saved = BTreeMap::new();
        let mut failed = Vec::new();
        for key in &self.moved {
            if let Some(followed) = self.all.get_mut(key)
                && followed.is_start_unsaved
                && followed.paused_until.is_none()
            {
                let dir = followed.partition.log_dir();
                let write = || parts.log_starts.write(&dir).is_ok();
                if *saved.entry(Arc::clone(&dir.path)).or_insert_with(write) {
                    followed.is_start_unsaved = false;
                } else {
                    failed.push(*key);
                }
            }
        }
        for key in failed {
            self.pause(key, now + BACKOFF);
        }
    }
}
