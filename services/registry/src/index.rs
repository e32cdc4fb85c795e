//! The contents of `_schemas`, in memory. Applying a record cannot fail and parses no schema, and a
//! log yields the same results after compaction as before.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use uuid::Uuid;

use crate::bodies::{Deleted, Mode, Version};
use crate::lookups::Lookups;
use crate::records::{Change, Configured, Encoded, Entry, Record};
use crate::subject::{DEFAULT_CONTEXT, Subject};

/// A subject and one of its versions.
pub(crate) type VersionKey = (Subject, i32);

#[derive(Clone, Copy)]
pub(crate) struct VersionRef<'a> {
    pub subject: &'a Subject,
    pub version: i32,
    pub entry: &'a Entry,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Index {
    versions: BTreeMap<VersionKey, Entry>,
    /// The versions that use each id, keyed by context and id. They are in log order, and the first
    /// one defines the id's schema.
    ids: BTreeMap<(Arc<str>, i32), Vec<VersionKey>>,
    guids: BTreeMap<Uuid, BTreeSet<VersionKey>>,
    max_ids: BTreeMap<Arc<str>, MaxId>,
    pub(crate) configs: BTreeMap<Subject, Arc<Configured>>,
    pub(crate) modes: BTreeMap<Subject, Mode>,
    pub(crate) contexts: BTreeSet<Arc<str>>,
    /// For each key in our encoding, the differently encoded keys in the log that mean the same.
    /// Each needs its own tombstone, or its record would take effect again once compaction has
    /// dropped ours.
    spellings: BTreeMap<Bytes, BTreeSet<Bytes>>,
    last_seq: Option<i64>,
    pub(crate) lookups: Lookups,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct MaxId {
    seen: i32,
    /// The highest id that is stored in a separate `MaxId` record.
    noted: i32,
}

impl Deleted {
    pub(crate) fn admits(self, found: &VersionRef<'_>) -> bool {
        self == Deleted::With || found.entry.deleted == (self == Deleted::Only)
    }
}

fn found<'a>(((subject, version), entry): (&'a VersionKey, &'a Entry)) -> VersionRef<'a> {
    VersionRef {
        subject,
        version: *version,
        entry,
    }
}

impl VersionRef<'_> {
    pub(crate) fn place(&self) -> VersionKey {
        (self.subject.clone(), self.version)
    }

    pub(crate) fn tombstone(&self) -> Change {
        Change::Schema(self.subject.clone(), self.version, None)
    }
}

impl Index {
    pub fn apply(&mut self, record: Record) {
        self.lookups = Lookups::default();
        if let Some(spelling) = record.spelling {
            let key = record.change.key();
            if record.change.is_tombstone() {
                take_out(&mut self.spellings, &key, &spelling);
            } else {
                self.spellings.entry(key).or_default().insert(spelling);
            }
        }
        // If two Redpanda nodes wrote records for the same expected offset, the second write lost
        // the race and is ignored.
        if record.seq.is_some() && std::mem::replace(&mut self.last_seq, record.seq) == record.seq {
            return;
        }
        match record.change {
            Change::Schema(subject, version, Some(entry)) => self.put((subject, version), entry),
            Change::Schema(subject, version, None) => self.remove(&(subject, version)),
            Change::Config(subject, Some(config)) => {
                _ = self.configs.insert(subject, config.into())
            }
            Change::Config(subject, None) => _ = self.configs.remove(&subject),
            Change::Mode(subject, Some(mode)) => _ = self.modes.insert(subject, mode),
            Change::Mode(subject, None) => _ = self.modes.remove(&subject),
            Change::DeleteSubject(subject, last) => {
                let versions = self
                    .versions
                    .range_mut((subject.clone(), i32::MIN)..=(subject, last));
                versions.for_each(|(_, entry)| entry.deleted = true);
            }
            Change::ClearSubject(scope) => {
                let gone = self
                    .all(Deleted::Only)
                    .filter(|one| scope.covers(one.subject));
                let gone: Vec<VersionKey> = gone.map(|one| one.place()).collect();
                gone.iter().for_each(|place| self.remove(place));
            }
            Change::Context { name, exists: true } if &*name != DEFAULT_CONTEXT => {
                _ = self.contexts.insert(name)
            }
            Change::Context { name, .. } => _ = self.contexts.remove(&name),
            Change::MaxId(context, id) => {
                let max = self.max_ids.entry(context).or_default();
                max.seen = max.seen.max(id);
                max.noted = id;
            }
        }
    }

    fn put(&mut self, place: VersionKey, mut entry: Entry) {
        if let Some(old) = self.versions.get_mut(&place)
            && (old.id, &old.stored) == (entry.id, &entry.stored)
        {
            old.deleted = entry.deleted;
            return;
        }
        self.remove(&place);
        let context = place.0.context.clone();
        match self.with_id(&context, entry.id).next() {
            Some(first) if first.entry.stored == entry.stored => {
                entry.stored = first.entry.stored.clone()
            }
            Some(first) => tracing::warn!(
                id = entry.id, first = %first.subject, second = %place.0,
                "two subjects have different texts for one schema id"
            ),
            None => {}
        }
        let max = self.max_ids.entry(context.clone()).or_default();
        max.seen = max.seen.max(entry.id);
        self.ids
            .entry((context, entry.id))
            .or_default()
            .push(place.clone());
        self.guids
            .entry(entry.stored.guid)
            .or_default()
            .insert(place.clone());
        self.versions.insert(place, entry);
    }

