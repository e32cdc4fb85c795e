//! The ownership of stores as a resource type of the config APIs; see [`ottla_protocol::owner`].

use ottla_config::alter::Operation;
use ottla_controller::MetadataImage;
use ottla_controller::command::{ConfigAlteration, ConfigChange, ConfigOp};
use ottla_controller::version::Level;
use ottla_protocol::messages::describe_configs_response::DescribeConfigsResourceResult as Row;
use ottla_protocol::messages::incremental_alter_configs_request::AlterableConfig;
use ottla_protocol::owner::{OWNERSHIP, TABLES, TAKE_OVER};

use crate::errors::Failure;
use crate::handlers::wire::{owned, text};
use crate::services::owners::resource;

pub(super) fn rows(image: &MetadataImage, store: &str) -> Vec<Row> {
    let mut rows = Vec::new();
    for (key, value) in image.configs.of(&resource(store)) {
        let row = Row::default().with_name(text(key));
        rows.push(row.with_value(Some(text(value))));
    }
    rows
}

/// Accepts only a request to take a store over. A store has an ownership only from feature level 2.
pub(super) fn change(
    image: &MetadataImage,
    store: &str,
    changes: &[AlterableConfig],
) -> Result<ConfigAlteration, Failure> {
    let resource = resource(store);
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
