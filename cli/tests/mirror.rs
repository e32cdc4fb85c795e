//! Tests mirror topics on real brokers, written the way links and restores write them.

use ottla_testkit::wait::until_some;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use bytes::Bytes;
use ottla_client::cluster::offsets::{At, Leaders};
use ottla_client::cluster::{Access, ClientOptions, Cluster, str_bytes, topic_name};
use ottla_client::configuration::{Resource, change};
use ottla_client::error::{Outcome, Reason};
use ottla_client::mirror::{BatchRange, Limits, MIRROR_OF};
use ottla_protocol::continuity::{self, Continuity, Evidence, Position};
use ottla_protocol::messages as api;
use ottla_protocol::{BatchBuilder, LeaderEpoch, Offset, ProducerId};
use ottla_storage::log::{AppendTimeMetadata, Marker, Span};
use ottla_testkit::dev::Broker;

use crate::{OTTLA, free_port};

/// 2020-01-01
const THEN_MS: i64 = 1_577_836_800_000;

/// Returns a batch of two records whose keys and values are their offsets. Odd producer ids are
/// transactional.
fn batch(offset: i64, id: i64, epoch: i16) -> Bytes {
    let batch = BatchBuilder::new()
        .base_offset(Offset(offset))
        .leader_epoch(LeaderEpoch(77));
    let mut batch = batch
        .producer(ProducerId(id), epoch, 0)
        .transactional(id % 2 == 1);
    for text in [offset, offset + 1].map(|offset| offset.to_string()) {
        batch.append(THEN_MS, Some(text.as_bytes()), Some(text.as_bytes()), &[]);
    }
    batch.build().unwrap().freeze()
}

fn commit(offset: i64, id: i64) -> Bytes {
    let marker = Marker {
        producer_id: ProducerId(id),
        producer_epoch: 9,
        committed: true,
        coordinator_epoch: 99,
        stamp_ms: None,
    };
    let mut batch = marker.batch(THEN_MS).unwrap();
    batch.stamp(Offset(offset), LeaderEpoch(77));
    batch.freeze()
}

fn times(from: i64, end: i64, time_ms: i64) -> Option<Bytes> {
    let spans = vec![Span {
        from: Offset(from),
        end: Offset(end),
        time_ms,
    }];
    Some(
        AppendTimeMetadata {
            spans,
            ..AppendTimeMetadata::default()
        }
        .encode(),
    )
}

/// Returns a batch range with an append time of `from` seconds into 2020.
fn batch_range(from: i64, end: i64, batches: &[Bytes]) -> BatchRange {
    BatchRange {
        from,
        end,
        batches: batches.concat().into(),
        append_metadata: times(from, end, THEN_MS + from * 1000),
        ..BatchRange::default()
    }
}

fn start_at(from: i64, start: i64) -> BatchRange {
    BatchRange {
        log_start_offset: start,
        ..BatchRange::lost(from, start)
    }
}

fn content(batch_range: &BatchRange) -> Vec<(i64, u32)> {
    batch_range
        .headers()
        .map(|one| (one.base_offset.0, one.crc))
        .collect()
}

/// A topic with one partition.
struct Topic {
    bootstrap: String,
    cluster: Cluster,
    at: At,
}

impl Topic {
    fn of(bootstrap: &str, name: &str) -> Topic {
        let options = ClientOptions {
            bootstrap: bootstrap.split(',').map(str::to_owned).collect(),
            client_id: "test".to_owned(),
            timeout: Duration::from_secs(60),
            access: Access::default(),
            log_notice: |_| {},
        };
        Topic {
            bootstrap: bootstrap.to_owned(),
            cluster: until_some(|| Cluster::connect(options.clone()).ok()),
            at: (name.to_owned(), 0),
        }
    }

    fn mirror(bootstrap: &str, name: &str, more: &str) -> Topic {
        let mut topic = Topic::of(bootstrap, name);
        let create = format!("topic create {name} --partitions 1 -c {MIRROR_OF}=restore:x {more}");
        until_some(|| topic.ottla(&format!("{create} --if-not-exists")).ok());
        assert_eq!(topic.end(), 0);
        topic
    }

