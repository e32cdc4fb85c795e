//! A partition's side of tiered storage: it follows the tier's state in the metadata, says which
//! records are due for copying, and releases the segments that the tier has. The crate `ottla-tier`
//! does the I/O.
//!
//! The tier is a prefix of every leader's log. A leader whose log disagrees with it, after an
//! unclean election or a loss of unsynced records, serves nothing until its log has been restarted
//! at the end of the tier. Nor does one that has lost the marker of a tiered transaction, until it
//! has written that marker again.

use std::ops::Range;
use std::sync::Arc;
use std::task::Wake;

use bytes::Bytes;
use ottla_config::TopicConfig;
use ottla_controller::tier::TierState;
use ottla_protocol::batch::BatchHeader;
use ottla_protocol::continuity::{self, Continuity, Epochs, Evidence, Position};
use ottla_protocol::types::{LeaderEpoch, Offset, ProducerId};
use ottla_storage::archive::{Piece, batches};
use ottla_storage::disk::RecordData;
use ottla_storage::log::{
    AbortedTransaction, AppendTimeMetadata, BadBatchRange, EpochHistory, Log, LogError, Marker,
    Retention, TailSize, TierBoundary, TieredTransaction, ended_transaction,
};

use super::retaining::retention_of;
use super::{
    Effects, Inner, Isolation, Partition, PartitionError, ReadFrom, Reading, Replicated, Watermarks,
};
use crate::clock::Times;
use crate::deletion::{ALL_OFFSETS, Guards, Permit, Reason, decide};

/// The log may change during a read that does not hold the partition's lock. After this many
/// attempts the read takes the lock.
const ATTEMPTS_MAX: usize = 8;
const SEARCH_STEP_BYTES: u32 = 256 << 10;

/// The context of a read of offsets that only the tier has.
#[derive(Debug)]
pub struct TieredRead {
    pub marks: Watermarks,
    pub local_start: Offset,
    /// `None` while this broker's metadata is behind that of the partition's leader.
    pub state: Option<Arc<TierState>>,
    /// The log's current window, without append times.
    pub window: AppendTimeMetadata,
}

/// A replica's offsets and sizes that concern its tier.
#[derive(Debug, Clone)]
pub struct TierView {
    pub state: Option<Arc<TierState>>,
    pub config: Arc<TopicConfig>,
    pub marks: Watermarks,
    pub local_start: Offset,
    pub is_leader: bool,
    /// Whether this leader's log lacks tiered records or their markers.
    pub is_behind: bool,
    /// The offset from which the tier still has records that a failback has removed from the log.
    pub truncate_to: Option<Offset>,
    /// The limits of the whole log.
    pub retention: Retention,
    pub local_bytes: u64,
    /// The size of the local records that the tier lacks.
    pub uncopied: TailSize,
    /// Compaction has removed nothing at or above this offset.
    pub compacted_to: Offset,
}

impl TierView {
    /// Returns the first local offset that the tier lacks.
    pub fn copy_from(&self) -> Offset {
        let covered_to = self.state.as_ref().map(|state| state.covered_to());
        covered_to.unwrap_or_default().max(self.local_start)
    }
}

/// Wakes the partition's delayed fetches, because records have arrived from the tier.
impl Wake for Partition {
    fn wake(self: Arc<Self>) {
        let mut effects = Effects::default();
        self.announce_change(&mut effects);
        effects.carry_out();
    }
}

fn limits(max_age_ms: Option<u64>, max_bytes: Option<u64>) -> Retention {
    let max_age_ms = max_age_ms.map(|ms| i64::try_from(ms).unwrap_or(i64::MAX));
    Retention {
        max_age_ms,
        max_bytes,
    }
}

