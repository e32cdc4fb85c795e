//! Collects the broker's state for `/metrics`: an on-demand sample of its partitions, its cluster
//! and its caches.

pub(crate) mod changes;
pub mod clients;
pub mod copies;
pub mod groups;
pub(crate) mod holds;
pub mod leaders;
pub mod log_rate_limiter;
pub mod logging;
pub mod panics;
pub mod problems;
mod shares;
pub mod telemetry;
pub(crate) mod tier;
pub mod traces;
pub(crate) mod unread;

use std::sync::Arc;
use std::time::Instant;

use ottla_controller::MetadataImage;
use ottla_controller::image::{BrokerImage, TopicImage};
use ottla_coordinator::transactions::State;
use ottla_metrics::{
    BrokerSample, GroupsSample, LogDirSample, LogSample, Observation, PartitionSample, QuorumSample,
};
use ottla_replica::log_dirs::LogDir;
use ottla_replica::partition::Partition;
use ottla_replica::partition::map::HostedTopic;

use crate::broker::Broker;

/// Takes a sample of the whole broker. Each partition's lock is held briefly, one at a time.
pub fn observe(broker: &Broker) -> Observation {
    let image = broker.metadata.image();
    let image_lag_records = broker.coordinators.groups.state_store_lag();
    let image_failures = broker.coordinators.groups.state_store_failures();
    let (open_transactions, oldest_transaction_ms) = open_transactions(broker);
    Observation {
        node_id: broker.node_id.0,
        // The caller sets `ready`, because only it knows the startup progress.
        ready: false,
        partitions: image
            .topics
            .iter()
            .flat_map(|topic| samples(broker, topic))
            .collect(),
        log_dirs: log_dirs(broker),
        certificates: broker.certificates.samples(),
        brokers: brokers(&image),
        is_active_controller: broker.controller.quorum().leader == Some(broker.node_id),
        quorum: quorum(broker),
        software: broker.clients.by_software(),
        recent_requests: broker.metrics.recent_requests(broker.clock.now()),
        fetch_sessions: broker.sessions.len(),
        replica_fetchers: broker.replicas.following.fetchers_by_state(),
        share_sessions: broker.shares.sessions.count(),
        dead_letters_waiting: shares::dead_letters_waiting(broker),
        links: broker
            .links
            .as_ref()
            .map_or_else(Vec::new, |all| all.samples()),
        state_jobs: broker.states.jobs.count(),
        // Groups are sampled separately, because not every caller needs them.
        groups: GroupsSample::default(),
        tail_bytes: broker.replicas.tail_budget.used_bytes() as u64,
        dirty: broker
            .replicas
            .log_dirs
            .iter()
            .map(|dir| (Arc::clone(&dir.path), dir.dirty.used_bytes()))
            .collect(),
        open_files_exceeded: broker
            .replicas
            .log_dirs
            .iter()
            .map(|dir| dir.disk.open_files_exceeded())
            .sum(),
        open_transactions,
        oldest_transaction_ms,
        image_lag_records,
        image_failures,
        cleaner: broker.replicas.cleaner.sample(),
        scrub: broker.replicas.scrubber.sample(),
        archive: holds::archive_sample(broker),
        tier: tier::sample(broker),
        table_lag_records: holds::table_lag_records(broker),
        table_error_records: broker
            .copies
            .count_of(ottla_protocol::health::TABLES_HAVE_ERRORS),
        problems: problems::problems(broker),
    }
}

fn quorum(broker: &Broker) -> QuorumSample {
    let quorum = broker.controller.quorum();
    let votes = quorum.voters.iter().any(|one| one.id == broker.node_id);
    let applied_end = broker.metadata.image().applied.0 + 1;
    QuorumSample {
        state: match quorum.leader {
            None => "unattached",
            Some(leader) if leader == broker.node_id => "leader",
            Some(_) if votes => "follower",
            Some(_) => "observer",
        },
        term: quorum.leader_epoch,
        unapplied: (quorum.high_watermark.0 - applied_end).max(0),
    }
}

