//! `ottla state revert` with several topics or with groups: puts the states of the topics and the
//! committed offsets of the groups back to one time, in one transaction.

mod positions;

use std::collections::BTreeSet;

use ottla_admin::revert::{self, TRANSACTION_MS, Undo, check_partitions};
use ottla_admin::writer::Writer;
use ottla_client::cluster::transactions::Transactions;
use ottla_client::cluster::{Cluster, name_of};
use ottla_client::producer::Producer;
use ottla_state::topic::{Diff, RecordPosition, ResolvedCut, State};
use ottla_state::{At, time_text};

use super::revert::{RevertArgs, earlier_cut, report_concurrent_writes, warn};
use super::session::{Session, print_skipped};
use crate::arguments::ClientArgs;
use crate::commands::produce::counted;
use crate::fault::{Exit, Fault, Outcome};
use crate::output::{Table, cells, log_notice, notice};
use positions::{Positions, require_empty};

/// The changes that put one topic's state back.
struct TopicChanges {
    latest: State,
    diff: Diff,
    keys: u64,
}

pub(super) fn run(args: &RevertArgs, at: &At, client: &ClientArgs) -> Outcome {
    let topics = BTreeSet::from_iter(&args.topics);
    let groups = BTreeSet::from_iter(&args.group);
    let mut session = Session::open(client)?;
    let time_ms = match at {
        At::Time(time_ms) => Some(*time_ms),
        At::Age(_) => session.resolve_cut(&args.topics[0], at)?.time_ms,
        At::Latest | At::Offsets(_) => None,
    };
    let time_ms = time_ms.ok_or_else(|| {
        Fault::usage("a revert of several topics or of groups needs a time")
            .why("only a time cuts several topics consistently")
    })?;
    for group in &groups {
        require_empty(session.cluster(client)?, group)?;
    }
    // This aborts an earlier revert that was killed, so it precedes the reads of the latest states.
    let id = revert::transactional_id(topics.first().map_or("", |it| it));
    let mut producer = None;
    if args.yes {
        let cluster = client.connect()?;
        producer = Some(Producer::transactional(cluster, &id, TRANSACTION_MS)?);
    }
    let mut changes = Vec::new();
    for topic in &topics {
        changes.push(TopicChanges::find(&mut session, topic, time_ms, client)?);
    }
    let positions = Positions::find(&mut session, &groups, &args.intermediate, time_ms, client)?;
    if let Some(topic) = topics.iter().find(|it| positions.reads(it)) {
        let what = format!("\"{topic}\" is read by one of the groups, so it cannot be reverted");
        let hint = "leave it out, and name it with --intermediate if the application writes it";
        return Err(Fault::usage(what).hint(hint));
    }
    warn_of_changelogs(session.cluster(client)?, &topics, &groups)?;
    print_plan(&changes, &positions, client);
    let time = time_text(time_ms);
    log_notice(
        "this is exact only for an exactly-once application: any other may have written the \
         results of records that it had not committed at that time, and then repeats them",
    );
    let Some(mut producer) = producer else {
        notice!("nothing was written; --at {time} --yes makes these changes");
        return Ok(());
    };

    session.catch_interrupt()?;
    let mut written = Vec::new();
    let mut sent = Ok(());
    for topic in &mut changes {
        let name = topic.latest.cut.topic.clone();
        let mut writer = args.write.writer(producer, &name);
        sent = sent.and_then(|()| topic.send(&mut session, &mut writer));
        producer = writer.producer;
        written.push(writer.stored);
    }
    for pending in positions.pending() {
        let mut writer = args.write.writer(producer, pending.topic());
        sent = sent.and_then(|()| pending.repeat(&mut writer, client));
        producer = writer.producer;
    }
    let sent = sent.and_then(|()| positions.commit(&mut producer, session.cluster(client)?));
    let ended = producer.end_transaction(sent.is_ok());
    sent.inspect_err(|_| log_notice("the transaction was aborted: nothing has changed"))?;
    ended.inspect_err(|_| log_notice("the commit was not confirmed; run the revert again"))?;
    // InitProducerId succeeds only after all transaction markers are written.
    Transactions::start(session.cluster(client)?, &id, TRANSACTION_MS)?;
    notice!(
        "{} and {} put back to {time}",
        counted(topics.len() as u64, "topic"),
        counted(groups.len() as u64, "group")
    );
    if !groups.is_empty() {
        log_notice("delete the application's local state before you start it again");
    }
    report_others(&changes, written, client)
}

