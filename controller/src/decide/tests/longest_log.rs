//! Partitions whose replicas may have lost the ends of their logs.

use std::time::{Duration, Instant};

use super::replicas::{eligible, epoch, fence, shared, state, unfence};
use super::*;

struct Story {
    cluster: Cluster,
    id: TopicId,
    heard: ReportedEnds,
    now: Instant,
    /// The `is_intact` value that brokers report for their logs at startup.
    is_intact: bool,
}

impl Story {
    /// All three brokers are fenced. Broker 3 was the last ISR member, and broker 2 is in the ELR.
    fn after_blackout() -> Story {
        let (mut cluster, id) = shared();
        cluster.limits.min_insync_replicas = 2;
        (1..=3).for_each(|broker| fence(&mut cluster, broker));
        Story {
            cluster,
            id,
            heard: ReportedEnds::default(),
            now: Instant::now(),
            is_intact: false,
        }
    }

    fn start_unclean(&mut self, brokers: &[i32]) {
        for broker in brokers.iter().copied() {
            let incarnation = 100 + self.cluster.image.applied.0 as u128;
            self.cluster
                .run(&Command::RegisterBroker(registration(broker, incarnation)));
            self.cluster.run(&Command::DoubtLogs {
                broker_id: BrokerId(broker),
                partitions: vec![(self.id, 0)],
                is_intact: self.is_intact,
            });
        }
    }

    /// Reports a broker's offsets and the epoch of its last record, and returns the resulting
    /// leader.
    fn report(&mut self, broker: i32, offsets: std::ops::Range<i64>, last_epoch: i32) -> i32 {
        let log = LogEnd {
            start_offset: Offset(offsets.start),
            last_epoch: LeaderEpoch(last_epoch),
            end_offset: Offset(offsets.end),
        };
        let mut partitions = vec![LogEnds {
            topic_id: self.id,
            partition: 0,
            leader_epoch: LeaderEpoch(state(&self.cluster, self.id).2),
            replicas: vec![ReplicaEnd {
                broker_id: BrokerId(broker),
                broker_epoch: epoch(&self.cluster, broker),
                log: Some(log),
                is_intact: self.is_intact,
            }],
            is_overdue: false,
            waited: Duration::ZERO,
        }];
        self.heard
            .complete(&self.cluster.image, &mut partitions, self.now);
        self.cluster.run(&Command::ElectLongest { partitions });
        state(&self.cluster, self.id).0
    }
}

#[test]
fn the_highest_epoch_and_then_the_highest_end_leads_whoever_comes_back_last() {
    for order in [
        [1, 2, 3],
        [1, 3, 2],
        [2, 1, 3],
        [2, 3, 1],
        [3, 1, 2],
        [3, 2, 1],
    ] {
        let mut story = Story::after_blackout();
        story.start_unclean(&order);
        assert_eq!(story.report(1, 0..90, 0), -1);
        assert_eq!(story.report(2, 0..60, 1), -1);
        assert_eq!(story.report(3, 0..50, 1), 2, "{order:?}");
        assert_eq!(eligible(&story.cluster, story.id), [0; 0]);
    }
}

#[test]
fn the_last_isr_is_waited_for_without_end_and_other_replicas_for_a_minute() {
    for (back, leader) in [([1, 2], -1), ([1, 3], -1), ([2, 3], 3)] {
        let mut story = Story::after_blackout();
        story.start_unclean(&back);
        story.report(back[0], 0..10, 0);
        assert_eq!(story.report(back[1], 0..20, 0), -1);
        story.now += Duration::from_secs(60);
        assert_eq!(story.report(back[1], 0..20, 0), leader);
        story.cluster.limits.unclean_elections = true;
        assert_eq!(story.report(back[1], 0..20, 0), back[1]);
    }
}

#[test]
fn an_unclean_election_ends_the_wait() {
    let mut story = Story::after_blackout();
    story.start_unclean(&[2]);
    let partitions = vec![(story.id, 0)];
    story.cluster.run(&Command::elect_unclean(partitions));
    assert_eq!(state(&story.cluster, story.id).0, 2);
}

