//! Tests when a commit is overdue, and which failures take the commits away from a broker.

use std::sync::atomic::{AtomicUsize, Ordering};

use ottla_service::Condition;
use ottla_store::Marker;
use ottla_store::fake::{Fake, Fault};
use ottla_store::owner::Branch;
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
        settings: None,
        has_retention: false,
        is_committer: true,
    }
}

#[test]
fn only_a_committer_has_a_deadline_and_it_counts_from_the_last_change_of_the_topic() {
    let start = now();
    let later = start + HOUR;
    let mut topic = topic();
    let mut status = Status::new(topic.clone(), start);
    status.set_topic(&topic, later);
    assert_eq!(status.deadline(), Some(start + ALLOWED));
    topic.interval = MINUTE / 2;
    status.set_topic(&topic, later);
    assert_eq!(status.deadline(), Some(later + ALLOWED - MINUTE));
    topic.is_committer = false;
    status.set_topic(&topic, later);
    assert_eq!(status.deadline(), None);
}

/// The committer of [`topic`], whose connections hang.
#[derive(Clone, Default)]
struct Hanging {
    connects: Arc<AtomicUsize>,
    polls: Arc<AtomicUsize>,
    standing: Arc<Mutex<Standing>>,
}

impl Host for Hanging {
    fn connect(&self) -> Outcome<Cluster> {
        self.connects.fetch_add(1, Ordering::SeqCst);
        loop {
            std::thread::park();
        }
    }

    fn schemas(&self, _: &str) -> Box<dyn Schemas> {
        unreachable!("no commit gets a connection")
    }

    fn topics(&self) -> Vec<Topic> {
        self.polls.fetch_add(1, Ordering::SeqCst);
        vec![topic()]
    }

    fn log_starts(&self, _: TopicId) -> Vec<Option<i64>> {
        Vec::new()
    }

    fn marker(&self) -> Option<String> {
        Some(MARKER.to_owned())
    }

    fn standing(&self) -> Standing {
        *self.standing.lock()
    }

    fn ownership(&self) -> Ownership {
        Ownership::default()
    }

    fn scratch(&self) -> PathBuf {
        unreachable!("no commit gets a connection")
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
fn a_commit_that_hangs_becomes_overdue_also_while_the_store_hangs() {
    for outage in [None, Some(("", Fault::Hangs))] {
        let (tables, fake) = marked_tables();
        fake.lock().faults.outage = outage;
        let board = Board::default();
        let start = now();
        let host = Hanging::default();
        let _service = Service::start(&tables, None, host.clone(), &board);
        let is_unchecked = || {
            let mut all = board.findings(start).into_iter();
            all.any(|it| it.condition == Condition::Unchecked)
        };
        assert!(is_unchecked());
        let overdue = |at| {
            let mut all = board.findings(at).into_iter();
            all.find(|it| matches!(it.condition, Condition::Overdue(_)))
        };
        let wait_for_poll = || {
            let polls = host.polls.load(Ordering::SeqCst);
            wait::until(|| host.polls.load(Ordering::SeqCst) >= polls + 2);
        };
        wait::until(|| host.connects.load(Ordering::SeqCst) == 1);
        wait_for_poll();
        let finding = overdue(start + HOUR).unwrap();
        assert_eq!(finding.subject.name, "t");
        assert!(is_unchecked());
        assert_eq!(overdue(start + ALLOWED), None);
        wait_for_poll();
        assert_eq!(overdue(start + HOUR), Some(finding));
    }
}

#[test]
fn commits_pause_until_the_cluster_is_the_only_owner_of_the_store() {
    let owner = |has_conflict| Standing::Owner {
        branch: Branch::FIRST,
        has_conflict,
        may_delete: false,
    };
    let (tables, _fake) = marked_tables();
    let host = Hanging::default();
    *host.standing.lock() = Standing::Unknown;
    let _service = Service::start(&tables, None, host.clone(), &Board::default());
    for standing in [Standing::Unknown, Standing::Stranger, owner(true)] {
        *host.standing.lock() = standing;
        let polls = host.polls.load(Ordering::SeqCst);
        wait::until(|| host.polls.load(Ordering::SeqCst) >= polls + 4);
        assert_eq!(host.connects.load(Ordering::SeqCst), 0, "{standing:?}");
    }
    *host.standing.lock() = owner(false);
    wait::until(|| host.connects.load(Ordering::SeqCst) == 1);
}

#[test]
fn only_an_error_outside_of_the_topics_folders_counts_as_a_failure_of_the_store() {
    let (tables, fake) = marked_tables();
    let shared = Shared::new(&tables, None, Hanging::default(), &Board::default());
    let access = Access(Arc::new(shared));
    let kind = || access.check().err().map(|error| Failure::from(error).kind);
    fake.lock().faults.outage = Some(("put", Fault::Fails));
    let in_folder = tables.of("t", TopicId::default());
    let error = in_folder.write(crate::Part::Rows, "a", "a".into());
    assert_eq!(failure(error.unwrap_err()).kind, FailureKind::Transient);

    assert_eq!(kind(), None);
    access.0.doubts_writes.store(true, Ordering::Relaxed);
    assert_eq!([kind(), kind()], [Some(FailureKind::Store); 2]);
    fake.lock().faults.outage = Some(("put t-", Fault::Fails));
    assert_eq!(kind(), None);
    assert_eq!(fake.lock().objects.len(), 1);
    fake.lock().objects.clear();
    assert_eq!(kind(), Some(FailureKind::Store));
}

#[test]
fn the_report_of_a_missing_marker_ends_with_its_return_although_the_commit_has_not_ended() {
    let (tables, fake) = marked_tables();
    let board = Board::default();
    let shared = Arc::new(Shared::new(&tables, None, Hanging::default(), &board));
    let access = Access(Arc::clone(&shared));
    let start = now();
    let mut work = Work::start(&shared, &topic());
    fake.lock().objects.clear();
    let error = access.check().unwrap_err();
    work.status.lock().note_failure(&error, start);
    let missing = failure(error);
    for at in [start, start + MINUTE] {
        work.job.reporter().failed(missing.clone(), at);
    }
    work.update(&shared, &topic());
    assert_eq!(board.findings(start).len(), 1);

    Marker::tables(MARKER).create(&fake.store("test")).unwrap();
    access.check().unwrap();
    work.update(&shared, &topic());
    assert_eq!(board.findings(start), []);
}
