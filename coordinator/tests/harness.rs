//! What the tests of several group types share: seeds, a cluster's topics, and an encoded log.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use ottla_coordinator::records::{Decoded, GroupRecord};
use ottla_coordinator::{GroupCoordinator, PartitionWriter, Topic, Topics};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::types::TopicId;
use uuid::Uuid;

fn from_env(key: &str) -> Option<u64> {
    let text = std::env::var(key).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{key}={text}")))
}

/// Returns `count` seeds, unless `SEED`, `SEEDS` or `FIRST_SEED` selects others.
pub(crate) fn seeds(count: u64) -> Range<u64> {
    let one = from_env("SEED");
    let first = one.or_else(|| from_env("FIRST_SEED")).unwrap_or(1);
    first..first + one.map_or_else(|| from_env("SEEDS").unwrap_or(count), |_| 1)
}

pub(crate) struct Random(pub(crate) u64);

impl Random {
    /// xorshift64*
    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        (self.0.wrapping_mul(0x2545_f491_4f6c_dd1d) >> 33) % bound
    }

    pub(crate) fn one_in(&mut self, bound: u64) -> bool {
        self.below(bound) == 0
    }
}

pub(crate) type Partition = (TopicId, i32);

#[derive(Default)]
pub(crate) struct Cluster {
    pub(crate) version: u64,
    pub(crate) topics: BTreeMap<&'static str, (TopicId, i32)>,
    /// The deleted topics that can still be undeleted.
    pub(crate) hidden: Vec<TopicId>,
}

impl Cluster {
    pub(crate) fn change(&mut self, name: &'static str, partitions: i32) {
        self.version += 1;
        let fresh = TopicId(Uuid::from_u128(u128::from(self.version)));
        match self.topics.get_mut(name) {
            Some(_) if partitions == 0 => {
                self.topics.remove(name);
            }
            Some((_, known)) => *known = partitions.max(*known),
            None => {
                self.topics.insert(name, (fresh, partitions.max(1)));
            }
        }
    }

    pub(crate) fn partitions(&self, name: &str) -> Vec<Partition> {
        let topic = self.topics.get(name).into_iter();
        topic
            .flat_map(|(id, count)| (0..*count).map(|partition| (*id, partition)))
            .collect()
    }
}

impl Topics for Cluster {
    fn version(&self) -> u64 {
        self.version
    }

    fn by_name(&self, name: &str) -> Option<Topic<'_>> {
        let (name, (id, partitions)) = self.topics.get_key_value(name)?;
        Some(Topic {
            id: *id,
            name: (&**name).into(),
            partitions: *partitions,
        })
    }

    fn by_id(&self, id: TopicId) -> Option<Topic<'_>> {
        let name = self.topics.iter().find(|(_, (known, _))| *known == id)?.0;
        self.by_name(name)
    }

    fn is_hidden(&self, id: TopicId) -> bool {
        self.hidden.contains(&id)
    }

    fn names(&self) -> Box<dyn Iterator<Item = &str> + '_> {
        Box::new(self.topics.keys().copied())
    }
}

/// The encoded log, and a second coordinator that replays it.
#[derive(Default)]
pub(crate) struct Log {
    pub(crate) records: Vec<(Bytes, Option<Bytes>)>,
    pub(crate) replica: GroupCoordinator,
    pub(crate) fails: bool,
}

pub(crate) fn replay(coordinator: &mut GroupCoordinator, (key, value): &(Bytes, Option<Bytes>)) {
    match GroupRecord::decode(key, value.as_deref()).unwrap() {
        Decoded::Record(record) => coordinator.replay(&record),
        Decoded::Unknown { .. } => panic!("a record of ours is known"),
    }
}

impl PartitionWriter<GroupRecord> for Log {
    fn append(&mut self, records: &[GroupRecord]) -> Result<(), ErrorCode> {
        assert!(!records.is_empty(), "nothing is not appended");
        if self.fails {
            return Err(ErrorCode::NOT_COORDINATOR);
        }
        for record in records {
            let encoded = record.encode();
            replay(&mut self.replica, &encoded);
            self.records.push(encoded);
        }
        Ok(())
    }
}

impl Log {
    /// Loads a coordinator from the log compacted up to `end`: only the last record of each key
    /// remains there, and tombstones remain only if `tombstones` is set. Records from `end` on are
    /// all kept.
    pub(crate) fn compacted(&self, end: usize, tombstones: bool) -> GroupCoordinator {
        let mut last: BTreeMap<&Bytes, usize> = BTreeMap::new();
        for (at, (key, _)) in self.records[..end].iter().enumerate() {
            last.insert(key, at);
        }
        let mut coordinator = GroupCoordinator::new();
        for (at, record) in self.records.iter().enumerate() {
            let is_last = last.get(&record.0) == Some(&at);
            if at >= end || (is_last && (tombstones || record.1.is_some())) {
                replay(&mut coordinator, record);
            }
        }
        coordinator
    }

    /// Loads a coordinator from only the live records, in key order, as a state store of the log
    /// holds them.
    pub(crate) fn by_key(&self) -> GroupCoordinator {
        let last: BTreeMap<&Bytes, &Option<Bytes>> = self
            .records
            .iter()
            .map(|(key, value)| (key, value))
            .collect();
        let mut coordinator = GroupCoordinator::new();
        for (key, value) in last.into_iter().filter(|(_, value)| value.is_some()) {
            replay(&mut coordinator, &(key.clone(), value.clone()));
        }
        coordinator
    }
}
