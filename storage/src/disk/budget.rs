//! The process-wide budget of file descriptors and memory maps, shared by all log directories.
//!
//! A limited kernel resource is held through a [`Permit`]. When more are held than allowed, the
//! least recently used holders are evicted. A holder records a use with one relaxed store, so the
//! cost of ordering is paid at eviction (once per sixteenth of the budget) and not per read. Files
//! that need a sync to be closed are evicted last, and their write-backs are started together.
//!
//! The descriptor limit is soft: a descriptor in use cannot be evicted, and an open never fails
//! here. The limit changes at runtime as clients connect and disconnect, so that idle files make
//! way for sockets. A map is held only while a view of it exists, and when the map budget is used
//! up, readers fall back to `pread`. Bytes are deliberately not budgeted: mapped pages belong to
//! the page cache, which the kernel limits.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::sync::{AtomicU64, AtomicUsize, Mutex};

/// A resource holder that can be closed now and reopened at its next use.
pub(super) trait Evict: Send + Sync {
    /// Returns the logical time of the last use.
    fn last_used(&self) -> u64;
    /// Whether eviction may have to wait for the disk.
    fn is_costly(&self) -> bool {
        false
    }
    /// Called shortly before eviction, so that the necessary write-back can start.
    fn prepare(&self) {}
    /// Releases the resource. Returns `false` if it is in use or not held.
    fn evict(&self) -> bool;
}

/// One process's limits on file descriptors and memory maps for data files.
pub struct Budget {
    pub(super) files: Arc<Pool>,
    /// Files that a journal leaves unsynced. Where they cannot be closed without a sync, they may
    /// use only part of the descriptors.
    pub(super) unsynced: Arc<Pool>,
    pub(super) maps: Arc<Pool>,
    /// The number of descriptors that are pinned, and so cannot be evicted.
    pub(super) pinned: AtomicUsize,
}

impl Budget {
    pub fn new(open_files_max: usize, maps_max: usize) -> Arc<Budget> {
        let files = Pool::new(open_files_max);
        let maps = Pool::new(maps_max);
        let unsynced = Pool::new(unsynced_max(open_files_max));
        Arc::new(Budget {
            files,
            unsynced,
            maps,
            pinned: AtomicUsize::new(0),
        })
    }

    /// Returns a budget of half the process's limits on open files and memory maps.
    pub fn for_process() -> Arc<Budget> {
        let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
        let open_files_max = limit.map_or(usize::MAX, |limit| limit as usize) / 2;
        // The kernel's default of vm.max_map_count is 65,530. At 32 MiB a map this is 1 TiB.
        Budget::new(open_files_max.min(100_000), 32_000)
    }

    /// Changes the limit on descriptors for data files, and closes any excess.
    pub fn set_open_files_max(&self, max: usize) {
        self.files.set_max(max);
        self.unsynced.set_max(unsynced_max(max));
    }

    pub fn open_files_max(&self) -> usize {
        self.files.max.load(Relaxed)
    }

    /// Returns the number of data files that currently have an open descriptor.
    pub fn open_files(&self) -> usize {
        self.files.held.load(Relaxed)
    }

    /// Returns how many more descriptors may be pinned before half of the limit is. A pin never
    /// fails here, so a reader of many files must ask.
    pub(super) fn pins_left(&self) -> usize {
        (self.open_files_max() / 2).saturating_sub(self.pinned.load(Relaxed))
    }

    /// Returns the number of memory maps that currently exist.
    pub fn maps(&self) -> usize {
        self.maps.held.load(Relaxed)
    }
}

fn unsynced_max(open_files_max: usize) -> usize {
    open_files_max - open_files_max / 8
}

/// Up to this many dropped holders are not worth a cleanup scan.
const HOLDERS_SLACK: usize = 64;

/// The maximum wait for another thread's eviction, which may be closing files on a stalled disk.
const EVICTION_WAIT_MAX: Duration = Duration::from_millis(100);

/// The budget for one kind of resource.
pub(super) struct Pool {
    max: AtomicUsize,
    held: AtomicUsize,
    /// A logical clock that ticks at every acquisition. It is coarse, but distinguishes idle from
    /// busy holders.
    clock: AtomicU64,
    holders: Mutex<Holders>,
    /// Serialises evictions. An eviction temporarily takes the list of holders, and a concurrent
    /// one would wrongly conclude that there is nothing to evict.
    eviction_lock: Mutex<()>,
}

/// The candidates for eviction.
#[derive(Default)]
struct Holders {
    list: Vec<Weak<dyn Evict>>,
    /// The list's length after the last cleanup. Most entries may hold nothing at the moment, so
    /// the next cleanup is worthwhile only once the list has doubled.
    left: usize,
}

