//! Where a cluster's replicas are, and the requests that change it.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use ottla_client::cluster::{Cluster, accepted, error_text, name_of, topic_name};
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::visibility::require_all;
use ottla_controller::balance::{BrokerLoad, Move, PartitionLoad, Role};
use ottla_controller::command::NodeChange;
use ottla_controller::record::NodeState;
use ottla_protocol::disk_usage::DiskUsage;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages as api;
use ottla_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use ottla_protocol::private_tags::{
    EXPECTED_REPLICAS_TAG, LIMITED_TAG, NODE_CHANGE_TAG, NODES_TAG,
};
use ottla_protocol::topic_name::hidden_name;
use ottla_protocol::types::BrokerId;

use crate::deleted_topics;

/// The maximum number of partitions in one request.
pub(crate) const REQUEST_PARTITIONS_MAX: usize = 1_000;

pub struct Placement {
    /// All registered brokers. Those that are offline or do not respond are closed.
    pub brokers: Vec<BrokerLoad>,
    pub offline: Vec<BrokerId>,
    pub nodes: BTreeMap<BrokerId, NodeState>,
    pub partitions: Vec<PartitionLoad>,
    /// The current state of each of `partitions`.
    pub states: Vec<PartitionState>,
    /// The brokers report the replicas of hidden topics too.
    pub usage: DiskUsage,
}

#[derive(Default)]
pub struct PartitionState {
    pub leader: Option<BrokerId>,
    pub isr: Vec<BrokerId>,
    pub adding: Vec<BrokerId>,
    pub removing: Vec<BrokerId>,
}

/// The work that is left.
#[derive(Clone, Copy, Default)]
pub struct Remaining {
    pub partitions: usize,
    pub bytes: u64,
}

/// A partition with the replicas that it should have.
pub struct Target {
    pub topic: Arc<str>,
    pub partition: i32,
    /// `None` cancels the partition's reassignment.
    pub replicas: Option<Vec<BrokerId>>,
    /// The replicas from which the move was planned. Ottla refuses the move if the partition has
    /// others by then. Apache Kafka ignores them.
    pub expected: Option<Vec<BrokerId>>,
}

impl Target {
    /// Moves the partition to `replicas`, unless its replicas have changed since they were read.
    pub fn planned(from: &PartitionLoad, replicas: Vec<BrokerId>) -> Target {
        Target {
            replicas: Some(replicas),
            expected: Some(from.replicas.clone()),
            ..Target::cancellation(from)
        }
    }

    pub fn cancellation(of: &PartitionLoad) -> Target {
        Target {
            topic: Arc::clone(&of.topic),
            partition: of.index,
            replicas: None,
            expected: None,
        }
    }

    fn to_wire(&self) -> ReassignablePartition {
        let mut wire = ReassignablePartition::default().with_partition_index(self.partition);
        let replicas = self.replicas.as_ref();
        wire.replicas = replicas.map(|ids| ids.iter().map(|id| api::BrokerId(id.0)).collect());
        if let Some(expected) = &self.expected {
            let bytes = expected.iter().flat_map(|id| id.0.to_be_bytes()).collect();
            wire.unknown_tagged_fields
                .insert(EXPECTED_REPLICAS_TAG, bytes);
        }
        wire
    }
}

pub fn ids(nodes: &[api::BrokerId]) -> Vec<BrokerId> {
    nodes.iter().map(|node| BrokerId(node.0)).collect()
}

impl Placement {
    /// Reads the placement of all topics, and fails if some are hidden from the user. `doing`
    /// describes the operation.
    pub fn read(cluster: &mut Cluster, doing: &str) -> Outcome<Placement> {
        require_all(cluster, doing)?;
        Placement::read_visible(cluster)
    }

