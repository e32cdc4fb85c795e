//! Sends requests to the share coordinator of a share partition, on this broker or on another, like
//! Kafka's `Persister`. A request is repeated while the coordinator is unavailable or moving.
//!
//! The requests of one kind and group for one broker share an inter-broker request while an earlier
//! one is in flight.

pub(crate) mod wire;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_coordinator::SHARE_STATE_TOPIC;
use ottla_coordinator::share_state::{SharePartitionKey, StateReply, StateRequest};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::types::BrokerId;
use ottla_replica::clock::deadline_after_ms;
use ottla_replica::purgatory::{ConnectionSignal, Waiter};
use parking_lot::Mutex;

use crate::cluster::controller_handle::ControllerHandle;
use crate::cluster::inter_broker::InterBroker;
use crate::coordinators::internal_topics::{coordinator_topic, create};
use crate::coordinators::runtime::commit::poll_commit;
use crate::coordinators::runtime::coordinator_for;
use crate::coordinators::share_state::{Executed, ShareStateRuntime};
use crate::request::reply::{Parked, Reply};
use crate::request::result_slot::ResultSlot;

const RETRY_INTERVAL: Duration = Duration::from_millis(50);
const CREATION_INTERVAL: Duration = Duration::from_secs(1);
/// The most share partitions in one inter-broker request.
const BATCH_MAX: usize = 500;

pub(crate) type StateResult = Result<StateReply, ErrorCode>;

/// The coordinator, the group and the API key that the entries of one inter-broker request share.
type Route = (BrokerId, Arc<str>, i16);
type Queued = (
    (SharePartitionKey, StateRequest),
    Arc<ResultSlot<StateResult>>,
);

pub(crate) struct Persister {
    local: Arc<ShareStateRuntime>,
    inter_broker: Arc<InterBroker>,
    controller: Arc<dyn ControllerHandle>,
    /// The routes that have a request in flight, with the entries that wait behind it.
    queues: Mutex<BTreeMap<Route, Vec<Queued>>>,
    /// When this broker last asked the controller to create the state topic.
    creation_asked_at: Mutex<Option<Instant>>,
}

/// A request in progress. It advances only while it is polled.
pub(crate) struct StateCall {
    key: SharePartitionKey,
    request: StateRequest,
    attempt: Attempt,
}

enum Attempt {
    Due(Instant),
    Local(Executed),
    Remote(Arc<ResultSlot<StateResult>>),
}

impl StateCall {
    pub(crate) fn new(key: SharePartitionKey, request: StateRequest, now: Instant) -> StateCall {
        let attempt = Attempt::Due(now);
        StateCall {
            key,
            request,
            attempt,
        }
    }

    /// Returns the result once it is committed. `waiter` fires when an attempt ends. The caller
    /// must also poll at intervals, which starts the next attempt after a failed one.
    pub(crate) fn poll(
        &mut self,
        persister: &Arc<Persister>,
        waiter: &Arc<Waiter>,
        now: Instant,
    ) -> Option<StateResult> {
        let is_new = matches!(self.attempt, Attempt::Due(at) if at <= now);
        if is_new {
            let attempt = persister.begin(&self.key, &self.request, waiter, now);
            self.attempt = attempt.unwrap_or(Attempt::Due(now + RETRY_INTERVAL));
        }
        let result = match &self.attempt {
            Attempt::Due(_) => return None,
            Attempt::Remote(slot) => slot.take()?,
            Attempt::Local(executed) => {
                let is_committed = if is_new {
                    poll_commit(&executed.partition, executed.commit_condition, || {
                        Arc::clone(waiter)
                    })
                } else {
                    executed.partition.is_committed(executed.commit_condition)
                };
                match is_committed {
                    Ok(false) => return None,
                    Ok(true) => executed.result.clone(),
                    Err(_) => Err(ErrorCode::NOT_COORDINATOR),
                }
            }
        };
        if let Err(
            ErrorCode::NOT_COORDINATOR
            | ErrorCode::COORDINATOR_NOT_AVAILABLE
            | ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
        ) = result
        {
            self.attempt = Attempt::Due(now + RETRY_INTERVAL);
            return None;
        }
        Some(result)
    }
}

impl Persister {
    pub(super) fn new(
        local: Arc<ShareStateRuntime>,
        inter_broker: &Arc<InterBroker>,
        controller: &Arc<dyn ControllerHandle>,
    ) -> Persister {
        Persister {
            local,
            inter_broker: Arc::clone(inter_broker),
            controller: Arc::clone(controller),
            queues: Mutex::default(),
            creation_asked_at: Mutex::default(),
        }
    }

