//! Follows the records that a topic's source has beyond the end of the copy.

use std::collections::BTreeMap;

use ottla_client::cluster::Cluster;
use ottla_client::cluster::offsets::{At, Leaders};
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::mirror::{BatchRange, Limits};
use ottla_client::retry::Backoff;
use ottla_protocol::batch::RecordBatchView;
use ottla_protocol::record::{RecordLimits, Records};
use ottla_protocol::types::TopicId;

use super::keys::Keys;

/// While others write, the log is fetched again at most this often, so that little time passes
/// between the last fetch and the append.
const EXTRA_FETCHES_MAX: u32 = 3;

pub(super) struct SourceLog<'a> {
    topic: &'a str,
    id: TopicId,
    /// The next offset to read in each partition.
    next: Vec<i64>,
}

impl<'a> SourceLog<'a> {
    pub(super) fn new(topic: &'a str, id: TopicId, next: Vec<i64>) -> SourceLog<'a> {
        SourceLog { topic, id, next }
    }

    /// Reads up to the high watermarks, including the records of open and aborted transactions.
    pub(super) fn read(&mut self, source: &mut Cluster, keys: &mut Keys) -> Outcome {
        let mut backoff = Backoff::within(source.timeout() * 3);
        loop {
            match self.attempt(source, keys) {
                Err(error) if error.is_retriable() && backoff.wait() => {}
                outcome => return outcome,
            }
        }
    }

    fn attempt(&mut self, source: &mut Cluster, keys: &mut Keys) -> Outcome {
        let leaders = self.leaders(source)?;
        let mut ends = BTreeMap::new();
        let mut extra_fetches = 0;
        loop {
            let partitions = (0..).map(|index| (self.topic.to_owned(), index));
            let from = BTreeMap::<At, i64>::from_iter(partitions.zip(self.next.iter().copied()));
            let (mut is_behind, mut has_records) = (false, false);
            for ((_, partition), range) in source.fetch_ranges(&leaders, &from, Limits::default()) {
                let range = range?;
                self.take(partition, &range, keys)?;
                is_behind |= range.end < *ends.entry(partition).or_insert(range.high_watermark);
                has_records |= !range.is_empty();
            }
            match (is_behind, has_records) {
                (true, true) => {}
                (true, false) => return Err(Error::leader_not_available("reading the source")),
                (false, true) if extra_fetches < EXTRA_FETCHES_MAX => extra_fetches += 1,
                (false, _) => return Ok(()),
            }
        }
    }

    /// Also checks the topic's id, and adds the partitions that the copy does not have yet.
    fn leaders(&mut self, source: &mut Cluster) -> Outcome<Leaders> {
        let mut leaders = Leaders::new();
        for topic in source.existing_topics(&[self.topic.to_owned()])? {
            if TopicId(topic.topic_id) != self.id {
                return Err(self.differs("the topic was deleted and created again"));
            }
            let count = topic.partitions.len().max(self.next.len());
            self.next.resize(count, 0);
            for partition in topic.partitions {
                let at = (self.topic.to_owned(), partition.partition_index);
                leaders.insert(at, partition.leader_id.0);
            }
        }
        Ok(leaders)
    }

    fn take(&mut self, partition: i32, range: &BatchRange, keys: &mut Keys) -> Outcome {
        // A removed record may have been the tombstone of a key that the undo would bring back.
        if range.is_lost || !range.is_dense() {
            let why = "retention or compaction has removed records that the copy does not have";
            return Err(self.differs(why));
        }
        let corrupt = |why: String| {
            let what = format!("a batch of \"{}\" is unreadable at the source", self.topic);
            Error::new(Reason::CorruptBatch, ErrorKind::Other, what).why(why)
        };
        let mut rest = &range.batches[..];
        while let Ok(batch) = RecordBatchView::parse(rest) {
            rest = &rest[batch.size_bytes()..];
            if batch.is_control() {
                continue;
            }
            let records = Records::open(batch, RecordLimits::default());
            let mut records = records.map_err(|error| corrupt(error.to_string()))?;
            while let Some(record) = records.next_ref() {
                let record = record.map_err(|error| corrupt(error.to_string()))?;
                if record.offset.0 >= range.from {
                    keys.found(partition, &record);
                }
            }
        }
        self.next[partition as usize] = range.end;
        Ok(())
    }

    pub(super) fn differs(&self, why: &str) -> Error {
        let what = format!(
            "the source of \"{}\" does not continue the copy",
            self.topic
        );
        Error::new(Reason::SourceDiffers, ErrorKind::Conflict, what)
            .why(why)
            .hint("run the undo again when `ottla link status` shows that the copy has caught up")
    }
}
