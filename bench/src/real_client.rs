//! The load of a real client: librdkafka through its Rust crate.

use anyhow::{Context as _, Result};
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::DeliveryResult;
use rdkafka::producer::{BaseRecord, Producer as _, ProducerContext, ThreadedProducer};
use rdkafka::{ClientContext, Message as _, Offset, TopicPartitionList};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

#[derive(Clone, Default)]
struct Counts {
    delivered: Arc<AtomicU64>,
}

impl ClientContext for Counts {}

impl ProducerContext for Counts {
    type DeliveryOpaque = ();

    fn delivery(&self, result: &DeliveryResult<'_>, _: ()) {
        let count = u64::from(result.is_ok());
        self.delivered.fetch_add(count, Ordering::Relaxed);
    }
}

/// Produces one message for each key. A message without a key goes to partition 0.
pub(crate) fn produce_keys(
    bootstrap: &str,
    topic: &str,
    keys: impl Iterator<Item = Option<String>>,
    bytes: usize,
) -> Result<Duration> {
    let counts = Counts::default();
    let producer: ThreadedProducer<Counts> = ClientConfig::new()
        .set("bootstrap.servers", bootstrap)
        .set("acks", "1")
        .set("linger.ms", "5")
        .set("batch.size", "1000000")
        .set("batch.num.messages", "10000")
        .set("queue.buffering.max.messages", "500000")
        .create_with_context(counts.clone())?;
    let value = vec![b'x'; bytes];
    let started = Instant::now();
    let mut messages = 0;
    for key in keys {
        messages += 1;
        let record = BaseRecord::<'_, str, [u8]>::to(topic).payload(&value);
        let mut record = match &key {
            Some(key) => record.key(key),
            None => record.partition(0),
        };
        while let Err((error, back)) = producer.send(record) {
            if error.rdkafka_error_code() != Some(RDKafkaErrorCode::QueueFull) {
                return Err(error.into());
            }
            record = back;
            std::thread::sleep(Duration::from_millis(1));
        }
    }
    producer.flush(Duration::from_secs(120))?;
    let elapsed = started.elapsed();
    let delivered = counts.delivered.load(Ordering::Relaxed);
    anyhow::ensure!(
        delivered == messages,
        "{delivered} of {messages} were delivered"
    );
    Ok(elapsed)
}

/// Calls `visit` with the key and value of every message in the topic.
pub(crate) fn consume(
    bootstrap: &str,
    topic: &str,
    partitions: i32,
    mut visit: impl FnMut(&[u8], &[u8]),
) -> Result<()> {
    let consumer = consumer(bootstrap, topic, partitions, true)?;
    let mut left = partitions;
    while left > 0 {
        match consumer
            .poll(Duration::from_secs(60))
            .context("no message comes")?
        {
            Ok(one) => visit(
                one.key().unwrap_or_default(),
                one.payload().unwrap_or_default(),
            ),
            Err(KafkaError::PartitionEOF(_)) => left -= 1,
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// A consumer of all partitions from their beginning, which commits nothing.
pub(crate) fn consumer(
    bootstrap: &str,
    topic: &str,
    partitions: i32,
    tells_ends: bool,
) -> Result<BaseConsumer> {
    let consumer: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", bootstrap)
        .set("group.id", "bench")
        .set("enable.auto.commit", "false")
        .set("enable.auto.offset.store", "false")
        .set("enable.partition.eof", tells_ends.to_string())
        .set("socket.nagle.disable", "true")
        // By default librdkafka sleeps for a second whenever its queue is full.
        .set("fetch.queue.backoff.ms", "5")
        .create()?;
    let mut all = TopicPartitionList::new();
    for partition in 0..partitions {
        all.add_partition_offset(topic, partition, Offset::Beginning)?;
    }
    consumer.assign(&all)?;
    Ok(consumer)
}

/// Consumers in one group, polled by the calling thread.
pub(crate) struct Group(Vec<BaseConsumer>);

impl Group {
    /// Returns once each member has one partition of the topic, which is still empty.
    pub(crate) fn join(bootstrap: &str, group: &str, topic: &str, members: usize) -> Result<Group> {
        let member = |_| {
            let consumer: BaseConsumer = ClientConfig::new()
                .set("bootstrap.servers", bootstrap)
                .set("group.id", group)
                .set("auto.offset.reset", "earliest")
                .set("heartbeat.interval.ms", "500")
                .create()?;
            consumer.subscribe(&[topic])?;
            Ok(consumer)
        };
        let group = Group((0..members).map(member).collect::<Result<_>>()?);
        crate::wire::with_retries(|| {
            let mut served = 0;
            for member in &group.0 {
                member.poll(Duration::ZERO).transpose()?;
                served += usize::from(member.assignment()?.count() == 1);
            }
            anyhow::ensure!(
                served == members,
                "{served} of {members} members have a partition"
            );
            Ok(())
        })?;
        Ok(group)
    }

    /// Reads `records` records, and returns how many each member got.
    pub(crate) fn read(self, records: u64) -> Result<Vec<u64>> {
        let mut read = vec![0; self.0.len()];
        crate::wire::with_retries(|| {
            for (member, count) in self.0.iter().zip(&mut read) {
                while member.poll(Duration::ZERO).transpose()?.is_some() {
                    *count += 1;
                }
            }
            let sum: u64 = read.iter().sum();
            anyhow::ensure!(
                sum >= records,
                "incomplete: {sum} of {records} records were read"
            );
            Ok(())
        })?;
        // Close the members concurrently: each takes a while to leave, and the remaining ones would
        // rebalance meanwhile.
        std::thread::scope(|scope| {
            for member in self.0 {
                scope.spawn(move || drop(member));
            }
        });
        Ok(read)
    }
}
