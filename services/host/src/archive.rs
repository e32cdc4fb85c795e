//! Continuous archiving in a node: gives the archiver access to its broker.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use ottla_archive::archiver::{Archiver, Host, LocalLog, Placement, View};
use ottla_archive::format::Topic;
use ottla_client::cluster::Cluster;
use ottla_client::error::Error;
use ottla_config::memory::Budget;
use ottla_controller::Service;
use ottla_protocol::types::{BrokerId, LeaderEpoch, Offset};
use ottla_service::{Board, pick_owner};
use ottla_store::{MarkerKind, Store};

use crate::local_broker::LocalBroker;

pub(crate) fn start(store: Store, board: &Board, local: &Arc<LocalBroker>) -> Archiver {
    let own = Arc::clone(local);
    let standing = move || crate::standing::standing(&own, MarkerKind::Archive);
    let store = store.obeying(Arc::new(standing));
    Archiver::start(store, board, BrokerHost(Arc::clone(local)))
}

pub(crate) fn view(local: &Arc<LocalBroker>) -> Option<View> {
    BrokerHost(Arc::clone(local)).view()
}

struct BrokerHost(Arc<LocalBroker>);

impl Host for BrokerHost {
    fn connect(&self) -> Result<Cluster, Error> {
        self.0.connect("ottla-archive")
    }

    fn view(&self) -> Option<View> {
        let broker = self.0.get()?;
        let image = broker.metadata.image();
        let config = broker.live_config();
        let is_alive = |id: &BrokerId| image.brokers.is_alive(*id);
        if broker.replicas.opening.load(Ordering::Acquire) || !is_alive(&broker.node_id) {
            return None;
        }
        let archive = &config.archive;
        let me = broker.node_id;
        let mut able = image.able_brokers(Service::Archive);
        // The metadata may not show yet that this broker has an archive.
        if able.is_empty() {
            able.push(me);
        }
        let hold = &broker.replicas.hold;
        let mut partitions = Vec::new();
        for topic in image
            .topics
            .iter()
            .filter(|one| hold.is_archived(&one.name))
        {
            partitions.extend((0..).zip(&topic.partitions).map(|(partition, one)| {
                // Replica assignment spreads first followers as evenly as it spreads leaders.
                let follows = |id: &BrokerId| *id != one.leader && one.isr.contains(id);
                let preferred = one.replicas.iter().copied().filter(follows);
                let copier = pick_owner(preferred.chain([one.leader]), &able);
                let election = image.topics.last_unsafe_election(topic.id, partition);
                Placement {
                    topic: Arc::clone(&topic.name),
                    topic_id: topic.id,
                    partition,
                    copier: copier.filter(|_| is_alive(&one.leader)).map(|id| id.0),
                    is_in_sync: one.leader == me || one.isr.contains(&me),
                    unsafe_epoch: election.map(|election| election.leader_epoch.0),
                }
            }));
        }
        let all = image.topics.all().flat_map(|topic| &topic.partitions);
        let mut tiers = all.filter_map(|partition| partition.tier.as_ref());
        let has_tier = tiers.any(|tier| tier.index.root.is_some());
        Some(View {
            time_ms: broker.clock.wall_ms(),
            node_id: me.0,
            cluster_id: Arc::clone(&image.cluster_id),
            manifest_writer: pick_owner([], &able)?.0,
            archive_id: archive.id.clone(),
            standing: crate::standing::standing(&self.0, MarkerKind::Archive),
            has_tier,
            interval: archive.interval,
            keep: archive.keep,
            max_bytes_per_second: archive.max_bytes_per_second,
            memory_bytes: config.memory.bytes_for(Budget::ARCHIVE_WRITES),
            partitions,
        })
    }

    fn log(&self, one: &Placement) -> Option<LocalLog> {
        let replicas = &self.0.get()?.replicas;
        let topic = replicas.partitions.topic_by_id(one.topic_id)?;
        let partition = topic.partition(one.partition)?;
        // `marks` times out on a stalled disk, whereas `checkpoint_marks` would block, so `marks`
        // must be called first.
        let high_watermark = partition.marks().ok()?.high_watermark.0;
        let marks = partition.checkpoint_marks()?;
        let tier = partition.tier_view().and_then(|view| view.state);
        Some(LocalLog {
            tier_version: tier.map(|state| state.index.version),
            log_start_offset: marks.log_start_offset.0,
            compacted_to: marks.compacted_to.0,
            high_watermark,
            size_bytes: partition.size_bytes(),
            archived_end: replicas.hold.archived_end(partition.key()).map(|end| end.0),
        })
    }

    fn release(&self, archived: &[Topic]) {
        if let Some(broker) = self.0.get() {
            broker.replicas.hold.release(archived.iter().map(|topic| {
                let all = topic.partitions.iter();
                let ends =
                    all.map(|it| (Offset(it.released_end()), it.leader_epoch.map(LeaderEpoch)));
                (topic.id, topic.until_ms, ends.collect())
            }));
        }
    }

    fn report_restorable(&self, time_ms: Option<i64>) {
        if let Some(broker) = self.0.get() {
            let hold = &broker.replicas.hold;
            hold.count(|counted| counted.restorable_ms = time_ms);
        }
    }

    fn count_copied(&self, size_bytes: u64) {
        if let Some(broker) = self.0.get() {
            let hold = &broker.replicas.hold;
            hold.count(|counted| counted.copied_bytes += size_bytes);
        }
    }
}