    /// Executes `requests` and replies with their results, in the same order. A request that has no
    /// result within `share.coordinator.write.timeout.ms` fails with COORDINATOR_NOT_AVAILABLE, and
    /// may still take effect. The state topic is created if it does not exist.
    pub(crate) fn call_all(
        self: &Arc<Self>,
        signal: &Arc<ConnectionSignal>,
        now: Instant,
        requests: Vec<(SharePartitionKey, StateRequest)>,
    ) -> Reply<Vec<StateResult>> {
        let timeout_ms = self.local.resources.config.get().share.write_timeout_ms;
        let calls = requests.into_iter();
        let calls = calls.map(|(key, request)| (StateCall::new(key, request, now), None));
        let parked = AllCalls {
            persister: Arc::clone(self),
            waiter: Waiter::new(signal),
            calls: calls.collect(),
            poll_at: now,
            deadline: deadline_after_ms(now, timeout_ms),
        };
        Reply::now_or_parked(parked, now)
    }

    /// Begins an attempt. Returns `None` if there is no coordinator at the moment.
    fn begin(
        self: &Arc<Self>,
        key: &SharePartitionKey,
        request: &StateRequest,
        waiter: &Arc<Waiter>,
        now: Instant,
    ) -> Option<Attempt> {
        if let Ok(executed) = self.local.execute(key, request, now) {
            return Some(Attempt::Local(executed));
        }
        let image = self.local.resources.metadata.image();
        let Some((_, to)) = coordinator_for(&image, SHARE_STATE_TOPIC, &key.to_string()) else {
            let config = self.local.resources.config.get();
            let mut asked_at = self.creation_asked_at.lock();
            if asked_at.is_none_or(|at| at + CREATION_INTERVAL <= now) {
                *asked_at = Some(now);
                drop(asked_at);
                let topic = coordinator_topic(&config, &image, SHARE_STATE_TOPIC);
                let command = create(&config, vec![topic]);
                self.controller.submit(command, Box::new(drop));
            }
            return None;
        };
        if to == BrokerId::NONE || to == self.inter_broker.node_id {
            return None;
        }
        let slot = ResultSlot::new(Arc::clone(waiter));
        let queued = ((key.clone(), request.clone()), Arc::clone(&slot));
        let route = (to, Arc::clone(&key.group), wire::api_key(request));
        let mut queues = self.queues.lock();
        let is_free = !queues.contains_key(&route);
        queues.entry(route.clone()).or_default().push(queued);
        drop(queues);
        if is_free {
            self.send_next(route);
        }
        Some(Attempt::Remote(slot))
    }

    /// Sends the entries that wait on `route`, or marks the route as free if there are none.
    fn send_next(self: &Arc<Self>, route: Route) {
        let mut queues = self.queues.lock();
        let queue = queues.entry(route.clone()).or_default();
        // An entry whose call was dropped must not take effect after later requests.
        queue.retain(|(_, slot)| Arc::strong_count(slot) > 1);
        let count = queue.len().min(BATCH_MAX);
        let (requests, slots): (Vec<_>, Vec<_>) = queue.drain(..count).unzip();
        if requests.is_empty() {
            queues.remove(&route);
            return;
        }
        drop(queues);
        let persister = Arc::downgrade(self);
        wire::send(&self.inter_broker, route.0, &requests, move |results| {
            let mut results = results.into_iter();
            for slot in slots {
                let lost = Err(ErrorCode::COORDINATOR_NOT_AVAILABLE);
                slot.set(results.next().unwrap_or(lost));
            }
            if let Some(persister) = persister.upgrade() {
                persister.send_next(route);
            }
        });
    }
}

struct AllCalls {
    persister: Arc<Persister>,
    waiter: Arc<Waiter>,
    calls: Vec<(StateCall, Option<StateResult>)>,
    poll_at: Instant,
    deadline: Instant,
}

impl Parked<Vec<StateResult>> for AllCalls {
    fn waiter(&self) -> &Arc<Waiter> {
        &self.waiter
    }

    fn deadline(&self) -> Option<Instant> {
        Some(self.poll_at)
    }

    fn resume(&mut self, now: Instant) -> Option<Vec<StateResult>> {
        self.waiter.rearm();
        for (call, result) in self.calls.iter_mut().filter(|(_, it)| it.is_none()) {
            *result = call.poll(&self.persister, &self.waiter, now);
        }
        if now < self.deadline && self.calls.iter().any(|(_, result)| result.is_none()) {
            self.poll_at = self.deadline.min(now + RETRY_INTERVAL);
            return None;
        }
        let results = self.calls.drain(..).map(|(_, result)| result);
        let timed_out = Err(ErrorCode::COORDINATOR_NOT_AVAILABLE);
        Some(
            results
                .map(|it| it.unwrap_or_else(|| timed_out.clone()))
                .collect(),
        )
    }
}