    fn ottla(&self, line: &str) -> Result<String, String> {
        let words = line.split_whitespace().chain(["-b", &self.bootstrap]);
        let output = Command::new(OTTLA).args(words).output().unwrap();
        match output.status.success() {
            true => Ok(String::from_utf8(output.stdout).unwrap()),
            false => Err(String::from_utf8(output.stderr).unwrap()),
        }
    }

    fn leaders(&mut self) -> Leaders {
        let topics = [self.at.0.clone()].into();
        until_some(|| {
            self.cluster
                .leaders(&topics)
                .ok()
                .filter(|all| !all.is_empty())
        })
    }

    fn leader(&mut self) -> i32 {
        self.leaders()[&self.at]
    }

    fn end(&mut self) -> i64 {
        until_some(|| {
            let (leaders, asked) = (self.leaders(), [self.at.clone()].into());
            self.cluster
                .mirror_ends(&leaders, &asked)
                .remove(&self.at)?
                .ok()
        })
    }

    fn try_write(&mut self, batch_range: BatchRange) -> Outcome {
        let (leaders, asked) = (self.leaders(), [(self.at.clone(), batch_range)].into());
        self.cluster
            .write_ranges(&leaders, &asked)
            .remove(&self.at)
            .unwrap()
    }

    fn write(&mut self, batch_range: BatchRange) {
        until_some(|| {
            let from = self.end();
            let written = self.try_write(BatchRange {
                from,
                ..batch_range.clone()
            });
            written
                .inspect_err(|fault| assert!(fault.is_retriable(), "{fault}"))
                .ok()
        });
    }

    fn fetch_from(&mut self, broker: i32, from: i64) -> Outcome<BatchRange> {
        let (broker, from) = ([(self.at.clone(), broker)], [(self.at.clone(), from)]);
        let mut all = self
            .cluster
            .fetch_ranges(&broker.into(), &from.into(), Limits::default());
        all.remove(&self.at).unwrap()
    }

    fn fetch(&mut self, from: i64) -> Outcome<BatchRange> {
        let leader = self.leader();
        self.fetch_from(leader, from)
    }

    /// Produces the first batch of a local producer. Returns its offset, or the broker's error.
    fn produce(&mut self, id: i64) -> Result<i64, String> {
        use api::produce_request::{PartitionProduceData, TopicProduceData};
        let data = PartitionProduceData::default().with_records(Some(batch(0, id, 0)));
        let topic = TopicProduceData::default().with_name(topic_name(&self.at.0));
        let request = api::ProduceRequest::default()
            .with_transactional_id((id % 2 == 1).then(|| str_bytes("x").into()))
            .with_acks(-1)
            .with_timeout_ms(30_000)
            .with_topic_data(vec![topic.with_partition_data(vec![data])]);
        let leader = self.leader();
        let answer = self
            .cluster
            .on_broker(leader, 11, |_| request)
            .map_err(|fault| fault.what)?;
        match &answer.responses[0].partition_responses[0] {
            one if one.error_code == 0 => Ok(one.base_offset),
            one => Err(format!("{:?}", one.error_message)),
        }
    }

    /// Writes a commit marker as a local coordinator would, and returns the error code.
    fn commit(&mut self, id: i64) -> i16 {
        use api::write_txn_markers_request::{WritableTxnMarker, WritableTxnMarkerTopic};
        let topic = WritableTxnMarkerTopic::default().with_name(topic_name(&self.at.0));
        let marker = WritableTxnMarker::default()
            .with_producer_id(id.into())
            .with_transaction_result(true)
            .with_topics(vec![topic.with_partition_indexes(vec![0])]);
        let request = api::WriteTxnMarkersRequest::default().with_markers(vec![marker]);
        self.cluster.any(|_| request).unwrap().markers[0].topics[0].partitions[0].error_code
    }

    fn set(&mut self, key: &str, value: Option<&str>) {
        let changed = [(key.to_owned(), value.map(str::to_owned))].into();
        change(
            &Resource::Topic(&self.at.0),
            &changed,
            false,
            &mut self.cluster,
        )
        .unwrap();
    }

