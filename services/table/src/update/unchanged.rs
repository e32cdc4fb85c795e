//! Finds the values for which updates have only a placeholder. Such a value is in an earlier event
//! of the key, or, once compaction has removed that event, in the key's earlier row.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use ottla_client::error::Outcome;
use ottla_rows::{
    self as rows, Cause, Columns, Datum, EarlierValue, FieldValue, Input, Order, Scanner,
};
use ottla_state::topic::{Pages, ResolvedCut};
use ottla_state::{Brokers, Offsets};
use siphasher::sip128::SipHasher13;

use super::convert::{Conversion, all_records};
use super::earlier::Earlier;
use crate::draft::Draft;
use crate::properties::Properties;
use crate::records::{self, Records};
use crate::table::Source;
use crate::unconvertible;

/// The hash of a key, and the number of a field in all versions.
type Slot = (u128, usize);

/// The latest event that says something about a slot.
struct Latest {
    order: Order,
    /// The place of the value in the temporary file, or `None` if the value is unknown.
    place: Option<Range<u64>>,
}

/// A placeholder for which the earlier table has a value in the column `name`.
struct StoredCell {
    slot: Slot,
    order: Order,
    name: String,
    /// The doubts from the migrations after its event.
    doubts: Vec<(Cause, i64)>,
}

#[derive(Default)]
pub(super) struct Unchanged {
    /// By the partition and offset of a record, and the index of its field.
    slots: BTreeMap<(i32, i64, usize), Slot>,
    latest: BTreeMap<Slot, Option<Latest>>,
    /// The latest of the [`Earlier::unread`] events with a value, and the hash of that value.
    unread: BTreeMap<Slot, (Order, u128)>,
    hasher: SipHasher13,
    /// The values are large, so they are not kept in memory.
    file: Option<File>,
    file_bytes: u64,
    folder: PathBuf,
}

fn failed(error: impl Into<io::Error>) -> rows::Error {
    rows::Error(format!("a temporary file failed: {}", error.into()))
}

