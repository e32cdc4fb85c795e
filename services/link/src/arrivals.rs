//! Gives append times to the batches of Apache Kafka, which reports none.
//!
//! A copy answers for a time once its link has shown that it has all records of that time. Whatever
//! arrives afterwards must therefore get a later time, even if its timestamp is old. A timestamp
//! that can be the time of the append is kept, so a link that falls behind still dates its backlog.
//!
//! The batches of the first copy get no time. Neither do those of transactions, which count from
//! the timestamps that Kafka gives their markers.

use ottla_client::mirror::BatchRange;
use ottla_protocol::append_times::{AppendTimeMetadata, Span, WindowBound};
use ottla_protocol::batch::{BatchHeader, TimestampType};
use ottla_protocol::types::{Offset, TopicId};

/// What the leader of a copy's partition knows about the times of its source.
#[derive(Clone, Copy, Debug, Default)]
pub struct Arrivals {
    topic_id: TopicId,
    /// The latest time for which this leader has found the copy complete.
    complete_ms: Option<i64>,
    /// When this leader began to continue a copy that had been complete before. It does not know
    /// for which of the earlier times a state was read.
    resumed_ms: Option<i64>,
    last_ms: i64,
    has_transactions: bool,
}

/// Whether the source's broker, and not a producer, has chosen the timestamp.
fn is_dated_by_broker(header: &BatchHeader) -> bool {
    header.is_control() || header.timestamp_type() == TimestampType::LogAppendTime
}

impl Arrivals {
    /// Forgets what was known about an earlier topic of the same name.
    pub(crate) fn of(self, topic_id: TopicId) -> Arrivals {
        match self.topic_id == topic_id {
            true => self,
            false => Arrivals {
                topic_id,
                ..Arrivals::default()
            },
        }
    }

    pub(crate) fn complete_ms(&self) -> Option<i64> {
        self.complete_ms
    }

    /// Notes that the copy has all records that the source had at this time.
    pub(crate) fn note_complete(&mut self, time_ms: i64) {
        self.complete_ms = self.complete_ms.max(Some(time_ms));
    }

    /// Adds append times to a range that has none. `was_complete` says whether any leader has ever
    /// found the copy complete. Keep the changed `self` only if the range is then appended.
    pub(crate) fn date(&mut self, range: &mut BatchRange, was_complete: bool, now_ms: i64) {
        if range.append_metadata.is_some() {
            return;
        }
        if was_complete {
            self.resumed_ms.get_or_insert(now_ms);
        }
        let headers = Vec::from_iter(range.headers());
        let Some(times) = self.times(&headers, range.end >= range.high_watermark, now_ms) else {
            self.has_transactions |= headers.iter().any(BatchHeader::is_transactional);
            return;
        };
        let mut spans = Vec::new();
        let mut end = Offset(range.from);
        for (header, time_ms) in headers.iter().zip(times) {
            let from = std::mem::replace(&mut end, header.last_offset().next());
            self.has_transactions |= header.is_transactional();
            if header.is_transactional() && !header.is_control() {
                continue;
            }
            let time_ms = time_ms.max(self.last_ms);
            self.last_ms = time_ms;
            if !self.has_transactions {
                spans.push(Span { from, end, time_ms });
            } else if !header.is_control() && header.max_timestamp < time_ms {
                // A cut looks for Kafka's markers only where append times are unknown. An empty
                // span leaves them unknown, and still keeps the batch out of earlier cuts.
                let end = from;
                spans.push(Span { from, end, time_ms });
            }
        }
        if !spans.is_empty() {
            let metadata = AppendTimeMetadata {
                compaction: compaction(range, &headers, now_ms),
                spans,
                ..AppendTimeMetadata::default()
            };
            range.append_metadata = Some(metadata.encode());
        }
    }

    /// Returns a time for each batch, unless this is the first copy. A batch with an impossible
    /// timestamp gets the time of the next one with a possible timestamp. Without one, it has just
    /// arrived if the range `is_last`, and otherwise it must not delay the rest of the backlog.
    fn times(&self, headers: &[BatchHeader], is_last: bool, now_ms: i64) -> Option<Vec<i64>> {
        let earliest_ms = self.complete_ms.map(|ms| ms + 1).or(self.resumed_ms)?;
        let mut next_ms = if is_last { now_ms } else { i64::MIN };
        let mut latest_ms = now_ms;
        let mut times = Vec::from_iter(headers.iter().rev().map(|header| {
            if is_dated_by_broker(header) {
                latest_ms = latest_ms.min(header.max_timestamp);
            }
            // An earlier leader has not found the copy complete after the source had this batch.
            let earliest_ms = match self.complete_ms {
                Some(_) => earliest_ms,
                None => earliest_ms.min(latest_ms),
            };
            if (earliest_ms..=latest_ms).contains(&header.max_timestamp) {
                next_ms = header.max_timestamp;
            }
            next_ms.max(earliest_ms)
        }));
        times.reverse();
        Some(times)
    }
}

