//! Checks which records a copy shows, and which it lacks.
//!
//! A copy may lack a committed record that is not yet due, that an unclean event may have voided,
//! or that the copy's own retention has removed. Any other record that it lacks must lie in a
//! reported loss, or must still be in the log of a copy that has stopped.

use std::collections::{BTreeMap, BTreeSet};

use super::ledger::Record;
use super::{
    Content, CopyKind, Finding, Health, Loss, Oracle, Outcome, Reading, Side, TableKind, Verdict,
};

/// A backup may or may not have a record that was written this close to its time.
const MARGIN_MS: i64 = 100;
/// A crash may lose the append times of the records that were sent up to this long before it.
const UNTIMED_MS: i64 = 2_000;
/// A backup reads its log start offsets up to this long after its time.
const BACKUP_DELAY_MS: i64 = 2_000;

/// How a record gets into a cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Route {
    Producer,
    Link,
}

impl Oracle {
    /// Checks that a copy shows nothing aborted, invented, duplicated or reordered.
    pub(crate) fn check_rows(&self, reading: &Reading) -> Verdict {
        let is_state = reading.content == Content::Table(TableKind::State);
        let mut ids = BTreeSet::new();
        let mut offsets = BTreeSet::new();
        let mut keys = BTreeSet::new();
        let mut last_ids = BTreeMap::new();
        for row in &reading.rows {
            let place = (reading.topic, row.partition);
            let record = self.ledger.get(row.id);
            let is_same =
                |it: &&Record| it.place == place && it.key == row.key && it.value == row.value;
            let Some(record) = record.filter(is_same) else {
                let what = format!("{reading} shows an invented record: {row:?}");
                return Err(Finding::Wrong(what));
            };
            let last_id = last_ids.insert((row.partition, record.origin.writer), row.id);
            let what = if record.outcome == Outcome::Aborted {
                "an aborted record"
            } else if !ids.insert(row.id) {
                "a record twice"
            } else if record.offset.is_some_and(|offset| offset != row.offset) {
                "a record at another offset than its producer was told"
            } else if !offsets.insert((row.partition, row.offset)) {
                "two records at one offset"
            } else if last_id > Some(row.id) && row.offset < self.ledger.doubtful_from(place) {
                "reordered records"
            } else if is_state && (row.value.is_none() || !keys.insert(&row.key)) {
                "a row that is not part of the state"
            } else if reading.content == Content::Backup
                && record.sent_ms > reading.began_ms + MARGIN_MS
                && !self.may_be_untimed_in(reading, record)
            {
                "a record from after its time"
            } else {
                continue;
            };
            let what = format!("{reading} shows {what}: {row:?}, {record:?}");
            return Err(Finding::Wrong(what));
        }
        Ok(())
    }

    /// Returns whether a record was sent during a backup, and may have lost its append time. A
    /// restore cannot tell it from the records of the backup's time.
    fn may_be_untimed_in(&self, backup: &Reading, record: &Record) -> bool {
        let soon_after = record.sent_ms..=record.sent_ms + UNTIMED_MS;
        let sides = [record.origin.side, backup.side];
        let mut crashes_ms = self.events.crashes_ms.iter();
        record.sent_ms <= backup.ended_ms
            && crashes_ms.any(|(side, ms)| sides.contains(side) && soon_after.contains(ms))
    }

    /// Keeps a reading of a log or a backup. What it may lack is only known when the links have
    /// reported their gaps and the promotion its result.
    pub(crate) fn keep_for_later(&mut self, reading: Reading) {
        self.earlier_readings.push(reading);
    }

    /// Checks that each kept reading had all records that were due at its time.
    pub(crate) fn check_earlier_readings(&self) -> Verdict {
        for reading in &self.earlier_readings {
            for (record, route) in self.lacking(reading, false) {
                if route == Route::Producer || !self.is_in_link_gap(reading, record) {
                    let what = format!("{reading} lacks a record: {record:?}");
                    return Err(Finding::Wrong(what));
                }
            }
        }
        Ok(())
    }

