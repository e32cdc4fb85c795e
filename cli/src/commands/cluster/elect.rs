//! `ottla cluster elect`: preferred and unclean leader elections.

use std::path::PathBuf;

use clap::Args;
use ottla_admin::elections::{Election, elect, leaderships};
use ottla_client::retry::Backoff;
use ottla_client::visibility::require_all;

use super::partitions_file;
use crate::arguments::ClientArgs;
use crate::commands::{first_of, scope};
use crate::fault::{Fault, Outcome};
use crate::output::{confirmed, table};

#[derive(Debug, Args)]
pub(crate) struct ElectArgs {
    /// Topics, or some of their partitions as in orders:0,2; all partitions by default
    #[arg(value_name = "TOPIC")]
    topics: Vec<String>,
    /// Take the partitions from a JSON file of kafka-leader-election
    #[arg(long, value_name = "FILE", conflicts_with = "topics")]
    file: Option<PathBuf>,
    /// Give each partition without a leader to a running replica, even if that loses records
    #[arg(long)]
    unclean: bool,
    /// Only list the partitions that need the election
    #[arg(long)]
    dry_run: bool,
    /// Do not ask before an unclean election
    #[arg(short, long)]
    yes: bool,
}

pub(super) fn run(args: &ElectArgs, client: &ClientArgs) -> Outcome {
    let election = if args.unclean {
        Election::Unclean
    } else {
        Election::Preferred
    };
    let scope = match &args.file {
        Some(path) => partitions_file::scope(&partitions_file::read(path)?),
        None => scope::parse(&args.topics)?,
    };
    let mut cluster = client.connect()?;
    let mut before = leaderships(&mut cluster)?;
    if scope.is_empty() {
        require_all(&mut cluster, "electing the leaders of all partitions")?;
    } else {
        let chosen = scope::partitions(&mut cluster, &scope)?;
        before.retain(|at, _| chosen.contains(at));
    }
    before.retain(|_, leadership| leadership.needs(election));
    let due = Vec::from_iter(before.keys().filter(|_| !args.dry_run).cloned());
    let risk = format!("{} partition(s) may lose committed records", due.len());
    if args.unclean && !due.is_empty() && !args.yes && !confirmed(&format!("{risk}. Elect?")) {
        return Err(Fault::usage("no leader was elected")
            .why(risk)
            .hint("--dry-run lists them; add --yes to elect without asking"));
    }
    let failures = elect(&mut cluster, election, &due)?;
    // A Kafka broker answers before its own metadata has the new leaders.
    let mut backoff = Backoff::within(cluster.timeout());
    let after = loop {
        let now = leaderships(&mut cluster)?;
        let elected = due.iter().filter(|at| !failures.contains_key(at));
        if elected
            .filter_map(|at| now.get(at))
            .all(|it| !it.needs(election))
            || backoff.is_expired()
        {
            break now;
        }
        backoff.wait();
    };
    let table = table! {
        for (at, leadership) in &before;
        let status = match (args.dry_run, failures.contains_key(at)) {
            (true, _) => "NEEDED",
            (false, true) => "FAILED",
            (false, false) => "ELECTED",
        };
        "topic" => at.0,
        "partition" => at.1,
        "replicas" => leadership.replicas,
        "leader" => after.get(at).and_then(|now| now.leader),
        "status" => status,
    };
    table.print_or(client.output, "no partition needs this election");
    first_of(failures.into_values().collect(), due.len())
}
