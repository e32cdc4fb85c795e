//! ShareFetch: updates the share session, applies the acknowledgements, and acquires records. It is
//! answered when the acknowledgements are stored, and when it has records or has waited long
//! enough.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use ottla_config::ListenerName;
use ottla_coordinator::share_partition::AcquireMode;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::share_fetch_response::{
    AcquiredRecords, LeaderIdAndEpoch, PartitionData, ShareFetchableTopicResponse,
};
use ottla_protocol::messages::{ShareFetchRequest, ShareFetchResponse};
use ottla_protocol::types::TopicId;
use ottla_replica::clock::deadline_after_ms;
use ottla_replica::purgatory::Waiter;
use parking_lot::Mutex;

use super::{
    Acknowledged, acknowledgements, leader_for, led_partition, lock_duration_ms, member_key,
    node_endpoints, share_key,
};
use crate::broker::{Broker, Logs};
use crate::handlers::wire::text;
use crate::request::context::RequestContext;
use crate::request::reply::{Parked, Reply};
use crate::security::authorize::Requester;
use crate::share::partition::{Demand, Fetched, SharePartition};
use crate::share::sessions::{FINAL_EPOCH, MemberKey, OPENING_EPOCH, PartitionId, Session};

/// The upper limit on a request's `max_wait_ms`.
const MAX_WAIT_MS_MAX: i32 = 10 * 60 * 1000;
/// How long a refusal for the limit on sessions is delayed at most. A session may end at any time.
const REFUSAL_DELAY_MS_MAX: i32 = 500;
/// How long a fetch that has records waits for its disk reads of other partitions. The locks of its
/// records run meanwhile, so a stalled disk must not delay the response for long.
const READ_WAIT_MS_MAX: i32 = 500;
/// The limit on the records of one response, which are copied into memory.
const RESPONSE_BYTES_MAX: u32 = 8 << 20;
/// The most partitions that a session keeps although they cannot be fetched from this broker.
const FAILED_PARTITIONS_MAX: usize = 10_000;
const RECORD_LIMIT_MODE: i8 = 1;

pub fn handle(
    logs: Logs<'_>,
    ctx: &RequestContext<'_>,
    mut request: ShareFetchRequest,
) -> Reply<ShareFetchResponse> {
    let epoch = request.share_session_epoch;
    let all = acknowledgements!(request);
    let named = Vec::from_iter(all.keys().copied());
    let has_acknowledgements = all.values().any(|batches| !batches.is_empty());
    let waiter = Waiter::new(ctx.signal);
    let deadline = deadline_after_ms(ctx.now, request.max_wait_ms.min(MAX_WAIT_MS_MAX));
    let failed = |error: ErrorCode| ShareFetchResponse::default().with_error_code(error.0);
    let (member, session) = match find_session(ctx, &request, has_acknowledgements) {
        Ok(found) => found,
        // The client tries again at once, so the response is delayed.
        Err(error @ ErrorCode::SHARE_SESSION_LIMIT_REACHED) => {
            let deadline = deadline.min(deadline_after_ms(ctx.now, REFUSAL_DELAY_MS_MAX));
            return Reply::when(waiter, deadline, move |is_late| {
                is_late.then(|| failed(error))
            });
        }
        Err(error) => return Reply::Now(failed(error)),
    };
    let acknowledged = Acknowledged::apply(ctx, &member, all, request.is_renew_ack, &waiter);
    let mut locked = session.lock();
    let mut targets = Vec::new();
    if epoch == FINAL_EPOCH {
        locked.close(&member.1, ctx.now);
    } else {
        update_session(&mut locked, &request, named);
        if !request.is_renew_ack && !locked.is_closed {
            targets = resolve(ctx, &member, &mut locked, epoch);
        }
    }
    drop(locked);
    let bytes_max = RESPONSE_BYTES_MAX.min(logs.config.fetch_max_bytes);
    let bytes_max = ctx.broker.response_memory.response_bytes_max(bytes_max);
    let bytes_max = bytes_max.min(crate::security::quotas::fetch_bytes_max(ctx, false).max(1));
    let bytes = u32::try_from(request.max_bytes).unwrap_or(0).min(bytes_max) as usize;
    let demand = Demand {
        member: Arc::clone(&member.1),
        mode: match request.share_acquire_mode {
            RECORD_LIMIT_MODE => AcquireMode::RecordLimit,
            _ => AcquireMode::BatchOptimized {
                batch_size: request.batch_size.into(),
            },
        },
        records: request.max_records.into(),
        bytes,
        min_bytes: usize::try_from(request.min_bytes).unwrap_or(0).min(bytes),
        is_empty: true,
        awaits_read: false,
    };
    let parked = Fetching {
        broker: Arc::clone(ctx.broker),
        listener: ctx.listener.clone(),
        is_acquiring: demand.records > 0 && demand.bytes > 0 && !targets.is_empty(),
        lists_all: epoch == OPENING_EPOCH,
        member,
        session,
        waiter,
        acknowledged,
        demand,
        targets,
        deadline,
    };
    Reply::now_or_parked(parked, ctx.now)
}

