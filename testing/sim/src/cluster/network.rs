//! The simulated network between controllers. The seed decides how messages are delayed, reordered
//! and lost, and each direction between two nodes can be cut.
//!
//! It replaces `ottla_broker::cluster::peers` and gives the controller the same guarantees: Raft
//! messages may be lost, and a forwarded command completes exactly once, with a response or as
//! lost.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ottla_broker::cluster::controller_driver::{
    ControllerEvent, ControllerQueue, ForwardOutcome, Peers,
};
use ottla_controller::{Command, CommandReply};
use ottla_protocol::types::{BrokerId, Offset};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::clock::SimClock;

/// The time after which a silent connection is considered broken.
const BROKEN_AFTER: Duration = Duration::from_secs(2);

type PassedOn = Box<dyn FnOnce(ForwardOutcome) + Send>;

pub(super) enum Payload {
    Raft(Vec<u8>),
    Command {
        ticket: u64,
        command: Command,
    },
    Answer {
        ticket: u64,
        position: Offset,
        reply: CommandReply,
    },
    /// The command will get no response.
    Lost {
        ticket: u64,
    },
    /// The node's process has ended, as detected by a refused connection.
    Ended(BrokerId),
}

pub(super) struct SimMessage {
    pub(super) from: BrokerId,
    pub(super) to: BrokerId,
    pub(super) what: Payload,
}

struct State {
    rng: StdRng,
    /// The messages in flight, by arrival time.
    in_flight: BTreeMap<(Duration, u64), SimMessage>,
    numbers: u64,
    /// Forwarded commands by ticket: sender, receiver and completion callback.
    asked: BTreeMap<u64, (BrokerId, BrokerId, PassedOn)>,
    cuts: BTreeSet<(BrokerId, BrokerId)>,
    /// Nodes that send their next heartbeat early.
    expedited: BTreeSet<BrokerId>,
    /// One in this many Raft messages is lost; 0 disables loss.
    loss_every: u32,
    delay_max_ms: u64,
}

/// The simulated network; see the module documentation.
pub(super) struct Network {
    clock: Arc<SimClock>,
    state: Mutex<State>,
}

/// One node's endpoint of the network.
pub(super) struct Socket {
    pub(super) node: BrokerId,
    pub(super) network: Arc<Network>,
}

impl Network {
    pub(super) fn new(clock: &Arc<SimClock>, seed: u64) -> Arc<Network> {
        Arc::new(Network {
            clock: Arc::clone(clock),
            state: Mutex::new(State {
                rng: StdRng::seed_from_u64(seed),
                in_flight: BTreeMap::new(),
                numbers: 0,
                asked: BTreeMap::new(),
                cuts: BTreeSet::new(),
                expedited: BTreeSet::new(),
                loss_every: 0,
                delay_max_ms: 2,
            }),
        })
    }

    pub(super) fn set_conditions(&self, loss_every: u32, delay_max_ms: u64) {
        let mut state = self.state.lock();
        state.loss_every = loss_every;
        state.delay_max_ms = delay_max_ms;
    }

    /// Cuts the direction from `from` to `to`. A node can always reach itself.
    pub(super) fn cut(&self, from: BrokerId, to: BrokerId) {
        if from != to {
            self.state.lock().cuts.insert((from, to));
        }
    }

    pub(super) fn reconnect(&self) {
        self.state.lock().cuts.clear();
    }

    pub(super) fn is_open(&self, from: BrokerId, to: BrokerId) -> bool {
        !self.state.lock().cuts.contains(&(from, to))
    }

    pub(super) fn expedite(&self, node: BrokerId) {
        self.state.lock().expedited.insert(node);
    }

    pub(super) fn take_expedited(&self) -> BTreeSet<BrokerId> {
        std::mem::take(&mut self.state.lock().expedited)
    }

    /// Returns a random delay for a message that is sent now.
    pub(super) fn delay(&self) -> Duration {
        self.state.lock().delay()
    }

    fn post(&self, from: BrokerId, to: BrokerId, what: Payload) {
        let state = &mut *self.state.lock();
        let is_raft = matches!(what, Payload::Raft(_));
        if is_raft && state.loss_every > 0 && state.rng.random_ratio(1, state.loss_every) {
            return;
        }
        if let Payload::Command { command, .. } = &what
            && matches!(command, Command::AlterPartitions(_))
        {
            // Deliver a late duplicate, as if from an abandoned connection. No sender waits for
            // ticket 0.
            let late = Duration::from_millis(state.rng.random_range(0..5_000));
            let ticket = 0;
            let command = command.clone();
            let what = Payload::Command { ticket, command };
            state.put(self.clock.elapsed() + late, SimMessage { from, to, what });
        }
        let delay = state.delay();
        state.put(self.clock.elapsed() + delay, SimMessage { from, to, what });
    }

