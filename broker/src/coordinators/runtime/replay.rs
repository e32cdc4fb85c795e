//! Reads the records of a coordinator's partition, to load a shard or to update the state store.
//!
//! Corrupt batches are skipped with a warning, so that one of them does not make the whole
//! partition unavailable. They stay in the log.

use std::sync::Arc;

use bytes::Bytes;
use ottla_protocol::batch::RecordBatchView;
use ottla_protocol::record::{RecordLimits, Records};
use ottla_protocol::types::{LeaderEpoch, Offset, ProducerId};
use ottla_storage::disk::{RecordData, read_exact_at};
use ottla_storage::log::{AbortedTransaction, ended_transaction};

use ottla_replica::partition::{Isolation, Partition, PartitionError, ReadFrom};

/// The size of one read. A larger batch is still read whole.
const READ_BYTES: u32 = 1 << 20;

/// A record or a transaction marker in a coordinator's log.
#[derive(Clone, Copy, Debug)]
pub enum Entry<'a> {
    Record {
        key: &'a [u8],
        /// A tombstone has no value.
        value: Option<&'a [u8]>,
        /// The producer whose transaction the record belongs to, if any.
        within: Option<ProducerId>,
    },
    /// A transaction marker that commits or aborts a producer's transaction.
    End {
        producer: ProducerId,
        committed: bool,
    },
}

impl<'a> Entry<'a> {
    /// A record outside any transaction.
    pub(crate) fn record(key: &'a [u8], value: Option<&'a [u8]>) -> Entry<'a> {
        let within = None;
        Entry::Record { key, value, within }
    }
}

pub(crate) type Visit<'a> = dyn FnMut(Entry<'_>) + 'a;

#[derive(Debug, thiserror::Error)]
pub(crate) enum ReplayError {
    #[error(transparent)]
    Partition(#[from] PartitionError),
    #[error(transparent)]
    Io(#[from] std::io::Error),
}

/// Replays from `applied_to`, or from the log start, to the log end. Returns both offsets.
pub(crate) fn to_log_end(
    partition: &Arc<Partition>,
    applied_to: Option<Offset>,
    visit: &mut Visit<'_>,
) -> Result<(Offset, Offset), ReplayError> {
    let marks = partition.marks()?;
    let from = applied_to.unwrap_or(marks.log_start_offset);
    let mut offset = from;
    while offset < marks.log_end_offset {
        // Uncommitted records are replayed too: this broker is the leader and will commit them.
        let next = next_records(partition, offset, Isolation::All, visit)?;
        if next <= offset {
            break;
        }
        offset = next;
    }
    Ok((from, marks.log_end_offset))
}

/// Visits about a megabyte of the records from `offset` that `isolation` allows. Returns the next
/// offset, which equals `offset` at the end. Skips aborted records and records without a key.
pub(crate) fn next_records(
    partition: &Arc<Partition>,
    offset: Offset,
    isolation: Isolation,
    visit: &mut Visit<'_>,
) -> Result<Offset, ReplayError> {
    let read = partition.read(&ReadFrom {
        offset,
        max_bytes: READ_BYTES,
        at_least_one: true,
        isolation,
        current_leader_epoch: LeaderEpoch::NONE,
        last_fetched_epoch: LeaderEpoch::NONE,
        allows_follower: false,
    })?;
    for data in read.data {
        let bytes = match data {
            RecordData::Bytes(bytes) => bytes,
            RecordData::File(range) => read_exact_at(&*range.file, range.range())?,
        };
        batches(partition, &bytes, offset, &read.aborted, visit);
    }
    Ok(read.next_offset)
}

fn batches(
    partition: &Arc<Partition>,
    bytes: &Bytes,
    from: Offset,
    aborted: &[AbortedTransaction],
    visit: &mut Visit<'_>,
) {
    let mut rest = &bytes[..];
    while !rest.is_empty() {
        let Ok(view) = RecordBatchView::parse(rest) else {
            tracing::warn!(
                ?partition,
                "skipped coordinator log data that is not a valid record batch"
            );
            return;
        };
        rest = rest.get(view.size_bytes()..).unwrap_or_default();
        let header = view.header();
        let was_aborted = |one: &AbortedTransaction| {
            one.producer_id == header.producer_id
                && (one.first_offset..=one.last_offset).contains(&header.base_offset)
        };
        if !view.is_control() {
            if !header.is_transactional() || !aborted.iter().any(was_aborted) {
                batch(partition, view, from, visit);
            }
        } else if header.base_offset >= from
            && let Some(committed) = ended_transaction(view)
        {
            visit(Entry::End {
                producer: header.producer_id,
                committed,
            });
        }
    }
}

fn batch(
    partition: &Arc<Partition>,
    view: RecordBatchView<'_>,
    from: Offset,
    visit: &mut Visit<'_>,
) {
    let mut records = match Records::open(view, RecordLimits::default()) {
        Ok(records) => records,
        Err(error) => {
            tracing::warn!(?partition, %error, "skipped an invalid batch in a coordinator's log");
            return;
        }
    };
    let header = view.header();
    let within = header.is_transactional().then_some(header.producer_id);
    while let Some(record) = records.next_ref() {
        match record {
            // A read starts at the beginning of the batch that contains the requested offset.
            Ok(record) if record.offset < from => {}
            Ok(record) => match record.key() {
                Some(key) => visit(Entry::Record {
                    key,
                    value: record.value(),
                    within,
                }),
                None => tracing::warn!(?partition, "skipped a coordinator record without a key"),
            },
            Err(error) => {
                tracing::warn!(
                    ?partition,
                    %error,
                    "skipped corrupt records in a coordinator's log"
                );
                return;
            }
        }
    }
}
