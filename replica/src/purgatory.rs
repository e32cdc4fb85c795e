//! Delayed requests without threads. A request that cannot be answered yet is parked on its
//! connection, and the code that fulfils its condition fires its waiter.
//!
//! There are three layers, none of which knows about sockets: [`ConnectionSignal`] (one per
//! connection, signals pending work), [`Waiter`] (one per parked request) and [`Watches`] (the
//! requests waiting on one partition). Firing only sets flags; the connection resumes the request
//! on its own thread. A watch is credited with the bytes that became readable and fires when its
//! request's total reaches the requested minimum, so an append wakes only the requests that it
//! completes. A fetch session stays registered between its requests, through its [`ReadyList`].
//!
//! Invariant: code that re-checks a condition calls [`Waiter::rearm`] first, so that no event
//! during the check is lost.

mod held;
mod ready_list;
mod resumed;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ottla_storage::lazy::{Empty, Lazy};

use crate::sync::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize};
use ready_list::Change;

pub(crate) use held::{HeldWakeUps, wake_fetches};
pub use ready_list::{Ready, ReadyList};
pub(crate) use resumed::Raised;

/// The polling interval for a woken request that must keep waiting. If a partition's lock was
/// unavailable because of a stalled disk, the request is not registered there and would never be
/// woken.
pub const LOOK_AGAIN: Duration = Duration::from_millis(500);

/// Signals the owner of a connection (a tokio task, or the simulator's scheduler) to call `process`
/// again.
pub struct ConnectionSignal {
    raised: AtomicBool,
    /// The numbers of the requests whose waiters have fired; see [`Waiter::bind`].
    fired: parking_lot::Mutex<Vec<u64>>,
    wake: Box<dyn Fn() + Send + Sync>,
    resume: Option<Box<dyn Fn() + Send + Sync>>,
}

impl ConnectionSignal {
    /// Creates a signal. `wake` is called when the signal goes from clear to raised, and must not
    /// block.
    pub fn new(wake: impl Fn() + Send + Sync + 'static) -> Arc<ConnectionSignal> {
        Arc::new(ConnectionSignal {
            raised: AtomicBool::new(false),
            fired: parking_lot::Mutex::default(),
            wake: Box::new(wake),
            resume: None,
        })
    }

    /// Like `new`, for an owner that can also run on the raising thread. An idle thread that holds
    /// no lock may call `resume` instead of `wake`.
    pub fn resumable(
        wake: impl Fn() + Send + Sync + 'static,
        resume: impl Fn() + Send + Sync + 'static,
    ) -> Arc<ConnectionSignal> {
        Arc::new(ConnectionSignal {
            raised: AtomicBool::new(false),
            fired: parking_lot::Mutex::default(),
            wake: Box::new(wake),
            resume: Some(Box::new(resume)),
        })
    }

    /// Wakes the owner unless a wake-up is already on its way.
    pub fn raise(&self) {
        if !self.raised.swap(true, Ordering::AcqRel) {
            (self.wake)();
        }
    }

    /// Clears the signal, and returns whether it was raised.
    pub fn take(&self) -> bool {
        self.raised.swap(false, Ordering::AcqRel)
    }

    /// Moves the numbers of the requests whose waiters have fired to `into`. Call it after
    /// [`ConnectionSignal::take`].
    pub fn take_fired(&self, into: &mut Vec<u64>) {
        into.append(&mut self.fired.lock());
    }
}

impl std::fmt::Debug for ConnectionSignal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ConnectionSignal")
            .field("raised", &self.raised)
            .finish_non_exhaustive()
    }
}

/// The request number of a waiter that no connection has bound.
const UNBOUND: u64 = u64::MAX;

/// The notifier of one parked request.
#[derive(Debug)]
pub struct Waiter {
    fired: AtomicBool,
    request: AtomicU64,
    signal: Arc<ConnectionSignal>,
}

impl Waiter {
    pub fn new(signal: &Arc<ConnectionSignal>) -> Arc<Waiter> {
        Arc::new(Waiter {
            fired: AtomicBool::new(false),
            request: AtomicU64::new(UNBOUND),
            signal: Arc::clone(signal),
        })
    }

