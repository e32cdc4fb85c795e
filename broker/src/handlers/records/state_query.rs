//! Handles a query about a topic's state (its latest value for each key), which arrives in a tagged
//! field of ListOffsets. It is answered when its job is done, or after a short wait with a ticket
//! that the client uses to poll for the result.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_protocol::messages::{ListOffsetsRequest, ListOffsetsResponse};
use ottla_replica::purgatory::Waiter;
use ottla_state::query::{self, Request};

use crate::broker::Broker;
use crate::request::context::RequestContext;
use crate::request::reply::{Parked, Reply};

const WAIT_MAX: Duration = Duration::from_millis(500);

/// Handles a state query. Returns `None` for an ordinary ListOffsets request.
pub(crate) fn handle(
    ctx: &RequestContext<'_>,
    request: &ListOffsetsRequest,
) -> Option<Reply<ListOffsetsResponse>> {
    let parked = Request::from_wire(request)?.and_then(|Request { work, wait_ms }| {
        if matches!(work, query::Work::New(_)) && ctx.broker.response_memory.is_exhausted() {
            let why = "the broker holds too many responses that clients have not read";
            return Err(ottla_state::Refusal::NotNow(why.to_owned()));
        }
        let waiter = Waiter::new(ctx.signal);
        Ok(Await {
            ticket: ctx
                .broker
                .states
                .jobs
                .enter(&ctx.broker.states, work, Arc::clone(&waiter))?,
            broker: Arc::clone(ctx.broker),
            deadline: ctx.now + Duration::from_millis(wait_ms.into()).min(WAIT_MAX),
            waiter,
        })
    });
    Some(match parked {
        Ok(parked) => Reply::now_or_parked(parked, ctx.now),
        Err(refusal) => Reply::Now(query::Reply::Refused(refusal).to_wire()),
    })
}

struct Await {
    broker: Arc<Broker>,
    ticket: u64,
    waiter: Arc<Waiter>,
    deadline: Instant,
}

impl Parked<ListOffsetsResponse> for Await {
    fn waiter(&self) -> &Arc<Waiter> {
        &self.waiter
    }

    fn deadline(&self) -> Option<Instant> {
        Some(self.deadline)
    }

    /// State responses can be large, so the connection starts no other request meanwhile. This
    /// bounds the memory if the client does not read its responses.
    fn holds_back(&self) -> bool {
        true
    }

    fn resume(&mut self, now: Instant) -> Option<ListOffsetsResponse> {
        self.waiter.rearm();
        match self.broker.states.jobs.look(self.ticket) {
            query::Reply::Working { .. } if now < self.deadline => None,
            reply => Some(reply.to_wire()),
        }
    }
}
