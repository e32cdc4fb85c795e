//! Shows that each rule about the contents of a copy can fail, and what excuses a missing record.

use super::*;

const PLACE: Place = ("orders", 0);
const NOW_MS: i64 = 100_000;
const PLAIN: Origin = Origin {
    side: Side::East,
    writer: 0,
    transaction: None,
};

/// Returns an oracle that knows three acknowledged records with one key, and their rows.
fn three_records() -> (Oracle, Vec<Row>) {
    let mut oracle = Oracle::new(&[Topic {
        name: PLACE.0,
        partitions: 1,
        retention_ms: Some(1_000),
        ..Topic::default()
    }]);
    let mut rows = Vec::new();
    for offset in 0..3 {
        let row = send(&mut oracle, PLAIN, offset);
        oracle.ledger.acknowledge(&[row.id], offset, row.id);
        rows.push(row);
    }
    (oracle, rows)
}

/// Sends a record. The time is one second for each offset.
fn send(oracle: &mut Oracle, origin: Origin, offset: i64) -> Row {
    let record = oracle.ledger.send(origin, PLACE, 0, false, 1_000 * offset);
    Row {
        partition: PLACE.1,
        offset,
        id: record.id,
        key: record.key.clone(),
        value: record.value.clone(),
    }
}

fn reading(content: Content, rows: &[Row]) -> Reading {
    Reading {
        side: Side::East,
        topic: PLACE.0,
        content,
        began_ms: NOW_MS,
        ended_ms: NOW_MS,
        rows: rows.to_vec(),
        ends: vec![3],
    }
}

fn loss_of_first_record() -> Loss {
    Loss {
        side: Side::East,
        copy: CopyKind::Table,
        topic: PLACE.0.to_owned(),
        partition: PLACE.1,
        offsets: 0..1,
    }
}

fn health_with(id: &str, losses: &[Loss]) -> Health {
    let problem = Problem {
        id: id.to_owned(),
        of: vec![PLACE.0.to_owned()],
    };
    let mut health = Health::new(Side::East, vec![problem]);
    health.standing = losses.to_vec();
    health
}

#[track_caller]
fn assert_finds<T: fmt::Debug>(verdict: Verdict<T>, expected: &str) {
    let (Finding::Wrong(what) | Finding::NotYet(what)) = verdict.unwrap_err();
    assert!(what.contains(expected), "{what}");
}

#[test]
fn a_copy_shows_nothing_invented_duplicated_moved_or_reordered() {
    let (mut oracle, rows) = three_records();
    let [mut first, mut second] = [3, 4].map(|offset| send(&mut oracle, PLAIN, offset));
    let check = |rows: &[Row]| oracle.check_rows(&reading(Content::Log, rows));
    assert_eq!(check(&rows), Ok(()));
    assert_eq!(check(&[first.clone(), second.clone()]), Ok(()));
    assert_finds(check(&[rows[0].clone(), rows[0].clone()]), "twice");
    let mut changed = rows[0].clone();
    changed.offset = 1;
    assert_finds(check(std::slice::from_ref(&changed)), "another offset");
    changed.value = None;
    assert_finds(check(&[changed]), "invented");
    second.offset = 3;
    assert_finds(check(&[first.clone(), second.clone()]), "at one offset");
    first.offset = 4;
    assert_finds(check(&[second, first]), "reordered");
}

#[test]
fn a_transaction_may_be_visible_once_its_commit_was_asked_for() {
    let (mut oracle, _) = three_records();
    let origin = Origin {
        transaction: Some(1),
        ..PLAIN
    };
    let row = send(&mut oracle, origin, 3);
    let log = reading(Content::Log, std::slice::from_ref(&row));
    assert_finds(oracle.check_rows(&log), "aborted");
    oracle.ledger.decide(&[row.id], Outcome::Unknown);
    assert_eq!(oracle.check_rows(&log), Ok(()));
}

#[test]
fn a_state_table_has_one_row_for_a_key() {
    let (oracle, rows) = three_records();
    let content = Content::Table(TableKind::State);
    assert_eq!(oracle.check_rows(&reading(content, &rows[2..])), Ok(()));
    assert_finds(oracle.check_rows(&reading(content, &rows)), "the state");
}

