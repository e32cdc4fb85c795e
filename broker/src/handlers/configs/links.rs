//! Cluster links as a resource type of the config APIs; see [`ottla_protocol::link`].

use ottla_config::alter::Operation;
use ottla_controller::MetadataImage;
use ottla_controller::command::{ConfigAlteration, ConfigChange, ConfigOp};
use ottla_controller::version::Level;
use ottla_protocol::link::{CLIENT_PREFIX, FROM, LOSSES, REPORT};
use ottla_protocol::messages::describe_configs_response::DescribeConfigsResourceResult as Row;
use ottla_protocol::messages::incremental_alter_configs_request::AlterableConfig;
use ottla_protocol::topic_name;

use crate::broker::Configs;
use crate::errors::Failure;
use crate::handlers::wire::{owned, text};
use crate::services::links;

/// Returns the config entries of a cluster link, or the names of all links if `name` is empty. A
/// deleted link has no keys, but its status report lists the mirror topics that it left behind.
pub(super) fn rows(configs: &Configs<'_>, image: &MetadataImage, name: &str) -> Vec<Row> {
    let row = |key: &str, value: &str| {
        let row = Row::default().with_name(text(key));
        row.with_value(Some(text(value)))
    };
    if name.is_empty() {
        return links::names(image).map(|name| row(name, "")).collect();
    }
    let public = links::keys(image, name)
        .into_iter()
        .flatten()
        .filter(|(key, _)| !key.starts_with(CLIENT_PREFIX));
    let report = configs.links.map(|runner| runner.report(name));
    let report = report.iter().flatten().map(|line| row(REPORT, line));
    public
        .map(|(key, value)| row(key, value))
        .chain(report)
        .collect()
}

pub(super) fn create_or_delete(
    image: &MetadataImage,
    name: &str,
    wanted: &[(&str, Option<&str>)],
) -> Result<ConfigAlteration, Failure> {
    if topic_name::validate(name).is_err() {
        return refused("a link name may contain only letters, digits, '.', '_' and '-'");
    }
    if !wanted.is_empty() && links::keys(image, name).is_some() {
        return refused("a link with this name already exists");
    }
    let pairs = wanted
        .iter()
        .filter_map(|(key, value)| Some((owned(key), owned((*value)?))));
    Ok(ConfigAlteration {
        resource: links::resource(name),
        change: ConfigChange::Replace(pairs.collect()),
    })
}

pub(super) fn change(
    image: &MetadataImage,
    name: &str,
    changes: &[AlterableConfig],
) -> Result<ConfigAlteration, Failure> {
    if name != LOSSES && links::keys(image, name).is_none() {
        return refused("no link with this name exists");
    }
    // Changing the address or disabling TLS could disclose the stored password to a third party.
    // From this level on, the controller removes the old client properties when the address is set.
    let may_reconnect = name != LOSSES
        && Level::of(image) >= Level::MOVES
        && changes.iter().any(|change| {
            let is_set = Operation::from_code(change.config_operation) == Some(Operation::Set);
            is_set && &*change.name == FROM
        });
    let ops = changes.iter().map(|change| {
        if !may_reconnect && (&*change.name == FROM || change.name.starts_with(CLIENT_PREFIX)) {
            return refused(
                "the connection settings of a link can only be replaced as a whole, from feature \
                 level 3 on; use `ottla link alter`",
            );
        }
        let op = match (Operation::from_code(change.config_operation), &change.value) {
            (Some(Operation::Set), Some(value)) => ConfigOp::Set(owned(value)),
            (Some(Operation::Delete), _) => ConfigOp::Delete,
            _ => {
                return refused(
                    "only SET (with a value) and DELETE are supported for link configs",
                );
            }
        };
        Ok((owned(&change.name), op))
    });
    Ok(ConfigAlteration {
        resource: links::resource(name),
        change: ConfigChange::Incremental(ops.collect::<Result<_, _>>()?),
    })
}

fn refused<T>(why: &str) -> Result<T, Failure> {
    Err(Failure::invalid_request(why))
}
