//! The client with which a broker runs a state query over the whole cluster.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_config::memory::Budget;
use ottla_protocol::types::BrokerId;
use ottla_replica::purgatory::{ConnectionSignal, Waiter};
use ottla_replica::task::{Executor, Notifier};
use ottla_state::query::{Reply, Request};
use ottla_state::{Brokers, StateError, TopicLayout};

use super::States;
use crate::cluster::inter_broker::Channel;

/// Sends the queries of a cluster-wide state read. Its calls block, so only a background task may
/// use it.
pub(crate) struct ClusterClient<'a> {
    states: &'a States,
    executor: &'a dyn Executor,
    is_wanted: Box<dyn Fn() -> bool + 'a>,
}

impl<'a> ClusterClient<'a> {
    pub(crate) fn new(states: &'a States, executor: &'a dyn Executor) -> ClusterClient<'a> {
        ClusterClient {
            states,
            executor,
            is_wanted: Box::new(|| true),
        }
    }

    /// The query is cancelled when `is_wanted` returns false.
    pub(crate) fn while_wanted(mut self, is_wanted: impl Fn() -> bool + 'a) -> ClusterClient<'a> {
        self.is_wanted = Box::new(is_wanted);
        self
    }

    /// A query for this broker waits in the same queue as the queries of clients.
    fn call_self(&self, Request { work, wait_ms }: Request) -> Result<Reply, StateError> {
        let jobs = &self.states.jobs;
        let done = Arc::new(Notifier::default());
        let notifier = Arc::clone(&done);
        let signal = ConnectionSignal::new(move || notifier.notify());
        let ticket = jobs.enter(self.states, work, Waiter::new(&signal));
        match ticket.map(|ticket| jobs.look(ticket)) {
            Ok(Reply::Working { ticket, .. }) => {
                let deadline = self.now() + Duration::from_millis(wait_ms.into());
                let has_waited = self.executor.wait(&done, deadline);
                has_waited
                    .then(|| jobs.look(ticket))
                    .ok_or(StateError::GivenUp)
            }
            reply => Ok(reply.unwrap_or_else(Reply::Refused)),
        }
    }
}

impl Brokers for ClusterClient<'_> {
    fn memory_bytes(&self) -> usize {
        self.states.memory().bytes_for(Budget::COMPARISON)
    }

    fn layout(&mut self, topic: Option<&str>) -> Result<Vec<TopicLayout>, StateError> {
        Ok(super::layout(self.states, topic))
    }

    fn call(&mut self, to: BrokerId, request: Request) -> Result<Reply, StateError> {
        if to == self.states.node_id {
            return self.call_self(request);
        }
        let sender = &self.states.inter_broker;
        match sender.call(to, Channel::State, &request.to_wire(), self.executor) {
            Ok(response) => Reply::from_wire(&response),
            Err(error) => Err(StateError::Unreachable(format!("broker {to}: {error}"))),
        }
    }

    fn now(&self) -> Instant {
        self.executor.now()
    }

    fn pause(&mut self, pause: Duration) {
        if !self.executor.sleep(pause) {
            self.is_wanted = Box::new(|| false);
        }
    }

    fn progress(&mut self, _: u64, _: u64) -> bool {
        !self.executor.is_stopping() && (self.is_wanted)()
    }
}
