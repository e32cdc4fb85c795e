//! The table, the notices and the receipt of an erasure request.

use std::collections::BTreeSet;

use ottla_admin::forget::{Batch, Erasure, Key, Survey, UNSEEN};
use ottla_client::record::brief::quoted;
use ottla_state::key_search::{Hit, KeyNumber, Scope, Status};
use ottla_state::time_text;
use serde_json::{Value, json};

use super::Mode;
use crate::commands::produce::counted;
use crate::fault::Outcome;
use crate::output::{Table, cells, notice};

const OVERDUE: &str = "overdue: the table lags, or another key has the same values in its columns";
const COLUMNS: [&str; 8] = [
    "topic",
    "place",
    "broker",
    "status",
    "values",
    "gone_by",
    "waits_for",
    "location",
];
const KEYS_NAMED_MAX: usize = 3;

type Select = fn(&Survey) -> BTreeSet<KeyNumber>;

/// What remains of a person apart from values: its name in the receipt, and its notice.
const REMAINS: [(&str, Select, &str); 3] = [
    (
        "keys_in_tombstones",
        |it| it.observations.deleted.clone(),
        "tombstones contain the key itself, for at least delete.retention.ms",
    ),
    (
        "keys_with_tombstone_headers",
        |it| it.observations.deleted_with_headers.clone(),
        "tombstones have headers that their producer has set",
    ),
    (
        "keys_in_headers",
        |it| it.observations.in_headers.clone(),
        "records of other keys have the key as the value of a header",
    ),
];

/// One place, with what the mode makes of it.
pub(super) struct Row<'a> {
    broker: Option<i32>,
    pub(super) hit: &'a Hit,
    pub(super) gone_ms: Option<i64>,
    waits_for: &'a str,
}

pub(super) fn rows(erasure: &Erasure, mode: Mode) -> Vec<Row<'_>> {
    let mut rows = Vec::new();
    for Batch { survey, plan, .. } in &erasure.batches {
        for (broker, hit) in &survey.hits {
            let lacks_plan = mode == Mode::Check && plan.is_needed_for(hit);
            rows.push(Row {
                broker: *broker,
                hit,
                gone_ms: plan.gone_ms(survey, hit).filter(|_| !lacks_plan),
                waits_for: match hit {
                    _ if lacks_plan => "this command with --yes",
                    _ if plan.is_overdue(survey, hit) => OVERDUE,
                    _ => &hit.note,
                },
            });
        }
    }
    rows
}

/// The table has a column for the topic only if there are several.
pub(super) fn table(erasures: &[Erasure], mode: Mode) -> Table {
    let first_column = usize::from(erasures.len() == 1);
    let mut table = Table::new(&COLUMNS[first_column..]);
    for erasure in erasures {
        for row in rows(erasure, mode) {
            let values = match row.hit.status {
                Status::Has(count) => Some(count),
                _ => None,
            };
            let mut cells = cells![
                erasure.topic,
                row.hit.place.name(),
                row.broker,
                row.hit.status.name(),
                values,
                row.gone_ms.map(time_text),
                row.waits_for,
                row.hit.location
            ];
            table.row(cells.split_off(first_column));
        }
    }
    table
}

/// Prints what was searched, what remains apart from values, and what `--yes` writes.
pub(super) fn print_notices(erasures: &[Erasure], keys: &[Key], mode: Mode) {
    for erasure in erasures {
        let prefix = match erasures {
            [_] => String::new(),
            _ => format!("{}: ", erasure.topic),
        };
        let mut lines = Vec::new();
        let found = erasure.keys(Survey::keys_with_values).len();
        match (keys.len(), rows(erasure, mode).is_empty()) {
            (1, true) => lines.push("no value of the key was found".to_owned()),
            (1, false) => {}
            (count, _) => lines.push(format!("values were found for {found} of {count} keys")),
        }
        lines.push(coverage(erasure));
        lines.extend(remains(erasure, keys));
        lines.extend(plan(erasure, mode));
        for line in lines {
            notice!("{prefix}{line}");
        }
    }
    notice!("not visible from here: {UNSEEN}");
}

/// Returns the brokers and the stores that have answered every search.
fn searched(erasure: &Erasure) -> (Vec<i32>, Vec<Scope>) {
    let mut surveys = erasure.batches.iter().map(|it| &it.survey);
    let first = surveys
        .next()
        .map(|it| (it.brokers.clone(), it.stores.clone()));
    let (mut brokers, mut stores) = first.unwrap_or_default();
    for survey in surveys {
        brokers.retain(|it| survey.brokers.contains(it));
        stores.retain(|it| survey.stores.contains(it));
    }
    (brokers, stores)
}

