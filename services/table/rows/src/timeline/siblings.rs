//! Applies a migration to the other partitions of a database table.
//!
//! Each partition or shard has its own name in the events, and so its own timeline. One whose rows
//! do not change never shows the migration itself.

use super::{Mapping, Mode, Timeline, Version};
use crate::Order;

impl Timeline {
    /// Returns the other tables that have had the same columns.
    pub(crate) fn twins<'a>(&self, all: &'a [Timeline]) -> impl Iterator<Item = &'a Timeline> {
        let is_own = |theirs: &Version| self.versions.iter().any(|it| it.has_fields_of(theirs));
        let others = all
            .iter()
            .filter(|it| self.is_stream && it.is_stream && it.source != self.source);
        others.filter(move |it| it.versions.iter().any(is_own))
    }

    /// Returns this table's snapshot if it has probably read the rows of the other tables again.
    /// A partitioned table has the columns of its partitions, and its name usually begins theirs.
    pub(crate) fn snapshot_as_parent(&self, all: &[Timeline]) -> Option<Order> {
        let name = self.source.trim_end_matches('/');
        let is_partition = |it: &Timeline| {
            it.source
                .strip_prefix(name)
                .is_some_and(|it| it.starts_with('_'))
        };
        self.snapshot.filter(|_| self.twins(all).any(is_partition))
    }

    /// Returns a mapping for each version. `all` are the timelines of the topic.
    pub(crate) fn mappings_among(
        &self,
        all: &[Timeline],
        mode: Mode,
        renames: &[(String, String)],
    ) -> Vec<Mapping> {
        let is_sibling = |it: &&Timeline| {
            it.is_stream
                && (self.is_stream, self.is_inferred) == (true, it.is_inferred)
                && it.source != self.source
        };
        let mut candidates = Vec::from_iter(all.iter().filter(is_sibling).flat_map(|it| {
            let predecessors = [None].into_iter().chain(it.versions.iter().map(Some));
            it.versions.iter().zip(predecessors)
        }));
        candidates.sort_by_key(|it| (it.0.first.source_ms, it.0.first.source_position));
        let mut whole = Timeline {
            versions: Vec::new(),
            ..self.clone()
        };
        let mut places = Vec::new();
        let mut returns = Vec::new();
        for (at, own) in self.versions.iter().enumerate() {
            let next = self.versions.get(at + 1);
            let place = whole.versions.len();
            whole.versions.push(own.clone());
            for (other, predecessor) in &candidates {
                let is_in_time = next.is_none_or(|it| it.first.is_after(&other.first));
                if is_in_time && other.continues(*predecessor, &whole.versions) {
                    whole.versions.push(Version::clone(other));
                }
            }
            let missed = &whole.versions[place + 1..];
            places.push(place);
            returns.push(
                missed
                    .iter()
                    .find(|it| it.has_fields_of(own))
                    .map(|it| it.first),
            );
            // The migrations were this partition's too only if they lead to its next version.
            if let Some(next) = next {
                let count = missed.iter().rposition(|it| it.has_fields_of(next));
                whole.versions.truncate(place + 1 + count.unwrap_or(0));
            }
        }
        let mappings = whole.mappings(&places, mode, renames).into_iter();
        let with_end = |(mapping, until)| Mapping { until, ..mapping };
        mappings.zip(returns).map(with_end).collect()
    }
}

impl Version {
    fn has_fields_of(&self, other: &Version) -> bool {
        self.fields_signature == other.fields_signature
    }

    /// Whether this version of a sibling comes next after `versions`. Shards are migrated one after
    /// another, so an earlier schema counts only if the sibling came to it from the last one.
    fn continues(&self, predecessor: Option<&Version>, versions: &[Version]) -> bool {
        let last = &versions[versions.len() - 1];
        let is_known = |version: &Version| versions.iter().any(|it| it.has_fields_of(version));
        self.first.is_after(&last.first)
            && !self.has_fields_of(last)
            && match predecessor {
                Some(it) => it.has_fields_of(last) || is_known(it) && !is_known(self),
                None => self.may_follow(last) && !is_known(self),
            }
    }

    /// Whether the first version of a new partition looks like `older` after a column was added or
    /// renamed. Debezium's router gives the keys of all partitions one name.
    fn may_follow(&self, older: &Version) -> bool {
        let pairs = self.fields.iter().zip(&older.fields);
        let renamed = pairs.filter(|(new, old)| new.name != old.name).count();
        !self.key_name.is_empty()
            && self.key_name == older.key_name
            && self.first.source_position != older.first.source_position
            && self.has_types_of(older)
            && renamed <= usize::from(self.fields.len() == older.fields.len())
    }
}
