//! Tests of each boundary of the decision. `model.rs` tests it against random histories.

use super::Comparison::{Different, NotCompared, Same};
use super::Continuity::{Continues, LeaderBehind, Unknown};
use super::*;

mod model;

/// A copy of the offsets 5 to 19, whose last record is of epoch 3.
const COPY: Position = Position {
    start: Offset(5),
    end: Offset(20),
    last_epoch: Some(LeaderEpoch(3)),
    checked_in: None,
};
/// The same copy, of which only a leader is known.
const CHECKED: Position = Position {
    last_epoch: None,
    checked_in: Some(LeaderEpoch(3)),
    ..COPY
};
const WITHOUT_EPOCH: Position = Position {
    last_epoch: None,
    ..COPY
};

fn log(offsets: Range<i64>) -> Evidence {
    Evidence {
        start: Offset(offsets.start),
        high_watermark: Offset(offsets.end),
        end: Offset(offsets.end),
        ..Evidence::default()
    }
}

impl Evidence {
    fn led_in(mut self, epoch: i32) -> Evidence {
        self.leader_epoch = Some(LeaderEpoch(epoch));
        self
    }

    fn with_end_of(mut self, epoch: i32, end: i64) -> Evidence {
        self.epochs = Epochs::EndOf {
            epoch: LeaderEpoch(epoch),
            end: Offset(end),
        };
        self
    }

    fn with_record_of(mut self, epoch: i32) -> Evidence {
        self.epochs = Epochs::OfLastRecord(LeaderEpoch(epoch));
        self
    }

    fn with_batch(mut self, comparison: Comparison) -> Evidence {
        self.last_batch = comparison;
        self
    }

    fn committed_to(mut self, offset: i64) -> Evidence {
        self.high_watermark = Offset(offset);
        self
    }

    fn compacted_below(mut self, offset: i64) -> Evidence {
        self.compacted_to = Offset(offset);
        self
    }
}

fn diverged(at: i64) -> Continuity {
    Continuity::Diverged { at: Offset(at) }
}

fn gap(offsets: Range<i64>) -> Continuity {
    Continuity::Gap(Offset(offsets.start)..Offset(offsets.end))
}

#[track_caller]
fn expect(copy: Position, log: Evidence, expected: Continuity) {
    assert_eq!(check(&copy, &log), expected, "{copy:?} {log:?}");
}

#[test]
fn bounds_alone_prove_nothing() {
    for copy in [COPY, CHECKED, WITHOUT_EPOCH] {
        for offsets in [0..20, 5..30, 19..30, 20..20, 20..30] {
            expect(copy, log(offsets.clone()), Unknown);
            expect(copy, log(offsets).led_in(4), Unknown);
        }
    }
}

#[test]
fn a_copy_without_an_epoch_is_decided_only_by_its_last_batch() {
    let whole = log(2..30).led_in(3);
    for evidence in [whole.with_end_of(3, 10), whole.with_record_of(3)] {
        expect(WITHOUT_EPOCH, evidence, Unknown);
        expect(WITHOUT_EPOCH, evidence.with_batch(Same), Continues);
        expect(WITHOUT_EPOCH, evidence.with_batch(Different), diverged(2));
    }
}

#[test]
fn the_last_batch_overrules_the_epochs() {
    let different = log(2..30).led_in(3).with_batch(Different);
    expect(COPY, different.with_end_of(3, 30), diverged(2));
    expect(COPY, different.with_end_of(3, 20), diverged(2));
    expect(COPY, different.with_end_of(3, 19), diverged(19));
    expect(COPY, different.committed_to(19), diverged(2));
    let same = log(2..30).with_batch(Same);
    expect(CHECKED, same.with_end_of(3, 10), Continues);
}

