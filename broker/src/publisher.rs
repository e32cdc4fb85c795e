//! Makes changes of the metadata true on this broker, in their order: partitions are told before
//! the image is published, and the image is published before the command that made it is answered.
//!
//! That may open logs and load coordinators, so it has a thread of its own: the controller's goes
//! on electing meanwhile. While a start opens the logs, changes of partitions wait here, and so do
//! the answers to whoever asked for them.

use ottla_replica::listener::PartitionListener;
use ottla_replica::manager::ReplicaManager;
use ottla_replica::task::{Executor, Notifier, Task};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use ottla_controller::{Command, CommandReply, MetadataDelta, MetadataImage};
use ottla_protocol::types::Offset;
use ottla_replica::assignments;
use parking_lot::Mutex;

use crate::broker::Broker;
use crate::controller_handle::ControllerHandle;
use crate::controller_handle::Done;
use crate::links::Runner;
use crate::observe::changes;

/// So many steps wait for a start to end.
const HELD_MAX: usize = 1_000;

enum Step {
    Applied {
        image: Arc<MetadataImage>,
        delta: Arc<MetadataDelta>,
    },
    Answer {
        /// The metadata up to there comes first.
        position: Offset,
        reply: CommandReply,
        done: Done,
    },
}

/// See the module documentation.
#[derive(Default)]
pub struct Publisher {
    steps: Mutex<VecDeque<Step>>,
    held: AtomicBool,
    /// One thread at a time.
    running: Mutex<()>,
    notifier: Arc<Notifier>,
}

/// Everything but what leaves all partitions as they are.
pub(crate) fn concerns_partitions(command: &Command) -> bool {
    !matches!(
        command,
        Command::AllocateProducerIds { .. } | Command::UpdateFeatures { .. }
    )
}

impl Publisher {
    /// From now on changes wait: the logs are being opened.
    pub fn hold(&self) {
        self.held.store(true, Ordering::Release);
    }

    /// The logs are open: what waited is carried out, in its order.
    pub fn release(&self) {
        self.held.store(false, Ordering::Release);
        self.notifier.notify();
    }

    /// Too much waits already.
    pub fn is_overloaded(&self) -> bool {
        self.held.load(Ordering::Acquire) && self.steps.lock().len() >= HELD_MAX
    }

    /// Partitions know all that was applied.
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

    /// The answer to a command of this broker, after everything that was applied before it. What
    /// concerns no partition need not wait while a start holds the rest.
    pub(crate) fn answer(&self, reply: CommandReply, done: Done, concerns_partitions: bool) {
        if !concerns_partitions && self.held.load(Ordering::Acquire) {
            done(reply);
            return;
        }
        self.answer_at(Offset(0), reply, done);
    }

    /// The same for one that another node has answered, which knew the metadata up to `position`.
    pub(crate) fn answer_at(&self, position: Offset, reply: CommandReply, done: Done) {
        self.push(Step::Answer {
            position,
            reply,
            done,
        });
    }

    /// While there is no broker yet: answers who has to wait for nothing more than the metadata,
    /// which the broker will begin with.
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

    /// Carries out what there is to do.
    fn run(&self, targets: &Targets, now: Instant) {
        let _alone = self.running.lock();
        let mut early = Vec::new();
        while !self.held.load(Ordering::Acquire) {
            let Some(step) = self.steps.lock().pop_front() else {
                break;
            };
            match step {
                Step::Applied { image, delta } => {
                    let replicas = &targets.replicas;
                    changes::count_isr_changes(
                        &replicas.metrics,
                        replicas.node_id,
                        &replicas.metadata.image(),
                        &image,
                        &delta,
                    );
                    changes::log_metadata(&targets.replicas.metadata.image(), &image, &delta);
                    let same_acls =
                        Arc::ptr_eq(&targets.replicas.metadata.image().acls, &image.acls);
                    let configs = Arc::clone(&targets.replicas.metadata.image().configs);
                    assignments::apply(replicas, &targets.listener, &image, &delta, now);
                    if !Arc::ptr_eq(&configs, &image.configs)
                        && let Some(links) = &targets.links
                    {
                        links.look_again();
                    }
                    if !same_acls {
                        // The regular expressions of groups may match other topics now.
                        targets.replicas.metadata.topics_changed();
                    }
                    let suspects = targets.controller.suspects();
                    suspects.judged(&image, &delta.brokers_changed, now);
                    self.put_back(&mut early);
                }
                Step::Answer {
                    position,
                    reply,
                    done,
                } => {
                    // This node has not heard yet of what it was told.
                    if position > targets.replicas.metadata.image().applied {
                        early.push(Step::Answer {
                            position,
                            reply,
                            done,
                        });
                    } else {
                        done(reply);
                    }
                }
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

/// The parts of a broker that a metadata change is applied to. A change may create, reconfigure or
/// delete any replica, so this task needs the whole replica manager.
struct Targets {
    replicas: Arc<ReplicaManager>,
    listener: Arc<dyn PartitionListener>,
    links: Option<Arc<dyn Runner>>,
    controller: Arc<dyn ControllerHandle>,
}

impl Targets {
    fn of(broker: &Broker) -> Targets {
        Targets {
            replicas: Arc::clone(&broker.replicas),
            listener: broker.partition_listener(),
            links: broker.links.clone(),
            controller: Arc::clone(&broker.controller),
        }
    }
}

/// Applies the changes that wait in a [`Publisher`].
pub(crate) struct PublisherTask {
    publisher: Arc<Publisher>,
    targets: Targets,
}

impl PublisherTask {
    pub(crate) fn new(publisher: Arc<Publisher>, broker: &Broker) -> PublisherTask {
        PublisherTask {
            publisher,
            targets: Targets::of(broker),
        }
    }
}

impl Task for PublisherTask {
    fn run(&mut self, executor: &dyn Executor) -> Option<Instant> {
        self.publisher.run(&self.targets, executor.now());
        None
    }

    fn notifier(&self) -> Option<Arc<Notifier>> {
        Some(Arc::clone(&self.publisher.notifier))
    }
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
