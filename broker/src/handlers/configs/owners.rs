//! The ownership of stores as a resource type of the config APIs; see [`ottla_protocol::owner`].

use ottla_config::Config;
use ottla_config::alter::Operation;
use ottla_controller::MetadataImage;
use ottla_controller::command::{ConfigAlteration, ConfigChange, ConfigOp};
use ottla_controller::version::Level;
use ottla_protocol::messages::describe_configs_response::DescribeConfigsResourceResult as Row;
use ottla_protocol::messages::incremental_alter_configs_request::AlterableConfig;
use ottla_protocol::owner::{
    ARCHIVE, ENDED, OWNERSHIP, RECOVERY, TABLES, TAKE_OVER, UNDECIDED, WAITING,
};

use crate::errors::Failure;
use crate::handlers::wire::{owned, text};
use crate::services::owners::resource;
use crate::services::recovery::{self, Wait};

/// The key [`RECOVERY`] is listed only while the cluster waits.
pub(super) fn rows(config: &Config, image: &MetadataImage, store: &str) -> Vec<Row> {
    let stored = image.configs.of(&resource(store)).iter();
    let stored = stored.map(|(key, value)| (&**key, &**value));
    let wait = recovery::wait(config, image).filter(|_| store == ARCHIVE);
    let wait = wait.map(|wait| match wait {
        Wait::ForArchive => (RECOVERY, UNDECIDED),
        Wait::ForRestore => (RECOVERY, WAITING),
    });
    let all = stored.filter(|(key, _)| *key != RECOVERY).chain(wait);
    let row = |(key, value): (&str, &str)| {
        let row = Row::default().with_name(text(key));
        row.with_value(Some(text(value)))
    };
    all.map(row).collect()
}

/// Accepts only a request to take a store over, or to end the wait for a restore. A store has an
/// ownership only from feature level 2.
pub(super) fn change(
    image: &MetadataImage,
    store: &str,
    changes: &[AlterableConfig],
) -> Result<ConfigAlteration, Failure> {
    let resource = resource(store);
    if let [change] = changes
        && store == ARCHIVE
        && &*change.name == RECOVERY
        && change.value.as_deref() == Some(ENDED)
        && Level::of(image) >= Level::RECOVERY
    {
        let set = ConfigOp::Set(ENDED.into());
        let change = ConfigChange::Incremental(vec![(owned(RECOVERY), set)]);
        return Ok(ConfigAlteration { resource, change });
    }
    // The brokers leave the store of the tables alone until there is a table, or such a request.
    let may_be_unused = store == TABLES && Level::of(image) >= Level::OWNERS;
    if !may_be_unused && !image.configs.of(&resource).contains_key(OWNERSHIP) {
        return Err(Failure::invalid_request(
            "the cluster has no such store, or has not reached it yet",
        ));
    }
    let [change] = changes else {
        return Err(refusal());
    };
    let operation = Operation::from_code(change.config_operation);
    let is_request = &*change.name == TAKE_OVER && matches!(operation, Some(Operation::Set));
    let dispute = change
        .value
        .as_deref()
        .and_then(|it| it.parse::<u32>().ok());
    let dispute = dispute.filter(|_| is_request).ok_or_else(refusal)?;
    let set = ConfigOp::Set(dispute.to_string().into());
    let change = ConfigChange::Incremental(vec![(owned(TAKE_OVER), set)]);
    Ok(ConfigAlteration { resource, change })
}

pub(super) fn refusal() -> Failure {
    Failure::invalid_request("the owner of a store changes only through `ottla backup take-over`")
}
