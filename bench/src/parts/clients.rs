//! The producer and the consumer group of the equal load, with their default settings.
//!
//! Record n of a load is due n / rate after its start, and goes to partition n modulo the number of
//! active partitions. Its latency counts from that time until the consumer has it, so a stall
//! counts against all records that were due meanwhile. Each record must be received exactly once.

use anyhow::{Context as _, Result, ensure};
use rand::{Rng as _, SeedableRng as _, rngs::StdRng};
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::producer::{BaseRecord, DefaultProducerContext, ThreadedProducer};
use rdkafka::{ClientConfig, Message as _};
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use crate::options::in_clone;
use crate::peer::Places;
use crate::target::Target;

/// How long the consumer waits after the last record was due.
const LATE_MAX: Duration = Duration::from_secs(120);

/// Clients that stay connected between loads.
pub(super) trait Clients {
    /// Runs one load, and returns each record's latency in milliseconds, in the order of sending.
    fn load(&mut self, records: u32, partitions: u32) -> Result<Vec<f64>>;

    /// Returns how many records arrived a second time during the last load.
    fn repeats(&self) -> u32 {
        0
    }
}

pub(super) struct Java(Child);

impl Java {
    pub(super) fn start(places: &Places, target: &Target, topic: &str, rate: u32) -> Result<Java> {
        let mut java = Command::new("java");
        // The quick compiler ends its work within the warm-up, so that it disturbs no load.
        java.args(["-Xmx256m", "-XX:TieredStopAtLevel=1"])
            .arg("-Dorg.slf4j.simpleLogger.defaultLogLevel=error")
            .args(["-cp", &format!("{}/*", places.kafka_jars()?)])
            .arg(in_clone("bench/src/parts/EqualLoad.java"))
            .args([
                &*target.bootstrap,
                topic,
                &target.group(),
                &rate.to_string(),
            ]);
        let child = java.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        Ok(Java(child.context("cannot run java")?))
    }
}

impl Clients for Java {
    fn load(&mut self, records: u32, partitions: u32) -> Result<Vec<f64>> {
        let input = self.0.stdin.as_mut().context("the input is a pipe")?;
        writeln!(input, "{records} {partitions}")?;
        let output = self.0.stdout.as_mut().context("the output is a pipe")?;
        let line = BufReader::new(output).lines().next();
        Ok(serde_json::from_str(
            &line.context("Java's clients failed")??,
        )?)
    }
}

impl Drop for Java {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub(super) struct Librdkafka {
    producer: ThreadedProducer<DefaultProducerContext>,
    consumer: BaseConsumer,
    topic: String,
    rate: u32,
    /// The number of records of the earlier loads.
    sent: u32,
    repeats: u32,
}

impl Librdkafka {
    pub(super) fn start(target: &Target, topic: &str, rate: u32) -> Result<Librdkafka> {
        let mut config = ClientConfig::new();
        let producer = config
            .set("bootstrap.servers", &target.bootstrap)
            .create()?;
        let consumer: BaseConsumer = config
            .set("group.id", target.group())
            .set("auto.offset.reset", "earliest")
            .create()?;
        consumer.subscribe(&[topic])?;
        Ok(Librdkafka {
            producer,
            consumer,
            topic: topic.to_owned(),
            rate,
            sent: 0,
            repeats: 0,
        })
    }

    fn due(&self, began: Instant, number: u32) -> Instant {
        began + Duration::from_secs(number.into()) / self.rate
    }

    fn send(&self, began: Instant, records: u32, partitions: u32) -> Result<()> {
        let mut value = [0_u8; 1000];
        StdRng::seed_from_u64(1).fill_bytes(&mut value);
        for number in 0..records {
            value[..4].copy_from_slice(&(self.sent + number).to_be_bytes());
            let record = BaseRecord::<'_, str, [u8]>::to(&self.topic).payload(&value[..]);
            let record = record.partition((number % partitions) as i32);
            std::thread::sleep(
                self.due(began, number)
                    .saturating_duration_since(Instant::now()),
            );
            self.producer.send(record).map_err(|(error, _)| error)?;
        }
        Ok(())
    }

    fn receive(&self, began: Instant, records: u32) -> Result<(Vec<f64>, u32)> {
        let mut repeats = 0;
        let (mut late_ms, mut received) = (vec![None::<f64>; records as usize], 0);
        while received < records {
            let is_in_time = Instant::now() < self.due(began, records) + LATE_MAX;
            ensure!(
                is_in_time,
                "only {received} of {records} records were received"
            );
            // The consumer also reports errors from which it recovers.
            let polled = self.consumer.poll(Duration::from_secs(1));
            let Some(Ok(record)) = polled.map(|it| it.inspect_err(|e| eprintln!("{e}"))) else {
                continue;
            };
            let number = record.payload().and_then(<[u8]>::first_chunk);
            let number = u32::from_be_bytes(*number.context("a record is too short")?);
            let number = number.wrapping_sub(self.sent);
            // With librdkafka's defaults, a retry or a rebalance may deliver a record again.
            let Some(slot @ None) = late_ms.get_mut(number as usize) else {
                repeats += 1;
                continue;
            };
            *slot = Some(self.due(began, number).elapsed().as_secs_f64() * 1e3);
            received += 1;
        }
        Ok((late_ms.into_iter().flatten().collect(), repeats))
    }
}

impl Clients for Librdkafka {
    fn load(&mut self, records: u32, partitions: u32) -> Result<Vec<f64>> {
        let (clients, began) = (&*self, Instant::now());
        let (late_ms, repeats) = std::thread::scope(|scope| {
            let sender = scope.spawn(move || clients.send(began, records, partitions));
            let received = clients.receive(began, records);
            crate::joined(sender).and(received)
        })?;
        (self.sent, self.repeats) = (self.sent + records, repeats);
        Ok(late_ms)
    }

    fn repeats(&self) -> u32 {
        self.repeats
    }
}
