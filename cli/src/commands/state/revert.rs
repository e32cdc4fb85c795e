//! `ottla state revert`: appends, in one transaction, the records that make the latest state equal
//! to an earlier one. Other producers are not blocked, so the keys that they wrote concurrently are
//! reported.

use clap::Args;
use ottla_admin::concurrent_writes;
use ottla_admin::revert::{self, TRANSACTION_MS, Undo, check_partitions};
use ottla_admin::writer::Writer;
use ottla_client::cluster::transactions::Transactions;
use ottla_client::cut;
use ottla_client::error::Reason;
use ottla_client::producer::Producer;
use ottla_client::record::brief::brief;
use ottla_state::At;
use ottla_state::topic::{Diff, RecordPosition, ResolvedCut, State};

use super::diff::Decoders;
use super::printer::Printer;
use super::session::{Session, shown};
use super::{ArchiveArgs, PrefixArgs, WriteArgs, diff, rewind};
use crate::arguments::ClientArgs;
use crate::commands::produce::counted;
use crate::fault::{Exit, Fault, Outcome};
use crate::output::{log_notice, notice};
use crate::registry::decoding::DecodeArgs;

#[derive(Debug, Args)]
pub(crate) struct RevertArgs {
    /// Names of the topics
    #[arg(required = true, value_name = "TOPIC")]
    pub(super) topics: Vec<String>,
    /// Also put the committed offsets of this group back; may be repeated
    #[arg(short, long)]
    pub(super) group: Vec<String>,
    /// A topic that the application both writes and reads; may be repeated. The repartition topics
    /// of Kafka Streams need not be named if the group has offsets in them
    #[arg(long, value_name = "TOPIC", requires = "group")]
    pub(super) intermediate: Vec<String>,
    /// The state to restore: a time (2026-12-18T03:00:00Z; UTC if no zone is given), an age (15m),
    /// or an offset for each partition (0:120,1:98)
    #[arg(
        long,
        alias = "offsets",
        value_name = "CUT",
        allow_hyphen_values = true
    )]
    at: String,
    #[command(flatten)]
    prefix: PrefixArgs,
    /// Append the records; without this flag, the changes are only shown
    #[arg(short, long)]
    pub(super) yes: bool,
    #[command(flatten)]
    pub(super) write: WriteArgs,
    #[command(flatten)]
    archive: ArchiveArgs,
}

pub(super) fn run(args: &RevertArgs, client: &ClientArgs) -> Outcome {
    for topic in &args.topics {
        ottla_admin::own_topics::refuse("reverting", topic)?;
    }
    let at = cut::parse(&args.at)?;
    let prefix = args.prefix.bytes()?;
    if args.archive.partial {
        return Err(Fault::usage("a revert needs an exact state")
            .why("a revert to a partial state would delete the keys that are missing from it"));
    }
    let ([topic], []) = (&args.topics[..], &args.group[..]) else {
        if args.prefix.prefix.is_some() || args.archive.archive.is_some() {
            let what = "--prefix and --archive need a single topic and no group";
            return Err(Fault::usage(what));
        }
        return rewind::run(args, &at, client);
    };
    let mut session = Session::reading(&args.archive, client)?;
    let then = earlier_cut(&mut session, topic, &at)?;
    let wanted = session.state(&then, &prefix)?;
    let id = revert::transactional_id(topic);
    let begin = || -> Outcome<_> {
        Ok(Producer::transactional(
            client.connect()?,
            &id,
            TRANSACTION_MS,
        )?)
    };
    let producer = args.yes.then(begin).transpose()?;
    let now = session.live_cut(topic, &At::Latest, client)?;
    check_partitions(&then, &now)?;
    let latest = session.state(&now, &prefix)?;
    let diff = diff::between(&mut session, &latest, &wanted)?;
    let keys = diff.added + diff.changed + diff.removed;
    if keys == 0 {
        log_notice("nothing to revert: the latest state already equals the requested state");
        return Ok(());
    }
    warn(&mut session, topic, client)?;
    let decode = DecodeArgs::default();
    let of_then = decode.decoder_with(false, client, || session.schemas(client));
    let decoder = Decoders([decode.decoder(client), of_then]);
    let Some(producer) = producer else {
        diff::print(&mut session, diff, topic, decoder, client.output)?;
        notice!(
            "nothing was written; --at {} --yes makes these changes",
            cut::name(&then)
        );
        return Ok(());
    };
    session.catch_interrupt()?;
    let mut writer = args.write.writer(producer, topic);
    let printer = Printer::of_changes(client.output);
    let sent = send(&mut session, &latest, diff, &mut writer, printer, decoder);
    let ended = writer.producer.end_transaction(sent.is_ok());
    sent.inspect_err(|_| log_notice("the transaction was aborted: the state is unchanged"))?;
    ended.inspect_err(|_| {
        log_notice(
            "the commit was not confirmed; run the revert again to see whether changes remain",
        )
    })?;
    print_summary(args, keys, &then, &now);
    // InitProducerId succeeds only after all transaction markers are written, so this call ensures
    // that the next command sees the reverted state.
    Transactions::start(session.cluster(client)?, &id, TRANSACTION_MS)?;
    report_concurrent_writes(client, &latest, &prefix, writer.stored)
}

