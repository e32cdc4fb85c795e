//! Counts the device round trips that a request waits for in sequence. The volume gets a latency so
//! long that nothing else matters, and each time is divided by it.

use anyhow::{Context as _, Result};
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer as _, ThreadedProducer};
use rdkafka::{ClientConfig, Offset, TopicPartitionList};
use std::time::{Duration, Instant};

use crate::runner::Run;
use crate::target::Target;
use crate::volume::Volume;
use crate::wire::LIMIT;
use crate::{nap, replay, spread};

const LATENCY: Duration = Duration::from_millis(100);
const PARTITIONS: i32 = 8;

pub(super) fn measure(run: &mut Run<'_>, target: &Target, volume: &Volume) -> Result<()> {
    let topic = &target.topic(PARTITIONS, &[])?;
    let mut count = |name: &str, work: &dyn Fn() -> Result<()>| -> Result<()> {
        work()?;
        run.settle(target)?;
        volume.set_latency(LATENCY)?;
        for _ in 0..run.count(5) {
            nap(LATENCY * 2)?;
            let began = Instant::now();
            work()?;
            let trips = began.elapsed().div_duration_f64(LATENCY);
            run.add(&format!("round trips: {name}"), trips);
        }
        volume.unlimit()
    };
    let (batch, _) = replay::batch(20_000, 1000)?;
    for (name, partitions) in [("one partition", 1), ("four partitions", 4)] {
        let write =
            || spread::write_some(&target.bootstrap, topic, (0..partitions).collect(), &batch);
        count(&format!("20 KB to {name}"), &|| write().map(drop))?;
    }
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", &target.bootstrap);
    let consumer: BaseConsumer = config.clone().set("group.id", target.group()).create()?;
    let group = consumer.group_metadata().context("the group's metadata")?;
    let producer: ThreadedProducer<DefaultProducerContext> =
        config.set("transactional.id", topic).create()?;
    producer.init_transactions(LIMIT)?;
    let mut offsets = TopicPartitionList::new();
    offsets.add_partition_offset(topic, 0, Offset::Offset(1))?;
    count("a transaction with eight partitions and an offset", &|| {
        producer.begin_transaction()?;
        for partition in 0..PARTITIONS {
            let record = BaseRecord::<'_, str, str>::to(topic).payload("x");
            (producer.send(record.partition(partition))).map_err(|(error, _)| error)?;
        }
        producer.send_offsets_to_transaction(&offsets, &group, LIMIT)?;
        // The crate's own flush polls in steps of 100 ms.
        while producer.in_flight_count() > 0 {
            nap(Duration::from_millis(1))?;
        }
        Ok(producer.commit_transaction(LIMIT)?)
    })
}
