//! Samples tiered storage. Nothing here waits for the store.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use ottla_metrics::TierSample;
use ottla_protocol::tiering::TieredReplica;
use ottla_replica::partition::Partition;
use ottla_replica::partition::map::HostedTopic;
use ottla_service::CopyKind;
use ottla_tier::{PartitionId, TierError};

use crate::broker::Broker;

/// A producer is told of an upload that has taken this long.
const SLOW_UPLOAD: Duration = Duration::from_secs(5);
const DAMAGE_NAMED_MAX: usize = 10;

pub(super) fn sample(broker: &Broker) -> TierSample {
    let counters = &broker.tier.status.counters;
    TierSample {
        replicas: replicas(broker, |_| true),
        copied_bytes: counters.copied_bytes.load(Relaxed),
        downloaded_bytes: counters.downloaded_bytes.load(Relaxed),
        deleted_objects: counters.deleted_objects.load(Relaxed),
        failures: broker.copies.failures(CopyKind::Tier),
        memory_bytes: broker.tier.memory_bytes(),
        cache_bytes: broker.tier.cache_bytes(),
    }
}

/// Returns this broker's tiered replicas of the wanted topics. Those of one topic are adjacent.
pub(crate) fn replicas(broker: &Broker, is_wanted: impl Fn(&str) -> bool) -> Vec<TieredReplica> {
    if !broker.tier.is_enabled() {
        return Vec::new();
    }
    let mut damage = BTreeMap::<PartitionId, BTreeSet<Arc<str>>>::new();
    for problem in broker.tier.status.problems() {
        if let TierError::Damaged(text) = problem.error {
            damage.entry(problem.partition).or_default().insert(text);
        }
    }
    let now = broker.clock.now();
    let mut topics = broker.replicas.partitions.topics();
    topics.retain(|topic| !topic.is_hidden() && is_wanted(&topic.name));
    let partitions = topics.iter().flat_map(|it| it.partitions.iter().flatten());
    let described = partitions.filter_map(|partition| {
        let damage = damage.get(&partition.key()).into_iter().flatten();
        let damage = damage.take(DAMAGE_NAMED_MAX).map(|text| text.to_string());
        Some(TieredReplica {
            damage: damage.collect(),
            ..replica(broker, partition, now)?
        })
    });
    described.collect()
}

fn replica(broker: &Broker, partition: &Partition, now: Instant) -> Option<TieredReplica> {
    // A stalled write holds the partition's lock.
    let view = (!partition.log_dir().is_hung(now)).then(|| partition.tier_view())??;
    let index = view.state.as_ref().map(|state| &state.index);
    let (remote_bytes, remote_objects) = index.map_or((0, 0), |it| (it.size_bytes, it.objects));
    if !view.config.tiering.is_enabled && remote_objects == 0 {
        return None;
    }
    let status = &broker.tier.status;
    let of = partition.key();
    Some(TieredReplica {
        topic: partition.topic.to_string(),
        partition: partition.index,
        is_leader: view.is_leader,
        local_start_offset: view.local_start.0,
        local_bytes: view.local_bytes,
        remote_bytes,
        remote_objects,
        upload_lag_bytes: match view.config.tiering.copies() {
            true => view.uncopied.about_bytes,
            false => 0,
        },
        upload_lag_ms: status.upload_lag(of, view.copy_from(), now).as_millis() as u64,
        reads: status.reads(of),
        damage: Vec::new(),
    })
}

fn hosted(broker: &Broker, (id, _): PartitionId) -> Option<Arc<HostedTopic>> {
    let topic = broker.replicas.partitions.topic_by_id(id);
    topic.filter(|topic| !topic.is_hidden())
}

/// Returns why tiered replicas on the disk of `partition` keep segments that they should release.
pub(crate) fn obstacle(broker: &Broker, partition: &Partition) -> Option<String> {
    let dir = partition.log_dir();
    let shares_dir = |of: PartitionId| {
        hosted(broker, of).is_some_and(|it| it.partition(of.1).is_some_and(|it| it.is_in(&dir)))
    };
    let status = &broker.tier.status;
    status.obstacle(shares_dir, SLOW_UPLOAD, broker.clock.now())
}
