//! Quotas at work: what this broker's clients have used, and how long they pause for it.
//!
//! As in Kafka, a request above a quota is carried out and answered at once. The answer says how
//! long to pause, and the connection is not read for so long (`quotas/throttle.rs`). Only changes
//! of topics and new connections are ever refused. Each broker counts for itself.

mod mutations;
pub mod stamp;
mod throttle;

use std::net::IpAddr;
use std::time::{Duration, Instant};

use ottla_security::quota::{Kind, Limit};

use crate::broker::Broker;
use crate::context::RequestContext;
pub(crate) use throttle::{Meter, Throttle};

/// A connection that would have to wait longer is closed.
const CONNECTION_WAIT_MAX: Duration = Duration::from_secs(1);

/// Counts `amount`, and answers how long its spender is above the quota.
fn spend(broker: &Broker, limit: &Limit, amount: f64, now: Instant) -> Duration {
    let windows = match limit.kind {
        Kind::Mutations => broker.config.quotas.mutations,
        _ => broker.config.quotas.clients,
    };
    let drained_after = broker.quota_buckets.lock().spend(limit, amount, now);
    let pause = drained_after.saturating_sub(windows.all());
    match limit.kind {
        // A stall of the broker is not the client's doing, and must not cost it its session.
        Kind::RequestTime => pause.min(windows.one()),
        _ => pause,
    }
}

fn limit_of(ctx: &RequestContext<'_>, kind: Kind) -> Option<Limit> {
    if !ctx.broker.metadata.has_quotas() {
        return None;
    }
    let (image, identity) = (ctx.broker.metadata.image(), ctx.client.identity());
    image
        .quotas
        .of_client(kind, identity.principal.name(), ctx.client_id.unwrap_or(""))
}

/// One window's worth, so that a consumer pauses often and briefly instead of once for minutes.
pub(crate) fn fetch_bytes_max(ctx: &RequestContext<'_>, is_follower: bool) -> u32 {
    let limit = limit_of(ctx, Kind::Fetch).filter(|_| !is_follower);
    limit.map_or(u32::MAX, |limit| {
        let window = ctx.broker.config.quotas.clients.one();
        (limit.rate.per_second() * window.as_secs_f64()) as u32
    })
}

/// How long a new connection waits before it is served; `None`: it is closed.
pub fn connection_wait(broker: &Broker, ip: IpAddr) -> Option<Duration> {
    let Some(limit) = broker.metadata.image().quotas.of_address(ip) else {
        return Some(Duration::ZERO);
    };
    let now = broker.clock.now();
    let wait = spend(broker, &limit, 1.0, now);
    if !wait.is_zero() {
        broker.metrics.throttled(limit.kind.key());
    }
    if wait > CONNECTION_WAIT_MAX {
        // Or a client that keeps trying would never get in again.
        spend(broker, &limit, -1.0, now);
        return None;
    }
    Some(wait)
}

/// Counts work that no Kafka request caused against `request_percentage`, and answers the pause.
pub fn pause_after(broker: &Broker, user: &str, client_id: &str, worked: Duration) -> Duration {
    let image = broker.metadata.image();
    let Some(limit) = image.quotas.of_client(Kind::RequestTime, user, client_id) else {
        return Duration::ZERO;
    };
    let percent_seconds = worked.as_secs_f64() * 100.0;
    let pause = spend(broker, &limit, percent_seconds, broker.clock.now());
    if !pause.is_zero() {
        broker.metrics.throttled(limit.kind.key());
    }
    pause
}