    /// Marks the request for a re-check and signals its connection. Callable from any thread.
    pub fn fire(&self) {
        if !self.fired.swap(true, Ordering::SeqCst) {
            let request = self.request.load(Ordering::SeqCst);
            if request != UNBOUND {
                self.signal.fired.lock().push(request);
            }
            resumed::raise(&self.signal);
        }
    }

    /// Sets the number that [`ConnectionSignal::take_fired`] reports for this waiter. Returns true
    /// if the waiter has already fired, in which case the number may not be reported.
    pub fn bind(&self, request: u64) -> bool {
        self.request.store(request, Ordering::SeqCst);
        self.fired.load(Ordering::SeqCst)
    }

    pub fn fired(&self) -> bool {
        self.fired.load(Ordering::Acquire)
    }

    /// Clears the flag; to be called before the condition is checked again.
    pub fn rearm(&self) {
        self.fired.store(false, Ordering::Release);
    }
}

/// A fetch that waits for bytes on any number of partitions.
#[derive(Debug)]
pub struct FetchWait {
    waiter: Arc<Waiter>,
    missing_bytes: AtomicI64,
}

impl FetchWait {
    pub fn new(waiter: Arc<Waiter>, missing_bytes: i64) -> Arc<FetchWait> {
        Arc::new(FetchWait {
            waiter,
            missing_bytes: AtomicI64::new(missing_bytes),
        })
    }

    pub fn waiter(&self) -> &Arc<Waiter> {
        &self.waiter
    }

    /// Sets the number of bytes still missing, after the partitions were read again.
    pub fn expect(&self, missing_bytes: i64) {
        self.missing_bytes.store(missing_bytes, Ordering::Release);
    }

    /// Adds the request to `fire` if it may be complete after this change.
    fn note(&self, change: Change, fire: &mut Vec<Arc<Waiter>>) {
        let fires = match change {
            Change::Quiet => false,
            Change::Bytes(bytes) => self.missing_bytes.fetch_sub(bytes, Ordering::AcqRel) <= bytes,
            Change::Urgent => true,
        };
        if fires {
            fire.push(Arc::clone(&self.waiter));
        }
    }
}

/// A delayed produce, which waits until all its partitions have committed their batches. The count
/// includes one for the request itself, so that it cannot fire before the last partition is added.
#[derive(Debug)]
pub struct ProduceWait {
    waiter: Arc<Waiter>,
    remaining: AtomicUsize,
}

impl ProduceWait {
    pub fn new(waiter: Arc<Waiter>) -> Arc<ProduceWait> {
        Arc::new(ProduceWait {
            waiter,
            remaining: AtomicUsize::new(1),
        })
    }

    /// Adds a partition to wait for.
    pub fn add_one(&self) {
        self.remaining.fetch_add(1, Ordering::AcqRel);
    }

    pub fn waiter(&self) -> &Arc<Waiter> {
        &self.waiter
    }

    /// Whether all partitions have completed.
    pub fn is_complete(&self) -> bool {
        self.remaining.load(Ordering::Acquire) == 0
    }

    /// Completes one partition, successfully or not. The last one fires the request.
    pub fn complete_one(&self) {
        if self.remaining.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.waiter.fire();
        }
    }
}

/// Creates a request's [`ProduceWait`] when the first partition needs it. Most requests in the
/// durability classes that do not wait never allocate one.
pub struct LazyWait<'a> {
    signal: &'a Arc<ConnectionSignal>,
    /// The request's waiter, created on demand.
    waiter: Option<Arc<Waiter>>,
    wait: Option<Arc<ProduceWait>>,
    leader_only: bool,
}

impl<'a> LazyWait<'a> {
    pub fn new(signal: &'a Arc<ConnectionSignal>) -> LazyWait<'a> {
        LazyWait {
            signal,
            waiter: None,
            wait: None,
            leader_only: false,
        }
    }

    /// Sets whether the producer needs only the leader's acknowledgement (`acks=1`).
    pub fn for_leader_only(self, leader_only: bool) -> LazyWait<'a> {
        LazyWait {
            leader_only,
            ..self
        }
    }