#[test]
fn a_replica_that_has_lost_nothing_leads_without_a_comparison() {
    let mut story = Story::after_blackout();
    unfence(&mut story.cluster, 3);
    unfence(&mut story.cluster, 2);
    story.start_unclean(&[3]);
    assert_eq!(state(&story.cluster, story.id).0, 2);
    assert_eq!(eligible(&story.cluster, story.id), [0; 0]);
}

#[test]
fn what_an_earlier_process_reported_does_not_count() {
    let mut story = Story::after_blackout();
    story.start_unclean(&[1, 2, 3]);
    story.report(1, 0..90, 0);
    story.start_unclean(&[1]);
    story.report(2, 0..50, 0);
    assert_eq!(story.report(3, 0..50, 0), -1);
    assert_eq!(story.report(1, 0..10, 0), 2);
    assert_eq!(eligible(&story.cluster, story.id), [3]);
}

#[test]
fn a_log_that_retention_has_emptied_is_ahead_of_those_that_end_before_it() {
    let mut story = Story::after_blackout();
    story.start_unclean(&[1, 2, 3]);
    story.report(1, 0..40, 0);
    story.report(2, 0..0, -1);
    assert_eq!(story.report(3, 70..70, -1), 3);
}

#[test]
fn a_log_that_may_be_an_older_copy_leads_only_after_a_comparison() {
    let mut story = Story::after_blackout();
    story.is_intact = true;
    story.start_unclean(&[3, 2]);
    assert_eq!(eligible(&story.cluster, story.id), [3, 2]);
    assert_eq!(story.report(3, 0..10, 0), -1);
    assert_eq!(story.report(2, 0..20, 0), 2, "broker 1 is not waited for");
    let topics = &story.cluster.image.topics;
    assert_eq!(topics.last_unsafe_election(story.id, 0), None);
}

#[test]
fn an_intact_log_waits_ten_seconds_for_the_rest_of_the_elr() {
    let mut story = Story::after_blackout();
    story.is_intact = true;
    story.start_unclean(&[3]);
    assert_eq!(story.report(3, 0..10, 0), -1);
    story.now += Duration::from_secs(10);
    assert_eq!(story.report(3, 0..10, 0), 3);
    let topics = &story.cluster.image.topics;
    let recorded = topics.last_unsafe_election(story.id, 0);
    assert_eq!(recorded.map(|one| one.is_unclean), Some(false));
}

#[test]
fn the_logs_are_compared_when_the_last_replica_in_sync_has_a_new_disk() {
    let (cluster, id) = shared();
    let mut story = Story {
        cluster,
        id,
        ..Story::after_blackout()
    };
    story.start_unclean(&[1, 3]);
    fence(&mut story.cluster, 2);
    let mut anew = registration(2, 2);
    anew.log_dirs = vec![Uuid::from_u128(99)];
    story.cluster.run(&Command::RegisterBroker(anew));
    story.report(1, 0..90, 0);
    story.report(2, 0..0, -1);
    assert_eq!(story.report(3, 0..100, 0), 3);
}

#[test]
fn an_unclean_election_picks_the_longest_running_log_and_is_recorded() {
    for by_hand in [true, false] {
        let (cluster, id) = shared();
        let mut story = Story {
            cluster,
            id,
            ..Story::after_blackout()
        };
        (1..=3).for_each(|broker| fence(&mut story.cluster, broker));
        story.cluster.limits.unclean_elections = !by_hand;
        story.start_unclean(&[1, 2]);
        assert_eq!(story.report(1, 0..10, 0), -1);
        let partitions = vec![(id, 0)];
        assert!(!story.heard.of(&story.cluster.image, &partitions).1);
        story.report(2, 0..20, 0);
        if by_hand {
            assert_eq!(state(&story.cluster, id).0, -1);
            let (ends, _) = story.heard.of(&story.cluster.image, &partitions);
            story
                .cluster
                .run(&Command::ElectUnclean { partitions, ends });
        }
        let (leader, _, epoch) = state(&story.cluster, id);
        let recorded = story.cluster.image.topics.last_unsafe_election(id, 0);
        let recorded = recorded
            .filter(|one| one.is_unclean)
            .map(|one| one.leader_epoch);
        assert_eq!((leader, recorded), (2, Some(LeaderEpoch(epoch))));
    }
}

