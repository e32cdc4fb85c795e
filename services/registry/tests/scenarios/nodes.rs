//! Tests of registries that share one real broker, which they reach through a relay that can inject
//! failures.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use ottla_client::cluster::{ClientOptions, Cluster};
use ottla_client::error::Outcome;
use ottla_client::producer::Producer;
use ottla_client::{record::Record, topics};
use ottla_config::load::Sources;
use ottla_registry::bodies::Deleted;
use ottla_registry::{MAX_SCHEMA_BYTES, Options, Registry, TOPIC};
use ottla_server::start::{Running, Starting, Storage};
use parking_lot::Mutex;

use super::*;

#[derive(Default)]
struct Relay {
    was_used: AtomicBool,
    is_cut: AtomicBool,
    loses_an_acknowledgement: AtomicBool,
}

impl Relay {
    fn serve(&self, mut client: TcpStream, broker: SocketAddr) -> io::Result<()> {
        self.was_used.store(true, SeqCst);
        let mut broker = TcpStream::connect(broker)?;
        loop {
            let request = frame(&mut client)?;
            broker.write_all(&request)?;
            let (answer, is_produce) = (frame(&mut broker)?, request[4..6] == [0, 0]);
            if self.is_cut.load(SeqCst)
                || is_produce && self.loses_an_acknowledgement.swap(false, SeqCst)
            {
                return Ok(());
            }
            client.write_all(&answer)?;
        }
    }
}

fn frame(from: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut size = [0; 4];
    from.read_exact(&mut size)?;
    let mut frame = size.to_vec();
    from.take(u32::from_be_bytes(size).into())
        .read_to_end(&mut frame)?;
    Ok(frame)
}

fn connect(address: SocketAddr) -> Outcome<Cluster> {
    let options = ClientOptions {
        bootstrap: vec![address.to_string()],
        client_id: "test".into(),
        timeout: Duration::from_secs(30),
        access: Default::default(),
        log_notice: |_| {},
    };
    Cluster::connect_inside(1, options)
}

struct World {
    broker: Running,
    relay: Arc<Relay>,
    relayed: SocketAddr,
}

impl World {
    fn start() -> World {
        let overrides = vec![
            "listeners=PLAINTEXT://127.0.0.1:0".into(),
            "node.id=1".into(),
        ];
        let config = Sources {
            overrides,
            ..Sources::default()
        }
        .load()
        .unwrap()
        .config;
        let broker = Starting::bind(config)
            .unwrap()
            .start(Storage::Memory, None, Default::default(), |_| {})
            .unwrap();
        let (listener, relay) = (
            TcpListener::bind("127.0.0.1:0").unwrap(),
            Arc::<Relay>::default(),
        );
        let address = broker.kafka_addresses()[0].1;
        let world = World {
            broker,
            relay: relay.clone(),
            relayed: listener.local_addr().unwrap(),
        };
        thread::spawn(move || {
            for client in listener.incoming() {
                let relay = relay.clone();
                thread::spawn(move || relay.serve(client?, address));
            }
        });
        world
    }

    fn cluster(&self) -> Cluster {
        connect(self.broker.kafka_addresses()[0].1).unwrap()
    }

    fn registry(&self) -> Registry {
        self.watched_registry(|| {})
    }

    /// Returns a registry that calls `on_lookup` whenever it looks up the id of its topic.
    fn watched_registry(&self, on_lookup: impl Fn() + Send + Sync + 'static) -> Registry {
        let (address, cluster) = (self.relayed, Mutex::new(self.cluster()));
        Registry::new(Options {
            connect: Box::new(move || connect(address)),
            topic_id: Box::new(move || {
                on_lookup();
                Some(cluster.lock().existing_topics(&[TOPIC.into()]).ok()?[0].topic_id)
            }),
            is_deleted: Box::new(|| false),
            undelete: None,
            replication_factor: Box::new(|| 1),
            compatibility: Level::Backward,
            timeout: Duration::from_secs(60),
        })
    }

    fn make_anew(&self, partitions: i32, policy: &str) {
        topics::purge_all(&mut self.cluster(), &[TOPIC.into()]).unwrap();
        let topic = topics::new_topic(
            TOPIC,
            partitions,
            1,
            &[("cleanup.policy".into(), policy.into())],
        );
        topics::create(&mut self.cluster(), topic, false).unwrap();
    }
}

fn add(registry: &Registry, schema: &Value) -> Result<i32, i32> {
    coded(registry.write(&register("s", schema, PLAIN))).map(|made| made.id)
}

