//! Adapts a partition to the interfaces of [`ottla_state`]. It never blocks on the disk while
//! holding the partition's lock.

use std::cell::Cell;
use std::sync::Arc;

use bytes::Bytes;
use ottla_controller::version::Level;
use ottla_protocol::loss::Loss;
use ottla_protocol::record::RecordLimits;
use ottla_protocol::types::{LeaderEpoch, Offset, TopicId, TopicPartition};
use ottla_protocol::writers::Writer;
use ottla_replica::cleaner::YieldPolicy;
use ottla_replica::log_dirs::DiskSpace;
use ottla_replica::partition::{Isolation, Partition, PartitionError, ReadFrom, Reading};
use ottla_state::Refusal;
use ottla_state::query::{Bounds, CutPoint, Kept};
use ottla_state_engine::partition::{Replica, Source};
use ottla_storage::disk::{Disk, RecordData};
use ottla_storage::layout::partition_dir;
use ottla_storage::log::ReadError;

use super::{States, TierWait, not_now};

/// A progress callback that receives the offset reached so far. Returning false cancels the work.
pub(crate) type Watch<'a> = &'a dyn Fn(i64) -> bool;

pub(super) struct Hosted<'a> {
    pub(super) states: &'a States,
    pub(super) partition: &'a Partition,
    pub(super) watch: Watch<'a>,
    /// Keeps the last memory mapping alive for the next read.
    last_view: Cell<Bytes>,
    /// The log start offset that the query has pinned so that retention keeps its records, and the
    /// time at which the pin was last renewed.
    pinned: Cell<Option<(Offset, i64)>>,
    yield_policy: YieldPolicy,
    pub(super) tier_wait: TierWait,
}

impl<'a> Hosted<'a> {
    pub(super) fn new(
        states: &'a States,
        partition: &'a Partition,
        watch: Watch<'a>,
        tier_wait: TierWait,
    ) -> Hosted<'a> {
        Hosted {
            states,
            partition,
            watch,
            last_view: Cell::default(),
            pinned: Cell::default(),
            yield_policy: YieldPolicy::default(),
            tier_wait,
        }
    }

    /// Returns [`Bounds::unsafe_epoch`]. While the log has the offset at which a failback has
    /// truncated it, a copy finds that truncation by itself.
    fn unsafe_epoch(&self, log_start: Offset) -> Option<LeaderEpoch> {
        let image = self.states.metadata.image();
        let (id, index) = (self.partition.topic_id, self.partition.index);
        let election = image.topics.last_unsafe_election(id, index);
        let partition = image.topics.partition(id, index);
        let truncation = partition.and_then(|partition| partition.truncation());
        let hidden = truncation.filter(|truncation| truncation.offset < log_start);
        let of_election = election.map(|election| election.leader_epoch);
        of_election.max(hidden.map(|truncation| truncation.leader_epoch))
    }
}

impl Source for Hosted<'_> {
    fn read(&self, offset: i64, max_bytes: u32) -> Result<Vec<Bytes>, Refusal> {
        let from = ReadFrom {
            offset: Offset(offset),
            max_bytes,
            at_least_one: true,
            isolation: Isolation::State,
            current_leader_epoch: LeaderEpoch::NONE,
            last_fetched_epoch: LeaderEpoch::NONE,
            allows_follower: false,
        };
        if let Some((start, at_ms)) = self.pinned.get()
            && at_ms.abs_diff(self.states.clock.wall_ms()) > 1_000
        {
            self.pin(start.0);
        }
        let mut warmed = None;
        let read = loop {
            self.reached(offset)?;
            match self.partition.read_resident(&from, warmed.take()) {
                Ok(Reading::Found(read)) => break read,
                Ok(Reading::Cold(cold)) => warmed = Some(self.partition.warm(cold)),
                Err(PartitionError::Tiered(_)) => break self.read_tier(&from)?,
                Err(error) => return Err(refusal(error)),
            }
        };
        let bytes = |data| match data {
            RecordData::Bytes(bytes) => Ok(bytes),
            RecordData::File(range) => range
                .file
                .view(range.range())
                .inspect(|view| self.last_view.set(view.clone()))
                .map_err(|error| self.damaged(error.to_string())),
        };
        read.data.into_iter().map(bytes).collect()
    }

    fn reached(&self, offset: i64) -> Result<(), Refusal> {
        self.yield_policy.let_others_run(&*self.states.clock);
        if (self.watch)(offset) {
            Ok(())
        } else {
            Err(not_now("the broker cancelled the query"))
        }
    }

    fn record_limits(&self) -> RecordLimits {
        self.states.live_config.get().record_limits
    }

    fn damaged(&self, why: String) -> Refusal {
        Refusal::Failed(format!(
            "the log on broker {} cannot be read: {why}",
            self.states.node_id
        ))
    }

    fn report_damage(&self, offset: Offset) {
        self.partition.report_damage(offset);
    }
}

