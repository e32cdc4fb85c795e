//! Tests of joining, heartbeats, sessions and the assignor, and of Kafka's records.

use std::collections::{BTreeMap, BTreeSet};

use ottla_coordinator::GroupCoordinator;
use ottla_coordinator::command::{CommitOffsets, ConsumerHeartbeat, ListFilter, MemberRef};
use ottla_coordinator::context::GroupEvent;
use ottla_coordinator::records::{Decoded, GroupRecord};
use ottla_protocol::error::ErrorCode;

use super::{GROUP, World, assigned, heartbeat};
use crate::harness::Partition;

#[test]
fn the_first_heartbeat_of_a_new_group_assigns_its_partitions() {
    let mut world = World::new(&[("a", 2), ("a@now", 2)]);
    world.limits.share.timing.assignment_interval_ms = 1_000;
    let reply = world.join("m", &["a", "a@now", "missing"]);
    assert_eq!(assigned(&reply), world.cluster.partitions("a"));
    assert_eq!(
        (reply.member_epoch, reply.heartbeat_interval_ms),
        (2, 5_000)
    );
    assert_eq!(world.starts("a"), [Some(-1); 2]);
    assert_eq!(world.starts("a@now"), [None; 2]);
    let written = world.log.records.len();
    assert_eq!(world.beat("m", 2, None).assignment, None);
    assert_eq!(world.log.records.len(), written);
}

#[test]
fn a_member_that_waits_for_the_assignment_interval_comes_back_when_it_ends() {
    let mut world = World::new(&[("a", 2)]);
    world.config.share.assignment_interval_ms = Some(1_000);
    world.join("m", &["a"]);
    world.advance(300);
    let reply = world.join("n", &["a"]);
    assert_eq!(
        (assigned(&reply), reply.heartbeat_interval_ms),
        (vec![], 700)
    );
    world.advance(700);
    let reply = world.beat("n", reply.member_epoch, None);
    assert_eq!(
        (assigned(&reply).len(), reply.heartbeat_interval_ms),
        (1, 5_000)
    );
}

#[test]
fn a_failed_initialization_is_repeated_soon_and_only_added_partitions_begin_at_zero() {
    let mut world = World::new(&[("a", 2)]);
    let request = heartbeat("m", 0, Some(&["a"]));
    let change = world.begin_initializing(&request);
    let succeeded = world.send_all(&change, |index| index == 1);
    world.finish(&change, &succeeded).unwrap();
    let reply = world.resume(&request);
    assert_eq!(assigned(&reply), [(world.id("a"), 0)]);
    assert_eq!(reply.heartbeat_interval_ms, 500);
    world.cluster.change("a", 3);
    world.fail_over();
    let next = world.beat("m", reply.member_epoch, None);
    assert_eq!(assigned(&next), world.cluster.partitions("a"));
    assert_eq!(world.starts("a"), [Some(-1), Some(-1), Some(0)]);
    // The response is lost, and the member repeats its request.
    assert_eq!(world.beat("m", reply.member_epoch, None), next);
}

#[test]
fn a_member_that_leaves_while_its_join_waits_stays_out() {
    let mut world = World::new(&[("a", 1)]);
    let request = heartbeat("m", 0, Some(&["a"]));
    let change = world.begin_initializing(&request);
    world.leave("m");
    world.complete(&change).unwrap();
    assert_eq!(world.resume(&request).error, ErrorCode::UNKNOWN_MEMBER_ID);
    assert_eq!(world.member_count(), 0);
}

#[test]
fn invalid_heartbeats_get_kafkas_errors_and_change_nothing() {
    let mut world = World::new(&[("a", 1)]);
    world.limits.share.max_size = 2;
    assert_eq!(world.beat("m", 1, None).error.0, 69);
    assert_eq!(world.beat("m", -1, None).error.0, 69);
    world.join("m", &["a"]);
    assert_eq!(world.beat("n", 1, None).error.0, 25);
    world.join("n", &["a"]);
    assert_eq!(world.beat("m", 2, None).member_epoch, 3);
    let written = world.log.records.len();
    let (long, a) = ("x".repeat(37), Some(&["a"][..]));
    for (member, epoch, topics, code) in [
        ("", 0, a, 42),
        (&*long, 0, a, 42),
        ("m", 0, None, 42),
        ("m", 0, Some(&[][..]), 42),
        ("m", -2, None, 42),
        ("m", 4, None, 110),
        ("m", 1, None, 110),
        ("o", 0, a, 81),
        ("o", -1, None, 25),
    ] {
        assert_eq!(
            world.beat(member, epoch, topics).error.0,
            code,
            "{member} {epoch}"
        );
    }
    assert_eq!(world.log.records.len(), written);
}

#[test]
fn a_silent_member_is_removed_also_after_a_failover_and_the_group_never_expires() {
    let mut world = World::new(&[("a", 1)]);
    world.config.share.session_timeout_ms = Some(10_000);
    world.join("m", &["a"]);
    world.advance(9_999);
    world.fail_over();
    world.advance(9_999);
    assert_eq!(world.member_count(), 1);
    world.log.fails = true;
    world.advance(1);
    world.log.fails = false;
    world.advance(500);
    assert_eq!(world.member_count(), 0);
    assert!(matches!(
        world.events.last(),
        Some(GroupEvent::MemberExpired { .. })
    ));
    world.advance(8 * 24 * 3_600_000);
    let listed = world.coordinator.list(&ListFilter::default());
    assert_eq!((listed[0].group_type, listed[0].state), ("share", "Empty"));
}

