//! `ottla state window`, `snapshot` and `verify`: inspect and maintain the data from which brokers
//! rebuild a topic's states.

use clap::Args;
use ottla_state::query::Via;
use ottla_state::time_text;
use ottla_state::topic::{self, Check, CheckResult};
use serde_json::json;

use super::cells::brief;
use super::session::{Session, clear_progress, needs_logs, print_notice, shown};
use super::{ArchiveArgs, StateArgs};
use crate::arguments::ClientArgs;
use crate::commands::produce::counted;
use crate::fault::{Exit, Fault, Outcome};
use crate::output::Table;

#[derive(Debug, Args)]
pub(crate) struct WindowArgs {
    /// Name of the topic
    topic: String,
    #[command(flatten)]
    archive: ArchiveArgs,
}

#[derive(Debug, Args)]
pub(crate) struct SnapshotArgs {
    /// Name of the topic
    topic: String,
    /// List the existing snapshots instead of taking new ones
    #[arg(long)]
    list: bool,
    /// Delete all snapshots; all states can still be rebuilt
    #[arg(long, conflicts_with = "list")]
    delete: bool,
}

pub(super) fn window(args: &WindowArgs, client: &ClientArgs) -> Outcome {
    let window = Session::reading(&args.archive, client)?.window(&args.topic)?;
    let mut table = Table::new(&["from_time", "to_time", "from", "to"]);
    table.row(vec![
        json!(time_text(window.from_ms)),
        json!(time_text(window.to_ms)),
        json!(window.from.to_string()),
        json!(window.to.to_string()),
    ]);
    table.print(client.output);
    if window.has_archive {
        print_notice("older cuts are looked for in the archive of the cluster");
    }
    Ok(())
}

pub(super) fn snapshot(args: &SnapshotArgs, client: &ClientArgs) -> Outcome {
    let (all, done) = Session::open(client)?.ask(|brokers| {
        Ok(match (args.list, args.delete) {
            (true, _) => (topic::snapshots(brokers, &args.topic)?, ""),
            (_, true) => (topic::delete_snapshots(brokers, &args.topic)?, " deleted"),
            _ => (topic::take_snapshots(brokers, &args.topic)?, " taken"),
        })
    })?;
    let mut table = Table::new(&[
        "partition",
        "offset",
        "broker",
        "taken",
        "keys",
        "size_bytes",
    ]);
    for one in &all {
        table.row(vec![
            json!(one.partition),
            json!(one.snapshot.offset),
            json!(one.broker.0),
            json!(time_text(one.snapshot.taken_ms)),
            json!(one.snapshot.digest.keys),
            json!(one.snapshot.size_bytes),
        ]);
    }
    table.print(client.output);
    print_notice(&(counted(all.len() as u64, "snapshot") + done));
    Ok(())
}

pub(super) fn verify(args: &StateArgs, client: &ClientArgs) -> Outcome {
    let (mut session, moment) = Session::at(args, client)?;
    needs_logs("comparing replicas", &moment)?;
    let checks = session.ask(|brokers| moment.verify(brokers))?;
    let mut table = Table::new(&["partition", "broker", "from", "verdict", "keys", "detail"]);
    let (mut wrong, mut unchecked) = (0, 0);
    for Check {
        partition,
        broker,
        via,
        verdict,
    } in &checks
    {
        let (word, keys, detail) = match verdict {
            CheckResult::Equal(digest) => ("equal", Some(digest.keys), digest.whole.to_string()),
            CheckResult::Differs(Some(key)) => {
                ("differs", None, format!("first at {}", brief(key)))
            }
            CheckResult::Differs(None) => ("differs", None, "by its digest".to_owned()),
            CheckResult::Damaged(why) => ("damaged", None, why.clone()),
            CheckResult::Unchecked(why) => ("unchecked", None, why.clone()),
        };
        wrong += usize::from(matches!(
            verdict,
            CheckResult::Differs(_) | CheckResult::Damaged(_)
        ));
        unchecked += usize::from(matches!(verdict, CheckResult::Unchecked(_)));
        let from = match via {
            Via::Best | Via::Log => "log",
            Via::Snapshot => "snapshot",
            Via::Index => "index",
            Via::Archive => "archive",
        };
        let place = [json!(partition), json!(broker.0), json!(from)];
        table.row([place, [json!(word), json!(keys), json!(detail)]].concat());
    }
    clear_progress();
    table.print(client.output);
    let (all, at) = (checks.len(), shown(&moment));
    if wrong > 0 {
        let what = format!("{wrong} of {all} are not equal to the leader's log at {at}");
        return Err(Fault::new("E1724", Exit::Unhealthy, what));
    }
    if unchecked > 0 {
        let what = format!("{unchecked} of {all} could not be compared; the others are equal");
        return Err(Fault::new("E1725", Exit::Partial, what));
    }
    match all > moment.cut().0.len() {
        true => print_notice(&format!("all equal at {at}")),
        false => print_notice(
            "the log is readable; there is no replica, snapshot or index to compare it with",
        ),
    }
    Ok(())
}