#[test]
fn an_unclean_event_reaches_back_only_to_those_of_its_own_cluster() {
    let (mut oracle, _) = three_records();
    oracle.ledger.void(Side::East, PLACE, 1);
    let row = send(&mut oracle, PLAIN, 1);
    oracle.ledger.acknowledge(&[row.id], 1, row.id);
    for (side, is_voided) in [(Side::West, false), (Side::East, true)] {
        oracle.ledger.void(side, PLACE, 2);
        let record = oracle.ledger.get(row.id).unwrap();
        assert_eq!(record.voided_after_ms.is_some(), is_voided);
    }
}

#[test]
fn only_an_acknowledgement_of_its_own_cluster_shows_that_a_log_still_had_a_record() {
    for (side, expected_ms) in [(Side::East, 3_000), (Side::West, 2_000)] {
        let (mut oracle, rows) = three_records();
        let row = send(&mut oracle, Origin { side, ..PLAIN }, 3);
        oracle.ledger.acknowledge(&[row.id], 3, row.id);
        oracle.ledger.void(Side::East, PLACE, 0);
        let record = oracle.ledger.get(rows[0].id).unwrap();
        assert_eq!(record.voided_after_ms, Some(expected_ms));
    }
}

#[test]
fn a_backup_has_exactly_the_records_of_its_time_even_if_they_are_voided_later() {
    let (mut oracle, rows) = three_records();
    oracle.ledger.void(Side::East, PLACE, 0);
    let backup = |rows: &[Row]| Reading {
        began_ms: 1_500,
        ended_ms: 1_500,
        ..reading(Content::Backup, rows)
    };
    assert_finds(oracle.check_rows(&backup(&rows)), "after its time");
    // The first record has expired.
    oracle.keep_for_later(backup(&rows[1..2]));
    assert_eq!(oracle.check_earlier_readings(), Ok(()));
    oracle.keep_for_later(backup(&[]));
    assert_finds(oracle.check_earlier_readings(), "lacks a record");
}

#[test]
fn a_backup_has_a_later_record_only_if_it_was_sent_during_the_backup_and_just_before_a_crash() {
    let check = |ended_ms, side, crash_ms| {
        let (mut oracle, rows) = three_records();
        oracle.events.crashes_ms.push((side, crash_ms));
        oracle.check_rows(&Reading {
            began_ms: 1_500,
            ended_ms,
            ..reading(Content::Backup, &rows)
        })
    };
    assert_eq!(check(2_100, Side::East, 2_500), Ok(()));
    assert_finds(check(2_100, Side::West, 2_500), "after its time");
    for (ended_ms, crash_ms) in [(1_900, 2_500), (2_100, 1_900), (2_100, 4_100)] {
        assert_finds(check(ended_ms, Side::East, crash_ms), "after its time");
    }
}

#[test]
fn a_missing_record_needs_a_cause_and_the_reports_of_both_the_copy_and_health() {
    let (mut oracle, rows) = three_records();
    let table = reading(Content::Table(TableKind::Log), &rows[1..]);
    let log = reading(Content::Log, &[]);
    let silent = Health::new(Side::East, Vec::new());
    let health = health_with("tables_missed_records", &[loss_of_first_record()]);
    assert_eq!(oracle.check_complete(&log, &log, &silent), Ok(0));
    assert_finds(oracle.check_complete(&table, &log, &health), "saying so");
    oracle.note_loss(loss_of_first_record());
    assert_finds(oracle.check_complete(&table, &log, &health), "its hold");
    assert_finds(oracle.check_health(&health), "has no cause");
    oracle.events.low_disks.insert(Side::East);
    assert_finds(oracle.check_complete(&table, &log, &silent), "health");
    assert_eq!(oracle.check_complete(&table, &log, &health), Ok(1));
    assert_eq!(oracle.check_health(&health), Ok(()));
    let mut passing = silent;
    passing.standing.push(loss_of_first_record());
    assert_finds(oracle.check_health(&passing), "health passes");
}

