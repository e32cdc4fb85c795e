//! Creates and deletes SCRAM users. A password is salted and hashed here, and is not sent on.

use bytes::Bytes;
use ottla_client::cluster::{Cluster, str_bytes};
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::users::{alter, credentials};
use ottla_protocol::messages::AlterUserScramCredentialsRequest;
use ottla_protocol::messages::alter_user_scram_credentials_request::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use ottla_security::Secret;
use ottla_security::credential::ScramMechanism;
use rand::RngExt as _;
use rand::rngs::StdRng;

pub fn must_be_new(cluster: &mut Cluster, name: &str) -> Outcome {
    if credentials(cluster)?.iter().any(|one| one.0 == name) {
        let what = format!("user \"{name}\" exists already");
        return Err(Error::new(Reason::UserExists, ErrorKind::Conflict, what)
            .hint("--replace sets a new password"));
    }
    Ok(())
}

/// Stores a user's password for all SCRAM mechanisms.
pub fn create(
    cluster: &mut Cluster,
    name: &str,
    password: &Secret,
    iterations: u32,
    may_replace: bool,
) -> Outcome {
    if !may_replace {
        must_be_new(cluster, name)?;
    }
    for mechanism in ScramMechanism::ALL {
        let given = upsertion(name, mechanism, password, iterations);
        alter(
            cluster,
            AlterUserScramCredentialsRequest::default().with_upsertions(vec![given]),
        )?;
    }
    Ok(())
}

/// Salts and hashes a password for one mechanism.
pub fn upsertion(
    name: &str,
    mechanism: ScramMechanism,
    password: &Secret,
    iterations: u32,
) -> ScramCredentialUpsertion {
    let salt: [u8; 24] = rand::make_rng::<StdRng>().random();
    let salted = mechanism.salted(password, &salt, iterations);
    ScramCredentialUpsertion::default()
        .with_name(str_bytes(name))
        .with_mechanism(mechanism as i8)
        .with_iterations(iterations.cast_signed())
        .with_salt(Bytes::copy_from_slice(&salt))
        .with_salted_password(Bytes::copy_from_slice(salted.expose()))
}

/// Returns the codes of the mechanisms for which a user has a password. Fails if there are none.
pub fn mechanisms_of(cluster: &mut Cluster, name: &str) -> Outcome<Vec<i8>> {
    let mut own = credentials(cluster)?;
    own.retain(|one| one.0 == name);
    if own.is_empty() {
        let what = format!("user \"{name}\" does not exist");
        return Err(
            Error::new(Reason::UnknownSecurityEntry, ErrorKind::NotFound, what)
                .hint("`ottla user list` shows all users"),
        );
    }
    Ok(own.iter().map(|(_, one)| one.mechanism).collect())
}

pub fn delete(cluster: &mut Cluster, name: &str, mechanisms: &[i8]) -> Outcome {
    // A deletion ends the connections of its credential, so this client's own comes last.
    let own = cluster.scram_mechanism().map(|one| one as i8);
    let mut mechanisms = mechanisms.to_vec();
    mechanisms.sort_by_key(|one| Some(*one) == own);
    for mechanism in mechanisms {
        let gone = ScramCredentialDeletion::default()
            .with_name(str_bytes(name))
            .with_mechanism(mechanism);
        alter(
            cluster,
            AlterUserScramCredentialsRequest::default().with_deletions(vec![gone]),
        )?;
    }
    Ok(())
}
