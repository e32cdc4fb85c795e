//! Purges hidden topics, which were deleted and could still be undeleted: when their time is over,
//! and earlier if a disk of this broker runs short and the topic is not tiered. The controller
//! records each purge, so a topic is either whole or gone on every broker.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_controller::image::TopicImage;
use ottla_controller::record::Deletion;
use ottla_controller::{Command, MetadataImage};
use ottla_protocol::schema_id::SCHEMAS_TOPIC;
use ottla_protocol::types::{BrokerId, Offset, TopicId};
use ottla_replica::clock::Clock;
use ottla_replica::deletion::{ALL_OFFSETS, Guard, Guards, Permit, Reason, decide};
use ottla_replica::metadata::MetadataCache;
use ottla_replica::partition::map::PartitionMap;
use ottla_replica::task::{Executor, Notifier, Task};

use crate::broker::Broker;
use crate::cluster::controller_handle::ControllerHandle;
use crate::cluster::owner::owns_cluster_tasks;

const INTERVAL: Duration = Duration::from_secs(1);
/// The time that a purge gets to free its space, before the next topic is purged for space.
const SPACE_PAUSE: Duration = Duration::from_secs(5);
/// The maximum number of purges that are submitted in one round.
const DUE_MAX: usize = 100;

pub(crate) struct Purger {
    node_id: BrokerId,
    clock: Arc<dyn Clock>,
    metadata: Arc<MetadataCache>,
    partitions: Arc<PartitionMap>,
    controller: Arc<dyn ControllerHandle>,
    notifier: Arc<Notifier>,
    next_round: Option<Instant>,
    /// The hidden topics of the last round, and when one of them last disappeared.
    hidden: Vec<TopicId>,
    purged_at: Option<Instant>,
}

impl Purger {
    pub(crate) fn new(broker: &Broker) -> Purger {
        let notifier = Arc::<Notifier>::default();
        broker.metadata.subscribe(Arc::clone(&notifier));
        Purger {
            node_id: broker.node_id,
            clock: Arc::clone(&broker.clock),
            metadata: Arc::clone(&broker.metadata),
            partitions: Arc::clone(&broker.replicas.partitions),
            controller: Arc::clone(&broker.controller),
            notifier,
            next_round: None,
            hidden: Vec::new(),
            purged_at: None,
        }
    }

    fn purge(&self, topic_id: TopicId, permit: &Permit) {
        // The controller checks the time again, because the topic may have been undeleted and
        // deleted since.
        let only_due = !permit.overrides(Guard::Undelete);
        let command = Command::PurgeTopic { topic_id, only_due };
        self.controller.submit(command, Box::new(drop));
    }

    /// Returns the guards of a replica of the topic that takes up space on a short disk.
    fn guards_on_a_short_disk(&self, topic: &TopicImage) -> Option<Guards> {
        let hosted = self.partitions.topic_by_id(topic.id)?;
        let replica = hosted.partitions.iter().flatten().find(|one| {
            one.log_dir().space.state().is_low() && (one.is_offline() || one.size_bytes() > 0)
        })?;
        replica.guards().ok()
    }

    /// Purges the topic that was deleted first, of those that take up space on a short disk.
    fn purge_for_space(&self, image: &MetadataImage) {
        let permitted = image.topics.hidden().filter_map(|(topic, deletion)| {
            // The controller's clock may say that the time for an undelete is not over.
            let guards = Guards {
                undelete: Some(Offset::ZERO),
                ..self.guards_on_a_short_disk(topic)?
            };
            Some((topic, deletion, permit(deletion, guards)?))
        });
        if let Some((topic, deletion, permit)) = permitted.min_by_key(|(_, it, _)| it.deleted_ms) {
            tracing::warn!(
                topic = &*deletion.name, topic_id = %topic.id, overridden = ?permit.overridden(),
                "a disk is low on space: purging a deleted topic, which then cannot be undeleted"
            );
            self.purge(topic.id, &permit);
        }
    }
}

/// Returns `None` if the topic must stay.
fn permit(deletion: &Deletion, guards: Guards) -> Option<Permit> {
    let guards = Guards {
        is_registry: &*deletion.name == SCHEMAS_TOPIC,
        ..guards
    };
    Some(decide(Reason::Purge, ALL_OFFSETS, guards)).filter(|permit| !permit.is_empty())
}

impl Task for Purger {
    fn run(&mut self, executor: &dyn Executor) -> Option<Instant> {
        let now = executor.now();
        if self.next_round.is_some_and(|due| now < due) {
            return self.next_round;
        }
        let image = self.metadata.image();
        if self
            .hidden
            .iter()
            .any(|id| image.topics.by_id(*id).is_none())
        {
            self.purged_at = Some(now);
        }
        self.hidden = image.topics.hidden().map(|(topic, _)| topic.id).collect();
        if owns_cluster_tasks(&image, self.node_id) {
            let now_ms = self.clock.wall_ms();
            let due = image.topics.hidden().filter_map(|(topic, deletion)| {
                let guards = Guards {
                    undelete: (now_ms < deletion.purge_ms).then_some(Offset::ZERO),
                    ..Guards::default()
                };
                Some((topic.id, permit(deletion, guards)?))
            });
            due.take(DUE_MAX)
                .for_each(|(id, permit)| self.purge(id, &permit));
        }
        if self.purged_at.is_none_or(|at| now >= at + SPACE_PAUSE) {
            self.purge_for_space(&image);
        }
        self.next_round = (!self.hidden.is_empty()).then(|| now + INTERVAL);
        self.next_round
    }

    fn notifier(&self) -> Option<Arc<Notifier>> {
        Some(Arc::clone(&self.notifier))
    }
}
