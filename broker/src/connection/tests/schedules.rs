//! Tests of connections that wait while other threads produce, flush and read from disk, under many
//! thread schedules. Every waiting request must be woken and get the correct response. The clock
//! does not advance, so a lost wake-up is a deadlock, which shuttle reports.
//!
//! The whole core runs: connections, handlers, purgatory, partitions with their locks, the flush
//! queue and the cold read queue. The tests supply only the threads and their notifiers.
//!
//! These tests detect each of the following bugs when it is injected:
//! - rearming a waiter after checking its condition, or marking it after notifying its connection;
//!   marking a signal after waking its owner;
//! - registering a fetch, or raising the bytes it waits for, without checking again for changes;
//! - counting a change after looking up its waiters;
//! - completing a Produce request before its last partition was added;
//! - queueing work after notifying the worker, or signalling a cold read before its result is
//!   stored;
//! - treating the result of a cold read as all the data that is available by then.

use std::sync::atomic::Ordering::SeqCst;

use ottla_replica::sync::AtomicBool;
use ottla_replica::sync::explored::explore_some;
use ottla_replica::task::{Notifier, Task};
use ottla_replica::testing::run_at;
use shuttle::sync::{Condvar, Mutex};
use shuttle::thread;

use super::*;

/// The number of schedules to explore. Each one creates a new broker.
const SCHEDULES: usize = 150;

/// A notifier that wakes one thread.
#[derive(Default)]
struct Wakeup {
    rung: Mutex<bool>,
    changed: Condvar,
}

impl Wakeup {
    fn ring(&self) {
        *self.rung.lock().unwrap() = true;
        self.changed.notify_one();
    }

    fn wait(&self) {
        let mut rung = self.rung.lock().unwrap();
        while !*rung {
            rung = self.changed.wait(rung).unwrap();
        }
        *rung = false;
    }
}

/// A broker worker thread. It runs each time it is notified, until it is stopped.
struct Worker {
    wakeup: Arc<Notifier>,
    stop: Arc<AtomicBool>,
    thread: thread::JoinHandle<()>,
}

impl Worker {
    fn start(wakeup: Arc<Notifier>, mut work: impl FnMut() + Send + 'static) -> Worker {
        let stop = Arc::new(AtomicBool::new(false));
        let (rung, ended) = (Arc::clone(&wakeup), Arc::clone(&stop));
        let thread = thread::spawn(move || {
            while !ended.load(SeqCst) {
                work();
                // In an exploration the deadline never comes.
                rung.wait_until(std::time::Instant::now());
            }
        });
        Worker {
            wakeup,
            stop,
            thread,
        }
    }

    /// Starts one thread for each lane of the flush queue.
    fn flushers(world: &Arc<TestBroker>) -> [Worker; 3] {
        let replicas = &world.replicas;
        let dir = replicas.log_dirs.iter().next().unwrap();
        let tasks: [Box<dyn Task>; 3] = [
            Box::new(replicas.journal_task(dir)),
            Box::new(replicas.large_flush_task(dir)),
            Box::new(replicas.flush_task(0)),
        ];
        tasks.map(|mut task| {
            Worker::start(task.notifier().unwrap(), move || {
                run_at(&mut *task, std::time::Instant::now());
            })
        })
    }

    fn reader(world: &Arc<TestBroker>) -> Worker {
        let reads = Arc::clone(&world.replicas.cold_reads);
        Worker::start(reads.serve(), move || while reads.run_one() {})
    }

    fn end(self) {
        self.stop.store(true, SeqCst);
        self.wakeup.notify();
        self.thread.join().unwrap();
    }
}

/// A client that runs on its own thread.
struct Client {
    wire: Wire,
    wakeup: Arc<Wakeup>,
}

impl Client {
    fn new(world: &Arc<TestBroker>) -> Client {
        let wakeup = Arc::new(Wakeup::default());
        let rung = Arc::clone(&wakeup);
        let signal = ConnectionSignal::new(move || rung.ring());
        let wire = wire_to(world, signal);
        Client { wire, wakeup }
    }

