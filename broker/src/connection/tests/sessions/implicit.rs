//! Tests that a consumer without a fetch session has no idle partition read, and still gets the
//! response of a fetch that reads all partitions.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

impl Fetching {
    fn full_request(&mut self, listed: &[(i32, i64)]) -> FetchRequest {
        let request = self.request(listed).with_session_id(0);
        request.with_session_epoch(-1)
    }

    fn response(&mut self, request: &FetchRequest) -> FetchResponse {
        let id = self.wire.send(VERSION, request);
        self.wire.work();
        self.wire.answer(id, VERSION)
    }
}

fn at_start(partitions: i32) -> Vec<(i32, i64)> {
    Vec::from_iter((0..partitions).map(|partition| (partition, 0)))
}

#[test]
fn a_consumer_without_a_session_visits_no_idle_partition() {
    let visits = |partitions| {
        let (mut client, mut listed) = (consumer(partitions, &[]), at_start(partitions));
        let request = client.full_request(&listed);
        client.call(&request);
        listed.rotate_left(2);
        client.visits(|client| {
            let request = client.full_request(&listed).with_max_wait_ms(500);
            let id = client.wire.send(VERSION, &request);
            client.wire.work();
            assert!(client.wire.frame().is_none());
            client.append(1);
            let said = |&(at, _): &(i32, i64)| (at, 0, i64::from(at == 1), at == 1);
            assert_eq!(client.answer(id), Vec::from_iter(listed.iter().map(said)));
        })
    };
    assert_eq!(visits(3_000), visits(4));
}

#[test]
fn the_responses_equal_those_of_a_fetch_that_reads_all_partitions() {
    const PARTITIONS: i32 = 8;
    for seed in 0..20 {
        let mut rng = StdRng::seed_from_u64(seed);
        let (mut client, mut listed) = (consumer(PARTITIONS, &[]), at_start(PARTITIONS));
        let (mut isolation, mut oracle_id) = (0, 0);
        for step in 0..150 {
            let (partition, at) = (
                rng.random_range(0..PARTITIONS),
                rng.random_range(0..listed.len()),
            );
            match rng.random_range(0..12) {
                0..4 if step < 140 => client.append(partition),
                4 => listed.rotate_left(at),
                5 => listed.swap(0, at),
                6 if listed.len() > 2 => drop(listed.remove(at)),
                7 if listed.iter().all(|it| it.0 != partition) => listed.insert(at, (partition, 0)),
                8 => listed[at].1 = rng.random_range(0..=listed[at].1 + 1),
                9 => isolation = 1 - isolation,
                _ => {}
            }
            if step == 140 {
                client.wire.world.partition("s", partition).take_offline();
            }
            let mut asked = listed.clone();
            asked.extend(rng.random_bool(0.03).then(|| listed[0]));
            asked.extend(rng.random_bool(0.03).then_some((PARTITIONS, 0)));
            let max_bytes = if rng.random_bool(0.3) { 1 } else { 1 << 20 };
            let request = client.full_request(&asked).with_max_bytes(max_bytes);
            let request = request.with_isolation_level(isolation);
            let response = client.response(&request);
            let partitions = &response.responses[0].partitions;
            let answered = partitions.iter().map(|it| it.partition_index);
            assert!(answered.eq(asked.iter().map(|it| it.0)), "seed {seed}");
            if asked.len() == listed.len() {
                // The first request of a session reads everything.
                let oracle = request.with_session_id(oracle_id).with_session_epoch(0);
                let expected = client.response(&oracle);
                oracle_id = expected.session_id;
                assert_eq!(response, expected.with_session_id(0), "seed {seed}");
            }
            for (position, it) in listed.iter_mut().zip(partitions) {
                if it.records.as_ref().is_some_and(|bytes| !bytes.is_empty()) {
                    position.1 += 1;
                }
            }
        }
    }
}

#[test]
fn a_second_request_without_a_session_waits_beside_the_first() {
    let mut client = consumer(4, &[]);
    let request = client.full_request(&at_start(4)).with_max_wait_ms(500);
    let ids = [0, 1].map(|_| client.wire.send(VERSION, &request));
    client.wire.work();
    assert!(client.wire.frame().is_none());
    client.append(3);
    for id in ids {
        assert!(matches!(client.answer(id)[..], [_, _, _, (3, 0, 1, true)]));
    }
}

#[test]
fn idle_partitions_without_a_session_report_their_deletion() {
    let mut client = consumer(4, &[]);
    let request = client.full_request(&at_start(4));
    client.call(&request);
    let topics = vec![TopicRef::Id(TopicId(client.topic_id))];
    submit(&client.wire.world, Command::DeleteTopics { topics });
    assert_eq!(
        client.call(&request),
        [0, 1, 2, 3].map(|at| (at, 100, -1, false))
    );
}

#[test]
fn a_request_for_a_partition_that_does_not_exist_leaves_no_session() {
    let mut client = consumer(4, &[]);
    client.session_epoch = -1;
    client.fetch(&[]);
    let request = client.full_request(&at_start(5));
    assert_eq!(client.call(&request)[4], (4, 3, -1, false));
    assert!(!client.wire.world.partition("s", 0).is_watched());
}

#[test]
fn an_implicit_session_needs_a_slot_and_ends_with_its_connection() {
    for (slots, is_kept) in [("0", false), ("1", true)] {
        let mut client = consumer(4, &[("max.incremental.fetch.session.cache.slots", slots)]);
        let partition = client.wire.world.partition("s", 0);
        client.session_epoch = -1;
        client.fetch(&[]);
        let request = client.full_request(&at_start(4));
        assert_eq!(client.call(&request).len(), 4);
        assert_eq!(partition.is_watched(), is_kept);
        client.wire.connection = connect(&client.wire.world);
        assert!(!partition.is_watched());
    }
}