    /// Checks a copy after the producers have ended, and returns how many records it has itself
    /// missed. `log` is the same cluster's log, which must have been read before the copy.
    /// For the records that were set aside, it is the promoted topic, which may have them instead.
    pub(crate) fn check_complete(
        &self,
        reading: &Reading,
        log: &Reading,
        health: &Health,
    ) -> Verdict<u64> {
        let side = reading.side;
        let topic = reading.topic;
        let copy = match reading.content {
            Content::Archive => CopyKind::Archive,
            Content::Table(_) => CopyKind::Table,
            Content::Log | Content::Backup | Content::SetAside => CopyKind::Link,
        };
        self.check_link_gaps(reading)?;
        let mut missed = 0;
        for (record, route) in self.lacking(reading, true) {
            let is_held = log.rows.iter().any(|row| row.id == record.id);
            if is_held && reading.content == Content::SetAside {
                continue;
            }
            let lacks = |how: &str| format!("{reading} lacks a record{how}: {record:?}");
            let is_of_copy = |loss: &&Loss| loss.side == side && loss.copy == copy;
            let is_in_loss = |loss: &Loss| is_in(record, loss);
            let mut recorded = self.recorded_losses.iter().filter(is_of_copy);
            let is_recorded = recorded.any(is_in_loss);
            let is_linked = route == Route::Link;
            let must_report = match copy {
                CopyKind::Link => is_recorded,
                _ => self.inherits_link_gap(reading, log, record),
            };
            let is_other_gap = !must_report && self.is_in_link_gap(reading, record);
            if is_linked && (is_other_gap || self.has_stopped(health, CopyKind::Link, topic)) {
                continue;
            }
            let is_explained = match copy {
                CopyKind::Link => {
                    is_linked && is_recorded && !self.is_only_doubted(reading, record)
                }
                _ => is_recorded || self.has_stopped(health, copy, topic),
            };
            if !is_explained {
                return Err(Finding::NotYet(lacks(" without saying so")));
            }
            if copy != CopyKind::Link && !is_held && !self.may_override_hold(side, copy, topic) {
                return Err(Finding::Wrong(lacks(" that its hold did not keep")));
            }
            if is_recorded && !health.losses().filter(is_of_copy).any(is_in_loss) {
                return Err(Finding::NotYet(lacks(" that health does not report")));
            }
            missed += 1;
        }
        Ok(missed)
    }

    /// Checks that retention has emptied a log whose copies need nothing more.
    pub(crate) fn check_released(&self, log: &Reading, health: &Health) -> Verdict {
        let topic = self.topic(log.topic);
        let is_mirror = log.side == Side::West || self.events.failback_ms.is_some();
        let expires = topic.retention_ms.is_some() && !(topic.copy_keeps_all && is_mirror);
        let copies = [CopyKind::Archive, CopyKind::Link, CopyKind::Table];
        let has_stopped = |copy| self.has_stopped(health, copy, topic.name);
        match log.rows.first() {
            Some(row) if expires && !copies.into_iter().any(has_stopped) => Err(Finding::NotYet(
                format!("a hold leaks: {log} keeps {row:?}"),
            )),
            _ => Ok(()),
        }
    }

    /// Returns the committed records that a copy lacks, although they are due and its retention has
    /// not removed them.
    fn lacking(&self, reading: &Reading, is_final: bool) -> Vec<(&Record, Route)> {
        let shown = BTreeSet::from_iter(reading.rows.iter().map(|row| row.id));
        let mut lacking = Vec::new();
        for record in self.ledger.records() {
            if record.place.0 == reading.topic
                && record.outcome == Outcome::Committed
                && !shown.contains(&record.id)
                && let Some(route) = self.route(reading, record)
                && !self.is_removed(reading, record, route)
                && self.is_due(reading, record, route, is_final)
            {
                lacking.push((record, route));
            }
        }
        lacking
    }

