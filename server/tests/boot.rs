//! Tests of a complete in-process broker with real sockets and a real directory: start, produce,
//! fetch, crash and restart, and every case in which startup must fail.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, TcpListener};
use std::path::Path;

use ottla_config::Config;
use ottla_controller::command::{ConfigAlteration, ConfigChange};
use ottla_controller::record::ConfigResource;
use ottla_controller::tier::{TierChange, TierIndex};
use ottla_controller::{Command, CommandReply};
use ottla_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use ottla_protocol::messages::{
    ApiVersionsRequest, BrokerId, FetchRequest, FetchResponse, MetadataRequest, encode_request,
};
use ottla_protocol::types::Offset;
use ottla_server::net::BindError;
use ottla_server::start::{Running, StartError, Storage};
use ottla_storage::disk::LockError;
use ottla_storage::layout::LayoutError;

use crate::client::{self, Client, topic_name};

fn config(dir: &Path, listener: &str) -> Config {
    config_of(dir, &[("node.id", "1"), ("listeners", listener)])
}

fn config_of(dir: &Path, pairs: &[(&str, &str)]) -> Config {
    let mut all = vec![
        ("log.dirs", dir.to_str().unwrap()),
        ("ottla.http.listeners", ""),
    ];
    all.extend_from_slice(pairs);
    Config::from_pairs(all).unwrap()
}
fn start(dir: &Path) -> Running {
    client::start(config(dir, "PLAINTEXT://127.0.0.1:0"), Storage::Disk).unwrap()
}

fn refused(config: Config) -> StartError {
    match client::start(config, Storage::Disk) {
        Ok(_) => panic!("the broker started"),
        Err(error) => error,
    }
}

fn values(from: usize, count: usize) -> Vec<String> {
    (from..from + count).map(|n| format!("value-{n}")).collect()
}

#[test]
fn acknowledged_records_survive_a_broker_that_is_dropped_without_closing() {
    let dir = tempfile::tempdir().unwrap();
    let mut expected = Vec::new();
    for round in 0..4 {
        let running = start(dir.path());
        let mut client = Client::connect(&running);
        if round == 0 {
            client.create_topic("events", 3);
        }
        assert_eq!(client.read_all("events", 1), expected, "round {round}");
        for _ in 0..5 {
            let batch = values(expected.len(), 10);
            assert_eq!(client.produce("events", 1, &batch), expected.len() as i64);
            expected.extend(batch);
        }
        assert_eq!(client.read_all("events", 1), expected);
        drop(running);
    }
}

#[test]
fn a_clean_stop_leaves_nothing_to_check_and_a_new_leader_epoch_begins() {
    let dir = tempfile::tempdir().unwrap();
    let running = start(dir.path());
    let mut client = Client::connect(&running);
    client.create_topic("t", 1);
    client.produce("t", 0, &values(0, 100));
    running.stop().unwrap();
    assert!(dir.path().join(".kafka_cleanshutdown").exists());
    let running = start(dir.path());
    assert!(!dir.path().join(".kafka_cleanshutdown").exists());
    let mut client = Client::connect(&running);
    assert_eq!(client.read_all("t", 0).len(), 100);
    let request = MetadataRequest::default().with_topics(None);
    let metadata = client.call(12, &request);
    let epoch = metadata.topics[0].partitions[0].leader_epoch;
    assert!(epoch >= 1, "{epoch}");
    running.stop().unwrap();
}

#[test]
fn a_broker_in_memory_serves_and_forgets() {
    let dir = tempfile::tempdir().unwrap();
    let config = config(&dir.path().join("unused"), "PLAINTEXT://127.0.0.1:0");
    let running = client::start(config, Storage::Memory).unwrap();
    let mut client = Client::connect(&running);
    client.create_topic("t", 1);
    client.produce("t", 0, &values(0, 7));
    assert_eq!(client.read_all("t", 0), values(0, 7));
    running.stop().unwrap();
    assert!(!dir.path().join("unused").exists());
}