impl TopicChanges {
    fn find(
        session: &mut Session,
        topic: &str,
        time_ms: i64,
        client: &ClientArgs,
    ) -> Outcome<TopicChanges> {
        let then = exactly_at(session, topic, time_ms)?;
        let wanted = session.state(&then, b"")?;
        let latest = settled_state(session, topic)?;
        check_partitions(&then, &latest.cut)?;
        session.doing = "comparing";
        let diff = session.ask(|brokers| Diff::between(brokers, &latest, &wanted))?;
        let keys = diff.added + diff.changed + diff.removed;
        if keys > 0 {
            warn(session, topic, client)?;
            warn_of_windows(session.cluster(client)?, topic);
        }
        print_skipped(&latest);
        Ok(TopicChanges { latest, diff, keys })
    }

    fn send(&mut self, session: &mut Session, writer: &mut Writer<'_>) -> Outcome {
        let mut undo = session.ask(|brokers| Undo::new(brokers, &self.latest))?;
        session.doing = "appending";
        while let Some(change) = session.ask(|brokers| self.diff.next(brokers))? {
            undo.write(&change, writer)?;
        }
        Ok(writer.flush()?)
    }
}

/// Resolves a cut by time, and fails if the brokers had to choose an earlier time.
fn exactly_at(session: &mut Session, topic: &str, time_ms: i64) -> Outcome<ResolvedCut> {
    let cut = earlier_cut(session, topic, &At::Time(time_ms))?;
    let Some(earlier_ms) = cut.time_ms.filter(|it| *it != time_ms) else {
        return Ok(cut);
    };
    let what = format!("\"{topic}\" cannot be cut at {}", time_text(time_ms));
    Err(Fault::new("E1702", Exit::Failed, what)
        .why("a transaction that Apache Kafka wrote may have been partly committed at that time")
        .hint(format!("use --at {}", time_text(earlier_ms))))
}

/// Returns a topic's latest state. An open transaction could still change it after the revert.
fn settled_state(session: &mut Session, topic: &str) -> Outcome<State> {
    let now = session.resolve_cut(topic, &At::Latest)?;
    let state = session.state(&now, b"")?;
    if state.resume() == now.offsets() {
        return Ok(state);
    }
    let what = format!("a transaction is open in \"{topic}\"");
    Err(Fault::new("E1729", Exit::Conflict, what))
}

/// Names the changelogs of Kafka Streams that are left out and seem to belong to one of the groups.
fn warn_of_changelogs(
    cluster: &mut Cluster,
    topics: &BTreeSet<&String>,
    groups: &BTreeSet<&String>,
) -> Outcome {
    ottla_client::visibility::note_if_partial(cluster)?;
    for topic in cluster.metadata(None, false)?.topics {
        let name = name_of(&topic).to_owned();
        let owner = groups.iter().find(|it| is_of(&name, it, "-changelog"));
        if let Some(group) = owner.filter(|_| !topics.contains(&name)) {
            notice!("warning: \"{name}\" is not reverted, and may be a store of \"{group}\"");
        }
    }
    Ok(())
}

/// Kafka Streams gives the changelog of a windowed store both cleanup policies. It restores the
/// store's time from the latest window in the changelog, even if that window is deleted.
fn warn_of_windows(cluster: &mut Cluster, topic: &str) {
    let has_both = |policy: String| policy.contains("compact") && policy.contains("delete");
    if topic.ends_with("-changelog")
        && (cluster.topic_config(topic, "cleanup.policy")).is_some_and(has_both)
    {
        notice!(
            "warning: \"{topic}\" seems to be a windowed store, whose time does not go back. \
             Raise the store's retention by the event time that the application will process \
             again, or Kafka Streams drops updates of those windows"
        );
    }
}

/// Whether a topic is named like an internal topic of the Kafka Streams application `group`.
fn is_of(topic: &str, group: &str, suffix: &str) -> bool {
    let rest = topic.strip_prefix(group);
    rest.is_some_and(|rest| rest.starts_with('-') && rest.ends_with(suffix))
}

fn print_plan(changes: &[TopicChanges], positions: &Positions, client: &ClientArgs) {
    let mut table = Table::new(&[
        "topic",
        "keys",
        "group",
        "partition",
        "current_offset",
        "new_offset",
        "repeated",
    ]);
    let none = None::<i64>;
    for TopicChanges { latest, keys, .. } in changes {
        let topic = &latest.cut.topic;
        table.row(cells![topic, keys, none, none, none, none, none]);
    }
    for (group, moves) in &positions.groups {
        for ((topic, partition), it) in moves {
            let from = it.from;
            let to = it.to;
            let repeated = it.repeated;
            table.row(cells![topic, none, group, partition, from, to, repeated]);
        }
    }
    table.print(client.output);
}

/// Reports the keys that other producers wrote during the revert.
fn report_others(
    changes: &[TopicChanges],
    written: Vec<Vec<RecordPosition>>,
    client: &ClientArgs,
) -> Outcome {
    let mut result = Ok(());
    for (TopicChanges { latest, .. }, ours) in changes.iter().zip(written) {
        let reported = report_concurrent_writes(client, latest, b"", ours);
        result = result.and(reported);
    }
    result
}
