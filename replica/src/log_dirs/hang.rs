//! Detects a stalled disk, and limits how many threads may block on it.
//!
//! A write to a stalled disk cannot be cancelled; the thread returns only when the disk does. With
//! several directories, a semaphore therefore admits fewer threads to one directory than there are
//! network threads ([`StallDetector::bound`]). A thread that gets no permit, or finds a partition
//! locked, waits with a timeout. After a timeout the directory counts as stalled: its requests are
//! rejected immediately, without accessing the disk, until a probe write completes
//! ([`StallDetector::clear`]). With a single directory there is no limit, because there is
//! nothing else to serve.
//!
//! This module has no threads. The reaction to a stall is in `crate::failures`.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use crate::sync::{AtomicBool, AtomicU32, AtomicUsize, Condvar, Mutex, MutexGuard};

/// How often a thread spins on a locked mutex before it blocks. The spins take about 50
/// microseconds in total.
const SPINS: u32 = 16;
const PAUSES_OF_A_SPIN: u32 = 128;
/// Waits are split into slices of this length, so that all waiters give up soon after the first one
/// has timed out.
const PIECE: Duration = Duration::from_millis(10);

/// Whether this directory's disk is stalled, and how many threads are blocked on it.
pub struct StallDetector {
    /// The timeout as a number of wait slices; 0 means no timeout.
    timeout: AtomicU32,
    inside: AtomicUsize,
    permits_max: AtomicUsize,
    hangs: AtomicBool,
    /// The number of threads that are waiting for a permit.
    waiting: AtomicUsize,
    wait_lock: Mutex<()>,
    released: Condvar,
}

impl Default for StallDetector {
    fn default() -> StallDetector {
        StallDetector {
            timeout: AtomicU32::new(0),
            inside: AtomicUsize::new(0),
            permits_max: AtomicUsize::new(usize::MAX),
            hangs: AtomicBool::new(false),
            waiting: AtomicUsize::new(0),
            wait_lock: Mutex::default(),
            released: Condvar::new(),
        }
    }
}

/// A permit to block on the disk, released on drop. Permits are not counted while no limit is set.
pub struct DiskPermit<'a>(Option<&'a StallDetector>);

impl StallDetector {
    /// Sets how many threads may block on the disk at once, and the timeout for the others.
    pub fn bound(&self, permits_max: usize, timeout: Duration) {
        let pieces = timeout.as_millis() / PIECE.as_millis();
        self.permits_max.store(permits_max.max(1), SeqCst);
        self.timeout
            .store(u32::try_from(pieces.max(1)).unwrap_or(u32::MAX), SeqCst);
    }

    /// Whether a timeout is set.
    pub fn is_bounded(&self) -> bool {
        self.timeout.load(SeqCst) > 0
    }

    /// Whether the disk was found stalled and has not responded since.
    pub fn hangs(&self) -> bool {
        self.hangs.load(SeqCst)
    }

    /// Clears the stalled state.
    pub(super) fn clear(&self) {
        self.hangs.store(false, SeqCst);
    }

    /// Marks the disk as stalled. Returns true if it was not marked before.
    pub(super) fn mark(&self) -> bool {
        !self.hangs.swap(true, SeqCst)
    }

    /// Acquires a permit. Returns `None` if the disk is stalled.
    pub(super) fn enter(&self) -> Option<DiskPermit<'_>> {
        if !self.is_bounded() {
            return Some(DiskPermit(None));
        }
        if self.hangs() {
            return None;
        }
        self.try_enter().or_else(|| self.wait_to_enter())
    }

    fn try_enter(&self) -> Option<DiskPermit<'_>> {
        let before = self.inside.fetch_add(1, SeqCst);
        if before < self.permits_max.load(SeqCst) {
            return Some(DiskPermit(Some(self)));
        }
        self.leave();
        None
    }

    fn leave(&self) {
        self.inside.fetch_sub(1, SeqCst);
        if self.waiting.load(SeqCst) > 0 {
            // Taking the mutex ensures that a waiter either has yet to check the count, or is
            // asleep and gets the notification.
            drop(self.wait_lock.lock());
            self.released.notify_one();
        }
    }

    #[cold]
    fn wait_to_enter(&self) -> Option<DiskPermit<'_>> {
        self.waiting.fetch_add(1, SeqCst);
        let mut entered = None;
        let mut pieces = 0;
        let mut wait_lock = self.wait_lock.lock();
        while pieces < self.timeout.load(SeqCst) {
            entered = self.enter_through(&mut wait_lock);
            if entered.is_some() || self.hangs() {
                break;
            }
            // A wake-up without a permit means that another thread was faster and the disk
            // responds, so only timeouts count.
            if self.released.wait_for(&mut wait_lock, PIECE).timed_out() {
                pieces += 1;
            }
        }
        drop(wait_lock);
        self.waiting.fetch_sub(1, SeqCst);
        entered
    }

    /// Tries to acquire a permit. A failed attempt locks the mutex to notify other waiters, so the
    /// attempt is made with the mutex unlocked. The faster thread may release its permit before the
    /// mutex is locked again, and that notification would be lost, so the count is checked again
    /// before sleeping.
    fn enter_through(&self, wait_lock: &mut MutexGuard<'_, ()>) -> Option<DiskPermit<'_>> {
        while self.inside.load(SeqCst) < self.permits_max.load(SeqCst) {
            let entered = MutexGuard::unlocked(wait_lock, || self.try_enter());
            if entered.is_some() {
                return entered;
            }
        }
        None
    }

    /// Locks a mutex that guards data written to this disk. Returns `None` if the holder does not
    /// release it in time.
    pub(super) fn lock<'a, T>(&self, mutex: &'a Mutex<T>) -> Option<MutexGuard<'a, T>> {
        mutex.try_lock().or_else(|| self.wait_for(mutex))
    }

    #[cold]
    fn wait_for<'a, T>(&self, mutex: &'a Mutex<T>) -> Option<MutexGuard<'a, T>> {
        // Spin first, because most holders are in one short write. The mutex itself soon yields the
        // CPU, and with all cores busy the thread and its connections would then wait for
        // milliseconds.
        for _ in 0..SPINS {
            (0..PAUSES_OF_A_SPIN).for_each(|_| std::hint::spin_loop());
            if let Some(guard) = mutex.try_lock() {
                return Some(guard);
            }
        }
        let timeout = self.timeout.load(SeqCst);
        if timeout == 0 {
            return Some(mutex.lock());
        }
        (0..timeout)
            .take_while(|_| !self.hangs())
            .find_map(|_| mutex.try_lock_for(PIECE))
    }
}

