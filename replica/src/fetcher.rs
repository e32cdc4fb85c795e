//! The replica fetcher: replicates all partitions that this broker follows from one leader, using
//! one incremental fetch session, so that a request lists only the partitions that changed.
//!
//! It is a state machine without sockets or threads: the caller sends the request built by
//! [`Fetcher::request`] and passes the response back. In the durability class `commit`, the next
//! request waits until the fetched records are on disk, because the leader treats a follower's
//! fetch offset as an acknowledgement. A partition that returns an error is left out during a short
//! backoff.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use ottla_protocol::batch::{RecordBatch, RecordBatchView};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::fetch_view::Objection;
use ottla_protocol::messages::fetch_request::{
    FetchPartition, FetchTopic, ForgottenTopic, ReplicaState,
};
use ottla_protocol::messages::fetch_response::PartitionData;
use ottla_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use ottla_protocol::messages::{
    BrokerId as WireBrokerId, FetchRequest, FetchResponse, ListOffsetsRequest, ListOffsetsResponse,
    StrBytes, TopicName,
};
use ottla_protocol::private_tags::{
    APPEND_TIMES_TAG, EPOCH_BEFORE_START_TAG, OBJECTIONS_TAG, REMOVALS_TAG, TIER_BOUNDARY_TAG,
};
use ottla_protocol::types::{BrokerId, LeaderEpoch, Offset, TopicId};
use ottla_storage::log::{AppendTimeMetadata, Removals};

use crate::clock::{Clock, Times};
use crate::flusher::FlushQueue;
use crate::following::{Following, Key};
use crate::isr_changes::SILENT_FETCHES;
use crate::live_config::LiveConfig;
use crate::log_starts::LogStarts;
use crate::metadata::MetadataCache;
use crate::partition::{
    Divergence, FollowFrom, LeaderOffsets, Partition, PartitionError, Truncation,
};
use crate::throttle::{COMPACTED_PAUSE_MAX, Throttles};
use crate::tier_boundary;

/// The Fetch version that followers use. It has topic ids and the follower's broker epoch.
pub const FETCH_VERSION: i16 = 17;
/// The ListOffsets version with which followers ask for the leader's log start offset.
pub const LIST_OFFSETS_VERSION: i16 = 7;
/// The ListOffsets timestamp that requests the log start offset.
const EARLIEST: i64 = -2;
/// How long a partition is left out of requests after an error.
const BACKOFF: Duration = Duration::from_millis(100);
/// A leader does not compact past a follower that has made progress within this time.
const COPY_PAUSE_MAX: Duration = Duration::from_secs(10);

/// The parts of the broker that a replica fetcher works on.
#[derive(Clone)]
pub struct FetcherParts {
    pub node_id: BrokerId,
    pub live_config: Arc<LiveConfig>,
    pub clock: Arc<dyn Clock>,
    pub following: Arc<Following>,
    pub(crate) metadata: Arc<MetadataCache>,
    pub(crate) flush: Arc<FlushQueue>,
    pub(crate) log_starts: Arc<LogStarts>,
    pub(crate) throttles: Arc<Throttles>,
}

struct Followed {
    partition: Arc<Partition>,
    /// The fetch position that the leader's session has for this partition.
    sent: Option<FollowFrom>,
    paused_until: Option<Instant>,
    /// A truncation has changed the log start offset, which is not checkpointed yet.
    is_start_unsaved: bool,
    /// Set if this replica has refused to truncate committed records that the leader lacks. It is
    /// sent to the leader with the next request.
    objection: Option<Objection>,
    /// The leader epoch and send time of the last request that returned records.
    copied_at: Option<(LeaderEpoch, Instant)>,
    /// The last leader epoch whose leader has accepted this log, or has given it its start.
    accepted_in: LeaderEpoch,
}

impl Followed {
    /// Returns the next fetch position, or `None` if the log is unavailable. A new leader must
    /// check an empty log too, because it may have written below that log's start.
    fn position(&self) -> Option<FollowFrom> {
        let mut from = self.partition.follow_from()?;
        if from.last_epoch == LeaderEpoch::NONE && self.accepted_in != from.leader_epoch {
            from.last_epoch = self.partition.epoch_of_empty_log().ok()?;
        }
        Some(from)
    }
}

