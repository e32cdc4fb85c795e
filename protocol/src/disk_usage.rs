//! The sizes of partitions and the space on brokers, collected from DescribeLogDirs responses.

use std::collections::BTreeMap;

use crate::messages::DescribeLogDirsResponse;
use crate::types::BrokerId;

/// A broker refuses records once the free space is below 3 % of the disk, or below this size.
const RESERVE_BYTES_MAX: u64 = 1 << 30;

#[derive(Clone, Debug, Default)]
pub struct DiskUsage {
    /// The size of each replica, by topic, partition and broker.
    sizes: BTreeMap<String, BTreeMap<i32, Vec<(BrokerId, u64)>>>,
    brokers: BTreeMap<BrokerId, BrokerSpace>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BrokerSpace {
    /// The size of the broker's logs plus the free space that new logs may use. `None` if the
    /// broker does not report its free space.
    pub capacity_bytes: Option<u64>,
    /// Whether at least one log directory is online and not cordoned.
    pub takes_replicas: bool,
    /// Whether none of those directories has free space that new logs may use.
    pub is_full: bool,
}

impl DiskUsage {
    pub fn add(&mut self, broker: BrokerId, response: &DescribeLogDirsResponse) {
        let bytes = |signed: i64| u64::try_from(signed).ok();
        let mut used_bytes = 0u64;
        let mut disks = BTreeMap::new();
        for dir in response.results.iter().filter(|dir| dir.error_code == 0) {
            for topic in &dir.topics {
                let sizes = self.sizes.entry(topic.name.to_string()).or_default();
                for partition in topic.partitions.iter().filter(|one| !one.is_future_key) {
                    let size = bytes(partition.partition_size).unwrap_or(0);
                    let replicas = sizes.entry(partition.partition_index).or_default();
                    replicas.push((broker, size));
                    used_bytes = used_bytes.saturating_add(size);
                }
            }
            if !dir.is_cordoned {
                // Directories on one file system report the same figures, and count once.
                let reserve = (bytes(dir.total_bytes).unwrap_or(0) / 33).min(RESERVE_BYTES_MAX);
                let free = bytes(dir.usable_bytes).map(|free| free.saturating_sub(reserve));
                disks.insert((dir.total_bytes, dir.usable_bytes >> 20), free);
            }
        }
        let add = |sum: u64, free: &Option<u64>| Some(sum.saturating_add((*free)?));
        let space = BrokerSpace {
            capacity_bytes: disks.values().try_fold(used_bytes, add),
            takes_replicas: !disks.is_empty(),
            is_full: disks.values().all(|free| *free == Some(0)),
        };
        self.brokers.insert(broker, space);
    }

    /// Returns `None` if the broker has not responded.
    pub fn space_of(&self, broker: BrokerId) -> Option<BrokerSpace> {
        self.brokers.get(&broker).copied()
    }

    /// Returns the size of the partition's largest replica.
    pub fn partition_bytes(&self, topic: &str, partition: i32) -> u64 {
        let sizes = self.replicas(topic, partition).iter();
        sizes.map(|(_, size)| *size).max().unwrap_or(0)
    }

    pub fn replica_bytes(&self, topic: &str, partition: i32, broker: BrokerId) -> u64 {
        let mut sizes = self.replicas(topic, partition).iter();
        sizes
            .find(|(id, _)| *id == broker)
            .map_or(0, |(_, size)| *size)
    }

    /// Returns the broker and the size of every replica of every topic.
    pub fn all_replicas(&self) -> impl Iterator<Item = (BrokerId, u64)> {
        let partitions = self.sizes.values().flat_map(BTreeMap::values);
        partitions.flatten().copied()
    }

    fn replicas(&self, topic: &str, partition: i32) -> &[(BrokerId, u64)] {
        let replicas = self
            .sizes
            .get(topic)
            .and_then(|sizes| sizes.get(&partition));
        replicas.map_or(&[], Vec::as_slice)
    }
}