impl Replica for Hosted<'_> {
    fn id(&self) -> (TopicId, i32) {
        (self.partition.topic_id, self.partition.index)
    }

    fn bounds(&self) -> Result<Bounds, Refusal> {
        // Read the state window after the log start offset, because the window advances before the
        // log start offset does.
        let marks = self.partition.marks().map_err(refusal)?;
        let history = self
            .partition
            .history(self.states.clock.wall_ms())
            .map_err(refusal)?;
        let kept = self.partition.kept(history.now_ms).map_err(refusal)?;
        let is_mirror = marks.leader_epoch.is_of_mirror();
        let has_been_mirror = marks.leader_epoch >= LeaderEpoch::FIRST_OF_MIRROR;
        let past_links = self.states.links.as_ref().filter(|_| has_been_mirror);
        let links = past_links.filter(|_| is_mirror);
        let config = self.partition.config();
        let epoch_before_start = self.partition.epoch_before(marks.log_start_offset);
        let last_epoch = self.partition.epoch_at(Offset(marks.high_watermark.0 - 1));
        // Read after `history`, so that it covers every compaction that has waited for the hold.
        let guards = self.partition.guards().map_err(refusal)?;
        Ok(Bounds {
            log_start: marks.log_start_offset.0,
            last_stable: marks.last_stable_offset.0,
            high_watermark: marks.high_watermark.0,
            log_end: marks.log_end_offset.0,
            compacted_to: history.compacted_to.0,
            window_offset: history.window_offset.0,
            window_ms: history.window_ms,
            created_ms: history.created_ms,
            now_ms: history.now_ms,
            marker_skew_ms: history.marker_skew_ms,
            is_mirror,
            copied_ms: links
                .and_then(|links| links.copied_ms(&self.partition.topic, self.partition.index)),
            counted_ms: links
                .and_then(|links| links.counted_ms(&self.partition.topic, self.partition.index)),
            // Read after `counted_ms`, which may already include a partition that was just added.
            partition_count: (self.states.metadata.image().topics)
                .by_id(self.partition.topic_id)
                .map_or(0, |topic| topic.partitions.len()),
            cuts_by_stamps: Level::of(&self.states.metadata.image()) >= Level::HISTORY,
            with_expired: Some(Kept {
                readable_from: kept.readable_from.0,
                window_offset: kept.oldest.cut.max(kept.oldest.below).0,
                window_ms: kept.oldest.time_ms,
                exact_from: kept.exact_from.0,
            }),
            keeps_expired: config.cleanup_policy.delete && config.state_window_ms > 0,
            has_archive: self.states.archive.is_some(),
            epoch_before_start: epoch_before_start.map_err(refusal)?,
            last_epoch: Some(last_epoch.map_err(refusal)?),
            cleaned_to: history.cleaned_to.0,
            forced_to: (self.partition.forced_compaction()).map_or(0, |it| it.done_to.0),
            unsafe_epoch: self.unsafe_epoch(marks.log_start_offset),
            held_from: guards.archive.map(|offset| offset.0),
            first_due: past_links
                .and_then(|links| links.first_due(&self.partition.topic, self.partition.index)),
        })
    }

    fn check_leads(&self) -> Result<(), Refusal> {
        let marks = self
            .partition
            .offsets_at_epoch(LeaderEpoch::NONE)
            .map_err(refusal)?;
        if marks.high_watermark >= marks.epoch_start_offset {
            Ok(())
        } else {
            Err(not_now(
                "the partition's new leader does not know the high watermark yet",
            ))
        }
    }

    fn link_gaps(&self) -> Vec<Loss> {
        let links = self.states.links.as_ref();
        links.map_or_else(Vec::new, |links| {
            links.gaps(self.partition.topic_id, self.partition.index)
        })
    }

    fn epoch_at(&self, offset: i64) -> Result<i32, Refusal> {
        Ok(self.partition.epoch_at(Offset(offset)).map_err(refusal)?.0)
    }

    fn offset_at(&self, time_ms: i64) -> Result<(i64, bool), Refusal> {
        let (offset, by_timestamps) =
            self.wait_for(self.states.tier.offset_at(self.partition, time_ms))?;
        Ok((offset.0, by_timestamps))
    }

    fn start_at(&self, point: CutPoint) -> Result<i64, Refusal> {
        let start = self.partition.start_after(|deletion| match point {
            CutPoint::Latest => true,
            CutPoint::Time(time_ms) | CutPoint::Stamp(time_ms) => deletion.time_ms <= Some(time_ms),
            CutPoint::Offset(offset) => deletion.cut.0 <= offset,
        });
        Ok(start.map_err(refusal)?.0)
    }

    fn pin(&self, start: i64) {
        let now_ms = self.states.clock.wall_ms();
        self.pinned.set(Some((Offset(start), now_ms)));
        // The error can be ignored: if the partition is gone, the next read fails.
        let _ = self.partition.pin(Offset(start), now_ms);
    }

    fn append_times(&self, offsets: &[i64]) -> Result<Vec<Option<i64>>, Refusal> {
        let offsets: Vec<Offset> = offsets.iter().copied().map(Offset).collect();
        self.wait_for(self.states.tier.append_times(self.partition, &offsets))
    }

    fn writers(&self, offsets: &[i64]) -> Result<Vec<Option<Arc<Writer>>>, Refusal> {
        let offsets: Vec<Offset> = offsets.iter().copied().map(Offset).collect();
        self.partition.writers(&offsets).map_err(refusal)
    }

    fn directory(&self) -> (Arc<dyn Disk>, String) {
        let name = TopicPartition::new(Arc::clone(&self.partition.topic), self.partition.index);
        (
            Arc::clone(&self.partition.log_dir().disk),
            partition_dir(&name),
        )
    }

    /// Refuses a snapshot when the disk is low on space, because the remaining space is reserved
    /// for records.
    fn admit(&self, size_bytes: u64) -> Result<(), Refusal> {
        let dir = self.partition.log_dir();
        if dir.space.state() != DiskSpace::Ok || dir.admit(size_bytes).is_err() {
            return Err(Refusal::Failed(format!(
                "the disk of {} is too full for a snapshot",
                dir.path
            )));
        }
        dir.space.took(size_bytes);
        Ok(())
    }
}

pub(super) fn refusal(error: PartitionError) -> Refusal {
    match error {
        PartitionError::Read(ReadError::OffsetOutOfRange {
            offset,
            log_end_offset,
            ..
        }) => {
            if offset > log_end_offset {
                Refusal::Truncated
            } else {
                Refusal::Removed
            }
        }
        PartitionError::Read(_) | PartitionError::Log(_) => Refusal::Failed(error.to_string()),
        _ => not_now(error),
    }
}
