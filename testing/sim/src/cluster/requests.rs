//! Request helpers for the clients that send one request at a time.

use std::time::Duration;

use bytes::Bytes;
use ottla_config::ListenerName;
use ottla_protocol::types::{BrokerId, LeaderEpoch, Offset};
use ottla_replica::clock::Clock as _;
use ottla_replica::partition::{Isolation, Partition, ReadFrom};
use ottla_state::query::{Answer, Request, Work};
use ottla_state::{Refusal, StateError, TopicLayout};
use ottla_storage::disk::RecordData;
use rand::RngExt;

use super::machine::Machine;
use super::{World, machine_of};
use crate::link::Link;

const TIMEOUT: Duration = Duration::from_secs(1);

/// An in-flight request on a dedicated connection.
pub(super) struct Sent {
    link: Link,
    broker: BrokerId,
    process: u64,
    until: Duration,
}

pub(super) enum Progress {
    Answered(Bytes),
    Waiting,
    /// The broker has stopped, or the request timed out.
    Lost,
}

impl Sent {
    /// Sends `frame` to `broker`. Returns `None` if the broker is down.
    pub(super) fn to(world: &World, broker: BrokerId, frame: &Bytes) -> Option<Sent> {
        let machine = machine_of(&world.machines, broker)?;
        let mut link = Link::open(machine.broker()?, 0, ListenerName::new("PLAINTEXT"));
        link.send(frame);
        Some(Sent {
            link,
            broker,
            process: machine.number,
            until: world.clock.elapsed() + TIMEOUT,
        })
    }

    pub(super) fn poll(&mut self, world: &World) -> Progress {
        let machine = machine_of(&world.machines, self.broker);
        let machine =
            machine.filter(|machine| machine.broker().is_some() && machine.number == self.process);
        if let Some(machine) = machine.filter(|machine| !machine.is_frozen()) {
            self.link.deliver(usize::MAX, machine.clock.now());
        }
        match self.link.receive() {
            Some(frame) => Progress::Answered(frame),
            None if machine.is_some() && world.clock.elapsed() < self.until => Progress::Waiting,
            None => Progress::Lost,
        }
    }
}

/// Returns a broker's responses to state queries.
pub(super) fn answers(
    world: &World,
    id: BrokerId,
    request: Request,
) -> Result<Vec<Result<Answer, Refusal>>, StateError> {
    let machine = machine_of(&world.machines, id).filter(|machine| !machine.is_frozen());
    let (Some(broker), Work::New(queries)) = (machine.and_then(Machine::broker), request.work)
    else {
        return Err(StateError::Unreachable(format!("broker {id} is away")));
    };
    let answer = |one| ottla_broker::state::answer(&broker.states, one);
    Ok(queries.iter().map(answer).collect())
}

/// Returns the topic layout from a random broker, whose metadata may be stale.
pub(super) fn layout_of_any(
    world: &mut World,
    name: Option<&str>,
) -> Result<Vec<TopicLayout>, StateError> {
    let World {
        machines,
        rng,
        known,
        ..
    } = world;
    let from_any = machines
        .iter()
        .cycle()
        .skip(rng.random_range(0..machines.len()));
    let awake = from_any
        .take(machines.len())
        .filter(|machine| !machine.is_frozen());
    let mut brokers = awake.filter_map(Machine::broker);
    let broker = brokers.find(|one| one.metadata.image().topics.iter().count() == known.len());
    let broker = broker.ok_or_else(|| StateError::Unreachable("all are down".to_owned()))?;
    Ok(ottla_broker::state::layout(&broker.states, name))
}

/// Returns the batch that contains `offset`, or no bytes if it cannot be read.
pub(super) fn batch_at(replica: &Partition, offset: Offset) -> Bytes {
    let read = replica.read(&ReadFrom {
        offset,
        max_bytes: 1,
        at_least_one: true,
        isolation: Isolation::Copy,
        current_leader_epoch: LeaderEpoch::NONE,
        last_fetched_epoch: LeaderEpoch::NONE,
        allows_follower: false,
    });
    match read.ok().and_then(|read| read.data.into_iter().next()) {
        Some(RecordData::Bytes(bytes)) => bytes,
        Some(RecordData::File(range)) => range.read().unwrap_or_default(),
        None => Bytes::new(),
    }
}
