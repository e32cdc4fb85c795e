//! `ottla state revert`: appends, in one transaction, the records that make the latest state equal
//! to an earlier one. Other producers are not blocked, so the keys that they wrote concurrently are
//! reported.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use ottla_client::cluster::transactions::Transactions;
use ottla_client::cut;
use ottla_client::producer::Producer;
use ottla_client::record::Record;
use ottla_client::row;
use ottla_state::At;
use ottla_state::topic::{Change, Diff, ResolvedCut, State};

use super::concurrent_writes;
use super::diff::Decoders;
use super::printer::Printer;
use super::session::{Session, print_notice, shown};
use super::writer::{WriteArgs, Writer};
use super::{ArchiveArgs, PrefixArgs, diff};
use crate::arguments::ClientArgs;
use crate::commands::produce::counted;
use crate::commands::produce::sender::TRANSACTION_MS;
use crate::fault::{Exit, Fault, Outcome};
use crate::registry::decoding::DecodeArgs;

#[derive(Debug, Args)]
pub(crate) struct RevertArgs {
    /// Name of the topic
    topic: String,
    /// The state to restore: a time (2026-12-18T03:00:00Z; UTC without a zone), an age (15m), or an
    /// offset for each partition (0:120,1:98)
    #[arg(
        long,
        alias = "offsets",
        value_name = "CUT",
        allow_hyphen_values = true
    )]
    at: String,
    #[command(flatten)]
    prefix: PrefixArgs,
    /// Append the records; without this nothing is written
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    archive: ArchiveArgs,
}

pub(super) fn run(args: &RevertArgs, client: &ClientArgs) -> Outcome {
    let (at, prefix, topic) = (cut::parse(&args.at)?, args.prefix.bytes()?, &args.topic);
    if args.archive.partial {
        return Err(Fault::usage("a revert needs an exact state")
            .why("it would delete the keys that a partial state lacks"));
    }
    let mut session = Session::reading(&args.archive, client)?;
    let then = session.moment(topic, &at)?;
    let wanted = session.state(&then, &prefix)?;
    // Use one transactional id per topic, so that a new revert fences and aborts one that was
    // killed or is still running.
    let id = format!("ottla-state-revert-{topic}");
    let begin = || -> Outcome<_> {
        Ok(Producer::transactional(
            client.connect()?,
            &id,
            TRANSACTION_MS,
        )?)
    };
    let producer = args.yes.then(begin).transpose()?;
    let now = session.live_moment(topic, &At::Latest, client)?;
    check_partitions(&then, &now)?;
    let latest = session.state(&now, &prefix)?;
    let diff = diff::between(&mut session, &latest, &wanted)?;
    let keys = diff.added + diff.changed + diff.removed;
    if keys == 0 {
        print_notice("nothing to put back: the latest state is that state");
        return Ok(());
    }
    warn(&mut session, topic, client)?;
    let decode = DecodeArgs::default();
    let of_then = decode.decoder_with(false, client, || session.schemas(client));
    let decoder = Decoders([decode.decoder(client), of_then]);
    let Some(producer) = producer else {
        diff::print(&mut session, diff, (topic, decoder), client.output)?;
        print_notice(&format!(
            "nothing was written; --at {} --yes makes these changes",
            cut::name(&then)
        ));
        return Ok(());
    };
    session.catch_interrupt()?;
    let mut writer = Writer::new(producer, topic, &args.write);
    let sent = send(
        &mut session,
        &latest,
        diff,
        &mut writer,
        (Printer::of_changes(client.output), decoder),
    );
    let ended = writer.producer.end_transaction(sent.is_ok());
    sent.inspect_err(|_| print_notice("the transaction is aborted: the state is as it was"))?;
    ended.inspect_err(|_| {
        print_notice("the commit was not confirmed; a second revert shows what is left")
    })?;
    print_summary(args, keys, &then, &now);
    // InitProducerId succeeds only after all transaction markers are written, so this call ensures
    // that the next command sees the reverted state.
    Transactions::start(session.cluster(client)?, &id, TRANSACTION_MS)?;
    concurrent_writes::report(client, &latest, &prefix, writer.stored)
}

fn warn(session: &mut Session, topic: &str, client: &ClientArgs) -> Outcome {
    let policy = session
        .cluster(client)?
        .topic_config(topic, "cleanup.policy");
    if policy.is_some_and(|policy| !policy.contains("compact")) {
        print_notice(&format!(
            "warning: \"{topic}\" is not compacted. If its records are events, consumers will take \
             the old records and the tombstones of a revert for new events"
        ));
    }
    if session.is_of_other_cluster(client)? {
        print_notice(
            "warning: the archive is of another cluster, where the same ids may refer to other \
             schemas",
        );
    }
    Ok(())
}

fn print_summary(args: &RevertArgs, keys: u64, then: &ResolvedCut, now: &ResolvedCut) {
    print_notice(&format!(
        "{} put back to {}",
        counted(keys, "key"),
        shown(then)
    ));
    let but = args
        .archive
        .archive
        .as_ref()
        .map_or("", |_| " and without --archive");
    print_notice(&format!(
        "the same command with --at {}{but} undoes it",
        cut::name(now)
    ));
}

/// Checks that the topic has enough partitions. Records are written to their original partitions,
/// and an earlier topic of the same name may have had more.
fn check_partitions(then: &ResolvedCut, now: &ResolvedCut) -> Outcome {
    let (needed, count) = (then.cut().0.len(), now.cut().0.len());
    let what = format!(
        "\"{}\" had {needed} partitions then, and has {count} now",
        now.topic
    );
    match needed <= count {
        true => Ok(()),
        false => Err(Fault::new("E2093", Exit::Conflict, what)),
    }
}

fn send(
    session: &mut Session,
    latest: &State,
    mut diff: Diff,
    writer: &mut Writer<'_>,
    (mut printer, mut decoder): (Printer, Decoders),
) -> Outcome {
    // Find the keys that exist in several partitions. Consumers read partitions in any order, so
    // such a key must get the same last record in each of them.
    let mut scattered = BTreeMap::<Vec<u8>, BTreeSet<i32>>::new();
    session.each(latest.scattered(), |partition, record| {
        let key = record.key().unwrap_or_default();
        scattered.entry(key.into()).or_default().insert(partition);
        Ok(())
    })?;
    session.doing = "appending";
    while let Some(change) = session.ask(|brokers| diff.next(brokers))? {
        let decoded = decoder.sides(&latest.moment.topic, &change);
        printer.change(&change, &decoded)?;
        let Change { before, after } = &change;
        let Some(row) = after.as_ref().or(before.as_ref()).map(row::of_entry) else {
            continue;
        };
        let mut partitions = scattered.remove(row.key).unwrap_or_default();
        partitions.insert(row.partition);
        let record = match after {
            Some(_) => row.into_record(),
            None => Record {
                key: Some(row.key.into()),
                ..Record::default()
            },
        };
        for partition in partitions {
            // Use the current time: with its old timestamp, retention could delete the record
            // immediately.
            writer.add(Record {
                partition,
                timestamp_ms: -1,
                ..record.clone()
            })?;
        }
    }
    printer.finish()?;
    writer.flush()
}
