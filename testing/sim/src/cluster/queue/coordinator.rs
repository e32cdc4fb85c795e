//! A client's requests to the group's coordinator, one at a time. The client looks the coordinator
//! up first, and again after a request was lost.

use ottla_protocol::messages as api;
use ottla_protocol::types::BrokerId;

use super::{World, group_id};
use crate::cluster::requests::{Progress, Sent};
use crate::model::Violation;
use crate::producer::{decode, encode};

const FIND_VERSION: i16 = 3;

#[derive(Default)]
pub(super) struct Coordinator {
    /// While this is `None`, the request in flight is a lookup.
    broker: Option<BrokerId>,
    sent: Option<Sent>,
}

impl Coordinator {
    pub(super) fn is_known(&self) -> bool {
        self.broker.is_some()
    }

    pub(super) fn forget(&mut self) {
        *self = Coordinator::default();
    }

    /// Sends `request` unless an earlier one is in flight. Returns a response when it arrives.
    pub(super) fn call<R: api::Request<Response: api::Response>>(
        &mut self,
        world: &mut World,
        version: i16,
        request: Option<R>,
    ) -> Result<Option<R::Response>, Violation> {
        if let (None, Some(request)) = (&self.sent, request) {
            let (to, frame) = match self.broker {
                Some(broker) => (broker, encode(1, version, &request)),
                None => {
                    let at = world.victim();
                    let find = api::FindCoordinatorRequest::default().with_key(group_id().0);
                    (world.machines[at].id, encode(1, FIND_VERSION, &find))
                }
            };
            self.sent = Sent::to(world, to, &frame);
            if self.sent.is_none() {
                self.forget();
            }
        }
        match self.sent.as_mut().map(|sent| sent.poll(world)) {
            None | Some(Progress::Waiting) => {}
            Some(Progress::Lost) => self.forget(),
            Some(Progress::Answered(frame)) => {
                self.sent = None;
                if self.is_known() {
                    return Ok(Some(decode::<R::Response>(frame, version)?.1));
                }
                let (_, found) = decode::<api::FindCoordinatorResponse>(frame, FIND_VERSION)?;
                self.broker = (found.error_code == 0).then_some(BrokerId(found.node_id.0));
            }
        }
        Ok(None)
    }
}
