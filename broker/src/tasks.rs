//! The table of a broker's background tasks. The server runs the tasks on threads, and the
//! simulator runs the same table in an order determined by its seed.
//!
//! To add a background task, write one file with a [`Task`] and add one row here. A task that needs
//! sockets, or files outside the log directories, has its row in `server/src/tasks.rs` instead.
//! Tasks start in the order of their rows and stop in the reverse order. A panic in a task ends the
//! process.

use std::sync::Arc;

use ottla_replica::log_dirs::LogDir;
use ottla_replica::move_progress;
use ottla_replica::scope::Scope;
use ottla_replica::task::{self, Task};
use ottla_tier::{ManagerTask, ReadTask};
use parking_lot::Mutex;

use crate::broker::Broker;
use crate::cluster::balancer::Balancer;
use crate::cluster::controller_driver::ControllerDriver;
use crate::cluster::controller_driver::task::controller_task;
use crate::cluster::isr_and_elections::{Parts, isr_task, preferred_election_task};
use crate::cluster::publisher;
use crate::cluster::purger::Purger;
use crate::cluster::reachability;
use crate::cluster::service_reporter::ServiceReporter;
use crate::request::validation_pool;
use crate::services::schemas;
use crate::state::jobs::Lane;
use crate::state::keeper::{IndexMaintainer, SnapshotScheduler};
use crate::state::{States, tombstones, workers};

/// One row of a task table. `C` is the context from which the tasks get the components that they
/// need.
pub struct TaskSpec<C> {
    pub name: &'static str,
    /// One sentence for `docs/contributing/tasks.md`.
    pub duty: &'static str,
    pub kind: Kind,
    /// Builds one task for each thread of the row, or none if this node does not need the task.
    pub build: fn(&C) -> Tasks,
}

pub type Tasks = Vec<Box<dyn Task>>;

/// When a task starts, and how it is scheduled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The task starts before the logs are opened.
    Core,
    /// The task starts when the logs are open.
    Normal,
    /// The task starts when the logs are open, and has a low CPU priority.
    LowPriority,
    /// The task starts when the logs are open, and calls an external system. A shutdown does not
    /// wait for it.
    External,
}

/// The context of the rows of [`TASKS`].
pub struct TaskContext {
    pub broker: Arc<Broker>,
    pub driver: Arc<Mutex<ControllerDriver>>,
    pub cores: usize,
}

