//! The current log levels: the default (`root`) and per-logger overrides. A logger is one of
//! Ottla's module paths, and its level also applies to its submodules.
//!
//! There is one set of levels per process, because there is one subscriber. Without a subscriber
//! (in tests and the simulator), levels can still be read and set but have no effect.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use parking_lot::Mutex;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::{Registry, reload};

use ottla_config::log_levels::{
    LISTED, LevelError, MOVED, OWN_LEVELS_MAX, ROOT, known_logger, parse_level, parse_levels,
};

/// The logger for lines that are written at every log level, because programs wait for them.
pub const ALWAYS: &str = "ottla::running";

struct Set {
    root: LevelFilter,
    own: BTreeMap<String, LevelFilter>,
    handle: Option<reload::Handle<Targets, Registry>>,
}

/// The log levels of this process.
pub struct LogLevels {
    set: Mutex<Set>,
}

/// Returns the process-wide log levels.
pub fn levels() -> &'static LogLevels {
    static LEVELS: LazyLock<LogLevels> = LazyLock::new(LogLevels::new);
    &LEVELS
}

impl LogLevels {
    pub(super) fn new() -> LogLevels {
        let set = Set {
            root: LevelFilter::INFO,
            own: BTreeMap::new(),
            handle: None,
        };
        LogLevels {
            set: Mutex::new(set),
        }
    }

    /// Returns every logger with its level, in upper case as Kafka prints it, starting with `root`.
    pub fn rows(&self) -> Vec<(String, &'static str)> {
        let set = self.set.lock();
        let names = LISTED
            .iter()
            .map(|name| (*name).to_owned())
            .chain(set.own.keys().cloned());
        let names: std::collections::BTreeSet<String> = names.collect();
        let rows = names.into_iter().map(|name| {
            let level = level_of(&set, &name);
            (name, level_name(level))
        });
        [(ROOT.to_owned(), level_name(set.root))]
            .into_iter()
            .chain(rows)
            .collect()
    }

    /// Sets one logger's level. `level` is case-insensitive.
    pub fn set(&self, logger: &str, level: &str) -> Result<(), LevelError> {
        let filter = parse_level(level)?;
        self.change(logger, |set, logger| {
            if logger == ROOT {
                set.root = filter;
                return Ok(());
            }
            if set.own.len() >= OWN_LEVELS_MAX && !set.own.contains_key(&logger) {
                return Err(LevelError::TooMany);
            }
            set.own.insert(logger, filter);
            Ok(())
        })
    }

    /// Validates a logger name and level without applying them.
    pub fn check(&self, logger: &str, level: &str) -> Result<(), LevelError> {
        parse_level(level)?;
        known_logger(logger).map(|_| ())
    }

    /// Removes a logger's override, so that it inherits its level.
    pub fn unset(&self, logger: &str) -> Result<(), LevelError> {
        self.change(logger, |set, logger| {
            if logger == ROOT {
                return Err(LevelError::RootIsNeeded);
            }
            set.own.remove(&logger);
            Ok(())
        })
    }

    /// Replaces all levels with those in a string that uses the syntax of `ottla.log.level`.
    pub(super) fn replace(&self, levels: &str) -> Result<(), LevelError> {
        let targets = parse_levels(levels)?;
        let mut set = self.set.lock();
        set.root = targets.default_level().unwrap_or(LevelFilter::INFO);
        set.own = targets
            .iter()
            .filter(|(name, _)| !name.is_empty())
            .map(|(name, level)| (name.to_owned(), level))
            .collect();
        Ok(())
    }

    pub(super) fn apply_to(&self, handle: reload::Handle<Targets, Registry>) {
        self.set.lock().handle = Some(handle);
    }

    pub(super) fn targets(&self) -> Targets {
        targets_of(&self.set.lock())
    }

    fn change(
        &self,
        logger: &str,
        change: impl FnOnce(&mut Set, String) -> Result<(), LevelError>,
    ) -> Result<(), LevelError> {
        let logger = known_logger(logger)?;
        let mut set = self.set.lock();
        change(&mut set, logger)?;
        let targets = targets_of(&set);
        if let Some(handle) = &set.handle {
            // This fails only if the subscriber has been dropped, in which case nothing is logged
            // anyway.
            let _ = handle.reload(targets);
        }
        Ok(())
    }
}

fn targets_of(set: &Set) -> Targets {
    let targets = Targets::new().with_default(set.root);
    let targets = targets.with_targets(own_levels(set));
    targets.with_target(ALWAYS, LevelFilter::INFO)
}

/// Returns the per-logger overrides. An override for a module's old path also applies to its
/// current path.
fn own_levels(set: &Set) -> BTreeMap<String, LevelFilter> {
    let below = |name: &str, parent: &str| {
        let rest = name.strip_prefix(parent)?;
        (rest.is_empty() || rest.starts_with("::")).then(|| rest.to_owned())
    };
    let mut levels = BTreeMap::new();
    // A parent sorts before its children, so the level of a more specific name wins.
    for (name, level) in &set.own {
        for (former, current) in MOVED {
            if let Some(rest) = below(name, former) {
                levels.insert(format!("{current}{rest}"), *level);
            } else if below(former, name).is_some() && !current.starts_with(name) {
                levels.insert((*current).to_owned(), *level);
            }
        }
    }
    // A level for the current name itself wins over a level for a former name.
    levels.extend(set.own.clone());
    levels
}

/// Returns the level of the longest prefix of `logger` that has an override, or the root level.
fn level_of(set: &Set, logger: &str) -> LevelFilter {
    let covers = |name: &str| logger.starts_with(name);
    let own = own_levels(set).into_iter().filter(|(name, _)| covers(name));
    own.max_by_key(|(name, _)| name.len())
        .map_or(set.root, |(_, level)| level)
}

fn level_name(level: LevelFilter) -> &'static str {
    match level {
        LevelFilter::OFF => "OFF",
        LevelFilter::ERROR => "ERROR",
        LevelFilter::WARN => "WARN",
        LevelFilter::INFO => "INFO",
        LevelFilter::DEBUG => "DEBUG",
        _ => "TRACE",
    }
}