#[test]
fn a_table_of_a_mirror_may_wait_for_whole_transactions_only_while_its_link_has_stopped() {
    let (mut oracle, _) = three_records();
    oracle.events.unclean.insert((Side::East, PLACE.0.into()));
    let problem = |id: &str, cause: &str| Problem {
        id: id.to_owned(),
        of: vec![format!("{}: {cause}", PLACE.0)],
    };
    let link = || problem("link_failing", "the source was truncated");
    let table = |cause: &str| problem("tables_failing", cause);
    let check = |problems: Vec<Problem>| oracle.check_health(&Health::new(Side::West, problems));
    let waits = "no running link has shown that this copy has whole transactions";
    assert_eq!(check(vec![link(), table(waits)]), Ok(()));
    assert_finds(check(vec![table(waits)]), "still reports");
    assert_finds(check(vec![link(), table("timed out")]), "still reports");

    let cannot_commit = |problems: Vec<Problem>, name: &str| {
        oracle.cannot_commit(&Health::new(Side::West, problems), name)
    };
    assert!(cannot_commit(vec![link(), table(waits)], PLACE.0));
    assert!(!cannot_commit(vec![link(), table(waits)], "other"));
    assert!(!cannot_commit(vec![table(waits)], PLACE.0));
    assert!(!cannot_commit(vec![link(), table("timed out")], PLACE.0));

    let too_old = "the last time at which this copy had whole transactions cannot be rebuilt";
    assert_finds(check(vec![link(), table(too_old)]), "still reports");
    oracle.topics[0].is_compacted = true;
    let check = |problems: Vec<Problem>| oracle.check_health(&Health::new(Side::West, problems));
    assert_eq!(check(vec![link(), table(too_old)]), Ok(()));
    assert_finds(check(vec![table(too_old)]), "still reports");
}

#[test]
fn a_table_of_a_mirror_must_itself_report_the_gap_of_its_link() {
    let (mut oracle, rows) = three_records();
    let in_west = |content| Reading {
        side: Side::West,
        ..reading(content, &rows[1..])
    };
    let table = in_west(Content::Table(TableKind::Log));
    let log = in_west(Content::Log);
    let loss = |copy| Loss {
        side: Side::West,
        copy,
        ..loss_of_first_record()
    };
    let mut health = Health::new(Side::West, Vec::new());
    health.standing = vec![loss(CopyKind::Link), loss(CopyKind::Table)];
    oracle.note_loss(loss(CopyKind::Link));
    assert_finds(oracle.check_complete(&table, &log, &health), "saying so");
    oracle.note_loss(loss(CopyKind::Table));
    assert_eq!(oracle.check_complete(&table, &log, &health), Ok(1));
}

#[test]
fn a_loss_of_only_the_marker_does_not_report_the_records_of_a_transaction() {
    let (mut oracle, rows) = three_records();
    oracle.events.low_disks.insert(Side::East);
    let origin = Origin {
        transaction: Some(0),
        ..PLAIN
    };
    let row = send(&mut oracle, origin, 3);
    oracle.ledger.acknowledge(&[row.id], 3, row.id);
    oracle.ledger.decide(&[row.id], Outcome::Committed);
    let table = reading(Content::Table(TableKind::Log), &rows);
    let log = reading(Content::Log, &[]);
    let mut check = |offsets| {
        let loss = Loss {
            offsets,
            ..loss_of_first_record()
        };
        oracle.note_loss(loss.clone());
        let health = health_with("tables_missed_records", &[loss]);
        oracle.check_complete(&table, &log, &health)
    };
    assert_finds(check(4..5), "saying so");
    assert_eq!(check(3..5), Ok(1));
}

#[test]
fn health_may_report_what_a_promotion_has_left_behind_until_a_failback() {
    let (mut oracle, _) = three_records();
    let check = |oracle: &Oracle, names: &str| {
        let cause = format!("from-east: the source has records that were not copied, in: {names}");
        let problem = Problem {
            id: "link_failing".to_owned(),
            of: vec![cause],
        };
        oracle.check_health(&Health::new(Side::West, vec![problem]))
    };
    assert_finds(check(&oracle, PLACE.0), "still reports");
    oracle.events.left_behind.insert(PLACE, 2..2);
    assert_eq!(check(&oracle, PLACE.0), Ok(()));
    let with_other = format!("{}, other", PLACE.0);
    assert_finds(check(&oracle, &with_other), "still reports");
    oracle.events.failback_ms = Some(2_100..2_500);
    assert_finds(check(&oracle, PLACE.0), "still reports");
}

