//! What may be said about levels of log lines, as in `ottla.log.level`: a level, or levels for
//! loggers, which are module paths of ours. Which are in force is kept by the broker's log.

use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::Targets;

/// The logger that everything else inherits from, as Kafka calls it.
pub const ROOT: &str = "root";

/// Loggers that are always listed; others can be named if they lie below the first part of one of
/// these.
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

/// Modules that were once parts of the first crate and are in the second now: a level for the old
/// name counts for the new one, too.
pub const MOVED: (&str, &str) = ("ottla_broker", "ottla_replica");

/// Nobody needs more than a few; a bound keeps strangers from growing the list.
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

/// The levels of a text as in `ottla.log.level`. A word that is neither a level nor a logger of
/// ours is refused: on its own it would be taken for the name of a module that says nothing.
pub fn parse_levels(levels: &str) -> Result<Targets, LevelError> {
    let invalid = || LevelError::Levels {
        levels: levels.to_owned(),
    };
    for part in levels.split(',').map(str::trim) {
        match part.split_once('=') {
            None if part.parse::<LevelFilter>().is_err() => {
                known_logger(part).map_err(|_| invalid())?;
            }
            // Modules of the crates we use have loggers, too.
            Some((name, _)) if is_misspelt(name) => return Err(invalid()),
            _ => {}
        }
    }
    levels.parse().map_err(|_| invalid())
}

/// Whether somebody who wrote `logger` most likely meant one of ours.
fn is_misspelt(logger: &str) -> bool {
    let krate = logger.split("::").next().unwrap_or_default();
    let ours = || LISTED.iter().filter(|name| !name.contains("::"));
    !ours().any(|name| *name == krate)
        && ours().any(|name| strsim::damerau_levenshtein(krate, name) <= 2)
}

/// Module paths are also understood with dots. Anything else is refused: a typing error should not
/// look as if it had worked.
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
        // Java's highest level; we have nothing above errors.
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
