//! `kafka-broker-api-versions`. "usable" is the highest version that both the broker and this
//! program support. APIs that the broker does not support, or that this program does not know, are
//! omitted.

use ottla_protocol::api::facts;
use ottla_protocol::messages::ApiVersionsRequest;
use ottla_protocol::messages::api_versions_response::ApiVersion;

use super::{Connect, open};
use crate::fault::Outcome;
use crate::output::put;

pub(super) fn run(connect: &Connect) -> Outcome {
    // This script is used as a health check, so it does not wait for the broker.
    let mut cluster = open(&connect.properties(&[], &[])?, 0)?;
    let mut brokers = cluster.metadata(Some(&[]), false)?.brokers;
    brokers.sort_by_key(|broker| broker.node_id);
    for broker in brokers {
        let id = broker.node_id.0;
        let rack = broker.rack.as_deref().unwrap_or("null");
        // As in Kafka, another broker being offline does not fail the check of the bootstrap
        // broker.
        let served = match cluster.on_broker(id, 2, |_version| ApiVersionsRequest::default()) {
            Ok(mut response) => {
                response.api_keys.sort_by_key(|api| api.api_key);
                format!(
                    "(\n{}\n)",
                    Vec::from_iter(response.api_keys.iter().filter_map(line)).join(",\n")
                )
            }
            Err(fault) => format!("ERROR: {}", fault.what),
        };
        let address = cluster.address(id);
        put(&format!(
            "{address} (id: {id} rack: {rack} isFenced: false) -> {served}\n"
        ));
    }
    Ok(())
}

fn line(api: &ApiVersion) -> Option<String> {
    let ours = facts(api.api_key)?;
    let min = api.min_version;
    let max = api.max_version;
    let versions = if min == max {
        min.to_string()
    } else {
        format!("{min} to {max}")
    };
    let usable = match max.min(ours.max) {
        highest if highest < min => "unusable: node too new".to_owned(),
        highest if highest < ours.min => "unusable: node too old".to_owned(),
        highest => format!("usable: {highest}"),
    };
    Some(format!(
        "\t{}({}): {versions} [{usable}]",
        ours.name, ours.key
    ))
}
