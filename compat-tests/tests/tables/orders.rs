//! The records that the tests of tables produce, and the rows that a plain replay gives for them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_compat_tests::rust_client::{self as client, Record, TIMEOUT};
use ottla_testkit::http;
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer as _, ThreadedProducer};
use serde_json::{Value, json};

pub(super) const STATE: &str = "Shop.orders-now";
pub(super) const LOG: &str = "shop.log";
pub(super) const TOPICS: [&str; 2] = [STATE, LOG];
const PARTITIONS: i32 = 2;
const BAD: &[u8] = b"not Avro";

/// Writes the same Avro records to a topic with a state table and to one with a log table.
pub(super) struct Orders {
    bootstrap: String,
    producer: ThreadedProducer<DefaultProducerContext>,
    /// Consumers that read uncommitted and committed records.
    watchers: [BaseConsumer; 2],
    settled: BTreeSet<(String, Vec<i64>)>,
    schema_ids: Vec<u32>,
    /// The version of the schema for the next records, from 0.
    pub(super) version: usize,
    round: i64,
    /// The fields of each valid value that was sent.
    fields: BTreeMap<Vec<u8>, Value>,
}

/// The committed records of a topic, by partition.
pub(super) struct Replay<'a> {
    orders: &'a Orders,
    is_state: bool,
    partitions: Vec<Vec<Record>>,
}

fn varint(number: i64) -> Vec<u8> {
    let (mut rest, mut bytes) = (number.unsigned_abs() << 1, Vec::new());
    while rest >= 0x80 {
        bytes.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    bytes.push(rest as u8);
    bytes
}

/// The second version widens `id` and adds `amount`.
fn schemas() -> [Value; 2] {
    let note = json!({"name": "note", "type": "string"});
    let tags = json!({"name": "tags", "type": {"type": "array", "items": "long"}});
    let amount = json!({"name": "amount", "type": ["null", "double"], "default": null});
    [
        json!([{"name": "id", "type": "int"}, note, tags]),
        json!([{"name": "id", "type": "long"}, note, tags, amount]),
    ]
    .map(|fields| json!({"type": "record", "name": "Order", "fields": fields}))
}

impl Orders {
    pub(super) fn new(bootstrap: &str, http_address: &str) -> Result<Orders> {
        for (topic, kind) in [(STATE, "state"), (LOG, "log")] {
            let settings = [
                ("ottla.table", kind),
                ("ottla.table.commit.interval.ms", "100"),
            ];
            client::create_topic(bootstrap, topic, PARTITIONS, &settings)?;
        }
        let mut schema_ids = Vec::new();
        for schema in schemas() {
            let body = json!({"schema": schema.to_string()}).to_string();
            let path = "/schema-registry/subjects/orders/versions";
            let (_, answer) = http::request(http_address, "POST", path, &body)?;
            let id = serde_json::from_str::<Value>(&answer)?["id"].as_u64();
            schema_ids.push(u32::try_from(id.context(answer)?)?);
        }
        let settings = [
            ("transactional.id", "orders"),
            ("reconnect.backoff.max.ms", "100"),
            ("retry.backoff.max.ms", "100"),
        ];
        let producer: ThreadedProducer<_> = client::config(bootstrap, &settings).create()?;
        producer.init_transactions(TIMEOUT)?;
        let watcher = |level| client::consumer(bootstrap, &[("isolation.level", level)]);
        Ok(Orders {
            bootstrap: bootstrap.to_owned(),
            producer,
            watchers: [watcher("read_uncommitted")?, watcher("read_committed")?],
            settled: BTreeSet::new(),
            schema_ids,
            version: 0,
            round: 0,
            fields: BTreeMap::new(),
        })
    }

    /// Adds five keys, and changes three earlier ones. Every third round also has an aborted
    /// transaction, a tombstone and two values that are not Avro, one of which is later replaced.
    pub(super) fn round(&mut self) -> Result<()> {
        let round = self.round;
        self.round += 1;
        let new = round * 5;
        let keys = (new..new + 5).chain([0, round, round * 2]);
        let mut changes = Vec::from_iter(keys.map(|key| (key, Some(self.value(key, "paid")))));
        if round % 3 == 1 {
            let aborted = self.value(1, "aborted");
            self.send(&[(1, Some(aborted)), (new - 2, None)])?;
            self.producer.abort_transaction(TIMEOUT)?;
            changes.push((new - 1, None));
            changes.extend([0, new - 3].map(|key| (key, Some(BAD.to_vec()))));
        }
        self.send(&changes)?;
        Ok(self.producer.commit_transaction(TIMEOUT)?)
    }

    fn send(&self, changes: &[(i64, Option<Vec<u8>>)]) -> Result<()> {
        self.producer.begin_transaction()?;
        for (topic, (key, value)) in TOPICS
            .iter()
            .flat_map(|it| changes.iter().map(move |c| (it, c)))
        {
            let (partition, key) = (*key as i32 % PARTITIONS, format!("key-{key}"));
            let header = Header {
                key: "of",
                value: Some(&key),
            };
            let mut record = BaseRecord::to(topic).partition(partition).key(&key);
            record.headers = Some(OwnedHeaders::new().insert(header));
            record.payload = value.as_ref();
            self.producer.send(record).map_err(|(error, _)| error)?;
        }
        Ok(self.producer.flush(TIMEOUT)?)
    }

    fn value(&mut self, key: i64, note: &str) -> Vec<u8> {
        let id = self.fields.len() as i64 + ((self.version as i64) << 40);
        let mut fields = json!({"id": id, "note": note, "tags": [key, self.round]});
        let mut bytes = vec![0];
        bytes.extend(self.schema_ids[self.version].to_be_bytes());
        bytes.extend([id, note.len() as i64].into_iter().flat_map(varint));
        bytes.extend(note.as_bytes());
        bytes.extend([2, key, self.round, 0].into_iter().flat_map(varint));
        if self.version > 0 {
            let amount = key as f64 + 0.5;
            fields["amount"] = amount.into();
            bytes.extend(varint(1).into_iter().chain(amount.to_le_bytes()));
        }
        self.fields.insert(bytes.clone(), fields);
        bytes
    }

    /// Returns the end offsets of a topic, and fails while a transaction there lacks its markers.
    pub(super) fn settle(&mut self, topic: &str) -> Result<Vec<i64>> {
        let timeout = Duration::from_secs(3);
        let ends = |watcher: &BaseConsumer| -> Result<Vec<i64>> {
            // librdkafka asks the leader that it knows until the timeout, even if that is gone.
            watcher.fetch_metadata(Some(topic), timeout)?;
            let end = |partition| Ok(watcher.fetch_watermarks(topic, partition, timeout)?.1);
            (0..PARTITIONS).map(end).collect()
        };
        let (all, stable) = (ends(&self.watchers[0])?, ends(&self.watchers[1])?);
        ensure!(all == stable, "{topic} is stable at {stable:?} of {all:?}");
        self.settled.insert((topic.to_owned(), all));
        Ok(stable)
    }

    /// Whether no transaction was open at a cut. Only then do its offsets alone say what it has.
    pub(super) fn is_settled(&self, topic: &str, cut: Vec<i64>) -> bool {
        self.settled.contains(&(topic.to_owned(), cut))
    }

    pub(super) fn replay(&self, topic: &str) -> Result<Replay<'_>> {
        let settings = [("isolation.level", "read_committed")];
        let read = |partition| client::read_to_end(&self.bootstrap, topic, partition, &settings);
        Ok(Replay {
            orders: self,
            is_state: topic == STATE,
            partitions: (0..PARTITIONS).map(read).collect::<Result<_>>()?,
        })
    }
}

