//! Tests of the high watermark and of ISR shrinking and expansion, on the leader of three replicas.

use super::super::{Follower, Progress};
use super::*;

fn ids(ids: &[i32]) -> Vec<BrokerId> {
    ids.iter().copied().map(BrokerId).collect()
}

fn assignment(partition_epoch: i32, isr: &[i32]) -> Assignment {
    Assignment {
        me: BrokerId(1),
        leader: BrokerId(1),
        leader_epoch: LeaderEpoch(3),
        partition_epoch: PartitionEpoch(partition_epoch),
        replicas: ids(&[1, 2, 3]).into(),
        isr: ids(isr).into(),
        elr: Vec::new(),
        trust: crate::trust::Trust::Proven,
        uncounted: 0,
        tier: None,
        deleted_records: None,
        truncation: None,
    }
}

struct World {
    insync: InSync,
    now: Instant,
    end: i64,
    high_watermark: Position,
    unresponsive: Vec<i32>,
    may_shrink: bool,
}

impl World {
    fn new(isr: &[i32]) -> World {
        let now = Instant::now();
        let mut insync = InSync::new(assignment(0, isr));
        insync.led_since = Some(now);
        World {
            insync,
            now,
            end: 0,
            unresponsive: Vec::new(),
            may_shrink: true,
            high_watermark: Position {
                offset: Offset(0),
                bytes: 0,
            },
        }
    }

    /// Appends a record of ten bytes.
    fn append(&mut self) {
        self.end += 1;
        let end = self.own();
        self.insync.appended(end);
    }

    fn own(&self) -> Position {
        Position {
            offset: Offset(self.end),
            bytes: self.end as u64 * 10,
        }
    }

    fn fetch(&mut self, id: i32, from: i64) {
        self.note(id, from, Progress::FetchOffset);
    }

    fn note(&mut self, id: i32, from: i64, progress: Progress) {
        let follower = Follower {
            id: BrokerId(id),
            epoch: BrokerEpoch(i64::from(id)),
            asked_at: self.now,
            progress,
        };
        self.insync
            .update_follower_state(&follower, Offset(from), Offset(self.end));
    }

    fn high_watermark(&mut self) -> (i64, u64) {
        self.high_watermark = self
            .insync
            .isr_high_watermark(self.own(), self.high_watermark);
        (self.high_watermark.offset.0, self.high_watermark.bytes)
    }

    fn propose(&mut self) -> Option<Vec<i32>> {
        let registered = (1..=3).map(|id| (BrokerId(id), BrokerEpoch(i64::from(id))));
        let check = IsrCheck {
            now: self.now,
            registrations: registered.collect(),
            lag_max: Duration::from_secs(30),
            unresponsive: ids(&self.unresponsive).into_iter().collect(),
            may_shrink: self.may_shrink,
        };
        let change = self.insync.maybe_shrink_or_expand_isr(
            (TopicId::ZERO, 0),
            self.high_watermark.offset,
            Offset(0),
            Offset(self.end),
            &check,
        )?;
        Some(change.isr.iter().map(|(id, _)| id.0).collect())
    }

    fn pass(&mut self, ms: u64) {
        self.now += Duration::from_millis(ms);
    }
}

#[test]
fn readers_see_what_all_in_sync_have_and_are_told_its_bytes() {
    let mut world = World::new(&[1, 2, 3]);
    (0..5).for_each(|_| world.append());
    assert_eq!(world.high_watermark(), (0, 0), "nobody has fetched");
    world.fetch(2, 5);
    assert_eq!(world.high_watermark(), (0, 0));
    world.fetch(3, 2);
    assert_eq!(world.high_watermark(), (2, 20));
    world.fetch(3, 5);
    assert_eq!(world.high_watermark(), (5, 50));
}

#[test]
fn with_fewer_in_sync_than_demanded_nothing_becomes_readable() {
    let mut world = World::new(&[1]);
    world.insync.set_min_isr(2);
    world.append();
    assert!(!world.insync.is_enough());
    assert_eq!(world.high_watermark(), (0, 0));
    world.insync.assign(assignment(1, &[1, 2]), world.now);
    world.fetch(2, 1);
    assert_eq!(world.high_watermark(), (1, 10));
    // `min.insync.replicas` is capped at the number of replicas.
    world.insync.set_min_isr(5);
    assert!(!world.insync.is_enough());
    world.insync.assign(assignment(2, &[1, 2, 3]), world.now);
    assert!(world.insync.is_enough());
}

#[test]
fn a_follower_that_is_silent_leaves_and_counts_until_the_controller_says_so() {
    let mut world = World::new(&[1, 2, 3]);
    for _ in 0..5 {
        world.append();
        world.pass(500);
        let end = world.end;
        world.fetch(2, end);
    }
    assert_eq!(world.high_watermark(), (0, 0));
    world.unresponsive = vec![3];
    assert_eq!(world.propose(), Some(vec![1, 2]));
    assert_eq!(world.propose(), None, "one at a time");
    assert_eq!(world.high_watermark(), (0, 0), "it may be refused");
    world.insync.assign(assignment(1, &[1, 2]), world.now);
    assert_eq!(world.high_watermark(), (5, 50));
}

