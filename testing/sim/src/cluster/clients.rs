//! The clients of the cluster simulation. Each has one connection at a time, to the broker that it
//! assumes is its leader or coordinator.

use ottla_config::ListenerName;
use ottla_coordinator::OFFSETS_TOPIC;
use ottla_replica::clock::Clock as _;
use rand::RngExt;
use rand::rngs::StdRng;

use super::{World, mix};
use crate::consumer::Consumer;
use crate::link::Link;
use crate::member::Member;
use crate::model::Violation;
use crate::producer::Producer;
use crate::transactor::Transactor;

pub(super) enum Role {
    Producer(Box<Producer>),
    Consumer(Box<Consumer>),
    Member(Box<Member>),
    Transactor(Box<Transactor>),
}

pub(super) struct Client {
    pub(super) role: Role,
    /// The index of the broker that the client assumes leads its topic.
    pub(super) at: usize,
    /// The connection, with the number of the broker process at the other end.
    pub(super) line: Option<(Link, u64)>,
}

impl World {
    /// Delivers, after a random delay, the requests that clients left on abandoned connections.
    pub(super) fn read_abandoned_connections(&mut self) {
        for at in (0..self.abandoned.len()).rev() {
            let (link, machine, process) = &mut self.abandoned[at];
            let machine = &self.machines[*machine];
            let is_gone = machine.broker().is_none() || machine.number != *process;
            if !is_gone && (machine.is_frozen() || !self.rng.random_ratio(1, 50)) {
                continue;
            }
            if !is_gone {
                link.deliver(usize::MAX, machine.clock.now());
            }
            self.abandoned.swap_remove(at);
        }
    }

    /// Points a transactional client at the leader that its next request needs.
    fn connect_to_leader(&mut self, at: usize) {
        let client = &mut self.clients[at];
        let Role::Transactor(transactor) = &mut client.role else {
            return;
        };
        let topic = transactor.asks_leader_of();
        let leader = topic.and_then(|topic| Some(self.known.get(topic)?.first()?.leader));
        let leader =
            leader.and_then(|id| self.machines.iter().position(|machine| machine.id == id));
        if transactor.waits() || leader.is_none_or(|leader| leader == client.at) {
            return;
        }
        client.at = leader.unwrap_or(client.at);
        client.line = None;
    }

    /// Reconnects a group member that has learned that another broker is its coordinator. Returns
    /// whether it did.
    fn follow_coordinator(&mut self, at: usize) -> bool {
        let client = &mut self.clients[at];
        let Role::Member(member) = &mut client.role else {
            return false;
        };
        let named = member.coordinator.take();
        let place =
            named.and_then(|id| self.machines.iter().position(|machine| machine.id.0 == id));
        let Some(place) = place.filter(|place| *place != client.at) else {
            return false;
        };
        client.at = place;
        client.line = None;
        client.role.disconnected();
        true
    }

