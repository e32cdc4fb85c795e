//! Scenario tests of transactions. They check the reply to each command, and that replaying the log
//! always gives an equal coordinator.

use proptest::prelude::*;

use super::*;

struct Log {
    records: Vec<(bytes::Bytes, Option<bytes::Bytes>)>,
    fails: bool,
}

impl PartitionWriter<TransactionRecord> for Log {
    fn append(&mut self, records: &[TransactionRecord]) -> Result<(), ErrorCode> {
        if self.fails {
            return Err(ErrorCode::COORDINATOR_NOT_AVAILABLE);
        }
        self.records
            .extend(records.iter().map(TransactionRecord::encode));
        Ok(())
    }
}

struct Story {
    machine: TransactionCoordinator,
    log: Log,
    now_ms: i64,
    next_id: i64,
}

const OLD: Generation = Generation::Explicit;
const NEW: Generation = Generation::Implicit;
const ID: &str = "id";

impl Story {
    fn new() -> Story {
        let mut machine = TransactionCoordinator::new();
        machine.finish_loading(0);
        Story {
            machine,
            log: Log {
                records: Vec::new(),
                fails: false,
            },
            now_ms: 1_000,
            next_id: 7,
        }
    }

    fn run<T>(
        &mut self,
        command: impl FnOnce(&mut TransactionCoordinator, &mut TransactionContext<'_>) -> T,
    ) -> T {
        let next_id = &mut self.next_id;
        let mut new_producer_id = || {
            *next_id += 1;
            Some(ProducerId(*next_id - 1))
        };
        let mut context = TransactionContext {
            now_ms: self.now_ms,
            wall_ms: self.now_ms,
            limits: TransactionLimits {
                max_timeout_ms: 900_000,
                id_expiration_ms: 7 * 24 * 3_600_000,
            },
            writer: &mut self.log,
            new_producer_id: &mut new_producer_id,
            is_foreign: &|_| false,
        };
        let result = command(&mut self.machine, &mut context);
        self.check_log();
        result
    }

    /// Asserts that a coordinator loaded from the log has the same state.
    fn check_log(&self) {
        let mut other = TransactionCoordinator::new();
        for (key, value) in &self.log.records {
            let record = TransactionRecord::decode(key, value.as_deref()).unwrap();
            other.replay(record.unwrap());
        }
        assert_eq!(other.snapshot(), self.machine.snapshot());
    }

    fn init(&mut self, had: Option<Producer>) -> Result<Producer, ErrorCode> {
        let request = InitProducer {
            transactional_id: ID.to_owned(),
            timeout_ms: 60_000,
            had,
        };
        self.run(|machine, context| machine.init_producer(context, &request))
    }

    fn add(&mut self, producer: Producer, generation: Generation) -> Result<(), ErrorCode> {
        let partitions = Partitions::one("t", 0);
        self.run(|machine, context| {
            machine.add_partitions(context, ID, producer, generation, &partitions)
        })
    }

    fn end(
        &mut self,
        producer: Producer,
        commit: bool,
        generation: Generation,
    ) -> Result<Producer, ErrorCode> {
        let request = EndTransaction {
            transactional_id: ID.to_owned(),
            producer,
            commit,
            generation,
        };
        self.run(|machine, context| machine.end(context, &request))
    }

    /// Completes the transaction, as if all its markers had been written.
    fn told(&mut self) {
        let ending = self.machine.ending(ID).unwrap();
        let ended = self.run(|machine, context| machine.ended(context, ID, ending.producer));
        assert_eq!(ended, Ok(true));
    }

    fn state(&self) -> State {
        self.machine.describe(ID).unwrap().state
    }
}

fn producer(id: i64, epoch: i16) -> Producer {
    let id = ProducerId(id);
    Producer { id, epoch }
}

#[test]
fn a_client_of_the_older_generation_keeps_its_epoch_until_it_starts_anew() {
    let mut story = Story::new();
    let first = story.init(None).unwrap();
    assert_eq!(first, producer(7, 0));
    assert_eq!(
        story.end(first, true, OLD),
        Err(ErrorCode::INVALID_TXN_STATE)
    );
    for commit in [true, false] {
        story.add(first, OLD).unwrap();
        assert_eq!(story.end(first, commit, OLD), Ok(first));
        // The outcome is final: a retry cannot change it.
        let again = story.end(first, commit, OLD);
        assert_eq!(again, Err(ErrorCode::CONCURRENT_TRANSACTIONS));
        let other = story.end(first, !commit, OLD);
        assert_eq!(other, Err(ErrorCode::INVALID_TXN_STATE));
        assert_eq!(
            story.add(first, OLD),
            Err(ErrorCode::CONCURRENT_TRANSACTIONS)
        );
        assert_eq!(story.machine.ending(ID).unwrap().committed, commit);
        story.told();
        assert_eq!(story.end(first, commit, OLD), Ok(first));
        assert_eq!(
            story.end(first, !commit, OLD),
            Err(ErrorCode::INVALID_TXN_STATE)
        );
    }
    let second = story.init(None).unwrap();
    assert_eq!(second, producer(7, 1));
    assert_eq!(story.add(first, OLD), Err(ErrorCode::PRODUCER_FENCED));
    assert_eq!(story.end(first, true, OLD), Err(ErrorCode::PRODUCER_FENCED));
    let stranger = story.add(producer(99, 1), OLD);
    assert_eq!(stranger, Err(ErrorCode::INVALID_PRODUCER_ID_MAPPING));
}

/// The response to a late or retried EndTxn (version 5) in each state. `again` uses the previous
/// epoch.
#[test]
fn the_end_of_a_transaction_with_its_own_epoch_can_be_asked_for_again_and_never_ends_the_next() {
    use ErrorCode as E;
    type Row = (Option<bool>, bool, Result<(), E>, Result<(), E>);
    let table: [Row; 6] = [
        // Columns: the outcome of the last transaction, the requested outcome, the response with
        // the previous epoch, and the response with the current epoch.
        (None, false, Err(E::PRODUCER_FENCED), Ok(())),
        (
            None,
            true,
            Err(E::PRODUCER_FENCED),
            Err(E::INVALID_TXN_STATE),
        ),
        (Some(false), false, Ok(()), Ok(())),
        (
            Some(false),
            true,
            Err(E::INVALID_TXN_STATE),
            Err(E::INVALID_TXN_STATE),
        ),
        (Some(true), false, Err(E::INVALID_TXN_STATE), Ok(())),
        (Some(true), true, Ok(()), Err(E::INVALID_TXN_STATE)),
    ];
    for (ended, asked, again, now) in table {
        for (is_again, expected) in [(true, again), (false, now)] {
            let mut story = Story::new();
            story.init(None).unwrap();
            let mut current = story.init(None).unwrap();
            if let Some(commit) = ended {
                story.add(current, NEW).unwrap();
                current = story.end(current, commit, NEW).unwrap();
                assert_eq!(current, producer(7, 2));
                let last = producer(7, 1);
                let held_up = story.end(last, commit, NEW);
                assert_eq!(held_up, Err(E::CONCURRENT_TRANSACTIONS));
                assert_eq!(story.end(current, commit, NEW), Err(E::PRODUCER_FENCED));
                story.told();
            }
            let speaker = match is_again {
                true => producer(7, current.epoch - 1),
                false => current,
            };
            let what = format!("{ended:?} {asked} {is_again}");
            let answer = story.end(speaker, asked, NEW);
            assert_eq!(answer.map(drop), expected, "{what}");
            if let Ok(next) = answer {
                // An abort without an open transaction bumps the epoch, which fences writes in
                // flight.
                let epoch = current.epoch + i16::from(!is_again);
                assert_eq!(next, producer(7, epoch), "{what}");
            }
            assert!(story.machine.prepared_ids().is_empty());
        }
    }
}

#[test]
fn whoever_starts_with_the_id_locks_out_and_aborts_who_had_it() {
    let mut story = Story::new();
    let old = story.init(None).unwrap();
    story.add(old, OLD).unwrap();
    assert_eq!(story.init(None), Err(ErrorCode::CONCURRENT_TRANSACTIONS));
    assert_eq!(story.end(old, true, OLD), Err(ErrorCode::PRODUCER_FENCED));
    let ending = story.machine.ending(ID).unwrap();
    assert!(!ending.committed);
    assert_eq!(ending.producer, producer(7, 1));
    assert_eq!(story.init(None), Err(ErrorCode::CONCURRENT_TRANSACTIONS));
    story.told();
    assert_eq!(story.init(None), Ok(producer(7, 2)));
    // The old producer tries to continue with its previous epoch, which leaves the state unchanged.
    assert_eq!(story.init(Some(old)), Err(ErrorCode::PRODUCER_FENCED));
    assert_eq!(story.state(), State::Empty);
}

#[test]
fn a_transaction_that_is_open_for_too_long_is_aborted_and_its_producer_may_go_on() {
    let mut story = Story::new();
    let first = story.init(None).unwrap();
    story.add(first, OLD).unwrap();
    let due = story.machine.next_deadline_ms().unwrap();
    assert_eq!(due, 61_000);
    story.now_ms = due - 1;
    assert!(
        story
            .run(|machine, context| machine.tick(context))
            .is_empty()
    );
    story.now_ms = due;
    story.log.fails = true;
    assert!(
        story
            .run(|machine, context| machine.tick(context))
            .is_empty()
    );
    story.log.fails = false;
    story.now_ms += 1_000;
    let aborted = story.run(|machine, context| machine.tick(context));
    assert_eq!(aborted, [Arc::from(ID)]);
    assert_eq!(story.end(first, true, OLD), Err(ErrorCode::PRODUCER_FENCED));
    story.told();
    // The producer recovers by sending its previous epoch (KIP-588).
    assert_eq!(story.init(Some(first)), Ok(producer(7, 1)));
    story.add(producer(7, 1), OLD).unwrap();
}

#[test]
fn a_producer_id_whose_epochs_are_used_up_gives_way_to_another() {
    let mut story = Story::new();
    let mut current = story.init(None).unwrap();
    let mut value = story.machine.describe(ID).unwrap().clone();
    value.producer.epoch = EPOCH_MAX;
    current.epoch = EPOCH_MAX;
    story
        .run(|machine, context| machine.write(context, ID, value))
        .unwrap();
    story.add(current, NEW).unwrap();
    let next = story.end(current, true, NEW).unwrap();
    assert_eq!(next, producer(8, 0));
    let ending = story.machine.ending(ID).unwrap();
    assert_eq!(ending.producer, producer(7, i16::MAX), "markers lock out");
    story.told();
    assert_eq!(story.end(current, true, NEW), Ok(next), "asked again");
    story.add(next, NEW).unwrap();
    assert_eq!(
        story.add(current, NEW),
        Err(ErrorCode::INVALID_PRODUCER_ID_MAPPING)
    );
}

#[test]
fn only_partitions_of_the_open_transaction_are_verified() {
    let mut story = Story::new();
    let current = story.init(None).unwrap();
    let (known, other) = (Partitions::one("t", 0), Partitions::one("t", 1));
    let refused = Err(ErrorCode::TRANSACTION_ABORTABLE);
    assert_eq!(story.machine.verify(ID, current, &known), refused);
    story.add(current, OLD).unwrap();
    assert_eq!(story.machine.verify(ID, current, &known), Ok(()));
    assert_eq!(story.machine.verify(ID, current, &other), refused);
    let records = story.log.records.len();
    story.add(current, OLD).unwrap();
    assert_eq!(
        story.log.records.len(),
        records,
        "what is known is not written"
    );
}

#[test]
fn ids_are_forgotten_when_nothing_is_open_and_their_time_is_over() {
    let mut story = Story::new();
    story.init(None).unwrap();
    let open = InitProducer {
        transactional_id: "open".to_owned(),
        timeout_ms: 900_000,
        had: None,
    };
    let opened = story.run(|machine, context| machine.init_producer(context, &open));
    story.now_ms += 7 * 24 * 3_600_000;
    let partitions = Partitions::one("t", 0);
    story
        .run(|machine, context| {
            machine.add_partitions(context, "open", opened.unwrap(), OLD, &partitions)
        })
        .unwrap();
    story.run(|machine, context| machine.tick(context));
    assert!(story.machine.describe(ID).is_none());
    assert!(story.machine.describe("open").is_some());
}

#[test]
fn what_no_producer_may_ask_for_is_refused() {
    let mut story = Story::new();
    for (id, timeout_ms, error) in [
        ("", 1, ErrorCode::INVALID_REQUEST),
        (&*"x".repeat(40_000), 1, ErrorCode::INVALID_REQUEST),
        ("x", 0, ErrorCode::INVALID_TRANSACTION_TIMEOUT),
        ("x", 900_001, ErrorCode::INVALID_TRANSACTION_TIMEOUT),
    ] {
        let request = InitProducer {
            transactional_id: id.to_owned(),
            timeout_ms,
            had: None,
        };
        let answer = story.run(|machine, context| machine.init_producer(context, &request));
        assert_eq!(answer, Err(error));
    }
    assert!(story.log.records.is_empty());
}

prop_compose! {
    fn any_value()(
        ids in prop::array::uniform3(-1i64..1 << 40),
        epoch in any::<i16>(),
        state in 0usize..6,
        partitions in prop::collection::btree_map(
            "[a-z]{1,9}", prop::collection::btree_set(0i32..99, 1..4), 0..4),
        times in prop::array::uniform2(-1i64..1 << 45),
        timeout_ms in any::<i32>(),
        is_new in any::<bool>(),
    ) -> TransactionValue {
        let state = State::ALL[state];
        TransactionValue {
            producer: Producer { id: ProducerId(ids[0]), epoch },
            previous_producer_id: ProducerId(ids[1]),
            next_producer_id: ProducerId(ids[2]),
            timeout_ms,
            state,
            partitions: match state {
                State::Empty => Partitions::default(),
                _ => Partitions(partitions),
            },
            updated_ms: times[0],
            started_ms: times[1],
            generation: if is_new { NEW } else { OLD },
        }
    }
}

proptest! {
    #[test]
    fn records_are_read_as_they_were_written(id in "[ -~]{1,40}", value in any_value()) {
        let record = TransactionRecord { id, value: Some(value) };
        let (key, value) = record.encode();
        let read = TransactionRecord::decode(&key, value.as_deref()).unwrap();
        prop_assert_eq!(read, Some(record));
    }

    #[test]
    fn noise_is_refused_without_a_panic(
        key in prop::collection::vec(any::<u8>(), 0..60),
        value in prop::collection::vec(any::<u8>(), 0..200),
    ) {
        let _ = TransactionRecord::decode(&key, Some(&value));
        let versioned = [&[0, 1][..], &value].concat();
        let _ = TransactionRecord::decode(&[0, 0, 0, 1, b'x'], Some(&versioned));
    }
}

#[test]
fn a_clock_that_was_ahead_keeps_no_transaction_open() {
    let mut story = Story::new();
    let first = story.init(None).unwrap();
    story.now_ms = 3_600_000;
    story.add(first, NEW).unwrap();
    // The broker that takes over has the correct time.
    story.now_ms = 5_000;
    story.machine.finish_loading(story.now_ms);
    let partitions = Partitions::one("t", 1);
    story
        .run(|machine, context| machine.add_partitions(context, ID, first, NEW, &partitions))
        .unwrap();
    assert_eq!(story.machine.next_deadline_ms(), Some(65_000));
    story.now_ms = 65_000;
    assert_eq!(story.run(|machine, context| machine.tick(context)).len(), 1);
}

#[test]
fn no_two_transactions_of_one_epoch_share_a_stamp_whatever_the_clock_does() {
    let mut story = Story::new();
    let producer = story.init(None).unwrap();
    let stamps = [2_000, 2_000, 1_500, 3_000].map(|now_ms| {
        story.add(producer, OLD).unwrap();
        story.now_ms = now_ms;
        story.end(producer, true, OLD).unwrap();
        let stamp_ms = story.machine.ending(ID).unwrap().stamp_ms;
        story.told();
        stamp_ms
    });
    assert_eq!(stamps, [2_000, 2_001, 2_002, 3_000]);
}