/// Broker 3 has led alone and failed, broker 1 was elected uncleanly, and then all have restarted.
/// Returns the leader epoch of that election too.
fn restart_after_unclean_election() -> (Story, i32) {
    let mut story = Story::after_blackout();
    story.start_unclean(&[1]);
    let partitions = vec![(story.id, 0)];
    story.cluster.run(&Command::elect_unclean(partitions));
    let (leader, _, elected_in) = state(&story.cluster, story.id);
    assert_eq!(leader, 1);
    story.start_unclean(&[1, 2, 3]);
    assert_eq!(eligible(&story.cluster, story.id), [1]);
    (story, elected_in)
}

#[test]
fn a_history_that_an_unclean_election_has_discarded_loses_wherever_it_starts() {
    for (offsets, last_epoch) in [(0..100, 0), (70..100, 0), (100..100, 0), (100..100, -1)] {
        let (mut story, elected_in) = restart_after_unclean_election();
        story.report(1, 0..40, elected_in);
        story.report(2, 0..30, 0);
        let leader = story.report(3, offsets.clone(), last_epoch);
        assert_eq!(leader, 1, "{offsets:?} of epoch {last_epoch}");
    }
}

#[test]
fn the_emptied_log_of_an_unclean_leader_is_ahead_of_its_follower_and_of_the_discarded_history() {
    for knows_epoch in [true, false] {
        let (mut story, elected_in) = restart_after_unclean_election();
        story.report(1, 50..50, if knows_epoch { elected_in } else { -1 });
        story.report(2, 0..40, elected_in);
        assert_eq!(story.report(3, 0..100, 0), 1, "{knows_epoch}");
    }
}

#[test]
fn an_emptied_log_outside_the_elr_is_ahead_if_no_election_has_discarded_records() {
    let mut story = Story::after_blackout();
    story.start_unclean(&[1, 2, 3]);
    story.report(1, 70..70, -1);
    story.report(2, 0..40, 0);
    assert_eq!(story.report(3, 0..50, 0), 1);
}

/// Two of three brokers restart after a crash of all, before the third one is fenced.
fn two_of_three_restart(back: [i32; 2], is_intact: bool) -> Story {
    let (cluster, id) = shared();
    let mut story = Story {
        cluster,
        id,
        heard: ReportedEnds::default(),
        now: Instant::now(),
        is_intact,
    };
    for broker in back {
        let restart = Command::RegisterBroker(registration(broker, 2));
        story.cluster.run(&restart);
    }
    fence(&mut story.cluster, 6 - back[0] - back[1]);
    // Each leader reports the doubt about its log.
    while let leader @ 1.. = state(&story.cluster, id).0 {
        story.cluster.run(&Command::DoubtLogs {
            broker_id: BrokerId(leader),
            partitions: vec![(id, 0)],
            is_intact,
        });
    }
    story
}

#[test]
fn two_restarted_members_of_the_isr_elect_the_longer_log_without_the_third() {
    for back in [[1, 2], [2, 1], [1, 3], [3, 1], [2, 3], [3, 2]] {
        let mut story = two_of_three_restart(back, true);
        assert_eq!(story.report(back[0], 0..50, 0), -1, "{back:?}");
        assert_eq!(story.report(back[1], 0..60, 0), back[1], "{back:?}");
    }
}

#[test]
fn restarted_members_that_may_have_lost_records_wait_for_the_third() {
    let mut story = two_of_three_restart([1, 2], false);
    story.report(1, 0..50, 0);
    story.now += Duration::from_secs(600);
    assert_eq!(story.report(2, 0..60, 0), -1);
}

#[test]
fn a_replica_that_left_the_isr_before_the_crash_does_not_become_eligible_by_restarting() {
    let (mut cluster, id) = shared();
    fence(&mut cluster, 1);
    cluster.run(&Command::RegisterBroker(registration(1, 2)));
    assert_eq!(eligible(&cluster, id), [0; 0]);
    fence(&mut cluster, 2);
    fence(&mut cluster, 3);
    assert_eq!(state(&cluster, id).0, -1);
}
