//! Lets a broker's HTTP routes send Kafka requests on behalf of their users. A connection declares
//! its user once, in a tagged field of an empty ListOffsets request, and from then on has only that
//! user's permissions.

use std::io;

use bytes::Bytes;
use ottla_protocol::messages::{ListOffsetsRequest, ListOffsetsResponse};
use ottla_protocol::private_tags::PROXY_USER_TAG;
use ottla_security::{Identity, Principal};

use crate::blocking::{CallError, Client};

/// The first version of ListOffsets with tagged fields.
const VERSION: i16 = 6;
const CLAIM_BYTES_MAX: usize = 4096;

/// Switches the connection to `user`. Fails unless the broker confirms the switch: if a broker
/// ignored the field, the connection would keep a broker's permissions.
pub(crate) fn speak_for(client: &mut Client, user: &Identity) -> Result<(), CallError> {
    let claim = format!("{} {}", user.host, user.principal);
    let request =
        ListOffsetsRequest::default().with_unknown_tagged_field(PROXY_USER_TAG, claim.into());
    let response = client.call(VERSION, &request)?;
    let why =
        "to send requests on behalf of HTTP users, brokers need CLUSTER_ACTION on the cluster";
    if response.unknown_tagged_fields.contains_key(&PROXY_USER_TAG) {
        Ok(())
    } else {
        Err(io::Error::other(why).into())
    }
}

/// Returns the user that `request` asks to act for, if any.
pub fn claim(request: &ListOffsetsRequest) -> Option<Identity> {
    let claim = request.unknown_tagged_fields.get(&PROXY_USER_TAG);
    let claim = str::from_utf8(claim.filter(|claim| claim.len() <= CLAIM_BYTES_MAX)?).ok()?;
    let (host, principal) = claim.split_once(' ')?;
    Some(Identity::new(
        Principal(principal.into()),
        host.parse().ok()?,
    ))
}

pub fn agreed() -> ListOffsetsResponse {
    ListOffsetsResponse::default()
        .with_unknown_tagged_field(PROXY_USER_TAG, Bytes::from_static(&[1]))
}
