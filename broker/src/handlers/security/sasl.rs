//! SaslHandshake and SaslAuthenticate on a listener without SASL: the client gets an error instead
//! of being disconnected without a reason. On a SASL listener, `connection/authenticator.rs`
//! handles both.

use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::{
    SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse,
};

use crate::broker::Cluster;
use crate::handlers::wire::text;
use crate::request::context::RequestContext;
use crate::request::protocol_mismatch::ProtocolMismatch;
use crate::request::reply::Reply;

const CODE: i16 = ErrorCode::ILLEGAL_SASL_STATE.0;

pub fn handshake(
    _cluster: Cluster<'_>,
    ctx: &RequestContext<'_>,
    _request: SaslHandshakeRequest,
) -> Reply<SaslHandshakeResponse> {
    // The response has no error message field, so log the mismatch.
    let protocol_mismatch = &ctx.broker.protocol_mismatch;
    protocol_mismatch.note(ProtocolMismatch::SaslToPlain, &ctx.peer, ctx.now);
    Reply::Now(SaslHandshakeResponse::default().with_error_code(CODE))
}

pub fn authenticate(
    _cluster: Cluster<'_>,
    _ctx: &RequestContext<'_>,
    _request: SaslAuthenticateRequest,
) -> Reply<SaslAuthenticateResponse> {
    let why =
        "this listener does not use SASL; set security.protocol to PLAINTEXT or SSL in the client";
    Reply::Now(
        SaslAuthenticateResponse::default()
            .with_error_code(CODE)
            .with_error_message(Some(text(why))),
    )
}