impl Drop for DiskPermit<'_> {
    fn drop(&mut self) {
        if let Some(hang) = self.0 {
            hang.leave();
        }
    }
}

impl std::fmt::Debug for StallDetector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let hangs = self.hangs();
        let inside = self.inside.load(SeqCst);
        write!(f, "Hang(hangs: {hangs}, inside: {inside})")
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::sync::explored::explore;

    const TIMEOUT: Duration = Duration::from_millis(40);

    #[test]
    fn without_a_bound_everybody_waits_as_long_as_it_takes() {
        let hang = StallDetector::default();
        let all: Vec<_> = (0..100).map(|_| hang.enter().unwrap()).collect();
        drop(all);
        let lock = Mutex::new(());
        assert!(hang.lock(&lock).is_some());
    }

    #[test]
    fn who_comes_when_all_places_are_taken_gives_up_in_time() {
        let hang = StallDetector::default();
        hang.bound(2, TIMEOUT);
        let first = hang.enter().unwrap();
        let second = hang.enter().unwrap();
        assert!(hang.enter().is_none());
        drop(first);
        let third = hang.enter().unwrap();
        drop((second, third));
        assert!(hang.mark() && !hang.mark());
        assert!(hang.enter().is_none(), "not even with a place free");
        hang.clear();
        assert!(hang.enter().is_some());
    }

    #[test]
    // simulates other threads that acquire and release for a while
    #[allow(clippy::disallowed_methods)]
    fn who_finds_others_quicker_again_and_again_does_not_take_the_disk_for_hung() {
        let hang = StallDetector::default();
        let pieces = 1_000;
        hang.bound(1, PIECE * pieces);
        let inside = hang.enter().unwrap();
        std::thread::scope(|scope| {
            scope.spawn(|| {
                // A wake-up counts only if the other thread is waiting already.
                for _ in (0..120_000).take_while(|_| hang.waiting.load(SeqCst) == 0) {
                    std::thread::sleep(Duration::from_millis(1));
                }
                for _ in 0..2 * pieces {
                    std::thread::sleep(Duration::from_micros(100));
                    drop(hang.wait_lock.lock());
                    hang.released.notify_one();
                }
                drop(inside);
            });
            assert!(hang.enter().is_some());
        });
    }

    #[test]
    fn a_place_that_becomes_free_is_taken_at_once() {
        let hang = StallDetector::default();
        hang.bound(1, Duration::from_secs(60));
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    for _ in 0..2_000 {
                        drop(hang.enter().unwrap());
                    }
                });
            }
        });
        assert_eq!(hang.inside.load(SeqCst), 0);
        assert_eq!(hang.waiting.load(SeqCst), 0);
    }

    /// This test catches two injected bugs: releasing a permit without taking the mutex, and
    /// checking the count only once before sleeping.
    #[test]
    fn under_any_schedule_nobody_sleeps_beside_a_free_place() {
        explore(|| {
            let hang = Arc::new(StallDetector::default());
            hang.bound(1, Duration::from_secs(60));
            let come_and_go = |_| {
                let hang = Arc::clone(&hang);
                shuttle::thread::spawn(move || {
                    for _ in 0..2 {
                        drop(hang.enter().unwrap());
                    }
                })
            };
            let threads: Vec<_> = (0..3).map(come_and_go).collect();
            threads
                .into_iter()
                .for_each(|thread| thread.join().unwrap());
            let inside = hang.inside.load(SeqCst);
            let waiting = hang.waiting.load(SeqCst);
            assert_eq!((inside, waiting), (0, 0));
        });
    }

    #[test]
    fn a_lock_whose_holder_does_not_come_back_is_given_up() {
        let hang = StallDetector::default();
        hang.bound(1, TIMEOUT);
        let lock = Mutex::new(());
        let held = lock.lock();
        assert!(hang.lock(&lock).is_none());
        drop(held);
        assert!(hang.lock(&lock).is_some());
        assert!(hang.mark());
        assert!(
            hang.lock(&lock).is_some(),
            "a free lock takes no look at the disk"
        );
    }
}
