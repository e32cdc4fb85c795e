//! `ottla dev`: starts one broker without configuration, for a first try, for development and for
//! tests. With several brokers, a command, a seed, users, faults or resets, this process supervises
//! the brokers instead (`supervised.rs`).

mod addresses;
mod banner;
mod cleanup;
mod cluster;
mod command;
mod demo;
mod environment;
mod layout;
mod orders;
mod orphans;
mod seed;
mod supervised;
mod users;

use std::ffi::OsString;
use std::io::Read as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use clap::Args;
use ottla_config::load::{Loaded, Sources};
use ottla_config::{Notice, Origin};
use ottla_faults::Rule;
use ottla_server::REGISTRY_KEY;
use ottla_server::logging::Output;
use ottla_server::start::Storage;
use rustix::process::{Signal, getpid, kill_process};

use super::server::{PortFlags, refused, run_until_stopped, signals, start};
use crate::fault::Outcome;
use crate::output::OutputFormat;
use addresses::Addresses;
use users::User;

#[derive(Debug, Args)]
pub(crate) struct DevArgs {
    /// Data directory, kept between runs [default: ./ottla-data]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Keep all data in memory; it is lost on exit
    #[arg(long, conflicts_with = "data")]
    memory: bool,
    /// Port for the Kafka protocol; 0 takes a free one [default: 9092, or 0 with a command]
    #[arg(long)]
    port: Option<u16>,
    /// HTTP port for the console, API, health and metrics [default: 8080, or 0 if that is in use,
    /// or if --port is 0 and there is a command, a cluster or -o json]
    #[arg(long)]
    http_port: Option<u16>,
    /// Port of the schema registry [default: 8081, or any free port if --port or --http-port is 0]
    #[arg(long)]
    registry_port: Option<u16>,
    /// Run a cluster of N broker processes, with ports 100 apart [default: the number of brokers in
    /// the existing data directories, or 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=9))]
    brokers: Option<u16>,
    /// Run a small shop in the broker: orders with a schema, accounts with a past, and a group that
    /// lags. Deleted topics can be undeleted for an hour
    #[arg(long)]
    demo: bool,
    /// Refuse what a default Apache Kafka refuses; durability, replication and timing stay the same
    #[arg(long, conflicts_with = "demo")]
    strict: bool,
    /// Require a login with SASL PLAIN or SCRAM, and add this user; may be repeated
    #[arg(long = "user", value_name = "NAME:PASSWORD", conflicts_with = "demo")]
    users: Vec<User>,
    /// Offer a URL that resets the brokers; with --memory, a command, a seed, a user, faults or a
    /// cluster imply this
    #[arg(long, requires = "memory", conflicts_with = "demo")]
    resettable: bool,
    /// Load the topics, schemas, records and fault rules of this YAML file at the start
    #[arg(long, value_name = "FILE")]
    seed: Option<PathBuf>,
    /// Accept faults from `ottla faults` and at /dev/faults
    #[arg(long)]
    faults: bool,
    /// Start with this rule of `ottla faults add`, with commas between its fields; implies --faults
    /// and may be repeated
    #[arg(long = "fault", value_name = "RULE")]
    rules: Vec<Rule>,
    /// Stop when standard input is closed, so that the broker ends with the test that started it
    #[arg(long, conflicts_with = "command")]
    exit_on_eof: bool,
    /// Run as a broker that another `ottla dev` supervises
    #[arg(long, hide = true)]
    member: bool,
    /// Skip the clean shutdown of --exit-on-eof, because the data is discarded
    #[arg(long, hide = true)]
    disposable: bool,
    /// Let clients wait until a byte arrives on standard input
    #[arg(long, hide = true, requires = "exit_on_eof")]
    held: bool,
    /// Set a broker configuration key; may be repeated
    #[arg(long = "override", value_name = "KEY=VALUE")]
    overrides: Vec<String>,
    /// Run this command with OTTLA_BOOTSTRAP, OTTLA_HTTP, OTTLA_REGISTRY and OTTLA_RESET set, then
    /// stop and return its exit code
    #[arg(last = true)]
    command: Vec<OsString>,
}

const FLAGS: PortFlags = PortFlags {
    kafka: "--port",
    http: "--http-port",
    registry: "--registry-port",
};
const HTTP_KEY: &str = "ottla.http.listeners";
const HTTP_PORT: u16 = 8080;
const REGISTRY_PORT: u16 = 8081;

/// Defaults for development. The environment and `--override` take precedence.
const DEFAULTS: &[(&str, &str)] = &[
    ("node.id", "1"),
    ("process.roles", "broker,controller"),
    ("listeners", "PLAINTEXT://localhost:9092"),
    (HTTP_KEY, "http://127.0.0.1:8080"),
    ("log.dirs", "./ottla-data"),
    ("group.initial.rebalance.delay.ms", "0"),
    ("log.segment.bytes", "134217728"),
    ("ottla.log.level", "warn"),
];

/// The defaults that `--strict` adds.
const STRICT: &[(&str, &str)] = &[
    ("ottla.strict.requests", "true"),
    ("ottla.strict.topic.keys", "true"),
    ("ottla.validation", "strict"),
];

impl DevArgs {
    fn port(&self) -> Option<u16> {
        self.port
            .or_else(|| (!self.command.is_empty()).then_some(0))
    }

    fn http_port(&self) -> Option<u16> {
        self.http_port
            .or_else(|| self.port().filter(|port| *port == 0))
    }

