//! Tests when a commit is overdue, and what a broker reports while another one commits.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use ottla_client::error::ErrorKind;
use ottla_service::Condition;
use ottla_store::Marker;
use ottla_store::fake::{Fake, Fault};
use ottla_testkit::wait;

use super::*;

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);
const ALLOWED: Duration = Duration::from_secs(150);
const MARKER: &str = "1";

fn topic() -> Topic {
    Topic {
        name: "t".into(),
        id: TopicId::default(),
        definition: Definition {
            kind: "log".to_owned(),
            format: "raw".to_owned(),
        },
        interval: MINUTE,
        retention: MINUTE,
        role: Role::Reader {
            committer: Some(BrokerId(2)),
        },
        shows_progress: true,
    }
}

fn replica(partition: i32, high_watermark: i64) -> Replica {
    Replica {
        partition,
        log_start_offset: 0,
        high_watermark,
    }
}

/// Returns the status of a table whose partition 0 ends at offset 5, and the time of its start.
fn status() -> (Status, Instant) {
    let start = now();
    let mut status = Status::new(topic(), start);
    status.ends = vec![5];
    (status, start)
}

#[test]
fn the_deadline_of_an_idle_topic_moves_with_the_clock() {
    let (mut status, start) = status();
    let deadline = status.deadline(&[replica(0, 5), replica(1, 0)], start + HOUR);
    assert_eq!(deadline, start + HOUR + ALLOWED);
}

#[test]
fn the_deadline_stays_while_a_log_ends_elsewhere_than_its_table() {
    for replica in [replica(0, 6), replica(0, 4), replica(1, 1)] {
        let (mut status, start) = status();
        assert_eq!(status.deadline(&[replica], start + HOUR), start + ALLOWED);
    }
}

#[test]
fn the_deadline_stays_during_a_commit_on_a_broker_without_replicas() {
    let (mut status, start) = status();
    status.commits = 1;
    assert_eq!(status.deadline(&[], start + HOUR), start + ALLOWED);
}

#[test]
fn a_shorter_interval_counts_from_its_change_and_a_new_committer_gets_no_more_time() {
    let (mut status, start) = status();
    let mut topic = topic();
    let later = start + HOUR;
    topic.role = Role::Committer;
    assert!(status.set_topic(&topic, later) && !status.set_topic(&topic, later));
    assert_eq!(status.deadline(&[replica(0, 6)], later), start + ALLOWED);
    topic.interval = MINUTE / 2;
    assert!(status.set_topic(&topic, later));
    let deadline = status.deadline(&[replica(0, 6)], later);
    assert_eq!(deadline, later + ALLOWED - MINUTE);
}

/// A broker with one record of [`topic`], whose committer does nothing by itself.
#[derive(Clone, Default)]
struct Follower {
    polls: Arc<AtomicUsize>,
}

impl Host for Follower {
    fn connect(&self) -> Outcome<Cluster> {
        let what = "this broker has no cluster";
        Err(Error::new(
            Reason::ConnectFailed,
            ErrorKind::Unavailable,
            what,
        ))
    }

    fn schemas(&self, _: &str) -> Box<dyn Schemas> {
        unreachable!("only a committer needs schemas")
    }

    fn topics(&self) -> Vec<Topic> {
        vec![topic()]
    }

    fn replicas(&self, _: TopicId) -> Vec<Replica> {
        self.polls.fetch_add(1, Ordering::SeqCst);
        vec![replica(0, 1)]
    }

    fn marker(&self) -> Option<String> {
        Some(MARKER.to_owned())
    }

    fn scratch(&self) -> PathBuf {
        unreachable!("only a committer has temporary files")
    }

    fn release(&self, _: TopicId, _: Vec<(Offset, LeaderEpoch)>) {
        unreachable!("nothing is committed")
    }
}

fn marked_tables() -> (Tables, Fake) {
    let fake = Fake::immediate("/tables");
    let store = fake.store("test");
    Marker::tables(MARKER).create(&store).unwrap();
    (Tables::new(store, "/tables"), fake)
}

#[test]
fn a_follower_reports_a_silent_committer_also_while_its_own_store_hangs() {
    for outage in [None, Some(("", Fault::Hangs))] {
        let (tables, fake) = marked_tables();
        fake.lock().faults.outage = outage;
        let board = Board::default();
        let start = now();
        let host = Follower::default();
        let _service = Service::start(&tables, None, host.clone(), &board);
        let overdue = |at| {
            let mut all = board.findings(at).into_iter();
            all.find(|it| matches!(it.condition, Condition::Overdue(_)))
        };
        let finding = wait::until_some(|| overdue(start + HOUR));
        assert_eq!(finding.subject.name, "t");
        assert_eq!(overdue(start + ALLOWED), None);
        let polls = host.polls.load(Ordering::SeqCst);
        wait::until(|| host.polls.load(Ordering::SeqCst) >= polls + 2);
        assert_eq!(overdue(start + HOUR), Some(finding));
    }
}

#[test]
fn only_a_new_sign_of_progress_in_the_store_gives_the_committer_more_time() {
    let (tables, _fake) = marked_tables();
    let shared = Arc::new(Shared::new(
        &tables,
        None,
        Follower::default(),
        &Board::default(),
    ));
    let long_ago = now().checked_sub(status::PROGRESS_INTERVAL).unwrap();
    let status = Arc::new(Mutex::new(Status::new(topic(), long_ago)));
    let mut reading = Reading::new(&shared, &status, &topic());
    let mut gets_more_time = || {
        status.lock().awaited_since = long_ago;
        reading.read(&topic()).unwrap();
        status.lock().awaited_since > long_ago
    };
    assert!(!gets_more_time());
    for _ in 0..2 {
        tables.of("t", TopicId::default()).show_progress().unwrap();
        assert!(gets_more_time());
        assert!(!gets_more_time());
    }
}
