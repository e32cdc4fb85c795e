//! Parses log levels, as in `ottla.log.level`: a single level, or levels for loggers, which are
//! Ottla's module paths. The broker's logging module keeps the levels in effect.

use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::Targets;

/// Kafka's name for the logger from which all others inherit.
pub const ROOT: &str = "root";

/// The loggers that are always listed. Any other module of the same crates can also be named.
pub const LISTED: &[&str] = &[
    "ottla",
    "ottla_broker",
    "ottla_broker::config",
    "ottla_broker::connection",
    "ottla_broker::flusher",
    "ottla_broker::handlers",
    "ottla_broker::http",
    "ottla_broker::metadata",
    "ottla_broker::net",
    "ottla_broker::partition",
    "ottla_broker::start",
    "ottla_controller",
    "ottla_controller::raft",
    "ottla_replica",
    "ottla_replica::flusher",
    "ottla_replica::partition",
    "ottla_server",
    "ottla_storage",
    "ottla_storage::disk",
    "ottla_storage::log",
    "raft",
];

/// Pairs of a former logger name and the module that writes its log lines now. A level that is set
/// for the former name also applies to that module.
pub const MOVED: &[(&str, &str)] = &[
    ("ottla_broker", "ottla_replica"),
    ("ottla_broker::net", "ottla_server::net"),
    ("ottla_broker::peers", "ottla_server::peers"),
    ("ottla_broker::start", "ottla_server::start"),
    ("ottla_broker::start", "ottla_server::tasks"),
    ("ottla_cluster_client", "ottla_client"),
    (
        "ottla_broker::transactions",
        "ottla_broker::coordinators::transactions",
    ),
    (
        "ottla_broker::transactions::endings",
        "ottla_broker::coordinators::transactions::markers",
    ),
    (
        "ottla_broker::coordinators::load",
        "ottla_broker::coordinators::runtime::load",
    ),
    (
        "ottla_broker::coordinators::journal",
        "ottla_broker::coordinators::runtime",
    ),
    (
        "ottla_broker::coordinators::shard_lock",
        "ottla_broker::coordinators::runtime",
    ),
    ("ottla_state", "ottla_state_engine"),
    ("ottla::commands::server", "ottla_server::node"),
    ("ottla_http::visit", "ottla_http::session"),
    (
        "ottla_broker::leading",
        "ottla_broker::cluster::isr_and_elections",
    ),
    (
        "ottla_broker::strangers",
        "ottla_broker::request::protocol_mismatch",
    ),
    ("ottla_link::run::steward", "ottla_link::run::metadata_sync"),
    ("ottla_broker::start::audit", "ottla_server::tasks::audit"),
    (
        "ottla_broker::start::crews",
        "ottla_broker::cluster::controller_driver::task",
    ),
    ("ottla_broker::start::views", "ottla_server::tasks::views"),
    (
        "ottla_archive::past::served",
        "ottla_archive::as_of::served",
    ),
    (
        "ottla_archive::keeper::place",
        "ottla_archive::archiver::location",
    ),
    (
        "ottla_archive::keeper::share",
        "ottla_archive::archiver::assignment",
    ),
    (
        "ottla_archive::archiver::share",
        "ottla_archive::archiver::assignment",
    ),
    ("ottla_tier::leader::mend", "ottla_tier::leader::repair"),
    (
        "ottla_broker::start::company",
        "ottla_server::start::cluster_peers",
    ),
    ("ottla_broker::start::leaders", "ottla_server::inter_broker"),
    ("ottla_broker::start::threads", "ottla_server::executor"),
    (
        "ottla_archive::keeper::pruner",
        "ottla_archive::archiver::pruner",
    ),
    (
        "ottla_archive::keeper::scribe",
        "ottla_archive::archiver::manifest_writer",
    ),
    (
        "ottla_broker::start::couriers",
        "ottla_server::inter_broker",
    ),
    ("ottla_archive::keeper::trouble", "ottla_service::board"),
    (
        "ottla_archive::archiver::failure_log",
        "ottla_service::board",
    ),
    (
        "ottla_broker::connection::gate",
        "ottla_broker::connection::authenticator",
    ),
    (
        "ottla_broker::start::collector",
        "ottla_server::tasks::traces",
    ),
    (
        "ottla_broker::start::followers",
        "ottla_server::tasks::replica_fetchers",
    ),
    (
        "ottla_broker::net::certificates",
        "ottla_broker::security::certificates",
    ),
    (
        "ottla_broker::start::signing_keys",
        "ottla_server::tasks::signing_keys",
    ),
    ("ottla::commands::server::links", "ottla_host"),
    (
        "ottla_broker::coordinators::events",
        "ottla_broker::coordinators::groups::events",
    ),
    (
        "ottla_broker::coordinators::images",
        "ottla_broker::coordinators::runtime::state_store",
    ),
    (
        "ottla_broker::coordinators::replay",
        "ottla_broker::coordinators::runtime::replay",
    ),
    ("ottla::commands::server::notify", "ottla_server::systemd"),
    ("ottla::commands::server::archive", "ottla_host"),
    ("ottla_broker::balancer", "ottla_broker::cluster::balancer"),
    (
        "ottla_broker::certificates",
        "ottla_broker::security::certificates",
    ),
    (
        "ottla_broker::controller_driver",
        "ottla_broker::cluster::controller_driver",
    ),
    (
        "ottla_broker::isr_and_elections",
        "ottla_broker::cluster::isr_and_elections",
    ),
    ("ottla_broker::logging", "ottla_broker::observe::logging"),
    ("ottla_broker::login", "ottla_broker::security::login"),
    ("ottla_broker::panics", "ottla_broker::observe::panics"),
    (
        "ottla_broker::protocol_mismatch",
        "ottla_broker::request::protocol_mismatch",
    ),
    ("ottla_broker::purger", "ottla_broker::cluster::purger"),
    ("ottla_broker::views", "ottla_broker::state::views"),
];

