//! The keys of one pass of a live undo, each on its way from the plan to its correction.

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::error::Outcome;
use ottla_client::value_codec::ValueCodec;
use ottla_protocol::record::RecordRef;
use ottla_state::topic::{Entry, RecordPosition};

use super::history::{UNDONE_HEADER, Undone};
use super::merge::Side;
use super::passes::{Pass, Passes};
use super::plan::KeyPlan;
use super::replay::{Action, FieldChange, Replay, Value};
use super::slot::Slot;
use super::tail::Follower;
use crate::json::{differences, is_same};
use crate::version::Version;

/// The undo must read faster than others write. When one read of the tail has merged this many
/// records, it gives up each key that has the second number of them.
const READ_MERGES_MAX: u32 = 50_000;
const KEY_MERGES_MAX: u32 = 1_000;

struct Key {
    bytes: Vec<u8>,
    slot: Box<Slot>,
    /// The plan for the records that the slot has. It is final once the key is done.
    plan: Option<Box<KeyPlan>>,
    is_done: bool,
    /// The conflicts that the user has agreed to overwrite, if only those may be.
    agreed: Option<Vec<FieldChange>>,
    /// The last write after the correction.
    newest: Option<Box<Entry>>,
}

pub(super) struct LiveKeys<'a> {
    passes: &'a Passes<'a>,
    codec: &'a mut dyn ValueCodec,
    /// They are sorted, and the other methods take their indexes.
    keys: Vec<Key>,
    undecided: BTreeSet<usize>,
    /// The number of merged records in the present read of the tail, in all and for each key.
    merges: u32,
    merges_by_key: BTreeMap<usize, u32>,
    pub(super) done: u64,
    pub(super) corrected: u64,
}

fn overwrites(plan: &KeyPlan) -> impl Iterator<Item = &FieldChange> {
    let changes = plan.correction.changes.iter();
    changes.filter(|it| it.action == Action::Overwrite)
}

impl<'a> LiveKeys<'a> {
    pub(super) fn new(passes: &'a Passes<'a>, codec: &'a mut dyn ValueCodec, pass: Pass) -> Self {
        let undo = passes.undo;
        let key = |(bytes, slot): (Vec<u8>, Box<Slot>)| Key {
            agreed: (undo.side == Side::Earlier && undo.plan.is_some()).then(|| {
                overwrites(&passes.plan(&bytes, &slot, codec))
                    .cloned()
                    .collect()
            }),
            bytes,
            slot,
            plan: None,
            is_done: false,
            newest: None,
        };
        LiveKeys {
            keys: pass.slots.into_iter().map(key).collect(),
            passes,
            codec,
            undecided: BTreeSet::new(),
            merges: 0,
            merges_by_key: BTreeMap::new(),
            done: 0,
            corrected: 0,
        }
    }

    /// Returns each key with its partition, beginning with the keys that are written least often.
    pub(super) fn by_activity(&self) -> Vec<(usize, i32)> {
        let partition = |key: &Key| key.slot.last_read.map_or(0, |it| it.partition);
        let mut all = Vec::from_iter(self.keys.iter().map(partition).enumerate());
        all.sort_by_key(|(at, _)| self.records_of(*at));
        all
    }

    pub(super) fn records_of(&self, at: usize) -> u32 {
        self.keys[at].slot.records
    }

    pub(super) fn is_done(&self, at: usize) -> bool {
        self.keys[at].is_done
    }

    /// Returns the key's plan if it has records that can be appended now. A key that needs none is
    /// done.
    pub(super) fn ready(&mut self, at: usize) -> Option<&KeyPlan> {
        if self.keys[at].is_done || self.undecided.contains(&at) {
            return None;
        }
        if self.plan(at).record().is_none() {
            self.finish(at);
            return None;
        }
        self.keys[at].plan.as_deref()
    }

    fn plan(&mut self, at: usize) -> &mut KeyPlan {
        let key = &mut self.keys[at];
        key.plan.get_or_insert_with(|| {
            let mut plan = self.passes.plan(&key.bytes, &key.slot, self.codec);
            let is_new = |agreed: &Vec<_>| overwrites(&plan).any(|it| !agreed.contains(it));
            if key.agreed.as_ref().is_some_and(is_new) {
                plan.leave(Action::Busy);
            }
            Box::new(plan)
        })
    }

    fn finish(&mut self, at: usize) {
        let key = &mut self.keys[at];
        key.is_done = true;
        key.slot.replay = Replay::default();
        self.done += 1;
    }

    /// Notes that the key's plan is in the log, up to this position.
    pub(super) fn stored(&mut self, at: usize, position: RecordPosition) {
        self.keys[at].slot.last_read = Some(position);
        if !self.keys[at].is_done {
            self.corrected += 1;
            self.finish(at);
        }
    }

    /// Gives up a key whose records the leader has rejected.
    pub(super) fn rejected(&mut self, at: usize, why: String) {
        if !self.keys[at].is_done {
            let correction = &mut self.plan(at).correction;
            correction.record = Some(Err(why));
            correction.replace_actions(Action::Impossible);
            self.finish(at);
        }
    }

    fn leave(&mut self, at: usize, reason: Action) {
        self.plan(at).leave(reason);
        self.finish(at);
    }

