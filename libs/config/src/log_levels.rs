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
    "ottla_storage",
    "ottla_storage::disk",
    "ottla_storage::log",
    "raft",
];

/// Some modules have moved from the first crate to the second. A level set for the old name also
/// applies to the new name.
pub const MOVED: (&str, &str) = ("ottla_broker", "ottla_replica");

/// The maximum number of loggers with their own level. A few are enough in practice, and the limit
/// stops clients from growing the list without bound.
pub const OWN_LEVELS_MAX: usize = 256;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LevelError {
    #[error("'{level}' is not one of OFF, FATAL, ERROR, WARN, INFO, DEBUG, TRACE")]
    Level { level: String },
    #[error("'{levels}' is neither a level nor a list as in info,ottla_broker::net=debug")]
    Levels { levels: String },
    #[error("there is no logger {logger}; loggers are module paths such as ottla_broker::net")]
    Logger { logger: String },
    #[error("the root logger always has a level")]
    RootIsNeeded,
    #[error("more than {OWN_LEVELS_MAX} loggers have levels of their own")]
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