/// Calls `visit` with the scanner at each record, with the hash of its key and with its order.
fn scan(
    scanner: &mut Scanner<'_>,
    hasher: SipHasher13,
    mut pages: Pages,
    brokers: &mut dyn Brokers,
    mut visit: impl FnMut(&Scanner<'_>, u128, Order) -> Result<(), rows::Error>,
) -> Outcome {
    while let Some(page) = pages.next(brokers)? {
        page.each(|record| {
            let change = scanner.scan(&Input::of(page.partition, record));
            let change = change
                .map_err(unconvertible)?
                .map(|it| (hasher.hash(it.identity).as_u128(), it.order));
            change.map_or(Ok(()), |(hash, order)| {
                visit(scanner, hash, order).map_err(unconvertible)
            })
        })?;
    }
    Ok(())
}

/// Returns, by partition, the offset below which a placeholder may stand for the value of a removed
/// event, although an older event remains. Compaction does that only to scattered keys.
fn unreliable_below(
    cut: &ResolvedCut,
    properties: &Properties,
    brokers: &mut dyn Brokers,
) -> Outcome<Vec<i64>> {
    if !properties.columns.history.has_scattered_keys {
        return Ok(vec![0; cut.bases().len()]);
    }
    let answers = cut.positions(brokers, &cut.offsets().0)?;
    Ok(answers.iter().map(|it| it.bounds.compacted_to).collect())
}

impl Unchanged {
    pub(super) fn find(
        conversion: &Conversion<'_>,
        records: &[Offsets],
        properties: &Properties,
        draft: &Draft,
        source: &mut Source<'_>,
        earlier: &Earlier,
    ) -> Outcome<Unchanged> {
        let wanted = records::common(records, conversion.partial);
        if records::count(&wanted) == 0 {
            return Ok(Unchanged::default());
        }
        let hasher = SipHasher13::new_with_key(&ottla_platform::random_bytes());
        let mut found = Unchanged {
            folder: draft.scratch.clone(),
            hasher,
            ..Unchanged::default()
        };
        let cut = &conversion.cut;
        let scanner = Scanner::new(
            properties.columns.clone(),
            properties.definition.options(),
            &mut *source.schemas,
        );
        let scanner = &mut scanner.after(&earlier.columns.history);
        scan(
            scanner,
            hasher,
            Pages::of(cut, &wanted),
            source.brokers,
            |scanner, hash, order| {
                scanner.each_field(|index, field, value| {
                    if let FieldValue::Unchanged(_) = value() {
                        found
                            .slots
                            .insert((order.partition, order.offset, index), (hash, field));
                        found.latest.insert((hash, field), None);
                    }
                    Ok(())
                })
            },
        )?;

        let had_rows = &earlier.values;
        let mut donors = conversion.donors.clone().unwrap_or_default();
        if conversion.donors.is_none() || conversion.is_full {
            records::add(&mut donors, &all_records(cut, source.brokers)?);
        }
        let unreliable_below = unreliable_below(cut, properties, source.brokers)?;
        records::add(&mut donors, &wanted);
        let mut stored = BTreeMap::<(i32, i64), Vec<StoredCell>>::new();
        scan(
            scanner,
            hasher,
            Pages::of(cut, &donors),
            source.brokers,
            |scanner, hash, order| {
                scanner.each_field(|index, field, value| {
                    let slot = (hash, field);
                    if records::has(&earlier.unread, order.partition, order.offset) {
                        found.note_unread(slot, order, value);
                    }
                    match found.is_news(slot, &order).then(value) {
                        Some(FieldValue::Known(datum)) => {
                            let doubts = scanner.doubts_of_field(index);
                            found.set(slot, order, Some(EarlierValue { datum, doubts }))?;
                        }
                        Some(FieldValue::Unknown) => found.set(slot, order, None)?,
                        Some(FieldValue::Unchanged(name)) => {
                            let Order {
                                partition, offset, ..
                            } = order;
                            if offset < unreliable_below[partition as usize] {
                                found.set(slot, order, None)?;
                            }
                            if let Some(name) = name
                                && records::has(had_rows, partition, offset)
                            {
                                let doubts = scanner.doubts_of_field(index);
                                let of_row = stored.entry((partition, offset)).or_default();
                                of_row.push(StoredCell {
                                    slot,
                                    order,
                                    name,
                                    doubts,
                                });
                            }
                        }
                        None => {}
                    }
                    Ok(())
                })
            },
        )?;

        found.read_stored(
            &stored,
            properties.columns.history.renames(),
            draft,
            earlier,
        )?;
        Ok(found)
    }

    fn read_stored(
        &mut self,
        stored: &BTreeMap<(i32, i64), Vec<StoredCell>>,
        renames: &[(String, String)],
        draft: &Draft,
        earlier: &Earlier,
    ) -> Outcome {
        let mut rows = Records::new();
        for (partition, offset) in stored.keys() {
            records::of_partition(&mut rows, *partition).insert(*offset);
        }
        // With other hints, the placeholder may have been filled from the wrong column.
        let prefers_events = renames != earlier.columns.history.renames();
        earlier.read(&draft.store, &rows, &Columns::of_errors(), |row| {
            for cell in &stored[&(row.partition, row.offset)] {
                let is_known = self.latest[&cell.slot]
                    .as_ref()
                    .is_some_and(|it| it.place.is_some());
                // After a truncation of the log, the row may be that of another record.
                if row.timestamp_ms() == cell.order.timestamp_ms
                    && self.is_news(cell.slot, &cell.order)
                    && !(prefers_events && is_known)
                    && let Some(datum) = row.field(&cell.name).cloned()
                    && !self.is_outdated(cell, &datum, earlier)
                {
                    let mut doubts = earlier
                        .doubts
                        .of_value(&cell.name, row.partition, row.offset);
                    for (cause, _) in &mut doubts {
                        if let Cause::MaybeReplaced(old) = cause
                            && renames.iter().any(|it| it.0 == **old)
                        {
                            *cause = Cause::HintTooLate;
                        }
                    }
                    doubts.extend_from_slice(&cell.doubts);
                    let value = EarlierValue { datum, doubts };
                    self.set(cell.slot, cell.order, Some(value))
                        .map_err(unconvertible)?;
                }
            }
            Ok(())
        })
    }

    fn hash_of(&self, datum: &Datum) -> u128 {
        let bytes = serde_json::to_vec(datum).expect("plain data can be written as JSON");
        self.hasher.hash(&bytes).as_u128()
    }

    fn note_unread(&mut self, slot: Slot, order: Order, value: &dyn Fn() -> FieldValue) {
        let is_latest = self
            .unread
            .get(&slot)
            .is_none_or(|it| order.replaces(&it.0));
        let datum = match (is_latest && self.latest.contains_key(&slot)).then(value) {
            Some(FieldValue::Known(datum)) => datum,
            Some(FieldValue::Unknown) => Datum::Null,
            Some(FieldValue::Unchanged(_)) | None => return,
        };
        self.unread.insert(slot, (order, self.hash_of(&datum)));
    }

    /// Whether a late event has another value than the stored one. Events that a connector sends
    /// again are late too, but they have the same value or none.
    fn is_outdated(&self, cell: &StoredCell, stored: &Datum, earlier: &Earlier) -> bool {
        records::has(&earlier.premature, cell.order.partition, cell.order.offset)
            && self
                .unread
                .get(&cell.slot)
                .is_some_and(|it| it.1 != self.hash_of(stored))
    }

    fn is_news(&self, slot: Slot, order: &Order) -> bool {
        let latest = self.latest.get(&slot);
        latest.is_some_and(|it| {
            it.as_ref()
                .is_none_or(|it| *order == it.order || order.replaces(&it.order))
        })
    }

    /// A placeholder never stands for null, so an event with null is not the one that it refers to.
    fn set(
        &mut self,
        slot: Slot,
        order: Order,
        value: Option<EarlierValue>,
    ) -> Result<(), rows::Error> {
        let mut place = None;
        if let Some(value) = value.filter(|it| !it.datum.is_null()) {
            let file = match &self.file {
                Some(file) => file,
                None => self
                    .file
                    .insert(tempfile::tempfile_in(&self.folder).map_err(failed)?),
            };
            let bytes = serde_json::to_vec(&value).map_err(failed)?;
            file.write_all_at(&bytes, self.file_bytes).map_err(failed)?;
            place = Some(self.file_bytes..self.file_bytes + bytes.len() as u64);
            self.file_bytes += bytes.len() as u64;
        }
        self.latest.insert(slot, Some(Latest { order, place }));
        Ok(())
    }

    pub(super) fn get(
        &self,
        partition: i32,
        offset: i64,
        field: usize,
    ) -> Result<Option<EarlierValue>, rows::Error> {
        let slot = self.slots.get(&(partition, offset, field));
        let place = slot.and_then(|slot| self.latest[slot].as_ref()?.place.as_ref());
        let Some((place, file)) = place.zip(self.file.as_ref()) else {
            return Ok(None);
        };
        let mut bytes = vec![0; (place.end - place.start) as usize];
        file.read_exact_at(&mut bytes, place.start)
            .map_err(failed)?;
        serde_json::from_slice(&bytes).map(Some).map_err(failed)
    }
}