#[test]
fn a_log_without_an_election_continues_whatever_it_has_removed() {
    for copy in [COPY, CHECKED] {
        expect(copy, log(20..20).led_in(3), Continues);
        expect(copy, log(0..30).led_in(3).compacted_below(25), Continues);
        expect(copy, log(21..30).led_in(3), gap(20..21));
        expect(copy, log(20..20).led_in(2), Unknown);
        expect(copy, log(2..30).led_in(3).with_record_of(4), diverged(2));
    }
    let rechecked = Position {
        checked_in: Some(LeaderEpoch(7)),
        ..COPY
    };
    expect(rechecked, log(20..20).led_in(7), Continues);
    expect(rechecked, log(20..20).led_in(3), Unknown);
    expect(rechecked, log(0..30).with_end_of(3, 20), Continues);
}

#[test]
fn a_shorter_log_has_diverged_only_if_it_is_a_current_leaders() {
    for copy in [COPY, CHECKED] {
        expect(copy, log(2..19), diverged(2));
        expect(copy, log(2..19).with_batch(Same), diverged(2));
        expect(copy, log(2..19).led_in(3), diverged(2));
        expect(copy, log(2..19).led_in(4).with_end_of(3, 12), diverged(12));
        expect(copy, log(2..19).led_in(2), LeaderBehind);
        let follower = Evidence {
            is_follower: true,
            ..log(2..19).led_in(4).with_end_of(3, 19)
        };
        expect(copy, follower, LeaderBehind);
    }
    expect(WITHOUT_EPOCH, log(2..19).led_in(0), diverged(2));
}

#[test]
fn nothing_continues_before_the_end_of_the_copy_is_committed() {
    for end in [20, 21] {
        let leader = log(2..end).led_in(4).with_record_of(3);
        expect(COPY, leader.committed_to(19), LeaderBehind);
        expect(COPY, leader.committed_to(19).with_batch(Same), LeaderBehind);
        expect(COPY, leader.committed_to(20), Continues);
    }
}

#[test]
fn the_end_of_the_copys_epoch_decides() {
    for copy in [COPY, CHECKED] {
        expect(copy, log(2..30).with_end_of(3, 19), diverged(19));
        expect(copy, log(2..30).with_end_of(3, 20), Continues);
        expect(copy, log(2..30).with_end_of(3, 21), Continues);
        expect(copy, log(2..30).with_end_of(2, 19), diverged(2));
    }
}

#[test]
fn the_epoch_of_the_last_record_decides() {
    for copy in [COPY, CHECKED] {
        expect(copy, log(2..30).with_record_of(3), Continues);
        expect(copy, log(20..30).with_record_of(3), Continues);
        expect(copy, log(2..30).with_record_of(4), diverged(2));
        expect(copy, log(20..30).with_record_of(4), diverged(20));
    }
}

#[test]
fn an_older_epoch_differs_only_from_the_epoch_of_a_record() {
    for evidence in [log(2..30).with_end_of(2, 25), log(2..30).with_record_of(2)] {
        expect(COPY, evidence, diverged(2));
        expect(CHECKED, evidence, Unknown);
    }
}

#[test]
fn an_epoch_that_ends_at_the_log_start_proves_nothing() {
    expect(COPY, log(19..30).with_end_of(3, 19), diverged(19));
    expect(COPY, log(19..30).with_end_of(3, 20), Continues);
    expect(COPY, log(20..30).with_end_of(3, 20), Unknown);
    expect(COPY, log(20..30).with_end_of(3, 21), Continues);
    expect(COPY, log(22..30).with_end_of(3, 22), gap(5..22));
    expect(COPY, log(22..30).with_end_of(3, 23), gap(20..22));
}

#[test]
fn epochs_among_compacted_batches_can_only_show_a_truncation() {
    let compacted = |offset| log(2..30).compacted_below(offset);
    expect(COPY, compacted(19).with_record_of(3), Continues);
    expect(COPY, compacted(20).with_record_of(3), Continues);
    expect(COPY, compacted(21).with_record_of(3), Unknown);
    expect(COPY, compacted(21).with_record_of(2), Unknown);
    expect(COPY, compacted(25).with_end_of(3, 26), Continues);
    expect(COPY, compacted(25).with_end_of(3, 25), Continues);
    expect(COPY, compacted(25).with_end_of(3, 24), Unknown);
    expect(COPY, compacted(25).with_end_of(2, 24), Unknown);
    expect(COPY, compacted(25).with_end_of(3, 19), diverged(19));
}

