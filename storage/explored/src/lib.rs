//! Locks and atomics for unit tests. Those created inside [`explore`] are shuttle's; all others are
//! real. [`explore`] runs a test under many schedules and prints the one that failed.
//!
//! It finds bugs in the interleaving of lock and atomic operations, lost wake-ups and deadlocks. It
//! cannot find a memory ordering that is too weak, because shuttle makes every atomic sequentially
//! consistent, and the code between two such operations never runs in parallel.

#![allow(clippy::unwrap_used, clippy::disallowed_methods)] // only tests use it

use std::fmt::{self, Debug, Display, Formatter};
use std::ops::{Deref, DerefMut};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use shuttle::scheduler::{PctScheduler, RandomScheduler, Scheduler};
use shuttle::sync as shuttled;

/// The number of schedules per scheduler, unless the environment variable `SCHEDULES` overrides it.
const SCHEDULES: usize = 1_000;
/// How many times the PCT scheduler preempts the running thread. Most bugs need one or two
/// preemptions.
const PREEMPTIONS: usize = 3;
const SEED: u64 = 1;
/// File and log code needs more stack than shuttle's default.
const STACK_BYTES: usize = 512 << 10;

/// Runs `test` under a thousand random schedules and a thousand PCT schedules. Threads, locks and
/// atomics created in the test are shuttle's.
pub fn explore(test: impl Fn() + Send + Sync + Clone + 'static) {
    explore_some(SCHEDULES, test);
}

/// Like [`explore`], with fewer schedules, for slow tests.
pub fn explore_some(schedules: usize, test: impl Fn() + Send + Sync + Clone + 'static) {
    let schedules = std::env::var("SCHEDULES").map_or(schedules, |text| text.parse().unwrap());
    run(
        RandomScheduler::new_from_seed(SEED, schedules),
        test.clone(),
    );
    run(
        PctScheduler::new_from_seed(SEED, PREEMPTIONS, schedules),
        test,
    );
}

fn run(scheduler: impl Scheduler + 'static, test: impl Fn() + Send + Sync + 'static) {
    let mut config = shuttle::Config::default();
    config.stack_size = STACK_BYTES;
    config.silence_warnings = true; // about weak orderings; see the module documentation
    shuttle::Runner::new(scheduler, config).run(test);
}

fn is_exploring() -> bool {
    shuttle::current::try_get_current_task().is_some()
}

/// Either the real primitive or shuttle's. Shuttle's locks and atomics are large, so they are
/// boxed: tests measure the memory of a broker built with these types.
enum Either<R, S> {
    Real(R),
    Shuttled(S),
}

impl<R, S> Either<R, S> {
    fn new(real: impl FnOnce() -> R, shuttled: impl FnOnce() -> S) -> Either<R, S> {
        match is_exploring() {
            true => Either::Shuttled(shuttled()),
            false => Either::Real(real()),
        }
    }
}

/// Calls the same method on either variant.
macro_rules! either {
    ($either: expr, $it: ident => $call: expr) => {
        match $either {
            Either::Real($it) => $call,
            Either::Shuttled($it) => $call,
        }
    };
}

pub struct Mutex<T>(Either<parking_lot::Mutex<T>, Box<shuttled::Mutex<T>>>);

pub struct MutexGuard<'a, T> {
    mutex: &'a Mutex<T>,
    held: Held<'a, T>,
}

/// Shuttle's guard is taken out of the `Option` while waiting on a condition variable.
type Held<'a, T> = Either<parking_lot::MutexGuard<'a, T>, Option<shuttled::MutexGuard<'a, T>>>;

impl<T> Mutex<T> {
    pub fn new(value: T) -> Mutex<T> {
        let mut value = Some(value);
        let mut take = || value.take().expect("the value is taken once");
        Mutex(match is_exploring() {
            true => Either::Shuttled(Box::new(shuttled::Mutex::new(take()))),
            false => Either::Real(parking_lot::Mutex::new(take())),
        })
    }

    /// Ignores poisoning, like parking_lot.
    pub fn lock(&self) -> MutexGuard<'_, T> {
        self.held(match &self.0 {
            Either::Real(mutex) => Either::Real(mutex.lock()),
            Either::Shuttled(mutex) => {
                let guard = mutex.lock();
                Either::Shuttled(Some(guard.unwrap_or_else(|poison| poison.into_inner())))
            }
        })
    }

    pub fn try_lock(&self) -> Option<MutexGuard<'_, T>> {
        Some(self.held(match &self.0 {
            Either::Real(mutex) => Either::Real(mutex.try_lock()?),
            Either::Shuttled(mutex) => Either::Shuttled(Some(mutex.try_lock().ok()?)),
        }))
    }

    /// Under shuttle, this never times out.
    pub fn try_lock_for(&self, wait: Duration) -> Option<MutexGuard<'_, T>> {
        match &self.0 {
            Either::Real(mutex) => Some(self.held(Either::Real(mutex.try_lock_for(wait)?))),
            Either::Shuttled(_) => Some(self.lock()),
        }
    }

    fn held<'a>(&'a self, held: Held<'a, T>) -> MutexGuard<'a, T> {
        MutexGuard { mutex: self, held }
    }

    pub fn get_mut(&mut self) -> &mut T {
        match &mut self.0 {
            Either::Real(mutex) => mutex.get_mut(),
            Either::Shuttled(mutex) => mutex.get_mut().unwrap_or_else(|poison| poison.into_inner()),
        }
    }
}

impl<T: Default> Default for Mutex<T> {
    fn default() -> Mutex<T> {
        Mutex::new(T::default())
    }
}

