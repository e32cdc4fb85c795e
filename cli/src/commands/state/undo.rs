//! `ottla state undo`: its arguments, its plan and its exit codes.

use clap::{Args, ValueEnum};
use ottla_admin::corrections::undo::{Choice, FieldPath, Header, Line, Period, Report, Side, Undo};
use ottla_client::cut;
use ottla_client::record::brief::brief;

use super::printer::Printer;
use super::revert::{commit, without_partial};
use super::select::{FieldArgs, parse_conditions};
use super::session::{Session, shown};
use super::{PrefixArgs, WriteArgs};
use crate::arguments::ClientArgs;
use crate::commands::produce::counted;
use crate::fault::{Exit, Fault, Outcome};
use crate::output::{log_notice, notice};

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Conflicts {
    Later,
    Earlier,
}

#[derive(Debug, Args)]
pub(crate) struct UndoArgs {
    /// Name of the topic
    topic: String,
    /// Undo the writes after this time (2026-12-18T03:00:00Z; UTC if no zone is
    /// given), after this age (15m), or from these offsets on (0:120,1:98)
    #[arg(long, value_name = "CUT", allow_hyphen_values = true)]
    from: String,
    /// Undo the writes up to and including this time, before these offsets, or up to latest
    /// [default with --header or --producer-id: latest]
    #[arg(long, value_name = "CUT", allow_hyphen_values = true)]
    to: Option<String>,
    /// Only writes with this header. If it is repeated, all must be present
    #[arg(short = 'H', long, value_name = "NAME=VALUE")]
    header: Vec<Header>,
    /// Only writes of this producer, as `ottla state blame` shows it; may be repeated
    #[arg(long, value_name = "ID", value_parser = clap::value_parser!(i64).range(0..))]
    producer_id: Vec<i64>,
    /// Only writes whose record satisfies this comparison, such as 'credit_limit=0'. If it is
    /// repeated, all must hold
    #[arg(long = "where", value_name = "CONDITION")]
    conditions: Vec<String>,
    /// Only the changes of this field, such as address.city; may be repeated
    #[arg(long, value_name = "FIELD")]
    field: Vec<FieldPath>,
    #[command(flatten)]
    prefix: PrefixArgs,
    /// The value for a field that was changed again since. Without this flag it keeps the later
    /// one, and --yes exits with code 7
    #[arg(long, value_enum, value_name = "SIDE")]
    conflicts: Option<Conflicts>,
    /// Refuse if the changes differ from those of the plan with this id
    #[arg(long, value_name = "ID")]
    plan: Option<String>,
    /// Append the records; without this flag, the plan is only shown
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    values: FieldArgs,
    #[command(flatten)]
    write: WriteArgs,
}

pub(super) fn run(args: &UndoArgs, client: &ClientArgs) -> Outcome {
    let topic = &args.topic;
    let from = cut::parse(&args.from)?;
    let choice = Choice {
        prefix: args.prefix.bytes()?,
        headers: args.header.clone(),
        producer_ids: args.producer_id.clone(),
        filter: parse_conditions(&args.conditions)?,
        fields: args.field.clone(),
    };
    let to = args
        .to
        .as_deref()
        .map_or_else(|| choice.default_end(), cut::parse)?;
    let mut session = Session::open(client)?;
    let period = session.ask(|brokers| Period::resolve(brokers, topic, &from, &to));
    let undo = Undo {
        period: period.map_err(without_partial)?,
        choice,
        side: match args.conflicts {
            Some(Conflicts::Earlier) => Side::Earlier,
            Some(Conflicts::Later) | None => Side::Later,
        },
        plan: args.plan.clone(),
    };
    let mut cluster = client.connect()?;
    let mut codec = args.values.decoder(&session, client);
    let mut transaction = None;
    if args.yes {
        transaction = Some(args.write.begin(topic, client)?);
        session.catch_interrupt()?;
    }
    let mut printer = Printer::new(client.output, &["action", "key", "field", "now", "earlier"]);
    let prepared = session.run(|brokers| {
        let list = |line: Line<'_>| print(line, &mut printer);
        undo.prepare(
            brokers,
            &mut cluster,
            &mut codec,
            transaction.as_mut(),
            list,
        )
    });
    let prepared = prepared.map_err(without_partial)?;
    let committed = transaction.map(commit).transpose()?;
    let report = prepared.report(&mut cluster, committed.as_ref());
    let printed = printer.finish();
    print_summary(args, &undo.period, &report);
    printed?;
    if args.yes {
        check_complete(args, &report)
    } else {
        Ok(())
    }
}

fn print(line: Line<'_>, printer: &mut Printer) -> Outcome {
    let change = line.change;
    let cells = [
        Some(change.action.name().as_bytes()),
        Some(line.key),
        Some(change.field.as_bytes()).filter(|path| !path.is_empty()),
        change.now.as_deref(),
        change.earlier.as_deref(),
    ];
    printer.line(&line, &cells)
}

fn print_summary(args: &UndoArgs, period: &Period, report: &Report) {
    for warning in &report.warnings {
        notice!("warning: {warning}");
    }
    let keys = counted(report.keys, "key");
    let conflicts = counted(report.conflicts, "conflict");
    let writes = counted(report.writes, "write");
    notice!(
        "{writes} chosen after {} up to {}",
        shown(&period.from),
        shown(&period.to)
    );
    if report.keys == 0 {
        notice!("nothing to undo, {conflicts}");
    } else if args.yes {
        notice!("{keys} corrected, {conflicts}");
    } else {
        notice!("{keys} to correct, {conflicts}");
        notice!(
            "nothing was written; --plan {} --yes makes these changes",
            report.plan
        );
    }
    if report.conflicts > 0 && args.conflicts.is_none() && !args.yes {
        log_notice("a conflict is left as it is, unless you add --conflicts earlier");
    }
}

/// Fails if faulty values may remain that the user has not accepted.
fn check_complete(args: &UndoArgs, report: &Report) -> Outcome {
    for key in &report.concurrent {
        notice!("written during the commit: {}", brief(key));
    }
    let (why, hint) = if !report.concurrent.is_empty() {
        (
            "other producers wrote corrected keys, and may have kept the faulty values".to_owned(),
            "run the command again: it lists such values as conflicts",
        )
    } else if report.impossible > 0 {
        (
            format!(
                "{} cannot be encoded",
                counted(report.impossible, "corrected value")
            ),
            "write those keys with `ottla produce`",
        )
    } else if report.conflicts > 0 && args.conflicts.is_none() {
        (
            format!(
                "it has left {} alone",
                counted(report.conflicts, "conflict")
            ),
            "choose a side with --conflicts earlier or --conflicts later",
        )
    } else {
        return Ok(());
    };
    let what = "the undo has finished, but some fields may not have their earlier values";
    Err(Fault::new("E1762", Exit::Partial, what).why(why).hint(hint))
}
