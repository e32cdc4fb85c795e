//! The queue of requests over HTTP to stop, pause or start a broker, or to reset all brokers.

use std::collections::VecDeque;
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::{Duration, Instant};

use ottla_faults::Order;

use super::cluster::Cluster;
use crate::fault::Outcome;

/// The time that a broker has to start or to stop.
pub(super) const READY_MAX: Duration = Duration::from_secs(60);

/// Queues an order, and waits for its result.
pub(super) type Supervisor = Box<dyn Fn(Order) -> Result<(), String> + Send + Sync>;

struct Pending {
    order: Order,
    received: Instant,
    reply: Sender<Result<(), String>>,
}

pub(super) struct Orders {
    new: Receiver<Pending>,
    begun: VecDeque<Pending>,
}

pub(super) fn queue() -> (Supervisor, Orders) {
    let (queue, new) = mpsc::channel();
    let supervisor = move |order| {
        let (reply, result) = mpsc::channel();
        let _ = queue.send(Pending {
            order,
            received: Instant::now(),
            reply,
        });
        result
            .recv()
            .map_err(|_| "`ottla dev` is stopping".to_owned())?
    };
    let begun = VecDeque::new();
    (Box::new(supervisor), Orders { new, begun })
}

impl Orders {
    /// Works on the oldest order for each broker. A reset cancels the orders before it. If it
    /// fails, the brokers are of no use, so this fails too.
    pub(super) fn advance(
        &mut self,
        cluster: &mut Cluster<'_>,
        mut reset: impl FnMut(&mut Cluster<'_>) -> Outcome,
    ) -> Outcome {
        for pending in self.new.try_iter() {
            if pending.order != Order::Reset {
                self.begun.push_back(pending);
                continue;
            }
            for cancelled in self.begun.drain(..) {
                let _ = cancelled
                    .reply
                    .send(Err("the brokers were reset".to_owned()));
            }
            let result = reset(cluster);
            let _ = pending
                .reply
                .send(result.clone().map_err(|fault| fault.what));
            result?;
        }
        let mut busy = Vec::new();
        self.begun.retain(|pending| {
            let Order::Broker(id, action) = pending.order else {
                return false;
            };
            if busy.contains(&id) {
                return true;
            }
            busy.push(id);
            let result = match cluster.advance(id, action) {
                Ok(false) if pending.received.elapsed() < READY_MAX => return true,
                Ok(false) => Err(format!("broker {id} has not finished within a minute")),
                result => result.map(drop),
            };
            let _ = pending.reply.send(result);
            false
        });
        Ok(())
    }
}
