//! A producer without idempotence, as librdkafka's is by default. Such a client sends a failed
//! write again, and may then store it twice, so any error fails the run.

use std::collections::VecDeque;
use std::time::Duration;

use ottla_config::ListenerName;
use ottla_protocol::batch::BatchBuilder;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::ProduceResponse;
use ottla_replica::clock::Clock as _;
use rand::RngExt as _;

use super::{World, machine_of};
use crate::clock::WALL_BASE_MS;
use crate::link::Link;
use crate::model::{Value, Violation};
use crate::producer::{decode, encode, produce_request};

const VERSION: i16 = 9;
const IN_FLIGHT_MAX: usize = 20;
/// Kafka's default of `request.timeout.ms`.
const TIMEOUT_MS: i32 = 30_000;
/// How long a write may wait once the cluster has dealt with all faults.
const FINISH_MAX: Duration = Duration::from_secs(10);

/// A client of one partition, whose leader must not change.
pub(super) struct PlainProducer {
    topic: String,
    acks: i16,
    link: Option<Link>,
    last_value: Value,
    in_flight: VecDeque<Value>,
    is_retired: bool,
}

impl PlainProducer {
    pub(super) fn new(number: u32, topic: &str, acks: i16) -> PlainProducer {
        PlainProducer {
            topic: topic.to_owned(),
            acks,
            link: None,
            last_value: u64::from(number) << 32,
            in_flight: VecDeque::new(),
            is_retired: false,
        }
    }

    /// Sometimes sends a record, and tells the model of those that were acknowledged.
    pub(super) fn step(&mut self, world: &mut World) -> Result<(), Violation> {
        let failed = |why: &str| Violation::Answer {
            what: format!("a write with acks={} has failed: {why}", self.acks),
        };
        let leader = machine_of(&world.machines, world.known[&self.topic][0].leader);
        let Some((machine, broker)) = leader.and_then(|it| Some((it, it.broker()?))) else {
            return Err(failed("the leader is down"));
        };
        let open = || Link::open(broker, 0, ListenerName::new("PLAINTEXT"));
        let link = self.link.get_or_insert_with(open);
        let may_send = !self.is_retired && self.in_flight.len() < IN_FLIGHT_MAX;
        if may_send && world.rng.random_ratio(1, 50) {
            self.last_value += 1;
            let mut batch = BatchBuilder::new();
            let value = self.last_value.to_be_bytes();
            batch.append(WALL_BASE_MS, None, Some(&value), &[]);
            let records = batch.build().expect("a small batch can be built").freeze();
            let request = produce_request(&self.topic, 0, self.acks, records);
            link.send(&encode(1, VERSION, &request.with_timeout_ms(TIMEOUT_MS)));
            self.in_flight.push_back(self.last_value);
        }
        if !machine.is_frozen() && !link.deliver(usize::MAX, machine.clock.now()) {
            return Err(failed("the connection was closed"));
        }
        while let Some(frame) = link.receive() {
            let (_, response) = decode::<ProduceResponse>(frame, VERSION)?;
            let answer = &response.responses[0].partition_responses[0];
            if answer.error_code != 0 {
                return Err(failed(ErrorCode(answer.error_code).name()));
            }
            let values = Vec::from_iter(self.in_flight.pop_front());
            (world.model).ack(&self.topic, 0, answer.base_offset, &values)?;
        }
        Ok(())
    }
}

impl World {
    /// Waits until the producers have written something, and all their writes are acknowledged.
    pub(super) fn finish_writes(
        &mut self,
        mut producers: Vec<PlainProducer>,
    ) -> Result<(), Violation> {
        let give_up_at = self.clock.elapsed() + FINISH_MAX;
        while !producers.is_empty() {
            self.step()?;
            for producer in &mut producers {
                producer.step(self)?;
                producer.is_retired |= !producer.in_flight.is_empty();
            }
            producers.retain(|it| !(it.is_retired && it.in_flight.is_empty()));
            if self.clock.elapsed() > give_up_at {
                let what = format!("a write is not acknowledged: {}", self.state());
                return Err(Violation::Stuck { what });
            }
        }
        Ok(())
    }
}
