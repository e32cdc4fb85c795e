//! `ottla quota`: manages the per-broker quotas of users, client ids and IP addresses.

use clap::{Args, Subcommand};
use ottla_client::cluster::Cluster;
use ottla_client::quotas::{self, Quota, all};
use ottla_security::quota::{ENTITY_TYPES, Entity, Part, QuotaError};
use serde_json::{Value, json};

use crate::arguments::ClientArgs;
use crate::fault::{Exit, Fault, Outcome};
use crate::output::{Table, notice};

#[derive(Debug, Subcommand)]
pub(crate) enum QuotaCommand {
    /// List all quotas
    #[command(visible_alias = "ls")]
    List,
    /// Set quotas; each broker enforces them separately
    Set {
        /// producer_byte_rate, consumer_byte_rate, request_percentage or controller_mutation_rate;
        /// for IP addresses, connection_creation_rate
        #[arg(required = true, value_name = "KEY=VALUE")]
        quotas: Vec<String>,
        #[command(flatten)]
        whose: EntityArgs,
    },
    /// Delete quotas
    Delete {
        /// The quota keys to delete [default: all]
        #[arg(value_name = "KEY")]
        keys: Vec<String>,
        #[command(flatten)]
        whose: EntityArgs,
    },
}

#[derive(Debug, Args)]
#[group(required = true)]
pub(crate) struct EntityArgs {
    /// The quotas of this user
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// The quotas of this client id
    #[arg(long, value_name = "ID")]
    client_id: Option<String>,
    /// The quotas of this IP address
    #[arg(long, value_name = "ADDRESS")]
    ip: Option<String>,
    /// The default quotas, for each entity of this type that has none of its own
    #[arg(long, value_name = "TYPE", value_parser = ENTITY_TYPES, value_delimiter = ',')]
    each: Vec<String>,
}

impl EntityArgs {
    fn entity(&self) -> Outcome<Entity> {
        let names = [&self.user, &self.client_id, &self.ip].map(Option::as_deref);
        let named = ENTITY_TYPES
            .into_iter()
            .zip(names)
            .filter(|(_, name)| name.is_some());
        let defaults = self.each.iter().map(|entity_type| (&**entity_type, None));
        Entity::parse(named.chain(defaults)).map_err(|error| wrong(&error))
    }
}

fn wrong(error: &QuotaError) -> Fault {
    Fault::usage(error.to_string())
}

pub(crate) fn run(command: &QuotaCommand, client: &ClientArgs) -> Outcome {
    match command {
        QuotaCommand::List => list(client),
        QuotaCommand::Set { quotas, whose } => set(&whose.entity()?, quotas, client),
        QuotaCommand::Delete { keys, whose } => delete(&whose.entity()?, keys, client),
    }
}

fn list(client: &ClientArgs) -> Outcome {
    let quotas = all(&mut client.connect()?)?;
    let mut table = Table::new(&["user", "client_id", "ip", "key", "value"]);
    for Quota { entity, key, value } in &quotas {
        let [user, client_id, ip] =
            [&entity.user, &entity.client_id, &entity.ip].map(|part| match part {
                Part::Absent => Value::Null,
                Part::Default => json!("<default>"),
                Part::Named(name) => json!(name),
            });
        let whole = *value as u64;
        let value = if whole as f64 == *value {
            json!(whole)
        } else {
            json!(value)
        };
        table.row(vec![user, client_id, ip, json!(key), value]);
    }
    let if_empty = "no quotas; `ottla quota set --help` shows how to set one";
    table.print_or(client.output, if_empty);
    Ok(())
}

fn alter(cluster: &mut Cluster, entity: &Entity, quotas: &[Quota], remove: bool) -> Outcome {
    quotas::alter(cluster, entity, quotas, remove)?;
    let keys = Vec::from_iter(quotas.iter().map(|one| &*one.key)).join(", ");
    notice!("{} {keys}", if remove { "deleted" } else { "set" });
    Ok(())
}

fn set(entity: &Entity, typed: &[String], client: &ClientArgs) -> Outcome {
    let mut quotas = Vec::new();
    for pair in typed {
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        let value = value.parse().unwrap_or(f64::NAN);
        entity
            .kind(key)
            .and_then(|kind| kind.rate(value))
            .map_err(|error| wrong(&error))?;
        quotas.push(Quota {
            entity: entity.clone(),
            key: key.to_owned(),
            value,
        });
    }
    alter(&mut client.connect()?, entity, &quotas, false)
}

fn delete(entity: &Entity, keys: &[String], client: &ClientArgs) -> Outcome {
    for key in keys {
        entity.kind(key).map_err(|error| wrong(&error))?;
    }
    let mut cluster = client.connect()?;
    let mut quotas = all(&mut cluster)?;
    quotas.retain(|one| one.entity == *entity && (keys.is_empty() || keys.contains(&one.key)));
    if quotas.is_empty() {
        return Err(
            Fault::new("E1821", Exit::NotFound, "there is no such quota")
                .hint("`ottla quota list` shows all quotas"),
        );
    }
    alter(&mut cluster, entity, &quotas, true)
}
