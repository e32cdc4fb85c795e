//! Continuous archiving in a node: gives the archiver access to its broker.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use ottla_archive::archiver::{Archiver, Host, LocalLog, Placement, View};
use ottla_archive::format::Topic;
use ottla_archive::store::Store;
use ottla_broker::broker::Broker;
use ottla_client::cluster::{ClientOptions, Cluster};
use ottla_client::error::{Error, ErrorKind, Reason};
use ottla_config::memory::Budget;
use ottla_protocol::types::{BrokerId, LeaderEpoch, Offset};

const TIMEOUT: Duration = Duration::from_secs(10);

pub fn keep(
    store: Option<Store>,
    broker: &Arc<Broker>,
    address: Option<SocketAddr>,
) -> std::io::Result<Option<Archiver>> {
    let Some((store, address)) = store.zip(address) else {
        return Ok(None);
    };
    let broker = Arc::downgrade(broker);
    Archiver::start(store, BrokerHost { broker, address }).map(Some)
}

/// Connects a service of this node to the cluster, with the broker's permissions.
pub(super) fn connect(
    broker: &Weak<Broker>,
    address: SocketAddr,
    client_id: &str,
) -> Result<Cluster, Error> {
    let stopped = || {
        Error::new(
            Reason::ConnectFailed,
            ErrorKind::Unavailable,
            "the broker has stopped",
        )
    };
    let broker = broker.upgrade().ok_or_else(stopped)?;
    let options = ClientOptions {
        bootstrap: vec![address.to_string()],
        client_id: client_id.to_owned(),
        timeout: TIMEOUT,
        access: broker.certificates.inter_broker_access(&broker.config),
        log_notice: |remark| tracing::debug!("{remark}"),
    };
    Cluster::connect_inside(broker.node_id.0, options)
}

struct BrokerHost {
    /// A weak reference, so that a thread blocked on the store does not keep a stopped broker's
    /// files open.
    broker: Weak<Broker>,
    address: SocketAddr,
}

impl Host for BrokerHost {
    fn connect(&self) -> Result<Cluster, Error> {
        connect(&self.broker, self.address, "ottla-archive")
    }

    fn view(&self) -> Option<View> {
        let broker = self.broker.upgrade()?;
        let image = broker.metadata.image();
        let config = broker.live_config();
        let is_alive = |id: &BrokerId| image.brokers.is_alive(*id);
        if broker.replicas.opening.load(Ordering::Acquire) || !is_alive(&broker.node_id) {
            return None;
        }
        let archive = &config.archive;
        let mut partitions = Vec::new();
        for topic in image
            .topics
            .iter()
            .filter(|one| archive.includes(&one.name))
        {
            partitions.extend((0..).zip(&topic.partitions).map(|(partition, one)| {
                let follows = |id: &&_| **id != one.leader && one.isr.contains(id) && is_alive(id);
                Placement {
                    topic: Arc::clone(&topic.name),
                    topic_id: topic.id,
                    partition,
                    leader: is_alive(&one.leader).then_some(one.leader.0),
                    followers: one.replicas.iter().filter(follows).map(|id| id.0).collect(),
                }
            }));
        }
        Some(View {
            node_id: broker.node_id.0,
            cluster_id: Arc::clone(&image.cluster_id),
            manifest_writer: image.brokers.alive().map(|one| one.id.0).min()?,
            archive_id: archive.id.clone(),
            interval: archive.interval,
            keep: archive.keep,
            max_bytes_per_second: archive.max_bytes_per_second,
            memory_bytes: config.memory.bytes_for(Budget::ARCHIVE_WRITES),
            partitions,
        })
    }

    fn log(&self, one: &Placement) -> Option<LocalLog> {
        let replicas = &self.broker.upgrade()?.replicas;
        let topic = replicas.partitions.topic_by_id(one.topic_id)?;
        let partition = topic.partition(one.partition)?;
        // `marks` times out on a stalled disk, whereas `checkpoint_marks` would block, so `marks`
        // must be called first.
        let high_watermark = partition.marks().ok()?.high_watermark.0;
        let marks = partition.checkpoint_marks()?;
        Some(LocalLog {
            log_start_offset: marks.log_start_offset.0,
            compacted_to: marks.compacted_to.0,
            high_watermark,
            size_bytes: partition.size_bytes(),
            archived_end: replicas.hold.archived_end(partition).map(|end| end.0),
        })
    }

    fn release(&self, archived: &[Topic]) {
        if let Some(broker) = self.broker.upgrade() {
            broker.replicas.hold.release(archived.iter().map(|topic| {
                let all = topic.partitions.iter();
                let ends = all.map(|it| (Offset(it.end), it.leader_epoch.map(LeaderEpoch)));
                (topic.id, topic.until_ms, ends.collect())
            }));
        }
    }

    fn count_copied(&self, size_bytes: u64) {
        if let Some(broker) = self.broker.upgrade() {
            let hold = &broker.replicas.hold;
            hold.count(|counted| counted.copied_bytes += size_bytes);
        }
    }

    fn count_failure(&self) {
        if let Some(broker) = self.broker.upgrade() {
            broker.replicas.hold.count(|counted| counted.failures += 1);
        }
    }
}
