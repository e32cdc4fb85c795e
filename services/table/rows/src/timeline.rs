//! The versions of one kind of row in their order, and the way of each field through them.
//!
//! In a change stream, a version lasts from one migration to the next, and its events tell when
//! that was. The same schema may return, as it does when a column is dropped and added again.
//! Elsewhere old and new producers run side by side, so the registry gives the order.

mod causes;
mod mapping;
mod siblings;

use ottla_schema::typed::{Identity, Member};
use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

use crate::Order;
pub(crate) use mapping::{FIELD_NAMED_KEY, Feed, Mapping, Mode};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Timeline {
    /// The name of the database table, or of the record type.
    pub(crate) source: String,
    pub(crate) is_stream: bool,
    /// The events have no schemas, so the versions have only names. They feed no column.
    #[serde(default)]
    pub(crate) is_inferred: bool,
    /// The database cannot reorder its columns.
    #[serde(default)]
    pub(crate) has_fixed_order: bool,
    /// The first event of the table's latest snapshot.
    #[serde(default)]
    pub(crate) snapshot: Option<Order>,
    pub(crate) versions: Vec<Version>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Version {
    /// The earliest record that is known to have this version.
    pub(crate) first: Order,
    /// Outside a stream: the place of the schema in its registry, if it has an id.
    rank: Option<u64>,
    signature: u64,
    /// The signature of the fields alone.
    #[serde(default)]
    fields_signature: u64,
    /// In a stream: the name of the key's type, and the columns of the primary key.
    key_name: String,
    key: Vec<Member>,
    fields: Vec<Member>,
}

/// For each field of a version, its index in the version before.
type Step = Vec<Option<usize>>;

fn signature_of(value: &impl Serialize) -> u64 {
    XxHash3_64::oneshot(&serde_json::to_vec(value).expect("plain data can be written as JSON"))
}

impl Version {
    /// Defaults do not tell versions apart. Debezium reads them when it sends an event, so an event
    /// that is sent again may have other ones.
    pub(crate) fn new(
        first: Order,
        rank: Option<u64>,
        (key_name, key): (&str, &[Member]),
        fields: &[Member],
    ) -> Version {
        let typed = [key, fields]
            .map(|all| Vec::from_iter(all.iter().map(|it| (&it.name, &it.shape, &it.logical))));
        Version {
            first,
            rank,
            signature: signature_of(&(rank, key_name, &typed)),
            fields_signature: signature_of(&typed[1]),
            key_name: key_name.to_owned(),
            key: key.to_vec(),
            fields: fields.to_vec(),
        }
    }

    pub(crate) fn has_columns(&self, key: &[Member], fields: &[String]) -> bool {
        self.key == key && self.fields.iter().map(|it| &it.name).eq(fields)
    }

    /// Whether each position of the older version has kept its type.
    fn has_types_of(&self, older: &Version) -> bool {
        let mut pairs = self.fields.iter().zip(&older.fields);
        self.fields.len() >= older.fields.len() && pairs.all(|(new, old)| new.shape == old.shape)
    }

    fn index_of(&self, name: &str) -> Option<usize> {
        self.fields.iter().position(|it| it.name == name)
    }
}

impl Timeline {
    /// Returns the index of a record's version, or else the index at which it belongs.
    pub(crate) fn find(&self, like: &Version, order: &Order) -> Result<usize, usize> {
        let mut all = self.versions.iter();
        if !self.is_stream {
            let found = all.clone().position(|it| it.signature == like.signature);
            let is_earlier = |it: &Version| like.rank.is_none() || it.rank < like.rank;
            return found.ok_or_else(|| all.rposition(is_earlier).map_or(0, |at| at + 1));
        }
        match all.rposition(|it| !it.first.is_after(order)) {
            Some(at) if self.versions[at].signature == like.signature => Ok(at),
            Some(at) => Err(at + 1),
            None => Err(0),
        }
    }

    /// Adds a version, or moves the beginning of an equal one forward.
    pub(crate) fn insert(&mut self, at: usize, version: Version) {
        match self.versions.get_mut(at) {
            Some(next) if next.signature == version.signature => *next = version,
            _ => self.versions.insert(at, version),
        }
    }

    pub(crate) fn note_snapshot(&mut self, event: Order) {
        let replaces = |known: &Order| match known.source_position == event.source_position {
            true => event.timestamp_ms < known.timestamp_ms,
            false => event.is_after(known),
        };
        if event.source_position != Order::NONE && self.snapshot.as_ref().is_none_or(replaces) {
            self.snapshot = Some(event);
        }
    }

    /// Returns the first event of the latest snapshot, if the table had events before it.
    pub(crate) fn repeated_snapshot(&self) -> Option<Order> {
        let oldest = self.versions.first()?.first;
        self.snapshot.filter(|it| oldest.precedes_snapshot(it))
    }

    /// Returns a step for each version.
    fn steps(&self, renames: &[(String, String)]) -> Vec<Step> {
        let mut steps = Vec::from_iter(self.versions.iter().map(|it| vec![None; it.fields.len()]));
        let pairs = || (1..).zip(self.versions.windows(2));
        let link = |step: &mut Step, new: usize, old: Option<usize>| {
            if step[new].is_none() && !step.contains(&old) {
                step[new] = old;
            }
        };
        // A hint stays in the configuration, but it describes only one migration.
        for (old, new) in renames {
            let fitting = pairs().filter_map(|(at, pair)| {
                let indexes = (pair[0].index_of(old)?, pair[1].index_of(new)?);
                let objections = (
                    pair[0].index_of(new).is_some(),
                    pair[1].index_of(old).is_some(),
                );
                let is_free = steps[at][indexes.1].is_none();
                // Both names stay if columns exchange their names.
                let is_exchange = indexes.0 == indexes.1
                    && pair[1].has_types_of(&pair[0])
                    && renames.iter().any(|it| it.0 == *new);
                (is_free && (objections != (true, true) || is_exchange))
                    .then_some((objections, at, indexes))
            });
            if let Some((_, at, (old, new))) = fitting.min() {
                link(&mut steps[at], new, Some(old));
            }
        }
        for (at, pair) in pairs() {
            let with = |identity: &Identity| {
                pair[0]
                    .fields
                    .iter()
                    .position(|it| it.identity == *identity)
            };
            // Connect's converter numbers the fields of a Protobuf message by their position.
            for (index, field) in pair[1]
                .fields
                .iter()
                .enumerate()
                .filter(|_| !self.is_stream)
            {
                let old = match (&field.identity, with(&field.identity)) {
                    (Identity::Number(..), same) => same,
                    (_, None) => field.aliases.iter().find_map(with),
                    (_, Some(_)) => None,
                };
                link(&mut steps[at], index, old);
            }
            for (index, field) in pair[1].fields.iter().enumerate() {
                let old = pair[0].index_of(&field.name);
                link(
                    &mut steps[at],
                    index,
                    old.or_else(|| field.aliases.iter().find_map(with)),
                );
            }
            if self.has_fixed_order {
                unlink_moved(&mut steps[at], &pair[0], &pair[1]);
            }
        }
        steps
    }
}

/// A column that now comes after one that followed it is a new column with the old name.
fn unlink_moved(step: &mut Step, older: &Version, newer: &Version) {
    let mut last = None;
    for (link, field) in step.iter_mut().zip(&newer.fields) {
        link.take_if(|old| Some(*old) < last && older.fields[*old].name == field.name);
        last = last.max(*link);
    }
}
