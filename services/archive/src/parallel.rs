//! Runs the same work for many items on a few threads, because store requests spend most of their
//! time waiting.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};

use ottla_client::error::Outcome;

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
    let next = AtomicUsize::new(0);
    let worker = || -> Outcome<Vec<(usize, T)>> {
        let mut own = begin()?;
        std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed))
            .take_while(|at| *at < items.len())
            .map(|at| Ok((at, work(&mut own, &items[at])?)))
            .collect()
    };
    let worker = || worker().inspect_err(|_| next.store(items.len(), Ordering::Relaxed));
    ottla_platform::scope(|scope| {
        let mut results = BTreeMap::new();
        let threads = 0..threads.max(1).min(items.len());
        for thread in Vec::from_iter(threads.map(|_| scope.spawn(worker))) {
            results.extend(thread.join()?);
        }
        Ok(results.into_values().collect())
    })
}
