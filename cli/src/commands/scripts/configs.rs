//! `kafka-configs`, for topics, groups and brokers.

use std::path::PathBuf;

use clap::{ArgGroup, Args};
use ottla_client::cluster::Cluster;
use ottla_client::configuration::{Changed, Resource, change};
use ottla_client::values::key_value;

use super::{AdminConnect, topics_like, unsupported};
use crate::arguments::properties;
use crate::commands::configure::entries;
use crate::fault::{Exit, Fault, Outcome};
use crate::output::put;
use crate::tips;

/// The names of the config sources, indexed by their protocol values.
const SOURCES: [&str; 9] = [
    "UNKNOWN",
    "DYNAMIC_TOPIC_CONFIG",
    "DYNAMIC_BROKER_CONFIG",
    "DYNAMIC_DEFAULT_BROKER_CONFIG",
    "STATIC_BROKER_CONFIG",
    "DEFAULT_CONFIG",
    "DYNAMIC_BROKER_LOGGER_CONFIG",
    "DYNAMIC_CLIENT_METRICS_CONFIG",
    "DYNAMIC_GROUP_CONFIG",
];

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("action").required(true)))]
#[command(group(ArgGroup::new("entity").required(true)))]
#[command(group(ArgGroup::new("name")))]
#[command(group(ArgGroup::new("changes").multiple(true).conflicts_with("describe")))]
pub(super) struct ConfigsArgs {
    #[command(flatten)]
    connect: AdminConnect,
    /// Show the keys that are set
    #[arg(long, group = "action")]
    describe: bool,
    /// Set and delete keys
    #[arg(long, group = "action", requires_all = ["name", "changes"])]
    alter: bool,
    /// Show every key
    #[arg(long)]
    all: bool,
    /// The entity type: topics, groups or brokers
    #[arg(long, group = "entity")]
    entity_type: Option<String>,
    /// Name of the topic or group, or id of the broker
    #[arg(long, group = "name")]
    entity_name: Option<String>,
    /// The cluster-wide default for brokers
    #[arg(long, group = "name")]
    entity_default: bool,
    /// Short for --entity-type topics --entity-name TOPIC
    #[arg(long, groups = ["entity", "name"])]
    topic: Option<String>,
    /// Short for --entity-type groups --entity-name GROUP
    #[arg(long, groups = ["entity", "name"])]
    group: Option<String>,
    /// Short for --entity-type brokers --entity-name BROKER
    #[arg(long, groups = ["entity", "name"])]
    broker: Option<String>,
    /// Short for --entity-type brokers --entity-default
    #[arg(long, groups = ["entity", "name"])]
    broker_defaults: bool,
    /// Keys to set: a=1,b=[x,y]
    #[arg(long, group = "changes")]
    add_config: Option<String>,
    /// A properties file with keys to set
    #[arg(long, value_name = "FILE", group = "changes")]
    add_config_file: Option<PathBuf>,
    /// Keys to reset to their defaults, separated by commas
    #[arg(long, value_delimiter = ',', group = "changes")]
    delete_config: Vec<String>,
}

