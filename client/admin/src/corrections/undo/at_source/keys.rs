//! Decides from the order of the source's records what has become of each key's correction.

use std::collections::BTreeMap;

use ottla_client::record::Record;
use ottla_protocol::record::RecordRef;
use ottla_state::topic::Entry;

use crate::corrections::undo::plan::KeyPlan;
use crate::corrections::undo::replay::Action;

enum Stage {
    Planned,
    /// These records were sent, but have not been read yet.
    Sent(Vec<Record>),
    /// The correction is in the log, or the key gets none.
    Done,
}

struct Key {
    plan: KeyPlan,
    stage: Stage,
    /// Another producer's record has come between the last read and the correction.
    has_raced: bool,
    /// The last write after the correction.
    newest: Option<Box<Entry>>,
}

#[derive(Default)]
pub(super) struct Keys(BTreeMap<Vec<u8>, Box<Key>>);

impl Keys {
    pub(super) fn add(&mut self, plan: KeyPlan) {
        let key = Key {
            stage: plan.record().map_or(Stage::Done, |_| Stage::Planned),
            plan,
            has_raced: false,
            newest: None,
        };
        self.0.insert(key.plan.key.clone(), key.into());
    }

    pub(super) fn planned(&self) -> Vec<Vec<u8>> {
        let all = self.0.iter();
        let planned = all.filter(|(_, key)| matches!(key.stage, Stage::Planned));
        planned.map(|(bytes, _)| bytes.clone()).collect()
    }

    /// Returns the records to append. There are none if the key was written since its plan.
    pub(super) fn send(&mut self, key: &[u8]) -> Vec<Record> {
        match self.0.get_mut(key) {
            Some(key) if matches!(key.stage, Stage::Planned) => {
                key.stage = Stage::Sent(key.plan.records());
                key.plan.records()
            }
            _ => Vec::new(),
        }
    }

    pub(super) fn is_in_flight(&self, key: &[u8]) -> bool {
        (self.0.get(key)).is_some_and(|key| matches!(key.stage, Stage::Sent(_)))
    }

    /// Notes that a key's batch was rejected. Returns whether it is to be sent again.
    pub(super) fn take_back(&mut self, key: &[u8]) -> bool {
        match self.0.get_mut(key) {
            Some(key) if matches!(key.stage, Stage::Sent(_)) => {
                key.stage = Stage::Planned;
                if std::mem::take(&mut key.has_raced) {
                    key.skip();
                }
                true
            }
            _ => false,
        }
    }

    /// Gives up a key whose records the source has rejected.
    pub(super) fn reject(&mut self, key: &[u8], why: String) {
        if self.take_back(key)
            && let Some(key) = self.0.get_mut(key)
            && matches!(key.stage, Stage::Planned)
        {
            key.plan.correction.record = Some(Err(why));
            key.plan.correction.replace_actions(Action::Impossible);
            key.stage = Stage::Done;
        }
    }

    /// Takes the next record of one of the source's partitions.
    pub(super) fn found(&mut self, partition: i32, record: &RecordRef<'_>) {
        let Some(key) = record.key().and_then(|key| self.0.get_mut(key)) else {
            return;
        };
        let is_in_order = key.plan.partitions == [partition];
        match &mut key.stage {
            Stage::Planned => key.skip(),
            Stage::Sent(unread) if is_in_order && is_same(&unread[0], record) => {
                unread.remove(0);
                if unread.is_empty() {
                    key.stage = Stage::Done;
                }
            }
            Stage::Done if key.plan.record().is_none() => {}
            Stage::Done if is_in_order => {
                let record = record.to_owned();
                key.newest = Some(Entry { partition, record }.into());
            }
            // Consumers may apply the records of two partitions in either order.
            Stage::Sent(_) | Stage::Done => key.has_raced = true,
        }
    }

    /// Returns the plans of the keys that are done or may have been overwritten, each with the last
    /// write after its correction.
    pub(super) fn into_done(self) -> impl Iterator<Item = (KeyPlan, Option<Box<Entry>>)> {
        self.0.into_values().filter_map(|mut key| {
            if key.has_raced {
                key.plan.correction.replace_actions(Action::Race);
                return Some((key.plan, None));
            }
            matches!(key.stage, Stage::Done).then_some((key.plan, key.newest))
        })
    }
}

impl Key {
    fn skip(&mut self) {
        self.plan.leave(Action::Busy);
        self.stage = Stage::Done;
    }
}

/// A correction's headers have the time of its plan, so no other record is the same.
fn is_same(sent: &Record, found: &RecordRef<'_>) -> bool {
    let headers = sent.headers.iter().map(|it| (&it.0[..], it.1.as_deref()));
    sent.value.as_deref() == found.value() && headers.eq(found.headers())
}

#[cfg(test)]
mod tests {
    use ottla_protocol::batch::BatchBuilder;
    use ottla_protocol::record::{RecordLimits, Records};

    use super::*;
    use crate::corrections::undo::replay::{Correction, FieldChange};

    fn record(value: &str) -> Record {
        Record::new(Some(b"k".into()), Some(value.into()))
    }

    /// Runs steps on a key whose correction is "good", and returns its action and whether a later
    /// write is known. A step is `send`, `refuse`, or `PARTITION:VALUE` for a record in the log.
    fn outcome(steps: &str) -> Option<(&'static str, bool)> {
        let mut keys = Keys::default();
        keys.add(KeyPlan {
            key: b"k".into(),
            decoded_key: None,
            partitions: vec![0],
            correction: Correction {
                record: Some(Ok(record("good"))),
                target: Some("good".into()),
                changes: vec![FieldChange {
                    action: Action::Undo,
                    field: String::new(),
                    now: None,
                    earlier: None,
                }],
            },
            notes: Default::default(),
            has_undecided: false,
            left: None,
            fits: Vec::new(),
        });
        for step in steps.split(' ') {
            match step.split_once(':') {
                None if step == "send" => drop(keys.send(b"k")),
                None => keys.reject(b"k", "too large".to_owned()),
                Some((partition, value)) => {
                    let mut batch = BatchBuilder::new();
                    record(value).append_to(&mut batch, 1);
                    let batch = batch.build().unwrap();
                    let mut all = Records::of(batch.checked(), RecordLimits::default()).unwrap();
                    let found = all.next_ref().unwrap().unwrap();
                    keys.found(partition.parse().unwrap(), &found);
                }
            }
        }
        let (plan, newest) = keys.into_done().next()?;
        Some((plan.correction.changes[0].action.name(), newest.is_some()))
    }

    #[test]
    fn the_order_of_the_records_decides_what_became_of_a_correction() {
        for (steps, expected) in [
            ("send 0:good", Some(("undo", false))),
            ("send 0:good 0:other", Some(("undo", true))),
            ("0:other send", Some(("busy", false))),
            ("1:other send", Some(("busy", false))),
            // This is the correction of an earlier run.
            ("0:good send", Some(("busy", false))),
            ("send 0:other 0:good", Some(("race", false))),
            ("send 0:good 1:other", Some(("race", false))),
            ("send 0:other", Some(("race", false))),
            ("send", None),
            ("send refuse", Some(("impossible", false))),
            ("send 0:other refuse", Some(("busy", false))),
        ] {
            assert_eq!(outcome(steps), expected, "{steps}");
        }
    }
}
