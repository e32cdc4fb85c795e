//! Tests quotas on a running broker. The quotas are so low that even a slow machine exceeds them.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use ottla_broker::api;
use ottla_broker::security::quotas::stamp::stamp;
use ottla_client::cluster::{Access, ClientOptions, Cluster, topic_name};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::create_topics_request::CreatableTopic;
use ottla_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use ottla_protocol::messages::{
    self, CreateTopicsRequest, FetchRequest, MetadataRequest, Request, Response,
};
use ottla_testkit::dev::Broker;
use ottla_testkit::http;
use ottla_testkit::wait::until;
use tempfile::TempDir;

fn ottla(broker: &Broker, line: &str) {
    let output = broker.ottla(&Vec::from_iter(line.split(' ')));
    assert!(output.status.success(), "{output:?}");
}

fn limited(quota: &str) -> (Broker, TempDir) {
    let folder = tempfile::tempdir().unwrap();
    let broker = Broker::start(folder.path());
    ottla(&broker, &format!("quota set {quota}"));
    (broker, folder)
}

/// Returns the sum of a metric over all label values.
fn metric(broker: &Broker, name: &str) -> f64 {
    let (_, page) = http::get(&broker.http, "/metrics").unwrap();
    let lines = page.lines().filter(|line| line.starts_with(name));
    let values = lines.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap());
    values.sum()
}

fn connect(broker: &Broker) -> TcpStream {
    let socket = TcpStream::connect(&broker.address).unwrap();
    socket
        .set_read_timeout(Some(Duration::from_secs(60)))
        .unwrap();
    socket
}

/// Sends a request as the client `slow`, which ignores throttling. Returns `None` if no response
/// arrives.
fn call<R: Request<Response: Response>>(
    mut socket: &TcpStream,
    version: i16,
    request: &R,
) -> Option<R::Response> {
    socket
        .write_all(&messages::encode_request(1, "slow", version, request).unwrap())
        .ok()?;
    let mut length = [0; 4];
    socket.read_exact(&mut length).ok()?;
    let mut frame = vec![0; u32::from_be_bytes(length) as usize];
    socket.read_exact(&mut frame).unwrap();
    Some(messages::decode_response(frame.into(), version).unwrap().1)
}

#[test]
fn a_consumer_above_its_quota_gets_one_batch_is_told_and_muted_and_replicas_are_not() {
    let (broker, _folder) = limited("--client-id slow consumer_byte_rate=1");
    ottla(&broker, "topic create t --partitions 1");
    for _ in 0..2 {
        ottla(&broker, &format!("produce t {}", "x".repeat(1000)));
    }
    let partition = FetchPartition::default().with_partition_max_bytes(1 << 20);
    let topic = FetchTopic::default()
        .with_topic(topic_name("t"))
        .with_partitions(vec![partition]);
    let fetch = FetchRequest::default().with_topics(vec![topic]);
    let fetched = |socket: &TcpStream| {
        let told = call(socket, 12, &fetch)?;
        let records = told.responses[0].partitions[0].records.as_ref();
        Some((records.unwrap().len(), told.throttle_time_ms))
    };
    let socket = connect(&broker);
    let (bytes, pause_ms) = fetched(&socket).unwrap();
    assert!(pause_ms as usize > bytes * 1000, "{pause_ms} for {bytes}");
    socket
        .set_read_timeout(Some(Duration::from_millis(300)))
        .unwrap();
    assert_eq!(fetched(&socket), None);
    let of_replica = fetch.clone().with_replica_id(2.into());
    assert_eq!(
        call(&connect(&broker), 12, &of_replica)
            .unwrap()
            .throttle_time_ms,
        0
    );
    ottla(&broker, "quota delete --client-id slow");
    assert_eq!(fetched(&connect(&broker)), Some((2 * bytes, 0)));

    let mut http = TcpStream::connect(&broker.http).unwrap();
    http.write_all(b"GET /metrics HTTP/1.0\r\nHost: localhost\r\n\r\n")
        .unwrap();
    let metrics = std::io::read_to_string(http).unwrap();
    assert!(metrics.contains("ottla_throttled_total{quota=\"consumer_byte_rate\"} 1"));
}

#[test]
fn topics_beyond_the_mutation_rate_are_refused_to_clients_that_know_the_error() {
    let (broker, _folder) = limited("--each user controller_mutation_rate=0.001");
    let create = |version, name, partitions| {
        let topic = CreatableTopic::default()
            .with_name(topic_name(name))
            .with_num_partitions(partitions)
            .with_replication_factor(1);
        let request = CreateTopicsRequest::default().with_topics(vec![topic]);
        let told = call(&connect(&broker), version, &request).unwrap();
        (
            ErrorCode(told.topics[0].error_code),
            told.throttle_time_ms > 0,
        )
    };
    assert_eq!(
        create(7, "a", i32::MAX),
        (ErrorCode::POLICY_VIOLATION, false)
    );
    assert_eq!(create(7, "a", 2), (ErrorCode::NONE, false));
    assert_eq!(
        create(7, "b", 2),
        (ErrorCode::THROTTLING_QUOTA_EXCEEDED, true)
    );
    assert_eq!(create(5, "b", 2), (ErrorCode::NONE, true));
}

