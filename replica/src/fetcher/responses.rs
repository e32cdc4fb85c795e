//! Takes a leader's responses, and ignores what no longer continues a replica's log.

use std::sync::Arc;

use ottla_protocol::error::ErrorCode;
use ottla_protocol::fetch_stream::StreamPosition;
use ottla_protocol::messages::FetchResponse;
use ottla_protocol::messages::fetch_response::PartitionData;
use ottla_protocol::private_tags::STREAM_POSITION_TAG;
use ottla_protocol::types::TopicId;

use super::apply::{Refused, backoff, take};
use super::session::Mode;
use super::syncs::Unsynced;
use super::{Fetcher, FetcherParts, Reconnect};
use crate::clock::Times;
use crate::flusher::Submission;
use crate::following::Key;

/// What remains to be done after a response.
#[derive(Default)]
struct Outcome {
    unsynced: Vec<Unsynced>,
    lost: Vec<Key>,
}

impl Fetcher {
    /// Appends the fetched records. Returns the partitions whose fetch offset is out of range on
    /// the leader. The caller must then request the leader's log start offset, on a connection
    /// without parked fetches; see [`Fetcher::log_start_request`].
    pub fn received(
        &mut self,
        parts: &FetcherParts,
        response: FetchResponse,
        times: Times,
    ) -> Result<Vec<Key>, Reconnect> {
        let session = &mut self.session;
        session.in_flight = session.in_flight.saturating_sub(1);
        session.waiting_since = (session.in_flight > 0).then_some(times.now);
        let error = ErrorCode(response.error_code);
        if !error.is_ok() {
            let leader = self.id.leader;
            tracing::debug!(%leader, ?error, "fetch failed; starting a new fetch session");
            let moves = &parts.following.moves;
            moves.request_failed(leader, &Refused::ByLeader(error), times.now);
            if session.mode == Mode::Stream {
                return Err(Reconnect);
            }
            self.start_session();
            return Ok(Vec::new());
        }
        session.id = response.session_id;
        if session.mode == Mode::Offered {
            let mut all = response.responses.iter().flat_map(|one| &one.partitions);
            let is_confirmed = session.id != 0 && all.any(|data| position(data).is_some());
            session.mode = if is_confirmed {
                Mode::Stream
            } else {
                Mode::Declined
            };
        }
        self.is_answered = true;
        let mut outcome = Outcome::default();
        let submission = Submission::begin();
        for topic in response.responses {
            for data in topic.partitions {
                let key = (TopicId(topic.topic_id), data.partition_index);
                self.take_partition(parts, key, data, times, &mut outcome);
            }
        }
        self.syncs.watch(outcome.unsynced, times.now);
        drop(submission);
        // The leader has no capacity for a session, so every request lists all partitions.
        if self.session.id == 0 {
            if self.session.mode == Mode::Stream {
                return Err(Reconnect);
            }
            self.start_session();
        }
        Ok(outcome.lost)
    }

    fn take_partition(
        &mut self,
        parts: &FetcherParts,
        key: Key,
        data: PartitionData,
        times: Times,
        outcome: &mut Outcome,
    ) {
        let Some(followed) = self.partitions.all.get_mut(&key) else {
            return;
        };
        let Some(cursor) = followed.cursor else {
            return;
        };
        let partition = Arc::clone(&followed.partition);
        let is_stream = self.session.mode == Mode::Stream;
        let mut asked_at = self.session.asked_at.unwrap_or(times.now);
        if is_stream {
            let position = position(&data);
            if position.is_some_and(|position| position.listed_in != cursor.listed_in) {
                return;
            }
            let end = partition.marks().ok().map(|marks| marks.log_end_offset);
            let next = Some(cursor.next.offset);
            if position.map(|position| position.offset) != next || end != next {
                followed.cursor = None;
                self.partitions.moved.insert(key);
                return;
            }
            asked_at = cursor.reported_at;
        }
        let bytes = data
            .records
            .as_ref()
            .map_or(0, |records| records.len() as u64);
        let mut is_moved = true;
        if let Some(rate) = parts.live_config.get().replication.follower_rate
            && partition
                .config()
                .follower_throttled
                .contains(key.1, parts.node_id)
        {
            parts.throttles.follower.spend(rate, bytes, times.now);
            self.partitions.moved.insert(key);
        }
        match take(parts, followed, cursor.next, asked_at, data, times) {
            Ok(None) => {}
            Ok(Some(end)) => {
                match &mut followed.cursor {
                    Some(cursor) if is_stream => cursor.next.offset = end,
                    cursor => *cursor = None,
                }
                if partition.waits_for_disk() {
                    // There is nothing to tell the leader before the sync.
                    is_moved = false;
                    outcome.unsynced.push(Unsynced {
                        partition,
                        end,
                        bytes,
                    });
                }
            }
            Err(Refused::Lost) => {
                followed.cursor = None;
                followed.lost_at = Some(cursor.next);
                outcome.lost.push(key);
            }
            Err(refused) => {
                tracing::debug!(
                    ?partition,
                    %refused,
                    "could not replicate a partition; backing off"
                );
                let moves = &parts.following.moves;
                moves.partition_failed(&partition.topic, key.1, &refused, times.now);
                let until = times.now + backoff(&partition, &refused);
                self.partitions.pause(key, until);
            }
        }
        if is_moved {
            self.partitions.moved.insert(key);
        }
    }
}

fn position(data: &PartitionData) -> Option<StreamPosition> {
    StreamPosition::decode(data.unknown_tagged_fields.get(&STREAM_POSITION_TAG)?)
}