fn find_session(
    ctx: &RequestContext<'_>,
    request: &ShareFetchRequest,
    has_acknowledgements: bool,
) -> Result<(MemberKey, Arc<Mutex<Session>>), ErrorCode> {
    let member = member_key(ctx, request.group_id.as_ref(), request.member_id.as_ref())?;
    let limits = [
        request.max_bytes,
        request.min_bytes,
        request.max_records,
        request.max_wait_ms,
    ];
    if request.is_renew_ack && limits != [0; 4] {
        return Err(ErrorCode::INVALID_REQUEST);
    }
    let sessions = &ctx.broker.shares.sessions;
    let session = match request.share_session_epoch {
        OPENING_EPOCH if has_acknowledgements => return Err(ErrorCode::INVALID_REQUEST),
        OPENING_EPOCH => sessions.open(
            &member,
            ctx.connection,
            ctx.broker.config.share.sessions_max,
        )?,
        epoch => sessions.resume(&member, epoch)?,
    };
    Ok((member, session))
}

fn update_session(session: &mut Session, request: &ShareFetchRequest, named: Vec<PartitionId>) {
    if request.share_session_epoch == OPENING_EPOCH {
        session.partitions.clear();
    }
    for id in named {
        session.partitions.entry(id).or_insert(true);
    }
    for topic in &request.forgotten_topics_data {
        for index in &topic.partitions {
            session
                .partitions
                .remove(&(TopicId(topic.topic_id), *index));
        }
    }
}

/// Finds the share partitions of the session. Their order rotates with the epoch, so that none is
/// always last.
fn resolve(
    ctx: &RequestContext<'_>,
    member: &MemberKey,
    session: &mut Session,
    epoch: i32,
) -> Vec<Target> {
    let requester = Requester::of(ctx);
    let mut targets = Vec::with_capacity(session.partitions.len());
    let mut failures = 0;
    session.partitions.retain(|id, _| {
        let share = led_partition(ctx, requester.as_ref(), *id).map(|log| {
            let joined = session.joined.get(id).filter(|_| epoch != OPENING_EPOCH);
            joined
                .filter(|it| it.serves(&member.1))
                .cloned()
                .unwrap_or_else(|| {
                    let key = share_key(member, *id);
                    let share = ctx.broker.shares.join(&key, &log, &member.1, ctx.now);
                    session.joined.insert(*id, Arc::clone(&share));
                    share
                })
        });
        failures += usize::from(share.is_err());
        let is_kept = share.is_ok() || failures <= FAILED_PARTITIONS_MAX;
        targets.push(Target {
            id: *id,
            error: share.as_ref().err().copied().unwrap_or(ErrorCode::NONE),
            share: share.ok(),
            is_waiting: false,
            fetched: Fetched::default(),
        });
        is_kept
    });
    let count = targets.len().max(1);
    targets.rotate_left(usize::try_from(epoch).unwrap_or(0) % count);
    targets
}

/// One partition of a fetch.
struct Target {
    id: PartitionId,
    share: Option<Arc<SharePartition>>,
    /// Whether the fetch may be in the queue of the share partition.
    is_waiting: bool,
    error: ErrorCode,
    fetched: Fetched,
}

struct Fetching {
    broker: Arc<Broker>,
    listener: ListenerName,
    member: MemberKey,
    session: Arc<Mutex<Session>>,
    waiter: Arc<Waiter>,
    acknowledged: Acknowledged,
    demand: Demand,
    targets: Vec<Target>,
    is_acquiring: bool,
    /// Whether the response also lists the partitions for which it has nothing.
    lists_all: bool,
    deadline: Instant,
}

impl Parked<ShareFetchResponse> for Fetching {
    fn waiter(&self) -> &Arc<Waiter> {
        &self.waiter
    }

    fn deadline(&self) -> Option<Instant> {
        Some(if self.is_acquiring {
            self.deadline
        } else {
            self.acknowledged.deadline
        })
    }

    fn resume(&mut self, now: Instant) -> Option<ShareFetchResponse> {
        self.waiter.rearm();
        if self.is_acquiring && self.acquire(now) {
            self.stop_waiting();
        }
        let is_stored = self.acknowledged.poll(now);
        (is_stored && !self.is_acquiring).then(|| self.response())
    }
}

