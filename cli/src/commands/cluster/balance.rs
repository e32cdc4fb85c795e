//! `ottla cluster balance`: plans the moves that even out the brokers, and starts them. It uses
//! only Kafka's requests, so it also works with Apache Kafka.

use clap::Args;
use ottla_admin::placement::{Placement, Target};
use ottla_controller::balance::{self, Move, Plan, Role};
use serde_json::json;

use super::progress::{reassign, wait_for_targets};
use crate::arguments::ClientArgs;
use crate::fault::Outcome;
use crate::output::{OutputFormat, log_notice, notice, put, size_text, table};

/// Without `--all`, a table shows at most this many moves.
const SHOWN_MAX: usize = 20;

#[derive(Debug, Args)]
pub(crate) struct BalanceArgs {
    /// Start the moves; without it, the plan is only shown
    #[arg(short, long)]
    yes: bool,
    /// Wait until the moves have ended, and show their progress
    #[arg(long, requires = "yes")]
    wait: bool,
    /// List every move, not only the first 20
    #[arg(long)]
    all: bool,
}

pub(super) fn run(args: &BalanceArgs, client: &ClientArgs) -> Outcome {
    let mut cluster = client.connect()?;
    let placement = Placement::read(&mut cluster, "balancing")?;
    let plan = ottla_admin::balance::plan(&placement);
    print_plan(&placement, &plan, args.all, client.output);
    for broker in placement
        .brokers
        .iter()
        .filter(|one| one.role == Role::Closed)
    {
        let why = if placement.offline.contains(&broker.id) {
            "offline"
        } else {
            "cordoned"
        };
        notice!(
            "broker {} is {why}, so it keeps its replicas and gets no new ones",
            broker.id
        );
    }
    let ongoing = placement
        .partitions
        .iter()
        .filter(|one| one.is_reassigning)
        .count();
    if ongoing > 0 {
        notice!(
            "{ongoing} move(s) are already in progress, and count as done: see `ottla cluster \
             moves`"
        );
    }
    for (id, _) in placement.nodes.iter().filter(|(_, node)| node.is_drained) {
        notice!("broker {id} is drained, and gets its leaders only after `ottla cluster undrain`");
    }
    for broker in placement
        .brokers
        .iter()
        .filter(|it| placement.is_full(it.id))
    {
        notice!(
            "broker {} has no free disk space, and gets its leaders only when it has space again",
            broker.id
        );
    }
    if plan.moves.is_empty() {
        log_notice("no move would improve the balance");
        return Ok(());
    }
    if !args.yes {
        log_notice("nothing was moved: add --yes to start");
        return Ok(());
    }
    let target = |one: Move| Target::planned(&placement.partitions[one.partition], one.replicas);
    let targets: Vec<Target> = plan.moves.into_iter().map(target).collect();
    reassign(&mut cluster, &targets)?;
    if args.wait {
        wait_for_targets(&mut cluster, &targets)?;
        notice!("moved {} partition(s)", targets.len());
    } else {
        notice!(
            "started {} move(s); `ottla cluster moves` shows them",
            targets.len()
        );
    }
    Ok(())
}

/// Prints the load of each broker before and after the plan, and the moves.
pub(super) fn print_plan(placement: &Placement, plan: &Plan, all: bool, format: OutputFormat) {
    let Placement {
        brokers,
        partitions,
        ..
    } = placement;
    let before = balance::totals(brokers, partitions, &[]);
    let after = balance::totals(brokers, partitions, &plan.moves);
    let is_for_people = format == OutputFormat::Table;
    let bytes = |bytes| {
        if is_for_people {
            json!(size_text(bytes))
        } else {
            json!(bytes)
        }
    };
    let loads = table! {
        for ((broker, before), after) in brokers.iter().zip(before).zip(after);
        "broker" => broker.id,
        "rack" => broker.rack,
        "replicas" => before.replicas,
        "replicas_after" => after.replicas,
        "leaders" => placement.leaders_on(broker.id),
        "leaders_after" => after.leaders,
        "bytes" => bytes(before.bytes),
        "bytes_after" => bytes(after.bytes),
    };
    let copied = |one: &Move| placement.bytes_to_copy(one);
    let shown = if is_for_people && !all {
        SHOWN_MAX
    } else {
        usize::MAX
    };
    let moves = table! {
        for one in plan.moves.iter().take(shown);
        let partition = &partitions[one.partition];
        "topic" => partition.topic,
        "partition" => partition.index,
        "from" => partition.replicas,
        "to" => one.replicas,
        "bytes_to_copy" => bytes(copied(one)),
    };
    let total_bytes: u64 = plan.moves.iter().map(copied).sum();
    let document = json!({
        "brokers": Vec::from_iter(loads.objects()),
        "moves": Vec::from_iter(moves.objects()),
        "bytes_to_copy": total_bytes,
    });
    let headline = format!(
        "MOVES {}  TO COPY {}",
        plan.moves.len(),
        size_text(total_bytes)
    );
    if !is_for_people {
        return moves.print_below(&headline, &document, format);
    }
    loads.print_below(&headline, &document, format);
    if !moves.is_empty() {
        put(&format!("\n{}", moves.text(format)));
    }
    if plan.moves.len() > shown {
        notice!(
            "{} more move(s) are not shown; --all lists them",
            plan.moves.len() - shown
        );
    }
}
