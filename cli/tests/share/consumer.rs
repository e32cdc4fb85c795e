//! Tests the client's share consumer where the command line does not reach: mixed results, gaps,
//! and the loss of a session or of the membership.

use std::time::Duration;

use ottla_client::cluster::{Access, ClientOptions, Cluster, group_id, str_bytes};
use ottla_client::error::Reason;
use ottla_client::group::offsets::OffsetKind;
use ottla_client::group::plan::Move;
use ottla_client::group::seek;
use ottla_client::record::Record;
use ottla_client::share::AcknowledgeType::{self, Accept, Reject, Release, Renew};
use ottla_client::share::{Acknowledgement, FetchLimits, ShareConsumer};
use ottla_protocol::messages::ShareGroupHeartbeatRequest;
use ottla_testkit::dev::Broker;
use ottla_testkit::wait::{TIMEOUT, until};

use super::Queue;
use crate::free_port;

const NOT_HELD: Option<Reason> = Some(Reason::RecordNotAcquired);

impl Queue {
    pub(super) fn connect(&self) -> Cluster {
        let options = ClientOptions {
            bootstrap: vec![self.broker.address.clone()],
            client_id: "test".to_owned(),
            timeout: TIMEOUT,
            access: Access::default(),
            log_notice: |_| {},
        };
        Cluster::connect(options).unwrap()
    }

    fn join(&self) -> ShareConsumer {
        ShareConsumer::join(self.connect(), "g", &["jobs".to_owned()]).unwrap()
    }
}

fn fetch(consumer: &mut ShareConsumer, records: usize, wait: Duration) -> Vec<Record> {
    let limits = FetchLimits {
        records,
        size_bytes: 1 << 20,
        wait,
    };
    consumer.fetch(limits).unwrap()
}

/// Acquires `count` records, and returns their offsets and delivery counts.
fn take(consumer: &mut ShareConsumer, count: usize) -> Vec<(i64, i16)> {
    let mut taken = Vec::new();
    while taken.len() < count {
        let records = fetch(consumer, count - taken.len(), TIMEOUT);
        assert!(!records.is_empty(), "no more records after {taken:?}");
        taken.extend(
            records
                .iter()
                .map(|it| (it.offset, it.delivery_count.unwrap())),
        );
    }
    taken
}

/// Returns why each acknowledgement failed, or `None` if it succeeded.
fn acknowledge(
    consumer: &mut ShareConsumer,
    all: &[(i64, AcknowledgeType)],
) -> Vec<Option<Reason>> {
    let all = Vec::from_iter(all.iter().map(|&(offset, kind)| Acknowledgement {
        topic: "jobs".to_owned(),
        partition: 0,
        offset,
        kind,
    }));
    let results = consumer.acknowledge(&all).into_iter();
    results
        .map(|result| result.err().map(|error| error.reason))
        .collect()
}

#[test]
fn each_acknowledgement_has_its_own_result() {
    let queue = Queue::new(1);
    queue.run("produce jobs a b c d e f");
    let (mut first, mut second) = (queue.join(), queue.join());
    assert_eq!(take(&mut first, 4), [(0, 1), (1, 1), (2, 1), (3, 1)]);
    assert_eq!(first.lock_duration(), Some(Duration::from_secs(3600)));
    assert_eq!(take(&mut second, 1), [(4, 1)]);
    let mixed = [
        (3, Accept),
        (0, Renew),
        (4, Accept),
        (1, Release),
        (3, Release),
        (2, Reject),
    ];
    let results = acknowledge(&mut first, &mixed);
    assert_eq!(results, [None, None, NOT_HELD, None, NOT_HELD, None]);
    assert_eq!(acknowledge(&mut first, &[(3, Accept)]), [NOT_HELD]);
    // The lag leaves out the two finished records after the start offset.
    queue.wait_for_position(0, 4);
    assert_eq!(take(&mut second, 2), [(1, 2), (5, 1)]);

    // The broker refuses the whole partition for the renewal, and the rest is sent again.
    queue.run("group config g --set share.renew.acknowledge.enable=false");
    until(|| acknowledge(&mut second, &[(1, Renew)]) == [NOT_HELD]);
    assert_eq!(
        acknowledge(&mut second, &[(1, Renew), (5, Accept)]),
        [NOT_HELD, None]
    );

    drop(second);
    assert_eq!(take(&mut first, 2).len(), 2);
    first.close().unwrap();
    let again = queue.run("consume jobs --share g -n 3 -f %o:%D,");
    assert_eq!(again, "0:2,1:4,4:3,");
}

