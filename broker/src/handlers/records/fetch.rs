//! Fetch: parses the request and resolves its partitions using the client's fetch session. It then
//! responds immediately, or parks the request until enough bytes are readable
//! (`fetch/long_poll.rs`) and data that is not in memory has been read from disk
//! (`handlers/records/fetch/prefetch.rs`). Record data is never copied: a response is a list of
//! slices of the shared in-memory log tail and of file ranges.

mod answer;
mod credit;
mod long_poll;
mod pass;
mod prefetch;
mod throttle;

use bytes::BytesMut;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::fetch_view::FetchRequest;
use ottla_protocol::types::{BrokerId, Offset};
use ottla_replica::isr_changes::handle_objection;
use ottla_replica::partition::{Follower, Isolation, Progress};
use rand::RngExt;

use crate::handlers::records::hosted;
use crate::handlers::wire::is_reachable;
use crate::request::context::RequestContext;
use crate::request::fetch_session::{Asked, Plan, Reader, Streamed, Target, implicit};
use crate::request::reply::{Answer, CloseReason, Reply};
use crate::security::authorize::{self, Requester};
use answer::Writer;
use pass::FetchState;
use throttle::FetchThrottle;

/// The upper limit on a request's `max_wait_ms`.
const MAX_WAIT_MS_MAX: i32 = 10 * 60 * 1000;

/// The first version in which a consumer names its rack and may read from a follower.
const RACK_FROM: i16 = 11;

/// The first version with a follower's broker epoch, which a replication stream needs.
const STREAM_FROM: i16 = 15;

/// Kafka's replica id for debugging tools, which may read from any replica.
const DEBUGGING_REPLICA_ID: BrokerId = BrokerId(-2);

