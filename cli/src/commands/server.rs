//! `ottla server`: a broker from Kafka's `server.properties`, until it is told to stop.

mod archive;
mod links;
mod notify;

use std::io::{self, ErrorKind, IsTerminal as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use ottla_archive::keeper::Keeper;
use ottla_archive::past::Served;
use ottla_broker::logging::{self, Output};
use ottla_broker::net::BindError;
use ottla_broker::start::{EndError, Running, StartError, Starting, Storage};
use ottla_config::load::{LoadError, Loaded, Sources};
use ottla_config::{Config, LogFormat, Origin};
use ottla_controller::ControllerError;
use ottla_http::{Http, HttpError, REGISTRY_KEY};
use ottla_storage::disk::LockError;
use ottla_storage::image::{ImageHome, RocksHome};
use ottla_storage::layout::{self, LayoutError, OpenError};
use tokio::runtime::Runtime;
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::apply::at_start::TopicsFile;
use super::error::add_next_step;
use crate::fault::{Exit, Fault, Outcome};

#[derive(Debug, Args)]
pub(crate) struct ServerArgs {
    /// Kafka's server.properties, used as it is
    file: Option<PathBuf>,
    /// The same as FILE
    #[arg(short, long, value_name = "FILE", conflicts_with = "file")]
    config: Option<PathBuf>,
    /// Set one key, above file and environment; may be repeated
    #[arg(long = "override", value_name = "KEY=VALUE")]
    overrides: Vec<String>,
    /// Listen without authentication on addresses that other machines reach
    #[arg(long)]
    insecure: bool,
}

/// A broker, and the HTTP listeners that tell of it until it has stopped.
pub(super) struct Node {
    pub(super) running: Running,
    pub(super) http: Http,
    links: Option<Arc<ottla_link::run::Links>>,
    keeper: Option<Keeper>,
}

/// What chooses other ports.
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

/// Who collects a server's log reads there why it ended. At a terminal the end is told as that of
/// any command.
fn in_log(format: LogFormat, mut fault: Fault) -> Fault {
    if std::io::stderr().is_terminal() {
        return fault;
    }
    add_next_step(&mut fault);
    let (why, hint) = (fault.why.as_deref(), fault.hint.as_deref());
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
    let stop = Stop::listen()?;
    let listeners = node.running.kafka_addresses().iter();
    let listeners = listeners.map(|(name, address)| format!("{name}://{address}"));
    let config = &node.running.broker().config;
    let scheme = |tls| if tls { "https" } else { "http" };
    let http = node.http.addresses().iter().zip(&config.http_listeners);
    // What container tooling waits for, in Kafka's words.
    tracing::info!(
        target: logging::ALWAYS,
        version = %env!("CARGO_PKG_VERSION"),
        listeners = %listed(listeners),
        http = %listed(http.map(|(address, one)| format!("{}://{address}", scheme(one.tls)))),
        schema_registry = %node.http.registry_urls().join(","),
        log_dirs = %data_of(config),
        "Transitioning from RECOVERY to RUNNING (Kafka Server started)"
    );
    notify::ready();
    stop.wait(node)
}

fn listed(items: impl Iterator<Item = String>) -> String {
    items.collect::<Vec<_>>().join(",")
}

/// The directories with the data, as `log.dirs` names them.
pub(super) fn data_of(config: &Config) -> String {
    listed(config.log_dirs.iter().map(|dir| dir.display().to_string()))
}

/// Starts a broker after saying what there is to say about its configuration.
pub(super) fn start(
    loaded: Loaded,
    storage: Storage,
    output: Output,
    flags: &PortFlags,
) -> Outcome<Node> {
    let config = begin_logging(loaded, output)?;
    if storage == Storage::Disk {
        config
            .log_dirs
            .iter()
            .try_for_each(|dir| not_misread(dir))?;
        tracing::info!(
            version = %env!("CARGO_PKG_VERSION"),
            log_dirs = %data_of(&config),
            "the broker starts"
        );
    }
    let topics = TopicsFile::of(&config)?;
    let store = archive::store(&config)?;
    let hints = Hints::new(&config, flags);
    let archived = archive::store(&config)?.map(Served::new);
    let images = images(&config, storage);
    let not_started = |error| not_started(&error, &hints);
    let starting = Starting::bind(config).map_err(not_started)?;
    let http = Http::start(&starting).map_err(|error| no_http(&error, &hints))?;
    let running = starting.start(storage, images, |broker| {
        if let Some(archived) = archived {
            broker.states.archive.get_or_init(|| Box::new(archived));
        }
        http.show(broker);
    });
    let running = running.map_err(not_started)?;
    if let Some((topics, address)) = topics.zip(running.inter_broker_address()) {
        topics.make_true(address, ottla_broker::start::access(running.broker()));
    }
    let keeper = archive::keep(store, &running)?;
    let links = links::start(&running);
    Ok(Node {
        links,
        keeper,
        running,
        http,
    })
}

fn begin_logging(loaded: Loaded, output: Output) -> Outcome<Config> {
    let Loaded { config, notices } = loaded;
    logging::init(
        config.log_format,
        &config.log_level,
        Some(config.node_id),
        output,
    )
    .map_err(|error| {
        Fault::new("E1403", Exit::Usage, "logging cannot be set up").why(error.to_string())
    })?;
    ottla_broker::panics::install_hook(ottla_schema::is_catching_panics);
    for notice in &notices {
        if notice.is_warning() {
            tracing::warn!("{notice}");
        } else {
            tracing::info!("{notice}");
        }
    }
    Ok(config)
}

/// Kafka reads a path as Latin-1, however its file is saved: with letters beyond ASCII its data is
/// in a folder with other letters, beside which a broker would start with nothing.
fn not_misread(dir: &Path) -> Outcome {
    let Some(name) = dir.to_str().filter(|name| !name.is_ascii()) else {
        return Ok(());
    };
    let kafkas = PathBuf::from(name.bytes().map(char::from).collect::<String>());
    if layout::is_somebodys(dir) || !layout::is_somebodys(&kafkas) {
        return Ok(());
    }
    let what = format!("{name} has no data, but {} has", kafkas.display());
    Err(Fault::new("E1408", Exit::Conflict, what)
        .why("both are what log.dirs names: the second is how Kafka reads letters beyond ASCII")
        .hint("rename the folder with the data to the first name"))
}

/// Where RocksDB keeps the images of internal topics; a broker that keeps nothing has none.
fn images(config: &Config, storage: Storage) -> Option<Arc<dyn ImageHome>> {
    let metadata_dir = config.metadata_dir().filter(|_| storage == Storage::Disk)?;
    let home = RocksHome::new(metadata_dir.join(layout::IMAGES_DIR));
    Some(Arc::new(home))
}

/// Ctrl-C and SIGTERM, heard from before anybody is told that the broker runs. Until then they end
/// the process at once.
pub(super) struct Stop {
    runtime: Runtime,
    signals: [Signal; 2],
}

impl Stop {
    pub(super) fn listen() -> Outcome<Stop> {
        let listen = || {
            let mut runtime = tokio::runtime::Builder::new_current_thread();
            let runtime = runtime.enable_all().build()?;
            let kinds = [SignalKind::interrupt(), SignalKind::terminate()];
            let [interrupt, terminate] = runtime.block_on(async { kinds.map(signal) });
            let signals = [interrupt?, terminate?];
            Ok(Stop { runtime, signals })
        };
        listen().map_err(|error: io::Error| {
            Fault::new("E1404", Exit::Failed, "signals cannot be received").why(error.to_string())
        })
    }

    /// Waits so long for one of them.
    pub(super) fn is_asked(&mut self, at_most: Duration) -> bool {
        let [interrupt, terminate] = &mut self.signals;
        self.runtime.block_on(async {
            tokio::select! {
                _ = interrupt.recv() => true,
                _ = terminate.recv() => true,
                () = tokio::time::sleep(at_most) => false,
            }
        })
    }

    /// Waits for one of them or the end of the broker, and stops it cleanly.
    pub(super) fn wait(self, node: Node) -> Outcome {
        let [mut interrupt, mut terminate] = self.signals;
        let failure = self.runtime.block_on(async {
            tokio::select! {
                _ = interrupt.recv() => None,
                _ = terminate.recv() => None,
                error = node.running.failure() => Some(error),
            }
        });
        end(node, failure)
    }
}

fn end(node: Node, failure: Option<Arc<EndError>>) -> Outcome {
    tracing::info!("the broker stops");
    drop(node.keeper);
    node.links.iter().for_each(|links| links.stop());
    node.http.drain();
    let stopped = node.running.stop();
    drop(node.http);
    if let Some(error) = failure {
        let fault = Fault::new("E1405", Exit::Failed, "the broker ended by itself");
        let fault = fault.why(error.to_string());
        return Err(match *error {
            // Its message has the next step.
            EndError::Controller(ControllerError::Diverged { .. }) => fault,
            _ => fault
                .hint("free disk space or repair the disk, then start it again: nothing is lost"),
        });
    }
    stopped.map_err(|error| {
        Fault::new("E1406", Exit::Failed, "the shutdown was not clean").why(error.to_string())
    })?;
    tracing::info!("the broker has stopped");
    Ok(())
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

/// How another port is chosen, depending on who chose this one.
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

fn no_http(error: &HttpError, hints: &Hints) -> Fault {
    let exit = match error {
        HttpError::Bind { error, .. } if error.kind() == ErrorKind::AddrInUse => Exit::Conflict,
        _ => Exit::Failed,
    };
    Fault::new("E1407", exit, "the broker did not start")
        .why(error.to_string())
        .hint(match error {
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
                    "log.dirs names folders that the broker may make and write to"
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
        | StartError::MetadataElsewhere { .. }
        | StartError::SameDirectory { .. } => (Exit::Usage, CHECK_HINT.to_owned()),
        _ => {
            return Fault::new("E1407", Exit::Failed, "the broker did not start")
                .why(error.to_string());
        }
    };
    Fault::new("E1407", exit, "the broker did not start")
        .why(error.to_string())
        .hint(hint)
}