impl Drop for Fetching {
    fn drop(&mut self) {
        self.stop_waiting();
    }
}

impl Fetching {
    /// Tries each partition that has not handed out records. Returns true if the fetch is complete.
    fn acquire(&mut self, now: Instant) -> bool {
        let is_late = now >= self.deadline;
        if is_late {
            self.demand.min_bytes = 0;
        }
        let mut has_failed = false;
        self.demand.awaits_read = false;
        for target in &mut self.targets {
            let is_wanted = self.demand.records > 0 && target.fetched.acquired.is_empty();
            let Some(share) = target.share.as_ref().filter(|_| is_wanted) else {
                continue;
            };
            let result = share.fetch(&mut self.demand, &self.waiter, now);
            target.is_waiting = !matches!(result, Ok(Some(_)));
            match result {
                Ok(fetched) => target.fetched = fetched.unwrap_or_default(),
                Err(error) => {
                    target.error = error;
                    has_failed = true;
                }
            }
        }
        let has_records = !self.demand.is_empty;
        if has_records {
            self.deadline = self.deadline.min(deadline_after_ms(now, READ_WAIT_MS_MAX));
        }
        // Kafka answers with every partition that has records, whether they are cached or not.
        let expects_more =
            self.demand.awaits_read && self.demand.records > 0 && self.demand.bytes > 0;
        // A client must soon learn that a leader has moved. Other errors repeat with every fetch,
        // and would make it spin while the other partitions are empty.
        let has_moved = |it: &Target| it.error == ErrorCode::NOT_LEADER_OR_FOLLOWER;
        is_late
            || has_failed
            || (has_records && !expects_more)
            || self.targets.iter().any(has_moved)
            || self.targets.iter().all(|target| target.share.is_none())
    }

    fn stop_waiting(&mut self) {
        self.is_acquiring = false;
        for target in &mut self.targets {
            if let Some(share) = &target.share
                && std::mem::take(&mut target.is_waiting)
            {
                share.stop_waiting(&self.waiter);
            }
        }
    }

    fn response(&mut self) -> ShareFetchResponse {
        let mut partitions: BTreeMap<PartitionId, PartitionData> = BTreeMap::new();
        let mut session = self.session.lock();
        for target in self.targets.drain(..) {
            let has_error = !target.error.is_ok();
            let must_list = session.partitions.get_mut(&target.id);
            let must_list = must_list.is_some_and(|it| std::mem::replace(it, has_error));
            if self.lists_all || must_list || has_error || !target.fetched.acquired.is_empty() {
                partitions.insert(target.id, partition_data(target));
            }
        }
        drop(session);
        for (id, (error, message)) in &self.acknowledged.results {
            let partition = partitions.entry(*id).or_default();
            partition.acknowledge_error_code = error.0;
            partition.acknowledge_error_message = message.as_ref().map(text);
        }
        let mut topics: Vec<ShareFetchableTopicResponse> = Vec::new();
        let mut leaders = Vec::new();
        for (id, mut partition) in partitions {
            partition.partition_index = id.1;
            let errors = [partition.error_code, partition.acknowledge_error_code].map(ErrorCode);
            if let Some(leader) = leader_for(&self.broker, id, &errors) {
                partition.current_leader = LeaderIdAndEpoch::default()
                    .with_leader_id(leader.leader_id.0)
                    .with_leader_epoch(leader.leader_epoch.0);
                leaders.push(leader);
            }
            match topics.last_mut() {
                Some(topic) if topic.topic_id == id.0.0 => topic.partitions.push(partition),
                _ => topics.push(ShareFetchableTopicResponse {
                    topic_id: id.0.0,
                    partitions: vec![partition],
                }),
            }
        }
        let endpoints = node_endpoints!(share_fetch_response, self.broker, &self.listener, leaders);
        ShareFetchResponse::default()
            .with_acquisition_lock_timeout_ms(lock_duration_ms(&self.broker, &self.member))
            .with_responses(topics)
            .with_node_endpoints(endpoints)
    }
}

fn partition_data(target: Target) -> PartitionData {
    let Fetched { batches, acquired } = target.fetched;
    let acquired = acquired.into_iter().map(|range| AcquiredRecords {
        first_offset: range.offsets.start.0,
        last_offset: range.offsets.end.0 - 1,
        delivery_count: range.delivery_count,
    });
    let records = match &batches[..] {
        [only] => only.clone(),
        _ => Bytes::from(batches.concat()),
    };
    PartitionData::default()
        .with_error_code(target.error.0)
        .with_records(records)
        .with_acquired_records(acquired.collect())
}
