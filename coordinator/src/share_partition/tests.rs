//! Tests of the in-flight records: examples of the rules, and random histories that are compared
//! with a model of single offsets.

use ottla_protocol::error::ErrorCode;
use proptest::prelude::*;

use super::*;

const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;
const REJECT: i8 = 3;
const RENEW: i8 = 4;
const WHOLE: AcquireMode = AcquireMode::BatchOptimized { batch_size: 500 };
const EXACT: AcquireMode = AcquireMode::RecordLimit;
const LIMITS: ShareLimits = ShareLimits {
    lock_duration_ms: 100,
    delivery_count_limit: 5,
    max_record_locks: 50,
    allows_renew: true,
    has_dead_letters: false,
    retry_backoff_ms: 0,
    retry_backoff_max_ms: 0,
};

/// A share partition on a log whose batches all have `batch_records` records.
struct Queue {
    in_flight: InFlight,
    limits: ShareLimits,
    batch_records: i64,
    log_end: i64,
    now_ms: i64,
}

impl Queue {
    fn new(limits: ShareLimits, batch_records: i64, log_end: i64) -> Queue {
        Queue {
            in_flight: InFlight::load(Offset::ZERO, &[], &limits, 0),
            limits,
            batch_records,
            log_end,
            now_ms: 0,
        }
    }

    /// Returns the first offset, the last offset and the delivery count of each acquired range.
    fn fetch(&mut self, member: &str, mode: AcquireMode, max: i64) -> Vec<(i64, i64, i16)> {
        let mut acquisition = Acquisition::new(&Arc::from(member), mode, max);
        while let Some(Offset(offset)) = self.in_flight.next_offset(&acquisition, &self.limits)
            && offset < self.log_end
        {
            let first = Offset(offset - offset % self.batch_records);
            let batch = first..first + self.batch_records;
            self.in_flight
                .acquire(&mut acquisition, batch, &self.limits, self.now_ms);
        }
        let ranges = self.in_flight.finish(acquisition).into_iter();
        ranges
            .map(|it| (it.offsets.start.0, it.offsets.end.0 - 1, it.delivery_count))
            .collect()
    }

    fn acknowledge(&mut self, member: &str, batches: &[(i64, i64, i8)]) -> Result<(), ErrorCode> {
        let all = Vec::from_iter(batches.iter().map(|&(first, last, kind)| Acknowledgement {
            first_offset: Offset(first),
            last_offset: Offset(last),
            types: vec![kind],
        }));
        check_acknowledgements(&all, true)?;
        let result = self
            .in_flight
            .acknowledge(member, &all, &self.limits, self.now_ms);
        result.map_err(|refusal| refusal.error)
    }

    fn pass(&mut self, ms: i64) {
        self.now_ms += ms;
        self.in_flight.tick(&self.limits, self.now_ms);
    }
}

#[test]
fn one_slow_record_stalls_the_partition_at_the_lock_limit() {
    let mut queue = Queue::new(LIMITS, 20, 200);
    assert_eq!(queue.fetch("a", EXACT, 1), [(0, 0, 1)]);
    assert_eq!(queue.fetch("b", WHOLE, 500), [(1, 59, 1)]);
    queue
        .acknowledge("b", &[(1, 9, RELEASE), (10, 59, ACCEPT)])
        .unwrap();
    assert_eq!(queue.fetch("b", WHOLE, 500), [(1, 9, 2)]);
    assert_eq!(queue.fetch("c", WHOLE, 500), []);
    queue.acknowledge("b", &[(1, 9, ACCEPT)]).unwrap();
    queue.acknowledge("a", &[(0, 0, ACCEPT)]).unwrap();
    assert_eq!(queue.fetch("c", EXACT, 500), [(60, 109, 1)]);
}

#[test]
fn a_huge_batch_does_not_lift_the_bound_on_memory() {
    let mut queue = Queue::new(LIMITS, 1_000_000, 1_000_000);
    assert_eq!(queue.fetch("a", WHOLE, 1), [(0, 10_049, 1)]);
}

#[test]
fn a_poison_record_reaches_the_limit_alone() {
    let mut queue = Queue::new(LIMITS, 8, 8);
    let mut accepted = Vec::new();
    while let [(first, last, _), ..] = queue.fetch("a", WHOLE, 500)[..] {
        // The consumer crashes whenever it gets offset 5.
        if (first..=last).contains(&5) {
            queue.pass(100);
        } else {
            queue.acknowledge("a", &[(first, last, ACCEPT)]).unwrap();
            accepted.extend(first..=last);
        }
    }
    assert_eq!(accepted, [0, 1, 2, 3, 4, 6, 7]);
    assert_eq!(queue.in_flight.start_offset(), Offset(8));
    assert_eq!(queue.in_flight.take_counts().limit_reached, 1);
}

#[test]
fn the_pause_doubles_up_to_its_limit() {
    let limits = ShareLimits {
        retry_backoff_ms: 10,
        retry_backoff_max_ms: 35,
        ..LIMITS
    };
    let mut queue = Queue::new(limits, 1, 1);
    for (count, pause_ms) in [(1, 10), (2, 20), (3, 35), (4, 35)] {
        assert_eq!(queue.fetch("a", WHOLE, 1), [(0, 0, count)]);
        queue.acknowledge("a", &[(0, 0, RELEASE)]).unwrap();
        queue.pass(pause_ms - 1);
        assert_eq!(queue.fetch("a", WHOLE, 1), []);
        queue.pass(1);
    }
}

