//! Offset lookups for many partitions at once: start and end offsets, the offset for a timestamp,
//! and the timestamp of the record at an offset. Partitions without a leader are omitted.

use std::collections::{BTreeMap, BTreeSet};

use ottla_protocol::batch::RecordBatchView;
use ottla_protocol::continuity::{Epochs, Position};
use ottla_protocol::messages as api;
use ottla_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use ottla_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use ottla_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use ottla_protocol::record::{RecordLimits, Records};
use ottla_protocol::types::{LeaderEpoch, Offset};

use super::{Cluster, accepted, topic_name};
use crate::cluster::name_of;
use crate::error::{Error, Outcome};

pub const EARLIEST: i64 = -2;
pub const LATEST: i64 = -1;
/// The timestamps that ask for the borders of a remote tier.
pub const EARLIEST_LOCAL: i64 = -4;
pub const LATEST_TIERED: i64 = -5;
pub const EARLIEST_PENDING_UPLOAD: i64 = -6;

/// The highest versions used: up to these, ListOffsets returns one offset per partition, and Fetch
/// identifies topics by name.
const LIST_OFFSETS_VERSION_MAX: i16 = 7;
const FETCH_VERSION_MAX: i16 = 12;
/// The first version of ListOffsets that knows all borders of a remote tier.
const LIST_OFFSETS_VERSION_OF_TIERS: i16 = 11;
/// The per-partition size of the first fetch. Most batches fit.
const PEEK_BYTES: i32 = 16 * 1024;
const PEEK_PARTITIONS_MAX: usize = 500;
/// The maximum number of batches without records (transaction markers, or emptied by compaction) to
/// skip in search of a record.
const EMPTY_BATCHES_MAX: usize = 16;

/// Topic and partition.
pub type At = (String, i32);

/// The leader of each partition that exists and has one.
pub type Leaders = BTreeMap<At, i32>;

impl Cluster {
    /// Sets whether ListOffsets returns the last stable offset as the end of a partition. A
    /// read_committed consumer cannot read beyond that offset.
    pub fn end_at_open_transactions(&mut self, does: bool) {
        self.isolation_level = does.into();
    }

    /// Returns the leaders of all partitions of `topics`. Topics that do not exist are omitted.
    pub fn leaders(&mut self, topics: &BTreeSet<String>) -> Outcome<Leaders> {
        if topics.is_empty() {
            return Ok(Leaders::new());
        }
        let names: Vec<String> = topics.iter().cloned().collect();
        let response = self.metadata(Some(&names), false)?;
        let mut leaders = Leaders::new();
        for topic in response.topics.iter().filter(|topic| topic.error_code == 0) {
            for partition in &topic.partitions {
                if partition.leader_id.0 >= 0 {
                    let at = (name_of(topic).to_owned(), partition.partition_index);
                    leaders.insert(at, partition.leader_id.0);
                }
            }
        }
        Ok(leaders)
    }

    /// Returns the offset for each partition's timestamp, where -1 means latest and -2 earliest.
    /// The offset is -1 if no record is that recent.
    pub fn list_offsets(
        &mut self,
        leaders: &Leaders,
        asked: &BTreeMap<At, i64>,
    ) -> Outcome<BTreeMap<At, i64>> {
        self.list_offsets_as(-1, self.isolation_level, leaders, asked)
    }