/// One unit of a resource, released on drop.
pub(super) struct Permit {
    pool: Arc<Pool>,
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.pool.held.fetch_sub(1, Relaxed);
    }
}

impl Pool {
    fn new(max: usize) -> Arc<Pool> {
        Arc::new(Pool {
            max: AtomicUsize::new(max.max(1)),
            held: AtomicUsize::new(0),
            clock: AtomicU64::new(0),
            holders: Mutex::default(),
            eviction_lock: Mutex::new(()),
        })
    }

    /// Counts one more unit for `holder`, and evicts others if the limit is exceeded. The caller
    /// must hold none of its own locks, because other holders' `evict` runs here.
    pub(super) fn acquire(self: &Arc<Pool>, holder: Weak<dyn Evict>) -> Permit {
        self.clock.fetch_add(1, Relaxed);
        let held = self.held.fetch_add(1, Relaxed) + 1;
        let permit = Permit {
            pool: Arc::clone(self),
        };
        self.keep_within(held, self.max.load(Relaxed));
        let mut holders = self.holders.lock();
        if holders.list.len() > 2 * held.max(holders.left) + HOLDERS_SLACK {
            holders.remove_dropped();
        }
        holders.list.push(holder);
        drop(holders);
        permit
    }

    /// Takes one unit, unless the limit is reached.
    pub(super) fn take(self: &Arc<Pool>) -> Option<Permit> {
        let held = self.held.fetch_add(1, Relaxed);
        let permit = Permit {
            pool: Arc::clone(self),
        };
        (held < self.max.load(Relaxed)).then_some(permit)
    }

    fn set_max(&self, max: usize) {
        let max = max.max(1);
        if self.max.swap(max, Relaxed) > max {
            self.keep_within(self.held.load(Relaxed), max);
        }
    }

    /// Evicts holders if the limit is exceeded. The limit is soft, so this does not wait for an
    /// eviction that is already running.
    fn keep_within(&self, held: usize, max: usize) {
        if held > max
            && let Some(_evicting) = self.eviction_lock.try_lock()
        {
            self.evict_idle(held - max + max / 16);
        }
    }

    /// Returns the current logical time.
    pub(super) fn now(&self) -> u64 {
        self.clock.load(Relaxed)
    }

    /// Advances the logical clock past every use so far, and returns the new time.
    pub(super) fn tick(&self) -> u64 {
        self.clock.fetch_add(1, Relaxed) + 1
    }

    /// Evicts up to `wanted` idle holders, and returns how many were evicted. The caller must hold
    /// none of its own locks.
    pub(super) fn make_room(&self, wanted: usize) -> usize {
        match self.eviction_lock.try_lock_for(EVICTION_WAIT_MAX) {
            Some(_evicting) => self.evict_idle(wanted),
            None => 0,
        }
    }

    fn evict_idle(&self, wanted: usize) -> usize {
        let holders = std::mem::take(&mut self.holders.lock().list);
        let mut live: Vec<Arc<dyn Evict>> = holders.iter().filter_map(Weak::upgrade).collect();
        // Cache the sort keys, because they change while other threads use their files.
        live.sort_by_cached_key(|holder| (holder.is_costly(), holder.last_used()));
        live.iter().take(wanted).for_each(|holder| holder.prepare());
        let mut kept = Vec::with_capacity(live.len());
        let mut evicted = 0;
        for holder in live {
            if evicted < wanted && holder.evict() {
                evicted += 1;
            } else {
                kept.push(Arc::downgrade(&holder));
            }
        }
        self.holders.lock().list.append(&mut kept);
        evicted
    }
}

