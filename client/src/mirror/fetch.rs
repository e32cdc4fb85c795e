//! Fetches batch ranges from a cluster. All batches are validated before they are returned.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use ottla_protocol::batch::{BatchError, RecordBatchView};
use ottla_protocol::continuity::{self, Continuity, Evidence, Position};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::fetch_response::PartitionData;
use ottla_protocol::messages::{FetchRequest, FetchResponse};
use ottla_protocol::private_tags::{APPEND_TIMES_TAG, REMOVALS_TAG, VERBATIM_TAG};
use ottla_protocol::types::Offset;

use super::{BatchRange, Limits, VERSION_MAX, named, no_leader};
use crate::cluster::offsets::{At, EARLIEST, LATEST, Leaders, by_leader, fetch_request};
use crate::cluster::{Cluster, accepted};
use crate::error::{Error, ErrorKind, Outcome, Reason};

/// How long to wait while throttled: several of Apache Kafka's quota windows, which are 11 s by
/// default.
const THROTTLE_WAIT_MAX: Duration = Duration::from_secs(60);

type Fetched = BTreeMap<At, Outcome<BatchRange>>;

impl Cluster {
    /// Fetches the committed batches starting at the offsets in `from`. `brokers` may name leaders
    /// or other replicas. If a log starts after the requested offset, its range [is
    /// lost](BatchRange::is_lost) and ends at the log start offset.
    pub fn fetch_ranges(
        &mut self,
        brokers: &Leaders,
        from: &BTreeMap<At, i64>,
        limits: Limits,
    ) -> Fetched {
        let mut fetched = self.fetch_from_each(brokers, from, limits);
        let outside = out_of_range(&fetched);
        if !outside.is_empty() {
            let from = outside.iter().map(|at| (at.clone(), from[at])).collect();
            match self.fetch_from_leaders(&from, limits) {
                Ok(again) => fetched.extend(again),
                Err(fault) => fetched.extend(from.into_keys().map(|at| (at, Err(fault.clone())))),
            }
        }
        fetched
    }

    /// Repeats out-of-range fetches on the leaders. Only a leader can confirm that an offset is out
    /// of range, and whether it is before the start or after the end.
    fn fetch_from_leaders(&mut self, from: &BTreeMap<At, i64>, limits: Limits) -> Outcome<Fetched> {
        let leaders = self.leaders(&from.keys().map(|at| at.0.clone()).collect())?;
        let wait = Duration::ZERO;
        let mut fetched = self.fetch_from_each(&leaders, from, Limits { wait, ..limits });
        let outside = out_of_range(&fetched);
        let starts = self.list_offsets_at(&leaders, &outside, EARLIEST)?;
        let ends = self.list_offsets_at(&leaders, &outside, LATEST)?;
        for at in outside {
            let outcome = match starts.get(&at).zip(ends.get(&at)) {
                Some((&start, &end)) => outside_of(&at, from[&at], start..end),
                None => Err(no_leader(&at)),
            };
            fetched.insert(at, outcome);
        }
        Ok(fetched)
    }

    fn fetch_from_each(
        &mut self,
        brokers: &Leaders,
        from: &BTreeMap<At, i64>,
        mut limits: Limits,
    ) -> Fetched {
        let brokers = by_leader(brokers, from.iter().map(|(at, from)| (at, *from)));
        limits.wait = limits.wait.min(self.timeout() / 2) / brokers.len().max(1) as u32;
        let mut fetched = Fetched::new();
        for (broker, mut asked) in brokers {
            rotate_fetch_order(&mut asked);
            let mut answers = self.fetch_from(broker, &asked, limits);
            for (at, from) in asked {
                let answers = answers.as_mut().map_err(|fault| fault.clone());
                let data = answers.and_then(|all| all.remove(at).ok_or_else(|| no_leader(at)));
                let batch_range = data.and_then(|data| BatchRange::of_answer(at, from, data));
                if batch_range
                    .as_ref()
                    .is_ok_and(|batch_range| !batch_range.is_empty())
                {
                    limits.wait = Duration::ZERO;
                }
                fetched.insert(at.clone(), batch_range);
            }
        }
        fetched
    }

