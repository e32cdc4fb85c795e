//! The last record of each key.

use std::io;
use std::path::Path;

use ottla_client::error::Error;
use ottla_rows::{Cause, Effect, Input, Order, Scanner};
use ottla_state::topic::{Pages, ResolvedCut};
use ottla_state::{Brokers, Offsets};
use siphasher::sip128::SipHasher13;

use super::KeyState;
use crate::key_index::KeyIndex;
use crate::records::{self, Records};
use crate::unconvertible;

/// The number of records whose keys are looked up together.
const BATCH_RECORDS: usize = 1 << 19;
/// The most times that records are scanned again after they have shown a migration.
const RESCANS_MAX: usize = 8;

pub(super) struct Keys {
    state: KeyState,
    index: KeyIndex,
    /// Its key is random, so that clients cannot construct collisions.
    hasher: SipHasher13,
    /// Change events have their order with them. Other records need their append times.
    pub(super) has_events: bool,
    pub(super) uses_append_times: bool,
    /// By partition: the key of the last record, if that is a delete event.
    deleted: Vec<Option<u128>>,
    /// The TRUNCATE that has been applied.
    truncate: Option<Order>,
    /// The snapshot for which [`KeyState::unsent`] was found.
    snapshot: Option<Order>,
    /// If the index has keys whose schemas were unknown: the number of known key schemas then.
    unknown_with: Option<usize>,
    /// The revision of the keys' identities that the index has.
    revision: Option<u32>,
}

#[derive(Clone, Copy)]
struct Update {
    hash: u128,
    order: Order,
    /// The record has replaced all others of its key.
    is_last: bool,
    needs_row: bool,
}

pub(super) enum Failure {
    Query(Error),
    Index(io::Error),
    KeyInTwoPartitions,
    /// The log must be read from its start, because earlier records now mean something else.
    Outdated,
}

impl<E: Into<Error>> From<E> for Failure {
    fn from(error: E) -> Failure {
        Failure::Query(error.into())
    }
}

impl Keys {
    pub(super) fn new(folder: &Path) -> Keys {
        Keys {
            state: KeyState::default(),
            index: KeyIndex::new(folder),
            hasher: SipHasher13::new_with_key(&ottla_platform::random_bytes()),
            has_events: false,
            uses_append_times: false,
            deleted: Vec::new(),
            truncate: None,
            snapshot: None,
            unknown_with: None,
            revision: None,
        }
    }

    pub(super) fn read(
        &mut self,
        brokers: &mut dyn Brokers,
        cut: &ResolvedCut,
        scanner: &mut Scanner<'_>,
        records: &[Offsets],
        uncommitted: &[Offsets],
    ) -> Result<KeyState, Failure> {
        self.state.premature.clear();
        self.state.without_row_ms = None;
        let has_read_before = self.revision.is_some();
        self.state
            .values
            .resize_with(records.len(), Offsets::default);
        self.deleted.resize(records.len(), None);
        let revision = *self
            .revision
            .get_or_insert_with(|| scanner.columns().history.key_revision);
        let mut updates = Vec::new();
        let mut pages = Pages::of(cut, records).with_empty_values(scanner.ignores_values());
        while let Some(page) = pages.next(brokers)? {
            page.each(|record| {
                updates.extend(self.update_of(scanner, &Input::of(page.partition, record))?);
                Ok::<_, Error>(())
            })?;
            if updates.len() >= BATCH_RECORDS {
                self.apply(&mut updates, brokers, cut, scanner, uncommitted)?;
            }
        }
        self.apply(&mut updates, brokers, cut, scanner, uncommitted)?;
        for _ in 0..RESCANS_MAX {
            let mut pages = Pages::of(
                cut,
                if scanner.take_migration() {
                    records
                } else {
                    &[]
                },
            );
            while let Some(page) = pages.next(brokers)? {
                page.each(|it| {
                    scanner
                        .scan(&Input::of(page.partition, it))
                        .map(drop)
                        .map_err(unconvertible)
                })?;
            }
        }
        let key_schemas = scanner.columns().history.key_schema_count();
        if self.unknown_with.is_some_and(|count| count != key_schemas)
            || revision != scanner.columns().history.key_revision
            || has_read_before && scanner.has_late_version()
        {
            return Err(Failure::Outdated);
        }
        self.unknown_with = self
            .unknown_with
            .or_else(|| scanner.has_unknown_keys.then_some(key_schemas));
        self.apply_truncate(scanner.columns().history.truncate())?;
        for (values, basis) in self.state.values.iter_mut().zip(cut.bases()) {
            *values = std::mem::take(values).from(basis.start);
        }
        let snapshot = scanner.columns().history.repeated_snapshot();
        if std::mem::replace(&mut self.snapshot, snapshot) != snapshot {
            self.state.unsent =
                self.select(|it| snapshot.is_some_and(|first| it.precedes_snapshot(&first)))?;
        }
        for some in [
            &mut self.state.partial,
            &mut self.state.unsent,
            &mut self.state.second_inserts,
        ] {
            *some = records::common(some, &self.state.values);
        }
        Ok(self.state.clone())
    }