    fn committed(&self) -> String {
        let line = format!(
            "consume {} --offset start -e --read-committed -f %s\\n",
            self.at.0
        );
        self.ottla(&line).unwrap().trim().replace('\n', " ")
    }
}

const FOR_EVER: &str = "-c retention.ms=-1";

#[test]
fn a_mirror_keeps_offsets_and_bytes_and_its_release_frees_the_producer_ids() {
    let data = tempfile::tempdir().unwrap();
    let broker = Broker::start(data.path());
    let mut first = Topic::mirror(&broker.address, "first", FOR_EVER);
    let batches = [
        batch(0, 2, 0),
        batch(5, 4, 9),
        batch(7, 1, 9),
        commit(9, 1),
        batch(10, 3, 9),
    ];
    first.set("max.message.bytes", Some("1"));
    first.write(batch_range(0, 12, &batches));
    first.set("max.message.bytes", None);
    assert_eq!(
        content(&first.fetch(0).unwrap()),
        content(&batch_range(0, 12, &batches))
    );
    assert!(first.produce(2).unwrap_err().contains("is a mirror"));
    assert_eq!((first.commit(3), first.end()), (0, 12));
    assert_eq!(first.fetch(0).unwrap().last_stable_offset, 10);

    first.set(MIRROR_OF, None);
    assert_eq!([2, 4, 2].map(|id| first.produce(id).unwrap()), [13, 15, 13]);
    assert_eq!((first.commit(1), first.commit(3)), (0, 0));
    assert_eq!(first.committed(), "0 1 5 6 7 8 0 1 0 1");
    assert_eq!(
        first
            .try_write(batch_range(19, 20, &[]))
            .unwrap_err()
            .reason,
        Reason::MirrorWriteRefused
    );

    // Fail over, and fail back.
    let mut second = Topic::mirror(&broker.address, "second", FOR_EVER);
    second.write(first.fetch(0).unwrap());
    (0..2).for_each(|_| second.cluster.release("second").unwrap());
    assert_eq!(second.produce(6), Ok(19));
    first.set(MIRROR_OF, Some("link:back"));
    first.write(second.fetch(19).unwrap());
    let [one, other] = [&mut first, &mut second].map(|topic| topic.fetch(0).unwrap());
    assert_eq!(
        (content(&one), &one.append_metadata),
        (content(&other), &other.append_metadata)
    );
    first.cluster.release("first").unwrap();
    assert_eq!([6, 4].map(|id| first.produce(id).unwrap()), [21, 15]);
}

#[test]
fn an_epoch_that_ends_at_a_newer_log_start_offset_does_not_rule_out_a_truncation() {
    let data = tempfile::tempdir().unwrap();
    let broker = Broker::start(data.path());
    let mut topic = Topic::mirror(&broker.address, "t", FOR_EVER);
    topic.write(start_at(0, 101));
    topic.write(batch_range(101, 103, &[batch(101, 2, 0)]));
    let leader = topic.leader();
    let mut check = |end: i64| {
        let copy = Position {
            end: Offset(end),
            checked_in: Some(LeaderEpoch(0)),
            ..Position::default()
        };
        let epochs = topic.cluster.end_of_epoch(leader, &topic.at, &copy);
        // These bounds were read before the last removal.
        let log = Evidence {
            start: Offset(100),
            high_watermark: Offset(103),
            end: Offset(103),
            epochs: epochs.unwrap(),
            ..Evidence::default()
        };
        continuity::check(&copy, &log)
    };
    assert_eq!(check(97), Continuity::Gap(Offset(0)..Offset(100)));
    assert_eq!(check(101), Continuity::Unknown);
    assert_eq!(check(102), Continuity::Diverged { at: Offset(101) });
}

