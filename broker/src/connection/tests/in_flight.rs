//! Tests that count how often the queue of requests in flight visits its parked requests.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use ottla_replica::purgatory::Waiter;

use super::*;
use crate::request::reply::{Parked, Reply};

/// A request that completes when it is resumed, and counts every call.
struct Counting {
    waiter: Arc<Waiter>,
    deadline: Instant,
    calls: Arc<AtomicUsize>,
}

impl Parked<Answer> for Counting {
    fn waiter(&self) -> &Arc<Waiter> {
        self.calls.fetch_add(1, Relaxed);
        &self.waiter
    }

    fn deadline(&self) -> Option<Instant> {
        self.calls.fetch_add(1, Relaxed);
        Some(self.deadline)
    }

    fn resume(&mut self, _: Instant) -> Option<Answer> {
        self.calls.fetch_add(1, Relaxed);
        Some(Answer::Bytes(Bytes::new()))
    }
}

fn park(wire: &mut Wire, reply: Reply<Answer>) {
    wire.connection.in_flight.push(InFlight {
        id: wire.world.broker.traces.request(1, 1),
        api: None,
        started: wire.now,
        weight: 1,
        meter: None,
        answer: Pending::of(reply).unwrap(),
    });
}

#[test]
fn a_request_a_wake_up_and_a_deadline_visit_no_other_request() {
    let mut wire = wire("memory");
    let calls = Arc::new(AtomicUsize::new(0));
    let mut waiters = Vec::new();
    for ms in 1..=1_000 {
        let waiter = Waiter::new(&wire.connection.signal);
        waiters.push(Arc::clone(&waiter));
        let counting = Counting {
            waiter,
            deadline: wire.now + Duration::from_millis(ms),
            calls: Arc::clone(&calls),
        };
        park(&mut wire, Reply::Parked(Box::new(counting)));
    }
    calls.store(0, Relaxed);
    wire.send(9, &produce(1, 0, &batch(&["a"])));
    assert_eq!(calls.load(Relaxed), 0);

    waiters[0].fire();
    wire.work();
    assert_eq!(wire.connection.in_flight(), 1_000);
    assert_eq!(calls.swap(0, Relaxed), 2);

    wire.sleep(2);
    assert_eq!(wire.connection.in_flight(), 999);
    assert_eq!(calls.load(Relaxed), 1);
    let next = wire.now + Duration::from_millis(1);
    assert_eq!(wire.connection.next_deadline(), Some(next));
}

#[test]
fn a_waiter_that_fired_before_its_request_was_parked_resumes_it() {
    let mut wire = wire("memory");
    let signal = Arc::clone(&wire.connection.signal);
    let deadline = wire.now + Duration::from_secs(1);
    let fired = move || {
        let waiter = Waiter::new(&signal);
        waiter.fire();
        waiter
    };
    let first = Reply::parked(fired(), deadline, |_| Some(()));
    let answer = |_| Some(Answer::Bytes(Bytes::new()));
    let both = first.then(wire.now, move |(), _| {
        Reply::parked(fired(), deadline, answer)
    });
    park(&mut wire, both);
    wire.work();
    assert_eq!(wire.connection.in_flight(), 1);
    wire.work();
    assert_eq!(wire.connection.in_flight(), 0);
}