    fn update_of(
        &mut self,
        scanner: &mut Scanner<'_>,
        input: &Input<'_>,
    ) -> Result<Option<Update>, Error> {
        let Some(change) = scanner.scan(input).map_err(unconvertible)? else {
            return Ok(None);
        };
        let order = change.order;
        let hash = self.hasher.hash(change.identity).as_u128();
        let deleted = &mut self.deleted[order.partition as usize];
        let follows_delete = deleted.take() == Some(hash);
        match change.effect {
            // The event has a source position, and its tombstone does not.
            Effect::Tombstone if follows_delete => return Ok(None),
            Effect::DeleteEvent => *deleted = Some(hash),
            Effect::PartialValue => {
                records::of_partition(&mut self.state.partial, order.partition).insert(order.offset)
            }
            Effect::Value | Effect::Tombstone => {}
        }
        let is_value = matches!(change.effect, Effect::Value | Effect::PartialValue);
        // `apply` removes the record again if it is not the last one of its key.
        if is_value && self.truncate.is_none_or(|it| order.is_after(&it)) {
            self.state.values[order.partition as usize].insert(order.offset);
        }
        Ok(Some(Update {
            hash,
            order,
            is_last: false,
            needs_row: change.needs_row,
        }))
    }

    fn apply_truncate(&mut self, truncate: Option<Order>) -> Result<(), Failure> {
        if std::mem::replace(&mut self.truncate, truncate) == truncate {
            return Ok(());
        }
        let truncate = truncate.ok_or(Failure::Outdated)?;
        let gone = self.select(|it| !it.is_after(&truncate))?;
        self.state.values = records::without(&self.state.values, &gone);
        Ok(())
    }

    /// Returns records of the index, including some that later ones have replaced.
    fn select(&self, is_wanted: impl Fn(&Order) -> bool) -> Result<Records, Failure> {
        let mut selected = Records::new();
        for item in self.index.items() {
            let (_, order) = item.map_err(Failure::Index)?;
            if is_wanted(&order) {
                records::of_partition(&mut selected, order.partition).insert(order.offset);
            }
        }
        Ok(selected)
    }

