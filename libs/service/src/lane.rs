//! Runs jobs on threads, and backs off after their failures.
//!
//! Jobs that depend on different stores, catalogs or clusters belong in different lanes, so that
//! one that hangs cannot take the threads of the others. The threads are never joined, because a
//! mount may hang forever. A job must therefore be safe to interrupt at any point.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use ottla_platform::{Signal, now};
use parking_lot::Mutex;

use crate::{Failure, FailureKind, Reporter};

/// Work that is done in steps. A step may block, but only through `ottla_platform`.
pub trait Job: Send + 'static {
    fn step(&mut self, context: &Context) -> Result<Next, Failure>;

    /// The longest delay after a failure.
    fn retry_delay_max(&self) -> Duration {
        Duration::from_secs(30)
    }
}

/// The outcome of a step that did not fail, with the delay before the next step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    Succeeded(Duration),
    /// The step shows neither that the work succeeds nor that it fails.
    Idle(Duration),
}

/// What a job shares with its handle.
pub struct Context {
    pub reporter: Reporter,
    is_stopped: AtomicBool,
}

impl Context {
    /// Whether the job's handle has been dropped. A long step checks this as it goes.
    pub fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Acquire)
    }
}

struct Slot {
    /// It is `None` while a thread runs a step.
    job: Option<Box<dyn Job>>,
    /// It is `None` during a step, unless the job has been woken meanwhile.
    due: Option<Instant>,
    context: Arc<Context>,
}

#[derive(Default)]
struct Slots {
    next_id: u64,
    by_id: BTreeMap<u64, Slot>,
    threads: usize,
}

struct Shared {
    name: &'static str,
    threads_max: usize,
    slots: Mutex<Slots>,
    changed: Signal,
}

/// A pool of threads for jobs. It never has more threads than jobs.
#[derive(Clone)]
pub struct Lane(Arc<Shared>);

impl Lane {
    /// `name` is the name of the threads.
    pub fn new(name: &'static str, threads_max: usize) -> Lane {
        Lane(Arc::new(Shared {
            name,
            threads_max,
            slots: Mutex::default(),
            changed: Signal::default(),
        }))
    }

    /// Runs a job until the result is dropped. Its first step is due at once.
    #[must_use]
    pub fn start(&self, reporter: Reporter, job: impl Job) -> JobHandle {
        let context = Arc::new(Context {
            reporter,
            is_stopped: AtomicBool::new(false),
        });
        let slot = Slot {
            job: Some(Box::new(job)),
            due: Some(now()),
            context: Arc::clone(&context),
        };
        let mut slots = self.0.slots.lock();
        let id = slots.next_id;
        slots.next_id += 1;
        slots.by_id.insert(id, slot);
        let needs_thread = slots.threads < self.0.threads_max.min(slots.by_id.len());
        slots.threads += usize::from(needs_thread);
        drop(slots);
        self.0.changed.notify();
        if needs_thread {
            self.add_thread(&context.reporter);
        }
        let lane = Arc::clone(&self.0);
        JobHandle { lane, id, context }
    }

    fn add_thread(&self, reporter: &Reporter) {
        let shared = Arc::clone(&self.0);
        if let Err(error) = ottla_platform::spawn(self.0.name, move || shared.work()) {
            self.0.slots.lock().threads -= 1;
            let failure = Failure {
                kind: FailureKind::Permanent,
                id: "thread_failed",
                cause: format!("a thread could not be started: {error}"),
                hint: Some("raise the limit on threads, and restart the broker".to_owned()),
            };
            reporter.failed(failure, now());
        }
    }
}

impl Shared {
    fn work(&self) {
        loop {
            let seen = self.changed.count();
            let mut slots = self.slots.lock();
            if slots.threads > slots.by_id.len() {
                slots.threads -= 1;
                return;
            }
            let waiting = slots.by_id.iter_mut().filter(|(_, it)| it.job.is_some());
            match waiting.min_by_key(|(_, slot)| slot.due) {
                Some((&id, slot)) if slot.due <= Some(now()) => {
                    let job = slot.job.take().expect("the job is waiting");
                    let context = Arc::clone(&slot.context);
                    slot.due = None;
                    drop(slots);
                    self.run(id, job, &context);
                }
                first => {
                    let due = first.and_then(|(_, slot)| slot.due);
                    drop(slots);
                    self.changed.wait(seen, due);
                }
            }
        }
    }

