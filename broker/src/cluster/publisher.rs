//! Applies metadata changes to this broker in order. Partitions are updated before the new image is
//! published, and the image is published before the command that caused the change is answered.
//!
//! Applying a change may open logs and load coordinators, so it runs on its own thread and the
//! controller's thread can keep running elections. While startup is opening the logs, partition
//! changes and the replies to their commands are queued here.

use ottla_replica::listener::PartitionListener;
use ottla_replica::task::{self, Notifier, Task};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use ottla_controller::record::ConfigResource;
use ottla_controller::{Command, CommandReply, MetadataDelta, MetadataImage};
use ottla_metrics::Metrics;
use ottla_protocol::types::Offset;
use ottla_replica::assignments::{self, MetadataApplier};
use parking_lot::Mutex;

use crate::broker::Broker;
use crate::cluster::controller_handle::{ControllerHandle, Done};
use crate::observe::changes;
use crate::security::certificates::Certificates;
use crate::security::login::revocations::Revocations;
use crate::services::links::Runner;

/// The maximum number of steps that may be queued during startup.
const HELD_MAX: usize = 1_000;

enum Step {
    Applied {
        image: Arc<MetadataImage>,
        delta: Arc<MetadataDelta>,
    },
    Answer {
        /// The metadata must be applied up to this offset before the reply is delivered.
        position: Offset,
        reply: CommandReply,
        done: Done,
    },
}

/// The metadata publisher; see the module documentation.
#[derive(Default)]
pub struct Publisher {
    steps: Mutex<VecDeque<Step>>,
    held: AtomicBool,
    /// Ensures that only one thread applies steps at a time.
    running: Mutex<()>,
    notifier: Arc<Notifier>,
}

/// Whether a command may affect partitions. False only for the commands that never do.
pub(crate) fn concerns_partitions(command: &Command) -> bool {
    !matches!(
        command,
        Command::AllocateProducerIds { .. } | Command::UpdateFeatures { .. }
    )
}

impl Publisher {
    /// Suspends applying changes while the logs are being opened.
    pub fn hold(&self) {
        self.held.store(true, Ordering::Release);
    }

    /// Resumes after the logs are open. The queued steps are applied in order.
    pub fn release(&self) {
        self.held.store(false, Ordering::Release);
        self.notifier.notify();
    }

    /// Whether too many steps are queued while the publisher is suspended.
    pub fn is_overloaded(&self) -> bool {
        self.held.load(Ordering::Acquire) && self.steps.lock().len() >= HELD_MAX
    }

    /// Whether all changes applied by the controller have reached the partitions.
    pub(crate) fn has_caught_up(&self) -> bool {
        let is_change = |step: &Step| matches!(step, Step::Applied { .. });
        !self.steps.lock().iter().any(is_change) && !self.running.is_locked()
    }

    fn push(&self, step: Step) {
        self.steps.lock().push_back(step);
        self.notifier.notify();
    }

    pub(crate) fn applied(&self, image: Arc<MetadataImage>, delta: Arc<MetadataDelta>) {
        self.push(Step::Applied { image, delta });
    }

    /// Queues the reply to a local command behind all changes applied before it. While the
    /// publisher is suspended, a reply that affects no partition is delivered immediately.
    pub(crate) fn answer(&self, reply: CommandReply, done: Done, concerns_partitions: bool) {
        if !concerns_partitions && self.held.load(Ordering::Acquire) {
            done(reply);
            return;
        }
        self.answer_at(Offset(0), reply, done);
    }

    /// Queues a reply from another node, to be delivered once the local metadata has reached
    /// `position`.
    pub(crate) fn answer_at(&self, position: Offset, reply: CommandReply, done: Done) {
        self.push(Step::Answer {
            position,
            reply,
            done,
        });
    }

    /// Used before the broker exists. Delivers the replies whose metadata has been applied, and
    /// drops the queued changes, because the broker will start from the latest image.
    pub(crate) fn answer_before_start(&self, applied: Offset) {
        let steps = std::mem::take(&mut *self.steps.lock());
        for step in steps {
            match step {
                Step::Answer {
                    position,
                    reply,
                    done,
                } if position <= applied => done(reply),
                Step::Applied { .. } => {}
                early => self.steps.lock().push_back(early),
            }
        }
    }

