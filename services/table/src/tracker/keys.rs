//! The last record of each key.

use std::io;
use std::path::Path;

use ottla_client::error::Error;
use ottla_rows::{Effect, Input, Order, Scanner};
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
    ) -> Result<KeyState, Failure> {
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
                self.apply(&mut updates, brokers, cut, scanner)?;
            }
        }
        self.apply(&mut updates, brokers, cut, scanner)?;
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
        self.state.partial = records::common(&self.state.partial, &self.state.values);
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
        }))
    }

    fn apply_truncate(&mut self, truncate: Option<Order>) -> Result<(), Failure> {
        if std::mem::replace(&mut self.truncate, truncate) == truncate {
            return Ok(());
        }
        let truncate = truncate.ok_or(Failure::Outdated)?;
        let mut gone = Records::new();
        for item in self.index.items() {
            let (_, order) = item.map_err(Failure::Index)?;
            if !order.is_after(&truncate) {
                records::of_partition(&mut gone, order.partition).insert(order.offset);
            }
        }
        self.state.values = records::without(&self.state.values, &gone);
        Ok(())
    }

    /// Takes updates that are in the order of partition and offset.
    fn apply(
        &mut self,
        updates: &mut Vec<Update>,
        brokers: &mut dyn Brokers,
        cut: &ResolvedCut,
        scanner: &mut Scanner<'_>,
    ) -> Result<(), Failure> {
        if self.uses_append_times {
            set_append_times(updates, brokers, cut)?;
        }
        updates.sort_unstable_by_key(|it| (it.hash, it.order.partition, it.order.offset));
        let mut lookup = self.index.lookup();
        let exists = |it: &Order| it.offset >= cut.bases()[it.partition as usize].start;
        let mut is_scattered = false;
        let mut removed = vec![Vec::new(); self.deleted.len()];
        let mut remove = |it: &Order| removed[it.partition as usize].push(it.offset);
        for same in updates.chunk_by_mut(|a, b| a.hash == b.hash) {
            let earlier = lookup.get(same[0].hash).map_err(Failure::Index)?;
            let earlier = earlier.filter(exists);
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
        scanner.columns().history.has_scattered_keys |= is_scattered;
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