    fn run(&self, id: u64, mut job: Box<dyn Job>, context: &Context) {
        let delay = match job.step(context) {
            _ if context.is_stopped() => Duration::ZERO,
            Ok(Next::Idle(delay)) => delay,
            Ok(Next::Succeeded(delay)) => {
                context.reporter.succeeded();
                delay
            }
            Err(failure) => {
                let delay = context.reporter.failed(failure, now());
                delay.min(job.retry_delay_max())
            }
        };
        let mut slots = self.slots.lock();
        if context.is_stopped() {
            slots.by_id.remove(&id);
        } else if let Some(slot) = slots.by_id.get_mut(&id) {
            slot.job = Some(job);
            slot.due.get_or_insert_with(|| now() + delay.min(DELAY_MAX));
        }
        drop(slots);
        self.changed.notify();
    }
}

/// Longer delays come from settings such as "never", and would overflow an `Instant`.
const DELAY_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

/// Stops its job when it is dropped, without waiting for a step that is running.
pub struct JobHandle {
    lane: Arc<Shared>,
    id: u64,
    context: Arc<Context>,
}

impl JobHandle {
    pub fn reporter(&self) -> &Reporter {
        &self.context.reporter
    }

    /// Makes the next step due at once. If a step is running, another one follows it.
    pub fn wake(&self) {
        if let Some(slot) = self.lane.slots.lock().by_id.get_mut(&self.id) {
            slot.due = Some(slot.due.map_or_else(now, |due| due.min(now())));
        }
        self.lane.changed.notify();
    }
}

impl Drop for JobHandle {
    fn drop(&mut self) {
        let mut slots = self.lane.slots.lock();
        self.context.is_stopped.store(true, Ordering::Release);
        // A running step keeps its slot, so that it still counts as needing a thread.
        let is_waiting = slots.by_id.get(&self.id).is_some_and(|it| it.job.is_some());
        let removed = is_waiting.then(|| slots.by_id.remove(&self.id));
        // The job may own handles of the same lane, so it is dropped without the lock.
        drop(slots);
        drop(removed);
        // A step that hangs keeps the reporter on the board.
        self.context.reporter.clear();
        self.lane.changed.notify();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{self, Receiver, Sender};

    use super::*;
    use crate::{Board, CopyKind};

    /// Announces each step, and returns the outcome that the test sends.
    struct Scripted {
        began: Sender<()>,
        outcomes: Receiver<Result<Next, Failure>>,
    }

    impl Job for Scripted {
        fn step(&mut self, _: &Context) -> Result<Next, Failure> {
            let _ = self.began.send(());
            self.outcomes
                .recv()
                .unwrap_or(Ok(Next::Idle(Duration::MAX)))
        }
    }

    struct Script {
        handle: JobHandle,
        began: Receiver<()>,
        outcomes: Sender<Result<Next, Failure>>,
    }

    fn start(lane: &Lane, board: &Board) -> Script {
        let (announce, began) = mpsc::channel();
        let (outcomes, received) = mpsc::channel();
        let job = Scripted {
            began: announce,
            outcomes: received,
        };
        let handle = lane.start(board.reporter(CopyKind::Table, "committing", "t"), job);
        began.recv().unwrap();
        Script {
            handle,
            began,
            outcomes,
        }
    }

    #[test]
    fn a_wake_during_a_step_causes_another_step() {
        let script = start(&Lane::new("test", 1), &Board::default());
        script.handle.wake();
        script.outcomes.send(Ok(Next::Idle(Duration::MAX))).unwrap();
        assert_eq!(script.began.recv(), Ok(()));
    }

    #[test]
    fn a_failed_step_is_reported_and_tried_again() {
        let board = Board::default();
        let script = start(&Lane::new("test", 1), &board);
        let failure = Failure {
            kind: FailureKind::Permanent,
            id: "table_conflict",
            cause: "another cluster writes the table".to_owned(),
            hint: None,
        };
        script.outcomes.send(Err(failure)).unwrap();
        script.began.recv().unwrap();
        assert_eq!(board.findings(now()).len(), 1);
        let succeeded = Ok(Next::Succeeded(Duration::ZERO));
        script.outcomes.send(succeeded).unwrap();
        script.began.recv().unwrap();
        assert_eq!(board.findings(now()), []);
    }

    #[test]
    fn a_stopped_job_that_hangs_delays_no_new_job_and_takes_no_further_step() {
        let lane = Lane::new("test", 2);
        let board = Board::default();
        let hung = start(&lane, &board);
        hung.handle.reporter().set_deadline(Some(now()));
        drop(hung.handle);
        assert_eq!(board.findings(now() + Duration::from_secs(1)), []);
        let _other = start(&lane, &board);
        hung.outcomes.send(Ok(Next::Idle(Duration::ZERO))).unwrap();
        assert!(hung.began.recv().is_err());
    }
}
