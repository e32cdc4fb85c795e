//! The state of a fetch across its read attempts. It keeps the read results and re-reads only the
//! partitions that have changed: those on its session's ready list or, without a session, those
//! whose change counter has moved. Reading stops at the first partition that would block on the
//! disk and later resumes there, because the bytes returned by one partition limit those of the
//! next.
//!
//! Records in files keep their descriptors open until they are sent. A response is therefore also
//! full once it has pinned as many files as the process has left to pin.

mod of_tier;
pub(super) mod of_view;

use std::sync::Arc;

use ottla_protocol::error::ErrorCode;
use ottla_protocol::leader_hint::CurrentLeader;
use ottla_protocol::types::{BrokerId, Offset};
use ottla_replica::partition::{
    Isolation, Partition, PartitionError, PartitionRead, Progress, ReadFrom, Reading,
};
use ottla_storage::disk::RecordData;

use crate::broker::Logs;
use crate::errors::ToErrorCode;
use crate::handlers::records::hosted;
use crate::request::fetch_session::{PartitionState, Plan, Visit};
use crate::state::views::{Page, View};

use super::prefetch::{ColdReadResult, ColdTarget, Outcome, Part};
use super::throttle::{Allowance, FetchThrottle};
use of_view::{Awaited, Look};

/// The limit on the bytes of view records in one response. A view is a topic's state at a point in
/// time, which is read like a topic. Its records need a limit of their own because they are copied
/// into memory.
const VIEWED_BYTES_MAX: u32 = 8 << 20;

/// The files that a response may pin even while slow clients hold all others.
const FILES_MIN: usize = 8;

/// The read result for one fetch target.
pub(super) enum Found {
    NotRead,
    Read(PartitionRead),
    /// The consumer should read from this follower instead. The result has no records.
    Redirected(BrokerId, Box<PartitionRead>),
    Failed(ErrorCode, Option<CurrentLeader>),
}

/// A fetch's targets and the read result for each.
pub(super) struct FetchState {
    pub(super) plan: Plan,
    pub(super) found: Vec<Found>,
    /// The change counter of each local partition, taken before it was read.
    seen: Vec<u64>,
    max_bytes: u32,
    isolation: Isolation,
    size_bytes: u64,
    /// The number of file ranges in the results.
    file_count: usize,
    /// The bytes of the view reads that reach the end of their view. They count neither towards
    /// `min_bytes` nor against the limits of other partitions.
    ending_bytes: u64,
    /// Whether the response must be sent immediately, regardless of its size.
    urgent: bool,
    /// The result of a read that had to wait for the disk, until the next read attempt uses it.
    cold_result: Option<ColdReadResult>,
    /// Whether a read has waited for the disk, during which idle partitions may have changed.
    pub(super) was_cold: bool,
    pub(super) awaited: Vec<Awaited>,
    /// Set for the fetch of a follower while replication may be throttled.
    pub(super) throttle: Option<Box<FetchThrottle>>,
    /// Whether a follower may serve this consumer.
    pub(super) allows_follower: bool,
    /// The brokers in the consumer's rack, unless this broker is in it too.
    pub(super) rack_brokers: Vec<BrokerId>,
    /// Whether a new high watermark completes this fetch of a follower, whose consumers wait for
    /// it.
    pub(super) reports_commits: bool,
    /// Whether a target has waited for its records from the remote tier.
    pub(super) awaits_tier: bool,
    /// The version of the request, which decides how a view ends.
    pub(super) version: i16,
}

impl FetchState {
    pub(super) fn new(plan: Plan, max_bytes: u32, isolation: Isolation) -> FetchState {
        let found = plan.targets.iter().map(|_| Found::NotRead).collect();
        let seen = vec![0; plan.targets.len()];
        FetchState {
            plan,
            found,
            seen,
            max_bytes,
            isolation,
            size_bytes: 0,
            file_count: 0,
            ending_bytes: 0,
            urgent: false,
            cold_result: None,
            was_cold: false,
            awaited: Vec::new(),
            throttle: None,
            allows_follower: false,
            rack_brokers: Vec::new(),
            reports_commits: false,
            awaits_tier: false,
            version: 0,
        }
    }