    fn remove(&mut self, place: &VersionKey) {
        let Some(entry) = self.versions.remove(place) else {
            return;
        };
        take_out(&mut self.guids, &entry.stored.guid, place);
        let id = (place.0.context.clone(), entry.id);
        let places = self.ids.entry(id.clone()).or_default();
        places.retain(|other| other != place);
        if places.is_empty() {
            self.ids.remove(&id);
        }
    }

    /// Encodes the changes as a batch, with the extra records that make them survive compaction.
    pub(crate) fn encode(&self, changes: &[Change]) -> Vec<Encoded> {
        let mut batch = Vec::new();
        if changes.is_empty() {
            return batch;
        }
        let removes = changes
            .iter()
            .any(|one| matches!(one, Change::Schema(_, _, None)));
        for (context, max) in self.max_ids.iter().filter(|(_, max)| max.seen > max.noted) {
            // Another registry may have removed the highest id without recording it.
            if removes || self.with_id(context, max.seen).next().is_none() {
                let note = Change::MaxId(context.clone(), max.seen);
                batch.push((note.key(), note.value()));
            }
        }
        for change in changes {
            let key = change.key();
            let others = self.spellings.get(&key).filter(|_| change.is_tombstone());
            batch.extend(
                others
                    .into_iter()
                    .flatten()
                    .map(|other| (other.clone(), None)),
            );
            batch.push((key, change.value()));
        }
        batch
    }

    /// Returns whether the index already reflects this batch, so that applying it would change
    /// nothing.
    pub(crate) fn reflects(&self, batch: &[Encoded]) -> bool {
        let mut after = self.clone();
        let records = batch
            .iter()
            .flat_map(|(key, value)| Record::decode(key, value.as_deref()));
        records.flatten().for_each(|record| after.apply(record));
        after == *self
    }

    pub(crate) fn max_id(&self, context: &str) -> i32 {
        self.max_ids.get(context).map_or(0, |max| max.seen)
    }

    /// Iterates over all versions, ordered by subject and version.
    pub(crate) fn all(&self, deleted: Deleted) -> impl Iterator<Item = VersionRef<'_>> {
        self.versions
            .iter()
            .map(found)
            .filter(move |one| deleted.admits(one))
    }

    /// Iterates over a subject's versions, latest first.
    pub(crate) fn history<'a>(
        &'a self,
        subject: &Subject,
        deleted: Deleted,
    ) -> impl Iterator<Item = VersionRef<'a>> + use<'a> {
        let versions = self
            .versions
            .range((subject.clone(), i32::MIN)..=(subject.clone(), i32::MAX));
        versions
            .rev()
            .map(found)
            .filter(move |one| deleted.admits(one))
    }

    pub(crate) fn get(
        &self,
        subject: &Subject,
        version: Version,
        deleted: Deleted,
    ) -> Option<VersionRef<'_>> {
        match version {
            Version::Latest => self.history(subject, deleted).next(),
            Version::Number(number) => self
                .at(&(subject.clone(), number))
                .filter(|one| deleted.admits(one)),
        }
    }

    fn at(&self, place: &VersionKey) -> Option<VersionRef<'_>> {
        self.versions.get_key_value(place).map(found)
    }

    pub(crate) fn with_id<'a>(
        &'a self,
        context: &Arc<str>,
        id: i32,
    ) -> impl Iterator<Item = VersionRef<'a>> + use<'a> {
        let places = self.ids.get(&(context.clone(), id)).into_iter().flatten();
        places.filter_map(|place| self.at(place))
    }

    pub(crate) fn with_guid(&self, guid: Uuid) -> impl Iterator<Item = VersionRef<'_>> {
        self.guids
            .get(&guid)
            .into_iter()
            .flatten()
            .filter_map(|place| self.at(place))
    }

    /// Returns one version for each id of a context.
    pub(crate) fn distinct(&self, context: &Arc<str>) -> Vec<VersionRef<'_>> {
        let ids = self
            .ids
            .range((context.clone(), i32::MIN)..=(context.clone(), i32::MAX));
        ids.filter_map(|(_, places)| self.at(places.first()?))
            .collect()
    }

    /// Iterates over all references, as pairs of the referring version and its target.
    pub(crate) fn references(
        &self,
        deleted: Deleted,
    ) -> impl Iterator<Item = (VersionRef<'_>, VersionKey)> {
        self.all(deleted).flat_map(|from| {
            let references = from.entry.stored.content.references.iter();
            references.map(move |to| {
                (
                    from,
                    (from.subject.in_same_context(&to.subject), to.version),
                )
            })
        })
    }
}

fn take_out<K: Ord, V: Ord>(sets: &mut BTreeMap<K, BTreeSet<V>>, key: &K, value: &V) {
    if sets
        .get_mut(key)
        .is_some_and(|set| set.remove(value) && set.is_empty())
    {
        sets.remove(key);
    }
}
