//! `ottla dev`: starts one broker without configuration, for a first try, for development and for
//! tests. With several brokers, a command, a seed or faults, this process supervises the brokers
//! instead (`supervised.rs`).

mod addresses;
mod cleanup;
mod cluster;
mod command;
mod demo;
mod layout;
mod seed;
mod supervised;

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Instant;

use clap::Args;
use ottla_config::Notice;
use ottla_config::load::Sources;
use ottla_faults::Rule;
use ottla_server::REGISTRY_KEY;
use ottla_server::logging::Output;
use ottla_server::node::{Node, log_dirs};
use ottla_server::start::Storage;
use rustix::process::{Signal, getpid, kill_process};

use super::server::{PortFlags, refused, run_until_stopped, signals, start};
use crate::fault::Outcome;
use crate::output::{OutputFormat, log_notice};
use crate::profiles;
use crate::tips::program;
use addresses::Addresses;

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
    /// HTTP port for the console, API, health and metrics [default: 8080, or 0 if --port is 0 and
    /// there is a command, a cluster or -o json]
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
    /// Set a broker configuration key; may be repeated
    #[arg(long = "override", value_name = "KEY=VALUE")]
    overrides: Vec<String>,
    /// Run this command with OTTLA_BOOTSTRAP, OTTLA_HTTP and OTTLA_REGISTRY set, then stop and
    /// return its exit code
    #[arg(last = true)]
    command: Vec<OsString>,
}

const FLAGS: PortFlags = PortFlags {
    kafka: "--port",
    http: "--http-port",
    registry: "--registry-port",
};
const REGISTRY_PORT: u16 = 8081;

/// Defaults for development. The environment and `--override` take precedence.
const DEFAULTS: &[(&str, &str)] = &[
    ("node.id", "1"),
    ("process.roles", "broker,controller"),
    ("listeners", "PLAINTEXT://localhost:9092"),
    ("ottla.http.listeners", "http://127.0.0.1:8080"),
    ("log.dirs", "./ottla-data"),
    ("group.initial.rebalance.delay.ms", "0"),
    ("log.segment.bytes", "134217728"),
    ("ottla.log.level", "warn"),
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
        let http = http.map(|port| format!("ottla.http.listeners=http://127.0.0.1:{port}"));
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
}

pub(crate) fn run(args: &DevArgs, output: OutputFormat) -> Outcome {
    if args.exit_on_eof {
        signal_at_eof(if args.disposable {
            Signal::KILL
        } else {
            Signal::TERM
        });
    }
    let prints_json = matches!(output, OutputFormat::Json | OutputFormat::Ndjson);
    let brokers = args.brokers.unwrap_or_else(|| layout::brokers_of(args));
    let has_faults = args.faults || !args.rules.is_empty();
    if brokers > 1 || has_faults || args.seed.is_some() || !args.command.is_empty() {
        return supervised::run(args, brokers, prints_json);
    }
    #[allow(clippy::disallowed_methods)] // measures the startup time for the banner
    let began = Instant::now();
    let sources = Sources::from_system(None, &args.overrides());
    let mut sources = sources.map_err(|error| refused(&error))?;
    let defaults = DEFAULTS.iter();
    let defaults = defaults
        .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
        .chain([(REGISTRY_KEY.to_owned(), args.registry_listener())]);
    sources.defaults.extend(defaults);
    if prints_json && args.http_port() == Some(0) {
        let any_port = (
            "ottla.http.listeners".to_owned(),
            "http://127.0.0.1:0".to_owned(),
        );
        sources.defaults.push(any_port);
    }
    let storage = if args.memory {
        Storage::Memory
    } else {
        Storage::Disk
    };
    let mut loaded = sources.load().map_err(|error| refused(&error))?;
    loaded.config.replication.skips_listening = true;
    if args.disposable {
        // The warning about a temporary directory does not apply.
        loaded.notices.retain(|notice| {
            !matches!(
                notice,
                Notice::Dangerous {
                    key: "log.dirs",
                    ..
                }
            )
        });
    }
    let node = start(loaded, storage, Output::Stderr, &FLAGS)?;
    let signals = signals()?;
    if prints_json {
        Addresses::of(&node).print()
    } else {
        print_banner(&node, storage, began.elapsed().as_millis())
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

/// Signals this process when its standard input ends. A pipe ends however its writer dies.
fn signal_at_eof(signal: Signal) {
    std::thread::spawn(move || {
        let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
        let _ = kill_process(getpid(), signal);
    });
}

/// Prints the banner: the broker's addresses and commands to try.
fn print_banner(Node { running, http, .. }: &Node, storage: Storage, ready_ms: u128) {
    let kept = match storage {
        Storage::Disk => format!("data in {} (kept)", log_dirs(&running.broker().config)),
        Storage::Memory => "data in memory (gone at the end)".to_owned(),
    };
    log_notice(&format!(
        "  ottla {}  single node, {kept}, {ready_ms} ms to ready",
        env!("CARGO_PKG_VERSION")
    ));
    let kafka = running.kafka_addresses();
    let addresses: Vec<_> = kafka
        .iter()
        .map(|(_, address)| address.to_string())
        .collect();
    log_notice(&format!("  Kafka    {}", addresses.join(", ")));
    for address in http.addresses() {
        log_notice(&format!(
            "  HTTP     http://{address}  the console, in a browser; also /ready  /metrics"
        ));
    }
    name_registry(http.registry_urls());
    name_build();
    let client = client_command(&addresses);
    log_notice(&format!(
        "  Try:     echo hello | {client} produce greetings"
    ));
    log_notice(&format!("           {client} consume greetings -n 1"));
    log_notice("  Ctrl-C stops it cleanly");
}

fn name_build() {
    if cfg!(debug_assertions) {
        log_notice("  Build    for development, and slow; to measure, use scripts/run --release");
    }
}

fn name_registry(urls: &[String]) {
    if !urls.is_empty() {
        log_notice(&format!(
            "  Schemas  {}  the schema registry",
            urls.join(",")
        ));
    }
}

/// Returns the command that invokes this program, with `-b` unless the broker is at the default
/// address.
fn client_command(addresses: &[String]) -> String {
    let program = program();
    let asks_elsewhere = !matches!(profiles::chosen(None), Ok(None))
        || ["OTTLA_PROFILE", "OTTLA_BOOTSTRAP"]
            .iter()
            .any(|name| std::env::var_os(name).is_some());
    match addresses.first() {
        Some(address) if asks_elsewhere || !address.ends_with(":9092") => {
            format!("{program} -b {address}")
        }
        _ => program,
    }
}
