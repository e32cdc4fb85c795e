//! Counters that every request updates, kept per thread and summed when they are read. Contention
//! for a cache line between cores costs far more than the addition itself.
//!
//! Memory is bounded: stripes are assigned to threads round-robin. With more than [`STRIPES`]
//! threads some share a stripe, which is slower but still exact.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

const STRIPES: usize = 64;

static THREADS_SEEN: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static STRIPE: usize = THREADS_SEEN.fetch_add(1, Ordering::Relaxed) % STRIPES;
}

/// Aligned to two cache lines, because processors prefetch them in pairs.
#[derive(Debug, Default)]
#[repr(align(128))]
struct Padded<T>(T);

/// One value per stripe, which is a thread's share of a counter. The stripes are allocated at the
/// first write, because most APIs are never called.
#[derive(Debug, Default)]
pub(crate) struct Striped<T>(OnceLock<Box<[Padded<T>]>>);

impl<T: Default> Striped<T> {
    /// The stripe of the calling thread.
    pub(crate) fn own(&self) -> &T {
        let make = || (0..STRIPES).map(|_| Padded::default()).collect();
        &self.0.get_or_init(make)[STRIPE.with(|stripe| *stripe)].0
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &T> {
        self.0.get().into_iter().flatten().map(|padded| &padded.0)
    }
}

impl Striped<AtomicU64> {
    pub(crate) fn add(&self, amount: u64) {
        self.own().fetch_add(amount, Ordering::Relaxed);
    }

    /// Returns the sum of all stripes.
    pub(crate) fn snapshot(&self) -> u64 {
        let stripes = self.all().map(|stripe| stripe.load(Ordering::Relaxed));
        stripes.fold(0, u64::wrapping_add)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_threads_than_stripes_are_spread_over_them_and_lose_nothing() {
        let counter = Striped::<AtomicU64>::default();
        assert_eq!((counter.snapshot(), counter.all().count()), (0, 0));
        std::thread::scope(|scope| {
            for _ in 0..2 * STRIPES {
                scope.spawn(|| (0..100).for_each(|_| counter.add(3)));
            }
        });
        assert_eq!(counter.snapshot(), 600 * STRIPES as u64);
        // Threads of other tests are assigned stripes in between.
        let used = counter.all().filter(|one| one.load(Ordering::Relaxed) > 0);
        assert!(used.count() > STRIPES / 2);
    }
}