    /// Reads the placement of the topics that the user may describe. It is no basis for a plan or
    /// a figure about a whole broker.
    pub fn read_visible(cluster: &mut Cluster) -> Outcome<Placement> {
        let described = cluster.any(|version| {
            let mut request = api::DescribeClusterRequest::default();
            request.include_fenced_brokers = version >= 2;
            request.with_unknown_tagged_field(NODES_TAG, Bytes::new())
        })?;
        accepted(
            "describing the cluster",
            described.error_code,
            described.error_message,
        )?;
        let nodes = described.unknown_tagged_fields.get(&NODES_TAG);
        let nodes = nodes.and_then(|json| serde_json::from_slice::<Vec<_>>(json).ok());
        let mut placement = Placement {
            brokers: Vec::new(),
            offline: Vec::new(),
            nodes: nodes.into_iter().flatten().collect(),
            partitions: Vec::new(),
            states: Vec::new(),
            usage: DiskUsage::default(),
        };
        // In this order, a move that ends in between is still seen as in progress.
        let mut moves = ongoing_moves(cluster)?;
        let metadata = cluster.metadata(None, false)?;
        for broker in &described.brokers {
            placement.add_broker(cluster, broker)?;
        }
        let mut all = Vec::new();
        for topic in &metadata.topics {
            let name = Arc::<str>::from(name_of(topic));
            for partition in &topic.partitions {
                let index = partition.partition_index;
                let ongoing = moves.remove(&(Arc::clone(&name), index));
                let is_reassigning = ongoing.is_some();
                let mut state = ongoing.unwrap_or_default();
                state.leader = Some(BrokerId(partition.leader_id.0)).filter(|id| id.0 >= 0);
                state.isr = ids(&partition.isr_nodes);
                all.push((
                    Arc::clone(&name),
                    index,
                    ids(&partition.replica_nodes),
                    is_reassigning,
                    state,
                ));
            }
        }
        for (id, partitions, _) in deleted_topics::read(cluster)?.into_iter().flatten() {
            let name = Arc::<str>::from(hidden_name(id));
            for (index, p) in (0..).zip(partitions) {
                let is_reassigning = p.is_reassigning();
                let state = PartitionState {
                    leader: Some(p.leader).filter(|id| id.0 >= 0),
                    isr: p.isr,
                    adding: p.adding,
                    removing: p.removing,
                };
                all.push((Arc::clone(&name), index, p.replicas, is_reassigning, state));
            }
        }
        all.sort_by(|one, other| (&one.0, one.1).cmp(&(&other.0, other.1)));
        for (topic, index, mut replicas, is_reassigning, state) in all {
            replicas.retain(|id| !state.removing.contains(id));
            placement.partitions.push(PartitionLoad {
                size_bytes: placement.usage.partition_bytes(&topic, index),
                topic,
                index,
                replicas,
                has_leader: state.leader.is_some(),
                is_reassigning,
            });
            placement.states.push(state);
        }
        Ok(placement)
    }

    fn add_broker(
        &mut self,
        cluster: &mut Cluster,
        broker: &api::describe_cluster_response::DescribeClusterBroker,
    ) -> Outcome {
        let id = BrokerId(broker.broker_id.0);
        let request = |_| api::DescribeLogDirsRequest::default().with_topics(None);
        let response = (!broker.is_fenced).then(|| cluster.on_broker(id.0, i16::MAX, request).ok());
        match response.flatten() {
            Some(response) => {
                accepted(
                    &format!("describing the disks of broker {id}"),
                    response.error_code,
                    None,
                )?;
                self.usage.add(id, &response);
            }
            None => self.offline.push(id),
        }
        let space = self.usage.space_of(id);
        let role = match self.nodes.get(&id) {
            Some(state) if state.is_decommissioning => Role::Leaving,
            _ if space.is_some_and(|space| space.takes_replicas) => Role::Open,
            _ => Role::Closed,
        };
        self.brokers.push(BrokerLoad {
            id,
            rack: broker.rack.as_deref().map(Arc::from),
            role,
            capacity_bytes: space.and_then(|space| space.capacity_bytes),
        });
        Ok(())
    }