    /// Handles the end of a node's process: drops the commands that it sent, and reports those sent
    /// to it as lost. `is_refused` means that the machine is still up, so other nodes are refused
    /// when they reconnect.
    pub(super) fn process_ended(&self, node: BrokerId, others: &[BrokerId], is_refused: bool) {
        let state = &mut *self.state.lock();
        let (forgotten, others_asked) = std::mem::take(&mut state.asked)
            .into_iter()
            .partition::<BTreeMap<_, _>, _>(|(_, (from, ..))| *from == node);
        state.asked = others_asked;
        let of_node = state.asked.iter().filter(|(_, (_, to, _))| *to == node);
        let lost: Vec<_> = of_node
            .map(|(ticket, (from, ..))| (*ticket, *from))
            .collect();
        for (ticket, asker) in lost {
            let what = Payload::Lost { ticket };
            let soon = self.clock.elapsed() + Duration::from_millis(1);
            let from = asker;
            let to = asker;
            state.put(soon, SimMessage { from, to, what });
        }
        if is_refused {
            for to in others {
                let delay = Duration::from_millis(state.rng.random_range(1..30));
                let packet = SimMessage {
                    from: node,
                    to: *to,
                    what: Payload::Ended(node),
                };
                state.put(self.clock.elapsed() + delay, packet);
            }
        }
        drop(forgotten);
    }

    /// Returns the next message whose arrival time has passed.
    pub(super) fn next(&self) -> Option<SimMessage> {
        let state = &mut *self.state.lock();
        let (due, _) = *state.in_flight.first_key_value()?.0;
        if due > self.clock.elapsed() {
            return None;
        }
        let packet = state.in_flight.pop_first()?.1;
        if !state.cuts.contains(&(packet.from, packet.to)) {
            return Some(packet);
        }
        state.give_up(packet, self.clock.elapsed() + BROKEN_AFTER);
        None
    }

    /// Delivers a message to the destination node's `event_queue`, which is `None` if that node's
    /// process is not running.
    pub(super) fn deliver(
        self: &Arc<Self>,
        packet: SimMessage,
        event_queue: Option<&Arc<ControllerQueue>>,
    ) {
        let Some(event_queue) = event_queue else {
            let soon = self.clock.elapsed() + Duration::from_millis(1);
            self.state.lock().give_up(packet, soon);
            return;
        };
        let SimMessage { from, to, what } = packet;
        match what {
            Payload::Raft(message) => event_queue.notify(ControllerEvent::Raft { from, message }),
            Payload::Ended(node) => event_queue.notify(ControllerEvent::Ended(node)),
            Payload::Command { ticket, command } => {
                let network = Arc::clone(self);
                let applied = Arc::clone(event_queue);
                let done = move |reply| {
                    let answer = Payload::Answer {
                        ticket,
                        position: applied.applied(),
                        reply,
                    };
                    network.post(to, from, answer);
                };
                event_queue.submit_forwarded(command, Box::new(done));
            }
            Payload::Answer {
                ticket,
                position,
                reply,
            } => self.answered(ticket, ForwardOutcome::Answered(position, reply)),
            Payload::Lost { ticket } => self.answered(ticket, ForwardOutcome::Lost),
        }
    }

    fn answered(&self, ticket: u64, passed: ForwardOutcome) {
        let asked = self.state.lock().asked.remove(&ticket);
        if let Some((.., done)) = asked {
            done(passed);
        }
    }
}

impl State {
    fn delay(&mut self) -> Duration {
        Duration::from_micros(self.rng.random_range(50..=self.delay_max_ms * 1_000))
    }

    fn put(&mut self, due: Duration, packet: SimMessage) {
        self.numbers += 1;
        self.in_flight.insert((due, self.numbers), packet);
    }

    /// Notifies the node that waits for a response, if any, that the command is lost.
    fn give_up(&mut self, packet: SimMessage, at: Duration) {
        let (ticket, asker) = match packet.what {
            Payload::Command { ticket, .. } => (ticket, packet.from),
            Payload::Answer { ticket, .. } => (ticket, packet.to),
            _ => return,
        };
        let what = Payload::Lost { ticket };
        let from = asker;
        let to = asker;
        self.put(at, SimMessage { from, to, what });
    }
}

impl Peers for Socket {
    fn greet(&self) {
        self.network.expedite(self.node);
    }

    fn send(&self, to: BrokerId, message: Vec<u8>) {
        self.network.post(self.node, to, Payload::Raft(message));
    }

    fn forward(&self, to: BrokerId, command: &Command, done: PassedOn) {
        let ticket = {
            let state = &mut *self.network.state.lock();
            state.numbers += 1;
            state.asked.insert(state.numbers, (self.node, to, done));
            state.numbers
        };
        let command = command.clone();
        self.network
            .post(self.node, to, Payload::Command { ticket, command });
    }
}
