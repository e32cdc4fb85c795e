//! Stand-ins for Kafka's scripts: their flags, and on standard output their text, so that health
//! checks and start scripts go on working without a JVM. Each is reached by a link of its name, or
//! as `ottla kafka-topics`.
//!
//! They have a grammar of their own, without `ottla`'s global options and profiles. A failure is
//! told as by any other command, and its exit code is 1.

mod acls;
mod api_versions;
mod configs;
mod console_consumer;
mod console_producer;
mod groups;
mod offsets;
mod storage;
mod topics;

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use clap::error::{ContextKind, ErrorKind};
use clap::{Args, Command, CommandFactory, Parser};
use ottla_client::cluster::Cluster;
use ottla_client::retry::Backoff;
use ottla_client::values::key_value;

use super::server;
use crate::access::Properties;
use crate::arguments::{BOOTSTRAP, client_options, properties};
use crate::fault::{Exit, Fault, Outcome};
use crate::output::say;
use crate::tips;

/// Kafka's defaults of `request.timeout.ms` and `default.api.timeout.ms`.
const REQUEST_MS: u32 = 30_000;
const PATIENCE_MS: u32 = 60_000;

#[derive(Debug, Parser)]
#[command(
    multicall = true,
    version,
    propagate_version = true,
    disable_help_subcommand = true
)]
enum Script {
    /// Create, list, describe, grow and delete topics
    #[command(name = "kafka-topics")]
    Topics(topics::TopicsArgs),
    /// Show and change the configuration of topics and brokers
    #[command(name = "kafka-configs")]
    Configs(configs::ConfigsArgs),
    /// Add, remove and list ACLs
    #[command(name = "kafka-acls")]
    Acls(acls::AclsArgs),
    /// Write each line of standard input to a topic
    #[command(name = "kafka-console-producer")]
    Producer(console_producer::ProducerArgs),
    /// Print the records of topics
    #[command(name = "kafka-console-consumer")]
    Consumer(console_consumer::ConsumerArgs),
    /// Show and delete groups, move and delete their offsets
    #[command(name = "kafka-consumer-groups")]
    Groups(groups::GroupsArgs),
    /// Print an offset of each partition
    #[command(name = "kafka-get-offsets")]
    Offsets(offsets::OffsetsArgs),
    /// Print the requests that each broker serves
    #[command(name = "kafka-broker-api-versions")]
    ApiVersions(Connect),
    /// Run a broker, as `ottla server` does
    #[command(name = "kafka-server-start")]
    ServerStart(server::ServerArgs),
    /// Make up a cluster id, or give one and the first users to a new data directory
    #[command(name = "kafka-storage")]
    Storage(storage::StorageArgs),
}

#[derive(Debug, Args)]
struct Connect {
    /// Brokers to ask first, separated by commas
    #[arg(long, alias = "broker-list", value_name = "HOST:PORT")]
    bootstrap_server: String,
    /// A file of client properties
    #[arg(long, aliases = ["producer.config", "consumer.config"], value_name = "FILE")]
    command_config: Option<PathBuf>,
}

pub(crate) fn names() -> Vec<String> {
    Script::command()
        .get_subcommands()
        .map(|script| script.get_name().to_owned())
        .collect()
}

/// The script that a path stands for.
fn named(path: &OsStr) -> Option<String> {
    let name = Path::new(path)
        .file_name()?
        .to_str()?
        .trim_end_matches(".sh");
    <Script as clap::Subcommand>::has_subcommand(name).then(|| name.to_owned())
}

/// For the end of `ottla --help`.
pub(crate) fn overview() -> String {
    format!(
        "With the flags and the output of Kafka's scripts:\n  {}",
        names().join("\n  ")
    )
}

/// For shells to complete. `tree` is built first, so that its global options stay out of them.
pub(crate) fn added_to(mut tree: Command) -> Command {
    tree.build();
    let below = |script: &Command| {
        script
            .clone()
            .bin_name(format!("ottla {}", script.get_name()))
    };
    let tree = tree.propagate_version(false);
    tree.subcommands(Script::command().get_subcommands().map(below))
}

/// `None`: neither the program's name nor its first argument is that of a script.
pub(crate) fn run(mut words: Vec<OsString>) -> Option<Outcome> {
    let (at, name) = (0..2).find_map(|at| Some((at, named(words.get(at)?)?)))?;
    if at == 0 {
        tips::use_real_path();
    }
    words.splice(..=at, [name.into()]);
    let outcome = parse(&words).and_then(|script| match script {
        Script::Topics(args) => topics::run(&args),
        Script::Configs(args) => configs::run(&args),
        Script::Acls(args) => acls::run(&args),
        Script::Producer(args) => console_producer::run(&args),
        Script::Consumer(args) => console_consumer::run(&args),
        Script::Groups(args) => groups::run(&args),
        Script::Offsets(args) => offsets::run(&args),
        Script::ApiVersions(connect) => api_versions::run(&connect),
        Script::ServerStart(args) => server::run(&args),
        Script::Storage(args) => storage::run(&args),
    });
    Some(outcome.map_err(|fault| Fault {
        exit: Exit::Failed,
        ..fault
    }))
}

