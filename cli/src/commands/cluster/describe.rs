//! `ottla cluster describe`: shows the cluster id, the controller and the brokers.
//!
//! Kafka 4 brokers report an arbitrary broker as the controller, so the quorum leader is fetched
//! with DescribeQuorum if the cluster supports that request.

use clap::Args;
use ottla_client::cluster::{Cluster, error_text};
use ottla_client::health::quorum;
use ottla_protocol::messages as api;
use serde_json::{Value, json};

use crate::arguments::ClientArgs;
use crate::fault::{Fault, Outcome};
use crate::output::{OutputFormat, Table, put};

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
    if let Some(leader) = quorum_leader(&mut cluster) {
        found.controller = Some(leader);
    }
    let Description {
        cluster_id,
        controller,
        ..
    } = &found;
    let table = brokers(&found);
    let document = || {
        let brokers: Vec<Value> = table.objects().collect();
        json!({ "cluster_id": cluster_id, "controller": controller, "brokers": brokers })
    };
    put(&match client.output {
        OutputFormat::Table => {
            let controller = controller.map_or_else(|| "-".to_owned(), |id| id.to_string());
            let count = found.brokers.len();
            let headline =
                format!("CLUSTER {cluster_id}  CONTROLLER {controller}  BROKERS {count}");
            format!("{headline}\n{}", table.text(OutputFormat::Table))
        }
        OutputFormat::Json => serde_json::to_string_pretty(&document()).unwrap_or_default() + "\n",
        OutputFormat::Ndjson => format!("{}\n", document()),
        OutputFormat::Csv => table.text(OutputFormat::Csv),
    });
    Ok(())
}

fn brokers(found: &Description) -> Table {
    let mut table = Table::new(&["broker", "host", "port", "rack", "state", "controller"]);
    for broker in &found.brokers {
        let state = broker
            .fenced
            .map(|fenced| if fenced { "fenced" } else { "active" });
        table.row(vec![
            json!(broker.id),
            json!(broker.host),
            json!(broker.port),
            json!(broker.rack),
            json!(state),
            json!(found.controller == Some(broker.id)),
        ]);
    }
    table
}

fn by_description(cluster: &mut Cluster) -> Outcome<Description> {
    let mut tells_fenced = false;
    let response = cluster.any(|version| {
        tells_fenced = version >= 2;
        let mut request = api::DescribeClusterRequest::default();
        request.include_fenced_brokers = tells_fenced;
        request
    })?;
    if response.error_code != 0 {
        let message = error_text(response.error_message.as_ref());
        return Err(Fault::broker(
            "describing the cluster",
            response.error_code,
            message,
        ));
    }
    let brokers = response.brokers.iter().map(|broker| Broker {
        id: broker.broker_id.0,
        host: broker.host.to_string(),
        port: broker.port,
        rack: broker.rack.as_ref().map(ToString::to_string),
        fenced: tells_fenced.then_some(broker.is_fenced),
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

fn quorum_leader(cluster: &mut Cluster) -> Option<i32> {
    quorum(cluster).map(|quorum| quorum.leader_id.0)
}
