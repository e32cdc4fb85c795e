//! The context that a handler gets with each request, and the method with which it submits a
//! command to the controller and waits for the reply.
//!
//! The context refers to the whole `Broker`, so only request handling may import this module. The
//! components of a broker, such as the coordinators, take the connection's signal and the time as
//! plain arguments.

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
use crate::request::reply::Reply;

/// The context of one request. A handler receives it together with the capability bundle named in
/// its API row.
pub struct RequestContext<'a> {
    pub broker: &'a Arc<Broker>,
    /// The connection id. Later connections have larger ids.
    pub connection: u64,
    /// The API's name in the `APIS` table.
    pub api: &'static str,
    pub version: i16,
    pub correlation_id: i32,
    /// The client id as sent: arbitrary text, up to the size of a frame. Never use it as a metric
    /// label.
    pub client_id: Option<&'a str>,
    pub client: &'a Client,
    pub peer: SocketAddr,
    pub listener: &'a ListenerName,
    pub now: Instant,
    /// The connection's wake-up signal, used to create waiters.
    pub signal: &'a Arc<ConnectionSignal>,
}

impl RequestContext<'_> {
    /// Submits `command` to the controller and builds the response from its reply with `translate`.
    /// The reply arrives after the change is durable and visible in this broker's metadata.
    pub fn submit<T: Send + 'static>(
        &self,
        command: Command,
        timeout_ms: i32,
        translate: impl FnOnce(Result<CommandReply, TimedOut>) -> T + Send + 'static,
    ) -> Reply<T> {
        self.submit_watched(command, timeout_ms, |_| {}, translate)
    }

    /// Like `submit`, but also passes the reply to `watch`, even if the request has already timed
    /// out.
    pub(crate) fn submit_watched<T: Send + 'static>(
        &self,
        command: Command,
        timeout_ms: i32,
        watch: impl FnOnce(&CommandReply) + Send + 'static,
        translate: impl FnOnce(Result<CommandReply, TimedOut>) -> T + Send + 'static,
    ) -> Reply<T> {
        let slot = Arc::new(Mutex::new(None));
        let waiter = Waiter::new(self.signal);
        let filled = Arc::clone(&slot);
        let wakeup = Arc::clone(&waiter);
        let done = move |reply| {
            watch(&reply);
            *filled.lock() = Some(reply);
            wakeup.fire();
        };
        self.broker.controller.submit(command, Box::new(done));
        let deadline = deadline_after_ms(self.now, timeout_ms);
        let poll = move |is_late: bool| {
            let reply = slot.lock().take();
            reply.map(Ok).or_else(|| is_late.then_some(Err(TimedOut)))
        };
        Reply::parked(waiter, deadline, poll).map(translate)
    }
}
