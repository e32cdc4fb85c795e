//! StreamsGroupTopologyDescriptionUpdate. Kafka stores these descriptions only through a Java
//! plug-in. This is its answer without one; no heartbeat asks a client to send the request.

use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::{
    StreamsGroupTopologyDescriptionUpdateRequest as Request,
    StreamsGroupTopologyDescriptionUpdateResponse as Response,
};

use crate::broker::Groups;
use crate::handlers::wire::text;
use crate::request::context::RequestContext;
use crate::request::reply::Reply;

pub fn handle(
    _groups: Groups<'_>,
    _ctx: &RequestContext<'_>,
    _request: Request,
) -> Reply<Response> {
    let message = "The broker has no streams group topology description plugin configured.";
    let response = Response::default().with_error_code(ErrorCode::UNSUPPORTED_VERSION.0);
    Reply::Now(response.with_error_message(Some(text(message))))
}
