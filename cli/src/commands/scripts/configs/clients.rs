//! `kafka-configs`, for the quotas of users, clients and addresses, and for SCRAM credentials.

use ottla_admin::users::upsertion;
use ottla_client::cluster::{Cluster, str_bytes};
use ottla_client::configuration::Changed;
use ottla_client::quotas::{self, Quota};
use ottla_client::users;
use ottla_protocol::messages::AlterUserScramCredentialsRequest;
use ottla_protocol::messages::alter_user_scram_credentials_request::ScramCredentialDeletion;
use ottla_security::Secret;
use ottla_security::credential::{ITERATIONS, ScramMechanism};
use ottla_security::quota::{ENTITY_TYPES, Entity, Part};

use super::Selected;
use crate::fault::{Fault, Outcome};
use crate::output::put;

/// The script's names of the entity types, in the order of [`ENTITY_TYPES`].
pub(super) const TYPES: [&str; 3] = ["users", "clients", "ips"];

/// Returns the entity. A type without a name gets the default, which only `describe` allows.
fn entity(selected: &[Selected<'_>]) -> Outcome<Entity> {
    let pairs = selected.iter().map(|one| {
        let at = TYPES.iter().position(|name| *name == one.entity_type);
        let entity_type = at.map_or(one.entity_type, |at| ENTITY_TYPES[at]);
        (entity_type, one.name.filter(|name| !name.is_empty()))
    });
    Entity::parse(pairs).map_err(|error| Fault::usage(error.to_string()))
}

pub(super) fn describe(cluster: &mut Cluster, selected: &[Selected<'_>]) -> Outcome {
    let asked = entity(selected)?;
    let is_any = |entity_type| {
        selected
            .iter()
            .any(|it| it.entity_type == entity_type && it.name.is_none())
    };
    let fits = |entity_type, asked: &Part, found: &Part| match is_any(entity_type) {
        true => *found != Part::Absent,
        false => found == asked,
    };
    let mut found = quotas::all(cluster)?;
    found.retain(|Quota { entity, .. }| {
        fits("users", &asked.user, &entity.user)
            && fits("clients", &asked.client_id, &entity.client_id)
            && fits("ips", &asked.ip, &entity.ip)
    });
    for same in found.chunk_by(|a, b| a.entity == b.entity) {
        let names = same[0].entity.pairs().map(|(entity_type, name)| {
            let entity_type = if entity_type == "user" {
                "user-principal"
            } else {
                entity_type
            };
            match name {
                Some(name) => format!("{entity_type} '{name}'"),
                None => format!("the default {entity_type}"),
            }
        });
        let values = same
            .iter()
            .map(|one| format!("{}={}", one.key, as_in_java(one.value)));
        put(&format!(
            "Quota configs for {} are {}\n",
            listed(names),
            listed(values)
        ));
    }
    let [
        Selected {
            entity_type: "users",
            name,
        },
    ] = selected
    else {
        return Ok(());
    };
    if *name == Some("") {
        return Ok(());
    }
    let mut credentials = users::credentials(cluster)?;
    credentials.retain(|(user, _)| name.is_none_or(|name| name == user));
    for same in credentials.chunk_by(|a, b| a.0 == b.0) {
        let infos = same.iter().map(|(_, info)| {
            let mechanism = ScramMechanism::from_code(info.mechanism);
            let mechanism = mechanism.map_or("UNKNOWN", ScramMechanism::name);
            format!("{mechanism}=iterations={}", info.iterations)
        });
        let (user, infos) = (&same[0].0, listed(infos));
        put(&format!(
            "SCRAM credential configs for user-principal '{user}' are {infos}\n"
        ));
    }
    Ok(())
}

fn listed(items: impl Iterator<Item = String>) -> String {
    Vec::from_iter(items).join(", ")
}

/// Formats a positive number as Java's `Double.toString` does.
fn as_in_java(value: f64) -> String {
    if (1e-3..1e7).contains(&value) {
        return format!("{value:?}");
    }
    match format!("{value:E}") {
        text if text.contains('.') => text,
        text => text.replace('E', ".0E"),
    }
}

pub(super) fn alter(
    cluster: &mut Cluster,
    selected: &[Selected<'_>],
    changed: &Changed,
) -> Outcome {
    let entity = entity(selected)?;
    let is_scram = |key: &String| mechanism(key).is_some();
    match (
        &entity.user,
        changed.keys().filter(|key| is_scram(key)).count(),
    ) {
        (_, 0) => alter_quotas(cluster, &entity, changed)?,
        (Part::Named(user), count) if count == changed.len() && selected.len() == 1 => {
            alter_credentials(cluster, user, changed)?;
        }
        _ => {
            let what = "SCRAM credentials are changed for one named user, and without other keys";
            return Err(Fault::usage(what));
        }
    }
    let Selected { entity_type, name } = selected[0];
    put(&match name.unwrap_or_default() {
        "" => format!("Completed updating default config for {entity_type} in the cluster.\n"),
        name => format!(
            "Completed updating config for {} {name}.\n",
            entity_type.trim_end_matches('s')
        ),
    });
    Ok(())
}

fn alter_quotas(cluster: &mut Cluster, entity: &Entity, changed: &Changed) -> Outcome {
    let mut values = Vec::new();
    for (key, text) in changed {
        entity
            .kind(key)
            .map_err(|error| Fault::usage(error.to_string()))?;
        let value = text.as_deref().map(str::parse::<f64>).transpose();
        let value =
            value.map_err(|_| Fault::usage(format!("the value of {key} must be a number")))?;
        values.push((key.as_str(), value));
    }
    if values.iter().any(|(_, value)| value.is_none()) {
        let stored = quotas::all(cluster)?;
        let is_set = |key| {
            stored
                .iter()
                .any(|one| one.entity == *entity && one.key == key)
        };
        if let Some((key, _)) = values
            .iter()
            .find(|(key, value)| value.is_none() && !is_set(*key))
        {
            return Err(Fault::usage(format!("Invalid config(s): {key}")).why("it is not set"));
        }
    }
    Ok(quotas::change(cluster, entity, values)?)
}

fn mechanism(key: &str) -> Option<ScramMechanism> {
    ScramMechanism::ALL
        .into_iter()
        .find(|one| one.name() == key)
}

/// The protocol allows one change of a user in a request, so Kafka's script fails for two
/// mechanisms. Kafka's manual has long shown that command, so each gets a request here.
fn alter_credentials(cluster: &mut Cluster, user: &str, changed: &Changed) -> Outcome {
    let mut requests = Vec::new();
    for (mechanism, value) in changed
        .iter()
        .filter_map(|(key, it)| Some((mechanism(key)?, it)))
    {
        let request = AlterUserScramCredentialsRequest::default();
        requests.push(match value {
            Some(value) => {
                let (iterations, password) = credential(mechanism, value)?;
                request.with_upsertions(vec![upsertion(user, mechanism, &password, iterations)])
            }
            None => {
                let deletion = ScramCredentialDeletion::default().with_name(str_bytes(user));
                request.with_deletions(vec![deletion.with_mechanism(mechanism as i8)])
            }
        });
    }
    for request in requests {
        users::alter(cluster, request)?;
    }
    Ok(())
}

/// Parses `iterations=N,password=P`. An error never quotes the value.
fn credential(mechanism: ScramMechanism, value: &str) -> Outcome<(u32, Secret)> {
    let name = mechanism.name();
    let (min, max) = ITERATIONS.into_inner();
    let counted = value
        .strip_prefix("iterations=")
        .and_then(|rest| rest.split_once(','));
    let (iterations, rest) = match counted {
        Some(("-1", rest)) => (Some(min), rest),
        Some((count, rest)) => (count.parse().ok(), rest),
        None => (Some(min), value),
    };
    let iterations = iterations
        .filter(|count| ITERATIONS.contains(count))
        .ok_or_else(|| {
            Fault::usage(format!(
                "the iterations of {name} must be between {min} and {max}"
            ))
        })?;
    let password = rest
        .strip_prefix("password=")
        .filter(|it| !it.is_empty())
        .ok_or_else(|| {
            Fault::usage(format!("the value of {name} is invalid")).hint(format!(
                "write it as '{name}=[iterations=8192,password=secret]'"
            ))
        })?;
    Ok((iterations, Secret::new(password)))
}