    /// Fails the targets at the given indexes, so that they are never read.
    pub(super) fn refuse(&mut self, refused: Vec<(usize, ErrorCode)>) {
        for (index, error) in refused {
            // Clear the partition cached by the session; otherwise it would be read again when it
            // changes.
            self.plan.targets[index].hosted = None;
            self.keep(index, Found::Failed(error, None));
        }
    }

    /// Reads the targets (requested partitions) that have no result yet. Stops at the first one
    /// whose data is not in memory, and returns it. The first target with data returns at least one
    /// batch.
    pub(super) fn read_unread(&mut self, logs: &Logs<'_>) -> Option<ColdTarget> {
        for index in 0..self.plan.targets.len() {
            if matches!(self.found[index], Found::NotRead)
                && let Err(cold) = self.read(index, logs)
            {
                return Some(*cold);
            }
        }
        None
    }

    /// Stores the result of a read that waited for the disk, for the next read attempt.
    pub(super) fn cold_result(&mut self, cold_result: ColdReadResult) {
        self.cold_result = Some(cold_result);
        self.was_cold = true;
        if let Some(follower) = self.plan.refresh_durable() {
            self.isolation = Isolation::Follower(follower);
        }
    }

    /// Refreshes the watermarks of targets whose partitions changed while another target waited for
    /// the disk, so that this response does not report lower offsets than one already sent to
    /// another client. Returns true if some targets could not be refreshed and must be read again.
    pub(super) fn refresh_marks(&mut self) -> bool {
        let mut any = false;
        for index in 0..self.plan.targets.len() {
            let hosted = &self.plan.targets[index].hosted;
            let (Some(partition), Found::Read(read)) = (hosted, &mut self.found[index]) else {
                continue;
            };
            if changes(self.isolation, partition) == self.seen[index] {
                continue;
            }
            match partition.marks() {
                Ok(marks) if partition.is_hosted() => read.marks = marks,
                _ => {
                    self.discard_result(index);
                    any = true;
                }
            }
        }
        any
    }

    /// Discards the results of targets whose partitions have changed. Returns false if none has.
    pub(super) fn discard_changed(&mut self) -> bool {
        let mut any = false;
        for awaited in self.awaited.extract_if(.., |awaited| awaited.has_changed()) {
            self.found[awaited.index] = Found::NotRead;
            any = true;
        }
        if self.plan.has_session() {
            return self.discard_ready() || any;
        }
        for index in 0..self.plan.targets.len() {
            let changed = match &self.plan.targets[index].hosted {
                Some(partition) => self.changes(partition) != self.seen[index],
                None => false,
            };
            if changed {
                self.discard_result(index);
                any = true;
            }
        }
        any
    }

    /// Takes the session's ready list, whose idle partitions become targets. Returns false if it
    /// was empty.
    fn discard_ready(&mut self) -> bool {
        let Some(changed) = self.plan.take_changed() else {
            // The session's next request has taken over the waiting.
            self.urgent = true;
            return true;
        };
        let count = self.plan.targets.len();
        let mut any = count > self.found.len();
        self.found.resize_with(count, || Found::NotRead);
        self.seen.resize(count, 0);
        for index in changed {
            // A refused target has no partition, and must not be read.
            if self.plan.targets[index].hosted.is_some() {
                self.discard_result(index);
                any = true;
            }
        }
        any
    }

    /// Tells the session what the response says, and which of its partitions are idle.
    pub(super) fn finish(&self) {
        let results = self.plan.targets.iter().zip(&self.found);
        for (target, found) in results.clone() {
            if let Found::Read(read) = found
                && read.size_bytes > 0
            {
                self.plan.advance(target, read.next_offset);
            }
        }
        self.plan.finish(results.map(|(target, found)| {
            // A view has no partition that would report its changes.
            let is_watched = target.hosted.as_ref().is_some_and(|it| it.is_hosted());
            let idle_in = match found {
                Found::Read(read) if is_watched && read.diverging.is_none() => {
                    let is_at_end = target.offset >= read.marks.upper(self.isolation);
                    is_at_end.then_some(read.marks.leader_epoch)
                }
                _ => None,
            };
            let last_stable_offset = match found {
                Found::Read(read) => read.marks.last_stable_offset,
                _ => Offset(-1),
            };
            Visit {
                said: found.session_state(),
                last_stable_offset,
                idle_in,
            }
        }));
    }