    pub(crate) fn list_offsets_as(
        &mut self,
        replica_id: i32,
        isolation_level: i8,
        leaders: &Leaders,
        asked: &BTreeMap<At, i64>,
    ) -> Outcome<BTreeMap<At, i64>> {
        let mut found = BTreeMap::new();
        let version_max = match asked.values().any(|time| *time <= EARLIEST_LOCAL) {
            true => LIST_OFFSETS_VERSION_OF_TIERS,
            false => LIST_OFFSETS_VERSION_MAX,
        };
        for (leader, asked) in with_leader(leaders, asked) {
            let topics = by_topic(asked, |index, timestamp| {
                ListOffsetsPartition::default()
                    .with_partition_index(index)
                    .with_timestamp(timestamp)
            });
            let topics = topics.map(|(name, all)| {
                ListOffsetsTopic::default()
                    .with_name(name)
                    .with_partitions(all)
            });
            let request = api::ListOffsetsRequest::default()
                .with_isolation_level(isolation_level)
                .with_replica_id(api::BrokerId(replica_id))
                .with_topics(topics.collect());
            let response = self.on_broker(leader, version_max, |_version| request)?;
            for topic in &response.topics {
                for partition in topic.partitions.iter().filter(|p| p.error_code == 0) {
                    let at = (topic.name.0.to_string(), partition.partition_index);
                    found.insert(at, partition.offset);
                }
            }
        }
        Ok(found)
    }

    /// Like `list_offsets`, with the same timestamp for all partitions.
    pub fn list_offsets_at(
        &mut self,
        leaders: &Leaders,
        partitions: &BTreeSet<At>,
        timestamp: i64,
    ) -> Outcome<BTreeMap<At, i64>> {
        let asked = partitions.iter().map(|at| (at.clone(), timestamp));
        self.list_offsets(leaders, &asked.collect())
    }

    /// Returns the first offset of each partition's oldest open transaction. Unlike the last stable
    /// offset, it may be below the log start offset. Partitions that return an error are omitted.
    pub fn first_open_offsets(&mut self, leaders: &Leaders) -> Outcome<BTreeMap<At, Option<i64>>> {
        let mut found = BTreeMap::new();
        for (leader, asked) in by_leader(leaders, leaders.keys().map(|at| (at, ()))) {
            let topics = by_topic(asked, |index, ()| index).map(|(name, indexes)| {
                api::describe_producers_request::TopicRequest::default()
                    .with_name(name)
                    .with_partition_indexes(indexes)
            });
            let request = api::DescribeProducersRequest::default().with_topics(topics.collect());
            let response = self.on_broker(leader, i16::MAX, |_version| request)?;
            for topic in &response.topics {
                for partition in topic.partitions.iter().filter(|p| p.error_code == 0) {
                    let at = (topic.name.0.to_string(), partition.partition_index);
                    let producers = partition.active_producers.iter();
                    let offsets = producers.map(|one| one.current_txn_start_offset);
                    found.insert(at, offsets.filter(|offset| *offset >= 0).min());
                }
            }
        }
        Ok(found)
    }

    /// Asks a partition's leader where the records of a copy's epoch and all earlier epochs end.
    /// The result may be combined with a log start offset that was read before it.
    pub fn end_of_epoch(&mut self, leader: i32, at: &At, copy: &Position) -> Outcome<Epochs> {
        let Some(epoch) = copy.epoch() else {
            return Ok(Epochs::Unknown);
        };
        let (name, index) = at;
        let partition = OffsetForLeaderPartition::default()
            .with_partition(*index)
            .with_current_leader_epoch(-1)
            .with_leader_epoch(epoch.0);
        let topic = OffsetForLeaderTopic::default()
            .with_topic(topic_name(name))
            .with_partitions(vec![partition]);
        // This is the id of a tool. Ottla would take a consumer's unknown epoch for one of the log
        // from which the partition was copied.
        let request = api::OffsetForLeaderEpochRequest::default()
            .with_replica_id((-2).into())
            .with_topics(vec![topic]);
        let response = self.on_broker(leader, i16::MAX, |_| request)?;
        let mut answers = response.topics.iter().flat_map(|topic| &topic.partitions);
        let Some(answer) = answers.next() else {
            return Ok(Epochs::Unknown);
        };
        let doing = format!("reading the leader epochs of {name}-{index}");
        accepted(&doing, answer.error_code, None)?;
        // An epoch whose records are gone seems to end at the log start offset. That offset may
        // have passed the one that the caller knows, so it is read after the answer.
        if answer.end_offset >= copy.end.0 {
            let leaders: Leaders = [(at.clone(), leader)].into();
            let starts = self.list_offsets_at(&leaders, &[at.clone()].into(), EARLIEST)?;
            let Some(&start) = starts.get(at) else {
                return Err(Error::leader_not_available(&doing));
            };
            if answer.end_offset <= start {
                return Ok(Epochs::Unknown);
            }
        }
        Ok(match answer.end_offset {
            ..0 => Epochs::Unknown,
            end => Epochs::EndOf {
                epoch: LeaderEpoch(answer.leader_epoch),
                end: Offset(end),
            },
        })
    }

