//! `ottla server`: runs a broker from a Kafka `server.properties` file until it receives a stop
//! signal.

use std::io::{ErrorKind, IsTerminal as _};
use std::path::PathBuf;

use clap::Args;
use ottla_config::load::{LoadError, Loaded, Sources};
use ottla_config::{Config, LogFormat, Origin};
use ottla_controller::ControllerError;
use ottla_server::logging::{self, Output};
use ottla_server::net::BindError;
use ottla_server::node::{self, Node, NodeError, ShutdownError};
use ottla_server::signals::Signals;
use ottla_server::start::{EndError, StartError, Storage};
use ottla_server::startup_job::StartupJob;
use ottla_server::{HttpError, REGISTRY_KEY, systemd};
use ottla_storage::disk::LockError;
use ottla_storage::layout::{LayoutError, OpenError};

use super::apply::at_start::TopicsFile;
use super::error::add_next_step;
use super::link::source_options;
use crate::fault::{Exit, Fault, Outcome};

#[derive(Debug, Args)]
pub(crate) struct ServerArgs {
    /// A Kafka server.properties file; existing files work unchanged
    file: Option<PathBuf>,
    /// The same as FILE
    #[arg(short, long, value_name = "FILE", conflicts_with = "file")]
    config: Option<PathBuf>,
    /// Set one key, overriding the file and the environment; may be repeated
    #[arg(long = "override", value_name = "KEY=VALUE")]
    overrides: Vec<String>,
    /// Allow listeners without authentication on addresses that other machines can reach
    #[arg(long)]
    insecure: bool,
}

/// The flags that select other ports, for use in error hints.
pub(super) struct PortFlags {
    pub(super) kafka: &'static str,
    pub(super) http: &'static str,
    pub(super) registry: &'static str,
}

const FLAGS: PortFlags = PortFlags {
    kafka: "--override listeners=PLAINTEXT://HOST:PORT",
    http: "--override ottla.http.listeners=http://HOST:PORT",
    registry: "--override ottla.schema.registry.listeners=http://HOST:PORT",
};

const CHECK_HINT: &str = "`ottla config check FILE` explains a file key by key";

pub(crate) fn run(args: &ServerArgs) -> Outcome {
    let file = args.file.as_deref().or(args.config.as_deref());
    let sources = |file| Sources::from_system(file, &args.overrides);
    let mut all = sources(file).map_err(|error| {
        let format = sources(None).map_or(LogFormat::Auto, |rest| rest.log_format());
        in_log(format, refused(&error))
    })?;
    all.insecure = args.insecure;
    let format = all.log_format();
    serve(all).map_err(|fault| in_log(format, fault))
}

/// Writes a fatal error to the log, so that log collectors record why the server exited. On a
/// terminal, the error is printed like that of any other command.
fn in_log(format: LogFormat, mut fault: Fault) -> Fault {
    if std::io::stderr().is_terminal() {
        return fault;
    }
    add_next_step(&mut fault);
    let why = fault.why.as_deref();
    let hint = fault.hint.as_deref();
    logging::on_stderr(format, || {
        tracing::error!(id = fault.id, why, hint, "{}", fault.what);
    });
    fault.told()
}

fn serve(sources: Sources) -> Outcome {
    let node = start(
        sources.load().map_err(|error| refused(&error))?,
        Storage::Disk,
        Output::Stdout,
        &FLAGS,
    )?;
    let signals = signals()?;
    let listeners = node.running.kafka_addresses().iter();
    let listeners = listeners.map(|(name, address)| format!("{name}://{address}"));
    let config = &node.running.broker().config;
    let scheme = |tls| if tls { "https" } else { "http" };
    let http = node.http.addresses().iter().zip(&config.http_listeners);
    if let Some(text) = crate::version::slow_build() {
        tracing::info!("{text}");
    }
    // Container tooling waits for this line, so it has the wordings of Kafka with KRaft and with
    // ZooKeeper.
    tracing::info!(
        target: logging::ALWAYS,
        version = %env!("CARGO_PKG_VERSION"),
        listeners = %listed(listeners),
        http = %listed(http.map(|(address, one)| format!("{}://{address}", scheme(one.tls)))),
        schema_registry = %node.http.registry_urls().join(","),
        log_dirs = %node::log_dirs(config),
        "Transitioning from RECOVERY to RUNNING (Kafka Server started) [KafkaServer id={}] \
         started (kafka.server.KafkaServer)",
        config.node_id
    );
    systemd::ready();
    run_until_stopped(node, signals)
}

fn listed(items: impl Iterator<Item = String>) -> String {
    items.collect::<Vec<_>>().join(",")
}

