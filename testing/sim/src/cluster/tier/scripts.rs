//! Scripted runs with a controlled store. Most repeat a failure that another system's tiered
//! storage has had. The oracle checks them like any other run.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ottla_broker::observe::problems::problems;
use ottla_controller::Service;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::health::{self, Kind};
use ottla_protocol::messages as api;
use ottla_protocol::record::{RecordLimits, Records};
use ottla_protocol::types::{BrokerId, Offset};
use ottla_replica::clock::Clock as _;
use ottla_replica::partition::TierView;
use ottla_storage::archive::{Name, batches, folder, index_folder};
use ottla_storage::disk::memory::Crash;
use ottla_store::fake::{Fault, Faults, within};
use ottla_tier::Tier;

use super::log::{Outcome, Rules};
use super::objects::{records_objects, segments};
use super::query::{Answer, EARLIEST, FETCH_VERSION, Fetch, Query};
use super::store::{TIMEOUT_MS, no_faults};
use super::writer::{Transactions, Writer};
use super::{MEMORY_BYTES, Run, WAIT_MAX, replica};
use crate::cluster::requests::{Progress, Sent};
use crate::producer::{decode, encode};

const SMALL: [(&str, &str); 2] = [("segment.ms", "300"), ("local.retention.ms", "300")];
const UNTIERED: (&str, &str) = ("remote.storage.enable", "false");

fn from(offset: i64) -> Fetch {
    Fetch {
        offset,
        max_bytes: 1 << 20,
        is_read_committed: true,
    }
}

/// Starts three brokers that have no cache on disk and make no backups.
fn cluster() -> Run {
    let mut run = Run::new(0, None, Some(3));
    run.world.found().unwrap();
    run
}

fn with_topic(rules: Rules, configs: &[(&str, &str)]) -> Run {
    let mut run = cluster();
    run.create("t", rules, &[&SMALL[..], configs].concat())
        .unwrap();
    run.pass(500);
    run
}

/// Returns a cluster with a topic whose records only the tier has.
fn with_cold_topic(write_ms: u64) -> Run {
    let mut run = with_topic(Rules::default(), &[]);
    run.write(0, write_ms);
    run.settle().unwrap();
    run
}

impl Run {
    fn pass(&mut self, ms: u64) {
        let until = self.world.clock.elapsed() + Duration::from_millis(ms);
        while self.world.clock.elapsed() < until {
            self.step().unwrap();
        }
    }

    fn write(&mut self, at: usize, ms: u64) {
        self.writers.push(Writer::new(vec![at], None));
        self.pass(ms);
        self.retire_writers().unwrap();
    }