    /// Like a network session, alternates between processing and waiting to be woken.
    fn answer<R: Response>(&mut self, id: i32, version: i16) -> R {
        while self.wire.received.is_empty() {
            self.wakeup.wait();
            self.wire.work();
        }
        self.wire.answer(id, version)
    }

    fn call<R: Request>(&mut self, version: i16, request: &R) -> R::Response
    where
        R::Response: Response,
    {
        let id = self.wire.send(version, request);
        self.answer(id, version)
    }
}

fn world(durability: &str) -> Arc<TestBroker> {
    let world = TestBroker::with_config(&[("ottla.durability", durability)]);
    world.create_topic("t", 2);
    Arc::new(world)
}

/// Builds one request with a batch for each of the two partitions.
fn produce_to_both(batch: &BatchBuilder) -> ProduceRequest {
    let mut request = produce(-1, 0, batch);
    let other = produce(-1, 1, batch);
    request.topic_data[0]
        .partition_data
        .extend(other.topic_data[0].partition_data.iter().cloned());
    request
}

fn produce_twice(world: &Arc<TestBroker>) -> thread::JoinHandle<()> {
    let world = Arc::clone(world);
    thread::spawn(move || {
        let mut client = Client::new(&world);
        for _ in 0..2 {
            let response = client.call(9, &produce_to_both(&batch(&["a"])));
            for answer in &response.responses[0].partition_responses {
                assert_eq!(answer.error_code, 0);
            }
        }
    })
}

/// Fetches both partitions, waiting until all produced records have been returned.
fn consume_all(world: &Arc<TestBroker>) {
    let len = records(&batch(&["a"])).len();
    let mut client = Client::new(world);
    let both = vec![fetch_at(0, 0), fetch_at(1, 0)];
    let all = i32::try_from(4 * len).unwrap();
    let request = fetch(both).with_min_bytes(all).with_max_wait_ms(500);
    let response = client.call(11, &request);
    assert_eq!(
        [found(&response, 0), found(&response, 1)],
        [(0, 2 * len); 2]
    );
}

#[test]
fn a_fetch_gets_all_that_it_waits_for_and_every_produce_its_answer() {
    explore_some(SCHEDULES, || {
        let world = world("commit");
        let flushers = Worker::flushers(&world);
        let producer = produce_twice(&world);
        consume_all(&world);
        producer.join().unwrap();
        flushers.into_iter().for_each(Worker::end);
    });
}

#[test]
fn a_fetch_whose_records_are_on_the_disk_only_is_woken_by_whoever_reads_them() {
    explore_some(SCHEDULES, || {
        let world = world("memory");
        world.disk.set_resident(false);
        let reader = Worker::reader(&world);
        let producer = produce_twice(&world);
        consume_all(&world);
        producer.join().unwrap();
        reader.end();
    });
}

/// Reads both partitions to their end in a fetch session, listing only those that have advanced.
fn consume_in_session(world: &Arc<TestBroker>) {
    let len = records(&batch(&["a"])).len();
    let mut client = Client::new(world);
    let mut request = fetch(vec![fetch_at(0, 0), fetch_at(1, 0)]).with_session_epoch(0);
    let mut offsets = [0i64; 2];
    while offsets != [2, 2] {
        let response: FetchResponse = client.call(11, &request);
        assert_ne!(response.session_id, 0);
        let mut advanced = Vec::new();
        for read in response.responses.iter().flat_map(|it| &it.partitions) {
            assert_eq!(read.error_code, 0);
            let batches = read.records.as_ref().map_or(0, Bytes::len) / len;
            if batches > 0 {
                let offset = &mut offsets[usize::try_from(read.partition_index).unwrap()];
                *offset += i64::try_from(batches).unwrap();
                advanced.push(fetch_at(read.partition_index, *offset));
            }
        }
        request = fetch(advanced)
            .with_session_id(response.session_id)
            .with_session_epoch(request.session_epoch + 1)
            .with_max_wait_ms(500);
    }
}

#[test]
fn a_session_misses_no_append_while_its_partitions_become_idle_and_its_fetch_parks() {
    explore_some(SCHEDULES, || {
        let world = world("memory");
        let producer = produce_twice(&world);
        consume_in_session(&world);
        producer.join().unwrap();
    });
}
