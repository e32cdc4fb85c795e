//! The requests of one connection that have started and are not answered yet, in request order.
//!
//! Every request has a number, by which its waiter, its deadline and the coalescer refer to it. No
//! step therefore visits a request that has nothing to do, however many are in flight.

use std::collections::{BTreeSet, VecDeque};
use std::time::Instant;

use ottla_replica::purgatory::ConnectionSignal;

use crate::api::Api;
use crate::request::reply::{Answer, CloseReason, Parked, Reply};
use crate::request::request_id::RequestId;
use crate::security::quotas::Meter;

pub(super) struct InFlight {
    pub(super) id: RequestId,
    pub(super) api: Option<&'static Api>,
    pub(super) started: Instant,
    pub(super) weight: usize,
    pub(super) meter: Option<Box<Meter>>,
    pub(super) answer: Pending,
}

pub(super) enum Pending {
    Ready(Answer),
    Parked {
        parked: Box<dyn Parked<Answer>>,
        /// The deadline under which the queue lists the request.
        deadline: Option<Instant>,
    },
    /// A Produce request that will be appended together with the requests that follow it.
    Coalesced,
    /// A request that gets no response, such as Produce with acks=0.
    Silent,
}

impl Pending {
    pub(super) fn of(reply: Reply<Answer>) -> Result<Pending, CloseReason> {
        match reply {
            Reply::Now(Answer::Close(reason)) | Reply::Close(reason) => Err(reason),
            Reply::Now(answer) => Ok(Pending::Ready(answer)),
            Reply::Parked(parked) => Ok(Pending::Parked {
                parked,
                deadline: None,
            }),
            Reply::NoReply => Ok(Pending::Silent),
        }
    }

    fn is_settled(&self) -> bool {
        matches!(self, Pending::Ready(_) | Pending::Silent)
    }
}

#[derive(Default)]
pub(super) struct InFlightQueue {
    requests: VecDeque<InFlight>,
    /// The number of the request at the front.
    first: u64,
    weight: usize,
    /// The requests that wait for their reply from the coalescer.
    coalesced: VecDeque<u64>,
    deadlines: BTreeSet<(Instant, u64)>,
    /// The requests to check at the next wake-up.
    to_check: Vec<u64>,
}

impl InFlightQueue {
    pub(super) fn len(&self) -> usize {
        self.requests.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    pub(super) fn weight(&self) -> usize {
        self.weight
    }

    /// Whether the last request keeps later ones from starting; see [`Parked::holds_back`].
    pub(super) fn holds_back(&self) -> bool {
        let last = self.requests.back().map(|request| &request.answer);
        matches!(last, Some(Pending::Parked { parked, .. }) if parked.holds_back())
    }

    /// Returns the earliest deadline of a parked request.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.deadlines.first().map(|(at, _)| *at)
    }

    pub(super) fn push(&mut self, request: InFlight) {
        let number = self.first + self.requests.len() as u64;
        if matches!(request.answer, Pending::Coalesced) {
            self.coalesced.push_back(number);
        }
        self.weight += request.weight;
        self.requests.push_back(request);
        self.watch(number);
    }

    /// Gives `reply` to the oldest request that waits for the coalescer.
    pub(super) fn settle_coalesced(&mut self, reply: Reply<Answer>) {
        let Some(number) = self.coalesced.pop_front() else {
            return;
        };
        if let Some(request) = find(&mut self.requests, self.first, number) {
            let close = |reason| Pending::Ready(Answer::Close(reason));
            request.answer = Pending::of(reply).unwrap_or_else(close);
            self.watch(number);
        }
    }

    /// Makes the waiter and the deadline of a parked request refer to its number. A request may
    /// replace both whenever it is resumed.
    fn watch(&mut self, number: u64) {
        let request = find(&mut self.requests, self.first, number);
        let Some(Pending::Parked { parked, deadline }) = request.map(|it| &mut it.answer) else {
            return;
        };
        if parked.waiter().bind(number) {
            self.to_check.push(number);
        }
        let next = parked.deadline();
        if next != *deadline {
            if let Some(at) = std::mem::replace(deadline, next) {
                self.deadlines.remove(&(at, number));
            }
            self.deadlines.extend(next.map(|at| (at, number)));
        }
    }

    /// Resumes, in request order, the parked requests whose waiter has fired or whose deadline has
    /// passed.
    pub(super) fn resume(&mut self, signal: &ConnectionSignal, now: Instant) {
        if !signal.take() && self.deadline().is_none_or(|at| at > now) {
            return;
        }
        signal.take_fired(&mut self.to_check);
        let over = self.deadlines.iter().take_while(|(at, _)| *at <= now);
        self.to_check.extend(over.map(|(_, number)| *number));
        self.to_check.sort_unstable();
        self.to_check.dedup();
        // A request that is added meanwhile waits for the next wake-up.
        let count = self.to_check.len();
        for at in 0..count {
            self.resume_one(self.to_check[at], now);
        }
        self.to_check.drain(..count);
    }

    fn resume_one(&mut self, number: u64, now: Instant) {
        let Some(request) = find(&mut self.requests, self.first, number) else {
            return;
        };
        let Pending::Parked { parked, deadline } = &mut request.answer else {
            return;
        };
        if deadline.is_none_or(|at| at > now) && !parked.waiter().fired() {
            return;
        }
        let _entered = request.id.enter();
        let Some(answer) = parked.resume(now) else {
            self.watch(number);
            return;
        };
        if let Some(at) = *deadline {
            self.deadlines.remove(&(at, number));
        }
        request.started = parked.started_at().unwrap_or(request.started);
        request.answer = Pending::Ready(answer);
    }

    /// Removes the oldest request if its response is complete.
    pub(super) fn pop_settled(&mut self) -> Option<InFlight> {
        let request = self.requests.pop_front_if(|it| it.answer.is_settled())?;
        self.first += 1;
        self.weight -= request.weight;
        Some(request)
    }

    /// Frees the memory for more than `count` requests, as far as it is unused.
    pub(super) fn shrink_to(&mut self, count: usize) {
        self.requests.shrink_to(count);
        self.coalesced.shrink_to(count);
        self.to_check.shrink_to(count);
    }
}

/// Returns the request with `number`, unless it has been answered.
fn find(requests: &mut VecDeque<InFlight>, first: u64, number: u64) -> Option<&mut InFlight> {
    requests.get_mut(usize::try_from(number.checked_sub(first)?).ok()?)
}