    fn fetch_from(
        &mut self,
        broker: i32,
        asked: &[(&At, i64)],
        limits: Limits,
    ) -> Outcome<BTreeMap<At, PartitionData>> {
        let mut answers = BTreeMap::new();
        if broker < 0 {
            return Ok(answers);
        }
        let response = self.fetch_within_quota(broker, asked, limits)?;
        accepted("fetching", response.error_code, None)?;
        for topic in response.responses {
            for data in topic.partitions {
                answers.insert((topic.topic.0.to_string(), data.partition_index), data);
            }
        }
        Ok(answers)
    }

    /// Fetches, and waits while throttled. Over quota, Apache Kafka responds with a throttle time
    /// and no partitions. That is not treated as an error, because a caller that started over would
    /// spend the quota on the same records repeatedly.
    fn fetch_within_quota(
        &mut self,
        broker: i32,
        asked: &[(&At, i64)],
        mut limits: Limits,
    ) -> Outcome<FetchResponse> {
        let mut wait_left = THROTTLE_WAIT_MAX;
        loop {
            let build = |version| request(version, asked, limits);
            let response = self.on_broker(broker, VERSION_MAX, build)?;
            if response.throttle_time_ms <= 0 || !response.responses.is_empty() {
                return Ok(response);
            }
            let pause = Duration::from_millis(response.throttle_time_ms.max(100) as u64);
            wait_left = wait_left.checked_sub(pause).ok_or_else(|| {
                let why = "the fetch quota is too low for even one batch: raise this client's \
                     consumer_byte_rate";
                let code = ErrorCode::THROTTLING_QUOTA_EXCEEDED.0;
                Error::broker("fetching", code, Some(why))
            })?;
            ottla_platform::sleep(pause);
            // Request less: a fetch as large as a whole quota window never succeeds while other
            // clients share the quota.
            limits.total_bytes = limits.total_bytes.div_ceil(4);
        }
    }
}

/// Explains why a leader, whose log now has `offsets`, has found `from` out of range.
fn outside_of(at: &At, from: i64, offsets: Range<i64>) -> Outcome<BatchRange> {
    let Range { start, end } = offsets;
    let copy = Position {
        end: Offset(from),
        ..Position::default()
    };
    let log = Evidence {
        start: Offset(start),
        high_watermark: Offset(end),
        end: Offset(end),
        ..Evidence::default()
    };
    match continuity::check(&copy, &log) {
        Continuity::Gap(_) => Ok(BatchRange {
            log_start_offset: start,
            high_watermark: end,
            last_stable_offset: start,
            ..BatchRange::lost(from, start)
        }),
        Continuity::Diverged { .. } => {
            let what = format!("{} ends at {end}, but its copy ends at {from}", named(at));
            let error = Error::new(Reason::SourceEndsEarlier, ErrorKind::Conflict, what);
            Err(error
                .why("the source has lost records, or the topic was recreated")
                .hint("keep this copy unchanged, and start a new one"))
        }
        // The log has changed since the fetch, so the caller must fetch again.
        Continuity::Continues | Continuity::LeaderBehind | Continuity::Unknown => {
            Err(no_leader(at))
        }
    }
}

/// Rotates the partitions by a hash of their offsets. Only the first partition with records is
/// guaranteed a batch, so the order changes whenever any partition makes progress.
fn rotate_fetch_order(asked: &mut [(&At, i64)]) {
    const SCATTER: u64 = 0x9e37_79b9_7f4a_7c15;
    let offsets = asked.iter().map(|(_, from)| from.cast_unsigned());
    let turn = offsets.fold(0, u64::wrapping_add).wrapping_mul(SCATTER) >> 32;
    asked.rotate_left(turn as usize % asked.len());
}