/// Checks whether the local part of the log continues the tier. Uncommitted records count too.
fn continuity_with(log: &Log, state: &TierState) -> Continuity {
    let start = log.local_log_start_offset();
    let end = state.covered_to();
    let tier = Position {
        start,
        end,
        last_epoch: state.index.last_epoch.filter(|_| state.has_records()),
        checked_in: None,
    };
    let last_epoch = log.leader_epochs().epoch_of(Offset(end.0 - 1));
    let last_epoch = last_epoch.filter(|_| start < end);
    let local = Evidence {
        start,
        high_watermark: log.log_end_offset(),
        end: log.log_end_offset(),
        epochs: last_epoch.map_or(Epochs::Unknown, Epochs::OfLastRecord),
        ..Evidence::default()
    };
    continuity::check(&tier, &local)
}

/// Whether the log is known to lack records of the tier, so that a leader must restart it.
fn lacks_tiered_records(log: &Log, state: &TierState) -> bool {
    match continuity_with(log, state) {
        Continuity::Diverged { .. } | Continuity::LeaderBehind => true,
        // A restart deletes the local records, which a doubt does not justify.
        Continuity::Continues | Continuity::Gap(_) | Continuity::Unknown => false,
    }
}

/// Whether the tier is known to have the same records as the log.
fn continues_tier(log: &Log, state: &TierState) -> bool {
    match continuity_with(log, state) {
        Continuity::Continues => true,
        Continuity::LeaderBehind
        | Continuity::Gap(_)
        | Continuity::Diverged { .. }
        | Continuity::Unknown => false,
    }
}

/// Returns the markers of the tiered transactions that are still open in the log.
fn lost_markers(log: &Log, state: &TierState, tiered: &[TieredTransaction]) -> Vec<Marker> {
    let open = log.producers().open_below(state.index.end);
    let lost = open.filter_map(|(id, entry)| {
        let mut marker = tiered.iter().find(|it| it.marker.producer_id == id)?.marker;
        if entry.is_foreign() || entry.coordinator_epoch > marker.coordinator_epoch {
            marker.coordinator_epoch = entry.coordinator_epoch;
        }
        Some(marker)
    });
    lost.collect()
}

/// Returns the first local offset whose record is not the one in the tier.
fn divergence(log: &Log, tier: &TierBoundary) -> Option<Offset> {
    let own = log.leader_epochs();
    let from = log.local_log_start_offset().max(tier.log_start);
    let end = log.log_end_offset().min(tier.local_start);
    let starts = own.entries().iter().chain(tier.epochs.entries());
    let starts = starts.map(|entry| entry.start_offset.max(from));
    let differs = |at: &Offset| *at < end && own.epoch_of(*at) != tier.epochs.epoch_of(*at);
    starts.filter(differs).min()
}

impl Partition {
    /// Applies the tier's state from the metadata, unless a newer one is known. Fails if the disk
    /// is stalled.
    pub fn set_tier(&self, state: Arc<TierState>) -> Result<(), PartitionError> {
        self.with_lock_timeout(|inner, effects| {
            self.apply_tier(inner, Some(state), effects);
            Ok(())
        })
    }

    /// Like [`Partition::set_tier`]. It is also called after every change of the replica's role.
    pub(super) fn apply_tier(
        &self,
        inner: &mut Inner,
        state: Option<Arc<TierState>>,
        effects: &mut Effects,
    ) {
        let is_newer = |new: &Arc<_>| {
            let known = inner.tier.as_ref();
            known.is_none_or(|known| TierState::is_newer_than(new, known))
        };
        if let Some(state) = state.filter(is_newer) {
            inner.tier = Some(state);
        }
        if inner.pending_tier_truncation().is_some() {
            inner.is_behind_tier = inner.state.is_led_here();
            return;
        }
        let (Some(state), Ok(log)) = (inner.tier.clone(), inner.log()) else {
            return;
        };
        let is_leader = inner.state.is_led_here();
        let is_behind =
            is_leader && (lacks_tiered_records(log, &state) || inner.lacks_markers(log, &state));
        let local_start = log.local_log_start_offset();
        let mut start = match is_leader && !is_behind {
            true => state.start,
            false => state.start.min(inner.state.high_watermark()),
        };
        let mut reason = Reason::Replication;
        if local_start > state.covered_to() && local_start <= state.index.dropped_to {
            start = start.max(local_start);
            reason = Reason::TierDeletion;
        }
        let rises = start > log.log_start_offset();
        inner.is_behind_tier = is_behind;
        if rises
            && self.advance_log_start(inner, reason, start).is_ok()
            && let Ok(log) = inner.log_mut()
        {
            log.forget_expired(start);
            self.note_deletion(inner);
            self.announce_change(effects);
        }
    }

