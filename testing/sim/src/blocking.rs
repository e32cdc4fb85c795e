//! Runs blocking code, such as the client and the services that copy a log, deterministically.
//!
//! Each simulated thread is a real thread, but only one runs at a time, and only while the
//! simulator's own thread waits for it. It runs until it waits through `ottla_platform`. The seed
//! decides the order, so two runs of a seed are identical.

mod sockets;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Weak};
use std::task::{Wake, Waker};
use std::time::{Duration, Instant};
use std::{io, panic, thread};

use ottla_platform::{Entered, SimulatedSocket, SimulatedThread};
use ottla_replica::clock::Clock as _;
use parking_lot::{Condvar, Mutex};
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{Rng as _, SeedableRng as _};

use crate::clock::SimClock;
pub(crate) use sockets::{Endpoint, Routes, Sockets};

/// A thread that runs for this long in real time waits for something that is not simulated.
const TURN_MAX: Duration = Duration::from_secs(300);

/// The payload with which the threads of a killed process unwind.
struct Killed;

/// Owns all simulated threads, and ends them when it is dropped.
#[derive(Default)]
pub(crate) struct Scheduler(Arc<Shared>);

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    /// It is notified when a thread ends its turn.
    turn_ended: Condvar,
    sockets: Sockets,
}

#[derive(Default)]
struct State {
    threads: BTreeMap<u64, Arc<Thread>>,
    next_id: u64,
    running: Option<u64>,
    /// The first thread that panicked.
    panicked: Option<String>,
}

/// A process with blocking threads. Dropping it kills them.
pub(crate) struct Process {
    /// The simulator's own thread, while it acts for this process.
    main: Arc<Thread>,
}

struct ProcessState {
    /// The machine's name, from which the process's connections come.
    host: String,
    clock: Arc<SimClock>,
    rng: Mutex<StdRng>,
    is_frozen: AtomicBool,
    is_killed: AtomicBool,
}

struct Thread {
    /// It is `None` for the simulator's own thread, while that acts for a process.
    id: Option<u64>,
    name: String,
    process: Arc<ProcessState>,
    shared: Weak<Shared>,
    is_woken: Arc<Woken>,
    deadline: Mutex<Option<Instant>>,
    turn_began: Condvar,
}

struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, SeqCst);
    }
}

impl Scheduler {
    pub(crate) fn process(&self, host: &str, clock: &Arc<SimClock>, seed: u64) -> Process {
        let state = Arc::new(ProcessState {
            host: host.to_owned(),
            clock: Arc::clone(clock),
            rng: Mutex::new(StdRng::seed_from_u64(seed)),
            is_frozen: AtomicBool::new(false),
            is_killed: AtomicBool::new(false),
        });
        let main = Thread::new(None, "main", &state, Arc::downgrade(&self.0));
        Process { main }
    }

    /// Returns the names of the threads that have not ended, each followed by its host.
    pub(crate) fn thread_names(&self) -> Vec<String> {
        let state = self.0.state.lock();
        state.threads.values().map(|it| it.name.clone()).collect()
    }

    pub(crate) fn sockets(&self) -> &Sockets {
        &self.0.sockets
    }

    /// Gives one turn to each thread that can run, and returns whether there was any. Fails with
    /// the name of a thread that has panicked.
    pub(crate) fn run(&self, rng: &mut StdRng) -> Result<bool, String> {
        let mut ready = self.ready();
        ready.shuffle(rng);
        ready.iter().for_each(|thread| self.give_turn(thread));
        match self.0.state.lock().panicked.take() {
            Some(name) => Err(name),
            None => Ok(!ready.is_empty()),
        }
    }

    fn ready(&self) -> Vec<Arc<Thread>> {
        let state = self.0.state.lock();
        let ready = state.threads.values().filter(|thread| thread.is_ready());
        ready.cloned().collect()
    }

    fn give_turn(&self, thread: &Thread) {
        let mut state = self.0.state.lock();
        state.running = thread.id;
        thread.turn_began.notify_one();
        let is_running = |state: &mut State| state.running.is_some();
        let turn_ended = &self.0.turn_ended;
        if turn_ended
            .wait_while_for(&mut state, is_running, TURN_MAX)
            .timed_out()
        {
            let name = &thread.name;
            panic!("the thread {name} waits for a lock, or for something that is not simulated");
        }
    }
}

impl Drop for Scheduler {
    fn drop(&mut self) {
        // After a turn has timed out, no other turn can be given.
        while self.0.state.lock().running.is_none() {
            let threads = Vec::from_iter(self.0.state.lock().threads.values().cloned());
            if threads.is_empty() {
                return;
            }
            for thread in &threads {
                thread.process.is_killed.store(true, SeqCst);
                self.give_turn(thread);
            }
        }
    }
}

impl Process {
    /// Makes the simulator's thread act for this process, so that it can start the process's
    /// threads. It must not wait meanwhile.
    pub(crate) fn enter(&self) -> Entered {
        let main: Arc<Thread> = Arc::clone(&self.main);
        ottla_platform::enter(main)
    }

    /// The threads of a frozen process get no turns.
    pub(crate) fn set_frozen(&self, is_frozen: bool) {
        self.main.process.is_frozen.store(is_frozen, SeqCst);
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.main.process.is_killed.store(true, SeqCst);
    }
}

