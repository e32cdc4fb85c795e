//! DescribeUserScramCredentials and AlterUserScramCredentials. Clients salt the passwords
//! themselves. Only a credential's mechanism and iteration count are returned, except to a backup,
//! which also gets the stored keys.

use std::collections::BTreeMap;

use ottla_controller::command::SecurityChange;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::alter_user_scram_credentials_request::ScramCredentialUpsertion;
use ottla_protocol::messages::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse,
    DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse,
    alter_user_scram_credentials_response as altered,
    describe_user_scram_credentials_response as described,
};
use ottla_protocol::private_tags::KEYS_TAG;
use ottla_security::credential::{ITERATIONS, ScramCredential, ScramMechanism};

use super::change::{storable, submit};
use crate::broker::Cluster;
use crate::errors::Failure;
use crate::handlers::wire::{code_and_message, text};
use crate::request::context::RequestContext;
use crate::request::reply::Reply;

/// The salt's size is limited because the salt is sent to any client that claims the user's name.
const SALT_BYTES_MAX: usize = 1024;

/// Collects one result per user. A user that is listed twice gets an error, unless its first entry
/// has one already.
fn by_user<'a, T>(
    all: impl Iterator<Item = (&'a str, Result<T, Failure>)>,
    repeated: impl Fn(&str) -> String,
) -> BTreeMap<&'a str, Result<T, Failure>> {
    let twice = |user| Failure::new(ErrorCode::DUPLICATE_RESOURCE, repeated(user));
    let mut users = BTreeMap::new();
    for (user, result) in all {
        users
            .entry(user)
            .and_modify(|first: &mut Result<T, Failure>| {
                if first.is_ok() {
                    *first = Err(twice(user));
                }
            })
            .or_insert(result);
    }
    users
}

/// Whether the client may read stored keys. With an authorizer, the guard has already checked this.
/// Without one, any client can obtain a delegation token for a super user or act on behalf of one,
/// so only a super user's own login qualifies.
fn may_read_keys(ctx: &RequestContext<'_>) -> bool {
    let rights = &ctx.broker.config.rights;
    let who = ctx.client.identity();
    rights.has_authorizer || (!who.by_token && rights.policy.super_users.contains(&who.principal))
}

pub fn describe(
    cluster: Cluster<'_>,
    ctx: &RequestContext<'_>,
    request: DescribeUserScramCredentialsRequest,
) -> Reply<DescribeUserScramCredentialsResponse> {
    let includes_keys = request.unknown_tagged_fields.contains_key(&KEYS_TAG) && may_read_keys(ctx);
    let image = cluster.metadata.image();
    let known = &image.credentials.scram;
    let mut names = Vec::from_iter(request.users.iter().flatten().map(|user| &*user.name));
    if names.is_empty() {
        names.extend(known.keys().map(|name| &**name));
    }
    let find = |name: &str| {
        known.get(name).ok_or_else(|| {
            let message =
                format!("Attempt to describe a user credential that does not exist: {name}");
            Failure::new(ErrorCode::RESOURCE_NOT_FOUND, message)
        })
    };
    let repeated = "Cannot describe SCRAM credentials for the same user twice in a single request";
    let users = by_user(names.into_iter().map(|name| (name, Ok(name))), |user| {
        format!("{repeated}: {user}")
    });
    let results = users.into_iter().map(|(user, name)| {
        let found = name.and_then(find);
        let mut result = described::DescribeUserScramCredentialsResult::default();
        (result.error_code, result.error_message) = code_and_message(&found);
        let infos = found.into_iter().flatten().map(|(mechanism, credential)| {
            let mut info = described::CredentialInfo::default();
            if includes_keys {
                info = info.with_unknown_tagged_field(KEYS_TAG, credential.keys().into());
            }
            info.with_mechanism(*mechanism as i8)
                .with_iterations(credential.iterations.cast_signed())
        });
        result
            .with_user(text(user))
            .with_credential_infos(infos.collect())
    });
    let response = DescribeUserScramCredentialsResponse::default().with_error_message(None);
    Reply::Now(response.with_results(results.collect()))
}

pub fn alter(
    _cluster: Cluster<'_>,
    ctx: &RequestContext<'_>,
    request: AlterUserScramCredentialsRequest,
) -> Reply<AlterUserScramCredentialsResponse> {
    let deletions = request
        .deletions
        .iter()
        .map(|one| (&*one.name, change(&one.name, one.mechanism, None)));
    let upsertions = request
        .upsertions
        .iter()
        .map(|one| (&*one.name, change(&one.name, one.mechanism, Some(one))));
    let repeated = "A user credential cannot be altered twice in the same request";
    let changes = by_user(deletions.chain(upsertions), |_| repeated.to_owned());
    let users = Vec::from_iter(changes.keys().map(text));
    submit(ctx, changes.into_values()).map(|outcomes| {
        let results = users.into_iter().zip(outcomes).map(|(user, outcome)| {
            let mut result = altered::AlterUserScramCredentialsResult::default();
            (result.error_code, result.error_message) = code_and_message(&outcome);
            result.with_user(user)
        });
        AlterUserScramCredentialsResponse::default().with_results(results.collect())
    })
}

fn unacceptable(message: impl Into<String>) -> Failure {
    Failure::new(ErrorCode::UNACCEPTABLE_CREDENTIAL, message)
}

fn change(
    user: &str,
    mechanism: i8,
    given: Option<&ScramCredentialUpsertion>,
) -> Result<SecurityChange, Failure> {
    if user.is_empty() {
        return Err(unacceptable("Username must not be empty"));
    }
    let mechanism = ScramMechanism::from_code(mechanism).ok_or_else(|| {
        let message = "Unknown SCRAM mechanism";
        Failure::new(ErrorCode::UNSUPPORTED_SASL_MECHANISM, message)
    })?;
    Ok(SecurityChange::Scram {
        user: storable(user)?.into(),
        mechanism,
        credential: given.map(|one| credential(mechanism, one)).transpose()?,
    })
}

fn credential(
    mechanism: ScramMechanism,
    given: &ScramCredentialUpsertion,
) -> Result<ScramCredential, Failure> {
    let salt = &given.salt;
    let salted = &given.salted_password;
    let keys = given.unknown_tagged_fields.get(&KEYS_TAG);
    // When stored keys are sent, the iteration count is negated, so that brokers that do not know
    // the tag reject the request.
    let iterations = match keys {
        Some(_) => given.iterations.wrapping_neg().cast_unsigned(),
        None => given.iterations.cast_unsigned(),
    };
    if !ITERATIONS.contains(&iterations) {
        let is_low = iterations < *ITERATIONS.start();
        return Err(unacceptable(if is_low {
            "Too few iterations"
        } else {
            "Too many iterations"
        }));
    }
    if let Some(keys) = keys {
        return ScramCredential::from_keys(mechanism, keys, iterations)
            .filter(|stored| (1..=SALT_BYTES_MAX).contains(&stored.salt.len()))
            .ok_or_else(|| {
                unacceptable("a stored credential must consist of two keys and a salt")
            });
    }
    // An empty salted password would let any client log in.
    if salted.is_empty() || !(1..=SALT_BYTES_MAX).contains(&salt.len()) {
        return Err(unacceptable(format!(
            "a credential must have a salted password, and a salt of 1 to {SALT_BYTES_MAX} bytes"
        )));
    }
    Ok(ScramCredential::from_salted(
        mechanism, salted, salt, iterations,
    ))
}