#[test]
fn a_silent_follower_that_has_everything_stays_out_until_it_fetches() {
    let mut world = World::new(&[1, 2, 3]);
    world.fetch(3, 0);
    world.pass(29_999);
    world.fetch(2, 0);
    world.unresponsive = vec![3];
    assert_eq!(world.propose(), None, "no write waits for it");
    world.pass(1);
    assert_eq!(world.propose(), Some(vec![1, 2]));
    world.insync.assign(assignment(1, &[1, 2]), world.now);
    assert_eq!(world.propose(), None);
    world.fetch(3, 0);
    assert_eq!(world.propose(), Some(vec![1, 2, 3]));
}

#[test]
fn a_follower_that_never_catches_up_leaves_in_the_end() {
    let mut world = World::new(&[1, 2, 3]);
    for _ in 0..31 {
        world.append();
        world.append();
        world.pass(1_000);
        let end = world.end;
        world.fetch(2, end);
        world.fetch(3, 1);
    }
    assert_eq!(world.propose(), Some(vec![1, 2]));
}

#[test]
fn who_asks_for_what_was_there_at_its_last_fetch_keeps_up() {
    let mut world = World::new(&[1, 2, 3]);
    for _ in 0..100 {
        let before = world.end;
        world.append();
        world.pass(1_000);
        world.fetch(2, before);
        world.fetch(3, before);
        assert_eq!(world.propose(), None);
    }
}

#[test]
fn who_joins_holds_the_high_watermark_from_the_moment_it_is_proposed() {
    let mut world = World::new(&[1, 2]);
    (0..3).for_each(|_| world.append());
    world.fetch(2, 3);
    assert_eq!(world.high_watermark(), (3, 30));
    world.fetch(3, 2);
    assert_eq!(world.propose(), None, "it misses what others were told");
    world.fetch(3, 3);
    assert!(
        world
            .insync
            .can_expand_isr(BrokerId(3), Offset(3), Offset(0))
    );
    assert_eq!(world.propose(), Some(vec![1, 2, 3]));
    world.append();
    world.fetch(2, 4);
    assert_eq!(world.high_watermark(), (3, 30), "it may be in sync already");
    world.insync.refused(PartitionEpoch(0));
    assert_eq!(world.high_watermark(), (4, 40));
}

#[test]
fn who_may_have_joined_holds_the_high_watermark_until_the_controller_has_answered() {
    let mut world = World::new(&[1, 2]);
    world.fetch(2, 0);
    world.fetch(3, 0);
    assert_eq!(world.propose(), Some(vec![1, 2, 3]));
    world.insync.unanswered(&IsrChange {
        topic_id: TopicId(uuid::Uuid::nil()),
        partition: 0,
        leader_epoch: LeaderEpoch(3),
        partition_epoch: PartitionEpoch(0),
        isr: [1, 2, 3]
            .map(|id| (BrokerId(id), BrokerEpoch(id.into())))
            .into(),
    });
    world.append();
    world.fetch(2, 1);
    assert_eq!(world.high_watermark(), (0, 0));
    assert_eq!(world.propose(), Some(vec![1, 2, 3]));
    assert_eq!(world.propose(), None);
    world.insync.refused(PartitionEpoch(0));
    assert_eq!(world.high_watermark(), (1, 10));
}

#[test]
fn what_followers_told_an_earlier_leadership_does_not_count() {
    let mut world = World::new(&[1, 2, 3]);
    world.append();
    world.fetch(2, 1);
    world.fetch(3, 1);
    let next = Assignment {
        leader_epoch: LeaderEpoch(5),
        ..assignment(4, &[1, 2, 3])
    };
    world.insync.assign(next, world.now);
    assert_eq!(world.high_watermark(), (0, 0));
}

#[test]
fn fetches_that_waited_for_a_frozen_leader_do_not_confirm_it() {
    let mut world = World::new(&[1, 2]);
    for (after_ms, confirms) in [
        (0, true),
        (500, true),
        (5000, false),
        (1, false),
        (500, true),
    ] {
        world.now += Duration::from_millis(after_ms);
        let follower = Follower {
            id: BrokerId(2),
            epoch: BrokerEpoch(1),
            asked_at: world.now,
            progress: Progress::FetchOffset,
        };
        world
            .insync
            .update_follower_state(&follower, Offset(0), Offset(0));
        let span = Duration::from_millis(100);
        assert_eq!(world.insync.is_followed_within(span, world.now), confirms);
    }
}

