//! This node's recent log lines and its log levels.

use std::collections::BTreeMap;

use axum::Json;
use ottla_broker::logging::{self, LevelError};

use crate::input::Body;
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

pub(crate) async fn set_levels(Body(wanted): Body<WantedLevels>) -> Answer<Json<Levels>> {
    change(&wanted).map_err(|error| Problem::usage(error.to_string()))?;
    Ok(levels().await)
}

/// Applies all of the changes, or none if any is invalid.
fn change(wanted: &WantedLevels) -> Result<(), LevelError> {
    let levels = logging::levels();
    for (logger, level) in wanted {
        levels.check(logger, level.as_deref().unwrap_or("INFO"))?;
    }
    wanted.iter().try_for_each(|(logger, level)| match level {
        Some(level) => levels.set(logger, level),
        None => levels.unset(logger),
    })
}