fn parse(words: &[OsString]) -> Outcome<Script> {
    Script::try_parse_from(words).map_err(|error| {
        match (error.kind(), error.get(ContextKind::InvalidArg)) {
            _ if !error.use_stderr() => error.exit(),
            (ErrorKind::UnknownArgument, Some(flag)) => {
                // clap names only the first letter of `-daemon`.
                let flag = flag.to_string();
                let mut typed = words.iter().filter_map(|word| word.to_str());
                not_served(
                    typed
                        .find(|word| flag.len() == 2 && word.starts_with(&flag))
                        .unwrap_or(&flag),
                )
            }
            _ => {
                let _closed_pipe = error.print();
                Fault::usage(error.kind().to_string()).told()
            }
        }
    })
}

fn not_served(what: &str) -> Fault {
    Fault::new("E1009", Exit::Usage, format!("{what} is not served"))
        .why("this is Ottla's stand-in for Kafka's script")
}

impl Connect {
    /// With those of `--command-property`, of which the script uses the keys `used`.
    fn properties(&self, pairs: &[String], used: &[&str]) -> Outcome<Properties> {
        let used = [&["request.timeout.ms", "default.api.timeout.ms"], used].concat();
        let mut all = properties(
            self.command_config.as_deref(),
            pairs,
            ("the property", &used),
        )?;
        all.insert(BOOTSTRAP.to_owned(), self.bootstrap_server.clone());
        Ok(all)
    }

    fn open(&self) -> Outcome<Cluster> {
        open(&self.properties(&[], &[])?, PATIENCE_MS)
    }
}

/// Start scripts rely on it that Kafka's tools wait for a broker that is not there yet.
fn open(properties: &Properties, patience_ms: u32) -> Outcome<Cluster> {
    let time = |key, default: u32| {
        value(properties, key, default).map(|ms| Duration::from_millis(ms.max(1).into()))
    };
    let options = client_options(properties, time("request.timeout.ms", REQUEST_MS)?)?;
    let mut backoff = Backoff::within(time("default.api.timeout.ms", patience_ms)?);
    let mut is_told = false;
    loop {
        match Cluster::connect(options.clone()) {
            Err(fault) if fault.is_unavailable() && !backoff.is_expired() => {
                if !std::mem::replace(&mut is_told, true) {
                    say(&format!("{}; trying again", fault.what));
                }
                backoff.wait();
            }
            outcome => return Ok(outcome?),
        }
    }
}

fn value<T: FromStr>(properties: &Properties, key: &str, default: T) -> Outcome<T> {
    let parse = |text: &String| {
        text.trim()
            .to_lowercase()
            .parse()
            .map_err(|_| not_served(&format!("{key}={text}")))
    };
    properties.get(key).map_or(Ok(default), parse)
}

/// How lines are read or printed: `defaults` with `pairs` above them. Other keys are refused.
fn line_properties(pairs: &[String], defaults: &[(&str, &str)]) -> Outcome<Properties> {
    let mut all: Properties = defaults
        .iter()
        .map(|(key, value)| ((*key).into(), (*value).into()))
        .collect();
    for pair in pairs {
        let (key, value) = key_value(pair)?;
        let known = || {
            format!(
                "what is served: {}",
                commas(defaults.iter().map(|(key, _)| key))
            )
        };
        *all.get_mut(&key)
            .ok_or_else(|| not_served(&key).hint(known()))? = value;
    }
    Ok(all)
}

/// The topics that a pattern of Kafka's scripts means, by name: a comma is "or".
fn topics_like(
    cluster: &mut Cluster,
    pattern: &str,
    with_internal: bool,
) -> Outcome<Vec<(String, bool)>> {
    let pattern = pattern.replace(',', "|").replace(' ', "");
    let mut found =
        super::topic::matching(cluster, &[pattern.trim_matches(['"', '\'']).to_owned()])?;
    found.retain(|(_, is_internal)| with_internal || !is_internal);
    found.sort();
    Ok(found)
}

fn commas(items: impl IntoIterator<Item = impl ToString>) -> String {
    Vec::from_iter(items.into_iter().map(|item| item.to_string())).join(",")
}
