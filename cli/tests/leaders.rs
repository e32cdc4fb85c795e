//! Tests `ottla consume` when a partition has no leader or its leader changes. A single real broker
//! leads all of its partitions, so these tests use a mock broker that serves a few APIs.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::{Command, Output};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use ottla_protocol::BatchBuilder;
use ottla_protocol::messages::api_versions_response::ApiVersion;
use ottla_protocol::messages::fetch_response::{FetchableTopicResponse, PartitionData};
use ottla_protocol::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use ottla_protocol::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use ottla_protocol::messages::{
    ApiVersionsResponse, BrokerId, FetchRequest, FetchResponse, ListOffsetsRequest,
    ListOffsetsResponse, MetadataResponse, StrBytes, TopicName, decode_request, encode_response,
};

const FETCH: i16 = 1;
const LIST_OFFSETS: i16 = 2;
const METADATA: i16 = 3;
const API_VERSIONS: i16 = 18;
/// Non-flexible versions, whose request header ends with the client id.
const SERVED: [(i16, i16); 4] = [
    (FETCH, 11),
    (LIST_OFFSETS, 5),
    (METADATA, 5),
    (API_VERSIONS, 0),
];
const NOT_LEADER: i16 = 6;
const UNSUPPORTED_VERSION: i16 = 35;

/// The failure of partition 1 of topic `t`. Partition 0 returns a new record for every fetch.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fault {
    /// The partition has no leader.
    Away,
    /// The leader returns an error for the partition on the first request.
    Starting,
    /// After the first fetch, the metadata names another leader.
    Moved,
}

struct Cluster {
    address: SocketAddr,
    fault: Fault,
    /// The number of requests received per API key.
    asked: Mutex<BTreeMap<i16, u32>>,
}

fn topic() -> TopicName {
    TopicName(StrBytes::from_static_str("t"))
}

impl Cluster {
    fn start(fault: Fault) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let cluster = Arc::new(Cluster {
            address,
            fault,
            asked: Mutex::default(),
        });
        std::thread::spawn(move || {
            for client in listener.incoming() {
                let cluster = Arc::clone(&cluster);
                std::thread::spawn(move || cluster.serve(client.unwrap()));
            }
        });
        address
    }

    /// Serves requests until the client disconnects.
    fn serve(&self, mut client: TcpStream) {
        let mut length = [0; 4];
        while client.read_exact(&mut length).is_ok() {
            let mut frame = vec![0; u32::from_be_bytes(length) as usize];
            client.read_exact(&mut frame).unwrap();
            let number = |at| i16::from_be_bytes([frame[at], frame[at + 1]]);
            let (key, version, name_bytes) = (number(0), number(2), number(8));
            let correlation = i32::from_be_bytes(frame[4..8].try_into().unwrap());
            let body = 10 + usize::try_from(name_bytes).unwrap();
            let body = Bytes::from(frame).slice(body..);
            let answer = self.answer(key, version, correlation, body);
            if client.write_all(&answer).is_err() {
                return;
            }
        }
    }

    fn answer(&self, key: i16, version: i16, correlation: i32, body: Bytes) -> Bytes {
        let times = {
            let mut asked = self.asked.lock().unwrap();
            *asked.entry(key).or_default() += 1;
            asked.clone()
        };
        let answer = match key {
            API_VERSIONS => encode_response(correlation, 0, &versions(version)),
            METADATA => encode_response(correlation, version, &self.metadata()),
            LIST_OFFSETS => {
                let asked: ListOffsetsRequest = decode_request(body, version).unwrap();
                let starting = self.fault == Fault::Starting && times[&LIST_OFFSETS] == 1;
                encode_response(correlation, version, &offsets(&asked, starting))
            }
            FETCH => {
                let asked: FetchRequest = decode_request(body, version).unwrap();
                let moved = self.fault == Fault::Moved && times[&METADATA] < 3;
                encode_response(correlation, version, &records(&asked, moved))
            }
            other => panic!("nobody asks for {other}"),
        };
        answer.unwrap()
    }

    fn metadata(&self) -> MetadataResponse {
        let broker = MetadataResponseBroker::default()
            .with_node_id(BrokerId(1))
            .with_host(StrBytes::from_string(self.address.ip().to_string()))
            .with_port(self.address.port().into());
        let partition = |index: i32| {
            let away = index == 1 && self.fault == Fault::Away;
            MetadataResponsePartition::default()
                .with_partition_index(index)
                .with_leader_id(BrokerId(if away { -1 } else { 1 }))
        };
        let topic = MetadataResponseTopic::default()
            .with_name(Some(topic()))
            .with_partitions([0, 1].map(partition).to_vec());
        MetadataResponse::default()
            .with_brokers(vec![broker])
            .with_topics(vec![topic])
    }
}

