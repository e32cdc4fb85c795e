//! Runs the same work for many items on a few threads, because store requests spend most of their
//! time waiting.

use std::sync::atomic::{AtomicUsize, Ordering};

use ottla_client::error::Outcome;
use parking_lot::Mutex;

/// The number of concurrent requests per job.
pub(crate) const PARALLEL: usize = 4;
/// The number of concurrent requests of a command for heads and small objects.
pub(crate) const SMALL_READS: usize = 64;

pub(crate) fn in_parallel<I: Sync, T: Send>(
    items: &[I],
    work: impl Fn(&I) -> Outcome<T> + Sync,
) -> Outcome<Vec<T>> {
    on_threads(items, PARALLEL, || Ok(()), |(), item| work(item))
}

/// Returns the results in the order of `items`. After a failure, no further item is started.
/// `begin` creates the state that a thread keeps between its items.
pub(crate) fn on_threads<I: Sync, S, T: Send>(
    items: &[I],
    threads: usize,
    begin: impl Fn() -> Outcome<S> + Sync,
    work: impl Fn(&mut S, &I) -> Outcome<T> + Sync,
) -> Outcome<Vec<T>> {
    let results = Vec::from_iter(items.iter().map(|_| Mutex::new(None)));
    run_workers(items.len(), threads, &|indexes| {
        let mut own = begin()?;
        for index in indexes {
            let result = work(&mut own, &items[index])?;
            *results[index].lock() = Some(result);
        }
        Ok(())
    })?;
    Ok(results.into_iter().filter_map(Mutex::into_inner).collect())
}

/// Divides the indexes below `count` among the threads. This is not generic, so that the code for
/// threads is compiled once.
fn run_workers(
    count: usize,
    threads: usize,
    worker: &(dyn Fn(&mut dyn Iterator<Item = usize>) -> Outcome + Sync),
) -> Outcome {
    let next = AtomicUsize::new(0);
    let run = || {
        let indexes = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        worker(&mut indexes.take_while(|index| *index < count))
            .inspect_err(|_| next.store(count, Ordering::Relaxed))
    };
    ottla_platform::scope(|scope| {
        let threads = Vec::from_iter((0..threads.max(1).min(count)).map(|_| scope.spawn(run)));
        threads.into_iter().try_for_each(|thread| thread.join())
    })
}