    /// Returns the registry port. If another port is 0, the user probably runs several brokers side
    /// by side, so the registry uses a free port too.
    fn registry_port(&self) -> u16 {
        let takes_any = [self.port(), self.http_port()].contains(&Some(0));
        self.registry_port
            .unwrap_or(if takes_any { 0 } else { REGISTRY_PORT })
    }

    fn registry_listener(&self) -> String {
        format!("http://127.0.0.1:{}", self.registry_port())
    }

    fn demo_key(&self) -> Option<String> {
        self.demo
            .then(|| "ottla.deleted.topics.retention.ms=3600000".to_owned())
    }

    /// Converts the flags to configuration keys. They take precedence over the environment, but not
    /// over `--override`.
    fn overrides(&self) -> Vec<String> {
        let kafka = self
            .port
            .map(|port| format!("listeners=PLAINTEXT://{}:{port}", layout::host(port == 0)));
        let http = self.http_port;
        let http = http.map(|port| format!("{HTTP_KEY}=http://127.0.0.1:{port}"));
        let data = self
            .data
            .as_ref()
            .map(|dir| format!("log.dirs={}", dir.display()));
        // A cluster member always gets `--registry-port`, but must start even if that port is in
        // use, so the port stays a default.
        let registry = (self.registry_port.is_some() && !self.member)
            .then(|| format!("{REGISTRY_KEY}={}", self.registry_listener()));
        let options = [kafka, http, registry, data, self.demo_key()]
            .into_iter()
            .flatten();
        options.chain(self.overrides.iter().cloned()).collect()
    }

    fn sources(&self, overrides: &[String]) -> Outcome<Sources> {
        let mut sources = Sources::from_system(None, overrides).map_err(|error| refused(&error))?;
        let defaults = DEFAULTS.iter().chain(STRICT.iter().filter(|_| self.strict));
        let defaults = defaults
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
            .chain([(REGISTRY_KEY.to_owned(), self.registry_listener())]);
        sources.defaults.extend(defaults);
        Ok(sources)
    }

    /// Loads the configuration of the broker in this process.
    fn load(&self, prints_json: bool) -> Outcome<Loaded> {
        let load = |sources: Sources| sources.load().map_err(|error| refused(&error));
        let mut sources = self.sources(&self.overrides())?;
        let mut loaded = load(sources.clone())?;
        let has_default_http = loaded
            .config
            .static_values
            .named_by_operator(HTTP_KEY)
            .is_none();
        let takes_any_port = prints_json && self.http_port() == Some(0);
        if has_default_http && (takes_any_port || layout::unless_busy(HTTP_PORT) == 0) {
            let any_port = (HTTP_KEY.to_owned(), "http://127.0.0.1:0".to_owned());
            sources.defaults.push(any_port);
            loaded = load(sources)?;
        }
        loaded.config.replication.skips_listening = true;
        loaded.config.undeletes_schemas = self.memory || self.disposable;
        if !self.member {
            environment::report_applied(&loaded);
        }
        loaded.notices.retain(|notice| match notice {
            // The warning about a temporary directory does not apply.
            Notice::Dangerous {
                key: "log.dirs", ..
            } => !self.disposable,
            // Such a variable belongs to the application under test.
            Notice::UnknownKey {
                origin: Origin::Environment { .. },
                ..
            } => !self.disposable,
            _ => true,
        });
        Ok(loaded)
    }
}

pub(crate) fn run(args: &DevArgs, output: OutputFormat) -> Outcome {
    let holds_clients = Arc::new(AtomicBool::new(args.held));
    if args.exit_on_eof {
        let signal = if args.disposable {
            Signal::KILL
        } else {
            Signal::TERM
        };
        watch_input(Arc::clone(&holds_clients), signal);
    }
    let prints_json = matches!(output, OutputFormat::Json | OutputFormat::Ndjson);
    let brokers = args.brokers.unwrap_or_else(|| layout::brokers_of(args));
    let has_faults = args.faults || !args.rules.is_empty();
    let has_setup = args.seed.is_some() || !args.users.is_empty() || args.resettable;
    if brokers > 1 || has_faults || has_setup || !args.command.is_empty() {
        return supervised::run(args, brokers, prints_json);
    }
    #[allow(clippy::disallowed_methods)] // measures the startup time for the banner
    let began = Instant::now();
    let storage = if args.memory {
        Storage::Memory
    } else {
        Storage::Disk
    };
    let mut loaded = args.load(prints_json)?;
    loaded.config.holds_clients = holds_clients;
    let node = start(loaded, storage, Output::Stderr, &FLAGS)?;
    let signals = signals()?;
    if prints_json {
        Addresses::of(&node).print()
    } else {
        banner::print_of_node(&node, storage, began.elapsed().as_millis())
    }
    if args.demo {
        let addresses = node.running.kafka_addresses().iter();
        let bootstrap = addresses
            .map(|(_, address)| address.to_string())
            .take(1)
            .collect();
        demo::start(bootstrap, node.http.registry_urls(), 1);
    }
    run_until_stopped(node, signals)
}

/// Lets clients in when standard input has a byte, and signals this process when it ends. A pipe
/// ends however its writer dies.
fn watch_input(holds_clients: Arc<AtomicBool>, signal: Signal) {
    std::thread::spawn(move || {
        if std::io::stdin().read_exact(&mut [0]).is_ok() {
            holds_clients.store(false, Ordering::Relaxed);
            let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
        }
        let _ = kill_process(getpid(), signal);
    });
}