/// The replica fetcher for one leader; see the module documentation.
pub struct Fetcher {
    leader: BrokerId,
    session_id: i32,
    /// The session epoch of the next request; 0 starts a new session.
    session_epoch: i32,
    followed: BTreeMap<Key, Followed>,
    /// The partitions whose fetch position may have changed since it was last sent.
    moved: BTreeSet<Key>,
    /// The partitions that are in the session but are no longer fetched from this leader.
    left: BTreeSet<Key>,
    version: u64,
    /// The log ends from the last response, which must be flushed before the next request.
    unflushed: Vec<(Arc<Partition>, Offset)>,
    /// The time at which the last request was sent.
    asked_at: Option<Instant>,
}

impl Fetcher {
    pub fn new(leader: BrokerId) -> Fetcher {
        Fetcher {
            leader,
            session_id: 0,
            session_epoch: 0,
            followed: BTreeMap::new(),
            moved: BTreeSet::new(),
            left: BTreeSet::new(),
            version: 0,
            unflushed: Vec::new(),
            asked_at: None,
        }
    }

    /// Starts a new fetch session after a reconnect. The next request makes the leader close the
    /// old session.
    pub fn reconnected(&mut self) {
        self.session_epoch = 0;
        self.left.clear();
        for (key, followed) in &mut self.followed {
            followed.sent = None;
            self.moved.insert(*key);
        }
    }

    /// Returns the appends from the last response that are not flushed yet. The next request must
    /// wait for them.
    pub fn unflushed(&mut self) -> &[(Arc<Partition>, Offset)] {
        let pending = |(partition, end): &(Arc<Partition>, Offset)| {
            matches!(partition.is_flushed(*end), Ok(false))
        };
        self.unflushed.retain(pending);
        &self.unflushed
    }

    /// Builds the next Fetch request, or returns `None` while there is nothing to fetch from this
    /// leader.
    pub fn request(&mut self, parts: &FetcherParts, now: Instant) -> Option<FetchRequest> {
        self.refresh(parts, now);
        self.save_log_starts(parts, now);
        if self.followed.is_empty() {
            return None;
        }
        let config = parts.live_config.get();
        if let Some(rate) = config.replication.follower_rate {
            self.pause_throttled(parts, rate, now);
        }
        let epoch = parts.metadata.broker_epoch(parts.node_id);
        let topics = self.changed_partitions(limit(config.replication.fetch_max_bytes), now);
        let forgotten = self.forgotten();
        // The leader would answer an empty request immediately.
        let is_session_empty = || self.followed.values().all(|one| one.sent.is_none());
        if topics.is_empty()
            && (self.session_epoch == 0 || forgotten.is_empty() && is_session_empty())
        {
            return None;
        }
        let replica = ReplicaState::default()
            .with_replica_id(WireBrokerId(parts.node_id.0))
            .with_replica_epoch(epoch.0);
        self.asked_at = Some(now);
        Some(
            FetchRequest::default()
                .with_unknown_tagged_fields(self.objections(&topics))
                .with_replica_state(replica)
                .with_max_wait_ms(self.max_wait_ms(config.replication.fetch_wait_max_ms, now))
                .with_min_bytes(1)
                .with_max_bytes(limit(config.replication.fetch_response_max_bytes))
                .with_session_id(self.session_id)
                .with_session_epoch(self.session_epoch)
                .with_topics(topics)
                .with_forgotten_topics_data(forgotten),
        )
    }

    /// Pauses the replicas that are listed as throttled and are not in sync, while the budget of
    /// `follower.replication.throttled.rate` is spent.
    fn pause_throttled(&mut self, parts: &FetcherParts, rate: u64, now: Instant) {
        let Some(wait) = parts.throttles.follower.wait(rate, 0, now) else {
            return;
        };
        let image = parts.metadata.image();
        let me = parts.node_id;
        for (key, followed) in &mut self.followed {
            let partition = &followed.partition;
            let assigned = image.topics.partition(key.0, key.1);
            if followed.paused_until.is_some() || assigned.is_none_or(|p| p.isr.contains(&me)) {
                continue;
            }
            let config = partition.config();
            let is_late = |(_, at)| now >= at + COMPACTED_PAUSE_MAX;
            let is_overdue =
                config.cleanup_policy.compact && followed.copied_at.is_some_and(is_late);
            if config.follower_throttled.contains(key.1, me) && !is_overdue {
                // The lag is unknown until the leader has responded once.
                let lag = partition.behind().max(1);
                parts.throttles.note_lag(partition, me, lag, false, now);
                followed.paused_until = Some(now + wait);
                self.moved.insert(*key);
            }
        }
    }

