//! GetTelemetrySubscriptions and PushTelemetry: a client learns which of its metrics are subscribed
//! to, and pushes them. The latest push is kept with the client's connection.
//!
//! No compression codec is accepted. A push is at most a few kilobytes every few seconds, and
//! uncompressed data cannot be a decompression bomb.

use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::{
    GetTelemetrySubscriptionsRequest, GetTelemetrySubscriptionsResponse, PushTelemetryRequest,
    PushTelemetryResponse, Request,
};
use rand::RngExt;
use uuid::{Builder, Uuid};

use crate::broker::Cluster;
use crate::handlers::wire::text;
use crate::observe::telemetry::{Asked, pushed};
use crate::request::context::RequestContext;
use crate::request::reply::Reply;

/// The telemetry API keys. They are advertised in ApiVersions only while a subscription exists,
/// because every client that sees them uses them.
pub const KEYS: [i16; 2] = [
    GetTelemetrySubscriptionsRequest::KEY,
    PushTelemetryRequest::KEY,
];

pub fn subscriptions(
    cluster: Cluster<'_>,
    ctx: &RequestContext<'_>,
    request: GetTelemetrySubscriptionsRequest,
) -> Reply<GetTelemetrySubscriptionsResponse> {
    let instance = match request.client_instance_id {
        known if !known.is_nil() => known,
        _ => Builder::from_random_bytes(ctx.broker.rng.lock().random()).into_uuid(),
    };
    let asked = asked(cluster, ctx, instance);
    if asked.metrics.is_empty() {
        ctx.broker.clients.keep_metrics(ctx.client, Vec::new());
    }
    let response = GetTelemetrySubscriptionsResponse::default()
        .with_client_instance_id(instance)
        .with_subscription_id(asked.id)
        .with_push_interval_ms(asked.interval_ms)
        .with_telemetry_max_bytes(cluster.config.monitoring.telemetry_max_bytes)
        // Only the latest push is kept, so it must contain cumulative values.
        .with_delta_temporality(false)
        .with_requested_metrics(asked.metrics.iter().map(text).collect());
    Reply::Now(response)
}

pub fn push(
    cluster: Cluster<'_>,
    ctx: &RequestContext<'_>,
    request: PushTelemetryRequest,
) -> Reply<PushTelemetryResponse> {
    let mut response = PushTelemetryResponse::default();
    if let Err(error) = take(cluster, ctx, &request) {
        ctx.broker
            .metrics
            .request_error(PushTelemetryRequest::KEY, error.0);
        response.error_code = error.0;
    }
    Reply::Now(response)
}

fn take(
    cluster: Cluster<'_>,
    ctx: &RequestContext<'_>,
    request: &PushTelemetryRequest,
) -> Result<(), ErrorCode> {
    if request.client_instance_id.is_nil() {
        return Err(ErrorCode::INVALID_REQUEST);
    }
    let asked = asked(cluster, ctx, request.client_instance_id);
    if request.subscription_id != asked.id {
        return Err(ErrorCode::UNKNOWN_SUBSCRIPTION_ID);
    }
    if request.compression_type != 0 {
        return Err(ErrorCode::UNSUPPORTED_COMPRESSION_TYPE);
    }
    if request.metrics.len() > cluster.config.monitoring.telemetry_max_bytes as usize {
        return Err(ErrorCode::TELEMETRY_TOO_LARGE);
    }
    if !asked.metrics.is_empty() {
        let metrics = pushed::read(&request.metrics).ok_or(ErrorCode::INVALID_RECORD)?;
        ctx.broker.clients.keep_metrics(ctx.client, metrics);
    }
    Ok(())
}

fn asked(cluster: Cluster<'_>, ctx: &RequestContext<'_>, instance: Uuid) -> Asked {
    let image = cluster.metadata.image();
    ctx.broker
        .subscriptions
        .asked_of(&image, ctx.client, instance)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::handlers::testing::TestBroker;

    const CLIENT_METRICS: i8 = 16;

    #[test]
    fn a_client_is_asked_for_what_the_subscriptions_that_match_it_want() {
        let broker = TestBroker::new();
        for (name, pattern, interval) in [
            ("a", "te.*", "900"),
            ("b", "test", "500"),
            ("c", "te", "100"),
        ] {
            broker.set_config(
                CLIENT_METRICS,
                name,
                "match",
                &format!("client_id={pattern}"),
            );
            broker.set_config(CLIENT_METRICS, name, "interval.ms", interval);
            broker.set_config(CLIENT_METRICS, name, "metrics", name);
        }
        let ask = || broker.call(0, GetTelemetrySubscriptionsRequest::default());
        assert_eq!(ask().requested_metrics, [text("a"), text("b")]);
        assert_eq!(ask().push_interval_ms, 500);
        broker.set_config(CLIENT_METRICS, "a", "metrics", "*");
        assert_eq!(ask().requested_metrics, [text("*")]);
    }

    #[test]
    fn a_push_that_is_not_what_was_asked_for_is_refused() {
        let broker = TestBroker::with_config(&[("telemetry.max.bytes", "10")]);
        broker.set_config(CLIENT_METRICS, "all", "metrics", "*");
        let told = broker.call(0, GetTelemetrySubscriptionsRequest::default());
        let push = || {
            PushTelemetryRequest::default()
                .with_client_instance_id(told.client_instance_id)
                .with_subscription_id(told.subscription_id)
        };
        for (request, code) in [
            (push(), 0),
            (push().with_client_instance_id(Uuid::nil()), 42),
            (push().with_compression_type(4), 76),
            (push().with_metrics(vec![0xff; 10].into()), 87),
            (push().with_metrics(vec![0xff; 11].into()), 118),
        ] {
            assert_eq!(broker.call(0, request).error_code, code);
        }
        broker.set_config(CLIENT_METRICS, "all", "interval.ms", "100");
        assert_eq!(broker.call(0, push()).error_code, 117);
    }
}