/// Sets up logging, logs the configuration notices, and starts a broker.
pub(super) fn start(
    loaded: Loaded,
    storage: Storage,
    output: Output,
    flags: &PortFlags,
) -> Outcome<Node> {
    let config = node::init_process(loaded, output).map_err(|error| {
        Fault::new("E1403", Exit::Usage, "logging cannot be set up").why(error.to_string())
    })?;
    let job = TopicsFile::of(&config)?
        .map(|mut topics| -> StartupJob { Box::new(move |cluster| topics.attempt(cluster)) });
    let hints = Hints::new(&config, flags);
    Node::start(config, storage, source_options, job).map_err(|error| match error {
        NodeError::MisreadLogDir { configured, actual } => {
            let what = format!(
                "{} has no data, but {} has",
                configured.display(),
                actual.display()
            );
            Fault::new("E1408", Exit::Conflict, what)
                .why("log.dirs refers to both: the second is how Kafka reads non-ASCII characters")
                .hint("rename the folder with the data to the first name")
        }
        NodeError::Stores(ottla_server::OpenError::ArchiveOptions) => {
            Fault::new("E1401", Exit::Usage, "the configuration is refused")
                .why("ottla.archive.options: must be NAME=VALUE, separated by commas")
        }
        NodeError::Stores(ottla_server::OpenError::Store(error)) => error.into(),
        NodeError::Http(error) => no_http(&error, &hints),
        NodeError::Broker(error) => not_started(&error, &hints),
    })
}

pub(super) fn signals() -> Outcome<Signals> {
    Signals::listen().map_err(|error| {
        Fault::new("E1404", Exit::Failed, "signals cannot be received").why(error.to_string())
    })
}

pub(super) fn run_until_stopped(node: Node, signals: Signals) -> Outcome {
    node.run_until_stopped(signals)
        .map_err(|error| match error {
            ShutdownError::Fatal(error) => {
                let fault = Fault::new("E1405", Exit::Failed, "the broker ended by itself");
                let fault = fault.why(error.to_string());
                match &*error {
                    // The messages of these errors already name the next step.
                    EndError::Controller(error)
                        if matches!(
                            **error,
                            ControllerError::Diverged { .. }
                                | ControllerError::Superseded { .. }
                                | ControllerError::SecondCluster
                                | ControllerError::Replaced { .. }
                        ) =>
                    {
                        fault
                    }
                    _ => fault.hint(
                        "free disk space or repair the disk, then start it again: nothing is lost",
                    ),
                }
            }
            ShutdownError::Unclean(error) => {
                Fault::new("E1406", Exit::Failed, "the shutdown was not clean")
                    .why(error.to_string())
            }
        })
}

pub(super) fn refused(error: &LoadError) -> Fault {
    let refused =
        |exit| Fault::new("E1401", exit, "the configuration is refused").why(error.to_string());
    match error {
        _ if error.is_not_found() => refused(Exit::NotFound),
        LoadError::Values(_) => refused(Exit::Usage).hint(CHECK_HINT),
        _ => refused(Exit::Usage),
    }
}

/// Hints on how to choose another port. Each depends on where the current port was configured.
struct Hints {
    kafka: String,
    http: String,
    registry: String,
}

impl Hints {
    fn new(config: &Config, flags: &PortFlags) -> Hints {
        let hint = |key: &str, flag: &str| {
            let set = config.static_values.named_by_operator(key);
            match set.map(|value| &value.origin) {
                None | Some(Origin::Override) => format!("choose another port with {flag}"),
                Some(origin) => format!("change {key}, which is set by {origin}"),
            }
        };
        Hints {
            kafka: hint("listeners", flags.kafka),
            http: hint("ottla.http.listeners", flags.http),
            registry: hint(REGISTRY_KEY, flags.registry),
        }
    }
}

fn start_failure(exit: Exit, why: &impl ToString) -> Fault {
    Fault::new("E1407", exit, "the broker did not start").why(why.to_string())
}

fn no_http(error: &HttpError, hints: &Hints) -> Fault {
    let exit = match error {
        HttpError::Bind { error, .. } if error.kind() == ErrorKind::AddrInUse => Exit::Conflict,
        _ => Exit::Failed,
    };
    start_failure(exit, error).hint(match error {
        HttpError::Bind { key, .. } if *key == REGISTRY_KEY => &hints.registry,
        _ => &hints.http,
    })
}

fn not_started(error: &StartError, hints: &Hints) -> Fault {
    let (exit, hint) = match error {
        StartError::Bind(BindError::InUse { .. }) => (
            Exit::Conflict,
            format!("is another broker running? {}", hints.kafka),
        ),
        StartError::Bind(_) => (Exit::Failed, hints.kafka.clone()),
        StartError::LogDir(OpenError { path, source }) => {
            let exit = match source {
                LayoutError::Locked(LockError::Held { .. }) => Exit::Conflict,
                _ => Exit::Failed,
            };
            let hint = match source {
                LayoutError::KafkaDirectory => &format!("`ottla storage adopt {}`", path.display()),
                LayoutError::NotWritable(_) | LayoutError::Io { .. } => {
                    "log.dirs must name directories that the broker may create and write to"
                }
                _ => "one directory belongs to one broker of one cluster",
            };
            (exit, hint.to_owned())
        }
        StartError::Tls { .. } => {
            return Fault::new("E1802", Exit::Usage, "the broker did not start")
                .why(error.to_string());
        }
        StartError::AuditFile(..)
        | StartError::NoListener
        | StartError::SigningKeys(..)
        | StartError::NoLogDir
        | StartError::TierTurnedOff(_)
        | StartError::TierCompacted(_)
        | StartError::MetadataElsewhere { .. }
        | StartError::SameDirectory { .. } => (Exit::Usage, CHECK_HINT.to_owned()),
        _ => return start_failure(Exit::Failed, error),
    };
    start_failure(exit, error).hint(hint)
}