    /// Checkpoints the log start offsets of fully truncated replicas before they accept records,
    /// because recovery truncates a log that starts above every checkpointed offset. Blocks on disk
    /// I/O.
    fn save_log_starts(&mut self, parts: &FetcherParts, now: Instant) {
        let mut saved = BTreeMap::new();
        let is_due = |one: &&mut Followed| one.is_start_unsaved && one.paused_until.is_none();
        for followed in self.followed.values_mut().filter(is_due) {
            let dir = followed.partition.log_dir();
            let write = || parts.log_starts.write(&dir).is_ok();
            if *saved.entry(Arc::clone(&dir.path)).or_insert_with(write) {
                followed.is_start_unsaved = false
            } else {
                followed.paused_until = Some(now + BACKOFF)
            }
        }
    }

    /// Returns the partitions whose fetch position the session does not have yet.
    fn changed_partitions(&mut self, max_bytes: i32, now: Instant) -> Vec<FetchTopic> {
        let mut topics = BTreeMap::<TopicId, Vec<FetchPartition>>::new();
        for key in std::mem::take(&mut self.moved) {
            let Some(followed) = self.followed.get_mut(&key) else {
                continue;
            };
            let from = followed.position();
            if followed.paused_until.is_some() || from.is_none() {
                if followed.sent.take().is_some() {
                    self.left.insert(key);
                }
                if from.is_none() {
                    followed.paused_until = Some(now + BACKOFF);
                }
                continue;
            }
            let Some(from) = from.filter(|from| followed.sent != Some(*from)) else {
                continue;
            };
            followed.sent = Some(from);
            self.left.remove(&key);
            let asked = FetchPartition::default()
                .with_partition(key.1)
                .with_current_leader_epoch(from.leader_epoch.0)
                .with_fetch_offset(from.offset.0)
                .with_last_fetched_epoch(from.last_epoch.0)
                .with_log_start_offset(from.log_start_offset.0)
                .with_partition_max_bytes(max_bytes);
            topics.entry(key.0).or_default().push(asked);
        }
        let topic = |(id, partitions): (TopicId, _)| {
            FetchTopic::default()
                .with_topic_id(id.0)
                .with_partitions(partitions)
        };
        topics.into_iter().map(topic).collect()
    }

    /// Returns the tagged field with the truncation objections of the partitions in a request, if
    /// there are any.
    fn objections(&self, topics: &[FetchTopic]) -> BTreeMap<i32, Bytes> {
        let mut value = Vec::new();
        for topic in topics {
            for asked in &topic.partitions {
                let followed = self
                    .followed
                    .get(&(TopicId(topic.topic_id), asked.partition));
                if let Some(objection) = followed.and_then(|followed| followed.objection) {
                    objection.put(&mut value);
                }
            }
        }
        let tag = (!value.is_empty()).then(|| (OBJECTIONS_TAG as i32, Bytes::from(value)));
        tag.into_iter().collect()
    }

    /// Returns the partitions to remove from the session.
    fn forgotten(&mut self) -> Vec<ForgottenTopic> {
        let mut topics = BTreeMap::<TopicId, Vec<i32>>::new();
        for (topic, partition) in std::mem::take(&mut self.left) {
            if self.session_epoch != 0 {
                topics.entry(topic).or_default().push(partition);
            }
        }
        let topic = |(id, partitions): (TopicId, _)| {
            ForgottenTopic::default()
                .with_topic_id(id.0)
                .with_partitions(partitions)
        };
        topics.into_iter().map(topic).collect()
    }

    /// Returns the request's maximum wait, capped at the end of the earliest partition backoff.
    fn max_wait_ms(&self, configured_ms: u64, now: Instant) -> i32 {
        let paused = self.followed.values().filter_map(|one| one.paused_until);
        let left = paused.map(|until| until.saturating_duration_since(now).as_millis());
        let shortest = left.min().map_or(u64::MAX, |ms| ms as u64);
        i32::try_from(configured_ms.min(shortest)).unwrap_or(i32::MAX)
    }