    /// Returns `None` if the partition is not tiered and never was, or if its log is unavailable.
    pub fn tier_view(&self) -> Option<TierView> {
        let view = self.with_lock_timeout(|inner, effects| {
            effects.found_nothing = true;
            if inner.tier.is_none() && !inner.config.tiering.is_enabled {
                return Ok(None);
            }
            let log = inner.log()?;
            Ok(Some(TierView {
                state: inner.tier.clone(),
                config: Arc::clone(&inner.config),
                marks: inner.marks()?,
                local_start: log.local_log_start_offset(),
                is_leader: inner.state.is_led_here(),
                is_behind: inner.is_behind_tier,
                truncate_to: inner.pending_tier_truncation(),
                retention: retention_of(&inner.config),
                local_bytes: log.size_bytes(),
                uncopied: log.size_from(inner.tier_covered_to().max(log.local_log_start_offset())),
                compacted_to: log.compacted_to(),
            }))
        });
        view.ok().flatten()
    }

    /// Whether this replica is a leader that serves nothing until it has caught up with the tier.
    pub fn is_behind_tier(&self) -> bool {
        let inner = self.inner.try_lock();
        inner.is_some_and(|inner| inner.is_behind_tier)
    }

    /// Returns the end of the sealed segments that are due for copying. The active segment is
    /// rolled first if local retention has passed it, or if the disk is low on space and the
    /// segment has at least `object_bytes`. May block on the disk.
    pub fn roll_for_tier(&self, object_bytes: u64, now_ms: i64) -> Result<Offset, PartitionError> {
        self.with_lock_timeout(|inner, effects| {
            effects.found_nothing = true;
            inner.check_not_paused()?;
            let marks = inner.marks()?;
            let config = Arc::clone(&inner.config);
            let is_low = inner.dir_assignment.space.state().is_low();
            let log = inner.log_mut()?;
            let local = limits(config.local_retention_ms(), config.local_retention_bytes());
            let active_bytes = log.size_bytes() - log.sealed_bytes();
            let passed_to = log.exceeding(&local, marks.high_watermark, now_ms)?;
            if active_bytes > 0 && passed_to == marks.log_end_offset
                || is_low && active_bytes >= object_bytes
            {
                log.seal_active_segment(now_ms)?;
                effects.found_nothing = false;
            }
            let sealed_to = log.segment_start(marks.last_stable_offset);
            if is_low || config.copy_lag_ms() == Some(0) || config.copy_lag_bytes() == Some(0) {
                return Ok(sealed_to);
            }
            let lag = limits(config.copy_lag_ms(), config.copy_lag_bytes());
            Ok(log.exceeding(&lag, sealed_to, now_ms)?)
        })
    }

    /// Returns the local offsets that may be released, if the store has what the metadata lists.
    pub fn releasable(&self, now_ms: i64) -> Result<Range<Offset>, PartitionError> {
        self.with_lock_timeout(|inner, effects| {
            effects.found_nothing = true;
            let config = Arc::clone(&inner.config);
            let copied_to = inner.copied_and_releasable_to()?;
            let local = limits(config.local_retention_ms(), config.local_retention_bytes());
            let retained_from = inner.log_mut()?.exceeding(&local, copied_to, now_ms)?;
            let permit = self.decide_release(inner, ALL_OFFSETS.end, Some(retained_from))?;
            Ok(inner.log()?.local_log_start_offset()..permit.end())
        })
    }

