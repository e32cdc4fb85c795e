//! Tests of the administration of share groups, and of its races with members and failovers.

use ottla_protocol::error::ErrorCode;

use super::{GROUP, World, assigned, heartbeat};

const RETRY: ErrorCode = ErrorCode::COORDINATOR_LOAD_IN_PROGRESS;

/// Returns a world whose group has the states of topic `a`, and no members.
fn empty_group() -> World {
    let mut world = World::new(&[("a", 2), ("b", 1)]);
    world.join("m", &["a"]);
    world.leave("m");
    world
}

#[test]
fn setting_one_offset_creates_the_group_and_its_other_partitions_begin_at_zero() {
    let mut world = World::new(&[("a", 2)]);
    let a = world.id("a");
    assert_eq!(world.delete_offsets(a).unwrap_err().error.0, 69);
    let change = world.alter((a, 1), 7).unwrap();
    assert_eq!(world.join("m", &["a"]).error, RETRY);
    assert_eq!(world.delete_group().unwrap_err().error, RETRY);
    world.complete(&change).unwrap();
    assert_eq!(world.coordinator.share_partitions(GROUP), [(a, vec![1])]);
    assert_eq!(assigned(&world.join("m", &["a"])).len(), 2);
    assert_eq!(world.starts("a"), [Some(0), Some(7)]);
    for refused in [
        world.alter((a, 0), 0),
        world.delete_offsets(a),
        world.delete_group(),
    ] {
        assert_eq!(refused.unwrap_err().error, ErrorCode::NON_EMPTY_GROUP);
    }
}

#[test]
fn a_group_stays_until_all_its_states_are_deleted() {
    let mut world = empty_group();
    let change = world.delete_group().unwrap();
    let succeeded = world.send_all(&change, |index| index == 1);
    world.finish(&change, &succeeded).unwrap();
    assert_eq!(
        (world.coordinator.group_count(), world.states.len()),
        (1, 1)
    );
    world.fail_over();
    assert_eq!(world.delete_group().unwrap_err().error, RETRY);
    world.advance(15_000);
    let change = world.delete_group().unwrap();
    world.complete(&change).unwrap();
    assert_eq!(
        (world.coordinator.group_count(), world.states.len()),
        (0, 0)
    );
    world.fail_over();
    assert_eq!(world.coordinator.snapshot(), []);
}

#[test]
fn deleted_offsets_are_initialized_again_at_once() {
    let mut world = empty_group();
    let change = world.delete_offsets(world.id("b")).unwrap();
    assert_eq!(change.requests, []);
    world.complete(&change).unwrap();
    let change = world.delete_offsets(world.id("a")).unwrap();
    world.complete(&change).unwrap();
    assert_eq!(world.starts("a"), [None; 2]);
    assert_eq!(assigned(&world.join("m", &["a"])).len(), 2);
    assert_eq!(world.starts("a"), [Some(-1); 2]);
}

#[test]
fn a_new_coordinator_does_not_initialize_what_its_predecessor_may_still_delete() {
    let mut world = empty_group();
    let change = world.delete_group().unwrap();
    world.fail_over();
    assert_eq!(world.alter((world.id("a"), 0), 3).unwrap_err().error, RETRY);
    let reply = world.join("m", &["a", "b"]);
    assert_eq!(assigned(&reply), world.cluster.partitions("b"));
    world.send_all(&change, |_| false);
    world.advance(15_000);
    assert_eq!(
        assigned(&world.beat("m", reply.member_epoch, None)).len(),
        3
    );
    assert_eq!(world.starts("a"), [Some(-1); 2]);
}

#[test]
fn a_deletion_that_was_given_up_neither_deletes_the_group_nor_leaves_it_without_states() {
    let mut world = empty_group();
    let change = world.delete_group().unwrap();
    world.advance(15_000);
    let reply = world.join("m", &["a"]);
    assert_eq!(
        world.complete(&change),
        Err(ErrorCode::COORDINATOR_NOT_AVAILABLE)
    );
    assert_eq!(
        world.beat("m", reply.member_epoch, None).error,
        ErrorCode::NONE
    );
    assert_eq!(world.starts("a"), [Some(-1); 2]);
}

#[test]
fn an_initialization_from_before_a_deletion_is_not_recorded() {
    let mut world = World::new(&[("a", 1)]);
    let early = world.begin_initializing(&heartbeat("m", 0, Some(&["a"])));
    let succeeded = world.send_all(&early, |_| false);
    world.leave("m");
    let deletion = world.delete_group().unwrap();
    world.complete(&deletion).unwrap();
    world.begin_initializing(&heartbeat("n", 0, Some(&["a"])));
    assert!(world.finish(&early, &succeeded).is_err());
    assert_eq!(world.coordinator.share_partitions(GROUP), []);
}

#[test]
fn a_hidden_topic_keeps_its_entry_and_a_topic_that_is_gone_is_forgotten() {
    let mut world = World::new(&[("a", 1), ("b", 1), ("c", 1)]);
    let reply = world.join("m", &["a", "b", "c"]);
    let [a, b, c] = ["a", "b", "c"].map(|name| world.id(name));
    for name in ["a", "b", "c"] {
        world.cluster.change(name, 0);
    }
    world.cluster.hidden.push(a);
    assert_eq!(assigned(&world.beat("m", reply.member_epoch, None)), []);
    world.run(|machine, context| machine.topics_deleted(context, &[("b".to_owned(), b)]));
    assert_eq!(
        world.coordinator.share_partitions(GROUP),
        [(a, vec![0]), (c, vec![0])]
    );
    // The coordinator was not told about `c`, and finds out at its periodic check.
    world.advance(600_000);
    assert_eq!(world.coordinator.share_partitions(GROUP), [(a, vec![0])]);
}