pub fn handle(ctx: &RequestContext<'_>, body: BytesMut) -> Reply<Answer> {
    let mut request = match FetchRequest::parse(&body, ctx.version) {
        Ok(request) => request,
        Err(error) => {
            tracing::debug!(version = ctx.version, peer = %ctx.peer, %error, "bad fetch request");
            return Reply::Close(CloseReason::BadRequest);
        }
    };
    // Such a request may expect no response, and its error would wait behind the stream's credits.
    let continues_stream = request.stream.is_some() && request.session_epoch > 0;
    let topics_version = ctx.broker.metadata.topics_version();
    let guard = Requester::of(ctx).map(|requester| {
        let as_replica = request.replica_id.0 >= 0 || request.replica_id == DEBUGGING_REPLICA_ID;
        (
            authorize::records::fetch(&requester, &mut request, as_replica),
            requester,
        )
    });
    let writer = Writer::new(ctx, &request);
    let follower = match follower(ctx, &request) {
        Ok(None) | Err(_) if continues_stream => return Reply::Close(CloseReason::BadRequest),
        Ok(follower) => follower,
        Err(error) => return Reply::Now(writer.refuse(error)),
    };
    if let Some(follower) = follower {
        for objection in request.objections(&body) {
            handle_objection(&ctx.broker.replicas.partitions, follower.id, objection);
        }
        note_log_starts(ctx, &request, &body, follower.id);
    }
    let is_rack_aware = ctx.broker.config.replication.is_rack_aware;
    let isolation = match follower {
        Some(follower) => Isolation::Follower(follower),
        None if request.is_verbatim => Isolation::Verbatim,
        None if request.replica_id == DEBUGGING_REPLICA_ID => Isolation::Copy,
        None => hosted::isolation(request.isolation_level),
    };
    let allows_follower =
        is_rack_aware && ctx.version >= RACK_FROM && request.replica_id == BrokerId::NONE;
    let reader = Reader {
        isolation,
        allows_follower,
        rights: guard.as_ref().and_then(|(readable, requester)| {
            authorize::records::rights(requester, *readable, topics_version)
        }),
        may_be_refused: follower.is_none() && may_refuse_consumers(ctx),
    };
    if let Some(tag) = request.stream.as_ref().filter(|_| continues_stream) {
        let asked = translate(ctx, &request, &body, reader);
        return credit::handle(ctx, &request, tag, asked, writer);
    }
    let logs = ctx.broker.logs();
    let rack_brokers = match allows_follower && !request.is_verbatim {
        true => brokers_in_rack(ctx, request.rack_id(&body)),
        false => Vec::new(),
    };
    // A follower can become suitable for a redirect while its partition is idle.
    let may_be_implicit = rack_brokers.is_empty() && implicit::is_wanted(&request);
    let implicit = may_be_implicit.then(|| plan_implicit(ctx, &request, &body, &reader));
    let plan = implicit.flatten().map_or_else(
        || {
            let asked = translate(ctx, &request, &body, reader);
            let random = || logs.rng.lock().random();
            logs.sessions
                .plan(&request, ctx.version, asked, ctx.now, random)
        },
        Ok,
    );
    let plan = match plan {
        Ok(plan) => plan,
        Err(error) => return Reply::Now(writer.refuse(error)),
    };
    let max_bytes = limit(request.max_bytes).min(logs.config.fetch_max_bytes);
    let max_bytes = max_bytes.min(crate::security::quotas::fetch_bytes_max(
        ctx,
        follower.is_some(),
    ));
    let mut pass = FetchState::new(plan, max_bytes, isolation);
    pass.version = ctx.version;
    if let Some(follower) = follower {
        pass.throttle = FetchThrottle::new(ctx.broker, follower.id);
        pass.reports_commits = is_rack_aware && pass.plan.incremental;
    } else if allows_follower {
        pass.allows_follower = true;
        pass.rack_brokers = rack_brokers;
    }
    if let Some((readable, requester)) = guard {
        pass.refuse(authorize::records::unreadable(
            &requester, readable, &pass.plan,
        ));
    }
    let cold = pass.read_unread(&logs);
    let mut min_bytes = u64::from(limit(request.min_bytes).min(max_bytes));
    let mut max_wait_ms = request.max_wait_ms.min(MAX_WAIT_MS_MAX);
    if let Some(wait) = pass.throttle.as_ref().and_then(|throttle| throttle.wait) {
        max_wait_ms = max_wait_ms.min(wait.as_millis() as i32);
    }
    if pass.awaits_tier && pass.size_bytes() == 0 {
        // As in Kafka, a client that does not wait for new records still waits for the tier.
        max_wait_ms = max_wait_ms.max(ctx.broker.live_config().tier.fetch_max_wait_ms);
        min_bytes = min_bytes.max(1);
    }
    if cold.is_none() && (max_wait_ms <= 0 || pass.is_complete(min_bytes)) {
        return Reply::Now(writer.write(pass));
    }
    long_poll::park(ctx, pass, cold, writer, min_bytes, max_wait_ms)
}

fn may_refuse_consumers(ctx: &RequestContext<'_>) -> bool {
    let replicas = &ctx.broker.replicas;
    !replicas.lease.holds(ctx.now) || replicas.log_dirs.iter().any(|dir| dir.hang.hangs())
}

/// Plans a request with the connection's implicit session. All its partitions must be on this
/// broker, which bounds the memory that the session keeps.
fn plan_implicit(
    ctx: &RequestContext<'_>,
    request: &FetchRequest,
    body: &[u8],
    reader: &Reader,
) -> Option<Plan> {
    let logs = ctx.broker.logs();
    let mut topics = Vec::with_capacity(request.topics().len());
    for topic in request.topics() {
        let (key, asked) = (
            hosted::topic_key(ctx, topic, body),
            request.partitions(topic),
        );
        let hosted = hosted::topic(&logs, &key)?;
        if asked
            .iter()
            .any(|it| hosted.partition(it.partition).is_none())
        {
            return None;
        }
        topics.push((key, asked));
    }
    logs.sessions
        .plan_implicit(ctx.connection, &topics, reader, ctx.now)
}

