//! What the next commit needs to know about a table. It is stored in the table's properties.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use ottla_client::error::Outcome;
use ottla_rows::{Columns, Options, Rules};
use ottla_state::query::{decode, encode};
use ottla_store::owner::Branch;

use crate::damaged;
use crate::losses::Gap;
use crate::metadata::Metadata;
use crate::position::Position;
use crate::settings::Upkeep;

const KIND: &str = "ottla.table";
const FORMAT: &str = "ottla.table.format";
const COLUMNS: &str = "ottla.columns";
const COLUMNS_SINCE: &str = "ottla.columns.since";
const POSITION: &str = "ottla.position";
const MISSING: &str = "ottla.missing";
const LOST: &str = "ottla.lost";
const TRUNCATED: &str = "ottla.truncated";
const BRANCH: &str = "ottla.branch";
const UPKEEP: &str = "ottla.upkeep";
/// Beyond this many ranges of missing records, a new one extends the partition's last.
const MISSING_MAX: usize = 100;

/// The values of `ottla.table` and `ottla.table.format`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Definition {
    pub kind: String,
    pub format: String,
}

impl Definition {
    pub fn is_log(&self) -> bool {
        self.kind == "log"
    }

    pub(crate) fn options(&self) -> Options {
        Options {
            is_log: self.is_log(),
            unwrap_debezium: self.format == "debezium",
            is_raw: self.format == "raw",
        }
    }
}

impl fmt::Display for Definition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{KIND}={} and {FORMAT}={}", self.kind, self.format)
    }
}

#[derive(Clone)]
pub struct Properties {
    pub definition: Definition,
    pub(crate) columns: Columns,
    /// The version whose commit last changed the columns. All later files have the same schema.
    pub(crate) columns_since: i64,
    pub position: Position,
    /// The partitions and offsets at which the table may lack records.
    pub missing: Vec<Gap>,
    /// The last version whose commit followed a truncation of the log, or 0.
    pub(crate) truncated: i64,
    /// A partition whose log was lost. It stops a log table, which has the only copy.
    pub lost: Option<i32>,
    /// The branch of the store's owner whose log the rows are from.
    pub branch: Branch,
    pub upkeep: Upkeep,
}

impl Properties {
    pub(crate) fn new(definition: Definition) -> Properties {
        Properties {
            definition,
            columns: Columns::new(),
            columns_since: 0,
            position: Position::default(),
            missing: Vec::new(),
            truncated: 0,
            lost: None,
            branch: Branch::FIRST,
            upkeep: Upkeep::default(),
        }
    }

    pub fn of(metadata: &Metadata) -> Outcome<Properties> {
        let get = |key: &str| metadata.properties.get(key);
        let read = || {
            Some(Properties {
                definition: Definition {
                    kind: get(KIND)?.clone(),
                    format: get(FORMAT)?.clone(),
                },
                columns: serde_json::from_str(get(COLUMNS)?).ok()?,
                columns_since: get(COLUMNS_SINCE)?.parse().ok()?,
                position: decode(&BASE64_STANDARD.decode(get(POSITION)?).ok()?).ok()?,
                missing: serde_json::from_str(get(MISSING)?).ok()?,
                truncated: get(TRUNCATED)?.parse().ok()?,
                lost: serde_json::from_str(get(LOST)?).ok()?,
                branch: Branch(get(BRANCH).map_or(Some(0), |it| it.parse().ok())?),
                upkeep: get(UPKEEP)
                    .map(|it| serde_json::from_str(it))
                    .transpose()
                    .ok()?
                    .unwrap_or_default(),
            })
        };
        let why = "its properties were changed, or are those of a later release";
        read().ok_or_else(|| damaged(&metadata.location, why))
    }

    pub(crate) fn to_map(&self) -> BTreeMap<String, String> {
        let all = [
            (KIND, self.definition.kind.clone()),
            (FORMAT, self.definition.format.clone()),
            (COLUMNS, serde_json::json!(self.columns).to_string()),
            (COLUMNS_SINCE, self.columns_since.to_string()),
            (POSITION, BASE64_STANDARD.encode(encode(&self.position, 0))),
            (MISSING, serde_json::json!(self.missing).to_string()),
            (TRUNCATED, self.truncated.to_string()),
            (LOST, serde_json::json!(self.lost).to_string()),
        ];
        let mut map = BTreeMap::from(all.map(|(key, value)| (key.to_owned(), value)));
        if self.upkeep.rules != Rules::Basic {
            map.insert(
                UPKEEP.to_owned(),
                serde_json::json!(self.upkeep).to_string(),
            );
        }
        if !self.branch.is_first() {
            map.insert(BRANCH.to_owned(), self.branch.to_string());
        }
        map
    }

    /// Forgets another writer's losses in the offsets that are read again, by partition.
    pub(crate) fn forget_missing(&mut self, from: &BTreeMap<i32, i64>) {
        self.missing.retain_mut(|(partition, offsets)| {
            offsets.end = offsets
                .end
                .min(from.get(&*partition).copied().unwrap_or(i64::MAX));
            offsets.start < offsets.end
        });
    }

    /// Adds a range, and joins it with those that it touches.
    pub(crate) fn note_missing(&mut self, partition: i32, mut offsets: Range<i64>) {
        let touches = |one: &Gap, new: &Range<i64>| {
            one.0 == partition && one.1.start <= new.end && new.start <= one.1.end
        };
        let mut place = self.missing.iter().position(|one| touches(one, &offsets));
        if place.is_none() && self.missing.len() >= MISSING_MAX {
            place = self.missing.iter().rposition(|one| one.0 == partition);
        }
        while let Some(at) = place {
            let (_, old) = self.missing.remove(at);
            offsets = old.start.min(offsets.start)..old.end.max(offsets.end);
            place = self.missing.iter().position(|one| touches(one, &offsets));
        }
        self.missing.push((partition, offsets));
        self.missing.sort_by_key(|one| (one.0, one.1.start));
    }

    /// Adds the gaps of links, and returns whether that is a change. A state table has no other
    /// losses, and it has those only while they are in the log.
    pub(crate) fn note_link_gaps(&mut self, gaps: &[Gap]) -> bool {
        let before = self.missing.clone();
        if !self.definition.is_log() {
            self.missing.clear();
        }
        for (partition, offsets) in gaps {
            self.note_missing(*partition, offsets.clone());
        }
        self.missing != before
    }
}