/// Returns the number of open transactions and the age of the oldest one.
fn open_transactions(broker: &Broker) -> (usize, i64) {
    let now_ms = broker.coordinators.transactions.now_ms(broker.clock.now());
    let mut count = 0;
    let mut oldest_ms = 0;
    broker.coordinators.transactions.for_each(|_, value| {
        if value.state == State::Ongoing {
            count += 1;
            oldest_ms = oldest_ms.max(now_ms.saturating_sub(value.started_ms));
        }
    });
    (count, oldest_ms)
}

/// Returns the state of each log directory, without blocking on any disk.
pub fn log_dirs(broker: &Broker) -> Vec<LogDirSample> {
    let dirs = broker.replicas.log_dirs.iter();
    let now = broker.clock.now();
    dirs.map(|dir| log_dir(dir, now)).collect()
}

fn log_dir(dir: &LogDir, now: Instant) -> LogDirSample {
    let known = |bytes: u64| (dir.is_online() && bytes < u64::MAX).then_some(bytes);
    LogDirSample {
        path: Arc::clone(&dir.path),
        state: match (dir.is_online(), dir.is_hung(now)) {
            (true, false) => dir.space.state().name(),
            (true, true) => "hung",
            (false, _) => "offline",
        },
        failure: dir.failure().map(str::to_owned),
        partitions: dir.replicas(),
        free_bytes: known(dir.space.free_bytes()),
        total_bytes: known(dir.space.total_bytes()),
    }
}

fn samples(broker: &Broker, topic: &Arc<TopicImage>) -> Vec<PartitionSample> {
    let hosted = broker.replicas.partitions.topic_by_id(topic.id);
    let min_insync = hosted
        .as_ref()
        .and_then(|topic| min_insync_replicas(topic))
        .unwrap_or(1);
    let now = broker.clock.now();
    (0i32..)
        .zip(&topic.partitions)
        .map(|(index, assigned)| {
            let partition = hosted.as_ref().and_then(|topic| topic.partition(index));
            // Skip partitions on a stalled disk: a stalled write holds the partition's lock, and
            // the scrape must complete to report that disk.
            let readable = partition.filter(|partition| !partition.log_dir().is_hung(now));
            let followers = readable.map(|partition| partition.lags(now));
            let followers = followers.unwrap_or_default().into_iter();
            let followers = followers.map(|(id, lag)| (id.0, lag.as_millis() as u64));
            let preferred = assigned.replicas.first().copied();
            PartitionSample {
                topic: Arc::clone(&topic.name),
                partition: index,
                leader: assigned.leader.0,
                preferred_leader: preferred.unwrap_or(ottla_protocol::BrokerId::NONE).0,
                replicas: assigned.replicas.len(),
                in_sync_replicas: assigned.isr.len(),
                adding_replicas: assigned.adding.len(),
                min_insync_replicas: min_insync.min(assigned.min_isr_cap()),
                log: readable.and_then(|partition| log_sample(partition)),
                followers: followers.collect(),
                counts: partition
                    .map(|partition| partition.counters.snapshot())
                    .unwrap_or_default(),
            }
        })
        .collect()
}

fn log_sample(partition: &Partition) -> Option<LogSample> {
    let marks = partition.marks().ok()?;
    Some(LogSample {
        log_start_offset: marks.log_start_offset.0,
        high_watermark: marks.high_watermark.0,
        log_end_offset: marks.log_end_offset.0,
        size_bytes: partition.size_bytes(),
    })
}

fn min_insync_replicas(topic: &HostedTopic) -> Option<usize> {
    let partition = topic.partitions.iter().flatten().next()?;
    usize::try_from(partition.config().min_insync_replicas).ok()
}

fn brokers(image: &MetadataImage) -> Vec<BrokerSample> {
    image
        .brokers
        .iter()
        .map(|broker| broker_sample(broker))
        .collect()
}

fn broker_sample(broker: &BrokerImage) -> BrokerSample {
    let address = broker
        .endpoints
        .first()
        .map(|first| format!("{}:{}", first.host, first.port));
    BrokerSample {
        id: broker.id.0,
        address: address.unwrap_or_default(),
        alive: !broker.fenced,
    }
}

#[cfg(test)]
mod tests;