pub(super) fn run(args: &ConfigsArgs) -> Outcome {
    let entity_type = match args.entity_type.as_deref() {
        None if args.topic.is_some() => "topics",
        None if args.group.is_some() => "groups",
        None => "brokers",
        Some(named @ ("topics" | "groups")) if args.entity_default => {
            return Err(unsupported(&format!("--entity-default for {named}")));
        }
        Some(named @ ("topics" | "groups" | "brokers")) => named,
        Some(other) => return Err(unsupported(&format!("--entity-type {other}"))),
    };
    let name = [&args.entity_name, &args.topic, &args.group, &args.broker]
        .into_iter()
        .flatten()
        .next();
    let changed = changed(args)?;
    let (mut cluster, brokers) = args.connect.open()?;
    let cluster = &mut cluster;
    let topics = match (entity_type, name) {
        ("topics", None) => topics_like(cluster, ".*", true)?,
        _ => Vec::new(),
    };
    let groups = match (entity_type, name) {
        ("groups", None) => cluster.list_groups(&[], &[])?,
        _ => Vec::new(),
    };
    let resources = match (entity_type, name) {
        ("groups", Some(name)) => vec![Resource::Group(name)],
        ("groups", None) => groups.iter().map(|it| Resource::Group(&it.group)).collect(),
        ("topics", Some(name)) => vec![Resource::Topic(name)],
        ("topics", None) => topics
            .iter()
            .map(|(name, _)| Resource::Topic(name))
            .collect(),
        (_, Some(id)) => {
            let id = id
                .parse()
                .map_err(|_| Fault::usage(format!("\"{id}\" is not a broker id")))?;
            if !cluster.is_out_of_reach(id) {
                cluster.existing_broker(id)?;
            }
            vec![Resource::Broker(id)]
        }
        _ if args.entity_default || args.broker_defaults => vec![Resource::Cluster],
        _ => brokers
            .into_iter()
            .map(Resource::Broker)
            .chain([Resource::Cluster])
            .collect(),
    };
    for resource in &resources {
        if args.describe {
            put(&described(cluster, resource, args.all)?);
        } else {
            if let Resource::Topic(topic) = resource {
                ottla_admin::own_topics::check_config(topic, &changed)?;
            }
            change(resource, &changed, false, cluster)?;
            let default = if matches!(resource, Resource::Cluster) {
                "default "
            } else {
                ""
            };
            put(&format!(
                "Completed updating {default}config for {}.\n",
                resource_name(resource)
            ));
        }
    }
    Ok(())
}

fn resource_name(resource: &Resource<'_>) -> String {
    match resource {
        Resource::Topic(name) => format!("topic {name}"),
        Resource::Group(name) => format!("group {name}"),
        Resource::Broker(id) => format!("broker {id}"),
        Resource::Cluster => "brokers in the cluster".to_owned(),
    }
}

fn changed(args: &ConfigsArgs) -> Outcome<Changed> {
    let file = args.add_config_file.as_deref();
    let mut set = properties(file, &[], "", &[], tips::use_file)?;
    let mut is_in_list = false;
    let is_between_pairs = |letter| {
        is_in_list = letter == '[' || is_in_list && letter != ']';
        letter == ',' && !is_in_list
    };
    for pair in args
        .add_config
        .as_deref()
        .unwrap_or_default()
        .split_terminator(is_between_pairs)
    {
        let (key, value) = key_value(pair)?;
        set.insert(key, value.trim().trim_matches(['[', ']']).to_owned());
    }
    let deleted = args
        .delete_config
        .iter()
        .map(|key| (key.trim().to_owned(), None));
    Ok(deleted
        .chain(set.into_iter().map(|(key, value)| (key, Some(value))))
        .collect())
}

fn described(cluster: &mut Cluster, resource: &Resource<'_>, all: bool) -> Outcome<String> {
    let mut entries = match (entries(resource, cluster), resource) {
        (Err(fault), Resource::Topic(name)) if fault.exit == Exit::NotFound && !all => {
            return Ok(format!(
                "The topic '{name}' doesn't exist and doesn't have dynamic config.\n"
            ));
        }
        (entries, _) => entries?,
    };
    entries.retain(|entry| all || entry.config_source == resource.own_source());
    entries.sort_by(|a, b| a.name.cmp(&b.name));
    let which = match resource {
        Resource::Cluster => "Default",
        _ if all => "All",
        _ => "Dynamic",
    };
    let mut text = format!("{which} configs for {} are:\n", resource_name(resource));
    for entry in entries {
        let synonyms = entry.synonyms.iter().map(|one| {
            let source = SOURCES.get(one.source as usize).unwrap_or(&SOURCES[0]);
            format!(
                "{source}:{}={}",
                one.name,
                one.value.as_deref().unwrap_or("null")
            )
        });
        let value = entry.value.as_deref().unwrap_or("null");
        let synonyms = Vec::from_iter(synonyms).join(", ");
        text.push_str(&format!(
            "  {}={value} sensitive={} synonyms={{{synonyms}}}\n",
            entry.name, entry.is_sensitive
        ));
    }
    Ok(text)
}
