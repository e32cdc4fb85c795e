//! Restores a tiered topic as an ordinary one if the target cluster refuses to tier it.

use ottla_client::cluster::Cluster;
use ottla_client::error::Outcome;
use ottla_protocol::error::ErrorCode;

use super::plan::Plan;
use super::steps;
use crate::settings::is_tiered;

/// Asks the cluster about each tiered topic, because the answer also depends on the topic's other
/// keys. Without tiering, the limits of the whole log apply to the brokers' disks.
pub(super) fn fit(cluster: &mut Cluster, plan: &mut Plan) -> Outcome {
    for topic in plan.topics.iter_mut().filter(|it| is_tiered(&it.configs)) {
        let refusal = steps::create(cluster, std::slice::from_ref(topic), true)?.pop();
        let Some(refusal) = refusal.filter(|it| it.code == Some(ErrorCode::INVALID_CONFIG)) else {
            continue;
        };
        let is_of_tier =
            |key: &str| key.starts_with("remote.") || key.starts_with("local.retention.");
        topic.configs.retain(|key, _| !is_of_tier(key));
        plan.notes.push(format!(
            "\"{}\" is restored without tiered storage, so the brokers' disks need room for all \
             its records: {}",
            topic.name,
            refusal.why.unwrap_or(refusal.what)
        ));
    }
    Ok(())
}
