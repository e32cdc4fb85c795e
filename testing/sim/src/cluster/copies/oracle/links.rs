//! Checks that a link skips records or stops only when it must. A report alone excuses neither.

use super::ledger::Record;
use super::{Content, Finding, Loss, Oracle, Reading, Verdict};

/// The sample of a log start offset may be this much later than the link's fetch.
const SAMPLE_DELAY_MS: i64 = 100;
/// A link merges the oldest gaps of a partition that has more than this.
const GAPS_MAX: usize = 8;

/// What a link says about the offsets of a gap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GapKind {
    /// The source had removed the records.
    Removed,
    /// The source is a copy itself, and has that gap.
    Inherited,
    /// The link has copied the records, but may lack tombstones or a truncation.
    Doubt,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LinkGap {
    pub(crate) loss: Loss,
    pub(crate) kind: GapKind,
    pub(crate) found_ms: i64,
}

impl Oracle {
    pub(crate) fn note_link_gap(&mut self, gap: LinkGap) {
        self.note_loss(gap.loss.clone());
        if !self.link_gaps.contains(&gap) {
            self.link_gaps.push(gap);
        }
    }

    fn gaps_of(&self, log: &Reading, partition: i32) -> impl Iterator<Item = &LinkGap> {
        self.link_gaps.iter().filter(move |gap| {
            let Loss { side, topic, .. } = &gap.loss;
            *side == log.side && topic == log.topic && gap.loss.partition == partition
        })
    }

    /// Checks that the source had removed all offsets that a link has skipped, and that the link
    /// names no offset that its copy has without a reason.
    pub(super) fn check_link_gaps(&self, log: &Reading) -> Verdict {
        if log.content != Content::Log {
            return Ok(());
        }
        for partition in 0..self.topic(log.topic).partitions {
            let place = (log.topic, partition);
            let may_merge = self.gaps_of(log, partition).count() >= GAPS_MAX;
            let gaps = self.gaps_of(log, partition);
            for gap in gaps.filter(|gap| gap.kind == GapKind::Removed) {
                let offsets = &gap.loss.offsets;
                let by_ms = gap.found_ms + SAMPLE_DELAY_MS;
                let start = self.events.log_start_at(log.side.other(), place, by_ms);
                if start < offsets.end {
                    let what = format!("the source began at {start}, but a link skipped {gap:?}");
                    return Err(Finding::Wrong(what));
                }
                // A copy that is promoted before it has skipped the gap fills it with new records.
                let is_new = |record: &Record| {
                    record.origin.side == log.side && record.sent_ms > gap.found_ms
                };
                let rows = log.rows.iter();
                let mut rows = rows.filter(|it| !self.ledger.get(it.id).is_some_and(is_new));
                let had = rows.find(|it| it.partition == partition && offsets.contains(&it.offset));
                // A gap reaches back to the first record of a transaction that was open.
                let may_be_open = |record: &Record| {
                    let is_before = |it: i64| had.is_some_and(|row| it <= row.offset);
                    record.place == place
                        && record.origin.transaction.is_some()
                        && (record.offset).is_none_or(|it| it >= offsets.start && is_before(it))
                };
                if let Some(row) = had
                    && !may_merge
                    && !self.events.is_unclean_anywhere(log.topic)
                    && !self.ledger.records().any(may_be_open)
                {
                    let what = format!("{log} has {row:?}, although its link reports {gap:?}");
                    return Err(Finding::Wrong(what));
                }
            }
        }
        Ok(())
    }

    /// Whether the link's only reports of a missing record are doubts that do not explain it.
    pub(super) fn is_only_doubted(&self, log: &Reading, record: &Record) -> bool {
        let has_it = |gap: &&LinkGap| {
            record
                .offset
                .is_some_and(|it| gap.loss.offsets.contains(&it))
        };
        let gaps = Vec::from_iter(self.gaps_of(log, record.place.1).filter(has_it));
        !gaps.is_empty()
            && gaps.iter().all(|gap| gap.kind == GapKind::Doubt)
            && record.value.is_some()
            && !self.events.is_unclean_anywhere(log.topic)
    }

    /// Whether `text`, a line of health, names a partition and an offset at which a transaction may
    /// have been open. If the source has purged its marker, the link must stop.
    pub(super) fn may_lack_marker(&self, name: &str, text: &str) -> bool {
        let named = || {
            let (before, after) =
                text.split_once(" may lack a transaction's marker from offset ")?;
            let partition = before.rsplit(' ').next()?.parse::<i32>().ok()?;
            Some((partition, after.split(' ').next()?.parse::<i64>().ok()?))
        };
        let Some((partition, from)) = named() else {
            return false;
        };
        let was_open = |record: &Record| {
            let needed = || self.ledger.needed_offsets(record);
            record.place == (name, partition)
                && record.origin.transaction.is_some()
                && (record.offset).is_none_or(|it| it < from && from < needed().end)
        };
        // A compaction that removes tombstones also removes transaction markers.
        self.find_topic(name)
            .is_some_and(|it| it.tombstones_ms.is_some())
            && self.ledger.records().any(was_open)
    }
}
