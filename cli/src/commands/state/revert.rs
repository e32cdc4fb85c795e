//! `ottla state revert`: its arguments, its plan, and the keys that others wrote while it ran.

use clap::Args;
use ottla_admin::corrections::revert::{Keys, Revert};
use ottla_admin::corrections::{Committed, Transaction, warning_if_uncompacted};
use ottla_client::cut;
use ottla_client::error::Reason;
use ottla_client::record::brief::brief;
use ottla_state::At;
use ottla_state::topic::ResolvedCut;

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
    let then = session.resolve_cut(topic, &at).map_err(without_partial)?;
    let wanted = session.state(&then, &prefix)?;
    let mut transaction = args
        .yes
        .then(|| args.write.begin(topic, client))
        .transpose()?;
    let now = session.live_cut(topic, &At::Latest, client)?;
    let latest = session.state(&now, &prefix)?;
    session.doing = "comparing";
    let keys = Keys::new(prefix, None);
    let mut revert = session.run(|brokers| Revert::plan(brokers, latest, &wanted, keys))?;
    diff::print_counts(&revert.diff, &revert.latest, &wanted);
    if let Some(notice) = revert.forgotten_notice() {
        log_notice(&notice);
    }
    if revert.differing() == 0 {
        log_notice(match revert.forgotten {
            0 => "nothing to revert: the latest state already equals the requested state",
            _ => "nothing to revert: only forgotten keys differ",
        });
        return Ok(());
    }
    warn(&mut session, topic, client)?;
    let decode = DecodeArgs::default();
    let of_then = decode.decoder_with(false, client, || session.schemas(client));
    let mut decoders = Decoders([decode.decoder(client), of_then]);
    if args.yes {
        session.catch_interrupt()?;
        session.doing = "appending";
    }
    let mut printer = Printer::of_changes(client.output);
    while let Some(change) = session.run(|brokers| revert.next(brokers, transaction.as_mut()))? {
        printer.change(&change, &decoders.sides(topic, &change))?;
    }
    printer.finish()?;
    let Some(transaction) = transaction else {
        let then = cut::name(&then);
        notice!("nothing was written; --at {then} --yes makes these changes");
        return Ok(());
    };
    let committed = commit(transaction)?;
    print_summary(args, revert.differing(), &then, &now);
    committed.await_markers(session.cluster(client)?)?;
    report_concurrent_writes(revert, client)
}

pub(super) fn commit(transaction: Transaction) -> Outcome<Committed> {
    let notice =
        "the commit was not confirmed; run the command again to see whether changes remain";
    Ok(transaction.commit().inspect_err(|_| log_notice(notice))?)
}

/// The usual hint for a cut outside the window suggests `--partial`, which a correction refuses.
pub(super) fn without_partial(fault: Fault) -> Fault {
    let suggests_it = (fault.hint.as_ref()).is_some_and(|hint| hint.starts_with("--partial"));
    if fault.id == Reason::CutOutsideWindow.id() && suggests_it {
        return fault.hint("`ottla state window TOPIC` shows the range of available cuts");
    }
    fault
}

pub(super) fn report_concurrent_writes(revert: Revert, client: &ClientArgs) -> Outcome {
    let keys = revert.concurrent_writes(client.connect()?)?;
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

fn warn(session: &mut Session, topic: &str, client: &ClientArgs) -> Outcome {
    if let Some(warning) = warning_if_uncompacted(session.cluster(client)?, topic) {
        notice!("warning: {warning}");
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
