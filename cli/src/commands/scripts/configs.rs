//! `kafka-configs`: its arguments, and the configuration of topics, groups and brokers.

mod clients;

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{ArgAction, ArgGroup, Args};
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
#[command(group(ArgGroup::new("entity").required(true).multiple(true)))]
#[command(group(ArgGroup::new("name").multiple(true)))]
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
    /// The entity type: topics, groups, brokers, users, clients or ips; users and clients can be
    /// combined
    #[arg(long, group = "entity")]
    entity_type: Vec<String>,
    /// The name, id or address of the entity, once for each type
    #[arg(long, group = "name")]
    entity_name: Vec<String>,
    /// The default for all brokers, users, clients or ips, instead of a name
    #[arg(long, group = "name", action = ArgAction::Count)]
    entity_default: u8,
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
    /// Short for --entity-type users --entity-name USER
    #[arg(long, groups = ["entity", "name"])]
    user: Option<String>,
    /// Short for --entity-type users --entity-default
    #[arg(long, groups = ["entity", "name"])]
    user_defaults: bool,
    /// Short for --entity-type clients --entity-name CLIENT
    #[arg(long, groups = ["entity", "name"])]
    client: Option<String>,
    /// Short for --entity-type clients --entity-default
    #[arg(long, groups = ["entity", "name"])]
    client_defaults: bool,
    /// Short for --entity-type ips --entity-name IP
    #[arg(long, groups = ["entity", "name"])]
    ip: Option<String>,
    /// Short for --entity-type ips --entity-default
    #[arg(long, groups = ["entity", "name"])]
    ip_defaults: bool,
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

/// One entity type of a command.
#[derive(Clone, Copy)]
struct Selected<'a> {
    entity_type: &'a str,
    /// The empty name is the default entity, and `None` is every entity.
    name: Option<&'a str>,
}

/// Pairs the entity types with their names. `words` is the command line, because the order of
/// `--entity-name` and `--entity-default` matters.
fn selected<'a>(args: &'a ConfigsArgs, words: &[OsString]) -> Outcome<Vec<Selected<'a>>> {
    let mut given = args.entity_name.iter().map(String::as_str);
    let mut names = words
        .iter()
        .filter_map(|word| match word.to_str()?.split('=').next()? {
            "--entity-default" => Some(""),
            "--entity-name" => given.next(),
            _ => None,
        });
    let long = args.entity_type.iter().map(|entity_type| Selected {
        entity_type,
        name: names.next(),
    });
    let mut all = Vec::from_iter(long);
    let short = [
        ("topics", &args.topic, false),
        ("groups", &args.group, false),
        ("brokers", &args.broker, args.broker_defaults),
        ("clients", &args.client, args.client_defaults),
        ("users", &args.user, args.user_defaults),
        ("ips", &args.ip, args.ip_defaults),
    ];
    for (entity_type, name, is_default) in short {
        let names = name.as_deref().into_iter().chain(is_default.then_some(""));
        all.extend(names.map(|name| Selected {
            entity_type,
            name: Some(name),
        }));
    }
    let mut all_names = args
        .entity_name
        .iter()
        .chain(short.iter().flat_map(|one| one.1));
    let is_of_clients = |one: &Selected<'_>| clients::TYPES.contains(&one.entity_type);
    let what = if all_names.any(String::is_empty) {
        "a name must not be empty; --entity-default selects the default"
    } else if args.entity_name.len() + usize::from(args.entity_default) > args.entity_type.len() {
        "each --entity-name and --entity-default needs an --entity-type"
    } else if args.alter && all.iter().any(|one| one.name.is_none()) {
        "--alter needs --entity-name or --entity-default for each --entity-type"
    } else if all.len() > 1 && !all.iter().all(is_of_clients) {
        "only the entity types users and clients can be combined"
    } else {
        return Ok(all);
    };
    Err(Fault::usage(what))
}

pub(super) fn run(args: &ConfigsArgs, words: &[OsString]) -> Outcome {
    let selected = selected(args, words)?;
    let Selected { entity_type, name } = selected[0];
    let is_of_clients = clients::TYPES.contains(&entity_type);
    match entity_type {
        "topics" | "groups" if name == Some("") => {
            return Err(unsupported(&format!("--entity-default for {entity_type}")));
        }
        "topics" | "groups" | "brokers" => {}
        _ if is_of_clients => {}
        other => return Err(unsupported(&format!("--entity-type {other}"))),
    }
    let changed = changed(args)?;
    let (mut cluster, brokers) = args.connect.open()?;
    let cluster = &mut cluster;
    if is_of_clients {
        return match args.describe {
            true => clients::describe(cluster, &selected),
            false => clients::alter(cluster, &selected, &changed),
        };
    }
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
        (_, Some("")) => vec![Resource::Cluster],
        (_, Some(id)) => {
            let id = id
                .parse()
                .map_err(|_| Fault::usage(format!("\"{id}\" is not a broker id")))?;
            if !cluster.is_out_of_reach(id) {
                cluster.existing_broker(id)?;
            }
            vec![Resource::Broker(id)]
        }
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
