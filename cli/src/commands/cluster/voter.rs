//! `ottla cluster voter`: lists and changes the voters of the metadata quorum.

use clap::Subcommand;
use ottla_admin::placement::node_change_accepted;
use ottla_client::cluster::Cluster;
use ottla_client::health::quorum;
use ottla_protocol::messages as api;

use crate::arguments::ClientArgs;
use crate::fault::{Exit, Fault, Outcome};
use crate::output::{notice, table};

#[derive(Debug, Subcommand)]
pub(crate) enum VoterCommand {
    /// List the voters, and the observers, which have the metadata but no vote
    #[command(visible_alias = "ls")]
    List,
    /// Make a running node with the controller role a voter
    Add {
        /// Id of the node
        #[arg(value_name = "ID")]
        node: i32,
    },
    /// Take the vote from a running or dead node; a broker goes on as a broker
    #[command(visible_alias = "rm")]
    Remove {
        /// Id of the node
        #[arg(value_name = "ID")]
        node: i32,
    },
}

pub(super) fn run(command: &VoterCommand, client: &ClientArgs) -> Outcome {
    let mut cluster = client.connect()?;
    match *command {
        VoterCommand::List => return list(&mut cluster, client),
        VoterCommand::Add { node } => {
            let request = api::AddRaftVoterRequest::default()
                .with_cluster_id(None)
                .with_timeout_ms(cluster.timeout_ms())
                .with_voter_id(node);
            let response = cluster.any(|_| request)?;
            node_change_accepted(
                &format!("adding voter {node}"),
                response.error_code,
                response.error_message,
            )?;
            notice!("node {node} is now a voter");
        }
        VoterCommand::Remove { node } => {
            let request = api::RemoveRaftVoterRequest::default()
                .with_cluster_id(None)
                .with_voter_id(node);
            let response = cluster.any(|_| request)?;
            node_change_accepted(
                &format!("removing voter {node}"),
                response.error_code,
                response.error_message,
            )?;
            notice!("node {node} is no longer a voter");
        }
    }
    Ok(())
}

fn list(cluster: &mut Cluster, client: &ClientArgs) -> Outcome {
    let quorum = quorum(cluster).ok_or_else(|| {
        Fault::new(
            "E1217",
            Exit::Unhealthy,
            "the metadata quorum cannot be described",
        )
        .why("it has no leader, or this user lacks DESCRIBE on the cluster")
        .hint("`ottla cluster health` shows which")
    })?;
    let voters = quorum.current_voters.iter().map(|one| (one, "voter"));
    let mut nodes =
        Vec::from_iter(voters.chain(quorum.observers.iter().map(|one| (one, "observer"))));
    nodes.sort_by_key(|(one, _)| one.replica_id.0);
    let table = table! {
        for (node, role) in nodes;
        let end = Some(node.log_end_offset).filter(|end| *end >= 0);
        let lag = end.map(|end| (quorum.high_watermark - end).max(0));
        "node" => node.replica_id.0,
        "role" => if node.replica_id == quorum.leader_id { "leader" } else { role },
        "lag" => lag,
    };
    table.print(client.output);
    Ok(())
}