impl Holders {
    /// Removes the entries of dropped holders, which keep their memory allocated. Also removes
    /// duplicates, which arise when a holder closes and reopens on its own.
    fn remove_dropped(&mut self) {
        self.list.retain(|holder| holder.strong_count() > 0);
        self.list.sort_by_key(|holder| holder.as_ptr().addr());
        self.list.dedup_by_key(|holder| holder.as_ptr().addr());
        self.left = self.list.len();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sync::explored::explore;

    struct Holder {
        last_used: AtomicU64,
        permit: Mutex<Option<Permit>>,
        busy: bool,
    }

    impl Evict for Holder {
        fn last_used(&self) -> u64 {
            self.last_used.load(Relaxed)
        }
        fn evict(&self) -> bool {
            !self.busy && self.permit.lock().take().is_some()
        }
    }

    fn hold(pool: &Arc<Pool>, busy: bool) -> Arc<Holder> {
        let permit = Mutex::new(None);
        let holder = Arc::new(Holder {
            last_used: AtomicU64::new(0),
            permit,
            busy,
        });
        let weak: Weak<Holder> = Arc::downgrade(&holder);
        *holder.permit.lock() = Some(pool.acquire(weak));
        holder.last_used.store(pool.now(), Relaxed);
        holder
    }

    #[test]
    fn the_least_recently_used_give_way_and_the_busy_ones_stay() {
        let pool = Pool::new(32);
        let busy = hold(&pool, true);
        let holders: Vec<_> = (0..31).map(|_| hold(&pool, false)).collect();
        holders[0].last_used.store(pool.now() + 1, Relaxed);
        let newest = hold(&pool, false);
        let open = |holder: &Holder| holder.permit.lock().is_some();
        assert!(open(&busy) && open(&newest) && open(&holders[0]));
        assert!(!open(&holders[1]) && !open(&holders[2]) && !open(&holders[3]));
        assert!(open(&holders[4]));
        assert_eq!(pool.held.load(Relaxed), 30);
    }

    #[test]
    fn a_lower_limit_closes_the_oldest_at_once_and_a_higher_one_makes_room_again() {
        let pool = Pool::new(64);
        let holders: Vec<_> = (0..64).map(|_| hold(&pool, false)).collect();
        pool.set_max(32);
        assert_eq!(pool.held.load(Relaxed), 30);
        let open = |holder: &Holder| holder.permit.lock().is_some();
        assert!(!open(&holders[0]) && open(&holders[63]));
        pool.set_max(64);
        let _more: Vec<_> = (0..34).map(|_| hold(&pool, false)).collect();
        assert_eq!(pool.held.load(Relaxed), 64);
    }

    /// Opens, closes and uses holders, and moves the limit.
    fn come_and_go(pool: &Arc<Pool>, round: usize) -> Vec<Arc<Holder>> {
        let mut kept = Vec::new();
        for step in 0..3 {
            let holder = hold(pool, false);
            match (step + round) % 3 {
                0 => drop(holder),
                1 => {
                    pool.set_max(1 + round);
                    kept.push(holder);
                }
                _ => kept.push(holder),
            }
        }
        kept
    }

    /// This test catches two injected bugs: losing holders that were added during an eviction, and
    /// counting a permit twice.
    #[test]
    fn under_any_schedule_permits_are_counted_and_every_holder_can_be_found_again() {
        explore(|| {
            let pool = Pool::new(2);
            let threads: Vec<_> = (0..3)
                .map(|round| {
                    let pool = Arc::clone(&pool);
                    shuttle::thread::spawn(move || come_and_go(&pool, round))
                })
                .collect();
            let joined = threads.into_iter().map(|thread| thread.join().unwrap());
            let holders: Vec<_> = joined.flatten().collect();
            let open = || {
                let is_open = |holder: &&Arc<Holder>| holder.permit.lock().is_some();
                holders.iter().filter(is_open).count()
            };
            assert_eq!(pool.held.load(Relaxed), open());
            pool.make_room(usize::MAX);
            assert_eq!((open(), pool.held.load(Relaxed)), (0, 0));
        });
    }

    #[test]
    fn whoever_makes_room_at_the_same_time_finds_something_to_take_as_well() {
        explore(|| {
            let pool = Pool::new(100);
            let idle: Vec<_> = (0..3).map(|_| hold(&pool, false)).collect();
            let threads: Vec<_> = (0..3)
                .map(|_| {
                    let pool = Arc::clone(&pool);
                    shuttle::thread::spawn(move || pool.make_room(1))
                })
                .collect();
            for thread in threads {
                assert_eq!(thread.join().unwrap(), 1);
            }
            assert_eq!(pool.held.load(Relaxed), 0);
            drop(idle);
        });
    }

    #[test]
    fn dropped_holders_are_forgotten_also_far_below_the_limit() {
        for max in [4, 1_000_000] {
            let pool = Pool::new(max);
            for _ in 0..1000 {
                drop(hold(&pool, false));
            }
            assert_eq!(pool.held.load(Relaxed), 0);
            let _held: Vec<_> = (0..5).map(|_| hold(&pool, false)).collect();
            assert!(pool.holders.lock().list.len() <= HOLDERS_SLACK + 5);
        }
    }

    #[test]
    fn holders_that_hold_nothing_at_the_moment_are_not_looked_through_at_each_open() {
        let pool = Pool::new(1_000_000);
        let idle: Vec<_> = (0..1_000).map(|_| hold(&pool, false)).collect();
        for holder in &idle {
            holder.permit.lock().take();
        }
        assert_eq!(pool.held.load(Relaxed), 0);
        let known = || pool.holders.lock().list.len();
        drop(hold(&pool, false));
        let before = known();
        for _ in 0..500 {
            drop(hold(&pool, false));
        }
        assert_eq!(known(), before + 500, "nobody looked");
        for _ in 0..10_000 {
            drop(hold(&pool, false));
            assert!(known() <= 2 * idle.len() + HOLDERS_SLACK + 3);
        }
    }
}