/// Identifies the follower that sent a replica fetch. It must be another broker of this cluster and
/// use its current broker epoch; a fetch from an earlier incarnation is rejected.
fn follower(
    ctx: &RequestContext<'_>,
    request: &FetchRequest,
) -> Result<Option<Follower>, ErrorCode> {
    if request.replica_id.0 < 0 {
        return Ok(None);
    }
    let image = ctx.broker.metadata.image();
    let known = image.brokers.get(request.replica_id);
    let known = known.filter(|_| request.replica_id != ctx.broker.node_id);
    let Some(known) = known else {
        return Err(ErrorCode::CLUSTER_AUTHORIZATION_FAILED);
    };
    if known.epoch.0 == request.replica_epoch {
        Ok(Some(Follower {
            id: known.id,
            epoch: known.epoch,
            asked_at: ctx.now,
            progress: Progress::FetchOffset,
        }))
    } else {
        Err(ErrorCode::STALE_BROKER_EPOCH)
    }
}

/// Returns the brokers that may serve a consumer in `rack` instead of this broker.
fn brokers_in_rack(ctx: &RequestContext<'_>, rack: &str) -> Vec<BrokerId> {
    if rack.is_empty() || ctx.broker.config.broker_rack.as_deref() == Some(rack) {
        return Vec::new();
    }
    let image = ctx.broker.metadata.image();
    let in_rack = image
        .brokers
        .iter()
        .filter(|broker| broker.rack.as_deref() == Some(rack));
    let may_serve =
        |id: &BrokerId| is_reachable(&image, *id, ctx.listener) && !image.nodes.of(*id).is_drained;
    in_rack.map(|broker| broker.id).filter(may_serve).collect()
}

/// Records the log start offsets in a follower's fetch. DeleteRecords waits for them, and no
/// consumer is sent to the follower for records that it has deleted.
fn note_log_starts(
    ctx: &RequestContext<'_>,
    request: &FetchRequest,
    body: &[u8],
    follower: BrokerId,
) {
    let is_rack_aware = ctx.broker.config.replication.is_rack_aware;
    for report in request.stream.iter().flat_map(|stream| &stream.reports) {
        let key = (report.topic_id, report.partition);
        if (is_rack_aware || report.log_start_offset > Offset::ZERO)
            && let Some(partition) = ctx.broker.replicas.partitions.get_by_id(key)
        {
            partition.note_follower_start(follower, report.log_start_offset);
        }
    }
    for topic in request.topics() {
        let find = || hosted::topic(&ctx.broker.logs(), &hosted::topic_key(ctx, topic, body));
        let mut hosted = None;
        for asked in request.partitions(topic) {
            if (is_rack_aware || asked.log_start_offset > Offset::ZERO)
                && let Some(hosted) = hosted.get_or_insert_with(find)
                && let Some(partition) = hosted.partition(asked.partition)
            {
                partition.note_follower_start(follower, asked.log_start_offset);
            }
        }
    }
}

fn translate(
    ctx: &RequestContext<'_>,
    request: &FetchRequest,
    body: &[u8],
    reader: Reader,
) -> Asked {
    let is_follower = matches!(reader.isolation, Isolation::Follower(_));
    let is_stream = is_follower && request.stream.is_some() && ctx.version >= STREAM_FROM;
    let mut targets = Vec::new();
    for topic in request.topics() {
        let key = hosted::topic_key(ctx, topic, body);
        for partition in request.partitions(topic) {
            let mut target = Target::asked(key.clone(), partition);
            target.streamed = is_stream.then_some(Streamed {
                listed_in: request.session_epoch,
                durable: Some(partition.fetch_offset),
            });
            targets.push(target);
        }
    }
    let mut forgotten = Vec::new();
    for topic in request.forgotten() {
        let key = hosted::topic_key(ctx, topic, body);
        let partitions = request.forgotten_partitions(topic);
        forgotten.extend(partitions.iter().map(|&partition| (key.clone(), partition)));
    }
    Asked {
        targets,
        forgotten,
        reader,
    }
}

/// Converts a byte limit, treating negative values as 0.
fn limit(bytes: i32) -> u32 {
    u32::try_from(bytes).unwrap_or(0)
}