    /// Picks up metadata changes, and resumes the partitions whose backoff has ended.
    fn refresh(&mut self, parts: &FetcherParts, now: Instant) {
        for (key, followed) in &mut self.followed {
            if followed.paused_until.is_some_and(|until| until <= now) {
                followed.paused_until = None;
                self.moved.insert(*key);
            }
        }
        let version = parts.following.version();
        if version == self.version {
            return;
        }
        self.version = version;
        let now_followed = parts.following.of(self.leader);
        let left = &mut self.left;
        let moved = &mut self.moved;
        self.followed.retain(|key, followed| {
            let stays = now_followed.get(key);
            let stays = stays.is_some_and(|partition| Arc::ptr_eq(partition, &followed.partition));
            if !stays && followed.sent.is_some() {
                left.insert(*key);
            }
            stays
        });
        for (key, partition) in now_followed {
            moved.insert(key);
            self.followed.entry(key).or_insert_with(|| Followed {
                partition,
                sent: None,
                paused_until: None,
                is_start_unsaved: false,
                objection: None,
                copied_at: None,
                accepted_in: LeaderEpoch::NONE,
            });
        }
    }

    /// Appends the fetched records. Returns the partitions whose fetch offset is out of range on
    /// the leader. The caller must then request the leader's log start offset; see
    /// [`Fetcher::log_start_request`].
    pub fn received(
        &mut self,
        parts: &FetcherParts,
        response: FetchResponse,
        times: Times,
    ) -> Vec<Key> {
        let error = ErrorCode(response.error_code);
        if !error.is_ok() {
            tracing::debug!(
                leader = %self.leader,
                ?error,
                "fetch failed; starting a new fetch session"
            );
            let moves = &parts.following.moves;
            moves.request_failed(self.leader, &Refused::ByLeader(error), times.now);
            self.reconnected();
            return Vec::new();
        }
        self.session_id = response.session_id;
        self.session_epoch = match (response.session_id, self.session_epoch) {
            // The leader has no capacity for a session, so every request lists all partitions.
            (0, _) => 0,
            (_, i32::MAX) => 1,
            (_, epoch) => epoch + 1,
        };
        if self.session_epoch == 0 {
            self.reconnected();
        }
        let mut lost = Vec::new();
        let throttled_rate = parts.live_config.get().replication.follower_rate;
        for topic in response.responses {
            for data in topic.partitions {
                let key = (TopicId(topic.topic_id), data.partition_index);
                self.moved.insert(key);
                let Some(followed) = self.followed.get_mut(&key) else {
                    continue;
                };
                let Some(sent) = followed.sent else { continue };
                let partition = Arc::clone(&followed.partition);
                if let (Some(rate), Some(records)) = (throttled_rate, &data.records)
                    && partition
                        .config()
                        .follower_throttled
                        .contains(key.1, parts.node_id)
                {
                    parts
                        .throttles
                        .follower
                        .spend(rate, records.len() as u64, times.now);
                }
                let asked_at = self.asked_at.unwrap_or(times.now);
                match take(parts, followed, sent, asked_at, data, times) {
                    Ok(Some(end)) => self.unflushed.push((partition, end)),
                    Ok(None) => {}
                    Err(Refused::Lost) => lost.push(key),
                    Err(refused) => {
                        tracing::debug!(
                            ?partition,
                            %refused,
                            "could not replicate a partition; backing off"
                        );
                        let moves = &parts.following.moves;
                        moves.partition_failed(&partition.topic, key.1, &refused, times.now);
                        followed.paused_until =
                            Some(times.now + backoff(parts, &partition, &refused));
                    }
                }
            }
        }
        lost
    }

    /// Builds the ListOffsets request for the leader's log start offset of the partition.
    pub fn log_start_request(&self, key: &Key, me: BrokerId) -> Option<ListOffsetsRequest> {
        let followed = self.followed.get(key)?;
        let partition = ListOffsetsPartition::default()
            .with_partition_index(key.1)
            .with_current_leader_epoch(followed.sent?.leader_epoch.0)
            .with_timestamp(EARLIEST)
            .with_unknown_tagged_field(TIER_BOUNDARY_TAG, Bytes::new());
        let name = StrBytes::from_string(followed.partition.topic.to_string());
        let topic = ListOffsetsTopic::default()
            .with_name(TopicName(name))
            .with_partitions(vec![partition]);
        Some(
            ListOffsetsRequest::default()
                .with_replica_id(WireBrokerId(me.0))
                .with_topics(vec![topic]),
        )
    }