    fn count_merge(&mut self, at: usize) {
        self.merges = self.merges.saturating_add(1);
        let of_key = self.merges_by_key.entry(at).or_default();
        *of_key += 1;
        if self.merges >= READ_MERGES_MAX && *of_key >= KEY_MERGES_MAX {
            self.leave(at, Action::Busy);
        }
    }

    pub(super) fn begin_read(&mut self) {
        self.merges = 0;
        self.merges_by_key.clear();
    }

    /// Gives up the keys that are not done.
    pub(super) fn leave_all(&mut self) {
        for at in 0..self.keys.len() {
            match self.undecided.contains(&at) {
                _ if self.keys[at].is_done => {}
                true => self.leave(at, Action::InTransaction),
                false => self.leave(at, Action::Busy),
            }
        }
    }

    /// Returns the plans of the keys that are done, each with whether another write has followed
    /// its correction.
    pub(super) fn into_plans(self) -> impl Iterator<Item = (KeyPlan, bool)> + use<'a> {
        let LiveKeys { passes, codec, .. } = self;
        let rules = &passes.undo.rules;
        let done = self.keys.into_iter().filter(|key| key.is_done);
        done.filter_map(move |key| {
            let mut plan = *key.plan?;
            plan.has_undecided = false;
            let is_written_again = key.newest.is_some();
            // The key is corrected, so a later value that cannot be decoded fails nothing.
            if let Some(Ok(newest)) = key.newest.map(|entry| passes.version(*entry, codec)) {
                mark_returned(&mut plan, &newest.json, |field| rules.covers(field));
            }
            Some((plan, is_written_again))
        })
    }

    fn find(&self, key: &[u8]) -> Option<usize> {
        self.keys.binary_search_by(|it| it.bytes[..].cmp(key)).ok()
    }

    /// Whether a record is that of the key's plan, whose append had no answer.
    fn is_own(&self, at: usize, version: &Version) -> bool {
        let planned = self.keys[at].plan.as_ref().and_then(|plan| plan.record());
        let mut headers = planned.iter().flat_map(|it| &it.headers);
        let planned = headers.find(|it| it.0 == UNDONE_HEADER.as_bytes());
        let mut headers = version.entry.record.headers.iter();
        let found = headers.find(|it| it.0 == UNDONE_HEADER);
        planned
            .is_some_and(|planned| found.is_some_and(|it| it.1.as_deref() == planned.1.as_deref()))
    }
}

/// Marks the corrected fields that have their faulty values again in `newest`.
pub(super) fn mark_returned(plan: &mut KeyPlan, newest: &Value, has_rule: impl Fn(&str) -> bool) {
    let correction = &mut plan.correction;
    let mut mark = |field: &str, value: Option<&[u8]>| {
        let mut changes = correction.changes.iter_mut();
        if let Some(change) = changes.find(|it| it.field == field && it.action != Action::Conflict)
            && (is_same(change.now.as_deref(), value, 1)
                || field.is_empty() && change.earlier.is_none())
            && !has_rule(field)
        {
            change.action = Action::Returned;
        }
    };
    if newest.is_some() && *newest != correction.target {
        mark("", newest.as_deref());
        let both = [correction.target.as_deref(), newest.as_deref()];
        differences(both, &mut |field, [_, value]| mark(field, value));
    }
}

impl Follower for LiveKeys<'_> {
    fn committed(&mut self, partition: i32, record: &RecordRef<'_>) -> Outcome {
        let Some(at) = record.key().and_then(|key| self.find(key)) else {
            return Ok(());
        };
        let position = RecordPosition {
            partition,
            offset: record.offset.0,
        };
        let key = &self.keys[at];
        let last = key.slot.last_read.unwrap_or(position);
        let is_corrected = key.plan.as_ref().is_some_and(|it| it.record().is_some());
        // An older record was read before an error, or its key was written before its commit.
        if key.is_done && !is_corrected || last.partition == partition && last >= position {
            return Ok(());
        }
        if last.partition != partition {
            // Consumers may apply this record and the correction in either order.
            if key.is_done {
                let plan = self.plan(at);
                plan.correction.replace_actions(Action::Scattered);
                plan.left = Some(Action::Scattered);
            } else {
                self.leave(at, Action::Scattered);
            }
            return Ok(());
        }
        let entry = Entry {
            partition,
            record: record.to_owned(),
        };
        if key.is_done {
            let key = &mut self.keys[at];
            key.slot.last_read = Some(position);
            key.newest = Some(entry.into());
            return Ok(());
        }
        let mut version = self.passes.version(entry, self.codec)?;
        let key = &mut self.keys[at];
        key.slot.copied_headers.remove_from(&mut version);
        key.slot.last_read = Some(position);
        key.slot.records = key.slot.records.saturating_add(1);
        if Undone::of(&version).is_none() {
            key.plan = None;
            self.passes.replay(&mut key.slot, version);
            self.count_merge(at);
        } else if self.is_own(at, &version) {
            self.stored(at, position);
        } else {
            // Another undo has written the key, which only a new plan can take into account.
            self.leave(at, Action::Busy);
        }
        Ok(())
    }

    fn undecided(&mut self, key: &[u8]) -> bool {
        let found = self.find(key);
        self.undecided.extend(found);
        found.is_some()
    }

    fn forget_undecided(&mut self) {
        self.undecided.clear();
    }
}
