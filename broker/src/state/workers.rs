//! The tasks that run the jobs of state queries.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_replica::task::{Executor, Notifier, Task};

use super::States;
use super::jobs::Lane;

/// The limit for each lane. A thread may hold `ottla.state.memory.bytes`.
const THREADS_MAX: usize = 4;
/// Each of these threads also holds an object of the archive in memory.
const ARCHIVE_THREADS: usize = 2;
/// How often the spare worker checks whether the producers have stopped.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// One thread of a lane.
pub(crate) struct LaneWorker {
    pub(crate) states: Arc<States>,
    pub(crate) lane: Lane,
}

impl LaneWorker {
    /// The number of threads of `lane` on a machine with so many cores.
    pub(crate) fn count(states: &States, lane: Lane, cores: usize) -> usize {
        match lane {
            Lane::Cluster if !states.queries_other_brokers() => 0,
            Lane::Archive if states.archive.is_none() => 0,
            Lane::Archive => ARCHIVE_THREADS,
            // A pass takes long, so passes leave one core to the producers.
            Lane::Pass => (cores - 1).clamp(1, THREADS_MAX),
            _ => cores.min(THREADS_MAX),
        }
    }
}

impl Task for LaneWorker {
    fn run(&mut self, executor: &dyn Executor) -> Option<Instant> {
        while self.states.jobs.run_one(&self.states, self.lane, executor) {}
        None
    }

    fn notifier(&self) -> Option<Arc<Notifier>> {
        Some(Arc::clone(&self.states.jobs.lanes[self.lane as usize]))
    }
}

/// Makes passes on the core that is left to the producers, while no records are appended.
pub(crate) struct SpareWorker(Arc<States>);

impl SpareWorker {
    /// Returns `None` if the lane of passes leaves no core unused, or already has all its threads.
    pub(crate) fn new(states: &Arc<States>, cores: usize) -> Option<SpareWorker> {
        (2..=THREADS_MAX)
            .contains(&cores)
            .then(|| SpareWorker(Arc::clone(states)))
    }
}

impl Task for SpareWorker {
    fn run(&mut self, executor: &dyn Executor) -> Option<Instant> {
        let states = &*self.0;
        let is_idle = || states.log_dirs.online().all(|dir| dir.dirty.is_quiet());
        while is_idle() && states.jobs.run_one(states, Lane::Pass, executor) {}
        (states.jobs.count() > 0).then(|| executor.now() + IDLE_CHECK_INTERVAL)
    }

    fn notifier(&self) -> Option<Arc<Notifier>> {
        Some(Arc::clone(&self.0.jobs.spare))
    }
}
