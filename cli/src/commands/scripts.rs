//! Replacements for Kafka's shell scripts, with the same flags and the same standard output, so
//! that health checks and start scripts keep working without a JVM. Each is invoked through a
//! symlink with the script's name, or as a subcommand such as `ottla kafka-topics`.
//!
//! The scripts have their own argument parser, without `ottla`'s global options and profiles.
//! Errors are printed as for any other command, but the exit code is always 1.

mod acls;
mod api_versions;
mod configs;
mod console_consumer;
mod console_producer;
mod groups;
mod offsets;
mod storage;
mod topics;

pub(super) use storage::random_id;

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use clap::error::{ContextKind, ErrorKind};
use clap::{ArgGroup, Args, Command, CommandFactory, Parser};
use ottla_client::cluster::Cluster;
use ottla_client::retry::Backoff;
use ottla_client::values::key_value;

use super::server;
use crate::access::Properties;
use crate::arguments::{BOOTSTRAP, client_options, properties};
use crate::fault::{Exit, Fault, Outcome};
use crate::output::notice;
use crate::tips;

/// Kafka's defaults of `request.timeout.ms` and `default.api.timeout.ms`.
const REQUEST_MS: u32 = 30_000;
const API_TIMEOUT_MS: u32 = 60_000;

#[derive(Debug, Parser)]
#[command(
    multicall = true,
    version = crate::version::long(),
    propagate_version = true,
    disable_help_subcommand = true
)]
enum Script {
    /// Create, list, describe and delete topics, and add partitions
    #[command(name = "kafka-topics")]
    Topics(topics::TopicsArgs),
    /// Show and change the configuration of topics, groups and brokers, quotas, and SCRAM users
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
    /// Show and delete groups, reset and delete their offsets
    #[command(name = "kafka-consumer-groups")]
    Groups(groups::GroupsArgs),
    /// Print an offset of each partition
    #[command(name = "kafka-get-offsets")]
    Offsets(offsets::OffsetsArgs),
    /// Print the API versions that each broker supports
    #[command(name = "kafka-broker-api-versions")]
    ApiVersions(Connect),
    /// Run a broker, as `ottla server` does
    #[command(name = "kafka-server-start")]
    ServerStart(server::ServerArgs),
    /// Generate a cluster id, or format a new data directory with a cluster id and initial users
    #[command(name = "kafka-storage")]
    Storage(storage::StorageArgs),
}

#[derive(Debug, Args)]
struct Connect {
    /// Bootstrap servers, separated by commas
    #[arg(long, alias = "broker-list", value_name = "HOST:PORT")]
    bootstrap_server: String,
    /// A file of client properties
    #[arg(long, aliases = ["producer.config", "consumer.config"], value_name = "FILE")]
    command_config: Option<PathBuf>,
}

/// The connection of a script that can also talk to the controllers (KIP-919).
#[derive(Debug, Args)]
#[command(mut_arg("bootstrap_server", |arg| {
    arg.required(false).default_value("").hide_default_value(true)
}))]
#[command(group(ArgGroup::new("bootstrap").arg("bootstrap_server").required(true)))]
struct AdminConnect {
    #[command(flatten)]
    brokers: Connect,
    /// Controller listeners to use instead of brokers, separated by commas
    #[arg(long, value_name = "HOST:PORT", group = "bootstrap")]
    bootstrap_controller: Option<String>,
}

impl AdminConnect {
    /// Also returns the ids of the brokers, or of the controllers.
    fn open(&self) -> Outcome<(Cluster, Vec<i32>)> {
        let mut properties = self.brokers.properties(&[], &[])?;
        if let Some(controllers) = &self.bootstrap_controller {
            properties.insert(BOOTSTRAP.to_owned(), controllers.clone());
        }
        let mut cluster = open(&properties, API_TIMEOUT_MS)?;
        let nodes = match self.bootstrap_controller {
            Some(_) => cluster.discover_controllers()?,
            None => cluster.broker_ids()?,
        };
        Ok((cluster, nodes))
    }
}

pub(crate) fn names() -> Vec<String> {
    Script::command()
        .get_subcommands()
        .map(|script| script.get_name().to_owned())
        .collect()
}

