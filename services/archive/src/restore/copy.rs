//! Restores the records of one partition, from the current end of its mirror up to the cut. While
//! one object is being written, the next ones are downloaded and verified.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use ottla_client::cluster::Cluster;
use ottla_client::cluster::offsets::{At, Leaders};
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::mirror::BatchRange;
use ottla_client::retry::Backoff;
use ottla_protocol::batch::BatchBuilder;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::mirror::starting_at;
use ottla_protocol::record::{RecordLimits, Records};
use ottla_protocol::types::Offset;
use ottla_state::Offsets;
use ottla_storage::log::{Marker, WindowBound};

use super::Event;
use super::plan::lacking;
use super::source::{Log, read_together};
use crate::catalog::{Catalog, Cause, Hole, Part};
use crate::format::{Piece, batches};

pub(super) struct Job<'a> {
    pub catalog: &'a Catalog,
    pub archived_name: &'a str,
    pub log: &'a Log,
    pub at: At,
    pub allow_missing: bool,
    /// The records below this offset are attached, and their objects are known to exist.
    pub attached_to: i64,
    pub notify: &'a (dyn Fn(Event) + Sync),
    /// Set when another partition has failed.
    pub is_aborted: &'a AtomicBool,
}

/// The progress that is kept across attempts.
#[derive(Default)]
struct Reached {
    end: i64,
    /// The number of parts already reported as done.
    parts: usize,
}