#[test]
fn request_time_costs_one_window_at_most_and_then_the_connection_is_read_again() {
    let (broker, _folder) = limited("--user ANONYMOUS --client-id slow request_percentage=1e-9");
    let socket = connect(&broker);
    let pauses = [(); 3].map(|()| {
        call(&socket, 12, &MetadataRequest::default())
            .unwrap()
            .throttle_time_ms
    });
    assert_eq!(pauses, [0, 1000, 1000]);
}

#[test]
fn connections_beyond_the_rate_of_their_address_are_closed() {
    let (broker, _folder) = limited("--each ip connection_creation_rate=1");
    let sockets = [(); 100].map(|()| connect(&broker));
    let served = sockets
        .iter()
        .filter_map(|socket| call(socket, 12, &MetadataRequest::default()));
    assert!((11..90).contains(&served.count()));
}

#[test]
fn default_quotas_limit_the_users_of_http_but_neither_the_archiver_nor_the_registry() {
    let folder = tempfile::tempdir().unwrap();
    let url = format!("ottla.archive.url={}/archive", folder.path().display());
    let settings = [&*url, "ottla.archive.interval.ms=500"];
    let broker = Broker::start_set(&folder.path().join("data"), &settings);
    ottla(&broker, "quota set --each client-id consumer_byte_rate=1");
    ottla(&broker, "topic create t --partitions 1");
    for _ in 0..3 {
        ottla(&broker, &format!("produce t {}", "x".repeat(1000)));
    }
    until(|| {
        let is_archived = metric(&broker, "ottla_archive_copied_bytes_total") > 0.0
            && metric(&broker, "ottla_archive_lag_records") == 0.0;
        assert_eq!(metric(&broker, "ottla_throttled_total"), 0.0);
        is_archived
    });

    ottla(&broker, "quota set --each client-id producer_byte_rate=1");
    let post = |path: &str, json: &str| http::request(&broker.http, "POST", path, json).unwrap();
    let schema = r#"{"schema": "\"string\""}"#;
    until(|| post("/schema-registry/subjects/s/versions", schema).0 == 200);
    assert_eq!(metric(&broker, "ottla_throttled_total"), 0.0);
    let (status, body) = post("/produce/t", r#"{"value": "over the quota"}"#);
    assert_eq!(status, 200, "{body}");
    assert!(metric(&broker, "ottla_throttled_total") > 0.0);
}

#[test]
fn connections_of_services_do_not_use_up_the_rate_of_their_address() {
    let (broker, _folder) = limited("--each ip connection_creation_rate=1");
    let options = ClientOptions {
        bootstrap: vec![broker.address.clone()],
        client_id: "service".to_owned(),
        timeout: Duration::from_secs(60),
        access: Access {
            is_service: true,
            ..Access::default()
        },
        log_notice: |_| {},
    };
    for _ in 0..100 {
        let mut cluster = Cluster::connect(options.clone()).unwrap();
        cluster.metadata(Some(&[]), false).unwrap();
    }
    assert_eq!(metric(&broker, "ottla_throttled_total"), 0.0);
}

fn check_stamps<R: Response + Default + std::fmt::Debug>() {
    let Some(api) = api::find(R::KEY).filter(|api| api.name != "ApiVersions") else {
        return;
    };
    let read = |frame: &bytes::Bytes, version| {
        let decoded = messages::decode_response::<R>(frame.slice(4..), version);
        decoded.unwrap().1
    };
    let mut newer = None;
    for version in (api.serve.min..=api.serve.max).rev() {
        let frame = messages::encode_response(1, version, &R::default()).unwrap();
        let before = format!("{:?}", read(&frame, version));
        match (stamp(R::KEY, version, &frame, 123_456_789), &newer) {
            (Some(stamped), _) => {
                let after = format!("{:?}", newer.insert(read(&stamped, version)));
                let wanted = before.replace("throttle_time_ms: 0", "throttle_time_ms: 123456789");
                assert!(after == wanted && after != before, "{version}: {after}");
            }
            // The codec must not have a throttle time field in this version either.
            (None, Some(newer)) => {
                let encoded = messages::encode_response(1, version, newer);
                assert!(
                    encoded.iter().all(|same| *same == frame),
                    "{api:?} {version}"
                );
            }
            (None, None) => assert!(!before.contains("throttle"), "{api:?}"),
        }
    }
}

#[test]
fn the_pause_is_written_where_each_version_of_each_answer_has_it() {
    macro_rules! check {
        ($($key:literal $name:ident $request:ident $response:ident;)*) => {
            $(check_stamps::<messages::$response>();)*
        };
    }
    ottla_protocol::for_each_api!(check);
}
