//! Describes and alters SCRAM users. With Ottla brokers, it can also export and import their stored
//! keys.

use bytes::Bytes;
use ottla_protocol::messages::alter_user_scram_credentials_request::ScramCredentialUpsertion;
use ottla_protocol::messages::describe_user_scram_credentials_response::CredentialInfo;
use ottla_protocol::messages::{
    AlterUserScramCredentialsRequest, DescribeUserScramCredentialsRequest,
};
use ottla_protocol::private_tags::KEYS_TAG;
use ottla_security::credential::{ScramCredential, ScramMechanism};
use serde::{Deserialize, Serialize};

use crate::cluster::{Cluster, accepted, str_bytes};
use crate::error::Outcome;

/// The stored credential of a user for one mechanism.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    pub name: String,
    pub mechanism: ScramMechanism,
    pub credential: ScramCredential,
}

pub fn credentials(cluster: &mut Cluster) -> Outcome<Vec<(String, CredentialInfo)>> {
    describe(cluster, DescribeUserScramCredentialsRequest::default())
}

fn describe(
    cluster: &mut Cluster,
    request: DescribeUserScramCredentialsRequest,
) -> Outcome<Vec<(String, CredentialInfo)>> {
    let described = cluster.on_controller(|_| request.with_users(None))?;
    accepted(
        "cannot list users",
        described.error_code,
        described.error_message,
    )?;
    let mut all = Vec::new();
    for user in described.results {
        all.extend(
            user.credential_infos
                .into_iter()
                .map(|one| (user.user.to_string(), one)),
        );
    }
    all.sort_by_key(|(name, one)| (name.clone(), one.mechanism));
    Ok(all)
}

/// Sends AlterUserScramCredentials. The protocol allows only one mechanism per user in a request.
pub fn alter(cluster: &mut Cluster, request: AlterUserScramCredentialsRequest) -> Outcome {
    for one in cluster.on_controller(|_| request)?.results {
        let doing = format!("cannot change user \"{}\"", &*one.user);
        accepted(&doing, one.error_code, one.error_message)?;
    }
    Ok(())
}

/// Exports all users with their keys. Returns `None` if the cluster has users but does not reveal
/// their keys to this client.
pub fn export(cluster: &mut Cluster) -> Outcome<Option<Vec<User>>> {
    let request = DescribeUserScramCredentialsRequest::default()
        .with_unknown_tagged_field(KEYS_TAG, Bytes::new());
    let users = describe(cluster, request)?
        .into_iter()
        .map(|(name, described)| {
            let mechanism = ScramMechanism::from_code(described.mechanism)?;
            let keys = described.unknown_tagged_fields.get(&KEYS_TAG)?;
            let credential =
                ScramCredential::from_keys(mechanism, keys, described.iterations.cast_unsigned())?;
            Some(User {
                name,
                mechanism,
                credential,
            })
        });
    Ok(users.collect())
}

pub fn import(cluster: &mut Cluster, user: &User) -> Outcome {
    // Negate the iteration count, so that a broker that does not know the tag rejects the request.
    // Otherwise it might store the empty salted password, with which any client could log in.
    let given = ScramCredentialUpsertion::default()
        .with_name(str_bytes(&user.name))
        .with_mechanism(user.mechanism as i8)
        .with_iterations(user.credential.iterations.cast_signed().wrapping_neg())
        .with_unknown_tagged_field(KEYS_TAG, user.credential.keys().into());
    alter(
        cluster,
        AlterUserScramCredentialsRequest::default().with_upsertions(vec![given]),
    )
}
