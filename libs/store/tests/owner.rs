//! Tests the owner protocol with clusters that are only their metadata.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Duration;

use ottla_platform::{elapsed, now, random_bytes, sleep, wall_ms};
use ottla_store::fake::{self, Fake, Fault};
use ottla_store::owner::{
    self, Branch, Cause, Checker, Markers, Metadata, Ownership, Record, Standing,
};
use ottla_store::{MarkerKind, Operation, Request};

const PERIOD: Duration = Duration::from_millis(10);
const MINUTE_MS: i64 = 60_000;
const DAY_MS: i64 = 24 * 60 * MINUTE_MS;

#[derive(Clone, Default)]
struct Cluster {
    state: RefCell<Ownership>,
    request: Cell<Option<u32>>,
}

impl Metadata for Cluster {
    fn ownership(&self) -> Ownership {
        self.state.borrow().clone()
    }

    fn swap(&self, new: &Ownership) -> bool {
        let is_next = self.ownership().version + 1 == new.version;
        if is_next {
            self.state.replace(Ownership::decode(&new.encode()));
        }
        is_next
    }

    fn take_over_request(&self) -> Option<u32> {
        self.request.get()
    }
}

struct Broker<'a> {
    cluster: &'a Cluster,
    checker: Checker,
    id: i32,
    run: u64,
    markers: Markers,
}

impl Cluster {
    fn start_at(&self, fake: &Fake, id: i32, place: u32) -> Broker<'_> {
        let run = u64::from_be_bytes(random_bytes());
        let checker = Checker::new(fake.store("test"), MarkerKind::Archive, "c", id, run);
        assert!(checker.register(self, place));
        Broker {
            cluster: self,
            checker,
            id,
            run,
            markers: Markers::Ours,
        }
    }

    fn start(&self, fake: &Fake) -> Broker<'_> {
        self.start_at(fake, 1, 0)
    }

    fn ask_to_take_over(&self) {
        self.request.set(Some(self.ownership().disputes));
    }
}

impl Broker<'_> {
    fn check(&mut self) -> bool {
        let checked = self.checker.check(self.cluster, self.markers, PERIOD);
        checked.unwrap_or(false)
    }

    fn standing_in(&self, ms: i64) -> Standing {
        let state = self.cluster.ownership();
        state.standing(self.id, self.run, wall_ms() + ms)
    }

    /// Works until the standing, apart from the wait after a start, is the expected one.
    #[track_caller]
    fn becomes(&mut self, expected: Standing) {
        let began = now();
        while self.standing_in(5 * DAY_MS) != expected {
            let is_late = elapsed(began) > Duration::from_secs(30);
            assert!(!is_late, "{:?}", self.cluster.ownership());
            if self.checker.is_due(self.cluster, PERIOD).unwrap() {
                self.check();
            }
            sleep(PERIOD);
        }
    }
}

fn owns(branch: u16, has_conflict: bool) -> Standing {
    Standing::Owner {
        branch: Branch(branch),
        has_conflict,
        may_delete: !has_conflict,
    }
}

fn newest(fake: &Fake) -> Record {
    let record = owner::read(&fake.store("test"), MarkerKind::Archive);
    record.unwrap().unwrap()
}

/// Returns a store, and the stopped cluster that owns it.
fn owned() -> (Fake, Cluster) {
    let (fake, cluster) = (Fake::immediate("/vault"), Cluster::default());
    cluster.start(&fake).becomes(owns(0, false));
    (fake, cluster)
}

#[test]
fn a_stranger_writes_nothing_until_it_takes_over_and_the_old_owner_then_stops() {
    let (fake, old) = owned();
    let new = Cluster::default();
    let mut stranger = new.start(&fake);
    stranger.markers = Markers::Foreign;
    let before = fake.lock().objects.clone();
    stranger.becomes(Standing::Stranger);
    assert_eq!(fake.lock().objects, before);
    new.ask_to_take_over();
    stranger.becomes(owns(1, false));
    let mut deposed = old.start(&fake);
    deposed.becomes(Standing::Stranger);
    old.ask_to_take_over();
    deposed.becomes(owns(2, false));
    // The first request is still in the metadata, and does not apply to this dispute.
    stranger.becomes(Standing::Stranger);
    assert!(stranger.check());
    assert_eq!(stranger.standing_in(0), Standing::Stranger);
    let claims = newest(&fake).claims;
    let claims = Vec::from_iter(claims.iter().map(|it| (it.cause, it.parent.0)));
    assert_eq!(claims, [(Cause::TakeOver, 0), (Cause::Return, 0)]);
}

#[test]
fn an_archive_without_records_goes_only_to_the_cluster_that_has_its_marker() {
    let fake = Fake::immediate("/vault");
    let (rebuilt, upgraded) = (Cluster::default(), Cluster::default());
    let mut stranger = rebuilt.start(&fake);
    stranger.markers = Markers::Foreign;
    stranger.becomes(Standing::Stranger);
    assert!(fake.lock().objects.is_empty());
    let mut broker = upgraded.start(&fake);
    assert!(broker.check() && broker.check());
    broker.becomes(owns(0, false));
    assert!(broker.standing_in(0).may_delete());
}