    /// Whether all in-sync replicas must have the records (`acks=all`).
    pub fn is_for_all(&self) -> bool {
        !self.leader_only
    }

    /// Creates a wait that fires a request's existing waiter.
    pub fn on(waiter: &'a Arc<Waiter>) -> LazyWait<'a> {
        LazyWait {
            waiter: Some(Arc::clone(waiter)),
            ..LazyWait::new(&waiter.signal)
        }
    }

    /// Returns the request's waiter, creating it if necessary.
    pub fn waiter(&mut self) -> &Arc<Waiter> {
        self.waiter.get_or_insert_with(|| Waiter::new(self.signal))
    }

    /// Adds a partition to the wait and returns it.
    pub fn add_one(&mut self) -> Arc<ProduceWait> {
        let waiter = self.waiter.get_or_insert_with(|| Waiter::new(self.signal));
        let wait = self
            .wait
            .get_or_insert_with(|| ProduceWait::new(Arc::clone(waiter)));
        wait.add_one();
        Arc::clone(wait)
    }

    /// Marks all partitions as added. Returns `None` if none of them has to wait.
    pub fn finish(self) -> Option<Arc<ProduceWait>> {
        let wait = self.wait?;
        wait.complete_one();
        Some(wait)
    }
}

/// Identifies a watch registered on a partition. It is used once, to remove the watch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WatchKey(usize);

/// The delayed fetches and fetch sessions of one partition, guarded by one of its locks.
/// Registering and removing a fetch are O(1), and nothing is allocated before the first reader.
#[derive(Debug, Default)]
pub struct Watches(Lazy<Registered>);

#[derive(Debug, Default)]
struct Registered {
    slots: Vec<Option<Arc<FetchWait>>>,
    free: Vec<usize>,
    /// The fetch sessions that include the partition, each with its slot number for it.
    sessions: Vec<(Arc<ReadyList>, u32)>,
}

impl Empty for Registered {
    const EMPTY: &'static Self = &Registered {
        slots: Vec::new(),
        free: Vec::new(),
        sessions: Vec::new(),
    };
}

impl Watches {
    pub fn register(&mut self, wait: Arc<FetchWait>) -> WatchKey {
        match self.0.free.pop() {
            Some(slot) => {
                debug_assert!(
                    self.0.slots[slot].is_none(),
                    "a free slot must not hold a watch"
                );
                self.0.slots[slot] = Some(wait);
                WatchKey(slot)
            }
            None => {
                self.0.slots.push(Some(wait));
                WatchKey(self.0.slots.len() - 1)
            }
        }
    }

    pub fn remove(&mut self, key: WatchKey) {
        if self
            .0
            .slots
            .get_mut(key.0)
            .is_some_and(|slot| slot.take().is_some())
        {
            self.0.free.push(key.0);
        }
        if self.0.free.len() == self.0.slots.len() {
            self.0.slots = Vec::new();
            self.0.free = Vec::new();
        }
    }

    /// Registers a fetch session, unless it is already registered under this slot number.
    pub fn add_session(&mut self, list: &Arc<ReadyList>, slot: u32) {
        if self.position_of(list, slot).is_none() {
            // Most partitions have one or two sessions.
            self.0.sessions.reserve_exact(1);
            self.0.sessions.push((Arc::clone(list), slot));
        }
    }

    pub fn remove_session(&mut self, list: &Arc<ReadyList>, slot: u32) {
        if let Some(at) = self.position_of(list, slot) {
            self.0.sessions.swap_remove(at);
            self.0.sessions.shrink_to_fit();
        }
    }

    fn position_of(&self, list: &Arc<ReadyList>, slot: u32) -> Option<usize> {
        self.0
            .sessions
            .iter()
            .position(|(known, its_slot)| *its_slot == slot && Arc::ptr_eq(known, list))
    }

