//! What a table has learnt from its records, besides its columns. With it, a record gives the same
//! row whenever it is converted.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_schema::typed::{Identity, Inferred};
use serde::{Deserialize, Serialize};

use crate::kept::KeptSchemas;
use crate::key_forms::KeyForms;
use crate::key_types::{KeyDefault, KeyShapes};
use crate::timeline::{Mapping, Mode, Timeline};
use crate::{Cause, Columns, Doubt, Error, Options, Order, Schemas};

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
            && (!self.infers || self.renames == other.renames)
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
    #[serde(default)]
    pub(crate) key_defaults: Vec<KeyDefault>,
    #[serde(default)]
    pub(crate) key_shapes: KeyShapes,
    /// Increases whenever earlier keys get another identity.
    pub key_revision: u32,
    /// A key may have records with different bytes, or in different partitions. Compaction treats
    /// those as different keys, so it can remove a delete and keep the deleted record.
    pub has_scattered_keys: bool,
    #[serde(default)]
    pub(crate) key_forms: KeyForms,
    /// A record has had data that its schema does not declare.
    #[serde(default)]
    pub(crate) has_undeclared: bool,
    /// The doubts that one record is enough for, with that record's timestamp.
    #[serde(default)]
    noticed: Vec<(Cause, i64)>,
    /// Increases whenever the rows that were written must be converted again.
    pub revision: u32,
}

/// The mappings by timeline and version.
pub(crate) type Mappings = Vec<Vec<Arc<Mapping>>>;

impl History {
    fn has_several_streams(&self) -> bool {
        let mut streams = self.timelines.iter().filter(|it| it.is_stream);
        let first = streams.next().map(|it| &it.source);
        streams.any(|it| Some(&it.source) != first)
    }

    /// Notes a doubt, unless it is known. One that the user has accepted thus stays accepted.
    pub fn notice(&mut self, cause: Cause, timestamp_ms: i64) {
        if !self.noticed.iter().any(|it| it.0 == cause) {
            self.noticed.push((cause, timestamp_ms.max(0)));
        }
    }

    pub fn notice_again(&mut self, cause: Cause, timestamp_ms: i64) {
        self.noticed
            .retain(|it| it.0 != cause || it.1 >= timestamp_ms);
        self.notice(cause, timestamp_ms);
    }

    /// Takes an update or a delete of a key that has had no event. If another table has the same
    /// columns, the key's row is probably one of that table, which has been renamed.
    pub fn notice_change_without_row(&mut self, timestamp_ms: i64) {
        let all = &self.timelines;
        if all.iter().any(|it| it.twins(all).next().is_some()) {
            self.notice(Cause::SourceRenamed, timestamp_ms);
        }
    }

    /// Returns the first event of the latest snapshot that has read a table again. The source has
    /// sent no deletes for the rows that such a snapshot did not find.
    pub fn repeated_snapshot(&self) -> Option<Order> {
        let all = self
            .timelines
            .iter()
            .filter_map(Timeline::repeated_snapshot);
        all.max_by_key(|it| it.timestamp_ms)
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
        let all = &self.timelines;
        let parents = all.iter().filter_map(|it| it.snapshot_as_parent(all));
        Vec::from_iter(
            changes
                .map(|it| (Cause::KeyChanged, it.timestamp_ms))
                .chain(ignored)
                .chain(parents.map(|it| (Cause::ParentInSnapshot, it.timestamp_ms)))
                .chain(self.noticed.iter().cloned()),
        )
    }

    pub fn renames(&self) -> &[(String, String)] {
        &self.hints.renames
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
        options: Options,
    ) -> Result<bool, Error> {
        let named = self.schemas.named_count();
        let has_reused_id = self.schemas.refresh(registry, &self.hints, offsets)?;
        // Earlier records may have fields that only the new version of the named subject declares.
        self.revision +=
            u32::from(!options.is_log && named > 0 && self.schemas.named_count() > named);
        Ok(has_reused_id)
    }

    pub(crate) fn mode_of(&self, timeline: &Timeline) -> Mode {
        match self.rules {
            _ if timeline.is_inferred => Mode::Union,
            Rules::Full if timeline.is_stream && !self.has_several_streams() => Mode::Newest,
            Rules::Full => Mode::Union,
            _ => Mode::Frozen,
        }
    }

    pub(crate) fn mappings(&self) -> Mappings {
        let renames = &self.hints.renames;
        let of = |it: &Timeline| it.mappings_among(&self.timelines, self.mode_of(it), renames);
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
            (old.signature, old.until) == (new.signature, new.until)
                && (&old.members, &old.feeds, &old.doubts)
                    == (&new.members, &new.feeds, &new.doubts)
                && (old.unfed == new.unfed || !self.history.has_undeclared)
        };
        let keeps_rows = before.iter().zip(&after).all(|(before, after)| {
            let mut after = after.iter();
            before.iter().all(|old| after.any(|new| is_same(old, new)))
        });
        let all = after.iter().zip(&self.history.timelines);
        let typed = all.filter(|it| !it.1.is_inferred).flat_map(|it| it.0);
        let fed = Vec::from_iter(typed.map(|it| &it.members[..]));
        let has_removed =
            self.history.rules == Rules::Full && !fed.is_empty() && self.retain_fed_by(&fed);
        self.history.revision += u32::from(has_removed || !keeps_rows);
        after
    }

    /// Returns a doubt for each `earlier` column whose field has since got another column.
    pub fn retyped_since(&self, earlier: &Columns) -> Vec<Doubt> {
        let is_new = |id: i32| earlier.root.column(id).is_none();
        let retyped = earlier.root.links.iter().filter(|(field, _)| {
            self.root
                .links
                .iter()
                .any(|it| it.0 == *field && is_new(it.1))
        });
        let columns = retyped.filter_map(|it| self.root.column(it.1));
        columns
            .map(|it| Doubt::new(&it.name, Cause::Retyped))
            .collect()
    }

    pub fn has_schemas(&self) -> bool {
        self.has_typed_keys || self.has_typed_values
    }

    pub fn set_hints(&mut self, hints: &Hints) {
        if self.history.hints.subject != hints.subject {
            self.history.schemas.forget_named();
        }
        if self.history.hints.renames != hints.renames {
            self.history.inferred = Inferred::default();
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
                    timeline.snapshot.take_if(|it| is_void(it));
                }
            });
        }
    }

    /// Prepares for a conversion of all records. With other rules, it chooses columns as a new
    /// table does. A log table with fields keeps its columns, whose names depend on row order.
    pub fn restart(&mut self, options: Options, has_other_rules: bool) {
        // JSON has no field numbers, so only its earlier versions can follow a rename.
        let keeps_versions =
            !options.is_log && !has_other_rules && self.history.schemas.is_named_json();
        if self.history.hints.subject.is_some() && !keeps_versions {
            self.history.schemas.apply_newest_named();
            self.history.timelines.retain(|it| it.is_stream);
        }
        if !has_other_rules || options.is_log && self.has_schemas() {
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