/// The maximum number of loggers with their own level. A few are enough in practice, and the limit
/// stops clients from growing the list without bound.
pub const OWN_LEVELS_MAX: usize = 256;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LevelError {
    #[error("'{level}' is not one of OFF, FATAL, ERROR, WARN, INFO, DEBUG, TRACE")]
    Level { level: String },
    #[error("'{levels}' is neither a log level nor a list such as info,ottla_broker::net=debug")]
    Levels { levels: String },
    #[error("there is no logger {logger}; loggers are module paths such as ottla_broker::net")]
    Logger { logger: String },
    #[error("the level of the root logger cannot be deleted")]
    RootIsNeeded,
    #[error("at most {OWN_LEVELS_MAX} loggers can have their own level")]
    TooMany,
}

/// Parses a value of `ottla.log.level`. A bare word that is neither a level nor one of Ottla's
/// loggers is rejected: it would be taken as the name of a module that never logs.
pub fn parse_levels(levels: &str) -> Result<Targets, LevelError> {
    let invalid = || LevelError::Levels {
        levels: levels.to_owned(),
    };
    for part in levels.split(',').map(str::trim) {
        match part.split_once('=') {
            None if part.parse::<LevelFilter>().is_err() => {
                known_logger(part).map_err(|_| invalid())?;
            }
            // Other names are allowed, because dependencies have loggers too.
            Some((name, _)) if is_misspelt(name) => return Err(invalid()),
            _ => {}
        }
    }
    levels.parse().map_err(|_| invalid())
}

/// Returns true if `logger` is probably a misspelling of one of Ottla's crates.
fn is_misspelt(logger: &str) -> bool {
    let krate = logger.split("::").next().unwrap_or_default();
    let ours = || LISTED.iter().filter(|name| !name.contains("::"));
    !ours().any(|name| *name == krate)
        && ours().any(|name| strsim::damerau_levenshtein(krate, name) <= 2)
}

/// Validates a logger name and returns it as a module path. Dots are accepted in place of `::`.
/// Unknown names are rejected, so that a typo does not appear to succeed.
pub fn known_logger(name: &str) -> Result<String, LevelError> {
    if name.eq_ignore_ascii_case(ROOT) {
        return Ok(ROOT.to_owned());
    }
    let path = name.replace('.', "::");
    let first = path.split("::").next().unwrap_or_default();
    let plain = path.len() <= 128
        && path.split("::").all(|part| {
            !part.is_empty() && part.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
        });
    if plain && LISTED.contains(&first) {
        return Ok(path);
    }
    Err(LevelError::Logger {
        logger: name.chars().take(128).collect(),
    })
}

pub fn parse_level(level: &str) -> Result<LevelFilter, LevelError> {
    match level.trim().to_ascii_uppercase().as_str() {
        "OFF" => Ok(LevelFilter::OFF),
        // FATAL is Java's highest level. Ottla has no level above ERROR.
        "FATAL" | "ERROR" => Ok(LevelFilter::ERROR),
        "WARN" => Ok(LevelFilter::WARN),
        "INFO" => Ok(LevelFilter::INFO),
        "DEBUG" => Ok(LevelFilter::DEBUG),
        "TRACE" => Ok(LevelFilter::TRACE),
        _ => Err(LevelError::Level {
            level: level.chars().take(32).collect(),
        }),
    }
}
