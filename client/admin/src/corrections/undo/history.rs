//! Replays a key that earlier undos have corrected.
//!
//! Each correction names the writes that it has undone, and the replay leaves those out too. Of the
//! correction itself, only the change that they do not explain is left: that of writes before the
//! period, and of overwritten conflicts.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use ottla_protocol::record::Record;
use ottla_protocol::schema_id::Part;
use ottla_state::topic::RecordPosition;
use serde::{Deserialize, Serialize};

use super::choice::{FieldPath, UNDO_HEADER};
use super::ledger::{self, Balance, Named, Step};
use super::merge::Side;
use super::replay::{Replay, Skipped, Value, merged};
use crate::fields::DEPTH_MAX;
use crate::version::Version;

pub(super) const UNDONE_HEADER: &str = "ottla-undone";
const NAMED_RECORDS_MAX: usize = 1_000;
const NAMED_FIELDS_MAX: usize = 100;
/// Each correction costs a replay, so older ones count as ordinary writes.
const CORRECTIONS_MAX: usize = 32;

/// The value of [`UNDONE_HEADER`].
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Undone {
    records: VecDeque<(i32, i64)>,
    /// The undone writes before `records`, if there were too many to name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    omitted: Option<Omitted>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    fields: Vec<FieldPath>,
    /// The fields that the undo has treated as sums. Later undos of the key do so too.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    sums: Vec<FieldPath>,
    /// The [`checksum`] of the correction.
    crc: u32,
    /// The timestamp of the correction, unless the broker sets it. A later write with copied
    /// headers may return to the same value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    time: Option<i64>,
    /// Otherwise this has the time of the plan, so that no two corrections have the same header.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    planned: Option<i64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Omitted {
    first: (i32, i64),
    /// The checksum of all their positions, in order.
    crc: u32,
}

impl Omitted {
    fn with(earlier: Option<Omitted>, position: (i32, i64)) -> Option<Omitted> {
        let (first, crc) = earlier.map_or((position, 0), |it| (it.first, it.crc));
        let crc = crc32c::crc32c_append(crc, &position.0.to_be_bytes());
        let crc = crc32c::crc32c_append(crc, &position.1.to_be_bytes());
        Some(Omitted { first, crc })
    }
}

/// Finds the records of a key that repeat the [`UNDONE_HEADER`] of an earlier one.
#[derive(Default)]
pub(super) struct CopiedHeaders {
    /// The last record that had the header, and the checksum of that header.
    last: Option<(RecordPosition, u32)>,
}

impl CopiedHeaders {
    /// Removes the header if it is a copy. The records must come by partition and offset.
    pub(super) fn remove_from(&mut self, version: &mut Version) {
        let own = version.position();
        let headers = &mut version.entry.record.headers;
        let Some((_, Some(json))) = headers.iter().find(|it| it.0 == UNDONE_HEADER) else {
            return;
        };
        let crc = crc32c::crc32c(json);
        if let Some((last, last_crc)) = self.last.replace((own, crc))
            && (last.partition, last_crc) == (own.partition, crc)
            && last < own
        {
            headers.retain(|it| it.0 != UNDONE_HEADER);
        }
    }
}

/// Covers the key, the value and the headers that are not an undo's. It tells a correction from the
/// write of an application that copies the headers of the record that it has read.
pub(super) fn checksum<B: AsRef<[u8]>>(
    key: &Option<B>,
    value: &Option<B>,
    headers: &[(B, Option<B>)],
) -> u32 {
    let own = [UNDO_HEADER, UNDONE_HEADER].map(str::as_bytes);
    let others = headers.iter().filter(|it| !own.contains(&it.0.as_ref()));
    let others = others.flat_map(|(name, value)| [Some(name), value.as_ref()]);
    let parts = [key.as_ref(), value.as_ref()].into_iter().chain(others);
    parts.fold(0, |crc, part| {
        let bytes = part.map(B::as_ref);
        let length = bytes.map_or(-1, |bytes| bytes.len() as i32);
        let crc = crc32c::crc32c_append(crc, &length.to_be_bytes());
        crc32c::crc32c_append(crc, bytes.unwrap_or_default())
    })
}

/// Whether the tombstone after a change event repeats this header of the event.
pub(super) fn is_for_tombstone((name, _): &(Vec<u8>, Option<Vec<u8>>)) -> bool {
    name == UNDO_HEADER.as_bytes() || name == Part::Key.header().as_bytes()
}

impl Undone {
    /// Returns `None` unless an undo has written the record.
    pub(super) fn of_record(record: &Record) -> Option<Undone> {
        let mut headers = record.headers.iter();
        let (_, json) = headers.find(|it| it.0 == UNDONE_HEADER.as_bytes())?;
        let undone: Undone = serde_json::from_slice(json.as_ref()?).ok()?;
        let is_own = undone.crc == checksum(&record.key, &record.value, &record.headers)
            && undone.time.is_none_or(|time| time == record.timestamp);
        is_own.then_some(undone)
    }

