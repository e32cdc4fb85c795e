//! Implicit fetch sessions, for consumers that use none: librdkafka, Sarama and most other clients
//! list all their partitions in every request, and get all of them in every response.
//!
//! The broker keeps a session for the connection of such a consumer. It compares each request with
//! the previous one, reads only what has changed, and repeats the last offsets of the idle
//! partitions. The client sees no difference, so any request may also be served without it.

use std::sync::Arc;
use std::time::Instant;

use ottla_protocol::fetch_view::{FetchPartition, FetchRequest};
use ottla_protocol::fetch_writer::PartitionOffsets;
use ottla_protocol::types::BrokerId;
use ottla_replica::metadata::TopicKey;

use super::session::Session;
use super::{CacheEntry, FINAL_EPOCH, FetchSessions, Plan, Reader, Target};

/// With fewer partitions, reading all of them is as cheap as a session.
const PARTITIONS_MIN: usize = 4;

/// The source of a partition's part of the response.
pub enum Listed {
    /// The result of the plan's target at this index.
    Read(usize),
    /// The partition has not changed since a response found the consumer at its end.
    Idle(PartitionOffsets),
}

/// Whether this is the request of a consumer without a session that has enough partitions.
pub fn is_wanted(request: &FetchRequest) -> bool {
    let partitions = request.topics().iter().map(|topic| topic.partition_count());
    request.replica_id == BrokerId::NONE
        && !request.is_verbatim
        && (request.session_id, request.session_epoch) == (0, FINAL_EPOCH)
        && partitions.sum::<usize>() >= PARTITIONS_MIN
}

impl FetchSessions {
    /// Plans a request with the connection's implicit session. Returns `None` if the request must
    /// read all its partitions without one.
    pub fn plan_implicit(
        &self,
        connection: u64,
        topics: &[(TopicKey, &[FetchPartition])],
        reader: &Reader,
        now: Instant,
    ) -> Option<Plan> {
        let entry = self.unused_implicit(connection, reader, now)?;
        let begun = entry.session.lock().begin_listed(reader.clone(), topics);
        let Some((request, targets)) = begun else {
            self.disconnected(connection);
            return None;
        };
        let mut listed_topics: Vec<usize> = Vec::new();
        let mut previous = None;
        for (topic, partitions) in topics.iter().filter(|topic| !topic.1.is_empty()) {
            let is_continued = previous.replace(topic) == Some(topic);
            match listed_topics.last_mut().filter(|_| is_continued) {
                Some(count) => *count += partitions.len(),
                None => listed_topics.push(partitions.len()),
            }
        }
        Some(Plan {
            targets,
            listed_topics,
            session: Some(entry),
            request,
            ..Plan::default()
        })
    }

    /// Returns the connection's session, unless an earlier request still waits with it or there is
    /// no room for another.
    fn unused_implicit(
        &self,
        connection: u64,
        reader: &Reader,
        now: Instant,
    ) -> Option<Arc<CacheEntry>> {
        let all = self.implicit.read();
        if let Some(entry) = all.get(&connection) {
            return (Arc::strong_count(entry) == 1).then(|| Arc::clone(entry));
        }
        if all.len() >= self.slots_max {
            return None;
        }
        drop(all);
        // Only a client's own session checks that all its requests name topics in the same way.
        let entry = CacheEntry::new(Session::new(false, reader.clone()), false, 0, now);
        self.implicit.write().insert(connection, Arc::clone(&entry));
        Some(entry)
    }

    /// Removes the connection's implicit session.
    pub fn disconnected(&self, connection: u64) {
        let closed = self.implicit.write().remove(&connection);
        drop(closed);
    }
}

impl Plan {
    /// With an implicit session, calls `visit` for each partition of the request, in its order.
    pub fn for_each_listed(&self, visit: impl FnMut(&Target, Listed)) {
        if let Some(entry) = &self.session {
            entry.session.lock().for_each_listed(&self.targets, visit);
        }
    }
}
