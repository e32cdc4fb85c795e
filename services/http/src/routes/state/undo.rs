//! Undoes the chosen writes of a period in one transaction or live, or shows the plan for that.

use std::collections::HashMap;
use std::str::FromStr;

use axum::response::Response;
use ottla_admin::corrections::undo::{Appender, Choice, Line, Mode, Period, Rules, Side, Undo};
use ottla_admin::filter::Filter;
use ottla_client::cut;
use ottla_client::data_format::Formats;
use ottla_client::error::Reason;
use ottla_client::record::Text;
use ottla_protocol::batch::Compression;
use ottla_security::acl::{Operation, ResourceType};
use ottla_state::Brokers;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Value, json};

use super::revert::{LISTED_BYTES_MAX, LISTED_MAX, check_rights, commit, key_bytes};
use crate::change::Change;
use crate::decode::{Decode, Format, decoder, formats};
use crate::input::{Path, check_topic};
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
    /// The period ends at this cut. If a writer or a header is named, the default is `latest`.
    to: Option<String>,
    /// The same writes are undone in these topics too. The cuts must then be times.
    other_topics: Option<Vec<String>>,
    /// Only writes of one of these client ids.
    client_ids: Option<Vec<String>>,
    /// Only writes of one of these users.
    users: Option<Vec<String>>,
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
    /// Only these keys, each a string or `{"base64": "..."}` with the stored bytes.
    #[schemars(with = "Option<Vec<Value>>")]
    keys: Option<Vec<Box<RawValue>>>,
    /// Writes add to these numbers, so the undo subtracts what the chosen writes have added.
    sums: Option<Vec<String>>,
    /// These numbers are versions, so each correction raises them.
    version_fields: Option<Vec<String>>,
    /// These fields keep their latest values.
    ignored_fields: Option<Vec<String>>,
    /// Corrects the keys in small steps while the topic is being written, without a transaction.
    live: Option<bool>,
    /// Commits the transaction even if some keys are unknown.
    partial: Option<bool>,
    /// The format in which keys are stored. It does not apply to `keys`.
    key_format: Option<Format>,
    /// The format in which values are stored.
    value_format: Option<Format>,
    /// The value for a field that was changed again since. The default is `later`.
    conflicts: Option<Conflicts>,
    /// The `plan` of a dry run. The undo is refused if its chosen writes, its rules or its
    /// overwritten conflicts differ from that plan's.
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
    /// The number of keys that lack a record or a writer that their correction needs.
    unknown: u64,
    /// Writes of the period have been removed, so there may be wrong keys that no line names.
    lacks_writes: bool,
    /// The number of keys that are left for another run: `busy`, `in-transaction` or `scattered`.
    remaining: u64,
    /// The fields that every write changes and no rule names: probably versions, times or sums.
    always_changed: Vec<String>,
    /// The number of transactions that are undone only in part.
    partial_transactions: u64,
    /// Up to 100 lines of each `action`, with `topic`, `key`, `field`, and the values `now` and
    /// `earlier`.
    #[schemars(with = "Vec<Value>")]
    changes: Vec<Box<RawValue>>,
    /// The number of lines that are left out.
    more_changes: u64,
    /// The first 100 corrected keys that other producers wrote during the commit, or that got a
    /// faulty value again during a live undo.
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
    let mut topics = vec![topic];
    topics.extend(listed("other_topics", writes.other_topics)?);
    topics.iter().try_for_each(|topic| check_topic(topic))?;
    if writes.keys.as_ref().is_some_and(Vec::is_empty) {
        return Err(Problem::usage("keys must have an item, or be left out"));
    }
    let keys = writes.keys.iter().flatten().map(|json| key_bytes(json));
    let choice = Choice {
        prefix: writes.prefix.unwrap_or_default().into_bytes(),
        keys: keys.collect::<Result<_, _>>().map_err(Problem::usage)?,
        headers: parsed("headers", writes.headers)?,
        producer_ids: listed("producer_ids", writes.producer_ids)?,
        client_ids: listed("client_ids", writes.client_ids)?,
        users: listed("users", writes.users)?,
        filter: Filter::of_conditions(&listed("where", writes.r#where)?).map_err(Problem::usage)?,
        fields: parsed("fields", writes.fields)?,
    };
    let rules = Rules {
        sums: parsed("sums", writes.sums)?,
        versions: parsed("version_fields", writes.version_fields)?,
        ignored: parsed("ignored_fields", writes.ignored_fields)?,
    };
    let to = writes
        .to
        .as_deref()
        .map_or_else(|| choice.default_end(), cut::parse)?;
    let resolve = move |brokers: &mut dyn Brokers| {
        let periods = Period::resolve(brokers, &topics, [&from, &to], &choice)?;
        Ok((periods, choice))
    };
    let (periods, choice) = rebuild.step(Step::Short, resolve).await?;
    let undo = Undo {
        periods,
        choice,
        rules,
        side: match writes.conflicts {
            Some(Conflicts::Earlier) => Side::Earlier,
            Some(Conflicts::Later) | None => Side::Later,
        },
        mode: Mode::of(writes.live == Some(true), writes.partial == Some(true)),
        plan: writes.plan,
    };
    let formats = formats(writes.key_format, writes.value_format);
    let node = rebuild.node.clone();
    for topic in undo.topics() {
        node.must_be_allowed(Operation::Write, ResourceType::Topic, topic)?;
    }
    if let Some(topic) = undo.topics().min().filter(|_| !undo.is_live()) {
        check_rights(&node, topic)?;
    }
    let work = rebuild.step(Step::Pass, move |brokers| {
        let retries = if undo.plan.is_some() {
            ATTEMPTS_MAX - 1
        } else {
            0
        };
        for _ in 0..retries {
            match attempt(brokers, &node, &undo, formats, dry_run.0) {
                Err(problem) if problem.id == Reason::KeyWrittenSincePlan.id() => {}
                outcome => return Ok(outcome),
            }
        }
        Ok(attempt(brokers, &node, &undo, formats, dry_run.0))
    });
    work.await?.map(|undone| dry_run.answer(undone))
}

fn attempt(
    brokers: &mut dyn Brokers,
    node: &UserSession,
    undo: &Undo,
    formats: Formats,
    dry_run: bool,
) -> Answer<Undone> {
    let Period { from, to, .. } = undo.periods.first().ok_or_else(Problem::internal)?;
    let mut cluster = node.connect(CLIENT_ID, TIMEOUT)?;
    let mut codec = decoder(node, Some(Decode::Json))
        .with_defaults(true)
        .with_formats(formats);
    let mut appender = None;
    if !dry_run {
        appender = Some(undo.begin(node.connect(CLIENT_ID, TIMEOUT)?, Compression::None)?);
    }
    let mut changes = Vec::new();
    let mut listed_bytes = 0;
    let mut counts = HashMap::new();
    let list = |line: Line<'_>| -> Answer<()> {
        let count = counts.entry(line.change.action).or_insert(0);
        *count += 1;
        if *count <= LISTED_MAX && listed_bytes < LISTED_BYTES_MAX {
            let line = to_raw_value(&line).map_err(|_| Problem::internal())?;
            listed_bytes += line.get().len();
            changes.push(line);
        }
        Ok(())
    };
    let prepared = match undo.prepare(brokers, &mut cluster, &mut codec, appender.as_mut(), list) {
        Ok(prepared) => prepared,
        Err(mut problem) => {
            if let Some(left_behind) = appender.and_then(Appender::abandon) {
                problem.detail = format!("{}; {left_behind}", problem.detail).into();
            }
            return Err(problem);
        }
    };
    let transaction = appender.and_then(Appender::into_transaction);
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
        unknown: report.unknown,
        lacks_writes: report.lacks_writes,
        remaining: report.remaining,
        always_changed: report.always_changed,
        partial_transactions: report.partial_transactions,
        more_changes: (counts.values().sum::<usize>() - changes.len()) as u64,
        changes,
        concurrent: Vec::from_iter(report.concurrent.iter().map(|key| json!(Text(Some(key))))),
        warnings: report.warnings,
    })
}
