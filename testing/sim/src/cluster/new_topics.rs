//! A scenario in which clients know only a node whose disk is full. They must be able to create a
//! topic, find its leader and write to it, because the other brokers have room.

use std::time::Duration;

use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::create_topics_request::CreatableTopic;
use ottla_protocol::messages::metadata_request::MetadataRequestTopic;
use ottla_protocol::messages::{CreateTopicsRequest, MetadataRequest, Request, Response};
use ottla_protocol::types::BrokerId;
use rand::RngExt as _;

use super::World;
use super::plain_producer::PlainProducer;
use super::requests::{Progress, Sent};
use crate::model::Violation;
use crate::producer::{decode, encode};
use crate::transactor::topic_name;

const TOPIC: &str = "beside-full-disk";
/// The number of the producer, which no other producer has.
const PRODUCER: u32 = 300;
const VERSION: i16 = 7;
/// The disk stays full for longer than the scenario takes.
const FULL: Duration = Duration::from_secs(120);
/// The time that the cluster gets to notice the full disk, and to hand over its leaderships.
const HANDOVER: Duration = Duration::from_secs(8);
/// How often a client requests metadata before the run fails.
const ATTEMPTS: usize = 10;

impl World {
    pub(super) fn create_topic_beside_full_disk(&mut self) -> Result<(), Violation> {
        let at = self.victim();
        let full = self.machines[at].id;
        let leaves_space = self.rng.random_ratio(1, 3);
        self.fill_disk(at, leaves_space, FULL);
        self.run_for(HANDOVER)?;
        let topic = CreatableTopic::default()
            .with_name(topic_name(TOPIC))
            .with_num_partitions(1)
            .with_replication_factor(3);
        let request = CreateTopicsRequest::default()
            .with_topics(vec![topic])
            .with_timeout_ms(900);
        let error = ErrorCode(self.call(full, &request)?.topics[0].error_code);
        if !error.is_ok() {
            let what = format!("broker {full} answers CreateTopics with {error:?}");
            return Err(Violation::Answer { what });
        }
        self.run_for(Duration::from_millis(500))?;
        self.find_leader(full)?;
        self.topics.push(TOPIC.to_owned());
        self.finish_writes(vec![PlainProducer::new(PRODUCER, TOPIC, -1)])?;
        // The node must catch up without a restart.
        self.machines[at]
            .disks()
            .for_each(|disk| disk.set_capacity_bytes(None));
        self.verify()
    }

    /// Requests the topic's metadata as Java's client does, which keeps asking the broker that it
    /// is connected to for as long as that broker is listed.
    fn find_leader(&mut self, full: BrokerId) -> Result<(), Violation> {
        let wanted = MetadataRequestTopic::default().with_name(Some(topic_name(TOPIC)));
        let request = MetadataRequest::default().with_topics(Some(vec![wanted]));
        let mut asked = full;
        for _ in 0..ATTEMPTS {
            let response = self.call(asked, &request)?;
            let partition = response.topics[0].partitions.first();
            if partition.is_some_and(|it| ![-1, full.0].contains(&it.leader_id.0)) {
                return Ok(());
            }
            let listed = Vec::from_iter(response.brokers.iter().map(|it| BrokerId(it.node_id.0)));
            if !listed.contains(&asked) {
                asked = listed[0];
            }
            self.run_for(Duration::from_millis(100))?;
        }
        let what = format!(
            "a client of broker {full} finds no leader: {}",
            self.state()
        );
        Err(Violation::Stuck { what })
    }

    fn call<R: Request>(&mut self, broker: BrokerId, request: &R) -> Result<R::Response, Violation>
    where
        R::Response: Response,
    {
        let silent = || Violation::Stuck {
            what: format!("broker {broker} does not answer"),
        };
        let mut sent = Sent::to(self, broker, &encode(1, VERSION, request)).ok_or_else(silent)?;
        loop {
            match sent.poll(self) {
                Progress::Answered(frame) => return Ok(decode(frame, VERSION)?.1),
                Progress::Waiting => self.step()?,
                Progress::Lost => return Err(silent()),
            }
        }
    }
}
