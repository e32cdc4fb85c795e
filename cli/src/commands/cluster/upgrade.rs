//! `ottla cluster upgrade`: shows the release of every node and the finalised `ottla.version`, and
//! raises that level with `--finalize`.
//!
//! Every broker is queried, because a non-voting broker knows only the controllers' versions and an
//! old broker reports nothing. The quorum leader checks the nodes again when the level is raised.

use std::collections::BTreeMap;

use clap::Args;
use ottla_client::cluster::{Cluster, accepted, str_bytes};
use ottla_client::health::{fenced, quorum};
use ottla_controller::version::{ClusterVersions, Level, NodeVersion, OTTLA_VERSION, Version};
use ottla_protocol::messages as api;
use ottla_protocol::messages::update_features_request::FeatureUpdateKey;
use ottla_protocol::private_tags::VERSIONS_TAG;
use ottla_protocol::types::BrokerId;
use serde_json::{Value, json};

use crate::arguments::ClientArgs;
use crate::fault::{Exit, Fault, Outcome};
use crate::output::{OutputFormat, log_notice, notice, table};

#[derive(Debug, Args)]
pub(crate) struct UpgradeArgs {
    /// Raise the ottla.version feature level to the newest one and turn on share groups and streams
    /// groups; afterwards no node can be downgraded
    #[arg(long)]
    finalize: bool,
}

/// The reports of all brokers, merged.
struct Status {
    finalized: Level,
    nodes: BTreeMap<BrokerId, NodeVersion>,
}

pub(super) fn run(args: &UpgradeArgs, client: &ClientArgs) -> Outcome {
    let mut cluster = client.connect()?;
    let mut status = Status::collect(&mut cluster)?;
    let target = status.target();
    let waiting = status.waiting().join(", ");
    // Finalising the current level again turns on the features that belong to it.
    if args.finalize && waiting.is_empty() {
        finalize(&mut cluster, target)?;
        status.finalized = target;
    }
    status.print(client.output);
    if status.finalized == target {
        notice!("{OTTLA_VERSION} {target} is finalised");
    } else if waiting.is_empty() {
        log_notice("all nodes are ready: `ottla cluster upgrade --finalize` raises the level");
    } else if args.finalize {
        let what = format!("{OTTLA_VERSION} {target} cannot be finalised yet");
        return Err(Fault::new("E1230", Exit::Conflict, what)
            .why(format!("the upgrade waits for node {waiting}"))
            .hint("start every node with the new release, then try again"));
    } else {
        notice!("level {target} waits for node {waiting}");
    }
    Ok(())
}

fn finalize(cluster: &mut Cluster, level: Level) -> Outcome {
    let update = FeatureUpdateKey::default()
        .with_feature(str_bytes(OTTLA_VERSION))
        .with_max_version_level(level.0);
    let request = api::UpdateFeaturesRequest::default()
        .with_timeout_ms(cluster.timeout_ms())
        .with_feature_updates(vec![update]);
    let response = cluster.on_controller(|_| request)?;
    Ok(accepted(
        "finalising",
        response.error_code,
        response.error_message,
    )?)
}

/// Fetches the node versions that `broker` knows. Returns `None` if it does not report versions.
fn ask(cluster: &mut Cluster, broker: i32) -> Outcome<Option<ClusterVersions>> {
    let request = api::DescribeQuorumRequest::default()
        .with_unknown_tagged_field(VERSIONS_TAG, bytes::Bytes::new());
    let response = cluster.on_broker(broker, i16::MAX, |_| request)?;
    accepted(
        "requesting the node versions",
        response.error_code,
        response.error_message,
    )?;
    let Some(report) = response.unknown_tagged_fields.get(&VERSIONS_TAG) else {
        return Ok(None);
    };
    serde_json::from_slice(report).map(Some).map_err(|error| {
        let what = format!("cannot parse the node versions reported by broker {broker}");
        Fault::new("E1200", Exit::Failed, what).why(error.to_string())
    })
}

impl Status {
    fn collect(cluster: &mut Cluster) -> Outcome<Status> {
        let mut status = Status {
            finalized: Level::BASE,
            nodes: BTreeMap::new(),
        };
        let mut has_report = false;
        let mut failure = None;
        for broker in cluster.metadata(Some(&[]), false)?.brokers {
            let node = broker.node_id.0;
            match ask(cluster, node) {
                Ok(Some(report)) => {
                    has_report = true;
                    status.finalized = status.finalized.max(report.finalized);
                    report.nodes.into_iter().for_each(|node| status.add(node));
                }
                Ok(None) => status.add_node(node, Some(Version::unannounced())),
                Err(fault) if fault.exit == Exit::Unreachable => {
                    status.add_node(node, None);
                    failure = Some(fault);
                }
                Err(fault) => return Err(fault),
            }
        }
        if has_report {
            return Ok(status);
        }
        if let Some(fault) = failure.filter(|_| !status.nodes.values().any(|n| n.is_running)) {
            return Err(fault);
        }
        log_notice("no broker reports its version: the brokers run Ottla 0.2.0, or are not Ottla");
        let voters = quorum(cluster).into_iter().flat_map(|q| q.current_voters);
        let voters = voters.map(|voter| voter.replica_id.0);
        for node in voters.chain(fenced(cluster)?) {
            status.add_node(node, None);
        }
        Ok(status)
    }

    fn add_node(&mut self, node: i32, version: Option<Version>) {
        self.add(NodeVersion {
            node: BrokerId(node),
            is_running: version.is_some(),
            version,
        });
    }

    /// Keeps the most informative report about each node.
    fn add(&mut self, node: NodeVersion) {
        let rank = |node: &NodeVersion| (node.is_running, node.version.is_some());
        let known = self.nodes.get(&node.node);
        if known.is_none_or(|known| rank(known) < rank(&node)) {
            self.nodes.insert(node.node, node);
        }
    }

    /// Returns the highest level that any node supports. While no node has been upgraded, returns
    /// the newest level of this binary instead.
    fn target(&self) -> Level {
        let versions = self.nodes.values().filter_map(|node| node.version.as_ref());
        let newest = versions.map(|version| version.max).max();
        let newest = newest.filter(|level| *level > Level::BASE);
        newest.unwrap_or(Level::NEWEST).max(self.finalized)
    }

    /// Returns the nodes that prevent the level from being raised.
    fn waiting(&self) -> Vec<String> {
        let target = self.target();
        let nodes = self.nodes.values();
        let waiting = nodes.filter(|node| target > self.finalized && !node.is_ready_for(target));
        waiting.map(|node| node.node.to_string()).collect()
    }

    fn print(&self, format: OutputFormat) {
        let finalized = self.finalized;
        let target = self.target();
        let table = table! {
            for node in self.nodes.values();
            let status = match node.is_running {
                false => "not heard",
                true if node.is_ready_for(target) => "ready",
                true => "needs the new release",
            };
            let version = node.version.as_ref();
            "node" => node.node,
            "release" => version.map(Version::number),
            "max_level" => version.map(|version| version.max),
            "status" => status,
        };
        let document = json!({
            "finalized_level": finalized,
            "newest_level": target,
            "can_finalize": target > finalized && self.waiting().is_empty(),
            "nodes": table.objects().collect::<Vec<Value>>(),
        });
        let headline = format!("FINALIZED LEVEL {finalized}  NEWEST LEVEL {target}");
        table.print_below(&headline, &document, format);
    }
}