pub const TASKS: &[TaskSpec<TaskContext>] = &[
    TaskSpec {
        name: "journal",
        duty: "Makes small flushes durable together, in the journal of each log directory.",
        kind: Kind::Core,
        build: |it| it.per_dir(|dir| it.broker.replicas.journal_task(dir)),
    },
    TaskSpec {
        name: "flush-large",
        duty: "Syncs large flushes side by side, on threads that each directory starts on demand.",
        kind: Kind::Core,
        build: |it| it.per_dir(|dir| it.broker.replicas.large_flush_task(dir)),
    },
    TaskSpec {
        name: "flush",
        duty: "Runs the other syncs and the checkpoints. Each directory has its threads.",
        kind: Kind::Core,
        build: flushers,
    },
    TaskSpec {
        name: "delete",
        duty: "Removes old segments and deleted logs in steps, in each log directory.",
        kind: Kind::Core,
        build: |it| {
            let replicas = &it.broker.replicas;
            let queues = 0..replicas.flush.lines();
            Vec::from_iter(queues.flat_map(|queue| one(replicas.deletion_task(queue))))
        },
    },
    TaskSpec {
        name: "write-back",
        duty: "Writes segments back steadily, largest first, in each log directory.",
        kind: Kind::Core,
        build: |it| it.per_dir(|dir| it.broker.replicas.write_back_task(dir)),
    },
    TaskSpec {
        name: "cold-read",
        duty: "Reads records that are not in the page cache.",
        kind: Kind::Core,
        build: cold_readers,
    },
    TaskSpec {
        name: "tier-read",
        duty: "Loads records from the remote tier into its cache, if the broker has a tier.",
        kind: Kind::Core,
        build: |it| it.if_tiered(|| ReadTask::new(&it.broker.tier)),
    },
    TaskSpec {
        name: "validation",
        duty: "Decompresses and validates batches, with one thread for each core.",
        kind: Kind::Core,
        build: |it| {
            let pool = &it.broker.validation_pool;
            many(it.cores, || validation_pool::worker(Arc::clone(pool)))
        },
    },
    TaskSpec {
        name: "schema-ids",
        duty: "Looks up schema ids that this node does not know yet.",
        kind: Kind::Core,
        build: |it| one(schemas::lookup_task(Arc::clone(&it.broker.schemas))),
    },
    TaskSpec {
        name: "metadata",
        duty: "Applies metadata changes to the replicas and the coordinators.",
        kind: Kind::Core,
        build: |it| {
            let publisher = Arc::clone(&it.driver.lock().event_queue().publisher);
            one(publisher::apply_task(publisher, &it.broker))
        },
    },
    TaskSpec {
        name: "controller",
        duty: "Runs raft and the controller.",
        kind: Kind::Core,
        build: |it| {
            let clock = Arc::clone(&it.broker.clock);
            let fatal = Arc::clone(&it.broker.replicas.fatal);
            one(controller_task(Arc::clone(&it.driver), clock, fatal))
        },
    },
    TaskSpec {
        name: "transactions",
        duty: "Writes transaction markers, and aborts transactions that time out.",
        kind: Kind::Core,
        build: |it| one(Arc::clone(&it.broker.coordinators.transactions).timer_task()),
    },
    TaskSpec {
        name: "groups",
        duty: "Expires sessions and offsets, and completes rebalances.",
        kind: Kind::Core,
        build: |it| one(Arc::clone(&it.broker.coordinators.groups).timer_task()),
    },
    TaskSpec {
        name: "share-state",
        duty: "Writes checkpoints of the share state, and deletes the records before them.",
        kind: Kind::Core,
        build: |it| one(Arc::clone(&it.broker.coordinators.share_state).timer_task()),
    },
    TaskSpec {
        name: "share-records",
        duty: "Loads share partitions, stores their changes, ends locks and writes dead letters.",
        kind: Kind::Core,
        build: |it| one(Arc::clone(&it.broker.shares).task()),
    },
    TaskSpec {
        name: "share-resume",
        duty: "Asks partition leaders to write the dead letters that the share state still lacks.",
        kind: Kind::Normal,
        build: |it| {
            let shares = Arc::clone(&it.broker.shares);
            one(shares.resume_task(&it.broker.coordinators.share_state))
        },
    },
    TaskSpec {
        name: "state-tombstones",
        duty: "Checks which tombstones of a topic may expire. The row precedes those that delete them.",
        kind: Kind::LowPriority,
        build: |it| one(tombstones::check_task(it.states())),
    },
    TaskSpec {
        name: "housekeeper",
        duty: "Applies retention, writes checkpoints and checks free space, in each log directory.",
        kind: Kind::Normal,
        build: |it| it.per_dir(|dir| it.broker.replicas.housekeeper_task(scope(dir))),
    },
    TaskSpec {
        name: "tier",
        duty: "Copies records to the remote tier, releases local segments and applies retention.",
        kind: Kind::LowPriority,
        build: |it| it.if_tiered(|| ManagerTask::new(&it.broker.tier)),
    },
    TaskSpec {
        name: "state-store",
        duty: "Keeps the state store of the groups up to date, for the next start.",
        kind: Kind::Normal,
        build: |it| one(Arc::clone(&it.broker.coordinators.groups).state_store_task()),
    },
    TaskSpec {
        name: "state-quick",
        duty: "Answers state queries that need no scan of a log.",
        kind: Kind::LowPriority,
        build: |it| it.lane(Lane::Quick),
    },
    TaskSpec {
        name: "state-search",
        duty: "Answers state queries that search a log.",
        kind: Kind::LowPriority,
        build: |it| it.lane(Lane::Search),
    },
    TaskSpec {
        name: "state-pass",
        duty: "Answers state queries that read a log into a table of keys.",
        kind: Kind::LowPriority,
        build: |it| it.lane(Lane::Pass),
    },
    TaskSpec {
        name: "state-spare",
        duty: "Helps `state-pass` on the last core, while no records are appended.",
        kind: Kind::LowPriority,
        build: |it| workers::spare_worker(it.states(), it.cores).map_or_else(Vec::new, one),
    },
    TaskSpec {
        name: "state-cluster",
        duty: "Queries other brokers for a client, if there is an authorizer.",
        kind: Kind::LowPriority,
        build: |it| it.lane(Lane::Cluster),
    },
    TaskSpec {
        name: "state-archive",
        duty: "Answers state queries from the archive, if there is one.",
        kind: Kind::LowPriority,
        build: |it| it.lane(Lane::Archive),
    },
    TaskSpec {
        name: "state-indexes",
        duty: "Keeps the key indexes up to date.",
        kind: Kind::LowPriority,
        build: |it| one(IndexMaintainer::new(it.states())),
    },
    TaskSpec {
        name: "state-snapshots",
        duty: "Takes and expires the snapshots of states.",
        kind: Kind::LowPriority,
        build: |it| one(SnapshotScheduler::new(it.states())),
    },
    TaskSpec {
        name: "cleaner",
        duty: "Compacts logs, in each log directory.",
        kind: Kind::LowPriority,
        build: |it| it.per_dir(|dir| it.broker.replicas.cleaner_task(it.scope_of(dir))),
    },
    TaskSpec {
        name: "mover",
        duty: "Moves replicas between log directories, if there are several.",
        kind: Kind::Normal,
        build: |it| {
            let replicas = &it.broker.replicas;
            many(replicas.log_dirs.are_several().into(), || {
                replicas.mover_task()
            })
        },
    },
    TaskSpec {
        name: "scrubber",
        duty: "Verifies the checksums of old segments, in each log directory.",
        kind: Kind::LowPriority,
        build: |it| it.per_dir(|dir| it.broker.replicas.scrubber_task(it.scope_of(dir))),
    },
    TaskSpec {
        name: "probe",
        duty: "Detects a stalled disk, in each log directory of a clustered node.",
        kind: Kind::Normal,
        build: |it| it.if_clustered(it.per_dir(|dir| it.broker.replicas.disk_probe_task(dir))),
    },
    TaskSpec {
        name: "isr",
        duty: "Asks the controller to shrink and expand ISRs.",
        kind: Kind::Normal,
        build: |it| it.if_clustered(one(isr_task(it.isr_parts()))),
    },
    TaskSpec {
        name: "elections",
        duty: "Runs preferred leader elections.",
        kind: Kind::Normal,
        build: |it| it.if_clustered(one(preferred_election_task(it.isr_parts()))),
    },
    TaskSpec {
        name: "reachability",
        duty: "Checks that each broker that has registered answers at its advertised address.",
        kind: Kind::Normal,
        build: |it| {
            let controller = Arc::clone(it.driver.lock().event_queue());
            let is_broker = it.broker.config.replication.is_broker;
            it.if_clustered(many(is_broker.into(), || {
                reachability::probe_task(&it.broker, Arc::clone(&controller))
            }))
        },
    },
    TaskSpec {
        name: "balancer",
        duty: "Carries out decommissions and continuous balancing, on the first live broker.",
        kind: Kind::LowPriority,
        build: |it| it.if_clustered(one(Balancer::new(&it.broker))),
    },
    TaskSpec {
        name: "move-progress",
        duty: "Watches the new replicas of moves, to report those that copy nothing.",
        kind: Kind::Normal,
        build: |it| {
            let replicas = &it.broker.replicas;
            it.if_clustered(one(move_progress::task(
                Arc::clone(&replicas.following.moves),
                replicas.node_id,
                Arc::clone(&replicas.metadata),
                Arc::clone(&replicas.partitions),
            )))
        },
    },
    TaskSpec {
        name: "topic-purger",
        duty: "Purges deleted topics when their time is over, or when a disk runs short.",
        kind: Kind::Normal,
        build: |it| one(Purger::new(&it.broker)),
    },
    TaskSpec {
        name: "service-report",
        duty: "Tells the controller whether this broker can use the archive, tables and the tier.",
        kind: Kind::Normal,
        build: |it| one(ServiceReporter::new(&it.broker)),
    },
];