    pub fn iter(&self) -> impl Iterator<Item = (&PartitionLoad, &PartitionState)> {
        self.partitions.iter().zip(&self.states)
    }

    /// Returns a partition's position in `partitions`.
    pub fn position(&self, topic: &str, index: i32) -> Option<usize> {
        let found = self
            .partitions
            .binary_search_by_key(&(topic, index), |one| (&one.topic, one.index));
        found.ok()
    }

    /// Whether the broker has no disk space for records, and so gets no leaderships.
    pub fn is_full(&self, id: BrokerId) -> bool {
        let space = self.usage.space_of(id);
        space.is_some_and(|space| space.takes_replicas && space.is_full)
    }

    pub fn is_drained(&self, id: BrokerId) -> bool {
        self.nodes.get(&id).is_some_and(|node| node.is_drained)
    }

    /// Returns the number of partitions that a broker leads now.
    pub fn leaders_on(&self, id: BrokerId) -> usize {
        self.states
            .iter()
            .filter(|one| one.leader == Some(id))
            .count()
    }

    /// Returns the bytes that the new replicas of a planned move have to copy.
    pub fn bytes_to_copy(&self, planned: &Move) -> u64 {
        let partition = &self.partitions[planned.partition];
        let new = planned
            .replicas
            .iter()
            .filter(|id| !partition.replicas.contains(id));
        new.count() as u64 * partition.size_bytes
    }

    /// Returns the bytes that the new replicas of a partition have yet to copy.
    pub fn bytes_left(&self, partition: &PartitionLoad, state: &PartitionState) -> u64 {
        let copying = state.adding.iter().filter(|id| !state.isr.contains(id));
        let copied = copying.map(|id| {
            self.usage
                .replica_bytes(&partition.topic, partition.index, *id)
        });
        copied
            .map(|bytes| partition.size_bytes.saturating_sub(bytes))
            .sum()
    }
}

fn ongoing_moves(cluster: &mut Cluster) -> Outcome<BTreeMap<(Arc<str>, i32), PartitionState>> {
    let request = api::ListPartitionReassignmentsRequest::default()
        .with_timeout_ms(cluster.timeout_ms())
        .with_topics(None);
    let response = cluster.any(|_| request)?;
    accepted(
        "listing the reassignments",
        response.error_code,
        response.error_message,
    )?;
    let mut moves = BTreeMap::new();
    for topic in &response.topics {
        for partition in &topic.partitions {
            let state = PartitionState {
                adding: ids(&partition.adding_replicas),
                removing: ids(&partition.removing_replicas),
                ..PartitionState::default()
            };
            moves.insert(
                (Arc::from(topic.name.as_str()), partition.partition_index),
                state,
            );
        }
    }
    Ok(moves)
}

/// Starts or cancels reassignments, which get the rate limit for Ottla's own moves. After a refusal
/// it goes on with the other partitions, and returns the refusals.
pub fn reassign(cluster: &mut Cluster, targets: &[Target]) -> Outcome<Vec<Error>> {
    let mut is_unlimited = false;
    let mut refusals = Vec::new();
    for some in targets.chunks(REQUEST_PARTITIONS_MAX) {
        let topics = some
            .chunk_by(|one, other| one.topic == other.topic)
            .map(|of_topic| {
                ReassignableTopic::default()
                    .with_name(topic_name(&of_topic[0].topic))
                    .with_partitions(of_topic.iter().map(Target::to_wire).collect())
            });
        let mut request = api::AlterPartitionReassignmentsRequest::default()
            .with_timeout_ms(cluster.timeout_ms())
            .with_topics(topics.collect());
        let starts_moves = some.iter().any(|target| target.replicas.is_some());
        if starts_moves {
            request
                .unknown_tagged_fields
                .insert(LIMITED_TAG, Bytes::new());
        }
        let response = cluster.on_controller(|_| request)?;
        accepted(
            "reassigning partitions",
            response.error_code,
            response.error_message,
        )?;
        is_unlimited |= starts_moves && !response.unknown_tagged_fields.contains_key(&LIMITED_TAG);
        for topic in &response.responses {
            let is_fine = |code| {
                [ErrorCode::NONE, ErrorCode::NO_REASSIGNMENT_IN_PROGRESS].contains(&ErrorCode(code))
            };
            for refused in topic
                .partitions
                .iter()
                .filter(|one| !is_fine(one.error_code))
            {
                let doing = format!(
                    "reassigning {}-{}",
                    topic.name.as_str(),
                    refused.partition_index
                );
                refusals.push(refusal(
                    &doing,
                    refused.error_code,
                    error_text(refused.error_message.as_ref()),
                ));
            }
        }
    }
    if is_unlimited && refusals.len() < targets.len() {
        cluster.log_notice(
            "these moves have no rate limit: the cluster is not Ottla, or its upgrade is not \
             finalised",
        );
    }
    Ok(refusals)
}