impl<T: Debug> Debug for Mutex<T> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str("Mutex")
    }
}

impl<T> MutexGuard<'_, T> {
    /// Releases the lock while `f` runs.
    pub fn unlocked<U>(guard: &mut Self, f: impl FnOnce() -> U) -> U {
        match &mut guard.held {
            Either::Real(held) => parking_lot::MutexGuard::unlocked(held, f),
            Either::Shuttled(held) => {
                drop(held.take());
                let result = f();
                guard.held = guard.mutex.lock().held;
                result
            }
        }
    }
}

impl<T> Deref for MutexGuard<'_, T> {
    type Target = T;
    fn deref(&self) -> &T {
        match &self.held {
            Either::Real(guard) => guard,
            Either::Shuttled(guard) => guard.as_ref().expect("held"),
        }
    }
}

impl<T> DerefMut for MutexGuard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        match &mut self.held {
            Either::Real(guard) => guard,
            Either::Shuttled(guard) => guard.as_mut().expect("held"),
        }
    }
}

impl<T: Display> Display for MutexGuard<'_, T> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        Display::fmt(&**self, f)
    }
}

pub struct Condvar(Either<parking_lot::Condvar, shuttled::Condvar>);

impl Condvar {
    pub fn new() -> Condvar {
        Condvar(Either::new(
            parking_lot::Condvar::new,
            shuttled::Condvar::new,
        ))
    }

    pub fn notify_one(&self) {
        match &self.0 {
            Either::Real(condvar) => {
                condvar.notify_one();
            }
            Either::Shuttled(condvar) => condvar.notify_one(),
        }
    }

    pub fn notify_all(&self) {
        match &self.0 {
            Either::Real(condvar) => {
                condvar.notify_all();
            }
            Either::Shuttled(condvar) => condvar.notify_all(),
        }
    }

    /// Under shuttle, this never times out. A thread that is not notified waits forever, which
    /// shuttle reports as a deadlock.
    pub fn wait_until<T>(&self, guard: &mut MutexGuard<'_, T>, until: Instant) -> TimedOut {
        match (&self.0, &mut guard.held) {
            (Either::Real(condvar), Either::Real(guard)) => {
                TimedOut(condvar.wait_until(guard, until).timed_out())
            }
            (Either::Shuttled(condvar), Either::Shuttled(guard)) => {
                let held = condvar.wait(guard.take().expect("held"));
                *guard = Some(held.unwrap_or_else(|poison| poison.into_inner()));
                TimedOut(false)
            }
            _ => panic!("a lock and its condition variable must both be real or both be shuttle's"),
        }
    }
}

impl Condvar {
    pub fn wait_for<T>(&self, guard: &mut MutexGuard<'_, T>, wait: Duration) -> TimedOut {
        self.wait_until(guard, Instant::now() + wait)
    }
}

impl Default for Condvar {
    fn default() -> Condvar {
        Condvar::new()
    }
}

impl Debug for Condvar {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str("Condvar")
    }
}

pub struct TimedOut(bool);

impl TimedOut {
    pub fn timed_out(&self) -> bool {
        self.0
    }
}

macro_rules! atomic {
    ($name: ident, $value: ty) => {
        pub struct $name(Either<std::sync::atomic::$name, Box<shuttled::atomic::$name>>);

        impl Default for $name {
            fn default() -> $name {
                $name::new(<$value>::default())
            }
        }

        impl $name {
            pub fn new(value: $value) -> $name {
                let real = || std::sync::atomic::$name::new(value);
                let shuttled = || Box::new(shuttled::atomic::$name::new(value));
                $name(Either::new(real, shuttled))
            }

            pub fn load(&self, order: Ordering) -> $value {
                either!(&self.0, atomic => atomic.load(order))
            }

            pub fn store(&self, value: $value, order: Ordering) {
                either!(&self.0, atomic => atomic.store(value, order));
            }

            pub fn swap(&self, value: $value, order: Ordering) -> $value {
                either!(&self.0, atomic => atomic.swap(value, order))
            }

            pub fn get_mut(&mut self) -> &mut $value {
                either!(&mut self.0, atomic => atomic.get_mut())
            }

            pub fn compare_exchange(
                &self,
                current: $value,
                new: $value,
                success: Ordering,
                failure: Ordering,
            ) -> Result<$value, $value> {
                either!(&self.0, atomic => atomic.compare_exchange(current, new, success, failure))
            }

            pub fn try_update(
                &self,
                set: Ordering,
                fetch: Ordering,
                f: impl FnMut($value) -> Option<$value>,
            ) -> Result<$value, $value> {
                either!(&self.0, atomic => atomic.try_update(set, fetch, f))
            }
        }

        impl Debug for $name {
            fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
                either!(&self.0, atomic => Debug::fmt(atomic, f))
            }
        }
    };
    ($name: ident, $value: ty, number) => {
        atomic!($name, $value);

        impl $name {
            pub fn fetch_add(&self, value: $value, order: Ordering) -> $value {
                either!(&self.0, atomic => atomic.fetch_add(value, order))
            }

            pub fn fetch_sub(&self, value: $value, order: Ordering) -> $value {
                either!(&self.0, atomic => atomic.fetch_sub(value, order))
            }
        }
    };
}

atomic!(AtomicBool, bool);
atomic!(AtomicU8, u8, number);
atomic!(AtomicU32, u32, number);
atomic!(AtomicU64, u64, number);
atomic!(AtomicUsize, usize, number);
atomic!(AtomicI64, i64, number);