    /// Runs one step of a client: sends its requests and reads the responses.
    pub(super) fn step_client(&mut self, at: usize) -> Result<(), Violation> {
        self.connect_to_leader(at);
        let client = &mut self.clients[at];
        let machine = &self.machines[client.at];
        let is_same = |line: &(Link, u64)| line.1 == machine.number;
        let Some(broker) = machine
            .broker()
            .filter(|_| client.line.as_ref().is_none_or(is_same))
        else {
            if client.line.take().is_some() {
                client.role.disconnected();
            }
            client.pick_broker(&mut self.rng, self.machines.len());
            return Ok(());
        };
        let number = u16::try_from(at).unwrap_or(u16::MAX);
        let open = || Link::open(broker, number, ListenerName::new("PLAINTEXT"));
        let (link, _) = client.line.get_or_insert_with(|| (open(), machine.number));
        if let Role::Member(member) = &mut client.role
            && self.rng.random_ratio(1, 40)
        {
            member.look_again();
        }
        if let Role::Member(member) = &mut client.role
            && !self.has_leases
        {
            let replica = broker.replicas.partitions.get(OFFSETS_TOPIC, 0);
            let led = replica.filter(|replica| replica.is_led_here());
            member.unleased_epoch = led.map(|replica| replica.leadership().1);
        }
        match &mut client.role {
            Role::Producer(producer) => producer.act(link, &mut self.rng),
            Role::Consumer(consumer) => consumer.pump(link, &mut self.rng),
            Role::Member(member) => member.act(link, &mut self.groups, &mut self.rng),
            Role::Transactor(transactor) => {
                let now = self.clock.elapsed();
                transactor.act(link, now, &mut self.ledger, &mut self.rng);
            }
        }
        // Delay a transactional client's request, so that it arrives after the client has retried
        // it.
        if matches!(client.role, Role::Transactor(_)) && self.rng.random_ratio(1, 60) {
            self.abandoned.extend(client.abandon_connection());
            client.role.disconnected();
            return Ok(());
        }
        let mut is_open = true;
        if !machine.is_frozen() {
            is_open = link.deliver(usize::MAX, machine.clock.now());
        }
        self.read_answers(at)?;
        if self.follow_coordinator(at) {
            return Ok(());
        }
        let client = &mut self.clients[at];
        // Occasionally the client also times out.
        if !is_open || client.role.has_failed() || self.rng.random_ratio(1, 1_000) {
            self.abandoned.extend(client.abandon_connection());
            client.role.disconnected();
            client.pick_broker(&mut self.rng, self.machines.len());
        }
        Ok(())
    }

    fn read_answers(&mut self, at: usize) -> Result<(), Violation> {
        let client = &mut self.clients[at];
        let Some((link, _)) = &mut client.line else {
            return Ok(());
        };
        while let Some(frame) = link.receive() {
            self.trace = mix(self.trace, frame.len() as u64);
            match &mut client.role {
                Role::Producer(producer) => producer.receive(frame, &mut self.model)?,
                Role::Consumer(consumer) => consumer.receive(frame, &mut self.model)?,
                Role::Member(member) => member.receive(frame, &mut self.groups)?,
                Role::Transactor(transactor) => {
                    let now = self.clock.elapsed();
                    transactor.receive(frame, now, &mut self.ledger, &mut self.rng)?;
                }
            }
        }
        Ok(())
    }
}

impl Client {
    /// Abandons the connection. Returns it if the broker may still read requests from it.
    fn abandon_connection(&mut self) -> Option<(Link, usize, u64)> {
        let (link, process) = self.line.take()?;
        let is_late = matches!(&self.role, Role::Transactor(one) if one.may_be_late());
        let is_ghost = is_late && link.outstanding_bytes() > 0;
        is_ghost.then_some((link, self.at, process))
    }

    /// Sometimes picks a random broker for the next connection.
    pub(super) fn pick_broker(&mut self, rng: &mut StdRng, brokers: usize) {
        if rng.random_bool(0.3) {
            self.at = rng.random_range(0..brokers);
        }
    }
}

impl Role {
    pub(super) fn name(&self) -> String {
        match self {
            Role::Producer(_) => "producer".to_owned(),
            Role::Consumer(_) => "consumer".to_owned(),
            Role::Member(_) => "member".to_owned(),
            Role::Transactor(transactor) => format!("{transactor:?}"),
        }
    }

    /// Whether the client has no request in flight and will start no new one.
    pub(super) fn is_done(&self) -> bool {
        match self {
            Role::Producer(producer) => producer.is_done(),
            Role::Consumer(_) => true,
            Role::Member(member) => member.is_done(),
            Role::Transactor(transactor) => transactor.is_done(),
        }
    }

    pub(super) fn disconnected(&mut self) {
        match self {
            Role::Producer(producer) => producer.disconnected(),
            Role::Consumer(consumer) => consumer.disconnected(),
            Role::Member(member) => member.disconnected(),
            Role::Transactor(transactor) => transactor.disconnected(),
        }
    }

    pub(super) fn has_failed(&mut self) -> bool {
        std::mem::take(match self {
            Role::Producer(producer) => &mut producer.has_failed,
            Role::Consumer(consumer) => &mut consumer.has_failed,
            // These clients look up their coordinator periodically instead.
            Role::Member(_) | Role::Transactor(_) => return false,
        })
    }
}
