//! Leader elections that an operator requests (ElectLeaders).

use std::collections::BTreeMap;

use ottla_client::cluster::{Cluster, accepted, error_text, name_of, topic_name};
use ottla_client::error::{Error, Outcome};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::ElectLeadersRequest;
use ottla_protocol::messages::elect_leaders_request::TopicPartitions;
use ottla_protocol::types::BrokerId;

use crate::placement::{REQUEST_PARTITIONS_MAX, ids};

/// The kinds of election, with the protocol's numbers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Election {
    /// The first replica becomes the leader, if it is in sync.
    Preferred = 0,
    /// A partition without a leader gets a running replica, which may lack records.
    Unclean = 1,
}

pub struct Leadership {
    pub leader: Option<BrokerId>,
    pub replicas: Vec<BrokerId>,
}

impl Leadership {
    pub fn needs(&self, election: Election) -> bool {
        match election {
            Election::Preferred => self.leader.as_ref() != self.replicas.first(),
            Election::Unclean => self.leader.is_none(),
        }
    }
}

/// Returns the leader of each partition that the user may describe.
pub fn leaderships(cluster: &mut Cluster) -> Outcome<BTreeMap<(String, i32), Leadership>> {
    let mut all = BTreeMap::new();
    for topic in &cluster.metadata(None, false)?.topics {
        for partition in &topic.partitions {
            let leadership = Leadership {
                leader: Some(BrokerId(partition.leader_id.0)).filter(|id| id.0 >= 0),
                replicas: ids(&partition.replica_nodes),
            };
            all.insert(
                (name_of(topic).to_owned(), partition.partition_index),
                leadership,
            );
        }
    }
    Ok(all)
}

/// Holds the elections, and returns those that failed. `partitions` must be sorted.
pub fn elect(
    cluster: &mut Cluster,
    election: Election,
    partitions: &[(String, i32)],
) -> Outcome<BTreeMap<(String, i32), Error>> {
    let mut failures = BTreeMap::new();
    for some in partitions.chunks(REQUEST_PARTITIONS_MAX) {
        let topics = some
            .chunk_by(|one, other| one.0 == other.0)
            .map(|of_topic| {
                TopicPartitions::default()
                    .with_topic(topic_name(&of_topic[0].0))
                    .with_partitions(of_topic.iter().map(|(_, index)| *index).collect())
            });
        let request = ElectLeadersRequest::default()
            .with_election_type(election as i8)
            .with_timeout_ms(cluster.timeout_ms())
            .with_topic_partitions(Some(topics.collect()));
        let response = cluster.any(|_| request)?;
        accepted("electing leaders", response.error_code, None)?;
        for topic in &response.replica_election_results {
            for result in &topic.partition_result {
                let code = ErrorCode(result.error_code);
                if !code.is_ok() && code != ErrorCode::ELECTION_NOT_NEEDED {
                    let (name, index) = (topic.topic.to_string(), result.partition_id);
                    let doing = format!("electing a leader of {name}-{index}");
                    let error =
                        Error::broker(&doing, code.0, error_text(result.error_message.as_ref()));
                    failures.insert((name, index), error);
                }
            }
        }
    }
    Ok(failures)
}