    /// Takes updates that are in the order of partition and offset.
    fn apply(
        &mut self,
        updates: &mut Vec<Update>,
        brokers: &mut dyn Brokers,
        cut: &ResolvedCut,
        scanner: &mut Scanner<'_>,
        uncommitted: &[Offsets],
    ) -> Result<(), Failure> {
        if self.uses_append_times {
            set_append_times(updates, brokers, cut)?;
        }
        updates.sort_unstable_by_key(|it| (it.hash, it.order.partition, it.order.offset));
        let mut lookup = self.index.lookup();
        let exists = |it: &Order| it.offset >= cut.bases()[it.partition as usize].start;
        let mut is_scattered = false;
        let mut without_row = None;
        let mut early_insert = None;
        let truncate = scanner.columns().history.truncate();
        let mut removed = vec![Vec::new(); self.deleted.len()];
        let mut remove = |it: &Order| removed[it.partition as usize].push(it.offset);
        for same in updates.chunk_by_mut(|a, b| a.hash == b.hash) {
            let earlier = lookup.get(same[0].hash).map_err(Failure::Index)?;
            let earlier = earlier.filter(exists);
            if self.has_events {
                self.state
                    .note_premature(same.iter().map(|it| it.order).chain(earlier), uncommitted);
                early_insert =
                    early_insert.max(self.state.insert_before_delete(earlier, same, truncate));
                let is_new = |it: &Order| records::has(uncommitted, it.partition, it.offset);
                if earlier.is_none() && same.iter().all(|it| it.needs_row && is_new(&it.order)) {
                    without_row = Some(same[0].order.timestamp_ms);
                }
            }
            let mut winner = None;
            let mut best = earlier;
            let runs = same.chunk_by_mut(|a, b| a.order.partition == b.order.partition);
            for last in runs.filter_map(<[Update]>::last_mut) {
                is_scattered |= best.is_some_and(|it| it.partition != last.order.partition);
                // A transaction may commit after its key has been written again.
                if best.is_none_or(|it| last.order.replaces(&it)) {
                    best = Some(last.order);
                    winner = Some(last);
                }
            }
            if let Some(winner) = winner {
                winner.is_last = true;
                earlier.iter().for_each(&mut remove);
            }
            let replaced = same.iter().filter(|it| !it.is_last);
            replaced.for_each(|it| remove(&it.order));
        }
        if is_scattered && !self.has_events && !self.uses_append_times {
            return Err(Failure::KeyInTwoPartitions);
        }
        if !scanner.has_unknown_keys {
            self.state.without_row_ms = self.state.without_row_ms.max(without_row);
        }
        let history = &mut scanner.columns().history;
        history.has_scattered_keys |= is_scattered;
        if let Some(time_ms) = early_insert {
            history.notice_again(Cause::InsertBeforeDelete, time_ms);
        }
        without_row
            .into_iter()
            .for_each(|it| history.notice_change_without_row(it));
        for (values, mut removed) in self
            .state
            .values
            .iter_mut()
            .zip(removed)
            .filter(|it| !it.1.is_empty())
        {
            removed.sort_unstable();
            *values = &*values - &Offsets::ascending(removed.into_iter());
        }
        updates.retain(|it| it.is_last);
        let items = updates.drain(..).map(|it| (it.hash, it.order));
        self.index.put(items, exists).map_err(Failure::Index)
    }
}

impl KeyState {
    /// Returns the timestamp of an insert for a key that still has a row, if a delete follows in
    /// the same transaction. That delete is for the old row. `same` are the new events of one key.
    fn insert_before_delete(
        &mut self,
        earlier: Option<Order>,
        same: &[Update],
        truncate: Option<Order>,
    ) -> Option<i64> {
        let is_value = |it: &Order| records::has(&self.values, it.partition, it.offset);
        let predecessors = [earlier]
            .into_iter()
            .chain(same.iter().map(|it| Some(it.order)));
        let mut found = None;
        for (row, event) in predecessors.zip(same) {
            let order = event.order;
            let Some(row) = row.filter(|it| it.partition == order.partition && is_value(it)) else {
                continue;
            };
            if event.needs_row {
                if !is_value(&order)
                    && row.source_ms == order.source_ms
                    && records::has(&self.second_inserts, row.partition, row.offset)
                {
                    found = found.max(Some(row.timestamp_ms));
                }
            } else if is_value(&order)
                && truncate.is_none_or(|it| row.is_after(&it))
                && row.source_position != order.source_position
                && order.is_after(&row)
            {
                records::of_partition(&mut self.second_inserts, order.partition)
                    .insert(order.offset);
            }
        }
        found
    }

    /// Takes the events of one key.
    fn note_premature(
        &mut self,
        events: impl Iterator<Item = Order> + Clone,
        uncommitted: &[Offsets],
    ) {
        let is_new = |it: &Order| records::has(uncommitted, it.partition, it.offset);
        let is_partial = |it: &Order| records::has(&self.partial, it.partition, it.offset);
        let Some(row) = events
            .clone()
            .filter(|it| !is_new(it))
            .reduce(|a, b| if b.replaces(&a) { b } else { a })
        else {
            return;
        };
        let mut late = events.filter(|it| it.partition != row.partition && row.is_after(it));
        if is_partial(&row) && late.any(|it| is_new(&it)) {
            records::of_partition(&mut self.premature, row.partition).insert(row.offset);
        }
    }
}

fn set_append_times(
    updates: &mut [Update],
    brokers: &mut dyn Brokers,
    cut: &ResolvedCut,
) -> Result<(), Failure> {
    let mut records = Records::new();
    for Update { order, .. } in &*updates {
        records::of_partition(&mut records, order.partition).insert(order.offset);
    }
    let mut orders = updates.iter_mut().map(|it| &mut it.order);
    Ok(Pages::of(cut, &records)
        .keys_only()
        .visit(brokers, |place, record| {
            if let Some(order) =
                orders.find(|it| (it.partition, it.offset) == (place.partition, place.offset))
            {
                order.timestamp_ms = record.timestamp;
            }
        })?)
}
