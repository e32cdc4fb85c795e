//! Plans a balance, and starts, lists and cancels moves of replicas.

use std::collections::BTreeSet;

use axum::Json;
use axum::http::StatusCode;
use axum::response::Response;
use ottla_admin::decommission::remaining;
use ottla_admin::placement::{Placement, Target, reassign};
use ottla_admin::stalls::find_stalls;
use ottla_client::cluster::Cluster;
use ottla_client::error::Error;
use ottla_client::visibility::require_all;
use ottla_controller::balance::{self, Plan, Role};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::types::BrokerId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::change::{Change, DryRun, NoInputs};
use crate::problem::{Answer, Problem};
use crate::session::UserSession;

#[derive(Serialize, JsonSchema)]
pub(crate) struct Planned {
    brokers: Vec<Load>,
    moves: Vec<Move>,
    bytes_to_copy: u64,
}

#[derive(Serialize, JsonSchema)]
struct Load {
    broker: i32,
    rack: Option<String>,
    /// Whether the broker gets no new replicas, because it is offline, cordoned or leaving.
    closed: bool,
    replicas: usize,
    replicas_after: usize,
    leaders: usize,
    leaders_after: usize,
    bytes: u64,
    bytes_after: u64,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Move {
    topic: String,
    partition: i32,
    /// The current replicas.
    from: Vec<i32>,
    /// The new replicas, of which the first is the preferred leader.
    to: Vec<i32>,
    #[serde(default)]
    bytes_to_copy: u64,
}

fn numbers(ids: &[BrokerId]) -> Vec<i32> {
    ids.iter().map(|id| id.0).collect()
}

impl Planned {
    pub(super) fn of(placement: &Placement, plan: &Plan) -> Planned {
        let Placement {
            brokers,
            partitions,
            ..
        } = placement;
        let before = balance::totals(brokers, partitions, &[]);
        let after = balance::totals(brokers, partitions, &plan.moves);
        let loads = brokers
            .iter()
            .zip(before)
            .zip(after)
            .map(|((broker, before), after)| Load {
                broker: broker.id.0,
                rack: broker.rack.as_deref().map(str::to_owned),
                closed: broker.role != Role::Open,
                replicas: before.replicas,
                replicas_after: after.replicas,
                leaders: placement.leaders_on(broker.id),
                leaders_after: after.leaders,
                bytes: before.bytes,
                bytes_after: after.bytes,
            });
        let moves = Vec::from_iter(plan.moves.iter().map(|one| {
            let partition = &partitions[one.partition];
            Move {
                topic: partition.topic.to_string(),
                partition: partition.index,
                from: numbers(&partition.replicas),
                to: numbers(&one.replicas),
                bytes_to_copy: placement.bytes_to_copy(one),
            }
        }));
        Planned {
            brokers: loads.collect(),
            bytes_to_copy: moves.iter().map(|one| one.bytes_to_copy).sum(),
            moves,
        }
    }
}

pub(crate) async fn plan(node: UserSession) -> Answer<Json<Planned>> {
    node.ask(|cluster| {
        let placement = Placement::read(cluster, "balancing")?;
        Ok(Json(Planned::of(
            &placement,
            &ottla_admin::balance::plan(&placement),
        )))
    })
    .await
}

#[derive(Deserialize, JsonSchema)]
pub(crate) struct Wanted {
    /// The moves, as `GET /admin/balance` lists them: each with `topic`, `partition`, `from` and
    /// `to`. That whole response is a valid body.
    moves: Vec<Move>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Changed {
    /// The number of partitions whose move was started or cancelled.
    partitions: usize,
    /// The errors of the partitions that the cluster refused.
    refused: Vec<String>,
}

pub(crate) async fn start(
    node: UserSession,
    Change(wanted, dry_run): Change<Wanted>,
) -> Answer<Response> {
    node.ask(move |cluster| {
        let placement = Placement::read_visible(cluster)?;
        let mut targets = Vec::new();
        for Move {
            topic,
            partition,
            from,
            to,
            ..
        } in wanted.moves
        {
            let current = placement
                .position(&topic, partition)
                .map(|at| &placement.partitions[at]);
            if current.is_none() {
                // The topic may be hidden from this user, and then its replicas are not known.
                require_all(cluster, &format!("moving {topic}-{partition}"))?;
            }
            let Some(current) = current.filter(|current| numbers(&current.replicas) == from) else {
                let detail = format!("the replicas of {topic}-{partition} are not {from:?}");
                return Err(Problem::new(
                    StatusCode::CONFLICT,
                    "E1232",
                    detail,
                    "nothing was moved; make a new plan",
                ));
            };
            targets.push(Target::planned(
                current,
                to.into_iter().map(BrokerId).collect(),
            ));
        }
        change(cluster, &placement, &targets, dry_run)
    })
    .await
}

pub(crate) async fn cancel(
    node: UserSession,
    Change(NoInputs {}, dry_run): Change,
) -> Answer<Response> {
    node.ask(move |cluster| {
        let placement = Placement::read(cluster, "cancelling all moves")?;
        let moving = placement.partitions.iter().filter(|one| one.is_reassigning);
        let targets = Vec::from_iter(moving.map(Target::cancellation));
        change(cluster, &placement, &targets, dry_run)
    })
    .await
}

/// Predicts the controller's refusal, because AlterPartitionReassignments cannot only validate.
fn predict_refusal(placement: &Placement, target: &Target) -> Option<Error> {
    let replicas = target.replicas.as_ref()?;
    let is_registered = |id: &BrokerId| placement.brokers.iter().any(|broker| broker.id == *id);
    let at = placement.position(&target.topic, target.partition)?;
    let current = &placement.partitions[at];
    let state = &placement.states[at];
    let is_new = |id: &&BrokerId| !current.replicas.contains(id) && !state.removing.contains(id);
    let mut new = replicas.iter().filter(is_new);
    let why = if replicas.is_empty() {
        "it would have no replicas"
    } else if BTreeSet::from_iter(replicas).len() < replicas.len() {
        "a broker is listed twice"
    } else if !replicas.iter().all(is_registered) {
        "a broker is not registered"
    } else if new.any(|id| placement.offline.contains(id)) {
        "a broker is offline"
    } else {
        return None;
    };
    let doing = format!("reassigning {}-{}", target.topic, target.partition);
    let code = ErrorCode::INVALID_REPLICA_ASSIGNMENT.0;
    Some(Error::broker(&doing, code, Some(why)))
}

fn change(
    cluster: &mut Cluster,
    placement: &Placement,
    targets: &[Target],
    dry_run: DryRun,
) -> Answer<Response> {
    let mut refusals = match dry_run.0 {
        true => Vec::from_iter(
            targets
                .iter()
                .filter_map(|it| predict_refusal(placement, it)),
        ),
        false => reassign(cluster, targets)?,
    };
    if !targets.is_empty() && refusals.len() == targets.len() {
        return Err(refusals.swap_remove(0).into());
    }
    Ok(dry_run.answer(Changed {
        partitions: targets.len().saturating_sub(refusals.len()),
        refused: refusals.iter().map(|error| error.summary()).collect(),
    }))
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Progress {
    moves: Vec<Ongoing>,
    /// The nodes that are drained, or are being or have been decommissioned.
    nodes: Vec<NodeState>,
    /// The reasons why moves do not advance.
    stalls: BTreeSet<String>,
}

#[derive(Serialize, JsonSchema)]
struct Ongoing {
    topic: String,
    partition: i32,
    adding: Vec<i32>,
    removing: Vec<i32>,
    bytes: u64,
    bytes_left: u64,
}

#[derive(Serialize, JsonSchema)]
struct NodeState {
    node: i32,
    /// `drained`, `decommissioning` or `decommissioned`.
    state: &'static str,
    /// The partitions that still have a replica on the node.
    partitions: usize,
    /// The bytes to copy until none has.
    bytes: u64,
}

pub(crate) async fn progress(node: UserSession) -> Answer<Json<Progress>> {
    node.ask(|cluster| {
        let placement = Placement::read(cluster, "listing all moves")?;
        let moving = placement.iter().filter(|(one, _)| one.is_reassigning);
        let moves = Vec::from_iter(moving.map(|(partition, state)| Ongoing {
            topic: partition.topic.to_string(),
            partition: partition.index,
            adding: numbers(&state.adding),
            removing: numbers(&state.removing),
            bytes: partition.size_bytes,
            bytes_left: placement.bytes_left(partition, state),
        }));
        let nodes = placement.nodes.iter().filter_map(|(id, node)| {
            let state = match node {
                _ if node.is_decommissioning => "decommissioning",
                _ if node.is_leaving() => "decommissioned",
                _ if node.is_drained => "drained",
                _ => return None,
            };
            let left = remaining(&placement, *id);
            Some(NodeState {
                node: id.0,
                state,
                partitions: left.partitions,
                bytes: left.bytes,
            })
        });
        let is_busy =
            !moves.is_empty() || placement.nodes.values().any(|node| node.is_decommissioning);
        let stalls = if is_busy {
            find_stalls(cluster, &placement)
        } else {
            BTreeSet::new()
        };
        Ok(Json(Progress {
            nodes: nodes.collect(),
            moves,
            stalls,
        }))
    })
    .await
}
