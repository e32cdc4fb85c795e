//! The good writers and the faulty job. Each write reads a key's value, changes one field and
//! writes the whole value, so good writes carry the job's values on.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use ottla_client::cluster::Cluster;
use ottla_client::error::{Error, Outcome};
use ottla_client::producer::{DeliveryResult, Producer};
use ottla_client::record::Record;
use ottla_client::state::Remote;
use ottla_platform::sleep;
use ottla_state::At;
use ottla_state::topic::ResolvedCut;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::Value;

use super::model::{DELETE, JOB, KEYS, PARTITIONS, TOPIC, apply, key, parsed};

/// The job creates and deletes only the other keys. A good write of those would depend on the job.
const SHARED_KEYS: u32 = 12;
const ATTEMPTS_MAX: u32 = 60;

pub(super) fn retried<T>(mut attempt: impl FnMut() -> Outcome<T>) -> Outcome<T> {
    for _ in 1..ATTEMPTS_MAX {
        match attempt() {
            Err(_) => sleep(Duration::from_millis(300)),
            done => return done,
        }
    }
    attempt()
}

pub(super) struct Writer {
    plain: Producer,
    rng: StdRng,
    scatters: bool,
    last_id: u64,
}

pub(super) fn send(producer: &mut Producer, records: &[Record]) -> Outcome {
    for result in producer.send(TOPIC, records)? {
        if let DeliveryResult::Refused(error) | DeliveryResult::Unknown(error) = result {
            return Err(Error::clone(&error));
        }
    }
    Ok(())
}

impl Writer {
    pub(super) fn new(cluster: Cluster, seed: u64, scatters: bool) -> Writer {
        let mut plain = Producer::new(cluster);
        plain.config.delivery_timeout = Duration::from_secs(120);
        Writer {
            plain,
            rng: StdRng::seed_from_u64(seed),
            scatters,
            last_id: 0,
        }
    }

    pub(super) fn create_keys(&mut self) -> Outcome {
        retried(|| self.plain.wait_for_leaders(TOPIC))?;
        let records = (0..KEYS - 2).map(|number| self.record(number, Value::Null, "/spent", true));
        let records = Vec::from_iter(records);
        send(&mut self.plain, &records)
    }

    /// Makes good writes. Each waits after its read, for a few seconds or until an undo appends.
    pub(super) fn race(&mut self, count: u64, is_appending: &AtomicBool) -> Outcome {
        (0..count).try_for_each(|_| {
            let records = self.changes(0.0)?;
            let waits = 0..self.rng.random_range(0..300);
            for _ in waits.take_while(|_| !is_appending.load(Relaxed)) {
                sleep(Duration::from_millis(10));
            }
            sleep(Duration::from_millis(self.rng.random_range(0..600)));
            self.append(&records)
        })
    }

    pub(super) fn write(&mut self, share_of_job: f64) -> Outcome {
        let records = self.changes(share_of_job)?;
        self.append(&records)
    }

    /// Returns the records that change up to four keys.
    fn changes(&mut self, share_of_job: f64) -> Outcome<Vec<Record>> {
        let mut state = retried(|| self.read())?;
        let is_good = !self.rng.random_bool(share_of_job);
        let keys = if is_good { SHARED_KEYS } else { KEYS };
        let count = self.rng.random_range(2..=4);
        let mut records = Vec::new();
        for number in (0..keys).sample(&mut self.rng, count) {
            let value = state.remove(&key(number)).unwrap_or_default();
            let operations: &[&str] = match (is_good, number < SHARED_KEYS) {
                (true, _) => &[
                    "/spent",
                    "/spent",
                    "/address/zip",
                    "/limit",
                    "/note",
                    DELETE,
                ],
                (false, true) if value.is_null() => continue,
                (false, true) => &["/limit", "/address/city", "/flag"],
                (false, false) => &["/limit", DELETE],
            };
            let operation = operations[self.rng.random_range(0..operations.len())];
            records.push(self.record(number, value, operation, is_good));
        }
        Ok(records)
    }

    /// Appends the records, sometimes in a transaction, which is sometimes aborted.
    fn append(&mut self, records: &[Record]) -> Outcome {
        if self.rng.random_bool(0.6) {
            return send(&mut self.plain, records);
        }
        let begin = || Producer::transactional(self.plain.cluster.another(), "writer", 60_000);
        let mut producer = retried(begin)?;
        let commits = send(&mut producer, records).is_ok() && self.rng.random_bool(0.7);
        // The oracle learns the outcome from the log. A new producer waits for the markers.
        let _either = producer.end_transaction(commits);
        retried(begin).map(drop)
    }

    fn read(&mut self) -> Outcome<BTreeMap<Vec<u8>, Value>> {
        let brokers = &mut Remote::new(&mut self.plain.cluster);
        let latest = ResolvedCut::at(brokers, TOPIC, &At::Latest)?.state(brokers, b"")?;
        let mut state = BTreeMap::new();
        latest.records().visit(brokers, |_, record| {
            state.insert(
                record.key().unwrap_or_default().to_vec(),
                parsed(record.value()),
            );
        })?;
        Ok(state)
    }

    fn record(&mut self, number: u32, mut value: Value, operation: &str, is_good: bool) -> Record {
        self.last_id += 1;
        apply(&mut value, operation, self.last_id, is_good);
        let headers = [
            ("source", if is_good { "shop" } else { JOB }),
            ("operation", operation),
            ("id", &self.last_id.to_string()),
        ];
        let shift = if self.scatters {
            self.rng.random_range(0..2)
        } else {
            0
        };
        let value = (!value.is_null()).then(|| value.to_string().into());
        Record {
            partition: (number as i32 + shift) % PARTITIONS,
            headers: headers
                .map(|(name, text)| (name.into(), Some(text.into())))
                .into(),
            ..Record::new(Some(key(number)), value)
        }
    }
}
