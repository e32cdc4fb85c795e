//! Derives from a timeline what the fields of each version become in today's table.

use std::collections::BTreeSet;

use ottla_schema::typed::{Datum, Identity, Member, Shape};

use super::Timeline;
use super::causes::Migration;
use crate::columns::{can_share_column, names};
use crate::debezium::is_computed;
use crate::shapes::{is_widening, keeps_meaning, widened};
use crate::{Cause, Doubt, Order};

/// The identity of a database column that takes the name `key` from the record's key.
pub(crate) const FIELD_NAMED_KEY: &str = "field key";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// The table has exactly the columns of the newest version.
    Newest,
    /// Columns follow renames and wider types. Outside a change stream, dropped ones stay.
    Union,
    /// Columns keep their names and types.
    Frozen,
}

#[derive(Clone, PartialEq)]
pub(crate) enum Feed {
    Field(usize),
    Cast(usize),
    Constant(Datum),
}

#[derive(Default, PartialEq)]
pub(crate) struct Mapping {
    /// The signature of the version. A later version may have the same members and feeds.
    pub(crate) signature: u64,
    pub(crate) members: Vec<Member>,
    pub(crate) feeds: Vec<Feed>,
    /// The names of later fields that are NULL in the rows of this version, and so have no feed.
    pub(crate) unfed: Vec<String>,
    /// Each doubt with the timestamp of its migration.
    pub(crate) doubts: Vec<(Doubt, i64)>,
    /// For each field of the version: a number that it has in all versions.
    pub(crate) lineages: Vec<usize>,
    /// From this event on, the same schema is a later version, as a sibling has shown.
    pub(crate) until: Option<Order>,
}

impl Mapping {
    /// Returns the name under which the table has a field.
    pub(crate) fn name_of(&self, field: usize) -> Option<&str> {
        let is_fed = |it: &Feed| matches!(it, Feed::Field(at) | Feed::Cast(at) if *at == field);
        Some(&self.members[self.feeds.iter().position(is_fed)?].name)
    }
}

/// One field, from the version that adds it until the one that drops it.
struct Lineage<'t> {
    since: usize,
    /// The field and its index in each of those versions.
    fields: Vec<(usize, &'t Member)>,
    /// The doubts about rows from before these versions.
    causes: Vec<(usize, Cause)>,
    /// A later field has its name.
    is_replaced: bool,
}

impl<'t> Lineage<'t> {
    fn last(&self) -> &'t Member {
        self.fields[self.fields.len() - 1].1
    }

    fn end(&self) -> usize {
        self.since + self.fields.len()
    }

    fn field_in(&self, version: usize) -> Option<(usize, &'t Member)> {
        self.fields.get(version.checked_sub(self.since)?).copied()
    }

    fn has_alias(&self, field: &Member) -> bool {
        self.fields
            .iter()
            .any(|it| it.1.aliases.contains(&field.identity))
    }

    fn widest(&self, own: &Shape, version: usize) -> Shape {
        let others = (self.since..)
            .zip(&self.fields)
            .filter(|it| it.1.1.shape != *own);
        others.fold(own.clone(), |shape, (at, other)| {
            widened(&shape, &other.1.shape, at > version)
        })
    }
}

impl Timeline {
    /// Returns the mappings of the table's own versions, which have these indexes.
    pub(super) fn mappings(
        &self,
        indexes: &[usize],
        mode: Mode,
        renames: &[(String, String)],
    ) -> Vec<Mapping> {
        let lineages = self.lineages(renames);
        let last_own = indexes.last().copied().unwrap_or(0);
        Vec::from_iter(
            indexes
                .iter()
                .map(|at| self.mapping(*at, last_own, &lineages, mode)),
        )
    }

    /// Returns the first event after the last change of the primary key. After it, a new row may
    /// have replaced an unrelated one whose old key had the same value.
    pub(crate) fn key_change(&self, renames: &[(String, String)]) -> Option<Order> {
        let steps = self.steps(renames).into_iter().skip(1);
        let changed = self.versions.windows(2).zip(steps).rfind(|(pair, step)| {
            let [old, new] = [&pair[0], &pair[1]];
            let is_kept = |(before, after): (&Member, &Member)| {
                let earlier = new.index_of(&after.name).and_then(|it| step[it]);
                earlier.map_or(after, |it| &old.fields[it]).name == before.name
                    && is_widening(&before.shape, &after.shape)
                    && keeps_meaning(before, after)
            };
            (&old.key_name, old.key.len()) != (&new.key_name, new.key.len())
                || !old.key.iter().zip(&new.key).all(is_kept)
        });
        changed.map(|(pair, _)| pair[1].first)
    }