/// Resolves the cut to go back to. The usual hint for a cut outside the window suggests
/// `--partial`, which a revert refuses.
pub(super) fn earlier_cut(session: &mut Session, topic: &str, at: &At) -> Outcome<ResolvedCut> {
    session.resolve_cut(topic, at).map_err(|fault| {
        if fault.id != Reason::CutOutsideWindow.id() {
            return fault;
        }
        fault.hint("`ottla state window TOPIC` shows the range of available cuts")
    })
}

pub(super) fn report_concurrent_writes(
    client: &ClientArgs,
    before: &State,
    prefix: &[u8],
    ours: Vec<RecordPosition>,
) -> Outcome {
    let keys = concurrent_writes::find(client.connect()?, before, prefix, |_| true, ours)?;
    if keys.is_empty() {
        return Ok(());
    }
    for (key, is_replaced) in &keys {
        let fate = if *is_replaced {
            "replaced"
        } else {
            "not undone"
        };
        notice!(
            "written meanwhile, and {fate} by the revert: {}",
            brief(key)
        );
    }
    let keys = counted(keys.len() as u64, "key");
    let what = format!("the revert is committed, but other producers wrote to {keys} while it ran");
    Err(Fault::new("E1726", Exit::Partial, what))
}

pub(super) fn warn(session: &mut Session, topic: &str, client: &ClientArgs) -> Outcome {
    let policy = session
        .cluster(client)?
        .topic_config(topic, "cleanup.policy");
    if policy.is_some_and(|policy| !policy.contains("compact")) {
        notice!(
            "warning: \"{topic}\" is not compacted. If its records are events, consumers will \
             treat the old records and the tombstones that a revert appends as new events"
        );
    }
    if session.is_from_other_cluster(client)? {
        log_notice(
            "warning: the archive belongs to another cluster, where the same schema ids may refer \
             to other schemas",
        );
    }
    Ok(())
}

fn print_summary(args: &RevertArgs, keys: u64, then: &ResolvedCut, now: &ResolvedCut) {
    notice!("{} put back to {}", counted(keys, "key"), shown(then));
    let but = args
        .archive
        .archive
        .as_ref()
        .map_or("", |_| " and without --archive");
    notice!(
        "the same command with --at {}{but} undoes it",
        cut::name(now)
    );
}

fn send(
    session: &mut Session,
    latest: &State,
    mut diff: Diff,
    writer: &mut Writer<'_>,
    mut printer: Printer,
    mut decoder: Decoders,
) -> Outcome {
    let mut undo = session.ask(|brokers| Undo::new(brokers, latest))?;
    session.doing = "appending";
    while let Some(change) = session.ask(|brokers| diff.next(brokers))? {
        let decoded = decoder.sides(&latest.cut.topic, &change);
        printer.change(&change, &decoded)?;
        undo.write(&change, writer)?;
    }
    printer.finish()?;
    Ok(writer.flush()?)
}
