//! Asks the leaders of tiered partitions for their sizes, upload lag, cache hits and damage.

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::cluster::Cluster;
use ottla_client::cluster::offsets::{At, Leaders};
use ottla_protocol::messages as api;
use ottla_protocol::private_tags::TIERS_TAG;
use ottla_protocol::tiering::TieredReplica;

/// Returns the leaders' replicas of the partitions that are tiered. A broker reports none if it
/// does not respond or is no current Ottla, or if the user lacks `DESCRIBE` on the cluster.
pub fn of_leaders(cluster: &mut Cluster, leaders: &Leaders) -> BTreeMap<At, TieredReplica> {
    let mut topics = BTreeMap::<i32, BTreeSet<&str>>::new();
    for ((topic, _), leader) in leaders.iter().filter(|(_, leader)| **leader >= 0) {
        topics.entry(*leader).or_default().insert(topic);
    }
    let mut found = BTreeMap::new();
    for (leader, topics) in topics {
        for replica in ask(cluster, leader, &topics).unwrap_or_default() {
            let at = (replica.topic.clone(), replica.partition);
            if leaders.get(&at) == Some(&leader) {
                found.insert(at, replica);
            }
        }
    }
    found
}

fn ask(cluster: &mut Cluster, broker: i32, topics: &BTreeSet<&str>) -> Option<Vec<TieredReplica>> {
    let json = serde_json::to_vec(topics).ok()?;
    let request =
        api::DescribeClusterRequest::default().with_unknown_tagged_field(TIERS_TAG, json.into());
    let response = cluster.on_broker(broker, i16::MAX, |_| request).ok()?;
    serde_json::from_slice(response.unknown_tagged_fields.get(&TIERS_TAG)?).ok()
}