    pub(super) fn of(version: &Version) -> Option<Undone> {
        let undone = Undone::of_record(&version.entry.record)?;
        // In a copy of the topic, the record may have a lower offset.
        let own = version.position();
        let is_before = |it: RecordPosition| it.partition != own.partition || it < own;
        let is_valid = undone.positions().all(is_before)
            && undone.records.len() <= NAMED_RECORDS_MAX
            && [&undone.fields, &undone.sums].iter().all(|paths| {
                let has_valid_depth = |it: &FieldPath| (1..=DEPTH_MAX).contains(&it.0.len());
                paths.len() <= NAMED_FIELDS_MAX && paths.iter().all(has_valid_depth)
            });
        is_valid.then_some(undone)
    }

    pub(super) fn add(&mut self, position: RecordPosition) {
        if self.records.len() == NAMED_RECORDS_MAX
            && let Some(oldest) = self.records.pop_front()
        {
            self.omitted = Omitted::with(self.omitted, oldest);
        }
        self.records
            .push_back((position.partition, position.offset));
    }

    /// Names the omitted writes if they are exactly the chosen ones among the `earlier` writes.
    /// Otherwise it returns the chosen writes that may be among them.
    fn complete(&mut self, earlier: &[Write]) -> Vec<(i32, i64)> {
        let (Some(omitted), Some(&first_named)) = (self.omitted, self.records.front()) else {
            return Vec::new();
        };
        let index_of = |place| earlier.iter().position(|it| it.place() == place);
        let range = index_of(omitted.first).unwrap_or(0)..index_of(first_named).unwrap_or(0);
        let between = earlier.get(range).unwrap_or_default().iter();
        let chosen = between.filter(|it| it.role == Role::Chosen);
        let mut chosen = Vec::from_iter(chosen.map(Write::place));
        if chosen.iter().copied().fold(None, Omitted::with) == Some(omitted) {
            self.records.extend(chosen.drain(..));
        }
        chosen
    }

    fn positions(&self) -> impl Iterator<Item = RecordPosition> {
        self.records
            .iter()
            .map(|&(partition, offset)| RecordPosition { partition, offset })
    }

    pub(super) fn size_bytes(&self) -> usize {
        self.records.capacity() * size_of::<(i32, i64)>()
    }

    pub(super) fn set_time(&mut self, time_ms: i64, is_timestamp: bool) {
        self.time = is_timestamp.then_some(time_ms);
        self.planned = (!is_timestamp).then_some(time_ms);
    }

    pub(super) fn into_json(
        mut self,
        fields: &[FieldPath],
        sums: &[FieldPath],
        crc: u32,
    ) -> Vec<u8> {
        self.sums = sums.to_vec();
        self.crc = crc;
        self.fields = fields.to_vec();
        serde_json::to_vec(&self).unwrap_or_default()
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// The key entered the period with this record.
    Initial,
    Chosen,
    Other,
}

pub(super) struct Write {
    pub(super) version: Rc<Version>,
    pub(super) role: Role,
}

/// For each write that is left out, the fields of that, where none means all.
type Skips<'a> = BTreeMap<RecordPosition, Vec<&'a FieldPath>>;

struct History<'a> {
    writes: &'a [Write],
    /// By the index of its write, what each correction has undone, and the result of that.
    corrections: BTreeMap<usize, (Undone, Value)>,
}

/// What a correction has undone, by the index of its write.
struct Found {
    at: usize,
    undone: Undone,
    /// The chosen writes that it may have undone without naming them.
    doubtful: Vec<(i32, i64)>,
}

/// Replays all records of a key, and tells `visit` how much of each is left out.
pub(super) fn replay(
    writes: &[Write],
    fields: &[FieldPath],
    sums: &[FieldPath],
    visit: impl FnMut(&Write, Skipped),
) -> Replay {
    let found = corrections(writes);
    let history = History::of(writes, &found);
    let mut sums = sums.to_vec();
    for path in found.iter().flat_map(|it| &it.undone.sums) {
        if !sums.contains(path) && sums.len() < NAMED_FIELDS_MAX {
            sums.push(path.clone());
        }
    }
    let chosen = writes.iter().filter(|it| it.role == Role::Chosen);
    let chosen = Skips::from_iter(chosen.map(|it| (it.version.position(), Vec::from_iter(fields))));
    let mut skips = history.with_undone(chosen.clone());
    let mut replay = history.run(writes.len(), &skips, &sums, visit);
    let is_undone = |sum: &&FieldPath| !found.is_empty() && covers(fields, sum);
    for sum in sums.iter().filter(is_undone) {
        match ledger::balance(&steps(writes, &found, sum), sum, &sums) {
            Some(Balance::Known(amounts)) => replay.set_sum(sum, amounts),
            Some(Balance::Unknown) => replay.has_doubtful_sums = true,
            None => {}
        }
    }
    skips.retain(|position, named| {
        let Some(own) = chosen.get(position) else {
            return true;
        };
        named.retain(|it| !own.contains(it));
        !named.is_empty()
    });
    if !skips.is_empty() {
        replay.ignore_conflicts_of(&history.run(writes.len(), &skips, &sums, |_, _| {}));
    }
    replay
}