fn versions(asked: i16) -> ApiVersionsResponse {
    if asked > 0 {
        return ApiVersionsResponse::default().with_error_code(UNSUPPORTED_VERSION);
    }
    let row = |(key, max)| {
        ApiVersion::default()
            .with_api_key(key)
            .with_max_version(max)
    };
    ApiVersionsResponse::default().with_api_keys(SERVED.map(row).to_vec())
}

/// Each partition has one record.
fn offsets(asked: &ListOffsetsRequest, starting: bool) -> ListOffsetsResponse {
    let one = asked.topics[0].partitions.iter().map(|partition| {
        let away = starting && partition.partition_index == 1;
        ListOffsetsPartitionResponse::default()
            .with_partition_index(partition.partition_index)
            .with_error_code(if away { NOT_LEADER } else { 0 })
            .with_offset(i64::from(partition.timestamp == -1))
    });
    let topic = ListOffsetsTopicResponse::default()
        .with_name(topic())
        .with_partitions(one.collect());
    ListOffsetsResponse::default().with_topics(vec![topic])
}

fn records(asked: &FetchRequest, moved: bool) -> FetchResponse {
    let one = asked.topics[0].partitions.iter().map(|partition| {
        let answer = PartitionData::default().with_partition_index(partition.partition);
        if moved && partition.partition == 1 {
            return answer
                .with_error_code(NOT_LEADER)
                .with_records(Some(Bytes::new()));
        }
        let mut batch = BatchBuilder::new();
        batch.append(1, None, Some(b"v"), &[]);
        let mut batch = batch.build().unwrap().bytes().to_vec();
        batch[..8].copy_from_slice(&partition.fetch_offset.to_be_bytes());
        answer.with_records(Some(Bytes::from(batch)))
    });
    let topic = FetchableTopicResponse::default()
        .with_topic(topic())
        .with_partitions(one.collect());
    FetchResponse::default().with_responses(vec![topic])
}

/// Returns the partitions of the printed records, and the complete output.
fn consume(fault: Fault, more: &[&str]) -> (String, Output) {
    let address = Cluster::start(fault).to_string();
    // Only the wait for a partition that stays away must end by the timeout.
    let timeout = if fault == Fault::Away { "5s" } else { "2m" };
    let output = Command::new(env!("CARGO_BIN_EXE_ottla"))
        .args(["-b", &address, "--timeout", timeout, "consume", "t"])
        .args(["-f", "%p"])
        .args(more)
        .output()
        .unwrap();
    (String::from_utf8(output.stdout.clone()).unwrap(), output)
}

#[test]
fn a_partition_that_cannot_be_read_is_named_and_the_exit_code_tells() {
    let (read, output) = consume(Fault::Away, &["-e"]);
    let said = String::from_utf8(output.stderr).unwrap();
    assert_eq!((&*read, output.status.code()), ("0", Some(7)), "{said}");
    assert!(said.contains("partition 1 of \"t\""), "{said}");
}

#[test]
fn a_broker_that_has_just_started_is_given_time_to_lead_its_partitions() {
    let (read, output) = consume(Fault::Starting, &["-e"]);
    assert!(output.status.success(), "{output:?}");
    assert!(read.contains('0') && read.contains('1'), "{read}");
}

#[test]
fn a_partition_that_moves_is_found_again_while_others_are_busy() {
    let (read, output) = consume(Fault::Moved, &["-n", "100"]);
    assert!(output.status.success(), "{output:?}");
    assert!(read.contains('1'), "{read}");
}
