//! Tests of the runner against a real broker. No timing is asserted.

use ottla_bench::peer::{Kind, Peer};
use ottla_bench::queue::count_each_once;
use ottla_bench::target::{Durability, Target};
use ottla_bench::{replay, stored};
use ottla_client::blocking::Client;
use ottla_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use ottla_protocol::messages::{DeleteRecordsRequest, MetadataRequest, TopicName};
use std::path::Path;
use std::time::Duration;

use crate::{bench, places};

fn broker(folder: &Path, settings: &[&str]) -> (Peer, Client) {
    let peer = Peer::start_with(Kind::Ottla, &places(folder), settings).unwrap();
    let client = Client::connect(&peer.bootstrap, "test", Duration::from_secs(60)).unwrap();
    (peer, client)
}

#[test]
fn a_failed_run_is_named_and_takes_no_other_figures_with_it() {
    let folder = tempfile::tempdir().unwrap();
    let (_, earlier) = bench(folder.path(), "start --scale 0.001 --only ottla", true);
    // This limit is too small for the requests of the peak.
    let (peer, mut client) = broker(folder.path(), &["message.max.bytes=100000"]);
    peer.client()
        .unwrap()
        .create_topic("bench-theirs", 1, &[])
        .unwrap();
    let words = format!(
        "peak latency start --scale 0.001 --bootstrap {}",
        peer.bootstrap
    );
    let (said, page) = bench(folder.path(), &words, false);
    assert!(said.contains("Error: peak: run 1 of"), "{said}");
    assert!(said.contains("start is left out: it must start"), "{said}");
    assert!(page.contains("failed: produce: error 10**"), "{page}");
    assert!(page.contains("| acks=all: end to end p99, ms |"), "{page}");
    assert!(page.ends_with(&earlier[earlier.find("### Start").unwrap()..]));
    let all = client
        .call(4, &MetadataRequest::default().with_topics(None))
        .unwrap();
    let left = all.topics.iter().filter(|topic| !topic.is_internal);
    let left: Vec<_> = left
        .map(|topic| topic.name.as_ref().unwrap().as_str())
        .collect();
    assert_eq!(left, ["bench-theirs"]);
}

#[test]
fn one_record_too_few_or_too_many_is_incomplete() {
    let folder = tempfile::tempdir().unwrap();
    let (peer, mut client) = broker(folder.path(), &[]);
    let topic = Target::of(&peer, Durability::Memory).topic(1, &[]).unwrap();
    let load = replay::Load::new(&peer.bootstrap, &topic, 1000, 10_000);
    assert_eq!(replay::run(&load).unwrap().records, 10);
    let check = |acknowledged| stored::check(&peer.bootstrap, &topic, acknowledged);
    check(10).unwrap();
    assert!(check(9).is_err() && check(11).is_err());
    let first = DeleteRecordsTopic::default()
        .with_name(TopicName(topic.clone().into()))
        .with_partitions(vec![DeleteRecordsPartition::default().with_offset(1)]);
    let request = DeleteRecordsRequest::default().with_timeout_ms(60_000);
    client.call(1, &request.with_topics(vec![first])).unwrap();
    let error = check(10).unwrap_err().to_string();
    assert!(
        error.ends_with("10 acknowledged, 10 by end offsets, 9 read"),
        "{error}"
    );
}

#[test]
fn a_missed_or_repeated_offset_fails_the_benchmark() {
    assert_eq!(count_each_once(vec![5..9, 0..5]).unwrap(), 9);
    for (ranges, why) in [
        (vec![0..5, 6..9], "offset 5 was missed"),
        (vec![1..5, 5..9], "offset 0 was missed"),
        (vec![0..5, 4..9], "offset 4 was delivered twice"),
    ] {
        assert_eq!(count_each_once(ranges).unwrap_err().to_string(), why);
    }
}