#[test]
fn writers_that_race_agree_on_every_id() {
    let world = World::start();
    let nodes = [(); 3].map(|()| world.registry());
    assert_eq!(coded(nodes[0].read(|view| view.by_id(1, None))), Err(40403));
    assert_eq!(add(&nodes[0], &json!("no type")), Err(42201));
    assert!(!world.relay.was_used.load(SeqCst));
    let write = |writer: usize| {
        for number in (0..20).map(|step| (step + writer as i32 / 2 * 7) % 20) {
            let made = nodes[writer % 3]
                .write(&register("s", &numbered(number), PLAIN))
                .unwrap();
            let elsewhere = nodes[(writer + 1) % 3].read(|view| view.by_id(made.id, None));
            assert_eq!(elsewhere.unwrap().content, made.content);
        }
    };
    thread::scope(|scope| (0..6).for_each(|writer| drop(scope.spawn(move || write(writer)))));
    let all = world
        .registry()
        .read(|view| Ok(view.schemas(None, &Default::default(), Deleted::With, false)))
        .unwrap();
    assert_eq!(
        Vec::from_iter(all.iter().map(|one| one.id)),
        Vec::from_iter(1..=20)
    );
}

#[test]
fn a_deletion_whose_answer_is_lost_happens_once() {
    let world = World::start();
    let registry = world.registry();
    assert_eq!(
        [1, 2].map(|number| add(&registry, &numbered(number))),
        [Ok(1), Ok(2)]
    );
    world.relay.loses_an_acknowledgement.store(true, SeqCst);
    let latest = DeleteVersion {
        subject: "s".into(),
        version: Version::Latest,
        permanent: false,
    };
    assert_eq!(registry.write(&latest), Ok(2));
    assert!(!world.relay.loses_an_acknowledgement.load(SeqCst));
    assert_eq!(
        registry.peek(|view| view.versions("s", Deleted::Without)),
        Some(vec![1])
    );
}

#[test]
fn without_the_leader_hits_go_on_and_misses_wait_until_the_stop() {
    let world = World::start();
    let (sender, lookups) = mpsc::channel();
    let registry = world.watched_registry(move || {
        let _test_has_ended = sender.send(thread::current().id());
    });
    let unloaded = world.registry();
    add(&registry, &numbered(1)).unwrap();
    world.relay.is_cut.store(true, SeqCst);
    thread::scope(|scope| {
        let miss = scope.spawn(|| coded(registry.read(|view| view.by_id(2, None))));
        // The first lookup is for the read from memory. The second is for catching up, and comes
        // after the check that refuses new callers of a stopped registry.
        let threads = std::iter::from_fn(|| lookups.recv_timeout(Duration::from_secs(120)).ok());
        let mut of_miss = threads.filter(|id| *id == miss.thread().id());
        assert!(of_miss.nth(1).is_some(), "the miss does not catch up");
        assert_eq!(unloaded.peek(|view| Ok(view.contexts())), None);
        assert!(registry.read(|view| view.by_id(1, None)).is_ok());
        assert_eq!(add(&registry, &numbered(1)), Ok(1));
        assert!(!miss.is_finished(), "the miss has not waited");
        registry.stop();
        assert_eq!(miss.join().unwrap(), Err(50001));
    });
    world.relay.is_cut.store(false, SeqCst);
    assert_eq!(add(&unloaded, &numbered(2)), Ok(2));
}

#[test]
fn a_topic_that_is_made_anew_is_read_anew_and_must_be_fit() {
    let world = World::start();
    let registry = world.registry();
    let sized = |bytes| {
        let mut schema = numbered(0);
        schema["doc"] = "\"".repeat(bytes / 2).into();
        schema
    };
    assert_eq!(add(&registry, &sized(MAX_SCHEMA_BYTES - 200)), Ok(1));
    assert_eq!(add(&registry, &sized(MAX_SCHEMA_BYTES)), Err(42209));
    for (partitions, policy) in [(2, "compact"), (1, "delete"), (1, "compact,delete")] {
        world.make_anew(partitions, policy);
        assert_eq!(coded(registry.read(|view| view.by_id(1, None))), Err(40403));
        assert_eq!(add(&registry, &numbered(1)), Err(50001));
    }
    world.make_anew(1, "compact");
    assert_eq!(add(&registry, &sized(1 << 20)), Err(42209));
    assert_eq!(add(&registry, &numbered(1)), Ok(1));
}

#[test]
fn markers_aborted_records_and_rubbish_are_passed_over() {
    let world = World::start();
    world.make_anew(1, "compact");
    for (id, commit) in [(7, true), (90, false)] {
        let key = json!({"keytype": "SCHEMA", "subject": "m", "version": id}).to_string();
        let value = json!({"id": id, "schema": "\"int\""}).to_string();
        let records = [("rubbish", "x"), (&key, "[]"), (&key, &value)].map(|(key, value)| Record {
            key: Some(key.into()),
            value: Some(value.into()),
            timestamp_ms: -1,
            ..Record::default()
        });
        let mut producer = Producer::transactional(world.cluster(), "mirror", 60_000).unwrap();
        producer.send(TOPIC, &records).unwrap();
        producer.end_transaction(commit).unwrap();
    }
    assert_eq!(add(&world.registry(), &numbered(1)), Ok(8));
}
