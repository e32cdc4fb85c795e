//! ApiVersions: lists the APIs that this broker serves (derived from `APIS`) and the finalized
//! features.
//!
//! Clients send it first on each connection and enable features based on the response, so only
//! fully implemented versions are advertised. Tagged fields with default values are never written,
//! because librdkafka 2.0 cannot skip them. Newer clients include the cluster id and node id they
//! expect, so that a client whose address now leads to a different node can rebootstrap.

use ottla_controller::MetadataImage;
use ottla_controller::decide::FEATURES;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::api_versions_response::{
    ApiVersion, FinalizedFeatureKey, SupportedFeatureKey,
};
use ottla_protocol::messages::{ApiVersionsRequest, ApiVersionsResponse, StrBytes};

use super::telemetry;
use crate::api::{APIS, Api};
use crate::broker::Cluster;
use crate::request::context::RequestContext;
use crate::request::reply::Reply;

/// The first version in which a feature may have a minimum level of 0. Older clients fail to parse
/// that.
const ZERO_LEVELS_FROM: i16 = 4;
/// The first version in which clients send their software name.
const SOFTWARE_NAME_FROM: i16 = 3;

/// The node id sent by a client that does not know which node it is connected to.
const NO_NODE: i32 = -1;

pub fn handle(
    cluster: Cluster<'_>,
    ctx: &RequestContext<'_>,
    request: ApiVersionsRequest,
) -> Reply<ApiVersionsResponse> {
    let error = refusal(cluster, ctx.version, &request);
    if !error.is_ok() {
        return Reply::Now(ApiVersionsResponse::default().with_error_code(error.0));
    }
    ctx.client.note_software(
        &request.client_software_name,
        &request.client_software_version,
    );
    let image = cluster.metadata.image();
    let keys = api_keys(ctx.broker.subscriptions.exist(&image), |api| {
        api.is_served_on(ctx.listener, &ctx.broker.config)
    });
    let mut response = ApiVersionsResponse::default().with_api_keys(keys);
    if ctx.version >= SOFTWARE_NAME_FROM {
        response = response
            .with_supported_features(supported_features(ctx.version))
            .with_finalized_features_epoch(image.applied.0)
            .with_finalized_features(finalized_features(&image));
    }
    Reply::Now(response)
}

/// Validates the request and returns the error code, if any. Fields that its version lacks have
/// their default values.
fn refusal(cluster: Cluster<'_>, version: i16, request: &ApiVersionsRequest) -> ErrorCode {
    let named = is_software_name(&request.client_software_name)
        && is_software_name(&request.client_software_version);
    if version >= SOFTWARE_NAME_FROM && !named {
        return ErrorCode::INVALID_REQUEST;
    }
    match (request.cluster_id.as_deref(), request.node_id) {
        (None, NO_NODE) => ErrorCode::NONE,
        (None, _) | (_, NO_NODE) => ErrorCode::INVALID_REQUEST,
        (Some(id), node)
            if node == cluster.node_id.0 && *id == *cluster.metadata.image().cluster_id =>
        {
            ErrorCode::NONE
        }
        _ => ErrorCode::REBOOTSTRAP_REQUIRED,
    }
}

/// Builds the version 0 response to a request whose version is newer than the broker supports.
pub fn unsupported_version(is_served: impl Fn(&Api) -> bool) -> ApiVersionsResponse {
    ApiVersionsResponse::default()
        .with_error_code(ErrorCode::UNSUPPORTED_VERSION.0)
        .with_api_keys(api_keys(false, is_served))
}

fn api_keys(with_telemetry: bool, is_served: impl Fn(&Api) -> bool) -> Vec<ApiVersion> {
    APIS.iter()
        .filter(|api| is_served(api))
        .filter(|api| with_telemetry || !telemetry::KEYS.contains(&api.key))
        .map(|api| {
            ApiVersion::default()
                .with_api_key(api.key)
                .with_min_version(api.advertise.min)
                .with_max_version(api.advertise.max)
        })
        .collect()
}

