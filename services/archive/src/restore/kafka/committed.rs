//! Reads the committed records of an archived partition, in order.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::mirror::BatchRange;
use ottla_client::record::Record;
use ottla_protocol::batch::{Compression, RecordBatchView};
use ottla_protocol::record::{RecordLimits, Records};
use ottla_state::Offsets;
use ottla_storage::log::ended_transaction;

use crate::catalog::Part;
use crate::format::batches;
use crate::parallel::on_threads;
use crate::restore::Event;
use crate::restore::copy::Job;
use crate::restore::source::read_together;

/// Finds the batches whose transactions were committed.
#[derive(Default)]
struct Commits {
    /// The first offsets of the batches in open transactions, by producer id.
    open: BTreeMap<i64, Offsets>,
    committed: Offsets,
}

impl Commits {
    fn add(&mut self, range: &BatchRange) {
        // The markers of the open transactions may be among the lost offsets.
        if range.is_lost {
            self.open.clear();
        }
        for batch in batches(&range.batches).filter(|it| it.is_transactional()) {
            let producer = batch.header().producer_id.0;
            if !batch.is_control() {
                let open = self.open.entry(producer).or_default();
                open.insert(first_offset(range, &batch));
            } else if let Some(is_commit) = batch.check().ok().and_then(ended_transaction)
                && let Some(offsets) = self.open.remove(&producer)
                && is_commit
            {
                self.committed |= &offsets;
            }
        }
    }
}

/// The first batch of a range may begin before it.
fn first_offset(range: &BatchRange, batch: &RecordBatchView<'_>) -> i64 {
    batch.base_offset().0.max(range.from)
}

/// Calls `take` with each committed record, which has its old offset, and with its batch's codec.
/// Returns early if another partition has failed.
pub(super) fn each(job: &Job<'_>, mut take: impl FnMut(Record, Compression) -> Outcome) -> Outcome {
    let parts = &job.log.parts;
    let mut committed = None;
    each_part(job, parts, |index, ranges| {
        for range in ranges {
            for batch in batches(&range.batches).filter(|it| !it.is_control()) {
                if batch.is_transactional() {
                    // A transaction may be larger than the memory, so the rest is read twice.
                    let committed: &Offsets = match &mut committed {
                        Some(known) => known,
                        unknown => unknown.insert(commits(job, &parts[index..])?),
                    };
                    if job.is_aborted.load(Ordering::Relaxed) {
                        return Ok(());
                    }
                    if !committed.contains(first_offset(range, &batch)) {
                        continue;
                    }
                }
                decode(job, range, batch, &mut take)?;
            }
        }
        if let Part::Object(object) = &parts[index] {
            (job.notify)(Event::Copied(object.size_bytes));
        }
        Ok(())
    })
}

fn commits(job: &Job<'_>, parts: &[Part]) -> Outcome<Offsets> {
    let mut commits = Commits::default();
    each_part(job, parts, |_, ranges| {
        ranges.iter().for_each(|range| commits.add(range));
        Ok(())
    })?;
    Ok(commits.committed)
}

fn each_part(
    job: &Job<'_>,
    parts: &[Part],
    mut take: impl FnMut(usize, &[BatchRange]) -> Outcome,
) -> Outcome {
    let mut index = 0;
    while index < parts.len() {
        let some = read_together(&parts[index..]);
        for ranges in on_threads(some, some.len(), || Ok(()), |(), part| job.read(part, 0))? {
            if job.is_aborted.load(Ordering::Relaxed) {
                return Ok(());
            }
            take(index, &ranges)?;
            index += 1;
        }
    }
    Ok(())
}

fn decode(
    job: &Job<'_>,
    range: &BatchRange,
    batch: RecordBatchView<'_>,
    take: &mut impl FnMut(Record, Compression) -> Outcome,
) -> Outcome {
    let unreadable = |why: String| {
        let (topic, partition, offset) = (job.archived_name, job.at.1, batch.base_offset().0);
        let what =
            format!("\"{topic}\" partition {partition}: the batch at {offset} is unreadable");
        Error::new(Reason::CorruptBatch, ErrorKind::Corrupt, what).why(why)
    };
    let records = Records::open(batch, RecordLimits::default());
    let mut records = records.map_err(|error| unreadable(error.to_string()))?;
    let codec = batch.compression().unwrap_or_default();
    while let Some(record) = records.next_ref() {
        let record = record.map_err(|error| unreadable(error.to_string()))?;
        if (range.from..range.end).contains(&record.offset.0) {
            let headers = record.headers();
            let record = Record {
                partition: job.at.1,
                offset: record.offset.0,
                timestamp_ms: record.timestamp,
                key: record.key().map(Vec::from),
                value: record.value().map(Vec::from),
                headers: Vec::from_iter(headers.map(|it| (it.0.into(), it.1.map(Vec::from)))),
                ..Record::default()
            };
            take(record, codec)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use ottla_protocol::batch::BatchBuilder;
    use ottla_protocol::types::{LeaderEpoch, Offset, ProducerId};
    use ottla_storage::log::Marker;

    use super::*;

    /// Each word takes an offset: a producer's digit for its record, followed by `+` for its commit
    /// or `-` for its abort, or `?` for a lost offset.
    fn committed(log: &str) -> Vec<i64> {
        let mut commits = Commits::default();
        for (offset, word) in (0..).zip(log.split(' ')) {
            let mut range = BatchRange::lost(offset, offset + 1);
            if let Ok(producer) = word[..1].parse() {
                let marker = Marker {
                    producer_id: ProducerId(producer),
                    producer_epoch: 0,
                    committed: word.ends_with('+'),
                    coordinator_epoch: 0,
                    stamp_ms: None,
                };
                let batch = BatchBuilder::new().producer(marker.producer_id, 0, 0);
                let mut batch = batch.transactional(true);
                batch.append(1, None, None, &[]);
                let mut batch = match word.len() {
                    1 => batch.build().unwrap(),
                    _ => marker.batch(1).unwrap(),
                };
                batch.stamp(Offset(offset), LeaderEpoch(0));
                (range.batches, range.is_lost) = (batch.freeze(), false);
            }
            commits.add(&range);
        }
        commits.committed.iter_from(0).collect()
    }

    #[test]
    fn a_batch_counts_only_if_the_next_marker_of_its_producer_is_a_commit() {
        assert_eq!(committed("1 2 1 2- 1+ 2 2+ 1"), [0, 2, 5]);
        assert_eq!(committed("1 1- 1+"), [0; 0]);
        assert_eq!(committed("1 ? 1 1+"), [2]);
    }
}