pub fn one(task: impl Task + 'static) -> Tasks {
    vec![Box::new(task)]
}

pub fn many<T: Task + 'static>(count: usize, build: impl Fn() -> T) -> Tasks {
    (0..count).flat_map(|_| one(build())).collect()
}

fn scope(dir: &Arc<LogDir>) -> Scope {
    Scope::One(Arc::clone(dir))
}

impl TaskContext {
    pub fn per_dir<T: Task + 'static>(&self, build: impl Fn(&Arc<LogDir>) -> T) -> Tasks {
        let dirs = self.broker.replicas.log_dirs.iter();
        dirs.flat_map(|dir| one(build(dir))).collect()
    }

    pub fn if_clustered(&self, tasks: Tasks) -> Tasks {
        if self.broker.config.is_clustered() {
            tasks
        } else {
            Vec::new()
        }
    }

    fn if_tiered<T: Task + 'static>(&self, build: impl Fn() -> T) -> Tasks {
        many(self.broker.tier.is_enabled().into(), build)
    }

    fn scope_of(&self, dir: &Arc<LogDir>) -> Scope {
        if self.broker.replicas.log_dirs.are_several() {
            scope(dir)
        } else {
            Scope::All
        }
    }

    fn isr_parts(&self) -> Parts {
        Parts::new(&self.broker.replicas, &self.broker.controller)
    }

    fn states(&self) -> Arc<States> {
        Arc::clone(&self.broker.states)
    }

    fn lane(&self, lane: Lane) -> Tasks {
        let count = workers::thread_count(&self.broker.states, lane, self.cores);
        many(count, || workers::lane_worker(self.states(), lane))
    }
}

/// Builds the flush threads. Each log directory has a queue. With several directories, an extra
/// queue with one thread takes the work that belongs to no directory.
fn flushers(context: &TaskContext) -> Tasks {
    let replicas = &context.broker.replicas;
    let threads = replicas.flush.threads;
    let of_queue = |queue| {
        let is_of_dir = queue < replicas.log_dirs.iter().len();
        many(if is_of_dir { threads } else { 1 }, || {
            replicas.flush_task(queue)
        })
    };
    (0..replicas.flush.lines()).flat_map(of_queue).collect()
}

/// Builds the cold-read threads. A stalled disk can occupy only its own share of them.
fn cold_readers(context: &TaskContext) -> Tasks {
    let replicas = &context.broker.replicas;
    let count = replicas.flush.threads * replicas.flush.lines();
    many(count, || catch_panics(replicas.cold_read_task()))
}

/// Wraps a task that does work for individual requests. A panic fails only that request, and the
/// task runs again.
fn catch_panics(mut inner: impl Task) -> impl Task {
    task::from_fn(inner.notifier(), move |executor| {
        crate::observe::panics::catch(|| inner.run(executor))
            .unwrap_or_else(|| Some(executor.now()))
    })
}
