//! UnregisterController: forgets the address of a controller that is no longer a voter, so that
//! tools stop listing it. A controller that is still running registers again, as in Kafka.

use ottla_controller::command::NodeChange;
use ottla_controller::{Command, CommandReply};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::{UnregisterControllerRequest, UnregisterControllerResponse};
use ottla_protocol::types::BrokerId;

use crate::broker::Cluster;
use crate::cluster::controllers;
use crate::errors::Failure;
use crate::handlers::wire::{code_and_message, failure_of};
use crate::request::context::RequestContext;
use crate::request::reply::Reply;

/// The request has no timeout field.
const TIMEOUT_MS: i32 = 30_000;

pub fn handle(
    cluster: Cluster<'_>,
    ctx: &RequestContext<'_>,
    request: UnregisterControllerRequest,
) -> Reply<UnregisterControllerResponse> {
    let node_id = BrokerId(request.controller_id);
    let known = controllers::addresses(&ctx.broker.config, &cluster.metadata.image());
    let outcome = if cluster.controller.quorum().leader == Some(node_id) {
        let message = "Controller cannot unregister itself while it is active.";
        Reply::Now(Err(Failure::invalid_request(message)))
    } else if !known.contains_key(&node_id) {
        let message = format!("Controller ID {node_id} is not currently registered.");
        Reply::Now(Err(Failure::new(
            ErrorCode::CONTROLLER_ID_NOT_REGISTERED,
            message,
        )))
    } else {
        let change = NodeChange::UnregisterController;
        ctx.submit(
            Command::ChangeNode { node_id, change },
            TIMEOUT_MS,
            |reply| match reply {
                Ok(CommandReply::NodeChanged(result)) => result.map_err(Failure::from),
                other => Err(failure_of(other)),
            },
        )
    };
    outcome.map(|outcome| {
        let (error_code, error_message) = code_and_message(&outcome);
        UnregisterControllerResponse {
            error_code,
            error_message,
            ..Default::default()
        }
    })
}
