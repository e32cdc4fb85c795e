//! Undoes the chosen writes of a period in one transaction, or shows the plan for that.

use std::str::FromStr;

use axum::response::Response;
use ottla_admin::corrections::undo::{Action, Choice, Line, Period, Side, Undo};
use ottla_admin::filter::Filter;
use ottla_client::cut;
use ottla_client::error::Reason;
use ottla_client::record::Text;
use ottla_state::Brokers;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Value, json};

use super::revert::{LISTED_BYTES_MAX, LISTED_MAX, begin, check_rights, commit};
use crate::change::Change;
use crate::decode::{Decode, decoder};
use crate::input::Path;
use crate::problem::{Answer, Problem};
use crate::rebuilds::{Rebuild, Step};
use crate::session::UserSession;
use crate::state::{CLIENT_ID, TIMEOUT};

/// An undo with the id of a plan is planned again if one of its keys is written meanwhile.
const ATTEMPTS_MAX: usize = 3;
const CONDITIONS_MAX: usize = 100;

#[derive(Clone, Copy, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
enum Conflicts {
    Later,
    Earlier,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Writes {
    /// The period begins after this cut: a time, an age, or an offset for each partition.
    from: String,
    /// The period ends at this cut. With `headers` or `producer_ids`, the default is `latest`.
    to: Option<String>,
    /// Only writes with all these headers, each as `NAME=VALUE`.
    headers: Option<Vec<String>>,
    /// Only writes of one of these producers.
    producer_ids: Option<Vec<i64>>,
    /// Only writes whose records satisfy all these comparisons.
    r#where: Option<Vec<String>>,
    /// Only the changes of these fields.
    fields: Option<Vec<String>>,
    /// Only keys with this prefix.
    prefix: Option<String>,
    /// The value for a field that was changed again since. The default is `later`.
    conflicts: Option<Conflicts>,
    /// The `plan` of a dry run. The undo is refused if its changes differ from that plan's.
    plan: Option<String>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Undone {
    from: String,
    to: String,
    /// The id of these changes.
    plan: String,
    /// The number of chosen writes.
    writes: u64,
    /// The number of keys that are corrected.
    keys: u64,
    /// The number of fields that were changed again.
    conflicts: u64,
    /// The number of keys whose corrected value cannot be encoded.
    impossible: u64,
    /// The number of transactions that are undone only in part.
    partial_transactions: u64,
    /// Up to 100 lines with the `action` undo and up to 100 others, each with `key`, `field`, and
    /// the values `now` and `earlier`.
    #[schemars(with = "Vec<Value>")]
    changes: Vec<Box<RawValue>>,
    /// The number of lines that are left out.
    more_changes: u64,
    /// The first 100 corrected keys that other producers wrote during the commit.
    concurrent: Vec<Value>,
    warnings: Vec<String>,
}

/// An empty list is refused, because it would widen the undo to all writes.
fn listed<T>(name: &str, list: Option<Vec<T>>) -> Answer<Vec<T>> {
    match list {
        Some(list) if !(1..=CONDITIONS_MAX).contains(&list.len()) => Err(Problem::usage(format!(
            "{name} must have 1 to {CONDITIONS_MAX} items, or be left out"
        ))),
        list => Ok(list.unwrap_or_default()),
    }
}

fn parsed<T: FromStr<Err = String>>(name: &str, list: Option<Vec<String>>) -> Answer<Vec<T>> {
    let parse = |text: &String| text.parse().map_err(Problem::usage);
    listed(name, list)?.iter().map(parse).collect()
}

pub(crate) async fn undo(
    Path(topic): Path<String>,
    mut rebuild: Rebuild,
    Change(writes, dry_run): Change<Writes>,
) -> Answer<Response> {
    let from = cut::parse(&writes.from)?;
    let choice = Choice {
        prefix: writes.prefix.unwrap_or_default().into_bytes(),
        headers: parsed("headers", writes.headers)?,
        producer_ids: listed("producer_ids", writes.producer_ids)?,
        filter: Filter::of_conditions(&listed("where", writes.r#where)?).map_err(Problem::usage)?,
        fields: parsed("fields", writes.fields)?,
    };
    let to = writes
        .to
        .as_deref()
        .map_or_else(|| choice.default_end(), cut::parse)?;
    let resolve = move |brokers: &mut dyn Brokers| Period::resolve(brokers, &topic, &from, &to);
    let undo = Undo {
        period: rebuild.step(Step::Short, resolve).await?,
        choice,
        side: match writes.conflicts {
            Some(Conflicts::Earlier) => Side::Earlier,
            Some(Conflicts::Later) | None => Side::Later,
        },
        plan: writes.plan,
    };
    let node = rebuild.node.clone();
    check_rights(&node, &undo.period.from.topic)?;
    let work = rebuild.step(Step::Pass, move |brokers| {
        let retries = if undo.plan.is_some() {
            ATTEMPTS_MAX - 1
        } else {
            0
        };
        for _ in 0..retries {
            match attempt(brokers, &node, &undo, dry_run.0) {
                Err(problem) if problem.id == Reason::KeyWrittenSincePlan.id() => {}
                outcome => return Ok(outcome),
            }
        }
        Ok(attempt(brokers, &node, &undo, dry_run.0))
    });
    work.await?.map(|undone| dry_run.answer(undone))
}

fn attempt(
    brokers: &mut dyn Brokers,
    node: &UserSession,
    undo: &Undo,
    dry_run: bool,
) -> Answer<Undone> {
    let Period { from, to, .. } = &undo.period;
    let mut cluster = node.connect(CLIENT_ID, TIMEOUT)?;
    let mut codec = decoder(node, Some(Decode::Json)).with_defaults(true);
    let mut transaction = (!dry_run).then(|| begin(node, &from.topic)).transpose()?;
    let mut changes = Vec::new();
    let mut listed_bytes = 0;
    let mut counts = [0, 0];
    let list = |line: Line<'_>| -> Answer<()> {
        let count = &mut counts[usize::from(line.change.action == Action::Undo)];
        *count += 1;
        if *count <= LISTED_MAX && listed_bytes < LISTED_BYTES_MAX {
            let line = to_raw_value(&line).map_err(|_| Problem::internal())?;
            listed_bytes += line.get().len();
            changes.push(line);
        }
        Ok(())
    };
    let prepared = undo.prepare(
        brokers,
        &mut cluster,
        &mut codec,
        transaction.as_mut(),
        list,
    )?;
    let committed = transaction.map(commit).transpose()?;
    let report = prepared.report(&mut cluster, committed.as_ref());
    Ok(Undone {
        from: cut::name(from),
        to: cut::name(to),
        plan: report.plan,
        writes: report.writes,
        keys: report.keys,
        conflicts: report.conflicts,
        impossible: report.impossible,
        partial_transactions: report.partial_transactions,
        more_changes: (counts[0] + counts[1] - changes.len()) as u64,
        changes,
        concurrent: Vec::from_iter(report.concurrent.iter().map(|key| json!(Text(Some(key))))),
        warnings: report.warnings,
    })
}