    /// Credits `bytes` to every watch; those that now have enough are pushed to `fire`, to be
    /// fired by the caller outside the lock.
    pub fn credit(&mut self, bytes: u64, fire: &mut Vec<Arc<Waiter>>) {
        let bytes = i64::try_from(bytes).unwrap_or(i64::MAX);
        self.note(Change::Bytes(bytes), fire);
    }

    /// Adds every watch to `fire`, because the leadership, log start offset or availability
    /// changed.
    pub fn fire_all(&mut self, fire: &mut Vec<Arc<Waiter>>) {
        self.note(Change::Urgent, fire);
    }

    /// Puts the partition on the ready list of every session, and wakes no fetch.
    pub fn mark_sessions(&mut self) {
        self.note(Change::Quiet, &mut Vec::new());
    }

    #[inline]
    fn note(&mut self, change: Change, fire: &mut Vec<Arc<Waiter>>) {
        let Some(registered) = self.0.allocated() else {
            return;
        };
        for wait in registered.slots.iter().flatten() {
            wait.note(change, fire);
        }
        registered
            .sessions
            .retain(|(list, slot)| list.note(*slot, change, fire));
    }

    pub fn is_empty(&self) -> bool {
        self.0.slots.len() == self.0.free.len() && self.0.sessions.is_empty()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn signal() -> (Arc<ConnectionSignal>, Arc<AtomicUsize>) {
        let wakes = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&wakes);
        let signal = ConnectionSignal::new(move || {
            counted.fetch_add(1, Ordering::Relaxed);
        });
        (signal, wakes)
    }

    #[test]
    fn many_waiters_of_one_connection_cause_one_wake_up_until_it_is_taken() {
        let (signal, wakes) = signal();
        let a = Waiter::new(&signal);
        let b = Waiter::new(&signal);
        a.fire();
        a.fire();
        b.fire();
        assert_eq!(wakes.load(Ordering::Relaxed), 1);
        assert!(signal.take() && !signal.take());
        a.rearm();
        a.fire();
        assert_eq!(wakes.load(Ordering::Relaxed), 2);
        assert!(b.fired());
    }

    #[test]
    fn a_watch_fires_only_when_the_bytes_it_asked_for_are_there() {
        let (signal, _) = signal();
        let wait = FetchWait::new(Waiter::new(&signal), 100);
        let mut a = Watches::default();
        let mut b = Watches::default();
        let key = a.register(Arc::clone(&wait));
        b.register(Arc::clone(&wait));
        let mut fire = Vec::new();
        a.credit(60, &mut fire);
        assert!(fire.is_empty());
        b.credit(40, &mut fire);
        assert_eq!(fire.len(), 1, "the sum over both partitions counts");
        a.remove(key);
        fire.clear();
        a.credit(1000, &mut fire);
        assert!(fire.is_empty() && a.is_empty());
    }

    #[test]
    fn a_produce_over_three_partitions_fires_once_at_the_last() {
        let (signal, wakes) = signal();
        let wait = ProduceWait::new(Waiter::new(&signal));
        for _ in 0..3 {
            wait.add_one();
            wait.complete_one();
        }
        assert!(!wait.waiter().fired(), "the request itself is not through");
        wait.complete_one();
        assert!(wait.waiter().fired());
        assert_eq!(wakes.load(Ordering::Relaxed), 1);
    }

    #[test]
    fn a_change_without_readers_allocates_nothing() {
        let mut watches = Watches::default();
        watches.credit(1, &mut Vec::new());
        watches.fire_all(&mut Vec::new());
        watches.mark_sessions();
        assert!(watches.is_empty() && !watches.0.is_allocated());
    }

    #[test]
    fn removed_slots_are_reused() {
        let (signal, _) = signal();
        let mut watches = Watches::default();
        let wait = FetchWait::new(Waiter::new(&signal), 1);
        let a = watches.register(Arc::clone(&wait));
        let b = watches.register(Arc::clone(&wait));
        watches.remove(a);
        watches.remove(a);
        let c = watches.register(wait);
        assert_eq!(c, a);
        watches.remove(b);
        watches.remove(c);
        assert!(watches.is_empty() && watches.0.slots.capacity() == 0);
    }
}
