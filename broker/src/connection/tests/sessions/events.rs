//! Tests of the rarer events that must reach a partition which no request of a session visits.

use std::task::Waker;
use std::time::Duration;

use super::*;

#[test]
fn a_rejected_expansion_releases_the_high_watermark_without_another_visit() {
    let mut client = follower(1);
    client.wire.sleep(6_000);
    assert_eq!(client.check_isr(), [(0, 1)]);
    client.fetch(&[]);
    let isr_changes = &client.wire.world.broker.replicas.isr_changes;
    let check = isr_changes.check_at(client.wire.now);
    let (partition, expansion) = isr_changes.take(false, &check).remove(0);
    client.append(0);
    assert_eq!(partition.marks().unwrap().high_watermark, Offset(0));
    partition.isr_refused(expansion.partition_epoch);
    assert_eq!(partition.marks().unwrap().high_watermark, Offset(1));
}

#[test]
fn a_leader_that_may_have_been_replaced_sends_an_idle_consumer_away() {
    let mut client = Fetching::begin(replicated(2), ReplicaState::default(), 2);
    assert!(client.fetch(&[]).is_empty());
    client.wire.world.broker.replicas.lease.set_stalled(true);
    assert_eq!(client.fetch(&[]), [(0, 6, -1, false), (1, 6, -1, false)]);
    client.wire.world.broker.replicas.lease.set_stalled(false);
    assert_eq!(client.fetch(&[]), [(0, 0, 0, false), (1, 0, 0, false)]);
    assert_eq!(client.visits(|client| drop(client.fetch(&[]))), 0);
}

#[test]
fn an_idle_partition_whose_lock_a_stalled_disk_holds_sends_its_consumer_away() {
    let mut client = consumer(2, &[]);
    let partition = client.wire.world.partition("s", 1);
    partition.log_dir().hang.bound(1, Duration::from_millis(20));
    partition.with_lock(|| {
        assert!(partition.marks().is_err());
        assert_eq!(client.fetch(&[]), [(1, 56, -1, false)]);
    });
}

#[test]
fn a_session_is_woken_by_a_partition_that_has_moved_to_another_directory() {
    let world = Arc::new(TestBroker::with_disks(2, &[("ottla.durability", "memory")]));
    world.create_topic("s", 1);
    let wire = wire_to(&world, ConnectionSignal::new(|| {}));
    let mut client = Fetching::begin(wire, ReplicaState::default(), 1);
    let id = client.park(&[]);
    let partition = world.partition("s", 0);
    let dirs = &world.replicas.log_dirs;
    let other = dirs.iter().find(|dir| !partition.is_in(dir)).unwrap();
    world.replicas.mover.ask(&partition, other).unwrap();
    world.run_mover();
    world.settle();
    assert!(partition.is_in(other));
    client.wire.work();
    assert!(client.wire.frame().is_none());
    client.append(0);
    assert_eq!(client.answer(id), [(0, 0, 1, true)]);
}

#[test]
fn the_waker_that_the_tier_holds_makes_a_waiting_session_read_again() {
    let mut client = consumer(2, &[]);
    client.park(&[(1, 0)]);
    assert_eq!(client.visits(|client| client.wire.work()), 0);
    Waker::from(client.wire.world.partition("s", 1)).wake();
    assert_eq!(client.visits(|client| client.wire.work()), 1);
}

#[test]
fn an_evicted_session_serves_its_waiting_fetch_and_then_leaves_its_partitions() {
    let mut client = consumer(2, &[("max.incremental.fetch.session.cache.slots", "1")]);
    let request = client.request(&[]).with_max_wait_ms(300_000);
    let waiting = client.wire.send(VERSION, &request);
    client.wire.sleep(121_000);
    client.session_id = 0;
    client.session_epoch = 0;
    let request = client.request(&[(0, 0)]);
    let evicting = client.wire.send(VERSION, &request);
    client.append(1);
    assert_eq!(client.answer(waiting), [(1, 0, 1, true)]);
    assert_eq!(client.answer(evicting), [(0, 0, 0, false)]);
    assert!(client.wire.world.partition("s", 0).is_watched());
    assert!(!client.wire.world.partition("s", 1).is_watched());
}
