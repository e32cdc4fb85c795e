//! UnregisterBroker: removes the registration of a broker that will not return. A running broker
//! cannot be unregistered.

use ottla_controller::{Command, CommandReply};
use ottla_protocol::messages::{UnregisterBrokerRequest, UnregisterBrokerResponse};
use ottla_protocol::types::BrokerId;

use crate::broker::Cluster;
use crate::errors::Failure;
use crate::handlers::wire::{code_and_message, failure_of};
use crate::request::context::RequestContext;
use crate::request::reply::Reply;

/// How long to wait for the controller. The request has no timeout field.
const TIMEOUT_MS: i32 = 30_000;

pub fn handle(
    cluster: Cluster<'_>,
    ctx: &RequestContext<'_>,
    request: UnregisterBrokerRequest,
) -> Reply<UnregisterBrokerResponse> {
    let broker_id = BrokerId(request.broker_id.0);
    if cluster.metadata.image().brokers.is_alive(broker_id) {
        let message = format!("broker {broker_id} is running; stop it first");
        return Reply::Now(response(Err(Failure::invalid_request(message))));
    }
    let command = Command::UnregisterBroker { broker_id };
    ctx.submit(command, TIMEOUT_MS, |reply| match reply {
        Ok(CommandReply::BrokerUnregistered(result)) => response(result.map_err(Failure::from)),
        other => response(Err(failure_of(other))),
    })
}

fn response(outcome: Result<(), Failure>) -> UnregisterBrokerResponse {
    let mut response = UnregisterBrokerResponse::default();
    (response.error_code, response.error_message) = code_and_message(&outcome);
    response
}