    fn discard_result(&mut self, index: usize) {
        if let Found::Read(read) = std::mem::replace(&mut self.found[index], Found::NotRead) {
            self.size_bytes -= read.size_bytes;
            if let Some(RecordData::File(_)) = read.data.last() {
                self.file_count = self.file_count.saturating_sub(read.data.len());
            }
        }
    }

    fn read(&mut self, index: usize, logs: &Logs<'_>) -> Result<(), Box<ColdTarget>> {
        let found = match self.partition(index, logs) {
            Ok(partition) => {
                self.seen[index] = self.seen_before(index, &partition);
                if !self.rack_brokers.is_empty() && self.redirect(index, &partition, logs) {
                    return Ok(());
                }
                let mut from = self.read_from(index);
                let allowance = match &mut self.throttle {
                    None => Allowance::Unlimited,
                    Some(throttle) => throttle.limit(&partition, &mut from, logs.clock.now()),
                };
                match self.read_partition(index, &from, &partition, logs) {
                    Ok(mut read) => {
                        if let Some(throttle) = &mut self.throttle {
                            let now = logs.clock.now();
                            throttle.note_read(&partition, allowance, from.offset, &mut read, now);
                        }
                        let follower = self.follower();
                        if follower.is_some_and(|follower| partition.can_expand_isr(follower)) {
                            logs.broker.replicas.isr_changes.want(&partition);
                        }
                        Found::Read(read)
                    }
                    Err(ReadRefused::Cold(cold)) => return Err(cold),
                    Err(ReadRefused::Partition(PartitionError::Tiered(tiered)))
                        if self.follower().is_none() =>
                    {
                        self.read_tier(&partition, &from, &tiered, logs)
                    }
                    Err(error) => {
                        let code = error.error_code();
                        Found::Failed(code, hosted::leader_of(logs.broker, &partition, code))
                    }
                }
            }
            Err((error, leader)) => match hosted::view(logs, &self.plan.targets[index].topic) {
                Some(view) => return self.read_view(index, view, logs),
                None => Found::Failed(error, leader),
            },
        };
        self.keep(index, found);
        Ok(())
    }

    /// Sends the consumer to a follower in its rack. Returns false if none is suitable.
    #[cold]
    fn redirect(&mut self, index: usize, partition: &Partition, logs: &Logs<'_>) -> bool {
        let from = self.read_from(index);
        let chosen = partition.preferred_read_replica(&from, &self.rack_brokers, logs.clock.now());
        chosen
            .map(|(id, nothing)| self.keep(index, Found::Redirected(id, nothing.into())))
            .is_some()
    }

    #[cold]
    fn note_commit(&mut self, index: usize, found: &Found) {
        self.urgent |= self.plan.targets[index].must_include(&found.session_state());
    }

    /// Counts the file ranges of a result, and ends the response if it has its share of the files.
    /// The share is half of what the other responses have left, but at least [`FILES_MIN`]. The
    /// remaining targets get no records, as if the byte limit had been reached.
    fn note_files(&mut self, count: usize, pins_left: usize) {
        self.file_count += count;
        if self.file_count >= pins_left.max(FILES_MIN) {
            self.max_bytes = 0;
            self.urgent = true;
        }
    }

