//! `ottla cluster moves`: lists, awaits and cancels reassignments, and sets their rate limit.

use clap::Args;
use ottla_admin::placement::{Placement, Target};
use ottla_admin::stalls::find_stalls;
use ottla_client::configuration::{self, Resource};
use ottla_client::error::ErrorKind;

use super::progress::{reassign, wait_for_targets};
use crate::arguments::ClientArgs;
use crate::commands::rate;
use crate::fault::Outcome;
use crate::output::{log_notice, notice, size_text, table};

const RATE_KEY: &str = "ottla.move.max.bytes.per.second";

#[derive(Debug, Args)]
pub(crate) struct MovesArgs {
    /// Only the moves of this topic
    #[arg(short, long)]
    topic: Option<String>,
    /// Set the bytes per second that each broker sends for Ottla's moves, such as 50MiB; it also
    /// applies to the moves in progress
    #[arg(long, value_name = "SIZE", value_parser = rate)]
    rate: Option<u64>,
    /// Cancel the moves; their partitions keep the old replicas
    #[arg(long)]
    cancel: bool,
    /// Wait until the moves have ended, and show their progress
    #[arg(long)]
    wait: bool,
}

pub(super) fn run(args: &MovesArgs, client: &ClientArgs) -> Outcome {
    let mut cluster = client.connect()?;
    if let Some(topic) = &args.topic {
        cluster.existing_topics(std::slice::from_ref(topic))?;
    }
    if let Some(rate) = args.rate {
        let changed = [(RATE_KEY.to_owned(), Some(rate.to_string()))].into();
        configuration::change(&Resource::Cluster, &changed, false, &mut cluster)?;
        notice!(
            "each broker now sends at most {}/s for moves",
            size_text(rate)
        );
    }
    let placement = match &args.topic {
        Some(_) => Placement::read_visible(&mut cluster),
        None => Placement::read(&mut cluster, "listing all moves"),
    };
    let sets_only_rate = args.rate.is_some() && !args.cancel && !args.wait;
    let placement = match placement {
        Err(error) if sets_only_rate && error.kind == ErrorKind::AccessDenied => {
            log_notice(&error.summary());
            return Ok(());
        }
        placement => placement?,
    };
    let is_chosen = |topic: &str| args.topic.as_deref().is_none_or(|chosen| chosen == topic);
    let moves = || {
        placement
            .iter()
            .filter(|(one, _)| one.is_reassigning && is_chosen(&one.topic))
    };
    let table = table! {
        for (partition, state) in moves();
        "topic" => partition.topic,
        "partition" => partition.index,
        "target" => partition.replicas,
        "adding" => state.adding,
        "removing" => state.removing,
        "bytes" => partition.size_bytes,
        "bytes_left" => placement.bytes_left(partition, state),
    };
    table.print_or(client.output, "no partition is being moved");
    let targets = moves().map(|(one, _)| Target::cancellation(one));
    let targets: Vec<Target> = targets.collect();
    if args.cancel {
        reassign(&mut cluster, &targets)?;
        notice!("cancelled {} move(s)", targets.len());
        if placement
            .nodes
            .values()
            .any(|state| state.is_decommissioning)
        {
            log_notice(
                "a decommission starts its moves again; `ottla cluster decommission ID --cancel` \
                 ends it",
            );
        }
    } else if !args.wait {
        find_stalls(&mut cluster, &placement)
            .iter()
            .for_each(|why| notice!("stalled: {why}"));
    }
    if args.wait {
        wait_for_targets(&mut cluster, &targets)?;
        if !targets.is_empty() {
            notice!("the moves have ended: each was finished or cancelled");
        }
    }
    Ok(())
}
