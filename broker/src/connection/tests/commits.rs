//! Tests of the number of commits that a connection starts.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;

#[test]
fn a_request_starts_one_commit_however_soon_the_journal_runs() {
    let mut producer = wire("memory");
    let world = Arc::clone(&producer.world);
    world.create_topic("synced", 8);
    world.configure("synced", "ottla.durability", "commit");
    // The wake-up of a fetch of `t` lets the flusher run. It must not come in mid-request.
    let flush = Arc::clone(&world.replicas.flush);
    let wakeups = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&wakeups);
    let signal = ConnectionSignal::new(move || {
        counted.fetch_add(1, Ordering::Relaxed);
        while flush.run_one() {}
    });
    let mut consumer = wire_to(&world, signal);
    let waiting = fetch(vec![fetch_at(0, 0)]).with_max_wait_ms(TIMEOUT_MS);
    consumer.send(11, &waiting);
    let topic = |topic, indexes: std::ops::Range<i32>| {
        let partition = |index| {
            PartitionProduceData::default()
                .with_index(index)
                .with_records(Some(records(&batch(&["a"]))))
        };
        TopicProduceData::default()
            .with_name(name(topic))
            .with_partition_data(indexes.map(partition).collect())
    };
    let topics = vec![
        topic("synced", 0..4),
        topic("t", 0..1),
        topic("synced", 4..8),
    ];
    let request = ProduceRequest::default()
        .with_acks(-1)
        .with_timeout_ms(TIMEOUT_MS)
        .with_topic_data(topics);
    let syncs = || world.replicas.metrics.snapshot().flushes.count();
    let before = syncs();
    let id = producer.send(9, &request);
    assert_eq!(wakeups.load(Ordering::Relaxed), 1);
    producer.flush();
    let _: ProduceResponse = producer.answer(id, 9);
    let is_committed = |index| {
        let partition = world.partition("synced", index);
        partition.is_committed_below(Offset(1)).unwrap()
    };
    assert!((0..8).all(is_committed));
    assert_eq!(syncs() - before, 1);
}