    /// Applies the queued steps.
    fn run(&self, targets: &Targets, now: Instant) {
        let _alone = self.running.lock();
        let applier = &targets.applier;
        let mut early = Vec::new();
        while !self.held.load(Ordering::Acquire) {
            let Some(step) = self.steps.lock().pop_front() else {
                break;
            };
            match step {
                Step::Applied { image, delta } => {
                    let last = applier.metadata.image();
                    changes::count_isr_changes(
                        &targets.metrics,
                        applier.node_id,
                        &last,
                        &image,
                        &delta,
                    );
                    changes::log_metadata(&last, &image, &delta);
                    assignments::apply(applier, &targets.listener, &image, &delta, now);
                    // A new key store is in use when its change is answered.
                    let own = ConfigResource::Broker(applier.node_id);
                    if delta.configs_changed.contains(&own) {
                        targets.certificates.reload(&applier.live_config);
                    }
                    if !Arc::ptr_eq(&last.configs, &image.configs)
                        && let Some(links) = &targets.links
                    {
                        links.look_again();
                    }
                    if !Arc::ptr_eq(&last.credentials, &image.credentials) {
                        targets.revocations.update(&image.credentials);
                    }
                    if !Arc::ptr_eq(&last.acls, &image.acls) {
                        // After an ACL change, the regex subscriptions of groups may match
                        // different topics.
                        applier.metadata.topics_changed();
                    }
                    let suspects = targets.controller.suspects();
                    suspects.judged(&image, &delta.brokers_changed, now);
                    self.put_back(&mut early);
                }
                // Defer the reply if this node has not applied the metadata that it refers to.
                Step::Answer { position, .. } if position > applier.metadata.image().applied => {
                    early.push(step)
                }
                Step::Answer { reply, done, .. } => done(reply),
            }
        }
        self.put_back(&mut early);
    }

    fn put_back(&self, early: &mut Vec<Step>) {
        let mut steps = self.steps.lock();
        early
            .drain(..)
            .rev()
            .for_each(|step| steps.push_front(step));
    }
}

/// The parts of a broker that a metadata change is applied to.
struct Targets {
    applier: Arc<MetadataApplier>,
    metrics: Arc<Metrics>,
    listener: Arc<dyn PartitionListener>,
    links: Option<Arc<dyn Runner>>,
    certificates: Arc<Certificates>,
    revocations: Arc<Revocations>,
    controller: Arc<dyn ControllerHandle>,
}

impl Targets {
    fn of(broker: &Broker) -> Targets {
        Targets {
            applier: broker.replicas.metadata_applier(),
            metrics: Arc::clone(&broker.replicas.metrics),
            listener: broker.partition_listener(),
            links: broker.links.clone(),
            certificates: Arc::clone(&broker.certificates),
            revocations: Arc::clone(&broker.logins.revocations),
            controller: Arc::clone(&broker.controller),
        }
    }
}

/// Applies the changes that are queued in `publisher` to `broker`.
pub(crate) fn apply_task(publisher: Arc<Publisher>, broker: &Broker) -> impl Task + use<> {
    let targets = Targets::of(broker);
    task::from_fn(Some(Arc::clone(&publisher.notifier)), move |executor| {
        publisher.run(&targets, executor.now());
        None
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::sync::atomic::AtomicU32;

    use ottla_controller::Refusal;

    use super::*;
    use crate::handlers::testing::TestBroker;

    #[test]
    fn while_logs_are_opened_changes_wait_in_their_order_and_producer_ids_do_not() {
        let test = TestBroker::new();
        let publisher = Publisher::default();
        let answered = Arc::new(Mutex::new(Vec::new()));
        let done = |n: u32| -> Done {
            let answered = Arc::clone(&answered);
            Box::new(move |_| answered.lock().push(n))
        };
        let reply = || CommandReply::Refused(Refusal::Overloaded);
        publisher.hold();
        publisher.answer(reply(), done(1), true);
        publisher.answer(reply(), done(2), false);
        publisher.answer(reply(), done(3), true);
        publisher.run(&Targets::of(&test.broker), test.now);
        assert_eq!(*answered.lock(), [2]);
        publisher.release();
        publisher.run(&Targets::of(&test.broker), test.now);
        assert_eq!(*answered.lock(), [2, 1, 3]);
    }

    #[test]
    fn an_answer_of_another_node_waits_for_the_metadata_it_speaks_of() {
        let test = TestBroker::new();
        let publisher = Publisher::default();
        let answered = Arc::new(AtomicU32::new(0));
        let counted = Arc::clone(&answered);
        let image = test.image();
        let later = image.applied + 1;
        let reply = CommandReply::Refused(Refusal::Overloaded);
        let count = move |_| {
            counted.fetch_add(1, Ordering::Relaxed);
        };
        publisher.answer_at(later, reply, Box::new(count));
        publisher.run(&Targets::of(&test.broker), test.now);
        assert_eq!(answered.load(Ordering::Relaxed), 0);
        let mut image = MetadataImage::clone(&image);
        image.applied = later;
        publisher.applied(Arc::new(image), Arc::default());
        publisher.run(&Targets::of(&test.broker), test.now);
        assert_eq!(answered.load(Ordering::Relaxed), 1);
    }
}