    fn set_outage(&self, outage: Option<(&'static str, Fault)>) {
        self.store.lock().faults.outage = outage;
    }

    fn leader_at(&self) -> usize {
        self.logs[0].leader.0 as usize - 1
    }

    fn tier(&self) -> Arc<Tier> {
        Arc::clone(&self.world.machines[self.leader_at()].broker().unwrap().tier)
    }

    /// Whether the leader's health has a problem of this kind.
    fn reports(&self, kind: Kind) -> bool {
        let broker = self.world.machines[self.leader_at()].broker().unwrap();
        problems(broker).iter().any(|problem| problem.is(kind))
    }

    fn view(&self) -> TierView {
        let leader = replica(&self.world, self.logs[0].leader, &self.logs[0]);
        leader.unwrap().tier_view().unwrap()
    }

    fn stalled_for(&self) -> Duration {
        let now = self.world.clock.now();
        self.tier().status.stalled_for((self.logs[0].id, 0), now)
    }

    fn objects(&self) -> Vec<Name> {
        records_objects(&self.store.lock().objects, &self.logs[0])
    }

    /// Returns the reads of records objects since the last call.
    fn take_downloads(&self) -> Vec<String> {
        let mut requests = std::mem::take(&mut self.store.lock().requests);
        requests.retain(|request| request.starts_with("get topics/"));
        requests
    }

    fn answer(&mut self, query: Query) -> Answer {
        let (asked, answer) = self.ask(0, query).unwrap().unwrap();
        self.check(0, &asked, &answer).unwrap();
        answer
    }

    fn stop(&mut self, at: usize, duration: Duration) {
        self.world.crash(at, Crash::Process);
        self.world.machines[at].off_until = self.world.clock.elapsed() + duration;
    }

    fn change_leader(&mut self) {
        let epoch = self.logs[0].epoch;
        self.world.crash(self.leader_at(), Crash::Process);
        let has_changed = |run: &Run| run.logs[0].epoch > epoch && run.world.is_in_sync();
        self.run_until("a new leader", has_changed).unwrap();
    }
}

/// Aiven's issue 820: an upload neither returned nor failed, and the partition's copying stopped.
#[test]
fn an_upload_that_never_ends_times_out_and_is_repeated() {
    let mut run = with_topic(Rules::default(), &[]);
    run.set_outage(Some(("put topics/", Fault::Hangs)));
    run.write(0, 1_500);
    run.set_outage(None);
    run.pass(500);
    assert_eq!(run.logs[0].tiered_to, 0);
    assert!(run.stalled_for() > Duration::from_secs(1));
    run.pass(TIMEOUT_MS);
    assert_eq!(run.logs[0].tiered_to, run.logs[0].bounds.end);
    assert_eq!(run.stalled_for(), Duration::ZERO);
}

/// Aiven's issue 596: local segments stayed until the leader was restarted.
#[test]
fn segments_stay_while_the_store_is_down_and_go_without_a_restart() {
    let mut run = with_topic(Rules::default(), &[]);
    run.set_outage(Some(("", Fault::Fails)));
    run.write(0, 3_000);
    run.pass(10_000);
    assert_eq!(run.view().local_start.0, 0);
    assert!(!run.tier().status.problems().is_empty());
    assert!(run.reports(health::TIER_STORE_FAILING));
    let epoch = run.logs[0].epoch;
    run.set_outage(None);
    run.pass(3_000);
    assert_eq!(run.view().local_start.0, run.logs[0].bounds.end);
    run.settle().unwrap();
    assert_eq!(run.logs[0].epoch, epoch);
    assert!(run.tier().status.problems().is_empty());
    assert!(!run.reports(health::TIER_STORE_FAILING));
}

#[test]
fn a_broker_without_its_mount_leaves_the_purged_topics_to_another() {
    let mut run = cluster();
    let wait_until_able = |run: &mut Run, ids: &[i32]| {
        let able = Vec::from_iter(ids.iter().copied().map(BrokerId));
        let is_so = |run: &Run| {
            let image = run.world.newest_image();
            image.is_some_and(|image| image.able_brokers(Service::Tier) == able)
        };
        run.run_until("the able brokers", is_so).unwrap();
    };
    wait_until_able(&mut run, &[1, 2, 3]);
    let unmounted = Faults {
        is_unmounted: true,
        ..no_faults()
    };
    run.store.lock().faults_of.insert("1".to_owned(), unmounted);
    wait_until_able(&mut run, &[2, 3]);
    run.store.lock().faults_of.clear();
    wait_until_able(&mut run, &[1, 2, 3]);
}

#[test]
fn an_upload_does_not_count_if_the_mount_is_lost_after_the_check_of_the_marker() {
    let mut run = with_topic(Rules::default(), &[]);
    run.writers.push(Writer::new(vec![0], None));
    let is_upload = |request: &String| request.starts_with("put topics/");
    let give_up_at = run.world.clock.elapsed() + WAIT_MAX;
    // The request takes effect in a later step than the one that sends it.
    while !run.store.lock().requests.iter().any(is_upload) {
        assert!(run.world.clock.elapsed() < give_up_at);
        run.step().unwrap();
    }
    run.store.lock().faults.is_unmounted = true;
    run.retire_writers().unwrap();
    run.pass(2_000);
    assert!(run.objects().is_empty());
    assert_eq!((run.logs[0].tiered_to, run.view().local_start.0), (0, 0));
    run.store.lock().faults.is_unmounted = false;
    run.settle().unwrap();
    run.read_all().unwrap();
}

/// Aiven's issue 479: the timeout of a fetch was shorter than the download, so consumers failed.
#[test]
fn a_download_outlives_its_fetch_and_serves_a_later_one() {
    let mut run = with_cold_topic(2_000);
    run.store.lock().faults.delay_ms = 1_200..=1_200;
    run.take_downloads();
    let mut empty = 0;
    loop {
        let answer = run.answer(Query::Fetch(from(0)));
        assert_eq!(answer.error(), ErrorCode::NONE);
        if !answer.records.is_empty() {
            break;
        }
        empty += 1;
        assert!(empty < 20);
    }
    assert!(empty >= 2, "{empty}");
    let downloads = run.take_downloads();
    let distinct = BTreeSet::from_iter(&downloads);
    assert_eq!(distinct.len(), downloads.len(), "{downloads:#?}");
}

/// KAFKA-19763 and KAFKA-19462: parallel reads ran out of memory, and exceeded `fetch.max.bytes`.
#[test]
fn many_cold_readers_stay_within_the_memory_budget_and_their_size_limits() {
    const READERS: i64 = 150;
    let mut run = with_topic(Rules::default(), &[]);
    run.writers
        .extend((0..12).map(|_| Writer::new(vec![0], None)));
    run.write(0, 6_000);
    run.settle().unwrap();
    assert!(run.logs[0].bytes_from(0) > MEMORY_BYTES * 3 / 2);
    run.store.lock().faults.delay_ms = 50..=100;
    let leader = run.logs[0].leader;
    let end = run.logs[0].bounds.end;
    let mut peak_bytes = 0;
    // Each reader repeats its fetch until it gets records. Their indexes alone exceed the budget.
    let mut waiting = BTreeSet::from_iter((0..READERS).map(|reader| reader * end / READERS));
    let give_up_at = run.world.clock.elapsed() + WAIT_MAX;
    while !waiting.is_empty() {
        let left = waiting.len();
        assert!(
            run.world.clock.elapsed() < give_up_at,
            "{left} readers wait"
        );
        let mut fetches = Vec::from_iter(waiting.iter().map(|&offset| {
            let mut fetch = from(offset);
            fetch.max_bytes = 600;
            let sent = Query::Fetch(fetch).send(&run.world, &mut run.logs[0], leader);
            (offset, sent.unwrap())
        }));
        while !fetches.is_empty() {
            run.step().unwrap();
            peak_bytes = peak_bytes.max(run.tier().memory_bytes());
            fetches.retain_mut(|(offset, fetch)| {
                let Some(answer) = fetch.poll(&run.world).unwrap() else {
                    return true;
                };
                if run.check(0, &fetch.asked, &answer).unwrap().is_some() {
                    waiting.remove(offset);
                }
                false
            });
        }
    }
    assert!(
        (MEMORY_BYTES / 2..=MEMORY_BYTES).contains(&peak_bytes),
        "{peak_bytes}"
    );
    run.read_all().unwrap();
}

/// KAFKA-19599: while metadata was loading, one consumer retried 9,000 times a second.
#[test]
fn a_fetch_waits_while_the_index_cannot_be_loaded() {
    let mut run = with_cold_topic(2_000);
    run.set_outage(Some(("get", Fault::Fails)));
    run.change_leader();
    let began = run.world.clock.elapsed();
    for _ in 0..6 {
        let answer = run.answer(Query::Fetch(from(0)));
        assert_eq!((answer.error(), answer.records.len()), (ErrorCode::NONE, 0));
    }
    assert!(run.world.clock.elapsed() - began >= Duration::from_secs(3));
    run.set_outage(None);
    run.read_all().unwrap();
}

/// KAFKA-17062: unfinished copies counted as size, so retention deleted too much.
#[test]
fn failed_copies_do_not_count_towards_retention() {
    let rules = Rules {
        retention_bytes: Some(30_000),
        ..Rules::default()
    };
    let mut run = with_topic(rules, &[]);
    run.set_outage(Some(("put topics/", Fault::FailsAfterApplying)));
    run.write(0, 2_000);
    run.pass(2_000);
    let stored_bytes: u64 = run.objects().iter().filter_map(Name::size_bytes).sum();
    assert!(stored_bytes > 60_000 && run.logs[0].bytes_from(0) < 30_000);
    run.set_outage(None);
    run.settle().unwrap();
    let state = run.view().state.unwrap();
    assert_eq!(state.start.0, 0);
    assert_eq!(state.index.size_bytes, run.logs[0].bytes_from(0));
}

/// KAFKA-16890 and KAFKA-16511: overlapping copies gave a wrong log start, and leaked for ever.
#[test]
fn overlapping_copies_of_several_leaders_neither_move_the_start_nor_leak() {
    let mut run = with_topic(Rules::default(), &[]);
    for _ in 0..3 {
        run.set_outage(Some(("put tier/", Fault::Fails)));
        run.write(0, 1_500);
        run.change_leader();
        run.set_outage(None);
        run.write(0, 500);
    }
    let objects = run.objects();
    let overlaps = |two: &[Name]| two[1].offsets.start < two[0].offsets.end;
    assert!(objects.windows(2).any(overlaps));
    let ends = objects.iter().map(|name| name.offsets.end);
    let borders = BTreeSet::from_iter(ends.flat_map(|end| [end - 1, end, end + 1]));
    let end = run.logs[0].bounds.end;
    for &border in borders.range(..end - 10) {
        assert_eq!(run.answer(Query::DeleteBefore(border)).offset, border);
        assert_eq!(run.answer(Query::Offset(EARLIEST)).offset, border);
        let below = run.answer(Query::Fetch(from(border - 1)));
        assert!(border == 0 || below.error() == ErrorCode::OFFSET_OUT_OF_RANGE);
        assert!(!run.answer(Query::Fetch(from(border))).records.is_empty());
    }
    run.settle().unwrap();
    run.read_all().unwrap();
}

/// KAFKA-16780: a `read_committed` fetch downloaded the index of every later segment.
#[test]
fn an_aborted_transaction_is_reported_without_reading_on_to_its_marker() {
    let mut run = with_topic(Rules::default(), &[]);
    let transactions = Transactions {
        id: "long",
        batches: 120..=120,
        commit_chance: 0.0,
    };
    run.writers.push(Writer::new(vec![0], Some(transactions)));
    run.run_until("a record", |run| run.logs[0].bounds.end > 0)
        .unwrap();
    run.retire_writers().unwrap();
    run.pass(1_000);
    run.settle().unwrap();
    let first = run.logs[0].batch(0).unwrap();
    assert_eq!(first.outcome, Outcome::Aborted);
    let marker = first.marker.unwrap();
    let objects = run.objects();
    assert!(objects.len() >= 8 && objects[7].offsets.start <= marker);
    run.take_downloads();
    assert_eq!(run.answer(Query::Fetch(from(0))).aborted.len(), 1);
    let downloads = run.take_downloads().concat();
    let is_read = |name: &Name| downloads.contains(&name.to_string());
    assert!(
        is_read(&objects[0]) && !objects[4..].iter().any(is_read),
        "{downloads}"
    );
}

#[test]
fn an_unclean_leader_that_has_all_tiered_records_writes_their_lost_marker_again() {
    for (commit_chance, outcome) in [(0.0, Outcome::Aborted), (1.0, Outcome::Committed)] {
        let rules = Rules {
            is_unclean: true,
            ..Rules::default()
        };
        // With a lag, only sealed segments are copied.
        let lag = [("remote.copy.lag.ms", "1"), ("remote.copy.lag.bytes", "1")];
        let mut run = with_topic(rules, &lag);
        // With this leader, the follower is not the transaction's coordinator.
        run.change_leader();
        let transactions = Transactions {
            id: "long",
            batches: 120..=120,
            commit_chance,
        };
        run.writers.push(Writer::new(vec![0], Some(transactions)));
        let has = |records: i64| move |run: &Run| run.logs[0].bounds.end > records;
        run.run_until("sealed segments", has(70)).unwrap();
        let no_roll = [("local.retention.ms", "-2"), ("segment.ms", "3600000")];
        run.configure(0, &no_roll);
        run.run_until("an active segment", has(200)).unwrap();
        // The writer pauses, because a timeout would make it abort.
        let writers = std::mem::take(&mut run.writers);
        run.pass(200);
        let leader = run.leader_at();
        let replicas = &run.world.known["t"][0].replicas;
        let mut positions = replicas.iter().map(|id| id.0 as usize - 1);
        let follower = positions.find(|at| *at != leader).unwrap();
        assert_eq!(run.view().marks.last_stable_offset.0, 0);
        run.stop(follower, WAIT_MAX);
        let is_alone = |run: &Run| run.world.known["t"][0].isr.len() == 1;
        run.run_until("the smaller ISR", is_alone).unwrap();
        run.writers = writers;
        run.retire_writers().unwrap();
        let is_tiered = |run: &Run| run.logs[0].tiered_to > 0;
        run.run_until("the upload", is_tiered).unwrap();
        assert_eq!(run.logs[0].batch(0).unwrap().outcome, outcome);

        run.world.machines[follower].off_until = Duration::ZERO;
        run.stop(leader, Duration::from_secs(20));
        run.run_until("the election", |run| run.logs[0].bounds.losses > 0)
            .unwrap();
        assert_eq!(run.view().local_start.0, 0, "the log was restarted");
        run.configure(0, &SMALL);
        run.settle().unwrap();
        assert_eq!(run.logs[0].batch(0).unwrap().outcome, outcome);
        let marks = run.view().marks;
        assert_eq!(marks.last_stable_offset, marks.log_end_offset);
    }
}

/// Returns the offset of the first record from `offset` on, as a consumer finds it.
fn next_record(run: &mut Run, mut offset: i64) -> i64 {
    loop {
        let (_, answer) = run.ask(0, Query::Fetch(from(offset))).unwrap().unwrap();
        let last = batches(&answer.records).last();
        let last = last.unwrap_or_else(|| panic!("nothing at {offset}: {answer:?}"));
        let records = batches(&answer.records)
            .flat_map(|batch| Records::open(batch, RecordLimits::default()).unwrap());
        let mut offsets = records.map(|record| record.unwrap().offset.0);
        if let Some(found) = offsets.find(|found| *found >= offset) {
            return found;
        }
        assert!(last.last_offset().0 >= offset);
        offset = last.last_offset().0 + 1;
    }
}

/// KAFKA-15388: in a topic that was once compacted, an offset lay in a gap at a segment's end.
#[test]
fn a_fetch_in_a_gap_that_compaction_has_left_continues_in_the_next_object() {
    let compacted = [
        UNTIERED,
        ("cleanup.policy", "compact"),
        ("min.cleanable.dirty.ratio", "0.01"),
        ("ottla.state.window.ms", "0"),
    ];
    let mut run = with_topic(Rules::default(), &compacted);
    run.write(0, 20_000);
    run.pass(3_000);
    run.configure(0, &[("cleanup.policy", "delete")]);
    run.pass(2_000);
    let end = run.logs[0].bounds.end;
    let local = Vec::from_iter((0..end).map(|offset| next_record(&mut run, offset)));
    assert!(
        BTreeSet::from_iter(&local).len() < local.len() / 2,
        "{local:?}"
    );
    run.configure(0, &[("remote.storage.enable", "true")]);
    run.pass(500);
    run.settle().unwrap();
    let ends = Vec::from_iter(run.objects().iter().map(|name| name.offsets.end));
    assert!(ends.len() > 1, "{ends:?}");
    let tiered = Vec::from_iter((0..end).map(|offset| next_record(&mut run, offset)));
    assert_eq!(tiered, local);
}

/// KAFKA-19530: the lag metric stood still while the store was down.
#[test]
fn the_upload_lag_keeps_growing_while_the_store_hangs() {
    let mut run = with_cold_topic(1_000);
    run.set_outage(Some(("", Fault::Hangs)));
    let mut before = (0, Duration::ZERO);
    for _ in 0..5 {
        run.write(0, 1_000);
        let lag = (run.view().uncopied.about_bytes, run.stalled_for());
        assert!(
            lag.0 > before.0 && lag.1 > before.1,
            "{before:?}, then {lag:?}"
        );
        before = lag;
    }
}

/// KAFKA-20091: the tiers disagreed on whether a log that has exactly its size limit loses more.
#[test]
fn size_retention_has_the_same_threshold_in_the_tier_as_on_disk() {
    for configs in [&[][..], &[UNTIERED]] {
        let mut run = with_topic(Rules::default(), configs);
        run.write(0, 2_000);
        run.settle().unwrap();
        let log = &run.logs[0];
        let second = match run.objects().first() {
            Some(first) => first.offsets.end,
            None => segments(&replica(&run.world, log.leader, log).unwrap(), log)[1],
        };
        let rest_bytes = log.bytes_from(second);
        for (limit_bytes, start) in [(rest_bytes + 1, 0), (rest_bytes, second)] {
            run.logs[0].rules.retention_bytes = Some(limit_bytes);
            run.configure(0, &[("retention.bytes", limit_bytes.to_string().as_str())]);
            run.pass(3_000);
            assert_eq!(
                run.answer(Query::Offset(EARLIEST)).offset,
                start,
                "{configs:?}"
            );
        }
    }
}

/// KAFKA-19858: the metadata of the tier had no minimum of replicas, and could be lost.
#[test]
fn a_copy_counts_only_once_a_majority_has_its_metadata() {
    let mut run = with_topic(Rules::default(), &[]);
    run.set_outage(Some(("", Fault::Fails)));
    run.write(0, 2_000);
    let leader = run.leader_at();
    let stays_down = Arc::new(());
    for at in (0..3).filter(|at| *at != leader) {
        run.world.machines[at].kept_down = Arc::downgrade(&stays_down);
        run.world.crash(at, Crash::Process);
    }
    run.set_outage(None);
    run.pass(10_000);
    assert!(!run.objects().is_empty());
    assert_eq!((run.logs[0].tiered_to, run.view().local_start.0), (0, 0));
    drop(stays_down);
    run.settle().unwrap();
    // Each broker in turn loses its copy of the metadata and of the log.
    for at in 0..3 {
        run.world.is_copy_missing = true;
        run.world.wipe(at);
        run.pass(8_000);
        run.settle().unwrap();
    }
    run.read_all().unwrap();
    assert_eq!(run.logs[0].bounds.kept_from, 0);
}

/// Redpanda's manual warns that turning tiering off and on leaves gaps.
#[test]
fn turning_tiering_off_and_on_begins_a_new_tier_without_a_gap() {
    let rules = Rules {
        is_switched: true,
        ..Rules::default()
    };
    let mut run = with_topic(rules, &[]);
    run.write(0, 2_000);
    run.settle().unwrap();
    let dropped_to = run.logs[0].bounds.end;
    run.configure(0, &[UNTIERED]);
    run.write(0, 2_000);
    run.configure(0, &[("remote.storage.enable", "true")]);
    run.write(0, 2_000);
    run.settle().unwrap();
    assert_eq!(run.objects()[0].offsets.start, dropped_to);
    for _ in 0..2 {
        assert_eq!(run.answer(Query::Offset(EARLIEST)).offset, dropped_to);
        run.read_all().unwrap();
        run.change_leader();
    }
}

#[test]
fn a_cold_partition_does_not_delay_a_hot_one_in_the_same_fetch() {
    let mut run = with_cold_topic(1_000);
    // With three brokers, one of the next three topics has the same leader.
    for name in ["a", "b", "c"] {
        run.create(name, Rules::default(), &[]).unwrap();
    }
    run.pass(500);
    let has_same_leader = |run: &Run| (1..4).find(|at| run.logs[*at].leader == run.logs[0].leader);
    for _ in 0..5 {
        if has_same_leader(&run).is_none() {
            run.change_leader();
        }
    }
    let hot = has_same_leader(&run).unwrap();
    run.write(hot, 300);
    run.set_outage(Some(("", Fault::Hangs)));
    // The hot partition first has records at once, and then gets them while the fetch waits.
    for (offset, limit_ms) in [(0, 0), (run.logs[hot].bounds.end, 200)] {
        let topics = vec![from(0).of(&run.logs[0]), from(offset).of(&run.logs[hot])];
        let request = from(0).request().with_max_wait_ms(900).with_min_bytes(1);
        let frame = encode(1, FETCH_VERSION, &request.with_topics(topics));
        let mut sent = Sent::to(&run.world, run.logs[0].leader, &frame).unwrap();
        run.writers[0] = Writer::new(vec![hot], None);
        let began = run.world.clock.elapsed();
        let frame = loop {
            match sent.poll(&run.world) {
                Progress::Answered(frame) => break frame,
                Progress::Waiting => run.step().unwrap(),
                Progress::Lost => panic!("the fetch has timed out"),
            }
        };
        assert!(run.world.clock.elapsed() - began <= Duration::from_millis(limit_ms));
        let (_, response) = decode::<api::FetchResponse>(frame, FETCH_VERSION).unwrap();
        let partitions = response.responses.iter().map(|topic| &topic.partitions[0]);
        let has_records = partitions.map(|it| {
            assert_eq!(it.error_code, 0);
            it.records.as_ref().is_some_and(|bytes| !bytes.is_empty())
        });
        assert_eq!(Vec::from_iter(has_records), [false, true]);
    }
}

#[test]
fn a_damaged_object_gives_an_error_and_a_problem_that_names_it() {
    let mut run = with_cold_topic(2_000);
    let name = run.objects()[0].clone();
    let path = format!("{}/{name}", folder((run.logs[0].id, 0)));
    let mut bytes = run.store.lock().objects[&path].to_vec();
    *bytes.last_mut().unwrap() ^= 1;
    run.store.lock().objects.insert(path.clone(), bytes.into());
    let query = Query::Fetch(from(name.offsets.end - 1));
    let (_, answer) = run.ask(0, query).unwrap().unwrap();
    assert_eq!(answer.error(), ErrorCode::CORRUPT_MESSAGE);
    assert!(run.reports(health::TIER_OBJECTS_DAMAGED));
    let problems = run.tier().status.problems();
    assert!(
        problems
            .iter()
            .any(|it| it.error.to_string().contains(&path)),
        "{problems:?}"
    );
    assert!(
        !run.answer(Query::Fetch(from(name.offsets.end)))
            .records
            .is_empty()
    );
}

#[test]
fn a_first_index_that_was_never_committed_is_deleted_after_tiering_is_turned_off() {
    let mut run = cluster();
    run.set_outage(Some(("put tier/", Fault::FailsAfterApplying)));
    run.create("t", Rules::default(), &SMALL).unwrap();
    let indexes = index_folder((run.logs[0].id, 0));
    let has_index = |run: &Run| !within(&run.store.lock().objects, &indexes).is_empty();
    run.run_until("the first root", has_index).unwrap();
    run.configure(0, &[UNTIERED]);
    run.pass(500);
    run.set_outage(None);
    assert!(run.states.values().all(|it| it.index.root.is_none()));
    run.settle().unwrap();
    assert!(!has_index(&run));
}

#[test]
fn a_trimmed_tier_takes_records_of_an_older_leader_epoch_from_an_unclean_leader() {
    let rules = Rules {
        is_unclean: true,
        ..Rules::default()
    };
    let mut run = with_topic(rules, &[]);
    let first_epoch = run.logs[0].epoch;
    let first = run.leader_at();
    let replicas = &run.world.known["t"][0].replicas;
    let mut positions = replicas.iter().map(|id| id.0 as usize - 1);
    let second = positions.find(|at| *at != first).unwrap();
    let hand_over = |run: &mut Run, from: usize, to: usize| {
        run.stop(from, WAIT_MAX);
        run.world.machines[to].off_until = Duration::ZERO;
        run.run_until("the election", |run| run.leader_at() == to)
            .unwrap();
    };
    // Only the first leader has the records of the first epoch.
    run.set_outage(Some(("put topics/", Fault::Fails)));
    run.stop(second, WAIT_MAX);
    let is_alone = |run: &Run| run.world.known["t"][0].isr.len() == 1;
    run.run_until("the smaller ISR", is_alone).unwrap();
    run.write(0, 4_000);
    let first_end = run.logs[0].bounds.end;

    hand_over(&mut run, first, second);
    run.set_outage(None);
    run.writers.push(Writer::new(vec![0], None));
    run.run_until("a record", |run| run.logs[0].bounds.end > 0)
        .unwrap();
    run.retire_writers().unwrap();
    let trimmed_to = run.logs[0].bounds.end;
    assert!(trimmed_to < first_end);
    run.run_until("the upload", |run| run.logs[0].tiered_to == trimmed_to)
        .unwrap();
    assert!(run.states["t"].index.last_epoch > Some(first_epoch));
    run.answer(Query::DeleteBefore(trimmed_to));
    run.run_until("the trim", |run| !run.states["t"].has_records())
        .unwrap();

    hand_over(&mut run, second, first);
    run.run_until("the upload", |run| run.logs[0].tiered_to > trimmed_to)
        .unwrap();
    run.pass(1_000);
    assert_eq!(run.states["t"].index.last_epoch, Some(first_epoch));
    assert_eq!(run.logs[0].bounds.end, first_end);
    run.read_all().unwrap();
}

#[test]
fn a_leader_that_was_replaced_unnoticed_begins_no_new_generation() {
    let mut run = with_topic(Rules::default(), &[]);
    let (old_leader, old_epoch) = (run.logs[0].leader, run.logs[0].epoch);
    let failing = Faults {
        outage: Some(("", Fault::Fails)),
        ..no_faults()
    };
    let handle = old_leader.to_string();
    run.store.lock().faults_of.insert(handle, failing);
    run.write(0, 1_000);
    let old_end = run.logs[0].bounds.end;
    run.world.isolate(run.leader_at());
    run.run_until("a new leader", |run| run.logs[0].epoch > old_epoch)
        .unwrap();
    run.writers.push(Writer::new(vec![0], None));
    run.run_until("the upload", |run| run.logs[0].tiered_to > old_end)
        .unwrap();
    run.retire_writers().unwrap();
    let old = replica(&run.world, old_leader, &run.logs[0]).unwrap();
    let view = old.tier_view().unwrap();
    assert!(view.is_leader && view.copy_from().0 < old_end);
    run.store.lock().faults_of.clear();
    run.pass(2 * TIMEOUT_MS);
    let objects = run.objects();
    assert!(objects.iter().all(|it| it.generation == 0), "{objects:?}");
}

#[test]
fn a_leader_that_was_replaced_unnoticed_reports_no_corruption_for_a_deleted_object() {
    let mut run = with_cold_topic(2_000);
    let (old_leader, old_epoch) = (run.logs[0].leader, run.logs[0].epoch);
    run.world.isolate(run.leader_at());
    run.run_until("a new leader", |run| run.logs[0].epoch > old_epoch)
        .unwrap();
    run.answer(Query::DeleteBefore(run.logs[0].bounds.end));
    run.run_until("the deletion", |run| run.objects().is_empty())
        .unwrap();
    // A client with old metadata asks the old leader.
    let new_epoch = std::mem::replace(&mut run.logs[0].epoch, old_epoch);
    let pending = Query::Offset(0).send(&run.world, &mut run.logs[0], old_leader);
    run.logs[0].epoch = new_epoch;
    let answer = run.wait_for_answer(&mut pending.unwrap()).unwrap();
    assert_eq!(answer.error(), ErrorCode::KAFKA_STORAGE_ERROR);
}

/// This tests the oracle, which skips its checks while no running broker has the newest metadata.
#[test]
fn a_follower_that_fetches_and_stops_while_the_checks_are_skipped_counts_as_a_copy() {
    let mut run = with_topic(Rules::default(), &[]);
    let noted = std::mem::replace(&mut run.world.noted, Offset(i64::MAX));
    run.write(0, 500);
    assert!(run.logs[0].bounds.end > 0);
    let leader = run.leader_at();
    for follower in (0..3).filter(|at| *at != leader) {
        run.stop(follower, WAIT_MAX);
    }
    run.world.noted = noted;
    run.world.check_isrs().unwrap();
    assert_eq!(
        run.world.committed[&run.logs[0].id].0,
        run.logs[0].bounds.end
    );
}