    fn decide_release(
        &self,
        inner: &Inner,
        end: Offset,
        local_retention: Option<Offset>,
    ) -> Result<Permit, PartitionError> {
        let guards = Guards {
            tier: Some(inner.copied_and_releasable_to()?),
            local_retention,
            ..self.guards_of(inner)
        };
        let start = inner.log()?.local_log_start_offset();
        Ok(decide(Reason::TierRelease, start..end, guards))
    }

    /// Stops reading the records below `end` from this disk. The caller has proven that the store
    /// has them. Returns false if a checkpoint would allow it to release more. Blocks on the disk,
    /// but without the partition's lock. If the tier `has_other_records`, the local ones are copied
    /// to the quarantine first.
    pub fn release_to_tier(
        &self,
        end: Offset,
        has_other_records: bool,
    ) -> Result<bool, PartitionError> {
        // After a crash, the log must still reach its recorded local start.
        let (timeline, offsets, is_all) = self.with_lock_timeout(|inner, _| {
            let log = inner.log()?;
            let durable_end = log.segment_start(end.min(log.checkpointed_offset()));
            let offsets = log.local_log_start_offset()..durable_end;
            let is_all = durable_end == log.segment_start(end);
            Ok((Arc::clone(log.timeline()), offsets, is_all))
        })?;
        if offsets.is_empty() {
            return Ok(is_all);
        }
        if has_other_records {
            let now_ms = self.context.clock.wall_ms();
            let folder = self.with(|inner, _| -> Result<_, PartitionError> {
                Ok(inner.log()?.quarantine_from(offsets.start, now_ms)?)
            })?;
            self.report_quarantine(&folder);
        }
        timeline.write_local_start(offsets.end)?;
        self.with_lock_timeout(|inner, _| {
            let permit = self.decide_release(inner, offsets.end, None)?;
            if permit.end() == offsets.end {
                inner.log_mut()?.advance_local_start(&permit);
            }
            Ok(is_all)
        })
    }

    /// Whether the log has segments that are no longer read and that the metadata accounts for.
    pub fn has_released_segments(&self) -> bool {
        let has = self.with_lock_timeout(|inner, effects| {
            effects.found_nothing = true;
            let log = inner.log()?;
            let is_covered = log.local_log_start_offset() <= inner.tier_covered_to();
            Ok(is_covered && log.has_segments_below_log_start())
        });
        has.unwrap_or(false)
    }

    /// Reads stable batches from `offsets.start`, up to `offsets.end` or about `max_bytes`, and the
    /// aborted transactions among them. Blocks on the disk, but without the partition's lock.
    pub fn read_for_tier(
        &self,
        offsets: Range<Offset>,
        max_bytes: u32,
    ) -> Result<(Piece, Vec<AbortedTransaction>), PartitionError> {
        let from = ReadFrom {
            offset: offsets.start,
            max_bytes,
            at_least_one: true,
            isolation: Isolation::StableCopy,
            current_leader_epoch: LeaderEpoch::NONE,
            last_fetched_epoch: LeaderEpoch::NONE,
            allows_follower: false,
        };
        let mut warmed = None;
        let mut attempts = 0;
        let read = loop {
            match self.read_resident(&from, warmed.take())? {
                Reading::Found(read) => break read,
                Reading::Cold(_) if attempts == ATTEMPTS_MAX => break self.read(&from)?,
                Reading::Cold(part) => warmed = Some(self.warm(part)),
            }
            attempts += 1;
        };
        if read.marks.last_stable_offset < offsets.end {
            return Err(PartitionError::NotLeader);
        }
        let bytes = |data| self.bytes_of(data);
        let parts: Vec<Bytes> = read.data.into_iter().map(bytes).collect::<Result<_, _>>()?;
        // A read without batches has reached offsets that compaction has emptied.
        let end = match read.next_offset > offsets.start {
            true => read.next_offset.min(offsets.end),
            false => offsets.end,
        };
        let mut piece = Piece {
            offsets: offsets.start.0..end.0,
            log_start: read.marks.log_start_offset.0,
            append_metadata: Some(self.timeline()?.append_metadata(&(offsets.start..end))),
            batches: match &parts[..] {
                [only] => only.clone(),
                all => all.concat().into(),
            },
        };
        piece.trim(&(offsets.start.0..end.0));
        let mut aborted = read.aborted;
        aborted.retain(|one| one.first_offset < end);
        Ok((piece, aborted))
    }