#[test]
fn a_promotion_must_name_the_first_record_of_a_transaction_that_it_aborts() {
    let (mut oracle, rows) = three_records();
    oracle.topics[0].retention_ms = None;
    let origin = Origin {
        transaction: Some(0),
        ..PLAIN
    };
    let row = send(&mut oracle, origin, 3);
    oracle.ledger.acknowledge(&[row.id], 3, row.id);
    oracle.ledger.decide(&[row.id], Outcome::Committed);
    let health = Health::new(Side::West, Vec::new());
    let mut check = |reported, rows: &[Row]| {
        oracle.events.left_behind.insert(PLACE, reported);
        let mut log = reading(Content::Log, rows);
        log.side = Side::West;
        oracle.check_complete(&log, &log, &health)
    };
    assert_finds(check(4..4, &rows), "saying so");
    assert_eq!(check(3..4, &rows), Ok(0));
    assert_finds(check(2..4, &rows[..2]), "saying so");
}

#[test]
fn after_a_failback_a_compacted_log_table_may_doubt_its_rows_but_not_lack_any() {
    let (mut oracle, rows) = three_records();
    let topic = &mut oracle.topics[0];
    (topic.is_linked, topic.is_compacted) = (true, true);
    topic.table = Some(TableKind::Log);
    let health = health_with("tables_missed_records", &[loss_of_first_record()]);
    let table = [reading(Content::Table(TableKind::Log), &rows)];
    assert_finds(oracle.check_health(&health), "has no cause");
    oracle.events.failback_ms = Some(0..1);
    assert_eq!(oracle.check_health(&health), Ok(()));
    let check = |missed| oracle.check_claim(CopyKind::Table, &table, missed, Claim::Missed);
    assert_eq!(check(0), Ok(()));
    assert_finds(check(1), "verify says Missed");
}

#[test]
fn a_failback_must_itself_report_a_gap_of_the_west() {
    let (mut oracle, mut rows) = three_records();
    oracle.topics[0].retention_ms = None;
    oracle.events.failback_ms = Some(0..1);
    oracle.events.replaced.insert(PLACE.0);
    rows.remove(1);
    oracle.keep_for_later(reading(Content::Log, &rows));
    let gap = |side| Loss {
        side,
        copy: CopyKind::Link,
        offsets: 1..2,
        ..loss_of_first_record()
    };
    oracle.note_loss(gap(Side::West));
    assert_finds(oracle.check_earlier_readings(), "lacks a record");
    oracle.note_loss(gap(Side::East));
    assert_eq!(oracle.check_earlier_readings(), Ok(()));
}

#[test]
fn a_gap_of_the_failback_excuses_nothing_in_the_west() {
    let (mut oracle, rows) = three_records();
    oracle.topics[0].retention_ms = None;
    let mut log = reading(Content::Log, &rows[1..]);
    log.side = Side::West;
    oracle.keep_for_later(log);
    let gap = |side| Loss {
        side,
        copy: CopyKind::Link,
        ..loss_of_first_record()
    };
    oracle.note_loss(gap(Side::East));
    assert_finds(oracle.check_earlier_readings(), "lacks a record");
    oracle.note_loss(gap(Side::West));
    assert_eq!(oracle.check_earlier_readings(), Ok(()));
}

#[test]
fn a_record_that_the_west_never_had_must_be_set_aside_unless_it_expires_before_the_failback() {
    let (mut oracle, rows) = three_records();
    oracle.events.left_behind.insert(PLACE, 2..2);
    let origin = Origin {
        side: Side::West,
        ..PLAIN
    };
    let row = send(&mut oracle, origin, 2);
    oracle.ledger.acknowledge(&[row.id], 2, row.id);
    let promoted = reading(Content::Log, &[]);
    let health = Health::new(Side::East, Vec::new());
    let mut check = |end_ms, rows: &[Row]| {
        oracle.events.failback_ms = Some(2_100..end_ms);
        oracle.check_complete(&reading(Content::SetAside, rows), &promoted, &health)
    };
    assert_finds(check(2_500, &[]), "saying so");
    assert_eq!(check(2_500, &rows[2..]), Ok(0));
    assert_eq!(check(3_000, &[]), Ok(0));
}

#[test]
fn an_old_tombstone_must_be_set_aside_only_with_an_older_record_of_its_key() {
    let (mut oracle, rows) = three_records();
    oracle.topics[0].retention_ms = None;
    oracle.topics[0].is_compacted = true;
    oracle.events.left_behind.insert(PLACE, 2..2);
    let id = oracle.ledger.send(PLAIN, PLACE, 0, true, 3_000).id;
    oracle.ledger.acknowledge(&[id], 3, id);
    let promoted = reading(Content::Log, &rows[..2]);
    let health = Health::new(Side::East, Vec::new());
    let mut check = |tombstones_ms, rows: &[Row]| {
        oracle.topics[0].tombstones_ms = Some(tombstones_ms);
        oracle.check_complete(&reading(Content::SetAside, rows), &promoted, &health)
    };
    assert_eq!(check(1_000, &[]), Ok(0));
    assert_finds(check(1_000, &rows[2..]), "saying so");
    assert_finds(check(NOW_MS, &[]), "saying so");
}