#[test]
fn a_copy_that_saw_its_records_expire_continues_where_the_log_starts() {
    expect(Position::default(), Evidence::default(), Continues);
    expect(Position::default(), log(0..30), Continues);
    expect(Position::default(), log(1..30), gap(0..1));
    for start in [20, 25] {
        let expired = Position {
            start: Offset(start),
            ..CHECKED
        };
        expect(expired, log(20..20).led_in(9), Continues);
        expect(expired, log(20..30).with_end_of(3, 20), Continues);
        expect(expired, log(21..30), gap(20..21));
        expect(expired, log(19..30), Unknown);
        expect(expired, log(19..30).with_end_of(3, 19), diverged(19));
    }
    let last_record = Position {
        start: Offset(19),
        ..CHECKED
    };
    expect(last_record, log(20..20).led_in(9), Unknown);
}

/// A batch of epoch 3 that has all records from offset 10 to 12.
const BATCH: BatchHeader = BatchHeader {
    base_offset: Offset(10),
    batch_length: 100,
    leader_epoch: LeaderEpoch(3),
    magic: 2,
    crc: 1,
    attributes: 0,
    last_offset_delta: 2,
    base_timestamp: 0,
    max_timestamp: 0,
    producer_id: crate::types::ProducerId::NONE,
    producer_epoch: -1,
    base_sequence: -1,
    record_count: 3,
};

fn changed(change: impl FnOnce(&mut BatchHeader)) -> BatchHeader {
    let mut header = BATCH;
    change(&mut header);
    header
}

#[test]
fn a_batch_with_other_offsets_or_another_epoch_differs() {
    for compacted_to in [Offset(0), Offset(50)] {
        assert_eq!(compare_headers(&BATCH, &BATCH, compacted_to), Same);
        for found in [
            changed(|it| it.leader_epoch = LeaderEpoch(4)),
            changed(|it| it.last_offset_delta = 3),
            changed(|it| it.base_offset = Offset(12)),
        ] {
            assert_eq!(compare_headers(&BATCH, &found, compacted_to), Different);
        }
    }
}

#[test]
fn only_compaction_explains_another_checksum() {
    let found = changed(|it| it.crc = 2);
    assert_eq!(compare_headers(&BATCH, &found, Offset(9)), Different);
    assert_eq!(compare_headers(&BATCH, &found, Offset(10)), Different);
    assert_eq!(compare_headers(&BATCH, &found, Offset(11)), Same);
    let with_delete_horizon = changed(|it| it.attributes = 1 << 6);
    for copied in [changed(|it| it.record_count = 2), with_delete_horizon] {
        assert_eq!(compare_headers(&copied, &found, Offset(0)), Same);
    }
}

#[test]
fn only_compaction_explains_a_missing_batch() {
    for base_offset in [13, 14] {
        let found = changed(|it| it.base_offset = Offset(base_offset));
        assert_eq!(compare_headers(&BATCH, &found, Offset(10)), Different);
        assert_eq!(compare_headers(&BATCH, &found, Offset(11)), NotCompared);
    }
}

#[test]
fn an_empty_batch_in_another_place_is_no_evidence() {
    let empty = changed(|it| {
        it.base_offset = Offset(12);
        it.last_offset_delta = 0;
        it.record_count = 0;
    });
    assert_eq!(compare_headers(&BATCH, &empty, Offset(0)), NotCompared);
    assert_eq!(compare_headers(&empty, &BATCH, Offset(0)), NotCompared);
    assert_eq!(compare_headers(&empty, &empty, Offset(0)), Same);
}
