//! Request helpers for the clients of [`super::states`] and [`super::bank`].

use std::time::Duration;

use bytes::Bytes;
use ottla_config::ListenerName;
use ottla_protocol::types::BrokerId;
use ottla_replica::clock::Clock as _;
use ottla_state::query::{Answer, Request, Work};
use ottla_state::{Refusal, StateError, TopicLayout};
use rand::Rng;

use super::seat::Machine;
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
        let seat = machine_of(&world.seats, broker)?;
        let mut link = Link::open(seat.broker()?, 0, ListenerName::new("PLAINTEXT"));
        link.send(frame);
        Some(Sent {
            link,
            broker,
            process: seat.number,
            until: world.clock.elapsed() + TIMEOUT,
        })
    }

    pub(super) fn poll(&mut self, world: &World) -> Progress {
        let seat = machine_of(&world.seats, self.broker);
        let seat = seat.filter(|seat| seat.broker().is_some() && seat.number == self.process);
        if let Some(seat) = seat.filter(|seat| !seat.is_frozen()) {
            self.link.deliver(usize::MAX, seat.clock.now());
        }
        match self.link.receive() {
            Some(frame) => Progress::Answered(frame),
            None if seat.is_some() && world.clock.elapsed() < self.until => Progress::Waiting,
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
    let seat = machine_of(&world.seats, id).filter(|seat| !seat.is_frozen());
    let (Some(broker), Work::New(questions)) = (seat.and_then(Machine::broker), request.work)
    else {
        return Err(StateError::Unreachable(format!("broker {id} is away")));
    };
    let answer = |one| ottla_broker::state::answer(&broker.states, one);
    Ok(questions.iter().map(answer).collect())
}

/// Returns the topic layout from a random broker, whose metadata may be stale.
pub(super) fn layout_of_any(
    world: &mut World,
    name: Option<&str>,
) -> Result<Vec<TopicLayout>, StateError> {
    let World {
        seats, rng, known, ..
    } = world;
    let from_any = seats.iter().cycle().skip(rng.random_range(0..seats.len()));
    let awake = from_any.take(seats.len()).filter(|seat| !seat.is_frozen());
    let mut brokers = awake.filter_map(Machine::broker);
    let broker = brokers.find(|one| one.metadata.image().topics.iter().count() == known.len());
    let broker = broker.ok_or_else(|| StateError::Unreachable("all are down".to_owned()))?;
    Ok(ottla_broker::state::layout(&broker.states, name))
}
