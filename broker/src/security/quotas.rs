//! Quota enforcement: tracks the usage of this broker's clients and computes their throttle times.
//!
//! As in Kafka, a request that exceeds a quota is still executed and answered immediately. The
//! response carries the throttle time, and the connection is not read for that long
//! (`quotas/throttle.rs`). Only topic mutations and new connections are ever rejected. Each broker
//! tracks usage independently. Replication and the brokers' own services are exempt.

mod mutations;
pub mod stamp;
mod throttle;

use std::net::IpAddr;
use std::time::{Duration, Instant};

use ottla_client::cluster::SERVICE_SOFTWARE;
use ottla_security::acl::{CLUSTER, Operation, ResourceType};
use ottla_security::quota::{Kind, Limit};

use crate::broker::Broker;
use crate::observe::clients::Client;
use crate::request::context::RequestContext;
use crate::security::authorize::would_allow;
pub(crate) use throttle::{Meter, Throttle};

/// A new connection that would have to wait longer than this is closed.
const CONNECTION_WAIT_MAX: Duration = Duration::from_secs(1);
/// As in Kafka, mutations must be paid off at the quota's rate and do not expire with its windows.
/// Otherwise a client could create a topic of any size in every window.
const MUTATIONS_EXPIRY: Duration = Duration::from_secs(60 * 60);

/// Records `amount` against a quota and returns the resulting throttle time.
fn spend(broker: &Broker, limit: &Limit, amount: f64, now: Instant) -> Duration {
    let windows = match limit.kind {
        Kind::Mutations => broker.config.quotas.mutations,
        _ => broker.config.quotas.clients,
    };
    let expiry = match limit.kind {
        Kind::Mutations => windows.all().max(MUTATIONS_EXPIRY),
        _ => windows.all(),
    };
    let drained_after = broker
        .quota_buckets
        .lock()
        .spend(limit, amount, expiry, now);
    let pause = drained_after.saturating_sub(windows.all());
    match limit.kind {
        // Cap the throttle time, because a broker stall is not the client's fault and must not make
        // its session expire.
        Kind::RequestTime => pause.min(windows.one()),
        _ => pause,
    }
}

/// Whether the client is a service of a broker. Any client can claim that, so it must also have a
/// broker's rights at the time of the request. Without an authorizer every client has them, and
/// could as well fetch as a follower or delete its quota.
fn is_service(broker: &Broker, client: &Client) -> bool {
    client.software().0 == SERVICE_SOFTWARE
        && broker.config.replication.listener.as_ref() == Some(&client.listener)
        && would_allow(
            broker,
            &client.identity(),
            Operation::ClusterAction,
            ResourceType::Cluster,
            CLUSTER,
        )
}

fn limit_of(ctx: &RequestContext<'_>, kind: Kind) -> Option<Limit> {
    if !ctx.broker.metadata.has_quotas() || is_service(ctx.broker, ctx.client) {
        return None;
    }
    let image = ctx.broker.metadata.image();
    let identity = ctx.client.identity();
    image
        .quotas
        .of_client(kind, identity.principal.name(), ctx.client_id.unwrap_or(""))
}

/// Limits a fetch response to one quota window's worth of bytes, so that a consumer is throttled
/// often and briefly rather than once for minutes.
pub(crate) fn fetch_bytes_max(ctx: &RequestContext<'_>, is_follower: bool) -> u32 {
    let limit = limit_of(ctx, Kind::Fetch).filter(|_| !is_follower);
    limit.map_or(u32::MAX, |limit| {
        let window = ctx.broker.config.quotas.clients.one();
        (limit.rate.per_second() * window.as_secs_f64()) as u32
    })
}

/// Returns how long a new connection must wait before it is served, or `None` if it must be closed.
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
        // Refund the rejected connection. Otherwise a client that keeps retrying would never be
        // admitted again.
        spend(broker, &limit, -1.0, now);
        return None;
    }
    Some(wait)
}

/// Takes back what [`connection_wait`] has charged, because a service has turned out to be the
/// client.
fn refund_connection(broker: &Broker, ip: IpAddr, now: Instant) {
    if let Some(limit) = broker.metadata.image().quotas.of_address(ip) {
        spend(broker, &limit, -1.0, now);
    }
}

/// Charges work that did not come from a Kafka request to `request_percentage`, and returns the
/// throttle time.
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

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::net::SocketAddr;

    use ottla_config::ListenerName;
    use ottla_security::{Identity, Principal};

    use super::*;
    use crate::handlers::testing::TestBroker;

    #[test]
    fn only_a_client_with_the_rights_and_the_listener_of_brokers_can_claim_to_be_a_service() {
        let authorizer = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";
        let test = TestBroker::with_config(&[
            ("authorizer.class.name", authorizer),
            ("super.users", "User:broker"),
        ]);
        let peer = SocketAddr::from(([127, 0, 0, 1], 1));
        let user = |name: &str| Identity::new(Principal::user(name), peer.ip());
        let client = |software: &str, listener: &ListenerName, name: &str| {
            let client = Client::new(0, peer, listener.clone(), 0);
            client.note_software(software, "1");
            client.set_identity(user(name));
            client
        };
        let inside = test.broker.config.replication.listener.as_ref().unwrap();
        let outside = ListenerName::new("OUTSIDE");
        let service = client(SERVICE_SOFTWARE, inside, "broker");
        assert!(is_service(&test.broker, &service));
        assert!(service.speak_for(user("ann")));
        for other in [
            service,
            client(SERVICE_SOFTWARE, inside, "ann"),
            client(SERVICE_SOFTWARE, &outside, "broker"),
            client("ottla-cli", inside, "broker"),
        ] {
            assert!(!is_service(&test.broker, &other));
        }
    }
}