    /// Returns the header of the first local batch that ends at or after `offset`, even if it is
    /// not stable yet. Blocks on the disk.
    pub fn batch_at(&self, offset: Offset) -> Result<Option<BatchHeader>, PartitionError> {
        let bytes = self.read_all_from(offset, 1)?.0;
        let first = batches(&bytes).next().map(|batch| self.check_crc(batch));
        Ok(first.transpose()?.map(|batch| *batch.header()))
    }

    /// Like [`Partition::batch_at`], on any replica, also on a leader that is behind its tier.
    /// Returns `None` if the offset is not local, or if the batch is damaged.
    pub fn local_batch_at(&self, offset: Offset) -> Result<Option<BatchHeader>, PartitionError> {
        self.with(|inner, _| {
            let log = inner.log()?;
            let end = log.log_end_offset();
            if !(log.local_log_start_offset()..end).contains(&offset) {
                return Ok(None);
            }
            let Some(data) = log.read(offset, 1, end, true)?.data.into_iter().next() else {
                return Ok(None);
            };
            let bytes = self.bytes_of(data)?;
            let first = batches(&bytes).next().filter(|batch| batch.crc_is_valid());
            Ok(first.map(|batch| *batch.header()))
        })
    }

    /// Returns the end of the local records that have the same leader epochs as a tier with these
    /// offsets.
    pub fn end_of_same_epochs(
        &self,
        epochs: EpochHistory,
        offsets: Range<Offset>,
    ) -> Result<Offset, PartitionError> {
        let tier = TierBoundary {
            log_start: offsets.start,
            local_start: offsets.end,
            epochs,
            producers: Vec::new(),
        };
        self.with_lock_timeout(|inner, _| {
            let log = inner.log()?;
            Ok(divergence(log, &tier).unwrap_or_else(|| log.log_end_offset().min(offsets.end)))
        })
    }

    fn report_quarantine(&self, folder: &str) {
        let dir = self.log_dir();
        tracing::error!(
            partition = ?self, log_dir = %dir.path, folder,
            "the tier has other records than the local log, whose records may have been committed \
             and are now in the quarantine"
        );
        dir.incidents.refresh();
    }

    /// Returns whether a producer's first marker from `offset` on is a commit, or `None` if the log
    /// has none. Blocks on the disk.
    pub fn next_outcome(
        &self,
        producer_id: ProducerId,
        mut offset: Offset,
    ) -> Result<Option<bool>, PartitionError> {
        let end = self.marks()?.log_end_offset;
        while offset < end {
            let (bytes, next_offset) = self.read_all_from(offset, SEARCH_STEP_BYTES)?;
            for batch in batches(&bytes) {
                let batch = self.check_crc(batch)?;
                if batch.header().producer_id == producer_id
                    && let Some(committed) = ended_transaction(batch)
                {
                    return Ok(Some(committed));
                }
            }
            if next_offset <= offset {
                break;
            }
            offset = next_offset;
        }
        Ok(None)
    }

    /// Reads at least one batch, even if it is not stable, and returns the next offset too.
    fn read_all_from(
        &self,
        offset: Offset,
        max_bytes: u32,
    ) -> Result<(Vec<u8>, Offset), PartitionError> {
        let read = self.read(&ReadFrom {
            offset,
            max_bytes,
            at_least_one: true,
            isolation: Isolation::All,
            current_leader_epoch: LeaderEpoch::NONE,
            last_fetched_epoch: LeaderEpoch::NONE,
            allows_follower: false,
        })?;
        let bytes = |data| self.bytes_of(data);
        let parts: Vec<Bytes> = read.data.into_iter().map(bytes).collect::<Result<_, _>>()?;
        Ok((parts.concat(), read.next_offset))
    }