    fn keep(&mut self, index: usize, found: Found) {
        match &found {
            Found::Read(read) => {
                self.size_bytes += read.size_bytes;
                self.urgent |= read.diverging.is_some() || read.is_partial;
                // A result is either all in memory or all in files.
                if let Some(RecordData::File(range)) = read.data.last() {
                    self.note_files(read.data.len(), range.file.pins_left());
                }
                if matches!(self.isolation, Isolation::Follower(_)) {
                    // DeleteRecords waits until the follower has moved its log start offset.
                    let target = &self.plan.targets[index];
                    self.urgent |= target.has_missed_start(read.marks.log_start_offset);
                }
                if self.reports_commits {
                    self.note_commit(index, &found);
                }
            }
            Found::Redirected(..) | Found::Failed(..) => self.urgent = true,
            Found::NotRead => {}
        }
        self.found[index] = found;
    }

    fn read_view(
        &mut self,
        index: usize,
        view: Arc<View>,
        logs: &Logs<'_>,
    ) -> Result<(), Box<ColdTarget>> {
        let from = self.read_from(index);
        let seen = view.changes();
        let size_bytes = u32::try_from(self.size_bytes).unwrap_or(u32::MAX);
        let available_bytes = self
            .max_bytes
            .min(
                logs.broker
                    .response_memory
                    .response_bytes_max(VIEWED_BYTES_MAX),
            )
            .saturating_sub(size_bytes);
        let partition = self.plan.targets[index].partition;
        let cold_result = self
            .cold_result
            .take_if(|cold_result| cold_result.index == index);
        let look = match cold_result.map(|cold_result| cold_result.outcome) {
            None => of_view::look(logs, &view, partition, &from, available_bytes, self.version),
            Some(Outcome::Viewed(Ok(read))) => Look::Found(Found::Read(read)),
            Some(Outcome::Viewed(Err(error))) => Look::Found(Found::Failed(error, None)),
            Some(_) => Look::Found(Found::Failed(ReadRefused::Lost.error_code(), None)),
        };
        match look {
            Look::Found(Found::Read(mut read)) if !read.is_partial => {
                let is_first = self.ending_bytes == 0;
                self.ending_bytes += read.size_bytes;
                if !is_first && self.ending_bytes > u64::from(available_bytes) {
                    read = Page::nothing(read.marks, from.offset);
                }
                self.found[index] = Found::Read(read);
            }
            Look::Found(found) => self.keep(index, found),
            Look::Pending(found) => {
                self.found[index] = found;
                self.awaited.push(Awaited { index, view, seen });
            }
            Look::ToRead(partition, page) => {
                return Err(Box::new(ColdTarget {
                    index,
                    attempts: 0,
                    seen,
                    partition,
                    from,
                    part: Part::OfView(page),
                }));
            }
        }
        Ok(())
    }

    fn read_from(&self, index: usize) -> ReadFrom {
        let target = &self.plan.targets[index];
        let left = u64::from(self.max_bytes).saturating_sub(self.size_bytes);
        let mut isolation = self.isolation;
        if let (Isolation::Follower(follower), Some(streamed)) = (&mut isolation, target.streamed) {
            follower.progress = streamed
                .durable
                .map_or(Progress::Unknown, Progress::Durable);
        }
        ReadFrom {
            offset: target.offset,
            max_bytes: target
                .max_bytes
                .min(u32::try_from(left).unwrap_or(u32::MAX)),
            at_least_one: self.size_bytes == 0,
            isolation,
            current_leader_epoch: target.current_leader_epoch,
            last_fetched_epoch: target.last_fetched_epoch,
            allows_follower: self.allows_follower,
        }
    }

    /// Returns the partition's change counter to store with a read result. A read that waited for
    /// the disk uses the counter from when it began, because its result does not reflect later
    /// changes.
    fn seen_before(&self, index: usize, partition: &Partition) -> u64 {
        match &self.cold_result {
            Some(cold_result) if cold_result.index == index => cold_result.seen,
            _ => self.changes(partition),
        }
    }

    fn changes(&self, partition: &Partition) -> u64 {
        changes(self.isolation, partition)
    }

    /// Returns the follower's broker id if this is a replica fetch.
    pub(super) fn follower(&self) -> Option<BrokerId> {
        match self.isolation {
            Isolation::Follower(follower) => Some(follower.id),
            _ => None,
        }
    }