#[test]
fn a_local_transaction_from_before_the_mirror_ends_after_the_release() {
    let data = tempfile::tempdir().unwrap();
    let broker = Broker::start_set(
        data.path(),
        &["transaction.partition.verification.enable=false"],
    );
    let mut topic = Topic::mirror(&broker.address, "t", FOR_EVER);
    topic.set(MIRROR_OF, None);
    assert_eq!(topic.produce(1), Ok(0));
    topic.set(MIRROR_OF, Some("link:back"));
    topic.write(batch_range(2, 4, &[batch(2, 3, 9)]));
    assert_eq!((topic.commit(1), topic.end()), (19, 4));
    topic.set(MIRROR_OF, None);
    assert_eq!(
        (topic.produce(3), topic.commit(1), topic.commit(3)),
        (Ok(5), 0, 0)
    );
    assert_eq!(topic.committed(), "0 1 0 1");
}

#[test]
fn what_is_no_stretch_of_this_log_is_refused_whole() {
    let data = tempfile::tempdir().unwrap();
    let broker = Broker::start(data.path());
    let mut topic = Topic::mirror(&broker.address, "t", "");
    topic.write(batch_range(0, 2, &[batch(0, 2, 0)]));
    let followed_by = |bad: Bytes| batch_range(2, 9, &[batch(2, 2, 0), bad]);
    let with = |append_metadata| BatchRange {
        append_metadata,
        ..followed_by(Bytes::new())
    };
    let mut control = BatchBuilder::new()
        .base_offset(Offset(4))
        .producer(ProducerId(1), 0, 0)
        .control(true);
    control.append(0, None, None, &[]);
    for (bad, why) in [
        (followed_by(batch(4, 2, 0).slice(..70)), "whole batches"),
        (followed_by(changed(70, 0xff)), "checksum"),
        (followed_by(changed(16, 1)), "magic 1"),
        (followed_by(batch(3, 2, 0)), "not increasing"),
        (followed_by(batch(8, 2, 0)), "beyond the end"),
        (
            followed_by(control.build().unwrap().freeze()),
            "not a transaction marker",
        ),
        (batch_range(2, 3, &[batch(1, 2, 0)]), "logs differ"),
        (batch_range(2, i64::MAX, &[]), "are invalid"),
        (batch_range(0, 9, &[]), "ends at 2"),
        (with(Some(Bytes::from_static(b"\xff"))), "cannot be decoded"),
        (with(times(2, 4, 9 * THEN_MS)), "clocks"),
    ] {
        let fault = topic.try_write(bad).unwrap_err();
        assert!(fault.to_string().contains(why), "{fault}");
        assert_eq!((fault.is_retriable(), topic.end()), (why == "ends at 2", 2));
    }
    assert_eq!(
        topic.fetch(3).unwrap_err().reason,
        Reason::SourceEndsEarlier
    );
    topic.write(batch_range(2, 6, &[batch(2, 1, 0), batch(4, 3, 0)]));
    assert_eq!(
        topic.try_write(BatchRange::lost(6, 7)).unwrap_err().reason,
        Reason::MirrorWriteRefused
    );
}

#[test]
fn a_batch_may_begin_in_a_gap_that_the_log_start_offset_has_not_passed() {
    let data = tempfile::tempdir().unwrap();
    let broker = Broker::start(data.path());
    let mut topic = Topic::mirror(&broker.address, "t", FOR_EVER);
    topic.write(batch_range(0, 2, &[batch(0, 2, 0)]));
    // A mirror shows a gap like this to a second link, until its own log start offset has moved.
    topic.write(batch_range(2, 3, &[]));
    topic.write(batch_range(3, 6, &[batch(2, 2, 0), batch(4, 2, 0)]));
    assert_eq!(topic.committed(), "0 1 3 4 5");
}

#[test]
fn a_thousand_partitions_that_are_added_to_a_mirror_are_asked_at_once() {
    let data = tempfile::tempdir().unwrap();
    let broker = Broker::start(data.path());
    let mut topic = Topic::mirror(&broker.address, "t", "");
    topic.ottla("topic alter t --partitions 1000").unwrap();
    let leaders = topic.leaders();
    let from = leaders.keys().map(|at| (at.clone(), 0)).collect();
    let fetched = topic
        .cluster
        .fetch_ranges(&leaders, &from, Limits::default());
    let batch_ranges = fetched
        .into_iter()
        .map(|(at, one)| (at, one.unwrap()))
        .collect();
    let written = topic.cluster.write_ranges(&leaders, &batch_ranges);
    assert_eq!(written.into_values().flatten().count(), 1000);
}

