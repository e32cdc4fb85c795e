//! Acknowledges the records that copies have missed; see [`ottla_protocol::health::losses`].

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_protocol::error::ErrorCode;
use ottla_protocol::health::NOT_AUTHORIZED;
use ottla_protocol::health::losses::{MissedRecords, RESOURCE_TYPE, merged};
use ottla_protocol::messages as api;
use ottla_protocol::messages::alter_configs_request::{AlterConfigsResource, AlterableConfig};

use super::survey::Survey;
use crate::cluster::{Cluster, accepted, str_bytes};
use crate::error::{Error, Outcome};

const DOING: &str = "acknowledging losses";
const RESOURCES_PER_REQUEST: usize = 200;
const POLL_EVERY: Duration = Duration::from_millis(200);

/// The acknowledged ranges, by the name of their resource.
type Ranges = BTreeMap<String, Vec<String>>;

/// Returns the losses that the responding brokers report and that nobody has acknowledged.
pub fn unacknowledged(cluster: &mut Cluster) -> Outcome<Vec<MissedRecords>> {
    Ok(new_losses(&survey(cluster)?))
}

/// Acknowledges the losses that [`unacknowledged`] returns, and returns them once every responding
/// broker shows them as remarks.
pub fn acknowledge(cluster: &mut Cluster) -> Outcome<Vec<MissedRecords>> {
    let before = survey(cluster)?;
    let new = new_losses(&before);
    if new.is_empty() {
        return Ok(new);
    }
    let mut all = before.losses;
    all.iter_mut().for_each(|loss| loss.is_acknowledged = true);
    let mut reported = Ranges::new();
    for loss in merged(all) {
        let keys = reported.entry(loss.resource_name()).or_default();
        keys.push(loss.key());
    }
    let names = new.iter().map(MissedRecords::resource_name);
    let changes = Ranges::from_iter(names.map(|name| (name.clone(), reported[&name].clone())));
    store(cluster, &changes)?;
    wait_until_applied(cluster, &changes)?;
    Ok(new)
}

fn survey(cluster: &mut Cluster) -> Outcome<Survey> {
    let survey = Survey::of(cluster)?;
    if survey.problems.iter().any(|it| it.is(NOT_AUTHORIZED)) {
        let code = ErrorCode::CLUSTER_AUTHORIZATION_FAILED.0;
        let why = "this operation requires DESCRIBE and ALTER_CONFIGS on the cluster";
        return Err(Error::broker(DOING, code, Some(why)));
    }
    Ok(survey)
}

fn new_losses(survey: &Survey) -> Vec<MissedRecords> {
    let new = survey.losses.iter().filter(|loss| !loss.is_acknowledged);
    merged(new.cloned().collect())
}

fn store(cluster: &mut Cluster, changes: &Ranges) -> Outcome {
    let resources = changes.iter().map(|(name, keys)| {
        let config = |key: &String| AlterableConfig::default().with_name(str_bytes(key));
        AlterConfigsResource::default()
            .with_resource_type(RESOURCE_TYPE)
            .with_resource_name(str_bytes(name))
            .with_configs(keys.iter().map(config).collect())
    });
    for some in Vec::from_iter(resources).chunks(RESOURCES_PER_REQUEST) {
        let request = api::AlterConfigsRequest::default().with_resources(some.to_vec());
        for result in cluster.any(|_| request)?.responses {
            accepted(DOING, result.error_code, result.error_message)?;
        }
    }
    Ok(())
}

fn wait_until_applied(cluster: &mut Cluster, changes: &Ranges) -> Outcome {
    let is_awaited = |loss: &MissedRecords| {
        let mut keys = changes.get(&loss.resource_name()).into_iter().flatten();
        !loss.is_acknowledged && keys.any(|key| loss.is_within(key))
    };
    let give_up_at = ottla_platform::now() + cluster.timeout();
    while survey(cluster)?.losses.iter().any(is_awaited) {
        if ottla_platform::now() >= give_up_at {
            let code = ErrorCode::REQUEST_TIMED_OUT.0;
            let why = "the acknowledgement is stored, but a broker has not received it yet";
            return Err(Error::broker(DOING, code, Some(why)));
        }
        ottla_platform::sleep(POLL_EVERY);
    }
    Ok(())
}
