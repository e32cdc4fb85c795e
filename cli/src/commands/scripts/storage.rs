//! The parts of `kafka-storage` that start scripts use. An Ottla broker needs no formatting, so
//! `format` only writes the cluster id and the initial users, controllers and feature levels to the
//! metadata directory. The first start does the rest.

mod controllers;
mod features;
mod scram;

use std::path::{Path, PathBuf};

use clap::Args;
use ottla_config::load::Sources;
use ottla_controller::MetadataRecord;
use ottla_controller::raft::{write_bootstrap, write_initial_controllers};
use ottla_protocol::types::BrokerId;
use ottla_storage::disk::Budget;
use ottla_storage::layout::{self, DirectoryId, LayoutError, NewIds, OpenError, Wanted};
use rand::RngExt;
use rand::rngs::StdRng;

use crate::commands::server::refused;
use crate::fault::{Exit, Fault, Outcome};
use crate::output::{log_notice, put};
use controllers::ControllerArgs;
use features::FeatureArgs;

#[derive(Debug, Args)]
pub(super) struct StorageArgs {
    #[arg(value_parser = ["random-uuid", "format"])]
    action: String,
    /// Id of the cluster
    #[arg(
        short = 't',
        long,
        required_if_eq("action", "format"),
        allow_hyphen_values = true
    )]
    cluster_id: Option<String>,
    /// The broker's server.properties
    #[arg(short, long, value_name = "FILE", required_if_eq("action", "format"))]
    config: Option<PathBuf>,
    /// Succeed if the directory is already formatted with this cluster id
    #[arg(short = 'g', long)]
    ignore_formatted: bool,
    /// An initial SCRAM user of the new cluster; may be repeated
    #[arg(
        short = 'S',
        long,
        value_name = "MECHANISM=[name=NAME,password=PASSWORD]"
    )]
    add_scram: Vec<String>,
    #[command(flatten)]
    controllers: ControllerArgs,
    #[command(flatten)]
    features: FeatureArgs,
}

pub(super) fn run(args: &StorageArgs) -> Outcome {
    if let ("format", Some(id), Some(file)) = (args.action.as_str(), &args.cluster_id, &args.config)
    {
        let users = args.add_scram.iter().map(|user| scram::record(user));
        let users = users.collect::<Outcome<Vec<_>>>()?;
        return format(id, file, &users, args);
    }
    put(&format!("{}\n", random_id()));
    Ok(())
}

pub(in crate::commands) fn random_id() -> DirectoryId {
    let mut bytes: [u8; 16] = rand::make_rng::<StdRng>().random();
    // The encoded id must not start with a dash, or it would be parsed as a flag.
    bytes[0] &= 0x7f;
    DirectoryId(uuid::Builder::from_random_bytes(bytes).into_uuid())
}

fn format(cluster_id: &str, file: &Path, users: &[MetadataRecord], args: &StorageArgs) -> Outcome {
    if cluster_id.is_empty()
        || cluster_id.starts_with("--")
        || cluster_id.contains(char::is_whitespace)
    {
        return Err(
            Fault::usage(format!("\"{cluster_id}\" is not a valid cluster id"))
                .hint("generate one with kafka-storage random-uuid"),
        );
    }
    // Skip the check for unauthenticated listeners: formatting opens none, and the broker checks at
    // startup.
    let loaded = Sources::from_system(Some(file), &[]).and_then(|sources| {
        Sources {
            insecure: true,
            ..sources
        }
        .load()
    });
    let config = loaded.map_err(|error| refused(&error))?.config;
    let controllers = args.controllers.to_store(&config)?;
    let has_dynamic_quorum = controllers.is_some() && config.replication.voters.is_empty();
    let records = [&args.features.records(has_dynamic_quorum)?, users].concat();
    let dir = config
        .metadata_dir()
        .ok_or_else(|| Fault::usage("log.dirs names no directory"))?;
    let wanted = Wanted {
        node_id: BrokerId(config.node_id),
        cluster_id: Some(cluster_id.to_owned()),
        // Creating new metadata next to existing data would start a different cluster.
        may_be_new: !config.log_dirs.iter().any(|dir| layout::has_identity(dir)),
    };
    let new = NewIds {
        cluster_id: cluster_id.to_owned(),
        directory_id: random_id(),
    };
    let shown = dir.display();
    let opened = layout::open(dir, &Budget::for_process(), &wanted, &new)
        .map_err(|error| not_formatted(&error))?;
    if !opened.fresh && !args.ignore_formatted {
        let what = format!("Log directory {shown} is already formatted");
        return Err(Fault::new("E1507", Exit::Conflict, what).hint("add --ignore-formatted"));
    }
    if let Some(controllers) = controllers.filter(|_| opened.fresh) {
        write_initial_controllers(&*opened.disk, &controllers).map_err(|error| {
            let what = "the initial controllers were not stored";
            Fault::new("E1503", Exit::Failed, what)
                .why(error.to_string())
                .hint(format!("empty {shown} and format it again"))
        })?;
    }
    if !records.is_empty() && opened.fresh {
        write_bootstrap(&*opened.disk, &records).map_err(|error| {
            Fault::new(
                "E1503",
                Exit::Failed,
                "the users and features were not stored",
            )
            .why(error.to_string())
            .hint(format!("empty {shown} and format it again"))
        })?;
    } else if !users.is_empty() {
        log_notice("--add-scram has no effect on a directory that is already formatted");
    }
    put(&if opened.fresh {
        format!("Formatting metadata directory {shown}.\n")
    } else {
        "All of the log directories are already formatted.\n".to_owned()
    });
    Ok(())
}

fn not_formatted(error: &OpenError) -> Fault {
    let fault = |id| Fault::new(id, Exit::Failed, "nothing was formatted").why(error.to_string());
    match error.source {
        LayoutError::KafkaDirectory => {
            fault("E1507").hint(format!("`ottla storage adopt {}`", error.path.display()))
        }
        LayoutError::OtherCluster { .. } | LayoutError::OtherNode { .. } => fault("E1507").hint(
            "use the cluster id and node id that the directory already has, \
                 or another directory",
        ),
        LayoutError::Locked(_) => fault("E1502"),
        _ => fault("E1503"),
    }
}