    fn lineages(&self, renames: &[(String, String)]) -> Vec<Lineage<'_>> {
        let mut all = Vec::<Lineage<'_>>::new();
        let mut current = Vec::new();
        for (at, step) in self.steps(renames).iter().enumerate() {
            let earlier = std::mem::take(&mut current);
            for (index, field) in self.versions[at].fields.iter().enumerate() {
                let number = step[index].map_or(all.len(), |old| earlier[old]);
                if number == all.len() {
                    all.push(Lineage {
                        since: at,
                        fields: Vec::new(),
                        causes: Vec::new(),
                        is_replaced: false,
                    });
                }
                all[number].fields.push((index, field));
                if self.is_stream && at > 0 {
                    let (older, newer) = (&self.versions[at - 1], &self.versions[at]);
                    let cause = Migration { older, newer, step }.cause(index);
                    all[number].causes.extend(cause.map(|it| (at, it)));
                }
                current.push(number);
            }
        }
        let mut by_end = Vec::from_iter(&mut all);
        by_end.sort_by_key(|it| it.end());
        let mut names = BTreeSet::new();
        for lineage in by_end.into_iter().rev() {
            lineage.is_replaced = !names.insert(&lineage.last().name);
        }
        all
    }

    fn mapping(&self, at: usize, last_own: usize, lineages: &[Lineage<'_>], mode: Mode) -> Mapping {
        let version = &self.versions[at];
        let newest = self.versions.len() - 1;
        let time_of = |at: usize| self.versions[at].first.timestamp_ms;
        let mut mapping = Mapping {
            signature: version.signature,
            lineages: vec![0; version.fields.len()],
            ..Mapping::default()
        };
        let mut outputs = Vec::<(usize, Member, Feed)>::new();
        for (number, lineage) in lineages.iter().enumerate().filter(|it| it.1.end() > at) {
            if let Some((index, _)) = lineage.field_in(at) {
                mapping.lineages[index] = number;
            }
            if lineage.end() > newest {
                let later = lineage.causes.iter().filter(|it| it.0 > at).cloned();
                let split = self.split_at(lineage).filter(|_| mode == Mode::Frozen);
                for (at, cause) in later.chain(split.map(|at| (at, Cause::Split))) {
                    mapping
                        .doubts
                        .push((Doubt::new(&lineage.last().name, cause), time_of(at)));
                }
            } else if self.is_stream
                && (lineage.is_replaced || mode != Mode::Frozen && lineage.end() <= last_own)
            {
                // A sibling's drop is not enough, because this table may be a shard that keeps it.
                continue;
            } else if lineage.is_replaced && lineage.field_in(at).is_some() {
                // The schema without the field may be that of another producer.
                mapping.doubts.push((
                    Doubt::new(&lineage.last().name, Cause::Returned),
                    time_of(lineage.end()),
                ));
            }
            let (member, mut feed) = self.output(lineage, at, mode);
            let is_taken = outputs.iter().any(|it| it.1.name == member.name);
            // An alias may name a field that the version before its own no longer had.
            if matches!(feed, Feed::Constant(_))
                && mode == Mode::Union
                && !self.is_stream
                && !is_taken
                && let Some(index) = version.fields.iter().position(|it| lineage.has_alias(it))
            {
                feed = Feed::Cast(index);
            }
            let is_needless = match &feed {
                Feed::Constant(it) => it.is_null() || is_taken,
                _ => false,
            };
            if mode == Mode::Newest || !is_needless {
                let place = lineage.field_in(if mode == Mode::Newest { newest } else { at });
                outputs.push((place.map_or(usize::MAX, |it| it.0), member, feed));
            } else if !self.is_stream {
                mapping.unfed.push(member.name);
            }
        }
        outputs.sort_by_key(|it| it.0);
        (mapping.members, mapping.feeds) = outputs.into_iter().map(|it| (it.1, it.2)).unzip();
        mapping
    }

    fn output(&self, lineage: &Lineage<'_>, at: usize, mode: Mode) -> (Member, Feed) {
        let own = lineage.field_in(at);
        let field = own.unwrap_or(lineage.fields[0]).1;
        let last = lineage.last();
        let mut member = match mode {
            Mode::Newest => Member::named(&last.name, last.shape.clone()),
            Mode::Union => Member::named(&last.name, lineage.widest(&field.shape, at)),
            Mode::Frozen => field.clone(),
        };
        if mode == Mode::Newest && member.name.eq_ignore_ascii_case(names::KEY) {
            member.identity = Identity::Added(FIELD_NAMED_KEY.to_owned());
        }
        // A database fills a new column once, but a reader takes any later default.
        let mut defaults = lineage.fields.iter().map(|it| &it.1.default);
        let default = match self.is_stream {
            true => defaults.next().filter(|it| !is_computed(it)),
            false => defaults.find(|it| !it.is_null()),
        };
        let feed = match own {
            Some((index, _)) if field.shape == member.shape => Feed::Field(index),
            Some((index, _)) => Feed::Cast(index),
            None => Feed::Constant(default.cloned().unwrap_or_default()),
        };
        (member, feed)
    }

    /// Returns the last version that gave a field a second column which a rebuild would join.
    fn split_at(&self, lineage: &Lineage<'_>) -> Option<usize> {
        let at = lineage.fields.windows(2).rposition(|pair| {
            let [old, new] = [pair[0].1, pair[1].1];
            let is_joinable = self.is_stream || widened(&old.shape, &new.shape, false) != old.shape;
            is_joinable && !can_share_column(&old.shape, &new.shape)
                || old.name != new.name && new.aliases.is_empty()
        });
        at.map(|at| lineage.since + at + 1)
    }
}