    fn bytes_of(&self, data: RecordData) -> Result<Bytes, LogError> {
        match data {
            RecordData::Bytes(bytes) => Ok(bytes),
            RecordData::File(range) => range.read().map_err(|source| LogError::Io {
                path: self.name().to_string(),
                source,
            }),
        }
    }

    /// Returns the leader epochs of the whole log.
    pub fn leader_epochs(&self) -> Result<EpochHistory, PartitionError> {
        self.with_lock_timeout(|inner, _| Ok(inner.log()?.leader_epochs().clone()))
    }

    /// Returns the boundary for a follower that lacks the start of this leader's local log, or
    /// `None` if that is the start of the whole log. Blocks on the disk.
    pub fn tier_boundary(
        &self,
        epoch: LeaderEpoch,
    ) -> Result<Option<TierBoundary>, PartitionError> {
        self.with_lock_timeout(|inner, _| {
            inner.check_epoch(epoch)?;
            Ok(inner.log_mut()?.tier_boundary()?)
        })
    }

    /// Empties a follower's log and begins it at the boundary of the leader of `epoch`. Blocks on
    /// the disk.
    ///
    /// The boundary's log start offset is checkpointed first. Otherwise a crash would bring back
    /// earlier records of the tier, for which the boundary has no epochs.
    pub(crate) fn follow_from_boundary(
        &self,
        epoch: LeaderEpoch,
        boundary: TierBoundary,
        save_log_starts: impl FnOnce() -> bool,
    ) -> Result<(), PartitionError> {
        self.with(|inner, _| -> Result<(), PartitionError> {
            inner.check_follows(epoch)?;
            inner.check_not_paused()?;
            inner.log_mut()?.requested_start = boundary.log_start;
            Ok(())
        })?;
        let is_saved = boundary.log_start == Offset::ZERO || save_log_starts();
        self.with(|inner, _| {
            inner.log_mut()?.requested_start = Offset::ZERO;
            if !is_saved {
                return Err(PartitionError::DiskStalled);
            }
            inner.check_follows(epoch)?;
            inner.check_not_paused()?;
            let offset = boundary.local_start;
            let permit = self.decide(inner, Reason::Replication, boundary.log_start);
            inner.log_mut()?.restart_at_boundary(boundary, &permit)?;
            inner.state.restarted(offset);
            self.changed();
            Ok(())
        })
    }

    /// Makes a leader that is behind its tier serve again. The tier's index has `version` and
    /// `epochs`, and lists the transactions `open`.
    ///
    /// A log that disagrees with the tier is restarted at the end of the tier. Records that differ
    /// from the tier's are moved to the quarantine, whose folder is returned. Then the markers that
    /// the log lacks are appended. Blocks on the disk.
    ///
    /// Equal leader epochs do not prove equal records if another cluster has written the tier. If
    /// the caller `doubts_records`, the whole local log goes to the quarantine.
    pub fn catch_up_with_tier(
        &self,
        version: u64,
        epochs: EpochHistory,
        open: &[TieredTransaction],
        doubts_records: bool,
        times: Times,
    ) -> Result<(Option<String>, Replicated), PartitionError> {
        let mut done = Replicated::default();
        let quarantine = self.with(|inner, effects| -> Result<_, PartitionError> {
            inner.check_not_paused()?;
            let is_due = |state: &Arc<TierState>| state.index.version == version;
            let Some(state) = inner.tier.clone().filter(is_due) else {
                return Ok(None);
            };
            if !inner.is_behind_tier || inner.pending_tier_truncation().is_some() {
                return Ok(None);
            }
            let mut kept = None;
            if lacks_tiered_records(inner.log()?, &state) {
                let permit = self.decide(inner, Reason::Replication, state.start);
                let tier = TierBoundary {
                    log_start: state.start,
                    local_start: state.covered_to(),
                    epochs,
                    // Every replica that begins here knows the open transactions, so a later leader
                    // notices if their markers are lost once more.
                    producers: TierBoundary::snapshot_of(open, inner.is_mirror()),
                };
                let log = inner.log()?;
                let differs_from = match doubts_records {
                    true => Some(log.local_log_start_offset()),
                    false => divergence(log, &tier).filter(|_| state.has_records()),
                };
                let folder = differs_from.map(|from| log.quarantine_from(from, times.now_ms));
                kept = folder.transpose()?;
                inner.restart_at_tier_end(tier, &permit)?;
                self.note_deletion(inner);
            }
            // A mirror gets the markers from its source again, at their own offsets.
            let markers = match inner.is_mirror() {
                true => Vec::new(),
                false => lost_markers(inner.log()?, &state, open),
            };
            let epoch = inner.state.leader_epoch();
            let from = inner.log()?.log_end_offset();
            let mut batches = Vec::new();
            for (marker, at) in markers.iter().zip(from.0..) {
                let mut batch = marker.batch(times.now_ms).map_err(BadBatchRange::from)?;
                batch.stamp(Offset(at), epoch);
                batches.push(batch);
            }
            if !batches.is_empty() {
                self.append_copies_as_leader(inner, effects, batches, times, &mut done)?;
                inner.log_mut()?.note_appended(from, times.now_ms);
            }
            inner.is_behind_tier = false;
            inner.caught_up_in = epoch;
            inner.look_for_foreign_transactions();
            self.apply_tier(inner, None, effects);
            self.announce_change(effects);
            Ok(kept)
        })?;
        if let Some(folder) = &quarantine {
            self.report_quarantine(folder);
        }
        Ok((quarantine, done))
    }

