//! Metadata history: returns the cluster's topics and configurations as of an earlier time, from
//! this node's metadata log. Values that DescribeConfigs hides are hidden here too.

use std::sync::Arc;
use std::time::Duration;

use ottla_config::describe::describe_broker_defaults;
use ottla_controller::raft::History;
use ottla_controller::reconstruct::Past;
use ottla_controller::record::ConfigResource;
use ottla_controller::{ControllerError, MetadataImage};
use ottla_protocol::messages::{ListOffsetsRequest, ListOffsetsResponse};
use ottla_replica::purgatory::Waiter;
use ottla_state::cluster::{self, HistoryError, HistoryResult, PastCluster, Resource, When};
use parking_lot::Mutex;

use crate::observe::copies::acknowledgements::acknowledgement_name;
use crate::observe::telemetry::subscription_name;
use crate::request::context::RequestContext;
use crate::request::reply::Reply;
use crate::security::authorize::{Requester, records};

const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// Handles a metadata history query. Returns `None` if the request does not contain one.
pub(crate) fn handle(
    ctx: &RequestContext<'_>,
    request: &ListOffsetsRequest,
) -> Option<Reply<ListOffsetsResponse>> {
    let when = cluster::asked(request)?;
    let now_ms = ctx.broker.clock.wall_ms();
    let time_ms = match when {
        When::TimeMs(time_ms) => time_ms,
        When::AgeMs(age_ms) => now_ms.saturating_sub(age_ms),
    };
    let result = if time_ms > now_ms {
        Reply::Now(Err(HistoryError::Future { time_ms, now_ms }))
    } else if ctx.broker.controller.quorum().leader.is_none() {
        let why = "the metadata quorum has no known leader, so this broker may have missed changes";
        Reply::Now(Err(HistoryError::Failed(why.to_owned())))
    } else if time_ms == now_ms {
        Reply::Now(Ok(describe(&ctx.broker.metadata.image(), time_ms)))
    } else {
        read_history(ctx, time_ms)
    };
    let requester = Requester::of(ctx);
    Some(result.map(move |mut result| {
        if let (Some(requester), Ok(then)) = (&requester, &mut result) {
            then.resources
                .retain(|one| records::shows_past(requester, one));
        }
        cluster::answer(&result)
    }))
}

/// Gets the metadata log's location from the controller and replays the log on a thread that may
/// block on the disk.
fn read_history(ctx: &RequestContext<'_>, time_ms: i64) -> Reply<HistoryResult> {
    let slot = Arc::new(Mutex::new(None));
    let waiter = Waiter::new(ctx.signal);
    let wanted = Arc::downgrade(&slot);
    let wakeup = Arc::clone(&waiter);
    let replicas = Arc::clone(&ctx.broker.replicas);
    ctx.broker.controller.history(Box::new(move |history| {
        let of_no_directory = replicas.flush.lines() - 1;
        replicas.cold_reads.push(of_no_directory, move || {
            if let Some(slot) = wanted.upgrade() {
                let result = replay(history, time_ms);
                *slot.lock() = Some(result);
                wakeup.fire();
            }
        });
    }));
    Reply::when(waiter, ctx.now + READ_TIMEOUT, move |is_late| {
        let late = || HistoryError::Failed("timed out reading the metadata log".to_owned());
        slot.lock().take().or_else(|| is_late.then(|| Err(late())))
    })
}

fn replay(history: Result<History, ControllerError>, time_ms: i64) -> HistoryResult {
    match history.and_then(|history| history.at(time_ms)) {
        Ok(Past::Image(image)) => Ok(describe(&image, time_ms)),
        Ok(Past::Forgotten { oldest_ms }) => Err(HistoryError::Forgotten { oldest_ms }),
        Err(error) => Err(HistoryError::Failed(error.to_string())),
    }
}

fn describe(image: &MetadataImage, time_ms: i64) -> PastCluster {
    let topics = image.topics.iter().map(|topic| Resource {
        partitions: Some(topic.partitions.len()),
        replicas: Some(topic.replication_factor()),
        ..resource(image, &ConfigResource::Topic(Arc::clone(&topic.name)))
    });
    let others = image.configs.resources();
    let others = others.filter(|other| !matches!(other, ConfigResource::Topic(_)));
    // Omit links, because their configuration contains passwords.
    let others = others.filter(|other| crate::services::links::link_name(other).is_none());
    let others = others.filter(|other| acknowledgement_name(other).is_none());
    let others = others.filter(|other| crate::services::owners::store_name(other).is_none());
    let others = others.map(|other| resource(image, other));
    let resources = topics.chain(others).collect();
    PastCluster { time_ms, resources }
}

fn resource(image: &MetadataImage, resource: &ConfigResource) -> Resource {
    let (kind, name) = match (resource, subscription_name(resource)) {
        (_, Some(name)) => ("client-metrics", name.to_owned()),
        (ConfigResource::Topic(name), _) => ("topic", name.to_string()),
        (ConfigResource::Group(name), _) => ("group", name.to_string()),
        (ConfigResource::Broker(id), _) => ("broker", id.to_string()),
        (ConfigResource::BrokerDefault, _) => ("broker", "all".to_owned()),
    };
    let set = image.configs.of(resource);
    let configs = match resource {
        // Only broker configurations can contain secret or unknown keys.
        ConfigResource::Broker(_) | ConfigResource::BrokerDefault => {
            let entries = describe_broker_defaults(set).into_iter();
            entries.map(|entry| (entry.name, entry.value)).collect()
        }
        _ => set
            .iter()
            .map(|(key, value)| (key.to_string(), Some(value.to_string())))
            .collect(),
    };
    Resource {
        kind: kind.to_owned(),
        name,
        partitions: None,
        replicas: None,
        configs,
    }
}
