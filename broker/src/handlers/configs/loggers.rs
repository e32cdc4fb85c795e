//! This process's log levels as a config resource, which
//! `kafka-configs --entity-type broker-loggers` reads and changes at runtime. The levels are not
//! replicated and do not survive a restart.

use ottla_config::alter::Operation;
use ottla_config::describe::{ConfigEntry, ConfigSource};
use ottla_protocol::messages::incremental_alter_configs_request::AlterableConfig;

use crate::errors::Failure;
use crate::observe::logging::{LevelError, ROOT, levels};

/// A validated change to one logger.
pub(super) enum LoggerChange {
    Set {
        logger: String,
        level: String,
    },
    /// Removes the override, so that the logger inherits its level.
    Unset {
        logger: String,
    },
}

pub(super) fn entries() -> Vec<ConfigEntry> {
    let entry = |(name, level): (String, &str)| ConfigEntry {
        name,
        value: Some(level.to_owned()),
        source: ConfigSource::DynamicBrokerLogger,
        read_only: false,
        sensitive: false,
        synonyms: Vec::new(),
        key_type: None,
        doc: "",
    };
    levels().rows().into_iter().map(entry).collect()
}

/// Validates all changes of a request before any is applied. A logger that appears twice is
/// rejected.
pub(super) fn changes(configs: &[AlterableConfig]) -> Result<Vec<LoggerChange>, Failure> {
    let mut seen = std::collections::BTreeSet::new();
    if let Some(twice) = configs.iter().find(|config| !seen.insert(&*config.name)) {
        let message = format!("logger {} is changed twice in one request", &*twice.name);
        return Err(Failure::invalid_request(message));
    }
    configs.iter().map(change).collect()
}

fn change(config: &AlterableConfig) -> Result<LoggerChange, Failure> {
    let logger = config.name.to_string();
    match (Operation::from_code(config.config_operation), &config.value) {
        (Some(Operation::Set), Some(level)) => {
            levels().check(&logger, level)?;
            Ok(LoggerChange::Set {
                logger,
                level: level.to_string(),
            })
        }
        (Some(Operation::Delete), _) if logger == ROOT => Err(LevelError::RootIsNeeded.into()),
        (Some(Operation::Delete), _) => {
            levels().check(&logger, "INFO")?;
            Ok(LoggerChange::Unset { logger })
        }
        (Some(Operation::Set), None) => {
            let message = format!("the level of logger {logger} must not be null");
            Err(Failure::invalid_request(message))
        }
        (Some(Operation::Append | Operation::Subtract) | None, _) => {
            let message = "only SET and DELETE are supported for log levels";
            Err(Failure::invalid_request(message))
        }
    }
}

pub(super) fn apply(changes: &[LoggerChange]) -> Result<(), Failure> {
    for change in changes {
        match change {
            LoggerChange::Set { logger, level } => levels().set(logger, level)?,
            LoggerChange::Unset { logger } => levels().unset(logger)?,
        }
    }
    Ok(())
}
