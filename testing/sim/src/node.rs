//! One simulated broker: the production cores on a simulated disk, without threads.

use ottla_broker::tasks::{TASKS, TaskContext};
use ottla_platform::Signal;
use ottla_replica::task::{self, Executor, Notifier, Task};
use parking_lot::Mutex;
use rand::SeedableRng as _;
use rand::seq::SliceRandom as _;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use ottla_broker::broker::Broker;
use ottla_broker::cluster::controller_driver::ControllerDriver;
use ottla_replica::flusher::{Lane, Round};
use ottla_replica::recovery::Recovery;
use ottla_replica::shutdown;
use rand::RngExt;
use rand::rngs::StdRng;

pub(crate) struct Node {
    pub(crate) broker: Arc<Broker>,
    driver: Arc<Mutex<ControllerDriver>>,
    /// One entry for each thread that a server would start for `TASKS`.
    tasks: Vec<Scheduled>,
    /// Chooses the order in which the due tasks run.
    order: StdRng,
    /// The work that the flush threads have started and not finished.
    flushing: Vec<Round>,
}

/// Runs tasks at a virtual time, without throttling.
pub(crate) struct At(pub(crate) Instant);

impl Executor for At {
    fn now(&self) -> Instant {
        self.0
    }

    fn is_stopping(&self) -> bool {
        false
    }

    fn sleep(&self, _: Duration) -> bool {
        true
    }

    fn wait(&self, _: &Notifier, _: Instant) -> bool {
        false
    }
}

struct Scheduled {
    row: &'static str,
    task: Box<dyn Task>,
    notifier: Arc<Notifier>,
    due: Option<Instant>,
}

/// The rows that a world schedules in steps of their own, because their timing is a fault that it
/// injects. [`Node::tick`] runs all other rows.
const STEPPED_ROWS: [&str; 8] = [
    "controller",
    "metadata",
    "service-report",
    "journal",
    "flush-large",
    "flush",
    "delete",
    "cold-read",
];

/// Returns `ottla.journal.bytes` for a seed. Most values give a journal, recycled either constantly
/// or rarely.
pub(crate) fn journal_bytes(seed: u64) -> &'static str {
    ["20000", "100000", "0", "1000000", "50000"][(seed % 5) as usize]
}

impl Node {
    /// Opens the logs of a broker that is registered, and builds its tasks. The world runs the
    /// duties of the rows in `taken_over` itself.
    pub(crate) fn open(
        broker: Arc<Broker>,
        driver: ControllerDriver,
        zeros_from_bytes: u32,
        taken_over: &[&str],
    ) -> Result<Node, String> {
        let from_bytes = &broker.replicas.zeros_from_bytes;
        from_bytes.store(zeros_from_bytes, Ordering::Relaxed);
        let image = broker.metadata.image();
        let recovery = Recovery::begin(
            &broker.replicas,
            broker.partition_listener(),
            &image,
            Arc::default(),
        )
        .map_err(|error| error.to_string())?;
        while recovery.open_next() {}
        recovery.finish();
        let context = TaskContext {
            broker,
            driver: Arc::new(Mutex::new(driver)),
            cores: 1,
        };
        let rows = TASKS.iter().filter(|row| !taken_over.contains(&row.name));
        assert_eq!(rows.clone().count() + taken_over.len(), TASKS.len());
        let mut tasks = Vec::new();
        for row in rows {
            tasks.extend((row.build)(&context).into_iter().map(|task| Scheduled {
                row: row.name,
                notifier: task.notifier().unwrap_or_default(),
                task,
                due: Some(context.broker.clock.now()),
            }));
        }
        let mut order = StdRng::seed_from_u64(context.broker.clock.wall_ms().unsigned_abs());
        // The simulated batches are tiny, so only a low limit makes some of their flushes large.
        if order.random_bool(0.5) {
            // With the lowest limits, these batches also saturate the disk's budget.
            let drawn: u32 = order.random_range(50..400);
            let small_bytes = if drawn.is_multiple_of(2) {
                drawn
            } else {
                drawn / 16
            };
            for dir in context.broker.replicas.log_dirs.iter() {
                dir.disk.scheduler().scale_to(small_bytes);
            }
        }
        Ok(Node {
            broker: context.broker,
            driver: context.driver,
            tasks,
            order,
            flushing: Vec::new(),
        })
    }

