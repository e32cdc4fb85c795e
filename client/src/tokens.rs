//! Lists and expires the delegation tokens of a user.

use bytes::Bytes;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::describe_delegation_token_response::DescribedDelegationToken;
use ottla_protocol::messages::{DescribeDelegationTokenRequest, ExpireDelegationTokenRequest};
use ottla_protocol::private_tags::AS_OWNER_TAG;

use crate::cluster::{Cluster, accepted};
use crate::error::Outcome;

/// Returns the tokens that the user owns or has requested for another. Without ALTER on the
/// cluster, or on Kafka, ACLs can hide some. Returns `None` if this login cannot ask for tokens.
pub fn of_user(
    cluster: &mut Cluster,
    name: &str,
) -> Outcome<Option<Vec<DescribedDelegationToken>>> {
    let request = DescribeDelegationTokenRequest::default()
        .with_owners(None)
        .with_unknown_tagged_field(AS_OWNER_TAG, Bytes::new());
    let mut response = cluster.on_controller(|_| request)?;
    match ErrorCode(response.error_code) {
        ErrorCode::DELEGATION_TOKEN_AUTH_DISABLED => return Ok(Some(Vec::new())),
        ErrorCode::DELEGATION_TOKEN_REQUEST_NOT_ALLOWED => return Ok(None),
        code => accepted("cannot list delegation tokens", code.0, None)?,
    }
    let tokens = &mut response.tokens;
    tokens.retain(|it| *it.principal_name == *name || *it.token_requester_principal_name == *name);
    Ok(Some(response.tokens))
}

/// Expires a token at once. This needs ALTER on the cluster.
pub fn expire(cluster: &mut Cluster, token: &DescribedDelegationToken) -> Outcome {
    let request = ExpireDelegationTokenRequest::default()
        .with_hmac(token.hmac.clone())
        .with_expiry_time_period_ms(-1)
        .with_unknown_tagged_field(AS_OWNER_TAG, Bytes::new());
    let code = cluster.on_controller(|_| request)?.error_code;
    let doing = format!("cannot expire the delegation token {}", &*token.token_id);
    accepted(&doing, code, None)
}
