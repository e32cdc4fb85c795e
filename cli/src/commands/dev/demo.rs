//! `ottla dev --demo`: a small shop that keeps running, so that there is something to look at. It
//! is an ordinary client of the broker, and touches only topics and groups named `demo-...`.

use std::collections::VecDeque;
use std::time::{Duration, SystemTime};

use ottla_client::cluster::{Access, ClientOptions, Cluster};
use ottla_client::consumer::member::Member;
use ottla_client::consumer::place::ReadPosition;
use ottla_client::consumer::reader::{Reader, ReaderOptions};
use ottla_client::error::{Error, ErrorKind};
use ottla_client::producer::{DeliveryResult, Producer};
use ottla_client::record::Record;
use ottla_client::state::Remote;
use ottla_client::topics::{create, new_topic};
use ottla_protocol::schema_id::{Part, SchemaId};
use ottla_registry::bodies::Registered;
use ottla_registry::encoder::Encoder;
use ottla_state::At;
use ottla_state::topic::ResolvedCut;
use rand::RngExt as _;
use rand::rngs::StdRng;
use serde_json::{Value, json};

use crate::fault::{Fault, Outcome};
use crate::output::notice;
use crate::registry::Registry;

const ORDERS: &str = "demo-orders";
const ACCOUNTS: &str = "demo-accounts";
const JOB: &str = "limit-job";
const ORDER_SCHEMA: &str = r#"{"type": "record", "name": "Order", "namespace": "demo", "fields": [
    {"name": "account", "type": "string"},
    {"name": "item", "type": "string"},
    {"name": "quantity", "type": "int"},
    {"name": "cents", "type": "long"},
    {"name": "status",
     "type": {"type": "enum", "name": "Status", "symbols": ["PLACED", "PAID"]}}]}"#;
const ITEMS: [(&str, i64); 5] = [
    ("tea", 450),
    ("coffee", 890),
    ("mug", 1200),
    ("kettle", 3900),
    ("grinder", 6400),
];
const CITIES: [&str; 5] = ["Prague", "Vienna", "Berlin", "Zürich", "Kraków"];
const ACCOUNT_COUNT: u32 = 40;
const STEP: Duration = Duration::from_millis(250);
/// A faulty job sets credit limits to zero after 10 s, and then every 15 minutes.
const FIRST_FAULT_STEP: u64 = 40;
const FAULT_INTERVAL_STEPS: u64 = 3_600;
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// A failure is reported once it has lasted this many attempts.
const ATTEMPTS_BEFORE_NOTICE: u32 = 10;
const TIMEOUT: Duration = Duration::from_secs(10);

/// Starts the shop's threads, which run until the process ends. The broker runs on if they cannot
/// start.
pub(super) fn start(bootstrap: Vec<String>, registry_urls: &[String], replicas: i16) {
    if let Err(fault) = try_start(bootstrap, registry_urls, replicas) {
        notice!("the demo does not run: {fault}");
    }
}

