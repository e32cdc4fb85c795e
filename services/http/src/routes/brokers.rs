//! Drains and decommissions brokers, and undoes both.

use axum::Json;
use axum::http::StatusCode;
use ottla_admin::decommission;
use ottla_admin::placement::{Placement, change_node, led_by};
use ottla_controller::command::NodeChange;
use ottla_protocol::types::BrokerId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::moves::Planned;
use crate::input::{Body, DryRun, Path};
use crate::problem::{Answer, Problem};
use crate::session::UserSession;

#[derive(Serialize, JsonSchema)]
pub(crate) struct Drained {
    /// The number of partitions that the broker led before.
    led: usize,
    /// The partitions that it keeps leading, because no other broker can lead them.
    kept: Vec<String>,
}

pub(crate) async fn drain(
    node: UserSession,
    Path(id): Path<i32>,
    Body(DryRun { dry_run }): Body<DryRun>,
) -> Answer<Json<Drained>> {
    let id = BrokerId(id);
    node.ask(move |cluster| {
        let placement = Placement::read(cluster)?;
        if placement.brokers.iter().all(|broker| broker.id != id) {
            let detail = format!("broker {id} is not registered");
            return Err(Problem::new(
                StatusCode::NOT_FOUND,
                "E1231",
                detail,
                "GET /api/v1/cluster lists the brokers",
            ));
        }
        let kept = if dry_run {
            let can_lead = |other: &BrokerId| *other != id && !placement.is_drained(*other);
            let kept = placement
                .iter()
                .filter(|(_, state)| state.leader == Some(id) && !state.isr.iter().any(can_lead));
            kept.map(|(one, _)| format!("{}-{}", one.topic, one.index))
                .collect()
        } else {
            change_node(
                cluster,
                id,
                NodeChange::Drain,
                &format!("draining broker {id}"),
            )?;
            led_by(cluster, id.0)?
        };
        Ok(Json(Drained {
            led: placement.leaders_on(id),
            kept,
        }))
    })
    .await
}

pub(crate) async fn undrain(node: UserSession, Path(id): Path<i32>) -> Answer<StatusCode> {
    change(&node, id, NodeChange::Undrain, "undraining broker").await
}

pub(crate) async fn cancel_decommission(
    node: UserSession,
    Path(id): Path<i32>,
) -> Answer<StatusCode> {
    change(
        &node,
        id,
        NodeChange::CancelDecommission,
        "cancelling the decommission of node",
    )
    .await
}

async fn change(
    node: &UserSession,
    id: i32,
    change: NodeChange,
    doing: &str,
) -> Answer<StatusCode> {
    let doing = format!("{doing} {id}");
    node.ask(move |cluster| Ok(change_node(cluster, BrokerId(id), change, &doing)?))
        .await?;
    Ok(StatusCode::NO_CONTENT)
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Decommission {
    /// Only checks and shows the plan.
    #[serde(default)]
    dry_run: bool,
    /// Goes on even if partitions then have their replicas in fewer racks.
    #[serde(default)]
    allow_fewer_racks: bool,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Leaving {
    /// Whether the node also loses its vote in the metadata quorum.
    voter: bool,
    #[serde(flatten)]
    plan: Planned,
}

pub(crate) async fn decommission(
    node: UserSession,
    Path(id): Path<i32>,
    Body(asked): Body<Decommission>,
) -> Answer<Json<Leaving>> {
    let id = BrokerId(id);
    node.ask(move |cluster| {
        let mut placement = Placement::read(cluster)?;
        let (plan, voter) = decommission::plan(cluster, &mut placement, id)?;
        decommission::check(&placement, &plan, id, asked.allow_fewer_racks)?;
        if !asked.dry_run {
            change_node(
                cluster,
                id,
                NodeChange::Decommission,
                &format!("decommissioning node {id}"),
            )?;
        }
        Ok(Json(Leaving {
            voter,
            plan: Planned::of(&placement, &plan),
        }))
    })
    .await
}