#[test]
fn retention_does_not_drop_a_pending_dead_letter() {
    let limits = ShareLimits {
        has_dead_letters: true,
        ..LIMITS
    };
    let mut queue = Queue::new(limits, 4, 4);
    queue.fetch("a", WHOLE, 4);
    queue.acknowledge("a", &[(2, 2, REJECT)]).unwrap();
    queue.in_flight.advance_to_log_start(Offset(1_000));
    assert_eq!(queue.in_flight.start_offset(), Offset(2));
    queue.in_flight.dead_letters_stored(Offset(2)..Offset(3));
    assert_eq!(queue.in_flight.start_offset(), Offset(1_000));
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Model {
    Free,
    Held { member: u8, until_ms: i64 },
    Archiving,
    Finished,
}

#[derive(Clone, Debug)]
enum Step {
    Fetch(u8, bool, i64),
    Acknowledge(u8, i64, i64, i8),
    Close(u8),
    Pass(i64),
    StoreDeadLetters,
    ChangeLeader,
}

fn any_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (0..2u8, any::<bool>(), 1..9i64).prop_map(|(a, b, c)| Step::Fetch(a, b, c)),
        12 => (0..2u8, 0..10i64, 0..3i64, 0..5i8)
            .prop_map(|(a, b, c, d)| Step::Acknowledge(a, b, c, d)),
        1 => (0..2u8).prop_map(Step::Close),
        1 => (0..80i64).prop_map(Step::Pass),
        1 => Just(Step::StoreDeadLetters),
        1 => Just(Step::ChangeLeader),
    ]
}

proptest! {
    #[test]
    fn random_histories_match_a_model_of_single_offsets(
        steps in prop::collection::vec(any_step(), 1..200),
    ) {
        let limits = ShareLimits { has_dead_letters: true, max_record_locks: 12, ..LIMITS };
        let mut queue = Queue::new(limits, 3, 120);
        let mut model = [(Model::Free, 0i16); 120];
        let mut stored: BTreeMap<i64, StateBatch> = BTreeMap::new();
        let release = |it: &mut (Model, i16)| {
            it.0 = if it.1 >= 5 { Model::Archiving } else { Model::Free };
        };
        let holds = |state, who| matches!(state, Model::Held { member, .. } if member == who);
        for step in steps {
            let start = queue.in_flight.start_offset().0;
            let until_ms = queue.now_ms + 100;
            match step {
                Step::Fetch(member, is_exact, max) => {
                    let mode = if is_exact { EXACT } else { WHOLE };
                    let ranges = queue.fetch(&member.to_string(), mode, max);
                    let free = model.iter().position(|it| it.0 == Model::Free);
                    let free = free.map(|it| it as i64).filter(|it| *it < start + 12);
                    prop_assert!(free.is_none() || free == ranges.first().map(|it| it.0));
                    let size: i64 = ranges.iter().map(|it| it.1 - it.0 + 1).sum();
                    prop_assert!(size <= max + 2 * i64::from(!is_exact));
                    for (first, last, count) in ranges {
                        for one in &mut model[first as usize..=last as usize] {
                            prop_assert_eq!(*one, (Model::Free, count - 1));
                            *one = (Model::Held { member, until_ms }, count);
                        }
                    }
                }
                Step::Acknowledge(member, ahead, more, kind) => {
                    let first = (start + ahead).min(110);
                    let batch = (first, first + more, kind);
                    let result = queue.acknowledge(&member.to_string(), &[batch]);
                    let offsets = first.max(start) as usize..=batch.1 as usize;
                    let is_held = offsets.clone().all(|it| holds(model[it].0, member));
                    prop_assert_eq!(result.is_ok(), is_held);
                    for offset in offsets.filter(|_| is_held) {
                        match kind {
                            RELEASE => release(&mut model[offset]),
                            REJECT => model[offset].0 = Model::Archiving,
                            RENEW => model[offset].0 = Model::Held { member, until_ms },
                            _ => model[offset].0 = Model::Finished,
                        }
                    }
                }
                Step::Close(member) => {
                    queue.in_flight.release_all(&member.to_string(), &limits, queue.now_ms);
                    model.iter_mut().filter(|it| holds(it.0, member)).for_each(release);
                }
                Step::Pass(ms) => {
                    queue.pass(ms);
                    let is_over = |state| {
                        matches!(state, Model::Held { until_ms, .. } if until_ms <= queue.now_ms)
                    };
                    model.iter_mut().filter(|it| is_over(it.0)).for_each(release);
                }
                Step::StoreDeadLetters => {
                    for letters in Vec::from_iter(queue.in_flight.dead_letters()) {
                        for offset in letters.offsets.start.0..letters.offsets.end.0 {
                            let one = &mut model[offset as usize];
                            prop_assert_eq!(*one, (Model::Archiving, letters.delivery_count));
                            one.0 = Model::Finished;
                        }
                        queue.in_flight.dead_letters_stored(letters.offsets);
                    }
                    prop_assert!(model.iter().all(|it| it.0 != Model::Archiving));
                }
                Step::ChangeLeader => {
                    for batch in queue.in_flight.take_changes() {
                        for offset in batch.first_offset.0..=batch.last_offset.0 {
                            let (first_offset, last_offset) = (Offset(offset), Offset(offset));
                            let one = StateBatch { first_offset, last_offset, ..batch };
                            stored.insert(offset, one);
                        }
                    }
                    let batches = Vec::from_iter(stored.values().copied());
                    queue.in_flight = InFlight::load(Offset(start), &batches, &limits, 0);
                    for one in model.iter_mut().filter(|it| matches!(it.0, Model::Held { .. })) {
                        *one = (Model::Free, one.1 - 1);
                    }
                }
            }
            let finished = model.iter().take_while(|it| it.0 == Model::Finished).count();
            prop_assert_eq!(queue.in_flight.start_offset().0, finished as i64);
            prop_assert!(queue.in_flight.ranges.len() <= 12 + 2);
        }
    }
}
