//! The steps of a revert, which appends the records that make a topic's latest state equal to an
//! earlier one.

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::record::Record;
use ottla_client::row;
use ottla_state::topic::{Change, ResolvedCut, State};
use ottla_state::{Brokers, StateError};

use crate::writer::Writer;

/// The timeout of a revert's transaction.
pub const TRANSACTION_MS: i32 = 900_000;

/// Returns the transactional id of a topic's reverts. There is one per topic, so that a new revert
/// fences and aborts one that was killed or is still running.
pub fn transactional_id(topic: &str) -> String {
    format!("ottla-state-revert-{topic}")
}

/// Checks that the topic has enough partitions. Records are written to their original partitions,
/// and an earlier topic of the same name may have had more.
pub fn check_partitions(then: &ResolvedCut, now: &ResolvedCut) -> Outcome {
    let needed = then.offsets().0.len();
    let count = now.offsets().0.len();
    let what = format!(
        "\"{}\" had {needed} partitions at that time, but has only {count} now",
        now.topic
    );
    if needed <= count {
        Ok(())
    } else {
        Err(Error::new(
            Reason::TooFewPartitions,
            ErrorKind::Conflict,
            what,
        ))
    }
}

/// Turns the changes from the latest state to the wanted one into records.
pub struct Undo {
    /// The keys that exist in several partitions. Consumers read partitions in any order, so such a
    /// key must get the same last record in each of them.
    scattered: BTreeMap<Vec<u8>, BTreeSet<i32>>,
}

impl Undo {
    pub fn new(brokers: &mut dyn Brokers, latest: &State) -> Result<Undo, StateError> {
        let mut scattered = BTreeMap::<Vec<u8>, BTreeSet<i32>>::new();
        let mut pages = latest.scattered();
        while let Some(page) = pages.next(brokers)? {
            page.each(|record| {
                let key = record.key().unwrap_or_default();
                scattered
                    .entry(key.into())
                    .or_default()
                    .insert(page.partition);
                Ok::<_, StateError>(())
            })?;
        }
        Ok(Undo { scattered })
    }

    pub fn write(&mut self, Change { before, after }: &Change, writer: &mut Writer<'_>) -> Outcome {
        let Some(row) = after.as_ref().or(before.as_ref()).map(row::of_entry) else {
            return Ok(());
        };
        let mut partitions = self.scattered.remove(row.key).unwrap_or_default();
        partitions.insert(row.partition);
        let record = match after {
            Some(_) => row.into_record(),
            None => Record::new(Some(row.key.into()), None),
        };
        for partition in partitions {
            // Use the current time: with its old timestamp, retention could delete the record
            // immediately.
            writer.add(Record {
                partition,
                timestamp_ms: -1,
                ..record.clone()
            })?;
        }
        Ok(())
    }
}