    /// Finds the first record at or after each offset. Partitions that return an error are omitted.
    pub fn first_records(
        &mut self,
        leaders: &Leaders,
        offsets: &BTreeMap<At, i64>,
    ) -> Outcome<BTreeMap<At, Found>> {
        let mut first = BTreeMap::new();
        let mut left = Vec::new();
        let all: Vec<(&At, &i64)> = offsets.iter().collect();
        for some in all.chunks(PEEK_PARTITIONS_MAX) {
            let some: BTreeMap<At, i64> = some.iter().map(|(at, o)| ((*at).clone(), **o)).collect();
            let peeked = self.fetch_once(leaders, &some, PEEK_BYTES)?;
            for (at, offset) in some {
                match peeked.get(&at).map(|data| first_record(data, offset)) {
                    Some(Found::At(time)) => drop(first.insert(at, Found::At(time))),
                    _ => left.push((at, offset)),
                }
            }
        }
        for (at, offset) in left {
            if let Some(found) = self.first_record(leaders, &at, offset)? {
                first.insert(at, found);
            }
        }
        Ok(first)
    }

    /// Finds the first record in one partition. A fetch of a single partition always returns its
    /// first batch whole, whatever its size.
    fn first_record(&mut self, leaders: &Leaders, at: &At, offset: i64) -> Outcome<Option<Found>> {
        let mut next = offset;
        for _ in 0..EMPTY_BATCHES_MAX {
            let asked = BTreeMap::from([(at.clone(), next)]);
            let fetched = self.fetch_once(leaders, &asked, 1)?;
            match fetched.get(at).map(|data| first_record(data, next)) {
                Some(Found::NoneBefore(further)) if further > next => next = further,
                found => return Ok(found),
            }
        }
        Ok(Some(Found::NoneBefore(next)))
    }

    fn fetch_once(
        &mut self,
        leaders: &Leaders,
        offsets: &BTreeMap<At, i64>,
        partition_max_bytes: i32,
    ) -> Outcome<BTreeMap<At, bytes::Bytes>> {
        let mut fetched = BTreeMap::new();
        for (leader, asked) in with_leader(leaders, offsets) {
            let request = fetch_request(asked, partition_max_bytes);
            let response = self.on_broker(leader, FETCH_VERSION_MAX, |_version| request)?;
            for topic in response.responses {
                for partition in topic.partitions {
                    if let (0, Some(data)) = (partition.error_code, partition.records) {
                        let at = (topic.topic.0.to_string(), partition.partition_index);
                        fetched.insert(at, data);
                    }
                }
            }
        }
        Ok(fetched)
    }
}

/// Groups partitions by leader. Partitions without a leader are listed under -1.
pub fn by_leader<'a, T>(
    leaders: &Leaders,
    asked: impl Iterator<Item = (&'a At, T)>,
) -> BTreeMap<i32, Vec<(&'a At, T)>> {
    let mut grouped = BTreeMap::<_, Vec<_>>::new();
    for (at, value) in asked {
        let leader = leaders.get(at).copied().unwrap_or(-1);
        grouped.entry(leader).or_default().push((at, value));
    }
    grouped
}