    /// Handles the ListOffsets response: truncates the log fully and restarts it at the leader's
    /// log start offset, or at its local start if the tier has the records before that.
    pub fn on_log_start_response(
        &mut self,
        parts: &FetcherParts,
        key: Key,
        response: ListOffsetsResponse,
    ) {
        let mut answers = response.topics.into_iter().flat_map(|one| one.partitions);
        let answer = answers.next().filter(|answer| answer.error_code == 0);
        let (Some(followed), Some(answer)) = (self.followed.get_mut(&key), answer) else {
            return;
        };
        let sent = followed.sent;
        let partition = &followed.partition;
        let offset = Offset(answer.offset);
        followed.is_start_unsaved = true;
        let epoch = sent.map_or(LeaderEpoch::NONE, |from| from.leader_epoch);
        let restarted = match answer.unknown_tagged_fields.get(&TIER_BOUNDARY_TAG) {
            None => partition.truncate_fully_and_start_at(epoch, offset),
            Some(bytes) => match tier_boundary::decode(bytes, offset) {
                Some(boundary) => {
                    let save = || parts.log_starts.write(&partition.log_dir()).is_ok();
                    partition.follow_from_boundary(epoch, boundary, save)
                }
                None => return,
            },
        };
        let before = answer.unknown_tagged_fields.get(&EPOCH_BEFORE_START_TAG);
        let before = before.and_then(|bytes| tier_boundary::decode_epoch_before(bytes));
        let restarted = restarted.and_then(|()| match before {
            Some((start, before)) => partition.inherit_epoch_before(epoch, start, before),
            None => Ok(()),
        });
        match restarted {
            Ok(()) => {
                followed.accepted_in = epoch;
                tracing::info!(
                    ?partition, %offset,
                    "truncated the log fully, to the leader's log start offset"
                )
            }
            Err(error) => {
                tracing::warn!(
                    ?partition, %error,
                    "could not truncate the log fully to the leader's log start offset"
                )
            }
        }
        self.moved.insert(key);
        // The next request may be another leader's. Recovery would then apply the former start to
        // the records that are copied below it.
        if sent.is_some_and(|from| offset < from.log_start_offset) {
            self.save_log_starts(parts, parts.clock.now());
        }
    }
}

/// Returns the backoff after an error. A replica whose disk is full stops fetching until the leader
/// has shrunk the ISR. If it kept fetching, producers would wait for it until
/// `replica.lag.time.max.ms` expires.
fn backoff(parts: &FetcherParts, partition: &Partition, refused: &Refused) -> Duration {
    let is_unwritten = matches!(refused, Refused::Here(PartitionError::Append(_)));
    if !is_unwritten || partition.log_dir().space.state().takes_records() {
        return BACKOFF;
    }
    let wait_ms = parts.live_config.get().replication.fetch_wait_max_ms;
    Duration::from_millis(wait_ms) * (SILENT_FETCHES + 2)
}

fn limit(bytes: u64) -> i32 {
    i32::try_from(bytes).unwrap_or(i32::MAX)
}

