//! The tasks that run the jobs of state queries.

use std::sync::Arc;
use std::time::Duration;

use ottla_replica::task::{self, Task};

use super::States;
use super::jobs::Lane;

/// The maximum number of threads for each lane (query queue). Each thread may use
/// `ottla.state.memory.bytes`.
const THREADS_MAX: usize = 4;
/// The number of threads for archive queries. Each also holds one archive object in memory.
const ARCHIVE_THREADS: usize = 2;
/// How often the [`spare_worker`] checks whether appends have stopped.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the number of threads for `lane` on a machine with `cores` cores.
pub(crate) fn thread_count(states: &States, lane: Lane, cores: usize) -> usize {
    match lane {
        Lane::Cluster if !states.queries_other_brokers() => 0,
        Lane::Archive if states.archive.is_none() => 0,
        Lane::Archive => ARCHIVE_THREADS,
        // Reading a whole log takes long, so these threads leave one core free for producers.
        Lane::Pass => (cores - 1).clamp(1, THREADS_MAX),
        _ => cores.min(THREADS_MAX),
    }
}

/// The task of a thread that runs the queries of one lane.
pub(crate) fn lane_worker(states: Arc<States>, lane: Lane) -> impl Task {
    let notifier = Arc::clone(&states.jobs.lanes[lane as usize]);
    task::from_fn(Some(notifier), move |executor| {
        while states.jobs.run_one(&states, lane, executor) {}
        None
    })
}

/// An extra thread for `Lane::Pass`. It uses the core that is left free for producers, but only
/// while no records are being appended. Returns `None` if that lane leaves no core unused, or
/// already has the maximum number of threads.
pub(crate) fn spare_worker(states: Arc<States>, cores: usize) -> Option<impl Task> {
    let worker = task::from_fn(Some(Arc::clone(&states.jobs.spare)), move |executor| {
        let is_idle = || states.log_dirs.online().all(|dir| dir.dirty.is_quiet());
        while is_idle() && states.jobs.run_one(&states, Lane::Pass, executor) {}
        (states.jobs.count() > 0).then(|| executor.now() + IDLE_CHECK_INTERVAL)
    });
    (2..=THREADS_MAX).contains(&cores).then_some(worker)
}