impl Replay<'_> {
    /// Returns the rows and the errors below these offsets.
    pub(super) fn tables(&self, cut: &[i64]) -> Result<[Vec<Value>; 2]> {
        let (mut rows, mut errors) = (Vec::new(), Vec::new());
        for (partition, records) in self.partitions.iter().enumerate() {
            let below = records.iter().filter(|one| one.offset < cut[partition]);
            let mut kept = Vec::from_iter(below);
            if self.is_state {
                let last = BTreeMap::from_iter(kept.iter().map(|one| (&one.key, *one)));
                kept = Vec::from_iter(last.into_values().filter(|one| one.value.is_some()));
            }
            for record in kept {
                let (table, mut row) = match record.value.as_deref() {
                    Some(BAD) => (&mut errors, json!({"value": str::from_utf8(BAD)?})),
                    Some(value) => (&mut rows, self.orders.fields[value].clone()),
                    None => (&mut rows, json!({})),
                };
                if !self.is_state && record.value.as_deref() != Some(BAD) {
                    row["_kafka_tombstone"] = record.value.is_none().into();
                }
                let key = str::from_utf8(record.key.as_deref().context("no key")?)?;
                row["key"] = key.into();
                row["_kafka_partition"] = partition.into();
                row["_kafka_offset"] = record.offset.into();
                row["_kafka_timestamp"] = record.timestamp_ms.map(|ms| ms * 1000).into();
                row["_kafka_headers"] = json!([{"name": "of", "value": key}]);
                table.push(row);
            }
        }
        ensure!(!rows.is_empty(), "the replay has no rows below {cut:?}");
        Ok([rows, errors])
    }
}