#[test]
fn an_election_that_the_replica_never_saw_does_not_prove_its_log() {
    let role = |leader: i32, isr: &[i32], elr: &[i32]| Assignment {
        leader: BrokerId(leader),
        replicas: [BrokerId(1), BrokerId(2)].into(),
        isr: isr.iter().copied().map(BrokerId).collect(),
        elr: elr.iter().copied().map(BrokerId).collect(),
        trust: Trust::Unproven,
        ..Assignment::alone(BrokerId(1), LeaderEpoch(1))
    };
    let eligible = role(2, &[2], &[1]);
    assert_eq!(eligible.trust_in(&role(-1, &[1], &[2])), Trust::Unproven);
    assert_eq!(eligible.trust_in(&role(1, &[1], &[2])), Trust::Unproven);
    assert_eq!(eligible.trust_in(&role(2, &[2, 1], &[])), Trust::Proven);
}

#[test]
fn writes_wait_for_an_eligible_replica_until_the_leader_has_confirmed_its_removal() {
    let mut world = World::new(&[1, 2, 3]);
    let restarted = Assignment {
        elr: ids(&[3]),
        ..assignment(1, &[1, 2])
    };
    world.insync.assign(restarted, world.now);
    world.append();
    world.fetch(2, 1);
    assert_eq!(world.high_watermark(), (0, 0));
    assert_eq!(world.propose(), Some(vec![1, 2]));
    assert!(world.insync.is_enough());
    // Without an answer from the controller, writes are refused instead of timing out.
    world.pass(9_000);
    assert_eq!(world.propose(), None);
    assert!(!world.insync.is_enough());
    world.insync.assign(assignment(2, &[1, 2]), world.now);
    assert!(world.insync.is_enough());
    assert_eq!(world.high_watermark(), (1, 10));
}

/// Returns a leader with `min.insync.replicas=2` and one record that no follower has. Its followers
/// have been silent for `ms`.
fn with_silent_followers(ms: u64) -> World {
    let mut world = World::new(&[1, 2, 3]);
    world.insync.set_min_isr(2);
    world.fetch(2, 0);
    world.fetch(3, 0);
    world.append();
    world.pass(ms);
    world
}

#[test]
fn a_gap_in_the_fetches_of_a_responsive_follower_does_not_remove_it() {
    let mut world = with_silent_followers(29_999);
    world.fetch(2, 1);
    assert_eq!(world.propose(), None);
    world.pass(1);
    assert_eq!(world.propose(), Some(vec![1, 2]));
}

#[test]
fn a_stalled_follower_leaves_early_only_if_the_others_can_commit() {
    let mut world = with_silent_followers(4_000);
    world.insync.note_withdrawal(BrokerId(3));
    assert_eq!(world.propose(), None, "follower 2 lacks the record too");
    world.insync.note_withdrawal(BrokerId(2));
    assert_eq!(world.propose(), None, "min.insync.replicas needs one");
    world.fetch(2, 1);
    assert_eq!(world.propose(), Some(vec![1, 2]));
    world.insync.assign(assignment(1, &[1, 2]), world.now);
    assert_eq!(world.high_watermark(), (1, 10));
    world.append();
    world.insync.note_withdrawal(BrokerId(2));
    world.pass(29_999);
    assert_eq!(world.propose(), None);
    world.pass(1);
    assert_eq!(world.propose(), Some(vec![1]));
}

#[test]
fn a_follower_that_never_fetches_a_new_partition_leaves() {
    for (unresponsive, leaves_after_ms) in [(vec![3], 2_000), (vec![], 9_000)] {
        let mut world = World::new(&[1, 2, 3]);
        // A new partition has its first leader without a change of the leader epoch.
        world.insync = InSync::new(assignment(0, &[1, 2, 3]));
        world.unresponsive = unresponsive;
        world.append();
        assert_eq!(world.propose(), None);
        world.pass(leaves_after_ms - 1);
        world.fetch(2, 1);
        assert_eq!(world.propose(), None);
        world.pass(1);
        assert_eq!(world.propose(), Some(vec![1, 2]));
    }
}

#[test]
fn a_fetch_ends_a_withdrawal() {
    let mut world = with_silent_followers(100);
    world.insync.note_withdrawal(BrokerId(3));
    world.fetch(3, 0);
    world.pass(5_000);
    world.fetch(2, 1);
    assert_eq!(world.propose(), None);
}

#[test]
fn a_leader_that_was_paused_removes_nobody() {
    let mut world = with_silent_followers(40_000);
    world.unresponsive = vec![3];
    world.may_shrink = false;
    world.fetch(2, 1);
    assert_eq!(world.propose(), None);
}

#[test]
fn a_stream_that_is_steadily_twenty_seconds_behind_stays_in_the_isr() {
    let mut world = World::new(&[1, 2]);
    for _ in 0..100 {
        world.append();
        world.pass(1_000);
        let durable = (world.end - 20).max(0);
        world.note(2, durable, Progress::Durable(Offset(durable)));
        assert_eq!(world.propose(), None, "after {} s", world.end);
    }
}