    /// Returns `None` if the record does not belong in that cluster at the time of the reading.
    fn route(&self, reading: &Reading, record: &Record) -> Option<Route> {
        let is_written_there = record.origin.side == reading.side;
        if reading.content == Content::SetAside {
            return self.is_left_behind(record).then_some(Route::Producer);
        }
        let route = match (reading.side, &self.events.failback_ms) {
            (Side::West, _) if is_written_there => Route::Producer,
            (Side::West, _) => Route::Link,
            (Side::East, Some(failback)) if reading.began_ms >= failback.end => {
                match is_written_there && !self.events.is_replaced(Side::East, reading.topic) {
                    true => Route::Producer,
                    false => Route::Link,
                }
            }
            (Side::East, Some(failback)) if reading.ended_ms >= failback.start => return None,
            (Side::East, _) if is_written_there => Route::Producer,
            (Side::East, _) => return None,
        };
        (route == Route::Producer || !self.is_left_behind(record)).then_some(route)
    }

    /// Whether the promotion has reported the record's own offset, and the west may lack the record
    /// or its marker.
    fn is_left_behind(&self, record: &Record) -> bool {
        let Some(reported) = self.events.left_behind.get(&record.place) else {
            return false;
        };
        // The link may not have noticed yet that the east has had another history.
        let doubtful_from = self.ledger.doubtful_from(record.place);
        let needed = self.ledger.needed_offsets(record);
        record.origin.side == Side::East
            && reported.start.min(doubtful_from) <= needed.start
            && reported.end.min(doubtful_from) < needed.end
    }

    /// Whether the west never had a record of the east, because it has given that offset or a lower
    /// one to a record of its own.
    fn is_only_in_east(&self, record: &Record) -> bool {
        let is_in_its_place = |other: &Record| {
            other.place == record.place
                && other.origin.side == Side::West
                && other.offset.is_some()
                && other.offset <= record.offset
        };
        !self.events.is_unclean_anywhere(record.place.0)
            && self.ledger.records().any(is_in_its_place)
    }

    fn is_due(&self, reading: &Reading, record: &Record, route: Route, is_final: bool) -> bool {
        let offset = record.offset.unwrap_or(i64::MAX);
        let partition = record.place.1;
        let end = reading.ends.get(partition as usize).copied().unwrap_or(0);
        let is_below_end = offset < end.min(self.ledger.doubtful_from(record.place));
        let time_ms = reading.began_ms;
        let was_settled = record.settled_ms.is_some_and(|ms| ms + MARGIN_MS < time_ms);
        let voided_after_ms = record.voided_after_ms;
        match reading.content {
            Content::Backup if route == Route::Producer => {
                was_settled && voided_after_ms.is_none_or(|ms| time_ms + MARGIN_MS < ms)
            }
            _ if voided_after_ms.is_some() => false,
            // A restore aborts a transaction whose marker the link had not copied yet.
            Content::Backup => was_settled && is_below_end && record.origin.transaction.is_none(),
            Content::Log => is_final || is_below_end,
            // These begin with the records that the promoted topic had at the failback.
            Content::Archive | Content::Table(TableKind::Log)
                if self.events.is_replaced(reading.side, reading.topic) =>
            {
                let mut rows = reading.rows.iter();
                rows.any(|row| row.partition == partition && row.offset < offset)
            }
            Content::Archive | Content::Table(_) | Content::SetAside => true,
        }
    }