    /// Whether this broker's metadata is known to be recent.
    pub fn has_recent_metadata(&self) -> bool {
        self.context.lease.holds(self.context.clock.now())
    }
}

impl Inner {
    /// Whether this leader has lost a marker that the tier may know. The tier has only records
    /// whose transactions had ended, so no transaction that begins in it can still be open.
    fn lacks_markers(&self, log: &Log, state: &TierState) -> bool {
        let mut open = log.producers().open_below(state.index.end);
        let may_write = self.caught_up_in != self.state.leader_epoch() && !self.is_mirror();
        may_write && state.has_records() && open.next().is_some()
    }

    /// Empties a leader's log and begins it at the end of the tier.
    fn restart_at_tier_end(
        &mut self,
        tier: TierBoundary,
        permit: &Permit,
    ) -> Result<(), PartitionError> {
        let epoch = self.state.leader_epoch();
        let offset = tier.local_start;
        let log = self.log_mut()?;
        log.restart_at_boundary(tier, permit)?;
        log.assign_leader_epoch(epoch);
        self.state.restarted_as_leader(offset);
        Ok(())
    }

    pub(super) fn tier_covered_to(&self) -> Offset {
        let state = self.tier.as_ref();
        state.map_or(Offset::ZERO, |state| state.covered_to())
    }

    /// Returns the end of the local segments that the tier has too, or the local start if this
    /// replica must keep all of them.
    fn copied_and_releasable_to(&self) -> Result<Offset, PartitionError> {
        let log = self.log()?;
        // A copy in another log directory would get a gap where the released segments were.
        let may_release = self.config.tiering.copies() && self.moving.is_none();
        let state = self
            .tier
            .as_ref()
            .filter(|it| may_release && continues_tier(log, it));
        let end = state.map_or(Offset::ZERO, |state| state.index.end);
        Ok(log.segment_start(end.min(self.state.high_watermark())))
    }

    /// Whether the tier's task applies retention to this log. It deletes no record that the tier
    /// lacks.
    pub(super) fn is_retained_by_tier(&self) -> bool {
        self.config.tiering.copies() || self.tier.as_ref().is_some_and(|it| it.has_records())
    }

    /// Returns the error for a read below the local start that the tier can serve.
    pub(super) fn tiered_read(&self, offset: Offset) -> Result<TieredRead, PartitionError> {
        let log = self.log()?;
        Ok(TieredRead {
            marks: self.marks()?,
            local_start: log.local_log_start_offset(),
            state: self.tier.clone(),
            window: log.timeline().append_metadata(&(offset..offset)),
        })
    }
}