    /// Moves the tasks of a row to threads of the process that the caller has entered, so that they
    /// can block. The tasks must run only when they are notified.
    pub(crate) fn run_on_threads(&mut self, row: &str) {
        for scheduled in self.tasks.iter_mut().filter(|it| it.row == row) {
            let signal = Arc::new(Signal::default());
            let notified = Arc::clone(&signal);
            let notify = task::from_fn(None, move |_| {
                signal.notify();
                None
            });
            let mut task = std::mem::replace(&mut scheduled.task, Box::new(notify));
            let work = move || {
                loop {
                    let seen = notified.count();
                    task.run(&At(ottla_platform::now()));
                    notified.wait(seen, None);
                }
            };
            ottla_platform::spawn(row, work).expect("a thread can be started");
        }
    }

    /// Runs the first task of a row, whether it is due or not.
    fn run_row(&mut self, row: &str) {
        let scheduled = self.tasks.iter_mut().find(|it| it.row == row);
        let scheduled = scheduled.expect("the table has this row");
        scheduled.task.run(&At(self.broker.clock.now()));
    }

    /// Runs the controller, applies its changes, and reports the broker's services to it. An error
    /// means that this broker has ended.
    pub(crate) fn run_controller(&mut self) -> Result<(), String> {
        for row in ["controller", "metadata"] {
            if let Some(why) = self.broker.replicas.fatal.get() {
                return Err(why.to_owned());
            }
            self.run_row(row);
        }
        self.run_row("service-report");
        Ok(())
    }

    /// Lets each lane of the flush threads start its next round, and finishes the rounds in any
    /// order. Appends, truncations and crashes can therefore happen during a flush.
    pub(crate) fn run_flusher(&mut self, rng: &mut StdRng) {
        let flush = &self.broker.replicas.flush;
        for line in 0..flush.lines() {
            let started = Lane::ALL.map(|lane| flush.start(line, lane));
            self.flushing.extend(started.into_iter().flatten());
        }
        for _ in 0..rng.random_range(0..5_usize).div_ceil(2) {
            if !self.flushing.is_empty() {
                let chosen = rng.random_range(0..self.flushing.len());
                flush.finish(self.flushing.swap_remove(chosen));
            }
        }
    }

    /// Runs one queued cold read, if there is any.
    pub(crate) fn run_cold_read(&mut self) {
        self.run_row("cold-read");
    }

    /// Runs the tasks that are due or were notified, in an order that follows from the seed.
    pub(crate) fn tick(&mut self) {
        let now = self.broker.clock.now();
        self.broker.replicas.flush.fire_timers(now);
        let mut ready = Vec::new();
        for scheduled in self
            .tasks
            .iter_mut()
            .filter(|it| !STEPPED_ROWS.contains(&it.row))
        {
            if scheduled.notifier.take() || scheduled.due.is_some_and(|due| due <= now) {
                ready.push(scheduled);
            }
        }
        ready.shuffle(&mut self.order);
        for scheduled in ready {
            scheduled.due = scheduled.task.run(&At(now));
        }
    }

    /// Shuts the broker down cleanly. Returns false if a disk error prevented that.
    pub(crate) fn stop(self) -> bool {
        self.driver.lock().stop();
        for round in self.flushing {
            self.broker.replicas.flush.finish(round);
        }
        while let Some(job) = self.broker.replicas.flush.take() {
            self.broker.replicas.flush.run(job);
        }
        self.broker.coordinators.groups.close_state_store();
        let partitions = self.broker.replicas.partitions.all();
        let failed = partitions
            .iter()
            .filter(|partition| partition.close().is_err())
            .count();
        shutdown::finish(&self.broker.replicas, failed).is_ok()
    }
}