fn try_start(bootstrap: Vec<String>, registry_urls: &[String], replicas: i16) -> Outcome {
    let no_registry = || Fault::usage("--demo needs the schema registry, and no HTTP port is open");
    let url = registry_urls.first().ok_or_else(no_registry)?.clone();
    let options = ClientOptions {
        bootstrap,
        client_id: "demo-shop".to_owned(),
        timeout: TIMEOUT,
        access: Access::default(),
        log_notice: |_| {},
    };
    let mut shop = Shop::open(&options, &url, replicas)?;
    keep_running("the shop", move || shop.step());
    // Billing keeps up. Shipping reads three of the four orders a second, so its lag grows.
    for (group, records, pause) in [
        ("demo-billing", 1_000, STEP),
        ("demo-shipping", 3, 4 * STEP),
    ] {
        let cluster = Cluster::connect(ClientOptions {
            client_id: group.to_owned(),
            ..options.clone()
        })?;
        let reading = ReaderOptions {
            read_committed: true,
            has_end: false,
            endless: false,
            lost: Some(ReadPosition::Start),
        };
        let mut reader = Reader::new(cluster, reading);
        // A short session lets the demo's next run take over the partitions soon.
        let mut member = Member::new(group, &[ORDERS.to_owned()], ReadPosition::Start, None)
            .with_session(TIMEOUT);
        // Fetched records wait here, so that each is fetched once.
        let mut fetched = VecDeque::new();
        keep_running(group, move || {
            if member.maintain_membership(&mut reader)? {
                if fetched.is_empty() {
                    fetched.extend(reader.poll()?);
                }
                let done = fetched.drain(..fetched.len().min(records));
                let next = done.map(|one| ((one.topic, one.partition), one.offset + 1));
                member.commit(&mut reader.cluster, next.collect())?;
            }
            std::thread::sleep(pause);
            Ok(())
        });
    }
    notice!(
        "  Demo     a shop writes {ORDERS} and {ACCOUNTS}. In 10 s a faulty job sets credit limits to 0:"
    );
    notice!("           find it on the State tab of {ACCOUNTS} in the console, and undo it");
    Ok(())
}

/// Repeats `step` on a thread of its own. A failure is retried, because users kill brokers and
/// delete topics to see what happens.
fn keep_running(name: &'static str, mut step: impl FnMut() -> Outcome + Send + 'static) {
    std::thread::spawn(move || {
        let mut failures = 0;
        loop {
            let Err(fault) = step() else {
                failures = 0;
                continue;
            };
            failures += 1;
            if failures == ATTEMPTS_BEFORE_NOTICE {
                notice!("demo: {name} keeps retrying: {}", fault.what);
            }
            std::thread::sleep(RETRY_AFTER);
        }
    });
}

struct Shop {
    producer: Producer,
    /// The faulty job has its own client id, by which an undo finds it.
    job: Producer,
    encoder: Encoder,
    rng: StdRng,
    steps: u64,
}

impl Shop {
    /// Creates what is missing of the topics, the schema and the accounts.
    fn open(options: &ClientOptions, registry_url: &str, replicas: i16) -> Outcome<Shop> {
        let mut cluster = Cluster::connect(options.clone())?;
        for (name, key, value) in [
            (ORDERS, "retention.ms", "86400000"),
            (ACCOUNTS, "cleanup.policy", "compact"),
        ] {
            let configs = [(key, value), ("ottla.state.window.ms", "86400000")];
            let configs = configs.map(|(key, value)| (key.to_owned(), value.to_owned()));
            let topic = new_topic(name, 3, replicas, &configs);
            match create(&mut cluster, topic, false) {
                Err(error) if error.kind == ErrorKind::Conflict => {}
                created => created?,
            }
        }
        let registry = Registry::at_url(registry_url, TIMEOUT)?;
        let subject = Part::Value.subject(ORDERS);
        let body = json!({"schema": ORDER_SCHEMA});
        let Registered { id, .. } = registry.ask(
            "POST",
            &format!("/subjects/{subject}/versions"),
            Some(&body),
        )?;
        let content = registry.by_id(SchemaId::Number(id))?;
        let schema = registry.parsed(&content, &subject)?.into();
        let mut shop = Shop {
            producer: Producer::new(cluster),
            job: Producer::new(Cluster::connect(ClientOptions {
                client_id: JOB.to_owned(),
                ..options.clone()
            })?),
            encoder: Encoder {
                part: Part::Value,
                id,
                schema,
                message: None,
            },
            rng: rand::make_rng::<StdRng>(),
            steps: 0,
        };
        shop.update_accounts(1..=ACCOUNT_COUNT, "sign-up", |_| {})?;
        let backlog: Outcome<Vec<_>> = (0..200).map(|_| Ok(shop.order()?.0)).collect();
        send(&mut shop.producer, ORDERS, &backlog?)?;
        Ok(shop)
    }