#[test]
fn a_fetch_waits_for_records_and_is_woken_by_them() {
    let dir = tempfile::tempdir().unwrap();
    let running = start(dir.path());
    let mut client = Client::connect(&running);
    client.create_topic("t", 1);
    let partition = FetchPartition::default().with_partition_max_bytes(1 << 20);
    let topic = FetchTopic::default()
        .with_topic(topic_name("t"))
        .with_partitions(vec![partition]);
    let request = FetchRequest::default()
        .with_replica_id(BrokerId(-1))
        .with_min_bytes(1)
        .with_session_epoch(-1)
        .with_topics(vec![topic]);
    let has_records = |response: FetchResponse| {
        let records = &response.responses[0].partitions[0].records;
        records.as_ref().is_some_and(|records| !records.is_empty())
    };
    let mut reader = Client::connect(&running);
    // The client times out long before this, so only the append can end the wait.
    reader.send(11, &request.clone().with_max_wait_ms(3_600_000));
    // The broker has had its chance to take that fetch once a later one has waited and expired.
    assert!(!has_records(
        client.call(11, &request.with_max_wait_ms(200))
    ));
    client.produce("t", 0, &values(0, 1));
    assert!(has_records(reader.receive(11)));
}

#[test]
fn garbage_ends_its_own_connection_and_no_other() {
    let dir = tempfile::tempdir().unwrap();
    let running = start(dir.path());
    let mut good = Client::connect(&running);
    let hostile: [&[u8]; 6] = [
        &[0xff; 64],
        &[0, 0, 0, 0],
        &[0x7f, 0xff, 0xff, 0xff, 1, 2, 3],
        &[0, 0, 0, 8, 0x03, 0xe7, 0, 0, 0, 0, 0, 1],
        &[0, 0, 0, 3, 0, 3, 0],
        b"GET / HTTP/1.1\r\n\r\n",
    ];
    for bytes in hostile {
        let mut bad = Client::connect(&running);
        bad.stream.write_all(bytes).unwrap();
        assert!(bad.is_closed(), "{bytes:?}");
    }
    let versions = good.call(0, &ApiVersionsRequest::default());
    assert!(versions.api_keys.len() > 20);
}

#[test]
fn a_port_in_use_is_named() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let dir = tempfile::tempdir().unwrap();
    let listener = format!("PLAINTEXT://{}", taken.local_addr().unwrap());
    let error = refused(config(dir.path(), &listener));
    assert!(
        matches!(error, StartError::Bind(BindError::InUse { .. })),
        "{error}"
    );
    let port = taken.local_addr().unwrap().port().to_string();
    assert!(error.to_string().contains(&port));
    assert_eq!(
        std::fs::read_dir(dir.path()).unwrap().count(),
        0,
        "nothing was touched"
    );
}

#[test]
fn a_directory_in_use_or_of_another_node_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let running = start(dir.path());
    let error = refused(config(dir.path(), "PLAINTEXT://127.0.0.1:0"));
    let StartError::LogDir(error) = error else {
        panic!("{error}")
    };
    assert!(
        matches!(error.source, LayoutError::Locked(LockError::Held { .. })),
        "{error}"
    );
    running.stop().unwrap();

    let other = config_of(
        dir.path(),
        &[("node.id", "2"), ("listeners", "PLAINTEXT://:0")],
    );
    let StartError::LogDir(error) = refused(other) else {
        panic!()
    };
    assert!(
        matches!(error.source, LayoutError::OtherNode { .. }),
        "{error}"
    );
}

#[test]
fn a_full_pipeline_is_answered_in_order() {
    let dir = tempfile::tempdir().unwrap();
    let running = start(dir.path());
    let mut client = Client::connect(&running);
    let mut frames = Vec::new();
    for correlation_id in 0..500 {
        let request = ApiVersionsRequest::default();
        frames.extend_from_slice(&encode_request(correlation_id, "x", 0, &request).unwrap());
    }
    let mut writer = client.stream.try_clone().unwrap();
    let sender = std::thread::spawn(move || writer.write_all(&frames).unwrap());
    for expected in 0..500 {
        let frame = client.frame();
        assert_eq!(i32::from_be_bytes(frame[..4].try_into().unwrap()), expected);
    }
    sender.join().unwrap();
}

