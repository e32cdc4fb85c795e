//! What a table has learnt from its records, besides its columns. With it, a record gives the same
//! row whenever it is converted.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_schema::typed::{Identity, Inferred};
use serde::{Deserialize, Serialize};

use crate::kept::KeptSchemas;
use crate::timeline::{Mapping, Mode, Timeline};
use crate::{Cause, Columns, Error, Order, Schemas};

/// The rules by which a table converts records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Rules {
    /// Each record is converted alone. This holds for exports, and below feature level 2.
    #[default]
    Basic,
    /// A table that began with the basic rules keeps the names and types of its columns.
    FrozenColumns,
    Full,
}

/// What the user has said about the records.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hints {
    pub renames: Vec<(String, String)>,
    /// The subject and the Protobuf message for values without a schema id.
    pub subject: Option<String>,
    pub message: Option<String>,
    pub infers: bool,
}

impl Hints {
    pub fn decodes_like(&self, other: &Hints) -> bool {
        (&self.subject, &self.message, self.infers)
            == (&other.subject, &other.message, other.infers)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct History {
    pub rules: Rules,
    pub(crate) hints: Hints,
    pub(crate) schemas: KeptSchemas,
    pub(crate) timelines: Vec<Timeline>,
    pub(crate) inferred: Inferred,
    /// The latest TRUNCATE event.
    pub(crate) truncate: Option<Order>,
    /// Identifies the schema of the first decoded key.
    pub(crate) key_schema: Option<u64>,
    /// By the name of a key's type: the fields that all its versions have.
    pub(crate) key_fields: BTreeMap<String, Vec<Identity>>,
    /// Increases whenever earlier keys get another identity.
    pub key_revision: u32,
    /// A key may have records with different bytes, or in different partitions. Compaction treats
    /// those as different keys, so it can remove a delete and keep the deleted record.
    pub has_scattered_keys: bool,
    /// Increases whenever the rows that were written must be converted again.
    pub revision: u32,
}

/// The mappings by timeline and version.
pub(crate) type Mappings = Vec<Vec<Arc<Mapping>>>;

impl History {
    fn has_several_streams(&self) -> bool {
        self.timelines.iter().filter(|it| it.is_stream).count() > 1
    }

    /// Returns the event before which no record has a row.
    pub fn truncate(&self) -> Option<Order> {
        self.truncate.filter(|_| !self.has_several_streams())
    }

    /// Returns the doubts that no change of a row can end, with the timestamps of their events.
    pub fn lasting_doubts(&self) -> Vec<(Cause, i64)> {
        let changes = self
            .timelines
            .iter()
            .filter_map(|it| it.key_change(&self.hints.renames));
        let changes = changes.filter(|it| {
            self.truncate()
                .is_none_or(|truncate| it.is_after(&truncate))
        });
        let ignored = self.truncate.filter(|_| self.has_several_streams());
        let ignored = ignored.map(|it| (Cause::TruncateIgnored, it.timestamp_ms));
        Vec::from_iter(
            changes
                .map(|it| (Cause::KeyChanged, it.timestamp_ms))
                .chain(ignored),
        )
    }

    pub fn key_schema_count(&self) -> usize {
        self.schemas.key_count()
    }

    /// Takes the registry's changes for the records from `offsets` on. Returns true if the registry
    /// has given a known id to another schema of this topic.
    pub fn refresh_schemas(
        &mut self,
        registry: &mut dyn Schemas,
        offsets: &[i64],
    ) -> Result<bool, Error> {
        self.schemas.refresh(registry, &self.hints, offsets)
    }

    pub(crate) fn mode_of(&self, timeline: &Timeline) -> Mode {
        match self.rules {
            Rules::Full if timeline.is_stream && !self.has_several_streams() => Mode::Newest,
            Rules::Full => Mode::Union,
            _ => Mode::Frozen,
        }
    }

    pub(crate) fn mappings(&self) -> Mappings {
        let of = |it: &Timeline| it.mappings(self.mode_of(it), &self.hints.renames);
        let all = self.timelines.iter().map(of);
        all.map(|of_one| of_one.into_iter().map(Arc::new).collect())
            .collect()
    }
}

impl Columns {
    /// Changes the history, removes the columns that no version feeds any more, and notes whether
    /// that changes any row.
    pub(crate) fn revise(&mut self, change: impl FnOnce(&mut History)) -> Mappings {
        let before = self.history.mappings();
        change(&mut self.history);
        let after = self.history.mappings();
        let is_same = |old: &Mapping, new: &Mapping| {
            (&old.members, &old.feeds, &old.doubts) == (&new.members, &new.feeds, &new.doubts)
        };
        let keeps_rows = before.iter().zip(&after).all(|(before, after)| {
            let mut after = after.iter();
            before.iter().all(|old| after.any(|new| is_same(old, new)))
        });
        let fed = Vec::from_iter(after.iter().flatten().map(|it| &it.members[..]));
        let has_removed =
            self.history.rules == Rules::Full && !fed.is_empty() && self.retain_fed_by(&fed);
        self.history.revision += u32::from(has_removed || !keeps_rows);
        after
    }

    pub fn has_schemas(&self) -> bool {
        self.has_typed_keys || self.has_typed_values
    }

    pub fn set_hints(&mut self, hints: &Hints) {
        if self.history.hints.subject != hints.subject {
            self.history.schemas.forget_named();
        }
        if self.history.hints != *hints {
            self.revise(|history| history.hints = hints.clone());
        }
    }

    /// Forgets the events from these offsets on, which the log may have replaced with others.
    pub fn forget_events(&mut self, from: &BTreeMap<i32, i64>) {
        let is_void = |it: &Order| {
            from.get(&it.partition)
                .is_some_and(|from| it.offset >= *from)
        };
        if !from.is_empty() {
            self.revise(|history| {
                history.truncate.take_if(|it| is_void(it));
                for timeline in history.timelines.iter_mut().filter(|it| it.is_stream) {
                    timeline.versions.retain(|it| !is_void(&it.first));
                }
            });
        }
    }

    /// Prepares for a conversion of all records. With `is_anew`, it chooses columns as a new table
    /// does. Otherwise they keep their names, which would depend on the order of the rows.
    pub fn restart(&mut self, is_anew: bool) {
        self.history.schemas.apply_newest_named();
        let has_named = self.history.hints.subject.is_some();
        self.history
            .timelines
            .retain(|it| it.is_stream || !has_named);
        if !is_anew {
            self.tally = Some(Default::default());
            return self.make_portable();
        }
        let history = std::mem::take(&mut self.history);
        *self = Columns {
            last_id: self.last_id,
            version: self.version + 1,
            has_typed_keys: self.has_typed_keys,
            has_typed_values: self.has_typed_values,
            history,
            ..Columns::new()
        };
    }
}