#[test]
fn only_a_table_may_stop_after_an_unclean_event_if_health_names_it_and_the_log_has_its_records() {
    let (mut oracle, rows) = three_records();
    let archive = reading(Content::Archive, &rows[..1]);
    let table = reading(Content::Table(TableKind::Log), &rows[..1]);
    let log = reading(Content::Log, &rows[1..]);
    let health = health_with("tables_failing", &[]);
    assert_finds(oracle.check_health(&health), "still reports");
    oracle.events.unclean.insert((Side::East, PLACE.0.into()));
    assert_eq!(oracle.check_health(&health), Ok(()));
    assert_eq!(oracle.check_complete(&table, &log, &health), Ok(2));
    let silent = Health::new(Side::East, Vec::new());
    assert_finds(oracle.check_complete(&table, &log, &silent), "saying so");
    let emptied = reading(Content::Log, &[]);
    assert_finds(oracle.check_complete(&table, &emptied, &health), "hold");
    let stopped = health_with("archive_failing", &[]);
    assert_finds(oracle.check_health(&stopped), "still reports");
    assert_finds(oracle.check_complete(&archive, &log, &stopped), "saying so");
    let claim = oracle.check_claim(CopyKind::Archive, &[archive], 2, Claim::Sound);
    assert_finds(claim, "verify says Sound");
}

/// Checks a copy that has the rows from `first_row` on. Its link has reported the offsets below
/// `end`, when the source began at `source_start`.
fn check_gap(kind: GapKind, end: i64, first_row: usize, source_start: i64) -> Verdict<u64> {
    let (mut oracle, rows) = three_records();
    oracle.topics[0].retention_ms = None;
    let events = &mut oracle.events;
    events.note_log_start(Side::East, PLACE, source_start, 5_000);
    events.note_log_start(Side::East, PLACE, 3, 7_000);
    let loss = Loss {
        side: Side::West,
        copy: CopyKind::Link,
        offsets: 0..end,
        ..loss_of_first_record()
    };
    let mut health = Health::new(Side::West, Vec::new());
    health.standing = vec![loss.clone()];
    oracle.note_link_gap(LinkGap {
        loss,
        kind,
        found_ms: 6_000,
    });
    let mut log = reading(Content::Log, &rows[first_row..]);
    log.side = Side::West;
    oracle.check_complete(&log, &log, &health)
}

#[test]
fn a_link_may_skip_and_report_only_what_its_source_had_removed_by_then() {
    assert_eq!(check_gap(GapKind::Removed, 2, 2, 2), Ok(2));
    assert_finds(check_gap(GapKind::Removed, 2, 2, 1), "a link skipped");
    assert_finds(check_gap(GapKind::Removed, 2, 1, 2), "although its link");
    assert_finds(check_gap(GapKind::Doubt, 2, 2, 2), "without saying so");
}

#[test]
fn a_link_may_stop_for_a_purged_marker_only_inside_a_transaction() {
    let (mut oracle, _) = three_records();
    oracle.topics[0].tombstones_ms = Some(1_000);
    for (number, offset) in [(0, 3), (1, 6)] {
        let origin = Origin {
            transaction: Some(number),
            ..PLAIN
        };
        let row = send(&mut oracle, origin, offset);
        oracle.ledger.acknowledge(&[row.id], offset, row.id);
    }
    let check = |cause: &str| {
        let problem = Problem {
            id: "link_failing".to_owned(),
            of: vec![format!("{}: {cause}", PLACE.0)],
        };
        oracle.check_health(&Health::new(Side::West, vec![problem]))
    };
    let at = |from| format!("partition 0 may lack a transaction's marker from offset {from} on");
    assert_eq!(check(&at(4)), Ok(()));
    assert_finds(check(&at(3)), "still reports");
    assert_finds(check(&at(6)), "still reports");
    assert_finds(check("the source was truncated"), "still reports");
}
