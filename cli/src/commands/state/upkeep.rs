//! `ottla state window`, `snapshot` and `verify`: inspect and maintain the data from which brokers
//! rebuild a topic's states.

use clap::Args;
use ottla_client::record::brief::brief;
use ottla_state::query::Via;
use ottla_state::time_text;
use ottla_state::topic::{self, Check, CheckResult};
use serde_json::json;

use super::session::{Session, clear_progress, needs_logs, shown};
use super::{ArchiveArgs, StateArgs};
use crate::arguments::ClientArgs;
use crate::commands::produce::counted;
use crate::fault::{Exit, Fault, Outcome};
use crate::output::{Table, log_notice, notice, table};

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
    let table = table! {
        "from_time" => time_text(window.from_ms),
        "to_time" => time_text(window.to_ms),
        "from" => window.from.to_string(),
        "to" => window.to.to_string(),
    };
    table.print(client.output);
    if window.has_archive {
        log_notice("older cuts are read from the cluster's archive, if it has them");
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
    let table = table! {
        for one in &all;
        "partition" => one.partition,
        "offset" => one.snapshot.offset,
        "broker" => one.broker.0,
        "taken" => time_text(one.snapshot.taken_ms),
        "keys" => one.snapshot.digest.keys,
        "size_bytes" => one.snapshot.size_bytes,
    };
    table.print(client.output);
    log_notice(&(counted(all.len() as u64, "snapshot") + done));
    Ok(())
}

pub(super) fn verify(args: &StateArgs, client: &ClientArgs) -> Outcome {
    let (mut session, cut) = Session::at(args, client)?;
    needs_logs("comparing replicas", &cut)?;
    let checks = session.ask(|brokers| cut.verify(brokers))?;
    let mut table = Table::new(&["partition", "broker", "from", "verdict", "keys", "detail"]);
    let mut wrong = 0;
    let mut unchecked = 0;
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
    let all = checks.len();
    let at = shown(&cut);
    if wrong > 0 {
        let what = format!(
            "{wrong} of {all} checked replicas, snapshots and indexes differ from \
             the leader's log at {at}"
        );
        return Err(Fault::new("E1724", Exit::Unhealthy, what));
    }
    if unchecked > 0 {
        let what = format!("{unchecked} of {all} could not be compared; the others are equal");
        return Err(Fault::new("E1725", Exit::Partial, what));
    }
    if all > cut.offsets().0.len() {
        notice!("all equal at {at}")
    } else {
        log_notice("the log is readable; there is no replica, snapshot or index to compare it with")
    }
    Ok(())
}