/// Like [`by_leader`], but omits the partitions without a leader.
fn with_leader<'a>(
    leaders: &Leaders,
    asked: &'a BTreeMap<At, i64>,
) -> BTreeMap<i32, Vec<(&'a At, i64)>> {
    let led = asked.iter().filter(|(at, _)| leaders.contains_key(*at));
    by_leader(leaders, led.map(|(at, value)| (at, *value)))
}

/// Groups consecutive partitions of the same topic, as requests list them. `build` creates the
/// request's entry for one partition from its index and its value.
pub fn by_topic<'a, T, P>(
    partitions: impl IntoIterator<Item = (&'a At, T)>,
    build: impl Fn(i32, T) -> P,
) -> std::vec::IntoIter<(api::TopicName, Vec<P>)> {
    let mut topics: Vec<(api::TopicName, Vec<P>)> = Vec::new();
    for ((name, index), value) in partitions {
        let entry = build(*index, value);
        match topics.last_mut() {
            Some((last, entries)) if last.0.as_str() == name => entries.push(entry),
            _ => topics.push((topic_name(name), vec![entry])),
        }
    }
    topics.into_iter()
}

/// Builds a consumer's Fetch request for the given offsets. The protocol's defaults apply: no fetch
/// session, no wait, and no limit on the total size.
pub fn fetch_request<'a>(
    offsets: impl IntoIterator<Item = (&'a At, i64)>,
    partition_max_bytes: i32,
) -> api::FetchRequest {
    let topics = by_topic(offsets, |index, offset| {
        FetchPartition::default()
            .with_partition(index)
            .with_fetch_offset(offset)
            .with_partition_max_bytes(partition_max_bytes)
    });
    let topics =
        topics.map(|(name, all)| FetchTopic::default().with_topic(name).with_partitions(all));
    api::FetchRequest::default().with_topics(topics.collect())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Found {
    /// A record was found, with this timestamp.
    At(i64),
    /// No record was found in the complete batches before this offset.
    NoneBefore(i64),
}

/// Finds the first record at or after `offset` in `data`. The last batch may be truncated. A
/// damaged batch counts as a record without a timestamp.
fn first_record(mut data: &[u8], offset: i64) -> Found {
    let mut next = offset;
    while let Ok(batch) = RecordBatchView::parse(data) {
        let Ok(batch) = batch.check() else {
            return Found::At(-1);
        };
        let size_bytes = batch.size_bytes();
        let last = batch.last_offset().0;
        if !batch.is_control()
            && last >= offset
            && let Ok(records) = Records::of(batch, RecordLimits::default())
        {
            let unread = records.flatten().find(|record| record.offset.0 >= offset);
            if let Some(record) = unread {
                return Found::At(record.timestamp);
            }
        }
        next = next.max(last.saturating_add(1));
        data = data.get(size_bytes..).unwrap_or_default();
    }
    Found::NoneBefore(next)
}

#[cfg(test)]
mod tests {
    use ottla_protocol::batch::BatchBuilder;

    use super::*;

    fn batch(base_offset: i64, timestamps: &[i64]) -> Vec<u8> {
        let mut batch = BatchBuilder::new();
        for timestamp in timestamps {
            batch.append(*timestamp, None, Some(b"v"), &[]);
        }
        let mut bytes = batch.build().unwrap().bytes().to_vec();
        bytes[..8].copy_from_slice(&base_offset.to_be_bytes());
        bytes
    }

    #[test]
    fn the_record_at_an_offset_is_found_inside_its_batch() {
        let mut data = batch(10, &[100, 200, 300]);
        data.extend(batch(20, &[400]));
        let time = |offset| match first_record(&data, offset) {
            Found::At(time) => time,
            Found::NoneBefore(next) => -next,
        };
        assert_eq!((time(10), time(11), time(12)), (100, 200, 300));
        assert_eq!(time(13), 400, "13 to 19 were compacted away");
        assert_eq!(time(21), -21);
        assert!(matches!(
            first_record(&data[..30], 10),
            Found::NoneBefore(10)
        ));
    }
}
