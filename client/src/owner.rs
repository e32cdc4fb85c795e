//! Asks a cluster whether it owns its stores, makes it take one over, and ends its wait for a
//! restore.

use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages as api;
use ottla_protocol::messages::describe_configs_request::DescribeConfigsResource;
use ottla_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use ottla_protocol::owner::{
    ARCHIVE, ENDED, OWNERSHIP, RECOVERY, RESOURCE_TYPE, TABLES, TAKE_OVER,
};
use ottla_store::MarkerKind;
use ottla_store::owner::{Ownership, Role};

use crate::cluster::{Cluster, accepted, str_bytes};
use crate::error::{Error, ErrorKind, Outcome, Reason};
use crate::retry::Backoff;

/// Returns the name by which requests and the metadata know a store.
pub fn store_name(kind: MarkerKind) -> &'static str {
    match kind {
        MarkerKind::Archive => ARCHIVE,
        MarkerKind::Tables => TABLES,
    }
}

/// Returns `None` if the cluster does not use such a store, or is below feature level 2.
pub fn ownership(cluster: &mut Cluster, kind: MarkerKind) -> Outcome<Option<Ownership>> {
    Ok(read(cluster, kind, OWNERSHIP)?
        .as_deref()
        .map(Ownership::decode))
}

/// Returns whether the cluster is new, and holds its clients off until it is restored.
pub fn awaits_restore(cluster: &mut Cluster) -> Outcome<bool> {
    Ok(read(cluster, MarkerKind::Archive, RECOVERY)?.is_some())
}

/// Makes a cluster that [`awaits_restore`] serve its clients.
pub fn end_wait(cluster: &mut Cluster) -> Outcome {
    let doing = "ending the wait for a restore";
    Backoff::within(cluster.timeout()).retry(Error::is_retriable, || {
        set(cluster, MarkerKind::Archive, RECOVERY, ENDED, doing)
    })
}

fn read(cluster: &mut Cluster, kind: MarkerKind, key: &str) -> Outcome<Option<String>> {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(RESOURCE_TYPE)
        .with_resource_name(str_bytes(store_name(kind)))
        .with_configuration_keys(None);
    let request = api::DescribeConfigsRequest::default().with_resources(vec![resource]);
    let result = cluster.any(|_| request)?.results.into_iter().next();
    // An earlier release does not know the resource type.
    let Some(result) = result.filter(|it| it.error_code != ErrorCode::INVALID_REQUEST.0) else {
        return Ok(None);
    };
    let doing = "asking for the owner of a store";
    accepted(doing, result.error_code, result.error_message)?;
    let row = result.configs.iter().find(|it| it.name.as_str() == key);
    let text = row.and_then(|row| row.value.as_deref());
    Ok(text.map(str::to_owned))
}

/// Makes the cluster the only owner of a store. Returns its ownership, and whether it had to take
/// the store over.
pub fn take_over(cluster: &mut Cluster, kind: MarkerKind) -> Outcome<(Ownership, bool)> {
    let mut backoff = Backoff::within(cluster.timeout());
    let mut requested = None;
    loop {
        let state = ownership(cluster, kind)?.unwrap_or_default();
        if state.role == Role::Writer && !state.awaits_take_over() {
            return Ok((state, requested.is_some()));
        }
        // A cluster without tables looks at their store only when it is asked to.
        let is_unused = kind == MarkerKind::Tables && state.role == Role::Undecided;
        if (is_unused || state.awaits_take_over()) && requested != Some(state.disputes) {
            request(cluster, kind, state.disputes)?;
            requested = Some(state.disputes);
        }
        if !backoff.wait() {
            let what = format!("the brokers have not taken over the {}", store_name(kind));
            let why = match requested {
                Some(_) => "they have the request, and carry it out when they can write there",
                None => "they have not reached the store, or the cluster is below feature level 2",
            };
            let error = Error::new(Reason::TakeOverFailed, ErrorKind::Unavailable, what);
            return Err(error
                .why(why)
                .hint("`ottla cluster health` shows the cause"));
        }
    }
}

fn request(cluster: &mut Cluster, kind: MarkerKind, dispute: u32) -> Outcome {
    let doing = format!("taking over the {}", store_name(kind));
    set(cluster, kind, TAKE_OVER, &dispute.to_string(), &doing)
}

fn set(cluster: &mut Cluster, kind: MarkerKind, key: &str, value: &str, doing: &str) -> Outcome {
    // The default operation sets the key.
    let config = AlterableConfig::default()
        .with_name(str_bytes(key))
        .with_value(Some(str_bytes(value)));
    let resource = AlterConfigsResource::default()
        .with_resource_type(RESOURCE_TYPE)
        .with_resource_name(str_bytes(store_name(kind)))
        .with_configs(vec![config]);
    let request = api::IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    let mut results = cluster.any(|_| request)?.responses.into_iter();
    results.try_for_each(|one| accepted(doing, one.error_code, one.error_message))
}