fn refusal(doing: &str, code: i16, message: Option<&str>) -> Error {
    let error = Error::broker(doing, code, message);
    if ErrorCode(code) != ErrorCode::REASSIGNMENT_IN_PROGRESS {
        return error;
    }
    Error {
        reason: Reason::StaleMove,
        kind: ErrorKind::Conflict,
        what: format!("{doing} was refused"),
        ..error.hint("make a new plan; `ottla cluster moves` shows the moves in progress")
    }
}

/// Drains a broker, and returns the names of the partitions that it still leads. A user who could
/// not see them all is refused before anything changes.
pub fn drain(cluster: &mut Cluster, broker: BrokerId) -> Outcome<Vec<String>> {
    let doing = format!("draining broker {broker}");
    require_all(cluster, &doing)?;
    change_node(cluster, broker, NodeChange::Drain, &doing)?;
    // The leaderships change with the drain itself, and this broker has applied both.
    let mut led = Vec::new();
    for topic in &cluster.metadata(None, false)?.topics {
        let own = topic
            .partitions
            .iter()
            .filter(|one| one.leader_id.0 == broker.0);
        led.extend(own.map(|one| format!("{}-{}", name_of(topic), one.partition_index)));
    }
    Ok(led)
}

/// Drains or decommissions a node, or undoes that. `doing` describes the change.
pub fn change_node(
    cluster: &mut Cluster,
    node: BrokerId,
    change: NodeChange,
    doing: &str,
) -> Outcome {
    let json = serde_json::json!([node, change]).to_string();
    let request = api::AlterPartitionReassignmentsRequest::default()
        .with_timeout_ms(cluster.timeout_ms())
        .with_unknown_tagged_field(NODE_CHANGE_TAG, Bytes::from(json));
    let response = cluster.any(|_| request)?;
    node_change_accepted(doing, response.error_code, response.error_message)?;
    if response
        .unknown_tagged_fields
        .contains_key(&NODE_CHANGE_TAG)
    {
        return Ok(());
    }
    Err(Error::new(
        Reason::UnsupportedApi,
        ErrorKind::Other,
        format!("{doing} is not supported"),
    )
    .why("the broker is Apache Kafka or an earlier Ottla release"))
}

/// Converts the response to a change of a node, including a change of its vote.
pub fn node_change_accepted(doing: &str, code: i16, message: Option<api::StrBytes>) -> Outcome {
    let (reason, kind) = match ErrorCode(code) {
        ErrorCode::BROKER_ID_NOT_REGISTERED | ErrorCode::VOTER_NOT_FOUND => {
            (Reason::UnknownNode, ErrorKind::NotFound)
        }
        ErrorCode::INVALID_REQUEST
        | ErrorCode::DUPLICATE_VOTER
        | ErrorCode::INVALID_REPLICATION_FACTOR => (Reason::NodeChangeRefused, ErrorKind::Conflict),
        _ => return accepted(doing, code, message),
    };
    let why = error_text(message.as_ref()).unwrap_or_else(|| ErrorCode(code).name());
    Err(Error::new(reason, kind, format!("{doing} was refused")).why(why))
}