/// Returns the bound that a broker infers from the gaps between batches that have no metadata.
fn compaction(range: &BatchRange, headers: &[BatchHeader], now_ms: i64) -> WindowBound {
    let mut end = range.from.max(range.log_start_offset);
    let is_dense = headers.iter().all(|header| {
        let from = std::mem::replace(&mut end, header.last_offset().next().0);
        end - from <= i64::from(header.record_count)
    });
    if is_dense && end >= range.end {
        return WindowBound::default();
    }
    let below = Offset(range.high_watermark.max(range.end));
    WindowBound {
        below,
        cut: below,
        time_ms: Some(now_ms),
    }
}

#[cfg(test)]
mod tests {
    use ottla_protocol::batch::BatchBuilder;
    use ottla_protocol::types::ProducerId;

    use super::*;

    const NOW_MS: i64 = 900;

    /// Returns the source's last batches, from offset 10 on. Each word is the timestamp of one,
    /// followed by `t` in a transaction and by `m` for a marker. `-` is a compacted offset.
    fn range(words: &str) -> BatchRange {
        let mut bytes = Vec::new();
        let mut end = 10;
        for word in words.split(' ') {
            end += 1;
            let Ok(timestamp) = word.trim_end_matches(['t', 'm']).parse() else {
                continue;
            };
            let mut batch = BatchBuilder::new()
                .base_offset(Offset(end - 1))
                .producer(ProducerId(1), 0, 0)
                .transactional(word.ends_with(['t', 'm']))
                .control(word.ends_with('m'));
            batch.append(timestamp, Some(&[0, 0, 0, 1]), Some(&[0; 6]), &[]);
            bytes.extend(batch.build().unwrap().bytes());
        }
        BatchRange {
            from: 10,
            end,
            high_watermark: end,
            batches: bytes.into(),
            ..BatchRange::default()
        }
    }

    fn complete_at(time_ms: i64) -> Arrivals {
        let mut arrivals = Arrivals::default();
        arrivals.note_complete(time_ms);
        arrivals
    }

    fn spans(arrivals: &mut Arrivals, mut range: BatchRange, was_complete: bool) -> String {
        arrivals.date(&mut range, was_complete, NOW_MS);
        let metadata = range.append_metadata;
        let metadata = metadata.map(|bytes| AppendTimeMetadata::decode(&bytes).unwrap());
        let spans = metadata.unwrap_or_default().spans.into_iter();
        let text = |it: Span| format!("{}..{}@{}", it.from.0, it.end.0, it.time_ms);
        Vec::from_iter(spans.map(text)).join(" ")
    }

    #[test]
    fn the_first_copy_keeps_the_timestamps_as_its_only_times() {
        assert_eq!(spans(&mut Arrivals::default(), range("5 6"), false), "");
        let mut recreated = complete_at(500).of(TopicId::parse("AAAAAAAAAAAAAAAAAAAAAQ").unwrap());
        assert_eq!(spans(&mut recreated, range("5 6"), false), "");
    }

    #[test]
    fn a_batch_arrives_after_the_last_complete_time_and_not_in_the_future() {
        let dated = |words| spans(&mut complete_at(500), range(words), true);
        assert_eq!(dated("500"), "10..11@900");
        assert_eq!(dated("5000"), "10..11@900");
        assert_eq!(dated("600 5 700"), "10..11@600 11..12@700 12..13@700");
        assert_eq!(dated("700 600"), "10..11@700 11..12@700");
    }

    #[test]
    fn an_old_timestamp_does_not_delay_the_rest_of_a_backlog() {
        let mut arrivals = complete_at(500);
        let mut first = range("5 - 6");
        first.high_watermark += 1;
        assert_eq!(spans(&mut arrivals, first, true), "10..11@501 11..13@501");
        assert_eq!(spans(&mut arrivals, range("600"), true), "10..11@600");
    }

    #[test]
    fn after_a_restart_only_kafkas_own_timestamps_date_the_backlog() {
        let dated = |words| spans(&mut Arrivals::default(), range(words), true);
        assert_eq!(dated("5 600"), "10..11@900 11..12@900");
        assert_eq!(dated("5 600t 700m 6"), "10..11@700 13..13@900");
    }

    #[test]
    fn transactions_and_the_batches_among_them_keep_unknown_times() {
        let dated = |words| spans(&mut complete_at(500), range(words), true);
        assert_eq!(dated("5t 600m 700"), "");
        assert_eq!(dated("5t 600m 5 700"), "12..12@700");
    }

    #[test]
    fn a_gap_between_dated_batches_still_counts_as_compaction() {
        let below = |words| {
            let mut range = range(words);
            complete_at(500).date(&mut range, true, NOW_MS);
            range.compaction().unwrap().0
        };
        assert_eq!(["600 700", "600 - 700", "600 -"].map(below), [0, 13, 12]);
    }
}
