//! `ottla state undo`: its arguments, its plan and its exit codes.

use clap::{Args, ValueEnum};
use ottla_admin::corrections::undo::{
    Appender, Choice, FieldPath, Header, Line, Mode, Period, Report, Rules, Side, Undo,
};
use ottla_client::cut;
use ottla_client::record::brief::brief;

use super::at_source::SourceArgs;
use super::printer::Printer;
use super::revert::{commit, without_partial};
use super::select::{FieldArgs, parse_conditions};
use super::session::{INTERRUPTED_ID, Session, shown};
use super::{PrefixArgs, WriteArgs, topic_names};
use crate::arguments::ClientArgs;
use crate::commands::produce::counted;
use crate::fault::{Exit, Fault, Outcome};
use crate::output::{log_notice, notice};

/// The first one is left out if there is only one topic.
const COLUMNS: [&str; 6] = ["topic", "action", "key", "field", "now", "earlier"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Conflicts {
    Later,
    Earlier,
}

#[derive(Debug, Args)]
pub(crate) struct UndoArgs {
    /// Name of the topic, or several names with commas
    topic: String,
    /// Undo the writes after this time (2026-12-18T03:00:00Z; UTC if no zone is
    /// given), after this age (15m), or from these offsets on (0:120,1:98)
    #[arg(long, value_name = "CUT", allow_hyphen_values = true)]
    from: String,
    /// Undo the writes up to and including this time, before these offsets, or up to latest
    /// [default if a writer or a header is named: latest]
    #[arg(long, value_name = "CUT", allow_hyphen_values = true)]
    to: Option<String>,
    /// Only writes of this client id, as `ottla state writers` shows it; may be repeated
    #[arg(long, value_name = "ID")]
    by_client: Vec<String>,
    /// Only writes of this user, such as alice or User:alice; may be repeated
    #[arg(long, value_name = "USER")]
    by_user: Vec<String>,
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
    /// Only this key; may be repeated
    #[arg(long, value_name = "KEY", allow_negative_numbers = true)]
    key: Vec<String>,
    #[command(flatten)]
    prefix: PrefixArgs,
    /// Writes add to this number, so subtract what the chosen writes have added; may be repeated
    #[arg(long, value_name = "FIELD")]
    sum: Vec<FieldPath>,
    /// This number is a version, so each correction raises it; may be repeated
    #[arg(long, value_name = "FIELD")]
    version_field: Vec<FieldPath>,
    /// This field keeps its latest value, and is never a conflict; may be repeated
    #[arg(long, value_name = "FIELD")]
    ignore_field: Vec<FieldPath>,
    /// Correct the keys in small steps while the topic is being written, instead of in one
    /// transaction. Keys that remain are listed, and give exit code 7
    #[arg(long)]
    live: bool,
    /// Commit the transaction even if needed records of some keys are gone. Those keys are listed,
    /// and give exit code 7
    #[arg(long)]
    partial: bool,
    /// The value for a field that was changed again since. Without this flag it keeps the later
    /// one, and --yes exits with code 7
    #[arg(long, value_enum, value_name = "SIDE")]
    conflicts: Option<Conflicts>,
    /// Refuse if the chosen writes, the rules or the overwritten conflicts differ from those of the
    /// plan with this id
    #[arg(long, value_name = "ID")]
    plan: Option<String>,
    /// Append the records; without this flag, the plan is only shown
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    source: SourceArgs,
    #[command(flatten)]
    values: FieldArgs,
    #[command(flatten)]
    write: WriteArgs,
}

impl UndoArgs {
    fn choice(&self) -> Outcome<Choice> {
        let key_bytes = |key: &String| self.values.formats.key_bytes(key);
        Ok(Choice {
            prefix: self.prefix.bytes()?,
            keys: self.key.iter().map(key_bytes).collect::<Outcome<_>>()?,
            headers: self.header.clone(),
            producer_ids: self.producer_id.clone(),
            client_ids: self.by_client.clone(),
            users: self.by_user.clone(),
            filter: parse_conditions(&self.conditions)?,
            fields: self.field.clone(),
        })
    }

    fn undo(&self, periods: Vec<Period>, choice: Choice) -> Undo {
        Undo {
            periods,
            choice,
            rules: Rules {
                sums: self.sum.clone(),
                versions: self.version_field.clone(),
                ignored: self.ignore_field.clone(),
            },
            side: match self.conflicts {
                Some(Conflicts::Earlier) => Side::Earlier,
                Some(Conflicts::Later) | None => Side::Later,
            },
            mode: Mode::of(self.live || self.source.at_source, self.partial),
            plan: self.plan.clone(),
        }
    }
}

pub(super) fn run(args: &UndoArgs, client: &ClientArgs) -> Outcome {
    let topics = topic_names(&args.topic)?;
    let from = cut::parse(&args.from)?;
    let choice = args.choice()?;
    let to = args
        .to
        .as_deref()
        .map_or_else(|| choice.default_end(), cut::parse)?;
    let mut session = Session::open(client)?;
    let mut cluster = client.connect()?;
    let writes = args.yes.then(|| args.write.compression.into());
    let at_source = args.source.connect(&mut cluster, &topics, writes, client)?;
    let (at_source, lag) = at_source.unzip();
    let lag = lag
        .flatten()
        .map(|lag| format!("{lag}, and faulty writes among those stay"));
    let periods = session.ask(|brokers| Period::resolve(brokers, &topics, [&from, &to], &choice));
    let undo = args.undo(periods.map_err(without_partial)?, choice);
    let mut codec = args.values.decoder(&session, client);
    let mut appender = None;
    if let Some(compression) = writes {
        appender = Some(match at_source {
            Some(source) => Appender::AtSource(source.into()),
            None => undo.begin(client.connect()?, compression)?,
        });
        session.catch_interrupt()?;
    }
    let first_column = usize::from(topics.len() == 1);
    let mut printer = Printer::new(client.output, &COLUMNS[first_column..]);
    let prepared = session.run(|brokers| {
        let list = |line: Line<'_>| printer.line(&line, &cells(line)[first_column..]);
        undo.prepare(brokers, &mut cluster, &mut codec, appender.as_mut(), list)
    });
    let prepared = match prepared {
        Ok(prepared) => prepared,
        Err(fault) => return Err(abandon(fault, appender, printer)),
    };
    let transaction = appender.and_then(Appender::into_transaction);
    let committed = transaction.map(commit).transpose()?;
    let report = prepared.report(&mut cluster, committed.as_ref());
    let printed = printer.finish();
    print_summary(args, &undo, &report);
    printed?;
    lag.iter().for_each(|lag| log_notice(lag));
    if args.yes {
        check_complete(args, &report, lag)
    } else {
        Ok(())
    }
}

/// Ends an undo that has failed, and says what it has left in the log.
fn abandon(mut fault: Fault, appender: Option<Appender>, printer: Printer) -> Fault {
    let is_live = matches!(appender, Some(Appender::Live(_) | Appender::AtSource(_)));
    if let Some(left_behind) = appender.and_then(Appender::abandon) {
        // The lines of a live undo are done, unlike those of an aborted transaction.
        if is_live {
            printer.finish().ok();
        }
        log_notice(&left_behind);
    }
    if fault.id == INTERRUPTED_ID {
        "interrupted".clone_into(&mut fault.what);
    }
    without_partial(fault)
}

fn cells(line: Line<'_>) -> [Option<&[u8]>; COLUMNS.len()] {
    let change = line.change;
    [
        Some(line.topic.as_bytes()),
        Some(change.action.name().as_bytes()),
        Some(line.key),
        Some(change.field.as_bytes()).filter(|path| !path.is_empty()),
        change.now.as_deref(),
        change.earlier.as_deref(),
    ]
}

fn print_summary(args: &UndoArgs, undo: &Undo, report: &Report) {
    for warning in &report.warnings {
        notice!("warning: {warning}");
    }
    if !report.always_changed.is_empty() {
        notice!(
            "every write changes {}; name a version with --version-field, a sum with --sum, and \
             a field such as a time with --ignore-field",
            report.always_changed.join(", ")
        );
    }
    let writes = counted(report.writes, "write");
    match &undo.periods[..] {
        [Period { from, to, .. }] => {
            notice!("{writes} chosen after {} up to {}", shown(from), shown(to));
        }
        [Period { from, to, .. }, ..] => {
            let [from, to] = [from, to].map(cut::name);
            notice!("{writes} chosen after {from} up to {to}");
        }
        [] => {}
    }
    let keys = counted(report.keys, "key");
    let mut rest = counted(report.conflicts, "conflict");
    for (count, what) in [(report.unknown, "unknown"), (report.remaining, "left")] {
        if count > 0 {
            rest += &format!(", {} {what}", counted(count, "key"));
        }
    }
    let is_partial = report.unknown > 0 || report.lacks_writes;
    if report.keys == 0 && (is_partial || report.remaining > 0) {
        notice!("no key can be corrected, {rest}");
    } else if report.keys == 0 {
        notice!("nothing to undo, {rest}");
    } else if args.yes {
        notice!("{keys} corrected, {rest}");
    } else {
        notice!("{keys} to correct, {rest}");
        let flags = match undo.mode {
            Mode::Whole if is_partial => " with --live or --partial",
            _ => "",
        };
        let plan = &report.plan;
        notice!("nothing was written; --plan {plan} --yes{flags} makes these changes");
    }
    if report.conflicts > 0 && args.conflicts.is_none() && !args.yes {
        log_notice("a conflict is left as it is, unless you add --conflicts earlier");
    }
}

/// Fails if faulty values may remain that the user has not accepted.
fn check_complete(args: &UndoArgs, report: &Report, lag: Option<String>) -> Outcome {
    for key in &report.concurrent {
        match args.live || args.source.at_source {
            true => notice!("written again with a faulty value: {}", brief(key)),
            false => notice!("written during the commit: {}", brief(key)),
        }
    }
    for key in &report.races {
        notice!(
            "written at the source during its correction: {}",
            brief(key)
        );
    }
    let (why, hint) = if !report.races.is_empty() {
        (
            "corrections may have replaced the writes of other producers".to_owned(),
            "check the keys of a race with `ottla state history`, and write them at the source",
        )
    } else if report.remaining > 0 && args.source.at_source {
        (
            format!("it has left {}", counted(report.remaining, "key")),
            "run it again when the copy has caught up, and write scattered keys at the source",
        )
    } else if report.remaining > 0 {
        (
            format!("it has left {}", counted(report.remaining, "key")),
            "run it again for busy keys and open transactions, and without --live for scattered \
             keys",
        )
    } else if !report.concurrent.is_empty() {
        (
            "other producers wrote corrected keys, and may have kept the faulty values".to_owned(),
            "run the command again: it lists such values as conflicts",
        )
    } else if report.unknown > 0 || report.lacks_writes {
        (
            "the correct values of some keys are unknown".to_owned(),
            "`ottla state history` shows what is left of a key, and `ottla produce` corrects it",
        )
    } else if report.impossible > 0 {
        (
            format!(
                "{} cannot be written",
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
    } else if let Some(lag) = lag {
        (
            lag,
            "run it again when `ottla link status` shows that the copy has caught up",
        )
    } else {
        return Ok(());
    };
    let what = "the undo has finished, but some fields may not have their earlier values";
    Err(Fault::new("E1762", Exit::Partial, what).why(why).hint(hint))
}