    fn step(&mut self) -> Outcome {
        std::thread::sleep(STEP);
        self.steps += 1;
        let (order, account, cents) = self.order()?;
        send(&mut self.producer, ORDERS, &[order])?;
        // Few accounts change at a time, so that most keep the faulty job's change as their last.
        if self.steps.is_multiple_of(8) {
            self.update_accounts([account], "checkout", |fields| {
                fields["spent_cents"] = json!(
                    fields["spent_cents"]
                        .as_i64()
                        .unwrap_or(0)
                        .saturating_add(cents)
                );
            })?;
        }
        if self.steps % FAULT_INTERVAL_STEPS == FIRST_FAULT_STEP {
            let chosen = (1..=ACCOUNT_COUNT).step_by(3);
            self.update_accounts(chosen, JOB, |fields| fields["credit_limit"] = json!(0))?;
        }
        Ok(())
    }

    /// Returns a new order, with the number of its account and its price.
    fn order(&mut self) -> Outcome<(Record, u32, i64)> {
        let account = self.rng.random_range(1..=ACCOUNT_COUNT);
        let (item, price) = ITEMS[self.rng.random_range(0..ITEMS.len())];
        let quantity = self.rng.random_range(1..=4);
        let status = if self.rng.random_bool(0.8) {
            "PAID"
        } else {
            "PLACED"
        };
        let order = json!({
            "account": account_key(account), "item": item, "quantity": quantity,
            "cents": price * quantity, "status": status,
        });
        let value = self
            .encoder
            .encode(order.to_string().as_bytes())
            .map_err(Fault::usage)?;
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let key = format!(
            "order-{}-{:03}",
            now.as_secs(),
            self.rng.random_range(0..1000)
        );
        let source = if self.rng.random_bool(0.7) {
            "web"
        } else {
            "app"
        };
        Ok((record(key, value, source), account, price * quantity))
    }

    /// Changes accounts, or opens them. It reads them from the topic's state, so that the shop goes
    /// on from what a user has undone or written.
    fn update_accounts(
        &mut self,
        numbers: impl IntoIterator<Item = u32>,
        source: &str,
        change: impl Fn(&mut Value),
    ) -> Outcome {
        let mut brokers = Remote::new(&mut self.producer.cluster);
        let latest = ResolvedCut::at(&mut brokers, ACCOUNTS, &At::Latest)?;
        let mut records = Vec::new();
        for number in numbers {
            let key = account_key(number);
            let stored = latest.get(&mut brokers, &[key.as_bytes()])?.entry;
            let stored = stored.and_then(|entry| serde_json::from_slice(&entry.record.value?).ok());
            let stored = stored.filter(Value::is_object);
            let mut fields = stored.clone().unwrap_or_else(|| {
                let (plan, limit) = if number.is_multiple_of(4) {
                    ("gold", 5_000)
                } else {
                    ("basic", 500)
                };
                let city = CITIES[number as usize % CITIES.len()];
                json!({
                    "plan": plan, "credit_limit": limit, "spent_cents": 0,
                    "address": {"city": city},
                })
            });
            change(&mut fields);
            if stored.as_ref() != Some(&fields) {
                records.push(record(key, fields.to_string().into(), source));
            }
        }
        drop(brokers);
        match source {
            JOB => send(&mut self.job, ACCOUNTS, &records),
            _ => send(&mut self.producer, ACCOUNTS, &records),
        }
    }
}

fn send(producer: &mut Producer, topic: &str, records: &[Record]) -> Outcome {
    // A deleted topic must not be created again by the send, or it could not be undeleted.
    producer.cluster.existing_topics(&[topic.to_owned()])?;
    for result in producer.send(topic, records)? {
        if let DeliveryResult::Refused(error) | DeliveryResult::Unknown(error) = result {
            return Err(Error::clone(&error).into());
        }
    }
    Ok(())
}

fn account_key(number: u32) -> String {
    format!("account-{number:02}")
}

fn record(key: String, value: Vec<u8>, source: &str) -> Record {
    Record {
        headers: vec![(b"source".into(), Some(source.into()))],
        ..Record::new(Some(key.into()), Some(value))
    }
}