    /// Returns a target's local partition, from the session's cache or by lookup.
    fn partition(
        &mut self,
        index: usize,
        logs: &Logs<'_>,
    ) -> Result<Arc<Partition>, (ErrorCode, Option<CurrentLeader>)> {
        if let Some(partition) = &self.plan.targets[index].hosted
            && partition.is_hosted()
        {
            return Ok(Arc::clone(partition));
        }
        let is_follower = self.follower().is_some();
        let target = &self.plan.targets[index];
        let topic = hosted::topic_for(logs, &target.topic, is_follower);
        let found = hosted::partition(logs, &target.topic, topic.as_deref(), target.partition)?;
        self.plan.set_hosted(index, &found);
        Ok(found)
    }

    fn read_partition(
        &mut self,
        index: usize,
        from: &ReadFrom,
        partition: &Arc<Partition>,
        logs: &Logs<'_>,
    ) -> Result<PartitionRead, ReadRefused> {
        if !logs.cold_reads.is_served() {
            return Ok(partition.read(from)?);
        }
        let (attempts, warmed) = match self
            .cold_result
            .take_if(|cold_result| cold_result.index == index)
        {
            None => (0, None),
            Some(cold_result) => match cold_result.outcome {
                Outcome::Warmed(warmed) => (cold_result.attempts, Some(warmed)),
                Outcome::Read(read) => return Ok(read?),
                Outcome::Lost | Outcome::Viewed(_) => return Err(ReadRefused::Lost),
            },
        };
        match partition.read_resident(from, warmed)? {
            Reading::Found(read) => Ok(read),
            Reading::Cold(part) => Err(ReadRefused::Cold(Box::new(ColdTarget {
                index,
                attempts,
                seen: self.seen[index],
                partition: Arc::clone(partition),
                from: *from,
                part: Part::OfLog(part),
            }))),
        }
    }

    /// Whether the response can be sent now: there are enough bytes, more data is already
    /// available, there is nothing to wait for, or a partition has an error or a diverging epoch.
    pub(super) fn is_complete(&self, min_bytes: u64) -> bool {
        let is_empty = self.plan.targets.is_empty() && !self.plan.has_session();
        self.urgent || is_empty || self.size_bytes >= min_bytes
    }

    pub(super) fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// Returns each local partition with its change counter from before it was read.
    pub(super) fn watched(&self) -> impl Iterator<Item = (&Arc<Partition>, u64)> {
        let hosted = self.plan.targets.iter().zip(&self.seen);
        hosted.filter_map(|(target, seen)| Some((target.hosted.as_ref()?, *seen)))
    }
}

/// Returns the partition's counter of changes that are visible at this isolation level.
fn changes(isolation: Isolation, partition: &Partition) -> u64 {
    match isolation {
        Isolation::Follower(_) => partition.changes_for_followers(),
        _ => partition.changes(),
    }
}

#[derive(Debug, thiserror::Error)]
enum ReadRefused {
    #[error("the records are not in memory")]
    Cold(Box<ColdTarget>),
    #[error("internal error: reading the records panicked")]
    Lost,
    #[error(transparent)]
    Partition(#[from] PartitionError),
}

impl ReadRefused {
    fn error_code(&self) -> ErrorCode {
        match self {
            ReadRefused::Cold(_) | ReadRefused::Lost => ErrorCode::UNKNOWN_SERVER_ERROR,
            ReadRefused::Partition(error) => error.error_code(),
        }
    }
}

impl Found {
    /// Returns the parts of the result that the fetch session tracks.
    pub(super) fn session_state(&self) -> PartitionState {
        match self {
            Found::Read(read) => PartitionState {
                has_records: read.size_bytes > 0,
                must_be_sent: read.diverging.is_some(),
                high_watermark: read.marks.high_watermark,
                log_start_offset: read.marks.log_start_offset,
            },
            Found::NotRead | Found::Redirected(..) | Found::Failed(..) => PartitionState {
                has_records: false,
                must_be_sent: true,
                high_watermark: Offset(-1),
                log_start_offset: Offset(-1),
            },
        }
    }
}