/// Returns the name of the script that `path` refers to, if any.
fn named(path: &OsStr) -> Option<String> {
    let name = Path::new(path)
        .file_name()?
        .to_str()?
        .trim_end_matches(".sh");
    <Script as clap::Subcommand>::has_subcommand(name).then(|| name.to_owned())
}

/// Returns the list of scripts for the end of `ottla --help`.
pub(crate) fn overview() -> String {
    format!(
        "With the flags and the output of Kafka's scripts:\n  {}",
        names().join("\n  ")
    )
}

/// Adds the scripts to `tree` for shell completion. `tree` is built first, so that its global
/// options do not propagate to the scripts.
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

/// Runs a script. Returns `None` if neither the program name nor the first argument names a script.
pub(crate) fn run(mut words: Vec<OsString>) -> Option<Outcome> {
    let (at, name) = (0..2).find_map(|at| Some((at, named(words.get(at)?)?)))?;
    if at == 0 {
        tips::use_real_path();
    }
    words.splice(..=at, [name.into()]);
    let outcome = parse(&words).and_then(|script| match script {
        Script::Topics(args) => topics::run(&args),
        Script::Configs(args) => configs::run(&args, &words),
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
                // For `-daemon`, clap reports only `-d`, so look up the whole word.
                let flag = flag.to_string();
                let mut typed = words.iter().filter_map(|word| word.to_str());
                unsupported(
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

fn unsupported(what: &str) -> Fault {
    Fault::new("E1009", Exit::Usage, format!("{what} is not supported"))
        .why("this is Ottla's replacement for Kafka's script, and supports only a subset of it")
}

impl Connect {
    /// Returns the client properties, including the `--command-property` values in `pairs`. `used`
    /// lists the keys that the script supports.
    fn properties(&self, pairs: &[String], used: &[&str]) -> Outcome<Properties> {
        let used = [&["request.timeout.ms", "default.api.timeout.ms"], used].concat();
        let file = self.command_config.as_deref();
        let mut all = properties(file, pairs, "the property", &used, tips::use_file)?;
        all.insert(BOOTSTRAP.to_owned(), self.bootstrap_server.clone());
        Ok(all)
    }

    fn open(&self) -> Outcome<Cluster> {
        open(&self.properties(&[], &[])?, API_TIMEOUT_MS)
    }
}

/// Connects, retrying until the timeout. Start scripts rely on Kafka's tools waiting for a broker
/// that is not up yet.
fn open(properties: &Properties, api_timeout_ms: u32) -> Outcome<Cluster> {
    let time = |key, default: u32| {
        value(properties, key, default).map(|ms| Duration::from_millis(ms.max(1).into()))
    };
    let options = client_options(properties, time("request.timeout.ms", REQUEST_MS)?)?;
    let mut backoff = Backoff::within(time("default.api.timeout.ms", api_timeout_ms)?);
    let mut is_reported = false;
    loop {
        match Cluster::connect(options.clone()) {
            Err(fault) if fault.is_unavailable() && !backoff.is_expired() => {
                if !std::mem::replace(&mut is_reported, true) {
                    notice!("{}; trying again", fault.what);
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
            .map_err(|_| unsupported(&format!("{key}={text}")))
    };
    properties.get(key).map_or(Ok(default), parse)
}

/// Returns the reader or formatter properties: `defaults`, overridden by `pairs`. Other keys are
/// rejected.
fn line_properties(pairs: &[String], defaults: &[(&str, &str)]) -> Outcome<Properties> {
    let mut all: Properties = defaults
        .iter()
        .map(|(key, value)| ((*key).into(), (*value).into()))
        .collect();
    for pair in pairs {
        let (key, value) = key_value(pair)?;
        let known = || {
            format!(
                "supported properties: {}",
                commas(defaults.iter().map(|(key, _)| key))
            )
        };
        *all.get_mut(&key)
            .ok_or_else(|| unsupported(&key).hint(known()))? = value;
    }
    Ok(all)
}

/// Returns the topics that match a pattern, sorted by name. As in Kafka's scripts, a comma means
/// "or".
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
