//! `ottla cluster describe`: shows the cluster id, the controller and the brokers.
//!
//! Kafka 4 brokers report an arbitrary broker as the controller, so the quorum leader is fetched
//! with DescribeQuorum if the cluster supports that request.

use clap::Args;
use ottla_client::cluster::{Cluster, accepted};
use ottla_client::health::quorum;
use ottla_protocol::messages as api;
use serde_json::json;

use crate::arguments::ClientArgs;
use crate::fault::Outcome;
use crate::output::{Table, table};

const DESCRIBE_CLUSTER: i16 = 60;

#[derive(Debug, Args)]
pub(crate) struct DescribeArgs {}

struct Description {
    cluster_id: String,
    controller: Option<i32>,
    brokers: Vec<Broker>,
}

struct Broker {
    id: i32,
    host: String,
    port: i32,
    rack: Option<String>,
    /// `None` if the cluster is too old to report fenced brokers.
    fenced: Option<bool>,
}

pub(super) fn run(_args: &DescribeArgs, client: &ClientArgs) -> Outcome {
    let mut cluster = client.connect()?;
    let mut found = if cluster.serves(DESCRIBE_CLUSTER) {
        by_description(&mut cluster)?
    } else {
        by_metadata(&mut cluster)?
    };
    found.brokers.sort_by_key(|broker| broker.id);
    let leader = quorum(&mut cluster).map(|quorum| quorum.leader_id.0);
    found.controller = leader.or(found.controller);
    let table = brokers(&found);
    let document = json!({
        "cluster_id": found.cluster_id,
        "controller": found.controller,
        "brokers": Vec::from_iter(table.objects()),
    });
    let id = &found.cluster_id;
    let controller = found
        .controller
        .map_or_else(|| "-".to_owned(), |id| id.to_string());
    let count = found.brokers.len();
    let headline = format!("CLUSTER {id}  CONTROLLER {controller}  BROKERS {count}");
    table.print_below(&headline, &document, client.output);
    Ok(())
}

fn brokers(found: &Description) -> Table {
    table! {
        for broker in &found.brokers;
        let state = broker
            .fenced
            .map(|fenced| if fenced { "fenced" } else { "active" });
        "broker" => broker.id,
        "host" => broker.host,
        "port" => broker.port,
        "rack" => broker.rack,
        "state" => state,
        "controller" => found.controller == Some(broker.id),
    }
}

fn by_description(cluster: &mut Cluster) -> Outcome<Description> {
    let mut reports_fenced = false;
    let response = cluster.any(|version| {
        reports_fenced = version >= 2;
        let mut request = api::DescribeClusterRequest::default();
        request.include_fenced_brokers = reports_fenced;
        request
    })?;
    accepted(
        "describing the cluster",
        response.error_code,
        response.error_message,
    )?;
    let brokers = response.brokers.iter().map(|broker| Broker {
        id: broker.broker_id.0,
        host: broker.host.to_string(),
        port: broker.port,
        rack: broker.rack.as_ref().map(ToString::to_string),
        fenced: reports_fenced.then_some(broker.is_fenced),
    });
    Ok(Description {
        cluster_id: response.cluster_id.to_string(),
        controller: Some(response.controller_id.0).filter(|id| *id >= 0),
        brokers: brokers.collect(),
    })
}

/// Describes a cluster older than Kafka 2.8, which lacks DescribeCluster.
fn by_metadata(cluster: &mut Cluster) -> Outcome<Description> {
    let response = cluster.metadata(Some(&[]), false)?;
    let brokers = response.brokers.iter().map(|broker| Broker {
        id: broker.node_id.0,
        host: broker.host.to_string(),
        port: broker.port,
        rack: broker.rack.as_ref().map(ToString::to_string),
        fenced: None,
    });
    Ok(Description {
        cluster_id: response
            .cluster_id
            .as_ref()
            .map_or_else(String::new, ToString::to_string),
        controller: Some(response.controller_id.0).filter(|id| *id >= 0),
        brokers: brokers.collect(),
    })
}