fn out_of_range(fetched: &Fetched) -> BTreeSet<At> {
    let is_outside = |fault: &Error| fault.code == Some(ErrorCode::OFFSET_OUT_OF_RANGE);
    let outside = fetched
        .iter()
        .filter(|(_, one)| one.as_ref().is_err_and(is_outside));
    outside.map(|(at, _)| at.clone()).collect()
}

fn request(version: i16, asked: &[(&At, i64)], limits: Limits) -> FetchRequest {
    let bounded = |number: usize| i32::try_from(number).unwrap_or(i32::MAX);
    let request = fetch_request(asked.iter().copied(), bounded(limits.partition_bytes))
        .with_max_wait_ms(bounded(limits.wait.as_millis() as usize))
        .with_min_bytes(1)
        .with_max_bytes(bounded(limits.total_bytes));
    match version {
        VERSION_MAX => request.with_unknown_tagged_field(VERBATIM_TAG as i32, Bytes::new()),
        _ => request,
    }
}

impl BatchRange {
    /// Returns the valid batches at the start of a partition's Fetch response. An invalid batch is
    /// an error only if no valid batch precedes it.
    pub fn of_answer(at: &At, from: i64, mut data: PartitionData) -> Outcome<BatchRange> {
        match ErrorCode(data.error_code) {
            ErrorCode::NONE => {}
            ErrorCode::CORRUPT_MESSAGE => {
                return Err(damaged(at, from, "the broker reports it as corrupt"));
            }
            error => {
                let doing = format!("fetching {}", named(at));
                return Err(Error::broker(&doing, error.0, None));
            }
        }
        let records = data.records.unwrap_or_default();
        let mut kept = 0..0;
        let mut end = from;
        let fault = loop {
            let batch = match RecordBatchView::parse(&records[kept.end..]) {
                Ok(batch) => batch,
                // Apache Kafka truncates its response at the size limit.
                Err(BatchError::Truncated { .. }) => break None,
                Err(BatchError::Magic { magic: old @ 0..=1 }) => break Some(too_old(at, end, old)),
                Err(error) => break Some(damaged(at, end, &error.to_string())),
            };
            let base = batch.base_offset().0;
            let last = batch.last_offset().0;
            if !batch.crc_is_valid() {
                break Some(damaged(at, end, "the checksum does not match"));
            }
            if base < 0 || last < base || (base < end && !kept.is_empty()) {
                break Some(damaged(at, end, "the batch offsets are not increasing"));
            }
            if last >= data.high_watermark {
                break None;
            }
            kept.end += batch.size_bytes();
            if last < from {
                kept.start = kept.end
            } else {
                end = last + 1
            }
        };
        if let Some(fault) = fault.filter(|_| kept.is_empty()) {
            return Err(fault);
        }
        Ok(BatchRange {
            from,
            end,
            batches: records.slice(kept),
            append_metadata: data.unknown_tagged_fields.remove(&APPEND_TIMES_TAG),
            removals: data.unknown_tagged_fields.remove(&REMOVALS_TAG),
            log_start_offset: data.log_start_offset.max(0),
            high_watermark: data.high_watermark,
            last_stable_offset: data.last_stable_offset,
            is_lost: false,
        })
    }
}

fn damaged(at: &At, offset: i64, why: &str) -> Error {
    let what = format!("the batch at offset {offset} of {} is damaged", named(at));
    Error::new(Reason::SourceBatchCorrupt, ErrorKind::Other, what)
        .why(why)
        .hint("make another replica the leader at the source, or repair its log")
}

fn too_old(at: &At, offset: i64, magic: i8) -> Error {
    let what = format!(
        "offset {offset} of {} is in message format v{magic}",
        named(at)
    );
    Error::new(Reason::SourceFormatTooOld, ErrorKind::Other, what)
        .why("Ottla stores only format v2, which Kafka writes since 0.11")
        .hint("delete the old records at the source, or copy the topic with MirrorMaker 2")
}