#[test]
fn a_late_acknowledgement_fails_although_another_member_has_finished_the_record() {
    let queue = Queue::new(1);
    queue.run("group config g --set share.record.lock.duration.ms=1s");
    queue.run("produce jobs a");
    let (mut slow, mut other) = (queue.join(), queue.join());
    assert_eq!(take(&mut slow, 1), [(0, 1)]);
    let acquired = std::time::Instant::now();
    queue.run("group config g --reset share.record.lock.duration.ms");
    assert_eq!(take(&mut other, 1), [(0, 2)]);
    assert_eq!(acknowledge(&mut other, &[(0, Accept)]), [None]);
    until(|| acquired.elapsed() > Duration::from_secs(1));
    assert_eq!(acknowledge(&mut slow, &[(0, Release)]), [NOT_HELD]);
}

#[test]
fn start_offsets_are_refused_for_a_group_of_another_type() {
    let queue = Queue::new(1);
    queue.run("group seek classic -t jobs --to start");
    let planned = Move {
        from: None,
        to: 0,
        wanted: 0,
    };
    let moves = [(("jobs".to_owned(), 0), planned)].into();
    let set = seek::commit(
        &mut queue.connect(),
        "classic",
        OffsetKind::ShareStart,
        &moves,
    );
    assert_eq!(set.unwrap_err().reason, Reason::GroupProtocolMismatch);
}

#[test]
fn transaction_markers_do_not_hold_the_start_offset() {
    let queue = Queue::new(1);
    queue.run("topic create input -p 1");
    for value in ["a", "b"] {
        queue.run(&format!("produce input {value}"));
        queue.run("transact --from input --to jobs --group copier -- cat");
    }
    queue.run("produce jobs c");
    let mut consumer = queue.join();
    let taken = take(&mut consumer, 3);
    let accepted = Vec::from_iter(taken.iter().map(|(offset, _)| (*offset, Accept)));
    assert_eq!(acknowledge(&mut consumer, &accepted), [None; 3]);
    // The last marker may have been written after the last record.
    until(|| {
        assert_eq!(fetch(&mut consumer, 10, Duration::ZERO), []);
        queue.json("group lag g")[0]["committed"] == 5
    });
}

#[test]
fn a_consumer_rejoins_its_group_and_continues_after_a_restart_of_the_broker() {
    let folder = tempfile::tempdir().unwrap();
    let port = free_port().to_string();
    let start = |folder: &tempfile::TempDir| Broker::start_on(folder.path(), &port, 0);
    let broker = start(&folder);
    let mut queue = Queue { broker, folder };
    queue.run("topic create jobs -p 1");
    queue.run("produce jobs a b");
    queue.run("group seek g --share -t jobs --to start");
    queue.run("group config g --set share.record.lock.duration.ms=60s");
    let mut consumer = queue.join();

    // The member is removed behind its back, and its thread joins again while the caller is idle.
    let leave = ShareGroupHeartbeatRequest::default()
        .with_group_id(group_id("g"))
        .with_member_id(str_bytes(consumer.member_id()))
        .with_member_epoch(-1);
    let left = queue
        .connect()
        .on_coordinator("g", 1, |_| leave.clone(), |it| it.error_code);
    assert_eq!(left.unwrap().error_code, 0);
    until(|| queue.json("group members g")[0]["member_id"] == consumer.member_id());

    assert_eq!(take(&mut consumer, 2), [(0, 1), (1, 1)]);
    assert_eq!(acknowledge(&mut consumer, &[(0, Accept)]), [None]);
    queue.broker.process.kill().unwrap();
    queue.broker.process.wait().unwrap();
    queue.broker = start(&queue.folder);
    let lost = acknowledge(&mut consumer, &[(1, Accept)]);
    assert!(lost[0].is_some());
    assert_eq!(take(&mut consumer, 1)[0].0, 1);
    assert_eq!(acknowledge(&mut consumer, &[(1, Accept)]), [None]);
    consumer.close().unwrap();
    assert_eq!(queue.json("group describe g")[0]["state"], "Empty");
}
