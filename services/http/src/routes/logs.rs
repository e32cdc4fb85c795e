//! This node's recent log lines and its log levels.

use std::collections::BTreeMap;

use axum::Json;
use axum::response::Response;
use ottla_broker::observe::logging::{self, LevelError};

use crate::change::Change;
use crate::problem::{Answer, Problem};

/// The requested level for each logger. `None` removes a logger's own level.
pub(crate) type WantedLevels = BTreeMap<String, Option<String>>;
pub(crate) type Levels = BTreeMap<String, &'static str>;

pub(crate) async fn lines() -> String {
    let lines = logging::recent();
    lines
        .iter()
        .flat_map(|line| [line.trim_end(), "\n"])
        .collect()
}

pub(crate) async fn levels() -> Json<Levels> {
    Json(logging::levels().rows().into_iter().collect())
}

pub(crate) fn loggers() -> Vec<String> {
    Vec::from_iter(logging::levels().rows().into_iter().map(|(name, _)| name))
}

pub(crate) async fn set_levels(Change(wanted, dry_run): Change<WantedLevels>) -> Answer<Response> {
    change(&wanted, dry_run.0).map_err(|error| Problem::usage(error.to_string()))?;
    Ok(dry_run.answer(levels().await.0))
}

/// Applies all of the changes, or none if any is invalid.
fn change(wanted: &WantedLevels, dry_run: bool) -> Result<(), LevelError> {
    let levels = logging::levels();
    for (logger, level) in wanted {
        levels.check(logger, level.as_deref().unwrap_or("INFO"))?;
    }
    if dry_run {
        return Ok(());
    }
    wanted.iter().try_for_each(|(logger, level)| match level {
        Some(level) => levels.set(logger, level),
        None => levels.unset(logger),
    })
}