#[derive(Debug, thiserror::Error)]
enum Refused {
    #[error("the leader returned {0:?}")]
    ByLeader(ErrorCode),
    #[error("the replica must restart at the leader's log start offset")]
    Lost,
    #[error("a fetched batch is corrupt")]
    Damaged,
    #[error(transparent)]
    Here(#[from] PartitionError),
}

/// Processes one partition of a Fetch response. Returns the end offset of the appended records if
/// they must be flushed before they are acknowledged.
fn take(
    parts: &FetcherParts,
    followed: &mut Followed,
    sent: FollowFrom,
    asked_at: Instant,
    mut data: PartitionData,
    times: Times,
) -> Result<Option<Offset>, Refused> {
    match ErrorCode(data.error_code) {
        ErrorCode::NONE => {}
        ErrorCode::OFFSET_OUT_OF_RANGE | ErrorCode::OFFSET_MOVED_TO_TIERED_STORAGE => {
            return Err(Refused::Lost);
        }
        error => return Err(Refused::ByLeader(error)),
    }
    if data.diverging_epoch.end_offset >= 0 {
        // An empty log has nothing to truncate, and no epochs to find the divergence with.
        if sent.offset == sent.log_start_offset {
            return Err(Refused::Lost);
        }
        followed.is_start_unsaved |= data.diverging_epoch.end_offset < sent.log_start_offset.0;
        diverge(parts, followed, sent.leader_epoch, &data, times.now_ms)?;
        return Ok(None);
    }
    followed.objection = None;
    followed.accepted_in = sent.leader_epoch;
    let partition = &followed.partition;
    let append_metadata = data.unknown_tagged_fields.remove(&APPEND_TIMES_TAG);
    let removals = data.unknown_tagged_fields.remove(&REMOVALS_TAG);
    let leader = LeaderOffsets {
        high_watermark: Offset(data.high_watermark),
        log_start_offset: Offset(data.log_start_offset),
        append_metadata: append_metadata.and_then(|bytes| AppendTimeMetadata::decode(&bytes)),
        removals: removals.and_then(|bytes| Removals::decode(&bytes)),
    };
    let batches = batches(data.records.unwrap_or_default())?;
    let end = batches
        .last()
        .map(|last| last.header().last_offset().next());
    if end.is_some() {
        let is_recent = |(epoch, at)| epoch == sent.leader_epoch && times.now < at + COPY_PAUSE_MAX;
        if !followed.copied_at.is_some_and(is_recent)
            && partition.may_miss_deletions(&leader, times.now_ms)?
        {
            tracing::warn!(
                ?partition,
                "the replica was behind for longer than delete.retention.ms and may have missed \
                 tombstones or transaction markers: it copies the partition again"
            );
            return Err(Refused::Lost);
        }
        followed.copied_at = Some((sent.leader_epoch, asked_at));
    }
    let mut done = partition.append_as_follower(sent.leader_epoch, batches, leader, times)?;
    let error = done.error.take();
    parts.flush.arrange_replicated(partition, done);
    if let Some(error) = error {
        return Err(error.into());
    }
    // Durability classes that do not wait for the disk on the leader do not wait on followers
    // either.
    Ok(end.filter(|_| partition.waits_for_disk()))
}

/// Truncates the log to the point where it diverges from that of the leader of `leader_epoch`.
fn diverge(
    parts: &FetcherParts,
    followed: &mut Followed,
    leader_epoch: LeaderEpoch,
    data: &PartitionData,
    now_ms: i64,
) -> Result<(), PartitionError> {
    let partition = &followed.partition;
    let image = parts.metadata.image();
    let objection = followed
        .objection
        .filter(|one| one.leader_epoch == leader_epoch);
    let divergence = Divergence {
        epoch: LeaderEpoch(data.diverging_epoch.epoch),
        end_offset: Offset(data.diverging_epoch.end_offset),
        overruled: objection.map(|one| one.offset),
        unsafe_election: image
            .topics
            .last_unsafe_election(partition.topic_id, partition.index),
    };
    let truncation = partition.truncate_to_leader(leader_epoch, divergence, now_ms)?;
    followed.objection = None;
    match truncation {
        Truncation::Done(offset) => {
            tracing::info!(
                ?partition, %offset,
                "truncated the log to the offset where it diverges from the leader's log"
            );
        }
        Truncation::Quarantined(offset, folder) => {
            let dir = partition.log_dir();
            tracing::error!(
                ?partition, %offset, log_dir = %dir.path, folder,
                "truncated the log: the leader lacks records that may have been committed, which \
                 are now in the quarantine"
            );
            dir.incidents.refresh();
        }
        Truncation::Refused(offset) => {
            tracing::error!(
                ?partition, %offset,
                "refused to truncate committed records that the leader lacks"
            );
            followed.objection = Some(Objection {
                topic_id: partition.topic_id,
                partition: partition.index,
                leader_epoch,
                offset,
            });
            // The next Fetch request must list the partition again, to carry the objection.
            followed.sent = None;
        }
    }
    Ok(())
}

fn batches(records: Bytes) -> Result<Vec<RecordBatch>, Refused> {
    let mut rest = &records[..];
    let mut sizes = Vec::new();
    while !rest.is_empty() {
        let view = RecordBatchView::parse(rest).map_err(|_| Refused::Damaged)?;
        sizes.push(view.size_bytes());
        rest = &rest[view.size_bytes()..];
    }
    // This does not copy if the response has records for only one partition.
    let mut rest = BytesMut::from(records);
    let cut = |size| RecordBatch::from_bytes(rest.split_to(size)).map_err(|_| Refused::Damaged);
    sizes.into_iter().map(cut).collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use ottla_protocol::batch::BatchBuilder;
    use ottla_protocol::messages::fetch_response::{EpochEndOffset, FetchableTopicResponse};
    use ottla_protocol::messages::list_offsets_response::{
        ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
    };
    use ottla_storage::checkpoint::{LOG_START_OFFSETS, read_offsets};
    use ottla_storage::disk::memory::Crash;
    use ottla_storage::log::{Log, LogConfig, OpenLog, TierBoundary};

    use super::*;
    use crate::assignments::assignment;
    use crate::testing::TestReplicas;

    /// Partition t-0, followed in `epoch` by a fetcher that has sent its first request.
    fn following(test: &TestReplicas, epoch: LeaderEpoch) -> (Arc<Partition>, Fetcher) {
        test.create_topic("t", 1);
        let replicas = &test.replicas;
        let partition = test.partition("t", 0);
        let leader = BrokerId(9);
        let now = replicas.clock.now();
        let mut role = assignment(
            replicas.node_id,
            &test.image().topics.by_name("t").unwrap().partitions[0],
        );
        role.leader = leader;
        role.leader_epoch = epoch;
        role.partition_epoch.0 += 1;
        role.replicas.push(leader);
        partition.assign(role, now);
        replicas.following.set(&partition, Some(leader));
        let mut fetcher = Fetcher::new(leader);
        fetcher.request(&replicas.fetcher_parts(), now).unwrap();
        (partition, fetcher)
    }

    fn one_record(offset: Offset, epoch: LeaderEpoch) -> RecordBatch {
        let mut batch = BatchBuilder::new();
        batch.append(1, None, None, &[]);
        let mut batch = batch.build().unwrap();
        batch.stamp(offset, epoch);
        batch
    }

    #[test]
    fn a_fetcher_does_not_wait_for_the_flush_of_records_that_were_truncated() {
        let test = TestReplicas::with_config(&[]);
        let epoch = LeaderEpoch(5);
        let (partition, mut fetcher) = following(&test, epoch);
        let records = Bytes::copy_from_slice(one_record(Offset(0), epoch).bytes());
        let topic = FetchableTopicResponse::default()
            .with_topic_id(partition.topic_id.0)
            .with_partitions(vec![PartitionData::default().with_records(Some(records))]);
        let response = FetchResponse::default()
            .with_session_id(1)
            .with_responses(vec![topic]);
        fetcher.received(
            &test.replicas.fetcher_parts(),
            response,
            Times {
                now: test.replicas.clock.now(),
                now_ms: 1,
            },
        );
        assert_eq!(fetcher.unflushed().len(), 1);
        // The fetcher for the next leader would truncate like this.
        partition
            .truncate_fully_and_start_at(epoch, Offset(0))
            .unwrap();
        test.settle();
        assert!(fetcher.unflushed().is_empty());
    }

    #[test]
    fn a_replica_checkpoints_the_log_start_when_it_restarts_at_its_leaders_tier() {
        let test = TestReplicas::with_config(&[]);
        let epoch = LeaderEpoch(5);
        let (partition, mut fetcher) = following(&test, epoch);
        let mut boundary = TierBoundary {
            log_start: Offset(100),
            ..TierBoundary::default()
        };
        boundary.epochs.assign(epoch, Offset(100));
        let start = ListOffsetsPartitionResponse::default()
            .with_offset(400)
            .with_unknown_tagged_field(TIER_BOUNDARY_TAG, tier_boundary::encode(&boundary));
        let topic = ListOffsetsTopicResponse::default().with_partitions(vec![start]);
        fetcher.on_log_start_response(
            &test.replicas.fetcher_parts(),
            (partition.topic_id, 0),
            ListOffsetsResponse::default().with_topics(vec![topic]),
        );
        assert_eq!(partition.leader_epochs().unwrap(), boundary.epochs);
        let saved = read_offsets(&*test.disks[0], LOG_START_OFFSETS).unwrap();
        assert_eq!(Vec::from_iter(saved.unwrap().into_values()), [Offset(100)]);
    }

    #[test]
    fn a_replica_that_begins_anew_inherits_only_the_epoch_before_its_own_start() {
        for (start, expected) in [(400, Some(LeaderEpoch(3))), (410, None)] {
            let test = TestReplicas::with_config(&[]);
            let (partition, mut fetcher) = following(&test, LeaderEpoch(5));
            let before = tier_boundary::encode_epoch_before(Offset(start), LeaderEpoch(3));
            let answer = ListOffsetsPartitionResponse::default()
                .with_offset(400)
                .with_unknown_tagged_field(EPOCH_BEFORE_START_TAG, before);
            let topic = ListOffsetsTopicResponse::default().with_partitions(vec![answer]);
            fetcher.on_log_start_response(
                &test.replicas.fetcher_parts(),
                (partition.topic_id, 0),
                ListOffsetsResponse::default().with_topics(vec![topic]),
            );
            assert_eq!(partition.marks().unwrap().log_start_offset, Offset(400));
            assert_eq!(partition.epoch_before(Offset(400)).unwrap(), expected);
        }
    }

    /// Makes the leader answer that its log starts at `offset`.
    fn restart_at(test: &TestReplicas, fetcher: &mut Fetcher, offset: i64) {
        let start = ListOffsetsPartitionResponse::default().with_offset(offset);
        let topic = ListOffsetsTopicResponse::default().with_partitions(vec![start]);
        fetcher.on_log_start_response(
            &test.replicas.fetcher_parts(),
            (test.partition("t", 0).topic_id, 0),
            ListOffsetsResponse::default().with_topics(vec![topic]),
        );
    }

    #[test]
    fn an_empty_replica_restarts_at_the_start_of_a_leader_that_has_written_below_its_own() {
        let test = TestReplicas::with_config(&[]);
        let epoch = LeaderEpoch(5);
        let (partition, mut fetcher) = following(&test, epoch);
        let parts = test.replicas.fetcher_parts();
        let now = test.replicas.clock.now();
        let next_position = |fetcher: &mut Fetcher| {
            let request = fetcher.request(&parts, now).unwrap();
            let asked = &request.topics[0].partitions[0];
            (asked.fetch_offset, asked.last_fetched_epoch)
        };
        let saved_starts = || {
            let saved = read_offsets(&*test.disks[0], LOG_START_OFFSETS).unwrap();
            Vec::from_iter(saved.unwrap().into_values())
        };
        restart_at(&test, &mut fetcher, 400);
        partition
            .inherit_epoch_before(epoch, Offset(400), LeaderEpoch(3))
            .unwrap();
        assert_eq!(next_position(&mut fetcher), (400, -1));
        assert_eq!(saved_starts(), [Offset(400)]);

        let mut fetcher = Fetcher::new(BrokerId(9));
        assert_eq!(next_position(&mut fetcher), (400, 3));
        let diverging = EpochEndOffset::default().with_epoch(3).with_end_offset(200);
        let data = PartitionData::default().with_diverging_epoch(diverging);
        let topic = FetchableTopicResponse::default()
            .with_topic_id(partition.topic_id.0)
            .with_partitions(vec![data]);
        let response = FetchResponse::default()
            .with_session_id(1)
            .with_responses(vec![topic]);
        let lost = fetcher.received(&parts, response, Times { now, now_ms: 1 });
        assert_eq!(lost, [(partition.topic_id, 0)]);
        restart_at(&test, &mut fetcher, 100);
        assert_eq!(saved_starts(), [Offset(100)]);
        assert_eq!(next_position(&mut fetcher), (100, -1));
    }

    #[test]
    fn a_replica_that_began_anew_keeps_what_it_has_synced_since() {
        let test = TestReplicas::with_config(&[]);
        let epoch = LeaderEpoch(5);
        let (partition, mut fetcher) = following(&test, epoch);
        let replicas = &test.replicas;
        let now = test.replicas.clock.now();
        let start = ListOffsetsPartitionResponse::default().with_offset(400);
        let topic = ListOffsetsTopicResponse::default().with_partitions(vec![start]);
        fetcher.on_log_start_response(
            &replicas.fetcher_parts(),
            (partition.topic_id, 0),
            ListOffsetsResponse::default().with_topics(vec![topic]),
        );
        fetcher.request(&replicas.fetcher_parts(), now).unwrap();
        let batch = one_record(Offset(400), epoch);
        let marks = LeaderOffsets {
            high_watermark: Offset(400),
            log_start_offset: Offset(400),
            append_metadata: None,
            removals: None,
        };
        partition
            .append_as_follower(epoch, vec![batch], marks, Times { now, now_ms: 1 })
            .unwrap();
        test.sync("t", 0);

        let disk = Arc::clone(&test.disks[0]);
        disk.crash(Crash::PowerLossOfAllUnsynced);
        ottla_storage::journal::replay(&*disk).unwrap();
        let saved = read_offsets(&*disk, LOG_START_OFFSETS)
            .unwrap()
            .unwrap_or_default();
        let open = OpenLog {
            recovery_point: Offset::ZERO,
            log_start_offset: saved.into_values().next().unwrap_or_default(),
            clean: false,
            synced: false,
        };
        let (log, _) = Log::open(disk, "t-0", LogConfig::default(), open, 0).unwrap();
        assert_eq!(
            (log.local_log_start_offset().0, log.log_end_offset().0),
            (400, 401)
        );
    }
}