impl Job<'_> {
    /// Copies the partition, with retries. Fails once the cluster has accepted no records for the
    /// client's timeout.
    pub(super) fn run(&self, cluster: &mut Cluster) -> Outcome {
        let mut reached = Reached::default();
        let mut stuck_at = -1;
        let mut backoff = Backoff::within(cluster.timeout());
        while let Err(error) = self.attempt(cluster, &mut reached) {
            if reached.end > stuck_at {
                stuck_at = reached.end;
                backoff = Backoff::within(cluster.timeout());
            }
            if !error.is_retriable() || !backoff.wait() {
                self.is_aborted.store(true, Ordering::Relaxed);
                return Err(error);
            }
        }
        Ok(())
    }

    fn attempt(&self, cluster: &mut Cluster, reached: &mut Reached) -> Outcome {
        let Log { offsets, parts, .. } = self.log;
        let (topic, partition) = &self.at;
        let leaders = cluster.leaders(&[topic.clone()].into())?;
        for end in cluster
            .mirror_ends(&leaders, &[self.at.clone()].into())
            .into_values()
        {
            reached.end = end?;
        }
        if reached.end > offsets.end {
            let what = format!(
                "\"{topic}\" partition {partition} has records beyond the point in \
                 time to restore"
            );
            return Err(
                Error::new(Reason::RestoreTopicExists, ErrorKind::Conflict, what)
                    .hint("delete the topic and start the restore again"),
            );
        }
        if offsets.start > 0 && reached.end <= offsets.start {
            self.write(
                cluster,
                &leaders,
                BatchRange::lost(0, offsets.start),
                reached,
            )?;
        }
        let (done, rest) =
            parts.split_at(parts.partition_point(|part| part.offsets().end <= reached.end));
        self.report_damage(done.get(reached.parts..).unwrap_or_default())?;
        self.report(reached);
        ottla_platform::scope(|scope| {
            let from = reached.end;
            let mut reads = rest
                .iter()
                .map(|part| scope.spawn(move || self.read(part, from)));
            let mut ahead = VecDeque::from_iter(reads.by_ref().take(read_together(rest).len()));
            let mut unwritten = rest;
            while let Some(read) = ahead.pop_front()
                && !self.is_aborted.load(Ordering::Relaxed)
            {
                let mut ranges = read.join()?;
                unwritten = &unwritten[1..];
                let room = read_together(unwritten).len().saturating_sub(ahead.len());
                ahead.extend(reads.by_ref().take(room));
                ranges.retain(|range| range.end > reached.end);
                ranges
                    .iter_mut()
                    .for_each(|range| self.place(range, reached));
                match &ranges[..] {
                    [] => {}
                    [hole] if hole.is_lost => self.skip(cluster, &leaders, hole.end, reached)?,
                    [.., last] => {
                        cluster.write_in_order(&leaders, &self.at, &ranges)?;
                        reached.end = last.end;
                    }
                }
                self.report(reached);
            }
            Ok(())
        })
    }

    /// Reports damaged objects among the parts that an earlier run copied. In the restored log, a
    /// hole cannot be distinguished from offsets removed by compaction.
    pub(super) fn report_damage(&self, parts: &[Part]) -> Outcome {
        if self.allow_missing {
            for part in parts
                .iter()
                .filter(|it| it.offsets().end > self.attached_to)
            {
                self.read(part, 0)?;
            }
        }
        Ok(())
    }

    fn place(&self, range: &mut BatchRange, reached: &Reached) {
        range.from = range.from.max(reached.end);
        range.log_start_offset = self.log.offsets.start;
        range.high_watermark = self.log.offsets.end;
    }

    fn write(
        &self,
        cluster: &mut Cluster,
        leaders: &Leaders,
        mut range: BatchRange,
        reached: &mut Reached,
    ) -> Outcome {
        let end = range.end;
        self.place(&mut range, reached);
        let answers = cluster.write_ranges(leaders, &[(self.at.clone(), range)].into());
        answers.into_values().collect::<Outcome>()?;
        reached.end = end;
        Ok(())
    }

    /// Skips a range of offsets that the archive lacks (a hole). Transactions that are open before
    /// the hole are aborted inside it, because their markers may be lost. Each abort marker takes
    /// an offset, so a small hole may have to be extended.
    fn skip(
        &self,
        cluster: &mut Cluster,
        leaders: &Leaders,
        end: i64,
        reached: &mut Reached,
    ) -> Outcome {
        let mut hole = BatchRange::lost(reached.end, end);
        while let Err(error) = self.write(cluster, leaders, hole.clone(), reached) {
            if error.code != Some(ErrorCode::INVALID_RECORD) || !hole.is_lost {
                return Err(error);
            }
            if hole.end < self.log.offsets.end {
                hole.end += 1
            } else {
                // The hole reaches the end, so no commit follows. Releasing the topic aborts the
                // open transactions.
                hole.is_lost = false
            }
        }
        if hole.end > end {
            let flaw = format!(
                "offsets {end} to {} were replaced by abort markers",
                hole.end - 1
            );
            (self.notify)(Event::Missing(
                lacking(self.archived_name, self.at.1, &flaw).what,
            ));
        }
        Ok(())
    }

    fn report(&self, reached: &mut Reached) {
        while let Some(part) = self.log.parts.get(reached.parts)
            && part.offsets().end <= reached.end
        {
            if let Part::Object(object) = part {
                (self.notify)(Event::Copied(object.size_bytes));
            }
            reached.parts += 1;
        }
    }

    pub(super) fn read(&self, part: &Part, from: i64) -> Outcome<Vec<BatchRange>> {
        let offsets = part.offsets().start.max(from)..part.offsets().end;
        let lost = vec![BatchRange::lost(offsets.start, offsets.end)];
        let Part::Object(mut object) = part.clone() else {
            return Ok(lost);
        };
        object.offsets = offsets.clone();
        match self.catalog.read(&object) {
            Err(error) if error.reason == Reason::ArchiveDamaged => {
                let hole = Hole {
                    offsets,
                    cause: Cause::Damaged,
                };
                let error =
                    lacking(self.archived_name, self.at.1, &hole.to_string()).why(error.what);
                if !self.allow_missing {
                    return Err(error);
                }
                (self.notify)(Event::Missing(error.what));
                Ok(lost)
            }
            pieces => {
                let range = |piece| self.range(piece, object.name.offsets.start);
                pieces?.into_iter().map(range).collect()
            }
        }
    }

    fn range(&self, mut piece: Piece, object_start: i64) -> Outcome<BatchRange> {
        let Log { offsets, torn, .. } = self.log;
        // The records that the source had deleted by the time of the copy are restored here, so the
        // deletion does not apply.
        if let Some(append_metadata) = &mut piece.append_metadata
            && append_metadata.deletion.below > Offset(offsets.start)
        {
            append_metadata.deletion = WindowBound::default();
        }
        if piece.offsets.start > offsets.start {
            piece.batches = readable_batches(&piece, object_start)?;
        }
        if torn
            .iter_from(piece.offsets.start)
            .next()
            .is_some_and(|at| at < piece.offsets.end)
        {
            piece.batches = with_aborts(&piece.batches, torn)?;
        }
        if let Some(plain_end) = self.log.plain_end.filter(|end| *end < piece.offsets.end) {
            piece.batches = without_plain_records(&piece.batches, plain_end)?;
        }
        if piece.offsets.end == offsets.end {
            piece.batches = without_records_from(piece.batches, offsets.end)?;
        }
        Ok(crate::format::batch_range(piece))
    }
}