#[test]
fn a_client_that_gives_up_is_noticed_while_all_its_requests_wait() {
    let dir = tempfile::tempdir().unwrap();
    let running = start(dir.path());
    let mut client = Client::connect(&running);
    client.create_topic("t", 1);
    let partition = FetchPartition::default().with_partition_max_bytes(1 << 20);
    let topic = FetchTopic::default()
        .with_topic(topic_name("t"))
        .with_partitions(vec![partition]);
    let request = FetchRequest::default()
        .with_replica_id(BrokerId(-1))
        .with_max_wait_ms(600_000)
        .with_min_bytes(1)
        .with_session_epoch(-1)
        .with_topics(vec![topic]);
    // Send more requests than the broker starts at once, and more than it reads.
    for correlation_id in 0..400 {
        let frame = encode_request(correlation_id, "x", 11, &request).unwrap();
        client.stream.write_all(&frame).unwrap();
    }
    client.stream.shutdown(Shutdown::Write).unwrap();
    match client.stream.read(&mut [0; 16]) {
        Ok(read) => assert_eq!(read, 0, "it was answered"),
        Err(error) => assert_eq!(error.kind(), ErrorKind::ConnectionReset),
    }
}

#[test]
fn a_broker_with_tiered_records_needs_the_tier_and_must_not_compact_them() {
    let (dir, archive) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let url = format!("file://{}", archive.path().display());
    let with = |pairs: &[(&str, &str)]| {
        let listener = [("node.id", "1"), ("listeners", "PLAINTEXT://127.0.0.1:0")];
        config_of(dir.path(), &[&listener, pairs].concat())
    };
    let system = ("remote.log.storage.system.enable", "true");
    let url = ("ottla.archive.url", url.as_str());
    let running = client::start(with(&[system, url]), Storage::Disk).unwrap();
    let mut client = Client::connect(&running);
    client.create_topic("t", 1);
    client.produce("t", 0, &values(0, 5));
    let submit = |command| {
        let (done, replies) = std::sync::mpsc::channel();
        let done = Box::new(move |reply| done.send(reply).unwrap());
        running.broker().controller.submit(command, done);
        replies.recv().unwrap()
    };
    submit(Command::AlterConfigs {
        resources: vec![ConfigAlteration {
            resource: ConfigResource::Topic("t".into()),
            change: ConfigChange::Replace(vec![("remote.storage.enable".into(), "true".into())]),
        }],
        validate_only: false,
    });
    let image = running.broker().metadata.image();
    let topic = image.topics.by_name("t").unwrap();
    let leader_epoch = topic.partitions[0].leader_epoch;
    let index = TierIndex {
        version: 1,
        end: Offset(5),
        last_epoch: Some(leader_epoch),
        ..TierIndex::default()
    };
    let reply = submit(Command::AlterTier(TierChange {
        topic_id: topic.id,
        partition: 0,
        leader_epoch,
        start: Offset::ZERO,
        index: Some((0, index)),
    }));
    assert!(matches!(reply, CommandReply::TierAltered(Ok(_))));
    running.stop().unwrap();

    for pairs in [[system], [url]] {
        let error = refused(with(&pairs));
        assert!(matches!(error, StartError::TierTurnedOff(_)), "{error}");
    }
    let error = refused(with(&[system, url, ("log.cleanup.policy", "compact")]));
    assert!(matches!(error, StartError::TierCompacted(_)), "{error}");
    let running = client::start(with(&[system, url]), Storage::Disk).unwrap();
    assert_eq!(Client::connect(&running).read_all("t", 0), values(0, 5));
}