fn supported_features(version: i16) -> Vec<SupportedFeatureKey> {
    FEATURES
        .iter()
        .filter(|feature| feature.min > 0 || version >= ZERO_LEVELS_FROM)
        .map(|feature| {
            SupportedFeatureKey::default()
                .with_name(StrBytes::from_static_str(feature.name))
                .with_min_version(feature.min)
                .with_max_version(feature.max)
        })
        .collect()
}

/// Returns the cluster's finalized features. `metadata.version` is always included, because tools
/// treat a cluster without it as very old.
fn finalized_features(image: &MetadataImage) -> Vec<FinalizedFeatureKey> {
    let finalized = image.features.iter().filter(|(_, level)| *level > 0);
    finalized
        .map(|(name, level)| {
            FinalizedFeatureKey::default()
                .with_name(StrBytes::from_string(name.to_string()))
                .with_min_version_level(level)
                .with_max_version_level(level)
        })
        .collect()
}

/// Whether a client's software name or version matches Kafka's pattern,
/// `[a-zA-Z0-9](?:[a-zA-Z0-9\-.]*[a-zA-Z0-9])?`.
fn is_software_name(text: &str) -> bool {
    let bytes = text.as_bytes();
    let ends_well = |b: Option<&u8>| b.is_some_and(u8::is_ascii_alphanumeric);
    ends_well(bytes.first())
        && ends_well(bytes.last())
        && bytes
            .iter()
            .all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'.'))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::handlers::testing::TestBroker;

    #[test]
    fn software_names_follow_kafkas_pattern() {
        for good in [
            "a",
            "librdkafka",
            "2.16.0",
            "confluent-kafka-python",
            "A-.9",
        ] {
            assert!(is_software_name(good), "{good}");
        }
        for bad in ["", "-a", "a-", ".", "a b", "a_b", "é"] {
            assert!(!is_software_name(bad), "{bad}");
        }
    }

    #[test]
    fn features_that_start_at_level_zero_are_hidden_from_old_clients() {
        let old: Vec<_> = supported_features(3)
            .iter()
            .map(|f| f.min_version)
            .collect();
        assert!(!old.is_empty() && old.iter().all(|&min| min > 0));
        assert!(supported_features(4).len() > old.len());
    }

    #[test]
    fn default_valued_tags_are_not_written() {
        let bare = ApiVersionsResponse::default();
        let frame = ottla_protocol::messages::encode_response(9, 3, &bare).expect("it fits");
        // Length, correlation id, error code, empty API list, throttle time, and no tagged fields.
        assert_eq!(frame.len(), 4 + 4 + 2 + 1 + 4 + 1);
        assert_eq!(frame[frame.len() - 1], 0);
    }

    /// The expected results were observed on Apache Kafka 4.4.0.
    #[test]
    fn a_client_that_means_another_cluster_or_node_is_sent_back_to_its_bootstrap_servers() {
        let broker = TestBroker::new();
        let cluster = broker.image().cluster_id.to_string();
        let (node, other) = (broker.broker.node_id.0, "another");
        for (cluster_id, node_id, code) in [
            (Some(&*cluster), node, 0),
            (None, NO_NODE, 0),
            (Some(&*cluster), NO_NODE, 42),
            (None, node, 42),
            (Some(""), NO_NODE, 42),
            (Some(other), node, 129),
            (Some(""), node, 129),
            (Some(&*cluster), node + 1, 129),
            (Some(&*cluster), -2, 129),
        ] {
            let text = |text: &str| StrBytes::from_string(text.to_owned());
            let request = ApiVersionsRequest::default()
                .with_client_software_name(text("client"))
                .with_client_software_version(text("1"))
                .with_cluster_id(cluster_id.map(text))
                .with_node_id(node_id);
            let response = broker.call(5, request);
            assert_eq!(response.error_code, code, "{cluster_id:?} {node_id}");
            assert_eq!(response.api_keys.is_empty(), code != 0);
            assert_eq!(response.finalized_features.is_empty(), code != 0);
        }
    }

    #[test]
    fn the_answer_to_a_future_version_lists_every_row() {
        let response = unsupported_version(|_| true);
        assert_eq!(response.error_code, 35);
        assert_eq!(response.api_keys.len(), APIS.len() - telemetry::KEYS.len());
        assert!(response.api_keys.iter().any(|key| key.api_key == 18));
    }
}