/// Removes the records before the log start offset, which may lie inside a batch. The earlier
/// objects or holes cover those offsets, with other records if the log or its source was truncated.
///
/// A tier's object does not record the log start offset, but it begins inside a batch only there.
/// Any other overlap is kept, so that the broker refuses it.
fn readable_batches(piece: &Piece, object_start: i64) -> Outcome<Bytes> {
    let start = match piece.log_start < 0 {
        true => object_start,
        false => piece.log_start,
    };
    if start != piece.offsets.start {
        return Ok(piece.batches.clone());
    }
    starting_at(&piece.batches, Offset(start)).map_err(not_built)
}

/// Removes the records at or after `end`. A cut by record timestamps may lie inside the last batch.
fn without_records_from(bytes: Bytes, end: i64) -> Outcome<Bytes> {
    let Some(last) = batches(&bytes)
        .last()
        .filter(|last| last.last_offset().0 >= end)
    else {
        return Ok(bytes);
    };
    let mut kept = BatchBuilder::like(last.header())
        .map_err(not_built)?
        .last_offset_delta((end - 1 - last.base_offset().0) as i32);
    let mut records = Records::open(last, RecordLimits::default()).map_err(not_built)?;
    while let Some(record) = records.next_ref().transpose().map_err(not_built)?
        && record.offset.0 < end
    {
        kept.append_encoded(record.offset_delta, record.timestamp, record.body());
    }
    let before = &bytes[..bytes.len() - last.size_bytes()];
    Ok([before, kept.build().map_err(not_built)?.bytes()]
        .concat()
        .into())
}

fn not_built(why: impl ToString) -> Error {
    Error::new(Reason::EncodeFailed, ErrorKind::Other, why.to_string())
}

/// Replaces each non-transactional batch at or after `from` with an empty batch.
fn without_plain_records(bytes: &[u8], from: i64) -> Outcome<Bytes> {
    let mut out = Vec::with_capacity(bytes.len());
    for batch in batches(bytes) {
        let header = batch.header();
        if header.base_offset.0 < from || header.is_transactional() {
            out.extend_from_slice(batch.bytes());
            continue;
        }
        let empty = BatchBuilder::new()
            .base_offset(header.base_offset)
            .leader_epoch(header.leader_epoch)
            .last_offset_delta(header.last_offset_delta);
        let built = empty.build();
        let empty = built.map_err(not_built)?;
        out.extend_from_slice(empty.bytes());
    }
    Ok(out.into())
}

/// Replaces the commit markers at the offsets in `torn` with abort markers.
fn with_aborts(bytes: &[u8], torn: &Offsets) -> Outcome<Bytes> {
    let mut out = Vec::with_capacity(bytes.len());
    for batch in batches(bytes) {
        let header = batch.header();
        if !torn.contains(header.base_offset.0) {
            out.extend_from_slice(batch.bytes());
            continue;
        }
        let marker = Marker {
            producer_id: header.producer_id,
            producer_epoch: header.producer_epoch,
            committed: false,
            coordinator_epoch: 0,
            stamp_ms: None,
        };
        let built = marker.batch(header.max_timestamp);
        let mut abort = built.map_err(not_built)?;
        abort.stamp(header.base_offset, header.leader_epoch);
        out.extend_from_slice(abort.bytes());
    }
    Ok(out.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_records_before_a_log_start_are_removed_from_a_batch() {
        let mut batch = BatchBuilder::new().base_offset(Offset(123));
        for timestamp in 0..3 {
            batch.append(timestamp, None, None, &[]);
        }
        let bytes = Bytes::copy_from_slice(batch.build().unwrap().bytes());
        let kept = |log_start: i64, object_start: i64| {
            let piece = Piece {
                offsets: 125..126,
                log_start,
                append_metadata: None,
                batches: bytes.clone(),
            };
            let rest = readable_batches(&piece, object_start).unwrap();
            let header = *batches(&rest).next().unwrap().header();
            (header.base_offset.0, header.record_count)
        };
        assert_eq!(kept(125, 125), (125, 1));
        // A tier's object has a negative nonce in place of the log start offset.
        assert_eq!(kept(-7, 125), (125, 1));
        // These objects overlap an earlier one that ends inside the batch.
        assert_eq!(kept(-7, 123), (123, 3));
        assert_eq!(kept(100, 125), (123, 3));
    }
}
