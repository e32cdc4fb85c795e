//! What a handler knows about the request it answers, and the one way to wait for the controller.
//!
//! The context names the whole `Broker`, so only request handling may import this module. The parts
//! of a broker, such as the coordinators, take the signal and the time as plain arguments.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use ottla_config::ListenerName;
use ottla_controller::{Command, CommandReply};
use ottla_replica::clock::deadline_after_ms;
use ottla_replica::purgatory::{ConnectionSignal, Waiter};
use parking_lot::Mutex;

use crate::broker::Broker;
use crate::errors::TimedOut;
use crate::observe::clients::Client;
use crate::reply::{Parked, Reply};

/// One request's surroundings. Handlers get it beside the capability bundle that their row names.
pub struct RequestContext<'a> {
    pub broker: &'a Arc<Broker>,
    /// Later connections have larger numbers.
    pub connection: u64,
    /// The name of its row.
    pub api: &'static str,
    pub version: i16,
    pub correlation_id: i32,
    /// As the client sent it: any text, at most a frame long. Never a metric label.
    pub client_id: Option<&'a str>,
    pub client: &'a Client,
    pub peer: SocketAddr,
    pub listener: &'a ListenerName,
    pub now: Instant,
    /// To make waiters from.
    pub signal: &'a Arc<ConnectionSignal>,
}

impl RequestContext<'_> {
    /// Hands `command` to the controller and answers with what `translate` makes of its reply.
    /// The reply comes after the change is durable and visible in this broker's metadata.
    pub fn submit<T: Send + 'static>(
        &self,
        command: Command,
        timeout_ms: i32,
        translate: impl FnOnce(Result<CommandReply, TimedOut>) -> T + Send + 'static,
    ) -> Reply<T> {
        self.submit_watched(command, timeout_ms, |_| {}, translate)
    }

    /// `watch` sees the reply even if the client has stopped waiting for it.
    pub(crate) fn submit_watched<T: Send + 'static>(
        &self,
        command: Command,
        timeout_ms: i32,
        watch: impl FnOnce(&CommandReply) + Send + 'static,
        translate: impl FnOnce(Result<CommandReply, TimedOut>) -> T + Send + 'static,
    ) -> Reply<T> {
        let slot = Arc::new(Slot {
            reply: Mutex::new(None),
            waiter: Waiter::new(self.signal),
        });
        let filled = Arc::clone(&slot);
        self.broker.controller.submit(
            command,
            Box::new(move |reply| {
                watch(&reply);
                *filled.reply.lock() = Some(reply);
                filled.waiter.fire();
            }),
        );
        Reply::Parked(Box::new(AwaitController {
            slot,
            deadline: deadline_after_ms(self.now, timeout_ms),
            translate: Some(translate),
        }))
    }
}

struct Slot {
    reply: Mutex<Option<CommandReply>>,
    waiter: Arc<Waiter>,
}

struct AwaitController<F> {
    slot: Arc<Slot>,
    deadline: Instant,
    translate: Option<F>,
}

impl<T, F> Parked<T> for AwaitController<F>
where
    F: FnOnce(Result<CommandReply, TimedOut>) -> T + Send,
{
    fn waiter(&self) -> &Arc<Waiter> {
        &self.slot.waiter
    }

    fn deadline(&self) -> Option<Instant> {
        Some(self.deadline)
    }

    fn resume(&mut self, now: Instant) -> Option<T> {
        self.slot.waiter.rearm();
        let outcome = match self.slot.reply.lock().take() {
            Some(reply) => Ok(reply),
            None if now >= self.deadline => Err(TimedOut),
            None => return None,
        };
        let translate = self.translate.take()?;
        Some(translate(outcome))
    }
}