fn coverage(erasure: &Erasure) -> String {
    let (brokers, stores) = searched(erasure);
    let mut all = vec![counted(brokers.len() as u64, "broker")];
    all.extend(stores.iter().map(|scope| match scope {
        Scope::Archive => "the archive with the tier".to_owned(),
        _ => "the tables".to_owned(),
    }));
    format!(
        "searched: {}; the key index holds no values",
        all.join(", ")
    )
}

fn remains(erasure: &Erasure, keys: &[Key]) -> Vec<String> {
    let mut lines = Vec::new();
    for (_, select, text) in REMAINS {
        let positions = erasure.keys(select);
        let named = positions.iter().take(KEYS_NAMED_MAX);
        let mut named = Vec::from_iter(named.map(|at| quoted(keys[*at].typed.as_bytes())));
        if positions.len() > KEYS_NAMED_MAX {
            named.push(format!("and {} more", positions.len() - KEYS_NAMED_MAX));
        }
        if !named.is_empty() {
            lines.push(format!("remains: {text}: {}", named.join(", ")));
        }
    }
    if let Some(source) = &erasure.mirror_of {
        lines.push(format!(
            "remains: the topic is a copy ({source}), and its source was not searched"
        ));
    }
    lines
}

fn tombstone_count(erasure: &Erasure) -> usize {
    let plans = erasure.batches.iter().map(|it| &it.plan);
    plans.map(|it| it.tombstones.len()).sum()
}

fn plan(erasure: &Erasure, mode: Mode) -> Option<String> {
    let plans = erasure.batches.iter().map(|it| &it.plan);
    let partitions = BTreeSet::from_iter(plans.flat_map(|it| it.compactions.keys()));
    let noun = if partitions.len() == 1 {
        "partition"
    } else {
        "partitions"
    };
    let list = Vec::from_iter(partitions.iter().map(ToString::to_string)).join(", ");
    let tombstones = counted(tombstone_count(erasure) as u64, "tombstone");
    Some(match (partitions.is_empty(), mode == Mode::Erase) {
        (true, true) => "nothing was written to the topic".to_owned(),
        (true, false) => return None,
        (false, true) => {
            format!("wrote {tombstones}, and requested the compaction of {noun} {list}")
        }
        (false, false) => {
            format!("--yes writes {tombstones}, and requests the compaction of {noun} {list}")
        }
    })
}

pub(super) fn receipt(erasures: &[Erasure], keys: &[Key], mode: Mode, outcome: &Outcome) -> Value {
    let batches = erasures.iter().flat_map(|it| &it.batches);
    let fault = outcome.as_ref().err();
    let topics = erasures.iter().map(|it| receipt_of_topic(it, keys, mode));
    json!({
        "time": batches.map(|it| it.survey.now_ms()).max().map(time_text),
        "action": match mode {
            Mode::List => "list",
            Mode::Erase => "erase",
            Mode::Check => "check",
        },
        "erased": mode == Mode::Check && fault.is_none(),
        "exit_code": fault.map_or(0, |it| it.exit as u8),
        "error": fault.map(|it| json!({"id": it.id, "message": it.what})),
        "keys": Vec::from_iter(keys.iter().map(|it| &it.typed)),
        "topics": Vec::from_iter(topics),
        "not_searched": UNSEEN,
    })
}

fn receipt_of_topic(erasure: &Erasure, keys: &[Key], mode: Mode) -> Value {
    let typed = |select| Vec::from_iter(erasure.keys(select).iter().map(|at| &keys[*at].typed));
    let (brokers, stores) = searched(erasure);
    let times = rows(erasure, mode).into_iter().map(|it| it.gone_ms);
    let times: Option<Vec<i64>> = times.collect();
    let mut receipt = json!({
        "topic": erasure.topic,
        "searched": {
            "brokers": brokers,
            "archive": stores.contains(&Scope::Archive),
            "tables": stores.contains(&Scope::Tables),
        },
        "keys_with_values": typed(Survey::keys_with_values),
        "places": Vec::from_iter(table(std::slice::from_ref(erasure), mode).objects()),
        "tombstones_written": if mode == Mode::Erase { tombstone_count(erasure) } else { 0 },
        "gone_by": times.into_iter().flatten().max().map(time_text),
        "copy_of": erasure.mirror_of,
    });
    for (name, select, _) in REMAINS {
        receipt[name] = json!(typed(select));
    }
    receipt
}