fn corrections(writes: &[Write]) -> Vec<Found> {
    let found = |(at, write): (usize, &Write)| {
        let mut undone = Undone::of(&write.version)?;
        let doubtful = undone.complete(&writes[..at]);
        Some(Found {
            at,
            undone,
            doubtful,
        })
    };
    writes.iter().enumerate().filter_map(found).collect()
}

/// Whether an undo of these `fields`, where none means all, changes the sum.
fn covers(fields: &[FieldPath], sum: &FieldPath) -> bool {
    fields.is_empty() || fields.iter().any(|field| sum.is_in(field))
}

fn steps<'a>(writes: &'a [Write], found: &[Found], sum: &FieldPath) -> Vec<Step<'a>> {
    let mut steps = Vec::from_iter(writes.iter().map(|write| Step {
        value: &write.version.json,
        is_initial: write.role == Role::Initial,
        is_chosen: write.role == Role::Chosen,
        correction: None,
    }));
    let later = (0..).zip(writes).filter(|(_, it)| it.role != Role::Initial);
    let indexes = BTreeMap::from_iter(later.map(|(at, write)| (write.place(), at)));
    let index = |place| indexes.get(place).copied();
    for Found {
        at,
        undone,
        doubtful,
    } in found
    {
        let mut named = Vec::from_iter(undone.records.iter().filter_map(index));
        named.sort_unstable();
        steps[*at].correction = Some(Named {
            has_earlier: named.len() < undone.records.len(),
            writes: named,
            doubtful: doubtful.iter().filter_map(index).collect(),
            covers_field: covers(&undone.fields, sum),
            knows_sum: undone.sums.contains(sum),
        });
    }
    steps
}

fn add_skips<'a>(skips: &mut Skips<'a>, undone: &'a Undone) {
    for position in undone.positions() {
        skips
            .entry(position)
            .and_modify(|named| match named.is_empty() || undone.fields.is_empty() {
                true => named.clear(),
                false => named.extend(&undone.fields),
            })
            .or_insert_with(|| Vec::from_iter(&undone.fields));
    }
}

impl<'a> History<'a> {
    fn of(writes: &'a [Write], found: &[Found]) -> History<'a> {
        let mut history = History {
            writes,
            corrections: BTreeMap::new(),
        };
        for Found { at, undone, .. } in &found[found.len().saturating_sub(CORRECTIONS_MAX)..] {
            let result = history.result_of(*at, undone);
            history.corrections.insert(*at, (undone.clone(), result));
        }
        history
    }

    /// Returns the result of leaving out the writes that a correction names.
    fn result_of(&self, at: usize, undone: &Undone) -> Value {
        let mut own = Skips::new();
        add_skips(&mut own, undone);
        let mut skips = self.with_undone(own.clone());
        let run = |skips: &Skips<'_>| self.run(at, skips, &undone.sums, |_, _| {}).later;
        let result = run(&skips);
        // Its period may have begun after writes that other corrections name. A value that those
        // writes explain is no change of its own.
        let writes = self.writes.iter().map(|it| it.version.position());
        let mut has_earlier = false;
        for position in writes.take(at).take_while(|it| !own.contains_key(it)) {
            has_earlier |= skips.remove(&position).is_some();
        }
        if !has_earlier {
            return result;
        }
        let written = &self.writes[at].version.json;
        let changed = merged([&run(&skips), written, &result], Side::Later);
        merged([&changed, &result, written], Side::Later)
    }

    /// Adds the writes that the corrections name. A correction that is undone itself names none.
    fn with_undone<'s>(&'s self, mut skips: Skips<'s>) -> Skips<'s> {
        for (at, (undone, _)) in self.corrections.iter().rev() {
            if !skips.contains_key(&self.writes[*at].version.position()) {
                add_skips(&mut skips, undone);
            }
        }
        skips
    }

    fn run(
        &self,
        end: usize,
        skips: &Skips<'_>,
        sums: &[FieldPath],
        mut visit: impl FnMut(&Write, Skipped),
    ) -> Replay {
        let mut replay = Replay::new(sums.into());
        for (at, write) in self.writes[..end].iter().enumerate() {
            let fields = skips.get(&write.version.position());
            let skipped = match self.corrections.get(&at) {
                Some((_, result)) if fields.is_none() && write.role != Role::Initial => {
                    replay.add_correction(result, Rc::clone(&write.version))
                }
                _ => write.add_to(&mut replay, fields.map(Vec::as_slice)),
            };
            visit(write, skipped);
        }
        replay
    }
}

impl Write {
    fn place(&self) -> (i32, i64) {
        let RecordPosition { partition, offset } = self.version.position();
        (partition, offset)
    }

    pub(super) fn add_to(
        &self,
        replay: &mut Replay,
        skipped_fields: Option<&[&FieldPath]>,
    ) -> Skipped {
        let version = Rc::clone(&self.version);
        if self.role == Role::Initial {
            replay.restart(version);
            return Skipped::Nothing;
        }
        replay.add(version, skipped_fields)
    }
}