fn changed(at: usize, to: u8) -> Bytes {
    let mut bytes = batch(4, 2, 0).to_vec();
    bytes[at] = to;
    bytes.into()
}

#[test]
fn an_answer_gives_its_whole_sound_batches_and_then_names_what_follows() {
    let end_of = |from, last: Bytes| {
        let data = api::fetch_response::PartitionData::default()
            .with_high_watermark(6)
            .with_records(Some([batch(0, 2, 0), batch(2, 2, 0), last].concat().into()));
        let batch_range = BatchRange::of_answer(&At::default(), from, data);
        batch_range
            .map(|one| (one.end, one.headers().count()))
            .map_err(|fault| fault.reason)
    };
    for len in 0..batch(4, 2, 0).len() {
        assert_eq!(end_of(3, batch(4, 2, 0).slice(..len)), Ok((4, 1)));
    }
    assert_eq!(end_of(0, batch(6, 2, 0)), Ok((4, 2)));
    assert_eq!(end_of(0, changed(70, 0xff)), Ok((4, 2)));
    assert_eq!(
        end_of(4, changed(70, 0xff)),
        Err(Reason::SourceBatchCorrupt)
    );
    assert_eq!(end_of(4, changed(16, 1)), Err(Reason::SourceFormatTooOld));
}

#[test]
fn a_mirror_answers_for_inherited_times_and_keeps_all_while_it_is_restored() {
    let data = tempfile::tempdir().unwrap();
    let broker = Broker::start_set(
        data.path(),
        &[
            "log.retention.check.interval.ms=50",
            "log.initial.task.delay.ms=0",
        ],
    );
    let [mut topic, mut linked] = ["t", "u"].map(|name| Topic::mirror(&broker.address, name, ""));
    for from in [0, 2, 4] {
        topic.write(batch_range(from, from + 2, &[batch(from, 2, 0)]));
    }
    linked.set(MIRROR_OF, Some("link:x"));
    linked.write(topic.fetch(0).unwrap());
    until_some(|| linked.fetch(0).unwrap().is_lost.then_some(()));
    let keys_at = |topic: &Topic, second| {
        let dump = topic.ottla(&format!(
            "state dump t -o ndjson --at 2020-01-01T00:00:0{second}Z"
        ));
        dump.map(|lines| lines.lines().count())
    };
    assert_eq!((keys_at(&topic, 1), keys_at(&topic, 3)), (Ok(2), Ok(4)));
    assert!(
        keys_at(&topic, 5)
            .unwrap_err()
            .contains("link has not shown")
    );
    topic.ottla("state copy t --into ordinary").unwrap();
    topic.set("retention.ms", Some("-1"));
    topic.cluster.release("t").unwrap();
    assert_eq!(keys_at(&topic, 5), Ok(6));
}

#[test]
fn records_without_append_times_may_be_older_than_the_start_of_the_broker_that_copies_them() {
    let data = tempfile::tempdir().unwrap();
    let write = |topic: &mut Topic, from: i64| {
        let mut batch = BatchBuilder::new().base_offset(Offset(from));
        batch.append(THEN_MS + 1_000 * from, Some(&[from as u8]), Some(b"v"), &[]);
        let batches = [batch.build().unwrap().freeze()];
        topic.write(BatchRange {
            append_metadata: None,
            ..batch_range(from, from + 1, &batches)
        });
    };
    let broker = Broker::start_set(data.path(), &[]);
    write(&mut Topic::mirror(&broker.address, "t", ""), 0);
    drop(broker);
    let broker = Broker::start_set(data.path(), &[]);
    let mut topic = Topic::of(&broker.address, "t");
    assert_eq!(topic.end(), 1);
    (1..3).for_each(|from| write(&mut topic, from));
    let dump = topic.ottla("state dump t -o ndjson --at 2020-01-01T00:00:01Z");
    assert_eq!(dump.map(|lines| lines.lines().count()), Ok(2));
}