impl Thread {
    fn new(
        id: Option<u64>,
        name: &str,
        process: &Arc<ProcessState>,
        shared: Weak<Shared>,
    ) -> Arc<Thread> {
        Arc::new(Thread {
            id,
            name: format!("{name} of {}", process.host),
            process: Arc::clone(process),
            shared,
            is_woken: Arc::new(Woken(AtomicBool::new(true))),
            deadline: Mutex::new(None),
            turn_began: Condvar::new(),
        })
    }

    fn shared(&self) -> Arc<Shared> {
        let shared = self.shared.upgrade();
        shared.expect("the scheduler outlives its threads")
    }

    fn is_ready(&self) -> bool {
        let is_due = || self.deadline.lock().is_some_and(|at| at <= self.now());
        self.process.is_killed.load(SeqCst)
            || !self.process.is_frozen.load(SeqCst) && (self.is_woken.0.load(SeqCst) || is_due())
    }

    fn wait_for_turn(&self) {
        let shared = self.shared();
        let mut state = shared.state.lock();
        let is_waiting = |state: &mut State| state.running != self.id;
        self.turn_began.wait_while(&mut state, is_waiting);
        drop(state);
        self.is_woken.0.store(false, SeqCst);
        if self.process.is_killed.load(SeqCst) && !thread::panicking() {
            panic::resume_unwind(Box::new(Killed));
        }
    }

    fn end_turn(&self) {
        let shared = self.shared();
        shared.state.lock().running = None;
        shared.turn_ended.notify_one();
    }
}

impl SimulatedThread for Thread {
    fn now(&self) -> Instant {
        self.process.clock.now()
    }

    fn wall_ms(&self) -> i64 {
        self.process.clock.wall_ms()
    }

    fn fill_random(&self, bytes: &mut [u8]) {
        self.process.rng.lock().fill_bytes(bytes);
    }

    fn park(&self, deadline: Option<Instant>) {
        assert!(self.id.is_some(), "the simulator's thread must not wait");
        *self.deadline.lock() = deadline;
        self.end_turn();
        self.wait_for_turn();
    }

    fn waker(&self) -> Waker {
        Waker::from(Arc::clone(&self.is_woken))
    }

    fn child(&self, name: &str) -> Arc<dyn SimulatedThread> {
        let shared = self.shared();
        let mut state = shared.state.lock();
        let id = state.next_id;
        state.next_id += 1;
        let child = Thread::new(Some(id), name, &self.process, Weak::clone(&self.shared));
        state.threads.insert(id, Arc::clone(&child));
        child
    }

    fn begin(&self) {
        self.wait_for_turn();
    }

    fn end(&self) {
        let shared = self.shared();
        let mut state = shared.state.lock();
        state.threads.retain(|id, _| Some(*id) != self.id);
        if thread::panicking() && !self.process.is_killed.load(SeqCst) {
            state.panicked.get_or_insert_with(|| self.name.clone());
        }
        // A thread that could not be started has no turn to end.
        let has_turn = state.running == self.id;
        drop(state);
        if has_turn {
            self.end_turn();
        }
    }

    fn connect(&self, address: &str, timeout: Duration) -> io::Result<Box<dyn SimulatedSocket>> {
        let shared = self.shared();
        shared.sockets.connect(&self.process.host, address, timeout)
    }
}

#[cfg(test)]
mod tests {
    use ottla_platform::{scope, sleep, spawn};

    use super::*;

    const TICK: Duration = Duration::from_millis(1);

    /// Returns the order in which three threads took their steps.
    fn order(seed: u64) -> Vec<u8> {
        let scheduler = Scheduler::default();
        let clock = Arc::new(SimClock::default());
        let process = scheduler.process("host", &clock, seed);
        let steps = Arc::new(Mutex::new(Vec::new()));
        let taken = Arc::clone(&steps);
        let work = move |number: u8| {
            for _ in 0..10 {
                taken.lock().push(number);
                sleep(TICK);
            }
        };
        let work_on_three = move || {
            let work = &work;
            scope(|scope| (0..3).for_each(|number| drop(scope.spawn(move || work(number)))));
        };
        let entered = process.enter();
        spawn("parent", work_on_three).unwrap();
        drop(entered);
        let mut rng = StdRng::seed_from_u64(seed);
        while scheduler.run(&mut rng).unwrap() {
            clock.advance(TICK);
        }
        std::mem::take(&mut steps.lock())
    }

    #[test]
    fn the_seed_decides_the_order_of_the_threads() {
        assert_eq!(order(1).len(), 30);
        assert_eq!(order(1), order(1));
        assert_ne!(order(1), order(2));
    }

    #[test]
    fn a_killed_process_releases_what_its_threads_hold_and_a_panic_is_reported() {
        let scheduler = Scheduler::default();
        let clock = Arc::new(SimClock::default());
        let mut rng = StdRng::seed_from_u64(0);
        let process = scheduler.process("host", &clock, 0);
        let resource = Arc::new(());
        let held = Arc::clone(&resource);
        let entered = process.enter();
        let hold_forever = move || {
            let _held = held;
            scope(|scope| scope.spawn(|| sleep(Duration::MAX)).join());
        };
        spawn("holder", hold_forever).unwrap();
        spawn("faulty", || panic!("on purpose")).unwrap();
        drop(entered);
        assert_eq!(scheduler.run(&mut rng), Err("faulty of host".to_owned()));
        while scheduler.run(&mut rng).unwrap() {}
        assert_eq!(Arc::strong_count(&resource), 2);
        drop(process);
        while scheduler.run(&mut rng).unwrap() {}
        assert_eq!(Arc::strong_count(&resource), 1);
    }
}