#[test]
fn a_clone_that_wins_the_race_and_its_original_both_go_on_in_new_branches() {
    let (fake, production) = owned();
    let mut original = production.start(&fake);
    original.becomes(owns(0, false));
    let staging = production.clone();
    let mut clone = staging.start(&fake);
    assert!(clone.check());
    assert_eq!(clone.standing_in(0), Standing::Unknown);
    original.becomes(owns(1, true));
    assert_eq!(newest(&fake).rivals_of(Branch(1)), [Branch(0)]);
    clone.becomes(owns(2, true));
    production.ask_to_take_over();
    original.becomes(owns(1, false));
    clone.becomes(Standing::Stranger);
    let record = newest(&fake);
    assert_eq!((record.owner, record.conflict_ms), (Branch(1), None));
    assert_eq!(record.rivals_of(Branch(1)), [Branch(2)]);

    let own_store = Fake::immediate("/other");
    let mut clone = staging.start(&own_store);
    clone.markers = Markers::None;
    clone.becomes(owns(0, false));
    let first = newest(&own_store);
    assert!(first.claims.is_empty() && first.lineage != record.lineage);
}

#[test]
fn a_crash_between_the_store_and_the_metadata_is_no_conflict() {
    for fault in [Fault::Fails, Fault::FailsAfterApplying] {
        let (fake, cluster) = owned();
        fake.lock().faults.outage = Some(("create", fault));
        assert!(!cluster.start(&fake).check());
        assert!(cluster.ownership().intent.is_some());
        fake.lock().faults.outage = None;
        cluster.start(&fake).becomes(owns(0, false));
    }
}

#[test]
fn only_a_start_of_the_whole_cluster_waits_and_it_waits_long_at_another_place() {
    let (fake, cluster) = owned();
    let mut first = cluster.start(&fake);
    let began_ms = wall_ms();
    first.becomes(owns(0, false));
    let delete_from_ms = cluster.ownership().delete_from_ms;
    assert!(delete_from_ms > began_ms + 1_000 && first.standing_in(MINUTE_MS).may_delete());
    for place in [0, 7] {
        let second = cluster.start_at(&fake, 2, place);
        assert_eq!(second.standing_in(0), Standing::Unknown);
        // A check may write a record that is due instead.
        assert!((0..5).any(|_| first.check() && second.standing_in(0).may_write()));
        assert_eq!(cluster.ownership().delete_from_ms, delete_from_ms);
    }
    assert!(first.check() && newest(&fake).moves.is_empty());
    let mut moved = cluster.start_at(&fake, 1, 7);
    moved.becomes(owns(0, false));
    assert!(moved.checker.is_due(&cluster, PERIOD).unwrap());
    assert!(moved.check() && moved.check());
    assert_eq!(newest(&fake).moves.len(), 1);
    assert_eq!(cluster.ownership().unrecorded_move_ms, None);
    assert!(!moved.standing_in(3 * DAY_MS).may_delete());
}

#[test]
fn a_take_over_ends_the_wait_after_one_move_and_deposes_the_original() {
    let (fake, original) = owned();
    let cluster = original.clone();
    for (place, asks_early) in [(1, false), (2, true), (3, false)] {
        let mut moved = cluster.start_at(&fake, 1, place);
        if !asks_early {
            moved.becomes(owns(0, false));
            assert!(moved.check() && !moved.standing_in(DAY_MS).may_delete());
        }
        cluster.ask_to_take_over();
        assert!(moved.check());
        moved.becomes(owns(0, false));
        assert!(moved.standing_in(MINUTE_MS).may_delete());
        assert!(!cluster.ownership().awaits_take_over());
        assert!(newest(&fake).moves.is_empty());
    }
    original.start(&fake).becomes(Standing::Stranger);
}

#[test]
fn a_store_that_obeys_a_standing_changes_only_what_the_standing_allows() {
    for (standing, expected) in [
        (Standing::Unknown, [false, false]),
        (Standing::Stranger, [false, false]),
        (owns(2, false), [false, false]),
        (owns(1, true), [true, false]),
        (owns(1, false), [true, true]),
    ] {
        let plain = Fake::immediate("/vault").store("test");
        plain.put("old", vec!["1".into()]).unwrap();
        let store = plain.obeying(Arc::new(move || standing));
        let store = store.in_branch(Branch(1));
        let results = [store.put("new", vec!["1".into()]), store.delete("old")];
        assert_eq!(results.map(|it| it.is_ok()), expected);
        let has = |path| store.get(path, 1).unwrap().is_some();
        assert_eq!([has("new"), !has("old")], expected);
    }
}

#[test]
fn an_earlier_copy_of_the_store_is_no_conflict_and_old_records_are_deleted() {
    let (fake, cluster) = owned();
    let earlier = fake.lock().objects.clone();
    for _ in 0..12 {
        assert!(cluster.start(&fake).check());
    }
    assert_eq!(fake.lock().objects.len(), 8);
    fake.lock().objects = earlier;
    cluster.start(&fake).becomes(owns(0, false));
}

#[test]
fn a_store_that_ignores_conditional_writes_is_detected_and_still_works() {
    let (fake, cluster) = owned();
    assert!(!cluster.ownership().ignores_conditional_writes);
    fake.lock().apply = Box::new(|objects: &mut fake::Objects, request: &Request| {
        if matches!(request.operation, Operation::Create(_)) {
            objects.remove(&request.path);
        }
        fake::apply(objects, request)
    });
    cluster.start(&fake).becomes(owns(0, false));
    assert!(cluster.ownership().ignores_conditional_writes);
}