    /// Whether a retention, a trim or a compaction that applies to this copy allows it to lack the
    /// record.
    fn is_removed(&self, reading: &Reading, record: &Record, route: Route) -> bool {
        let topic = self.topic(reading.topic);
        // The copy need not have the records that the log had lost by this time.
        let by_ms = match reading.content {
            Content::Table(TableKind::Log) => i64::MIN,
            Content::Archive => {
                let kept_from_ms = self.events.kept_from_ms(reading.side, reading.ended_ms);
                kept_from_ms.map_or(i64::MIN, |ms| ms + BACKUP_DELAY_MS)
            }
            // A set-aside topic keeps everything. Only a record that the west got may expire there.
            Content::SetAside if self.is_only_in_east(record) => {
                let failback = self.events.failback_ms.as_ref();
                failback.map_or(reading.ended_ms, |ms| ms.end.min(reading.ended_ms))
            }
            _ => reading.ended_ms,
        };
        let keeps_all = topic.copy_keeps_all && reading.side == Side::West;
        let has_expired = topic.retention_ms.is_some_and(|ms| record.id + ms <= by_ms);
        let is_trimmed = self.events.trims.iter().any(|trim| {
            trim.place == record.place
                && trim.time_ms <= by_ms
                && record.offset < Some(trim.offset)
                && (trim.side == Side::West || !keeps_all)
        });
        // The east keeps its own records in place, whatever the west has removed.
        let removed_in_west_by_ms = match (reading.side, record.origin.side) {
            (Side::West, _) => by_ms,
            (Side::East, Side::East) if reading.content != Content::SetAside => i64::MIN,
            (Side::East, _) => reading.ended_ms,
        };
        let has_expired_in_west = topic
            .copy_retention_ms
            .is_some_and(|ms| record.id + ms <= removed_in_west_by_ms);
        if is_trimmed || has_expired_in_west || (has_expired && !keeps_all) {
            return true;
        }
        let is_state = reading.content == Content::Table(TableKind::State);
        if !is_state && !topic.is_compacted {
            return false;
        }
        let compacted_by_ms = match (route, reading.content) {
            // The source compacts without waiting for the link.
            (Route::Link, _) => reading.ended_ms,
            (Route::Producer, Content::Backup) => reading.began_ms + MARGIN_MS,
            (Route::Producer, _) => by_ms,
        };
        if self.ledger.is_superseded(record, compacted_by_ms) {
            return true;
        }
        let is_old = |ms: i64| record.id + ms <= by_ms.max(compacted_by_ms);
        let mut rows = reading.rows.iter();
        record.value.is_none()
            && (is_state || topic.tombstones_ms.is_some_and(is_old))
            && !rows.any(|row| row.id < record.id && row.key == record.key)
    }

    /// Whether a table or an archive must itself report a record that its cluster's link has
    /// missed. A state table and a pruned archive need not once the log starts after the record.
    fn inherits_link_gap(&self, reading: &Reading, log: &Reading, record: &Record) -> bool {
        let side = reading.side;
        let follows_log = match reading.content {
            Content::Archive => self.events.kept_from_ms(side, reading.ended_ms).is_some(),
            content => content == Content::Table(TableKind::State),
        };
        let mut rows = log.rows.iter();
        let is_in_log =
            rows.any(|row| row.partition == record.place.1 && Some(row.offset) < record.offset);
        let mut losses = self.recorded_losses.iter();
        (is_in_log || !follows_log)
            && losses.any(|it| it.side == side && it.copy == CopyKind::Link && is_in(record, it))
    }

    /// A gap of the west excuses the east only for records before the first one that it shows,
    /// which may have been gone before the failback.
    fn is_in_link_gap(&self, reading: &Reading, record: &Record) -> bool {
        let mut rows = reading.rows.iter();
        let has_older =
            rows.any(|row| row.partition == record.place.1 && Some(row.offset) < record.offset);
        let may_be_gone = record.origin.side == Side::East && !has_older;
        let is_on_route =
            |loss: &&Loss| loss.side == reading.side || (loss.side == Side::West && may_be_gone);
        let mut losses = self.recorded_losses.iter().filter(is_on_route);
        losses.any(|loss| loss.copy == CopyKind::Link && is_in(record, loss))
    }
}

/// A loss that only has the marker of the record's transaction does not report the record.
fn is_in(record: &Record, loss: &Loss) -> bool {
    loss.topic == record.place.0
        && loss.partition == record.place.1
        && record.offset.is_some_and(|it| loss.offsets.contains(&it))
}
