//! A clone of the disks runs beside the cluster, writes records of its own and shortens its
//! retention. The ledger does not know those records, so the oracle calls any of them invented.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use ottla_client::cluster::{accepted, topic_name};
use ottla_client::configuration::Resource;
use ottla_platform::sleep;
use ottla_protocol::batch::BatchBuilder;
use ottla_protocol::messages as api;
use ottla_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use ottla_store::owner::Dispute;
use rand::RngExt as _;

use crate::cluster::copies::mishaps::{CLONE, Order};
use crate::cluster::copies::operator::Operator;
use crate::cluster::copies::oracle::{Side, Verdict};
use crate::cluster::copies::shared::STORE_TIMEOUT_MS;

const PRODUCE_VERSION: i16 = 9;
/// The clone writes to each partition this many times, with a pause in between.
const ROUNDS: u32 = 50;
const PAUSE: Duration = Duration::from_millis(250);

impl Operator {
    pub(super) fn outlast_clone(&mut self) -> Verdict {
        self.shared.control.lock().holds_producers = false;
        self.sleep_up_to(3_000);
        self.order(Order::StartClone);
        self.wait(|shared| shared.control.lock().operators == 1);
        self.until(Operator::check_logs_during_writes)?;
        self.order(Order::StopClone);
        sleep(Duration::from_millis(STORE_TIMEOUT_MS));
        self.stop_producers()?;
        self.until(Operator::check_logs)?;
        self.until(|it| it.check_dispute(Dispute::Conflict))?;
        self.until(Operator::take_stores_over)?;
        // The cluster deletes objects again meanwhile.
        self.produce_for_a_while()?;
        self.check_all_copies()?;
        self.shared.count("clones outlasted", 1);
        Ok(())
    }

    fn check_logs_during_writes(&mut self) -> Verdict {
        let mut cluster = self.connect(Side::East)?;
        for topic in &self.shared.scenario.topics {
            self.read_log(&mut cluster, Side::East, topic)?;
        }
        Ok(())
    }

    /// The work of the clone's operator, for whom the east's addresses lead to the clone.
    pub(crate) fn use_clone(&mut self) -> Verdict {
        let tiered = Resource::Topic(self.any_topic(Side::East, |it| it.is_tiered)?.name);
        let shortens_at = self.rng.random_range(0..ROUNDS / 2);
        for round in 0..ROUNDS {
            if round == shortens_at {
                self.note("shortens the retention of the clone");
                self.until(|it| it.set(Side::East, &tiered, "retention.ms", "2000"))?;
            }
            self.until(Operator::write_to_clone)?;
            sleep(PAUSE);
        }
        Ok(())
    }

    fn write_to_clone(&mut self) -> Verdict {
        let mut cluster = self.connect(Side::East)?;
        let topics = self.shared.scenario.topics.iter();
        let names = BTreeSet::from_iter(topics.map(|topic| topic.name.to_owned()));
        for ((name, index), leader) in cluster.leaders(&names)? {
            let mut batch = BatchBuilder::new();
            let text = Some(CLONE.as_bytes());
            batch.append(self.shared.now_ms(), text, text, &[]);
            let batch = batch.build().expect("a small batch can be built");
            let partition = PartitionProduceData::default()
                .with_index(index)
                .with_records(Some(Bytes::copy_from_slice(batch.bytes())));
            let topic = TopicProduceData::default()
                .with_name(topic_name(&name))
                .with_partition_data(vec![partition]);
            let request = api::ProduceRequest::default()
                .with_transactional_id(None)
                .with_acks(-1)
                .with_timeout_ms(1_000)
                .with_topic_data(vec![topic]);
            let response = cluster.on_broker(leader, PRODUCE_VERSION, |_| request)?;
            let topics = response.responses.iter();
            for answer in topics.flat_map(|topic| &topic.partition_responses) {
                accepted("writing to the clone", answer.error_code, None)?;
                self.shared.count("records written to a clone", 1);
            }
        }
        Ok(())
    }
}
