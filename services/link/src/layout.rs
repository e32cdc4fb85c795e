//! The topics of both clusters, and the check whether a copy still corresponds to the source's
//! topic.

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::cluster::offsets::{At, Leaders};
use ottla_client::cluster::{Cluster, name_of};
use ottla_client::mirror::MIRROR_OF;
use ottla_client::topics::Factors;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::MetadataResponse;
use ottla_protocol::types::TopicId;
use ottla_service::Failure;

use crate::definition::{Keys, Link, mark, unproven_mark};
use crate::report::stopped;

/// A cluster as described by a Metadata response.
pub struct Layout {
    pub cluster_id: String,
    pub addresses: BTreeSet<String>,
    pub topics: BTreeMap<String, Topic>,
}

pub struct Topic {
    pub id: TopicId,
    pub partitions: BTreeMap<i32, Leader>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Leader {
    /// The leader's broker id, or -1 if there is no leader.
    pub broker: i32,
    pub epoch: i32,
}

/// A topic of this cluster, as known to the local broker.
pub struct LocalTopic {
    pub name: String,
    pub id: TopicId,
    /// The settings made on the topic itself.
    pub settings: Keys,
    pub leaders: Vec<i32>,
}

impl LocalTopic {
    pub(crate) fn mark(&self) -> &str {
        self.settings.get(MIRROR_OF).map_or("", String::as_str)
    }

    /// Returns how long compaction keeps tombstones and transaction markers, if the topic is
    /// compacted.
    pub(crate) fn delete_retention_ms(&self) -> Option<i64> {
        self.setting_of_policy("compact", "delete.retention.ms")
    }

    /// Returns the age at which retention removes records, if there is one.
    pub(crate) fn retention_ms(&self) -> Option<i64> {
        let retention_ms = self.setting_of_policy("delete", "retention.ms");
        retention_ms.filter(|ms| *ms >= 0)
    }

    /// Returns whether the copy overrides retention. If so, its log start offset does not follow
    /// the source's.
    pub(crate) fn has_own_retention(&self, link: &Link) -> bool {
        let record = link.followed.get(&self.name).map_or("", String::as_str);
        ottla_protocol::link::has_own_retention(&crate::follow::own(&self.settings, record))
    }

    fn setting_of_policy(&self, policy: &str, key: &str) -> Option<i64> {
        let applies = self.settings.get("cleanup.policy")?.contains(policy);
        self.settings.get(key).filter(|_| applies)?.parse().ok()
    }

    pub(crate) fn partitions(&self) -> impl Iterator<Item = (At, i32)> {
        let all = (0..).zip(&self.leaders);
        all.map(|(index, leader)| ((self.name.clone(), index), *leader))
    }
}

impl From<MetadataResponse> for Layout {
    fn from(response: MetadataResponse) -> Layout {
        let exists = [ErrorCode::NONE.0, ErrorCode::LEADER_NOT_AVAILABLE.0];
        let topics = response
            .topics
            .iter()
            .filter(|topic| exists.contains(&topic.error_code));
        let topics = topics.map(|topic| {
            let partitions = topic.partitions.iter().map(|one| {
                let broker = one.leader_id.0;
                let epoch = one.leader_epoch;
                (one.partition_index, Leader { broker, epoch })
            });
            let id = TopicId(topic.topic_id);
            let partitions = partitions.collect();
            (name_of(topic).to_owned(), Topic { id, partitions })
        });
        let brokers = response.brokers.iter();
        Layout {
            addresses: brokers
                .map(|one| ottla_net::join(&one.host, one.port))
                .collect(),
            cluster_id: response.cluster_id.as_deref().unwrap_or("").to_owned(),
            topics: topics.collect(),
        }
    }
}

impl Topic {
    pub(crate) fn count(&self) -> i32 {
        i32::try_from(self.partitions.len()).unwrap_or(i32::MAX)
    }
}

impl Layout {
    pub(crate) fn leader(&self, (topic, index): &At) -> Option<Leader> {
        let leader = self.topics.get(topic)?.partitions.get(index);
        leader.copied().filter(|leader| leader.broker >= 0)
    }

    pub(crate) fn leaders(&self) -> Leaders {
        let all = self.topics.iter().flat_map(|(name, topic)| {
            let partitions = topic.partitions.iter();
            partitions.map(|(index, leader)| ((name.clone(), *index), leader.broker))
        });
        all.collect()
    }

    /// Returns a failure if this cluster is not the link's source.
    pub(crate) fn wrong_cluster(&self, link: &Link) -> Option<Failure> {
        let from = &link.from;
        let is = &self.cluster_id;
        let was = &link.source_cluster_id;
        let hint = "bring the source back at that address, or promote or delete the link";
        let cause = || format!("another cluster answers at {from}: {is}, not {was}");
        (is != was).then(|| stopped(cause(), hint))
    }

    /// Returns the reason, if any, why no records from this source may be written to `copy`.
    pub fn stops(&self, link: &Link, copy: &LocalTopic) -> Option<Failure> {
        let known = link.stopped.get(&copy.id.to_string());
        let known = known.map(|cause| stored_stop(&link.name, cause));
        known.or_else(|| self.wrong_cluster(link)).or_else(|| {
            // Topics in Kafka before 2.8 have no id, and get one when the cluster is upgraded.
            let is_of = |id| copy.mark() == mark(&link.name, id);
            let is_released_next =
                link.switching.is_some() && link.promoted.contains_key(&copy.name);
            let cause = match self.topics.get(&copy.name) {
                // A user who can set `ottla.mirror.of` must not be able to read other topics with
                // the link's credentials.
                _ if !link.matches(&copy.name) && !is_released_next => {
                    "the topic does not match the link's --topics"
                }
                Some(topic) if is_of(topic.id) || is_of(TopicId::ZERO) => return None,
                Some(_) if copy.mark() == unproven_mark(&link.name) => {
                    "the copy has not been compared with the source's topic: create the link again"
                }
                Some(_) => "the topic was recreated at the source",
                None => {
                    "the topic was deleted at the source, or the link's user is not \
                     authorized to describe it"
                }
            };
            let hint = format!(
                "delete the copy, or keep it as an ordinary topic with `ottla topic config {} \
                 --reset {MIRROR_OF}` and leave it out with `ottla link alter {} --exclude`",
                copy.name, link.name
            );
            Some(stopped(cause, hint))
        })
    }
}

/// Returns the number of replicas that each topic has once its moves are done.
pub(crate) fn replication_factors(
    cluster: &mut Cluster,
    metadata: &MetadataResponse,
) -> BTreeMap<String, usize> {
    let factors = Factors::read(cluster, &metadata.topics);
    let all = metadata.topics.iter();
    all.filter_map(|topic| Some((name_of(topic).to_owned(), factors.of_topic(topic)?)))
        .collect()
}

/// Returns the failure of a copy whose cause is stored in [`Link::stopped`].
pub(crate) fn stored_stop(link: &str, cause: &str) -> Failure {
    let hint = format!(
        "run `ottla link resume {link}` if the source has recovered its records; otherwise delete \
         the copy, or delete the link and create it again with --set-aside, which keeps the \
         records that only the copy has"
    );
    stopped(cause, hint)
}
