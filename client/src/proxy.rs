//! Lets a broker's HTTP routes send Kafka requests on behalf of their users. A connection declares
//! its user once, in a tagged field of an empty ListOffsets request, and from then on has only that
//! user's permissions.
//!
//! In the same request, a connection can prove that it is a broker's own. A principal does not show
//! that, because clients may have the same one, such as `User:ANONYMOUS`. The proof is the random
//! incarnation id of the broker's registration, which only the nodes know.

use std::io;

use bytes::Bytes;
use ottla_protocol::messages::{ListOffsetsRequest, ListOffsetsResponse};
use ottla_protocol::private_tags::{BROKER_PROOF_TAG, PROXY_USER_TAG};
use ottla_security::{Identity, Principal, Secret};

use crate::blocking::{Access, CallError, Client};

/// The first version of ListOffsets with tagged fields.
const VERSION: i16 = 6;
const CLAIM_BYTES_MAX: usize = 4096;

/// Sends the proof and the user of `access`, if it has either. Fails unless the broker confirms the
/// user: if a broker ignored the field, the connection would keep a broker's permissions.
pub(crate) fn introduce(client: &mut Client, access: &Access) -> Result<(), CallError> {
    let mut request = ListOffsetsRequest::default();
    let tags = &mut request.unknown_tagged_fields;
    if let Some(proof) = &access.broker_proof {
        tags.insert(BROKER_PROOF_TAG, Bytes::copy_from_slice(proof.expose()));
    }
    if let Some(user) = &access.speaks_for {
        tags.insert(
            PROXY_USER_TAG,
            format!("{} {}", user.host, user.principal).into(),
        );
    }
    if tags.is_empty() {
        return Ok(());
    }
    let response = client.call(VERSION, &request)?;
    let why =
        "to send requests on behalf of HTTP users, brokers need CLUSTER_ACTION on the cluster";
    if access.speaks_for.is_none() || response.unknown_tagged_fields.contains_key(&PROXY_USER_TAG) {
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

/// Returns the proof with which `request` claims to come from a broker, if any.
pub fn broker_proof(request: &ListOffsetsRequest) -> Option<Secret> {
    let proof = request.unknown_tagged_fields.get(&BROKER_PROOF_TAG);
    proof
        .filter(|proof| proof.len() <= CLAIM_BYTES_MAX)
        .map(|proof| Secret::new(&**proof))
}

pub fn agreed() -> ListOffsetsResponse {
    ListOffsetsResponse::default()
        .with_unknown_tagged_field(PROXY_USER_TAG, Bytes::from_static(&[1]))
}
