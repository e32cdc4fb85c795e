//! The two offsets of a replication stream's entries: the one from which the leader sends next, and
//! the one that the follower has reported as durable.

use ottla_protocol::fetch_stream::DurableOffset;
use ottla_protocol::types::{LeaderEpoch, Offset};
use ottla_replica::metadata::TopicKey;
use ottla_replica::partition::Follower;

use super::Session;
use crate::request::fetch_session::{Reader, Target};

impl Session {
    pub(in crate::request::fetch_session) fn follower(&self) -> Option<Follower> {
        self.reader.follower()
    }

    /// Whether this is a stream, and `reader` is the incarnation of the follower that opened it.
    pub(in crate::request::fetch_session) fn is_stream_of(&self, reader: &Reader) -> bool {
        self.is_stream && reader.is_same_kind(&self.reader)
    }

    /// Credits the follower with a durable offset. If the partition does not accept it, the entry
    /// returns to that position, so that the next response has the error or the divergence.
    pub(in crate::request::fetch_session) fn note_durable(&mut self, report: &DurableOffset) {
        let key = (TopicKey::Id(report.topic_id), report.partition);
        let (Some(&slot), Some(follower)) = (self.slots.get(&key), self.follower()) else {
            return;
        };
        let Some(entry) = &mut self.entries[slot as usize] else {
            return;
        };
        let target = &mut entry.target;
        if target.current_leader_epoch != report.leader_epoch {
            return;
        }
        let hosted = target.hosted.as_ref();
        let is_accepted = hosted.is_some_and(|hosted| hosted.note_durable(&follower, report));
        if let Some(streamed) = &mut target.streamed {
            streamed.durable = Some(report.offset);
        }
        if !is_accepted {
            target.offset = report.offset;
            target.last_fetched_epoch = report.last_epoch;
            self.detach_clock(slot);
            self.activate(slot);
        } else if target.offset == report.offset && report.last_epoch == LeaderEpoch::NONE {
            // An empty log names an epoch only until this leader has accepted it.
            target.last_fetched_epoch = LeaderEpoch::NONE;
        }
    }

    /// Returns the target's entry, unless its partition was listed again or removed meanwhile.
    fn current(&self, target: &Target) -> Option<&Target> {
        let known = &self.entry(target.slot)?.target;
        known.is_same_entry(target).then_some(known)
    }

    /// Returns the durable offset with which a read of this earlier copy of an entry may credit the
    /// follower. An entry that has moved may have an offset that is not checked yet.
    pub(in crate::request::fetch_session) fn durable_of(&self, target: &Target) -> Option<Offset> {
        let is_unmoved = |known: &&Target| {
            known.offset == target.offset && known.last_fetched_epoch == target.last_fetched_epoch
        };
        self.current(target).filter(is_unmoved)?.streamed?.durable
    }

    /// See [`crate::request::fetch_session::Plan::advance`].
    pub(in crate::request::fetch_session) fn advance(&mut self, target: &Target, next: Offset) {
        if self.durable_of(target).is_some()
            && let Some(entry) = &mut self.entries[target.slot as usize]
        {
            entry.target.offset = next;
            // The follower continues with this leader's own records, which cannot diverge within
            // the leader epoch that every read checks.
            entry.target.last_fetched_epoch = LeaderEpoch::NONE;
        }
    }
}
