//! Picks the acquired records out of one partition of a ShareFetch response. The response has whole
//! batches, whose other records may belong to other members.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use ottla_protocol::batch::{CheckedBatch, RecordBatchView};
use ottla_protocol::messages::share_fetch_response::{AcquiredRecords, PartitionData};
use ottla_protocol::record::{RecordLimits, Records};

use crate::consumer::reader::owned;
use crate::record::Record;

pub(super) struct Unpacked {
    /// The acquired records, in offset order.
    pub(super) records: Vec<Record>,
    /// The acquired offsets without a record: transaction markers, offsets that compaction has
    /// removed, and those of unreadable batches.
    pub(super) missing: Vec<RangeInclusive<i64>>,
    /// Why a batch with acquired offsets is unreadable.
    pub(super) damage: Option<String>,
}

pub(super) fn unpack(topic: &str, partition: &PartitionData) -> Unpacked {
    let mut acquired = Vec::from_iter(&partition.acquired_records);
    acquired.retain(|range| (0..=range.last_offset).contains(&range.first_offset));
    acquired.sort_by_key(|range| range.first_offset);
    // Returns the first range that does not end before `offset`.
    let range_from = |offset: i64| {
        let index = acquired.partition_point(|range| range.last_offset < offset);
        acquired.get(index)
    };
    let mut found = BTreeMap::new();
    let mut damage = None;
    let mut data = &partition.records[..];
    let mut end = 0;
    while !data.is_empty() {
        let Ok(batch) = RecordBatchView::parse(data) else {
            // Kafka may truncate a last batch of which nothing is acquired.
            damage = damage.or_else(|| range_from(end).map(|_| "a batch is cut off".to_owned()));
            break;
        };
        data = &data[batch.size_bytes()..];
        // The header of a damaged batch does not tell where it ends.
        let Ok(batch) = batch.check() else {
            damage =
                damage.or_else(|| range_from(end).map(|_| "a batch fails its CRC check".into()));
            continue;
        };
        let last = batch.last_offset().0;
        end = last.saturating_add(1);
        let range = range_from(batch.header().base_offset.0);
        if batch.is_control() || range.is_none_or(|range| range.first_offset > last) {
            continue;
        }
        let read = for_each_record(batch, |record| {
            let offset = record.offset.0;
            if let Some(range) = range_from(offset).filter(|it| it.first_offset <= offset) {
                let mut record = owned(topic, partition.partition_index, record);
                record.delivery_count = Some(range.delivery_count);
                found.insert(offset, record);
            }
        });
        damage = damage.or_else(|| read.err());
    }
    Unpacked {
        missing: missing(&acquired, &found),
        records: found.into_values().collect(),
        damage,
    }
}

fn for_each_record(
    batch: CheckedBatch<'_>,
    mut take: impl FnMut(ottla_protocol::record::Record),
) -> Result<(), String> {
    let records = Records::of(batch, RecordLimits::default());
    for record in records.map_err(|error| error.to_string())? {
        take(record.map_err(|error| error.to_string())?);
    }
    Ok(())
}

fn missing(
    acquired: &[&AcquiredRecords],
    found: &BTreeMap<i64, Record>,
) -> Vec<RangeInclusive<i64>> {
    let mut missing = Vec::new();
    for range in acquired {
        let mut previous = range.first_offset - 1;
        for (offset, _) in found.range(range.first_offset..=range.last_offset) {
            if offset - 1 > previous {
                missing.push(previous + 1..=offset - 1);
            }
            previous = *offset;
        }
        if previous < range.last_offset {
            missing.push(previous + 1..=range.last_offset);
        }
    }
    missing
}

#[cfg(test)]
mod tests {
    use ottla_protocol::batch::BatchBuilder;
    use ottla_protocol::types::Offset;

    use super::*;

    fn batch(base_offset: i64, deltas: &[i32]) -> Vec<u8> {
        let mut builder = BatchBuilder::new().base_offset(Offset(base_offset));
        for delta in deltas {
            builder.append_at(*delta, 0, None, Some(b"v"), &[]);
        }
        builder.build().unwrap().bytes().to_vec()
    }

    fn unpacked(data: Vec<u8>, ranges: &[(i64, i64, i16)]) -> (Vec<(i64, i16)>, Unpacked) {
        let range = |&(first_offset, last_offset, delivery_count)| AcquiredRecords {
            first_offset,
            last_offset,
            delivery_count,
        };
        let partition = PartitionData::default()
            .with_records(data.into())
            .with_acquired_records(ranges.iter().map(range).collect());
        let unpacked = unpack("t", &partition);
        let counts = unpacked.records.iter();
        let counts = counts.map(|it| (it.offset, it.delivery_count.unwrap()));
        (counts.collect(), unpacked)
    }

    #[test]
    fn only_acquired_records_are_returned_and_the_other_acquired_offsets_are_missing() {
        let data = [batch(0, &[0, 1, 2, 5]), batch(8, &[0, 1])].concat();
        let (records, rest) = unpacked(data, &[(1, 1, 3), (3, 8, 1), (20, i64::MAX, 1), (9, 2, 1)]);
        assert_eq!(records, [(1, 3), (5, 1), (8, 1)]);
        assert_eq!(rest.missing, [3..=4, 6..=7, 20..=i64::MAX]);
        assert_eq!(rest.damage, None);
    }

    #[test]
    fn an_unreadable_batch_counts_only_if_some_of_it_is_acquired() {
        let mut flipped = batch(1, &[0]);
        *flipped.last_mut().unwrap() ^= 1;
        for bad in [flipped, batch(1, &[0])[..30].to_vec()] {
            let data = [batch(0, &[0]), bad].concat();
            assert_eq!(unpacked(data.clone(), &[(0, 0, 1)]).1.damage, None);
            let (records, rest) = unpacked(data, &[(0, 1, 1)]);
            assert_eq!(records, [(0, 1)]);
            assert!(rest.missing.into_iter().flatten().eq([1]));
            assert!(rest.damage.is_some());
        }
    }
}
