//! Creates, lists, describes, compacts and deletes topics.

pub(crate) mod change;
pub(crate) mod config;
pub(crate) mod deleted;

use ottla_controller::MetadataImage;
use ottla_controller::version::Level;
use std::collections::BTreeMap;

use axum::Json;
use axum::http::StatusCode;
use axum::response::Response;
use ottla_admin::{own_topics, tiers};
use ottla_client::cluster::offsets::{At, EARLIEST, LATEST, Leaders};
use ottla_client::cluster::{Cluster, name_of};
use ottla_client::error::Outcome;
use ottla_client::topics::{accepted, create_all, created, delete_all};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages as api;
use ottla_protocol::messages::metadata_response::MetadataResponseTopic;
use ottla_protocol::tiering::TieredReplica;
use ottla_protocol::topic_name::is_own;
use ottla_replica::cleaner::CompactRefused;
use ottla_security::acl::{Operation, ResourceType};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::configs::Settings;
use crate::change::{Change, NoInputs};
use crate::input::{Path, check_topic};
use crate::problem::{Answer, Problem};
use crate::session::UserSession;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewTopic {
    /// Letters, digits, dots, dashes and underscores.
    name: String,
    /// Defaults to the broker's `num.partitions`.
    partitions: Option<i32>,
    /// Defaults to the broker's `default.replication.factor`. A higher value than the number of
    /// brokers is lowered to that number.
    replication_factor: Option<i16>,
    /// Values by key, such as `{"retention.ms": "7d"}`.
    #[serde(default)]
    config: Settings,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Created {
    name: String,
    partitions: i32,
    replication_factor: i16,
    /// Describes how the topic differs from the request, if it does.
    #[serde(skip_serializing_if = "Option::is_none")]
    note: Option<String>,
}

pub(crate) async fn create(
    node: UserSession,
    Change(new, dry_run): Change<NewTopic>,
) -> Answer<Response> {
    check_topic(&new.name)?;
    let configs = new.config.changed()?.into_iter();
    let configs = Vec::from_iter(configs.filter_map(|(key, value)| Some((key, value?))));
    // Offline brokers count too: a topic created during a restart must not end up permanently with
    // fewer replicas.
    let brokers = node.broker()?.metadata.image().brokers.iter().count();
    let asked = new.replication_factor.unwrap_or(-1);
    let factor = asked.min(i16::try_from(brokers).unwrap_or(i16::MAX));
    let topic = own_topics::new_topic(&new.name, new.partitions.unwrap_or(-1), factor, &configs)?;
    node.ask(move |cluster| {
        let made = create_all(cluster, vec![topic], dry_run.0)?.topics.pop();
        let made = made.ok_or_else(Problem::internal)?;
        created(&made)?;
        let lowered = || {
            format!(
                "replication_factor was lowered from {asked} to {factor}, the number of brokers"
            )
        };
        let created = Created {
            name: new.name,
            partitions: made.num_partitions,
            replication_factor: made.replication_factor,
            note: (factor < asked).then(lowered),
        };
        Ok(dry_run.answer_with(StatusCode::CREATED, created))
    })
    .await
}

/// Returns the metadata of a topic, unless it is one of the cluster's own.
fn refuse_own(cluster: &mut Cluster, doing: &str, topic: &str) -> Answer<MetadataResponseTopic> {
    let found = cluster.existing_topics(&[topic.to_owned()])?.pop();
    own_topics::refuse(doing, topic)?;
    found.ok_or_else(Problem::internal)
}

pub(crate) async fn delete(
    node: UserSession,
    Path(topic): Path<String>,
    Change(NoInputs {}, dry_run): Change,
) -> Answer<Response> {
    let session = node.clone();
    node.ask(move |cluster| {
        refuse_own(cluster, "deleting", &topic)?;
        if dry_run.0 {
            session.would_be_allowed(Operation::Delete, ResourceType::Topic, &topic)?;
            if !session.broker()?.config.delete_topics {
                let code = ErrorCode::TOPIC_DELETION_DISABLED.0;
                accepted("deleting", &topic, code, None)?;
            }
        } else {
            for (_, deleted) in delete_all(cluster, &[topic])? {
                deleted?;
            }
        }
        Ok(dry_run.done())
    })
    .await
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Topics {
    topics: Vec<TopicRow>,
}

#[derive(Serialize, JsonSchema)]
struct TopicRow {
    name: String,
    partitions: usize,
    replication_factor: usize,
    internal: bool,
    /// The number of offsets between start and end. After compaction or transactions this exceeds
    /// the number of records. `null` while a leader is unavailable.
    records: Option<i64>,
    /// The size of one replica on a broker's disk.
    size_bytes: Option<i64>,
    /// The size of the records in the object store. It is absent unless the topic is tiered.
    #[serde(skip_serializing_if = "Option::is_none")]
    remote_bytes: Option<u64>,
    /// The number of partitions that are under-replicated or have no leader.
    troubled: usize,
}

#[derive(Serialize, JsonSchema)]
struct Topic {
    name: String,
    replication_factor: usize,
    internal: bool,
    partitions: Vec<PartitionRow>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Described {
    #[serde(flatten)]
    topic: Topic,
    /// How long the topic could be undeleted if it were deleted now.
    kept_after_deletion_ms: i64,
}

#[derive(Serialize, JsonSchema)]
struct PartitionRow {
    partition: i32,
    leader: Option<i32>,
    replicas: Vec<i32>,
    isr: Vec<i32>,
    start_offset: Option<i64>,
    end_offset: Option<i64>,
    /// The size on the leader's disk.
    size_bytes: Option<i64>,
    /// It is absent unless the partition is tiered and the user may describe the cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    tier: Option<Tier>,
}

#[derive(Serialize, JsonSchema)]
struct Tier {
    /// The first offset on the leader's disk.
    local_start_offset: i64,
    /// The size of the records in the object store. The newest of them may also be local.
    remote_bytes: u64,
    /// The size of the records that are not in the store yet.
    upload_lag_bytes: u64,
    /// How long the oldest record that is due for copying has been due.
    upload_lag_ms: u64,
    /// The share of the tiered bytes read from the leader that needed no download. `null` if none
    /// were read since that broker started.
    cache_hit_percent: Option<u64>,
    /// Names up to ten objects that are damaged or missing.
    damage: Vec<String>,
}

impl From<&TieredReplica> for Tier {
    fn from(replica: &TieredReplica) -> Tier {
        Tier {
            local_start_offset: replica.local_start_offset,
            remote_bytes: replica.remote_bytes,
            upload_lag_bytes: replica.upload_lag_bytes,
            upload_lag_ms: replica.upload_lag_ms,
            cache_hit_percent: replica.reads.hit_percent(),
            damage: replica.damage.clone(),
        }
    }
}

pub(crate) async fn list(node: UserSession) -> Answer<Json<Topics>> {
    let broker = node.broker()?;
    node.ask(move |cluster| {
        let found = cluster.metadata(None, false)?.topics;
        let rows = described(cluster, &broker.metadata.image(), &found)
            .into_iter()
            .map(|topic| {
                let all = || topic.partitions.iter();
                TopicRow {
                    partitions: topic.partitions.len(),
                    replication_factor: topic.replication_factor,
                    internal: topic.internal,
                    records: all()
                        .map(|one| Some(one.end_offset? - one.start_offset?))
                        .sum(),
                    size_bytes: all().map(|one| one.size_bytes).sum(),
                    remote_bytes: all()
                        .filter_map(|one| Some(one.tier.as_ref()?.remote_bytes))
                        .reduce(|sum, bytes| sum + bytes),
                    troubled: all()
                        .filter(|one| one.leader.is_none() || one.isr.len() < one.replicas.len())
                        .count(),
                    name: topic.name,
                }
            });
        let mut topics: Vec<TopicRow> = rows.collect();
        topics.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(Json(Topics { topics }))
    })
    .await
}

pub(crate) async fn describe(
    node: UserSession,
    Path(topic): Path<String>,
) -> Answer<Json<Described>> {
    let broker = node.broker()?;
    let can_keep = Level::of(&broker.metadata.image()) >= Level::OPERATIONS;
    let kept_after_deletion_ms = if can_keep {
        broker.live_config().deleted_topics_retention_ms
    } else {
        0
    };
    node.ask(move |cluster| {
        let found = cluster.existing_topics(&[topic])?;
        let topic = described(cluster, &broker.metadata.image(), &found)
            .pop()
            .ok_or_else(Problem::internal)?;
        Ok(Json(Described {
            topic,
            kept_after_deletion_ms,
        }))
    })
    .await
}

/// Describes topics. Values that a leader fails to provide are left as `None`, because the list is
/// needed most when a broker is offline.
fn described(
    cluster: &mut Cluster,
    image: &MetadataImage,
    topics: &[MetadataResponseTopic],
) -> Vec<Topic> {
    let mut led_by: BTreeMap<i32, Leaders> = BTreeMap::new();
    for topic in topics {
        for one in topic.partitions.iter().filter(|one| one.leader_id.0 >= 0) {
            let at = (name_of(topic).to_owned(), one.partition_index);
            led_by
                .entry(one.leader_id.0)
                .or_default()
                .insert(at, one.leader_id.0);
        }
    }
    let mut stats = PartitionStats::default();
    for (leader, led) in &led_by {
        let _left_open = stats.ask(cluster, *leader, led);
    }
    let ids = |nodes: &[api::BrokerId]| nodes.iter().map(|node| node.0).collect();
    let describe = |topic: &MetadataResponseTopic| {
        let partitions = topic.partitions.iter().map(|one| {
            let at = (name_of(topic).to_owned(), one.partition_index);
            PartitionRow {
                partition: one.partition_index,
                leader: Some(one.leader_id.0).filter(|leader| *leader >= 0),
                replicas: ids(&one.replica_nodes),
                isr: ids(&one.isr_nodes),
                start_offset: stats.starts.get(&at).copied(),
                end_offset: stats.ends.get(&at).copied(),
                size_bytes: stats.sizes.get(&at).copied(),
                tier: stats.tiers.get(&at).map(Tier::from),
            }
        });
        // The response also lists the replicas that a move is removing.
        let known = image.topics.by_name(name_of(topic));
        let listed = topic
            .partitions
            .first()
            .map_or(0, |one| one.replica_nodes.len());
        Topic {
            name: name_of(topic).to_owned(),
            replication_factor: known.map_or(listed, |known| known.replication_factor()),
            internal: is_own(name_of(topic)),
            partitions: partitions.collect(),
        }
    };
    topics.iter().map(describe).collect()
}

#[derive(Default)]
struct PartitionStats {
    starts: BTreeMap<At, i64>,
    ends: BTreeMap<At, i64>,
    sizes: BTreeMap<At, i64>,
    tiers: BTreeMap<At, TieredReplica>,
}

impl PartitionStats {
    fn ask(&mut self, cluster: &mut Cluster, leader: i32, led: &Leaders) -> Outcome {
        let partitions = led.keys().cloned().collect();
        self.starts
            .extend(cluster.list_offsets_at(led, &partitions, EARLIEST)?);
        self.ends
            .extend(cluster.list_offsets_at(led, &partitions, LATEST)?);
        let all = api::DescribeLogDirsRequest { topics: None };
        let dirs = cluster.on_broker(leader, i16::MAX, |_version| all)?.results;
        for topic in dirs.iter().flat_map(|dir| &dir.topics) {
            for one in topic.partitions.iter().filter(|one| !one.is_future_key) {
                let at = (topic.name.0.to_string(), one.partition_index);
                if led.contains_key(&at) {
                    self.sizes.insert(at, one.partition_size);
                }
            }
        }
        self.tiers.extend(tiers::of_leaders(cluster, led));
        Ok(())
    }
}

/// Requests compaction of this broker's replicas only.
pub(crate) async fn compact(
    node: UserSession,
    Path(topic): Path<String>,
    Change(NoInputs {}, dry_run): Change,
) -> Answer<Response> {
    node.must_be_ready()?;
    node.must_be_allowed(Operation::AlterConfigs, ResourceType::Topic, &topic)?;
    let replicas = &node.broker()?.replicas;
    let cleaner = &replicas.cleaner;
    let body = match dry_run.0 {
        true => cleaner.compactable(&topic).map(|all| {
            let offsets = all.iter().filter_map(|partition| {
                let marks = partition.checkpoint_marks()?;
                let offset = marks.compacted_to.max(marks.log_start_offset);
                Some((partition.index, offset.0))
            });
            let offsets = BTreeMap::from_iter(offsets);
            json!({ "partitions": all.len(), "status": "possible", "compacted_to": offsets })
        }),
        false => cleaner
            .compact_topic(&topic)
            .map(|partitions| json!({ "partitions": partitions, "status": "accepted" })),
    };
    let mut body = body.map_err(|refused| {
        let (status, id, hint) = match refused {
            CompactRefused::UnknownTopic => (
                StatusCode::NOT_FOUND,
                "E1204",
                "send the request to a broker that GET /admin/topics/{topic} lists as a replica",
            ),
            CompactRefused::NotCompacted => (
                StatusCode::CONFLICT,
                "E1609",
                "set cleanup.policy with PATCH /admin/topics/{topic}/config",
            ),
            CompactRefused::Disabled => {
                (StatusCode::CONFLICT, "E1609", "set log.cleaner.enable=true")
            }
        };
        Problem::new(
            status,
            id,
            format!("{topic} is not compacted: {refused}"),
            hint,
        )
    })?;
    body["topic"] = json!(topic);
    Ok(dry_run.answer_with(StatusCode::ACCEPTED, body))
}
