//! Pending ISR shrinks and expansions for the partitions that this broker leads. The controller
//! decides on them: the caller takes the proposals from here, sends them as AlterPartition, and
//! reports rejections back. This module also lists the logs that the controller must not rely on
//! because they may have lost records.
//!
//! Both work from the lists in `replica/src/partition/isr_check.rs`, so idle partitions cost
//! nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_controller::command::{AlterPartitionError, IsrChange};
use ottla_protocol::fetch_view::Objection;
use ottla_protocol::types::BrokerId;
use parking_lot::Mutex;

use crate::following::Key;
use crate::live_config::LiveConfig;
use crate::metadata::MetadataCache;
use crate::partition::map::PartitionMap;
use crate::partition::{IsrCheck, Partition, PartitionContext};
use crate::task::Notifier;
use crate::trust::Trust;

/// The partitions with a pending ISR change; see the module documentation.
pub struct IsrChanges {
    partitions: Arc<PartitionMap>,
    context: Arc<PartitionContext>,
    metadata: Arc<MetadataCache>,
    live_config: Arc<LiveConfig>,
    wanted: Mutex<BTreeMap<Key, Arc<Partition>>>,
    notifier: Arc<Notifier>,
}

impl IsrChanges {
    pub(crate) fn new(
        partitions: &Arc<PartitionMap>,
        context: &Arc<PartitionContext>,
        metadata: &Arc<MetadataCache>,
        live_config: &Arc<LiveConfig>,
    ) -> IsrChanges {
        IsrChanges {
            partitions: Arc::clone(partitions),
            context: Arc::clone(context),
            metadata: Arc::clone(metadata),
            live_config: Arc::clone(live_config),
            wanted: Mutex::default(),
            notifier: Arc::default(),
        }
    }

    /// Returns the notifier that is notified when there is an ISR change to propose.
    pub fn notifier(&self) -> Arc<Notifier> {
        Arc::clone(&self.notifier)
    }

    /// Requests a proposal for the partition, because a follower has caught up or it has an ELR.
    pub fn want(&self, partition: &Arc<Partition>) {
        let known = self
            .wanted
            .lock()
            .insert(partition.key(), Arc::clone(partition));
        if known.is_none() {
            self.notifier.notify();
        }
    }

    /// Returns a check by the metadata and the configuration alone.
    pub fn check_at(&self, now: Instant) -> IsrCheck {
        let image = self.metadata.image();
        let alive = image.brokers.alive();
        IsrCheck {
            now,
            registrations: alive.map(|broker| (broker.id, broker.epoch)).collect(),
            lag_max: Duration::from_millis(self.live_config.get().replication.lag_time_max_ms),
            unresponsive: BTreeSet::new(),
            may_shrink: true,
        }
    }

    /// Returns the ISR changes to propose now. Checks the partitions with a pending expansion. The
    /// periodic check also visits those whose followers may be lagging or silent.
    pub fn take(&self, is_periodic: bool, check: &IsrCheck) -> Vec<(Arc<Partition>, IsrChange)> {
        let mut partitions = std::mem::take(&mut *self.wanted.lock());
        if is_periodic {
            partitions.extend(self.take_listed(check));
        }
        let propose = |partition: Arc<Partition>| {
            let change = partition.propose_isr(check);
            if is_periodic {
                partition.finish_isr_check();
            }
            Some((partition, change?))
        };
        partitions.into_values().filter_map(propose).collect()
    }

    /// Takes the partitions that the periodic check must visit off its list.
    fn take_listed(&self, check: &IsrCheck) -> BTreeMap<Key, Arc<Partition>> {
        let list = &self.context.isr_check;
        let mut due = BTreeMap::new();
        for partition in list.take_partitions() {
            if self.is_served(&partition) {
                due.insert(partition.key(), partition);
            } else if partition.is_hosted() {
                partition.list_for_isr_check();
            }
        }
        if list.has_session_fallen_silent(check.lag_max, check.now) {
            let all = self.partitions.all().into_iter();
            due.extend(all.map(|partition| (partition.key(), partition)));
        }
        due
    }

    /// Whether requests can find the partition. A new one is listed before that.
    fn is_served(&self, partition: &Arc<Partition>) -> bool {
        let served = self.partitions.get_by_id(partition.key());
        served.is_some_and(|served| Arc::ptr_eq(&served, partition))
    }

    /// Returns the logs that the controller relies on although they are not proven to have all
    /// committed records.
    pub fn doubted(&self) -> BTreeMap<Key, Trust> {
        let listed = self.context.isr_check.partitions();
        let served = listed.iter().filter(|one| self.is_served(one));
        served
            .filter_map(|one| Some((one.key(), one.doubt()?)))
            .collect()
    }
}

/// Handles a follower's refusal to truncate committed records. A leader that resigns as a result is
/// listed by [`IsrChanges::doubted`].
pub fn handle_objection(partitions: &PartitionMap, follower: BrokerId, objection: Objection) {
    let Some(partition) = partitions.get_by_id((objection.topic_id, objection.partition)) else {
        return;
    };
    let offset = objection.offset;
    match partition.resign(objection.leader_epoch, offset) {
        Ok(true) => tracing::error!(
            ?partition, %follower, %offset,
            "a follower has committed records that this leader lacks: the leader resigns"
        ),
        Ok(false) => tracing::error!(
            ?partition, %follower, %offset,
            "a follower has committed records that this leader lacks, but the leader has \
             acknowledged other records since: the follower moves its records to its \
             quarantine folder"
        ),
        Err(error) => {
            tracing::debug!(
                ?partition, %error,
                "ignored an outdated truncation objection from a follower"
            )
        }
    }
}

/// Handles the controller's AlterPartition results. Accepted changes have already arrived with the
/// metadata.
pub fn answered(
    changes: &[(Arc<Partition>, IsrChange)],
    results: Option<&[Result<(), AlterPartitionError>]>,
) {
    for (at, (partition, change)) in changes.iter().enumerate() {
        match results.and_then(|results| results.get(at)) {
            Some(Ok(())) => {}
            Some(Err(error)) => {
                tracing::debug!(?partition, ?error, "the controller rejected an ISR change");
                partition.isr_refused(change.partition_epoch);
            }
            None => partition.isr_unanswered(change),
        }
    }
}