#[test]
fn a_full_disk_refuses_stretches_and_a_log_start_survives_kill_9() {
    let data = tempfile::tempdir().unwrap();
    let broker = Broker::start(data.path());
    Topic::mirror(&broker.address, "t", "").write(start_at(0, 1 << 40));
    drop(broker);
    let full =
        ["reject", "warning"].map(|key| format!("ottla.disk.{key}.free.bytes={}", 1_i64 << 60));
    let broker = Broker::start_set(data.path(), &[&full[0], &full[1]]);
    let mut topic = Topic::of(&broker.address, "t");
    let start = topic.end();
    assert_eq!((start, topic.fetch(0).unwrap().end), (1 << 40, 1 << 40));
    let fault = topic
        .try_write(BatchRange::lost(start, start + 1))
        .unwrap_err();
    assert!(fault.is_retriable() && topic.end() == start, "{fault}");
}

fn node(data: &Path, id: usize, ports: &[[u16; 2]; 3]) -> Broker {
    let voters = (0..3).map(|id| format!("{id}@127.0.0.1:{}", ports[id][1]));
    let [address, quorum] = ports[id].map(|port| format!("127.0.0.1:{port}"));
    let settings = [
        format!("node.id={id}"),
        format!("log.dirs={}/{id}", data.display()),
        format!("listeners=PLAINTEXT://{address},CONTROLLER://{quorum}"),
        format!(
            "controller.quorum.voters={}",
            Vec::from_iter(voters).join(",")
        ),
        "controller.listener.names=CONTROLLER".to_owned(),
        "ottla.http.listeners=http://127.0.0.1:0".to_owned(),
        "default.replication.factor=3".to_owned(),
        "min.insync.replicas=2".to_owned(),
    ];
    let process = Command::new(OTTLA)
        .arg("server")
        .args(settings.iter().flat_map(|setting| ["--override", setting]))
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    Broker {
        process,
        address,
        http: String::new(),
    }
}

#[test]
fn three_replicas_agree_on_gaps_starts_and_producers_while_leaders_are_killed() {
    let data = tempfile::tempdir().unwrap();
    let ports = [(); 3].map(|()| [free_port(), free_port()]);
    let mut nodes = [0, 1, 2].map(|id| Some(node(data.path(), id, &ports)));
    let bootstrap = ports
        .map(|ports| format!("127.0.0.1:{}", ports[0]))
        .join(",");
    let mut topic = Topic::mirror(&bootstrap, "t", FOR_EVER);
    let all_agree = |topic: &mut Topic| {
        let end = topic.end();
        let [a, b, c] = [0, 1, 2].map(|id| {
            until_some(|| {
                topic
                    .fetch_from(id, 101)
                    .ok()
                    .filter(|one| (one.log_start_offset, one.end) == (101, end))
            })
        });
        assert!(a.batches == b.batches && b.batches == c.batches);
    };
    // The source's log start offset lies inside a batch, twice.
    topic.write(start_at(0, 101));
    topic.write(batch_range(101, 110, &[batch(100, 2, 0), batch(102, 1, 9)]));
    all_agree(&mut topic);

    let first = topic.leader() as usize;
    nodes[first] = None;
    assert_eq!(topic.end(), 110);
    topic.write(BatchRange::lost(110, 201));
    let batches = [
        batch(200, 4, 9),
        batch(202, 1, 9),
        commit(204, 1),
        batch(205, 3, 9),
    ];
    topic.write(batch_range(201, 300, &batches));
    topic.cluster.release("t").unwrap();
    assert_eq!(until_some(|| topic.produce(2).ok()), 301);

    // This broker sees the source's producers only after the release.
    nodes[first] = Some(node(data.path(), first, &ports));
    all_agree(&mut topic);
    until_some(|| {
        let told = topic.cluster.existing_topics(&["t".to_owned()]).ok()?;
        (told[0].partitions[0].isr_nodes.len() == 3).then_some(())
    });
    nodes[topic.leader() as usize] = None;
    assert_eq!(
        [2, 4].map(|id| until_some(|| topic.produce(id).ok())),
        [301, 303]
    );
    assert_eq!(topic.committed(), "101 201 202 203 0 1 0 1");
}