#[test]
fn a_group_id_belongs_to_one_type() {
    let mut world = World::new(&[("a", 1)]);
    let join = ConsumerHeartbeat {
        group: GROUP.to_owned(),
        member_id: "c".to_owned(),
        subscribed_topic_names: Some(vec!["a".to_owned()]),
        owned: Some(Vec::new()),
        ..ConsumerHeartbeat::default()
    };
    let consumer = |world: &mut World, member_epoch| {
        let request = ConsumerHeartbeat {
            member_epoch,
            ..join.clone()
        };
        world
            .run(|machine, context| machine.consumer_heartbeat(context, request))
            .error
            .0
    };
    assert_eq!((consumer(&mut world, 0), consumer(&mut world, -1)), (0, 0));
    assert_eq!(world.join("m", &["a"]).error.0, 69);
    assert_eq!(world.alter((world.id("a"), 0), 0).unwrap_err().error.0, 69);
    assert!(
        world
            .run(|machine, context| machine.delete_group(context, GROUP))
            .is_ok()
    );

    world.join("m", &["a"]);
    world.leave("m");
    world.fail_over();
    assert_eq!(consumer(&mut world, 0), 69);
    let commit = CommitOffsets {
        group: GROUP.to_owned(),
        member: MemberRef {
            generation: -1,
            ..MemberRef::default()
        },
        knows_member_epochs: true,
        retention_ms: None,
        offsets: Vec::new(),
    };
    let committed = world.run(|machine, context| machine.commit(context, commit));
    assert_eq!(committed, Err(ErrorCode::GROUP_ID_NOT_FOUND));
    assert_eq!(world.coordinator.describe(GROUP).unwrap_err().error.0, 69);
}

#[test]
fn equal_subscriptions_are_balanced_and_a_new_member_moves_little() {
    for partitions in 1..=7 {
        let mut world = World::new(&[("a", partitions)]);
        let partitions = partitions as usize;
        let mut before: Vec<BTreeSet<Partition>> = Vec::new();
        for members in 1..=16_usize {
            world.join(&format!("m{:02}", members - 1), &["a"]);
            let after = (0..members).map(|at| assigned(&world.join(&format!("m{at:02}"), &["a"])));
            let after = Vec::from_iter(after.map(BTreeSet::from_iter));
            let mut holders = BTreeMap::<Partition, usize>::new();
            for partition in after.iter().flatten() {
                *holders.entry(*partition).or_default() += 1;
            }
            let sharing = members.div_ceil(partitions);
            assert_eq!(
                Vec::from_iter(holders.into_values()),
                vec![sharing; partitions]
            );
            let counts = || after.iter().map(BTreeSet::len);
            assert!(
                counts().max().unwrap() - counts().min().unwrap() <= 1,
                "{after:?}"
            );
            let lost = before
                .iter()
                .zip(&after)
                .map(|(old, new)| old.difference(new).count());
            assert!(
                lost.sum::<usize>() <= after[members - 1].len(),
                "{before:?} {after:?}"
            );
            before = after;
        }
    }
}

/// The records of one group, serialized by the classes of Kafka 4.4.0.
const KAFKA_RECORDS: [(&str, &str); 6] = [
    ("000a00016700016d", "000002720263032f68030262026100"),
    ("000b000167", "000000000005fffffffffffffffe00"),
    ("000c000167", "0000000000050100080000000000000007"),
    (
        "000d00016700016d",
        "000002000000000000000000000000000000010300000000000000010000",
    ),
    (
        "000e00016700016d",
        "000000000005000000040002000000000000000000000000000000010300000000000000010000",
    ),
    (
        "000f000167",
        "00000200000000000000000000000000000002026202000000000002000000000000000000000000\
         00000001026103000000000000000100020000000000000000000000000000000302630000",
    ),
];

fn unhex(text: &str) -> Vec<u8> {
    let digits = (0..text.len()).step_by(2).map(|at| &text[at..at + 2]);
    digits
        .map(|it| u8::from_str_radix(it, 16).unwrap())
        .collect()
}

#[test]
fn kafkas_records_load_in_any_order_and_are_written_back_unchanged() {
    let records = KAFKA_RECORDS.map(|(key, value)| {
        let (key, value) = (unhex(key), unhex(value));
        for end in 0..value.len() {
            assert!(GroupRecord::decode(&key, Some(&value[..end])).is_err());
        }
        let Ok(Decoded::Record(record)) = GroupRecord::decode(&key, Some(&value)) else {
            panic!("{key:?}");
        };
        assert_eq!(record.encode(), (key.into(), Some(value.into())));
        record
    });
    for first in 0..records.len() {
        let mut world = World::new(&[("a", 2), ("b", 1)]);
        for record in records.iter().cycle().skip(first).take(records.len()) {
            GroupCoordinator::replay(&mut world.coordinator, record);
            world.log.replica.replay(record);
        }
        let group = world
            .coordinator
            .describe_share(&world.cluster, GROUP)
            .unwrap();
        let member = &group.members[0];
        assert_eq!(
            (
                group.group_epoch,
                group.assignment_epoch,
                member.member_epoch
            ),
            (5, 5, 5)
        );
        assert_eq!(
            (member.rack_id.as_deref(), &*member.client.host),
            (Some("r"), "/h")
        );
        assert_eq!(member.assignment[0].partitions, [0, 1]);
        assert_eq!(assigned(&world.beat("m", 4, None)).len(), 3);
        assert_eq!(
            (world.starts("a"), world.starts("b")),
            (vec![None; 2], vec![Some(-1)])
        );
    }
}
