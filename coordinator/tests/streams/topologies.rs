//! Scenarios for the topology of a streams group: partition counts, statuses and refusals.

use ottla_coordinator::command::{CopartitionGroup, StatusCode, Subtopology};
use ottla_protocol::error::ErrorCode;

use super::{World, beat, internal, join, join_with, stateful};

/// Returns a subtopology that reads `sources` and the repartition topics `reads`.
fn part(id: &str, sources: &[&str], reads: &[(&str, i32)], writes: &[&str]) -> Subtopology {
    let owned = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
    Subtopology {
        id: id.to_owned(),
        source_topics: owned(sources),
        repartition_source_topics: reads.iter().map(|it| internal(it.0, it.1)).collect(),
        repartition_sink_topics: owned(writes),
        ..Subtopology::default()
    }
}

fn copartitioned(mut part: Subtopology) -> Subtopology {
    part.copartition_groups = vec![CopartitionGroup {
        source_topics: (0..part.source_topics.len() as i16).collect(),
        repartition_source_topics: (0..part.repartition_source_topics.len() as i16).collect(),
        ..CopartitionGroup::default()
    }];
    part
}

/// Returns the topics that the broker is asked to create, or the status if there are none.
fn created(parts: Vec<Subtopology>) -> Result<String, StatusCode> {
    let mut world = World::new(&[("two", 2), ("five", 5), ("wide", 60_000)]);
    let reply = world.send(&join_with("a", parts)).unwrap();
    assert_eq!(world.described().state, "NotReady");
    let topics = reply.missing_topics.iter();
    let topics = topics.map(|topic| format!("{}={}", topic.name, topic.partitions));
    match reply.statuses[0].code {
        StatusCode::MissingInternalTopics => Ok(Vec::from_iter(topics).join(" ")),
        code => Err(code),
    }
}

#[test]
fn internal_topics_get_their_counts_from_their_writers_and_their_copartition_groups() {
    let writer = || part("0", &["two", "five"], &[], &["r"]);
    let mut reader = part("1", &[], &[("r", 0)], &["s"]);
    reader.changelog_topics = vec![internal("log", 0)];
    let chain = vec![part("2", &[], &[("s", 0)], &[]), reader, writer()];
    assert_eq!(created(chain).unwrap(), "log=5 r=5 s=5");
    let fixed = part("1", &[], &[("r", 3)], &[]);
    assert_eq!(created(vec![writer(), fixed]).unwrap(), "r=3");
    let joined = copartitioned(part("1", &["two"], &[("r", 0)], &[]));
    assert_eq!(created(vec![writer(), joined]).unwrap(), "r=2");
    for (count, expected) in [(0, "r=5 s=5"), (3, "r=3 s=3")] {
        let both = copartitioned(part("2", &[], &[("r", 0), ("s", count)], &[]));
        let parts = vec![writer(), part("1", &["two"], &[], &["s"]), both];
        assert_eq!(created(parts).unwrap(), expected);
    }
    let cycle = part("0", &["two"], &[("r", 0)], &["r"]);
    assert_eq!(created(vec![cycle]).unwrap(), "r=2");
}

#[test]
fn wrong_and_huge_partition_counts_are_reported_and_nothing_is_created() {
    let mut wrong_changelog = part("0", &["two"], &[], &[]);
    wrong_changelog.changelog_topics = vec![internal("five", 0), internal("log", 0)];
    for parts in [
        vec![copartitioned(part("0", &["two", "five"], &[], &[]))],
        vec![copartitioned(part("0", &["two"], &[("r", 3)], &[]))],
        vec![wrong_changelog],
        vec![part("0", &[], &[("r", i32::MAX), ("s", i32::MAX)], &[])],
        vec![
            part("0", &["wide"], &[], &[]),
            part("1", &["wide"], &[], &[]),
        ],
    ] {
        assert_eq!(
            created(parts),
            Err(StatusCode::IncorrectlyPartitionedTopics)
        );
    }
}

#[test]
fn a_long_chain_of_subtopologies_in_the_worst_order_is_resolved() {
    const COUNT: usize = 20_000;
    let name = |at: usize| format!("r{at}");
    let link = |at| part(&format!("{at}"), &[], &[(&name(at + 1), 0)], &[&name(at)]);
    let mut parts: Vec<Subtopology> = (0..COUNT).map(link).collect();
    parts.push(part("source", &["two"], &[], &[&name(COUNT)]));
    assert_eq!(created(parts).unwrap().matches("=2").count(), COUNT);
}

#[test]
fn a_topology_that_can_never_run_is_refused_and_not_stored() {
    let source = || part("0", &["in"], &[], &[]);
    let mut counted = source();
    counted.changelog_topics = vec![internal("log", 1)];
    let mut out_of_range = copartitioned(source());
    out_of_range.copartition_groups[0].source_topics.push(-1);
    let mut world = World::new(&[]);
    for parts in [
        vec![source(), source()],
        vec![counted],
        vec![out_of_range],
        vec![part("0", &[], &[], &[])],
        vec![part("0", &[], &[("r", -1)], &[])],
        vec![part("0", &["in"], &[("r", 0)], &[])],
        vec![
            part("0", &[], &[("r", 0)], &["s"]),
            part("1", &[], &[("s", 0)], &["r"]),
        ],
        vec![part(&"0".repeat(256), &["in"], &[], &[])],
    ] {
        let error = world.error(&join_with("a", parts));
        assert_eq!(error, ErrorCode::STREAMS_INVALID_TOPOLOGY);
    }
    assert_eq!(world.coordinator.group_count(), 0);
}

#[test]
fn tasks_are_assigned_only_while_all_topics_exist_and_fit() {
    let mut world = World::new(&[]);
    assert_eq!(
        world.statuses(&join("a")),
        [StatusCode::MissingSourceTopics]
    );
    world.cluster.change("in", 1);
    assert_eq!(
        world.statuses(&beat("a", 2)),
        [StatusCode::MissingInternalTopics]
    );
    world.cluster.change("log", 1);
    assert_eq!(world.show(&beat("a", 3)), "4: a0");
    let topology = world.described().topology;
    assert_eq!(topology.subtopologies[0].changelog_topics[0].partitions, 1);
    world.cluster.change("unrelated", 1);
    assert_eq!(world.show(&beat("a", 4)), "4");
    world.cluster.change("in", 2);
    assert_eq!(world.show(&beat("a", 4)), "4:");
    assert_eq!(world.described().state, "NotReady");
}

#[test]
fn the_first_topology_stays_and_a_member_with_an_older_one_is_told() {
    let with_epoch = |member, epoch, parts| {
        let mut request = join_with(member, parts);
        request.topology.as_mut().unwrap().epoch = epoch;
        request
    };
    let other = || vec![part("0", &["in"], &[], &[])];
    let mut world = World::with_standbys(1, 0);
    world.show(&with_epoch("a", 1, stateful()));
    let older = with_epoch("b", 0, other());
    assert_eq!(world.statuses(&older), [StatusCode::StaleTopology]);
    for request in [with_epoch("c", 1, other()), with_epoch("c", 2, stateful())] {
        assert_eq!(world.error(&request), ErrorCode::INVALID_REQUEST);
    }
}
