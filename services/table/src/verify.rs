//! Compares a snapshot of a topic's tables with the topic.
//!
//! The brokers rebuild the state at the snapshot's cut, without anything that the committer keeps.
//! They do not decode keys, so where keys have schemas the whole log is read here.
//! Every row is read from its Parquet file, and compared with what its record converts to. Records
//! that a table has missed are in neither, so they are reported apart from the differences.

use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_rows::{self as rows, Checker, NoSchemas, Rules};
use ottla_state::topic::{Pages, RecordPosition, ResolvedCut};
use ottla_state::{At, Brokers, Cut, Offsets, StateError};

use crate::files::{Data, Files};
use crate::losses::{Gap, Logs, existed_at, link_gaps};
use crate::metadata::{Snapshot, summary};
use crate::properties::Properties;
use crate::store::{Head, Part, TableStore, relative};
use crate::table::Source;
use crate::tracker::Tracker;
use crate::{damaged, unconvertible};

const LISTED_MAX: usize = 20;
const NOT_COMPARABLE: &str = "cannot be compared";

/// Whether [`verify`] has failed because the topic removed records while they were being read.
pub fn is_overtaken(error: &Error) -> bool {
    error.reason == Reason::CutOutsideWindow && !error.what.ends_with(NOT_COMPARABLE)
}

#[derive(Debug, Default)]
pub struct Report {
    /// The numbers of rows that equal their records, in the table and in the table of errors.
    pub rows: u64,
    pub errors: u64,
    /// The number of rows that cannot be compared, because their records or schemas are gone.
    pub not_compared: u64,
    pub differences: u64,
    /// The first differences.
    pub listed: Vec<(RecordPosition, &'static str)>,
    /// The offsets at which the table may lack records, because the topic or its link lost them.
    pub missed: Vec<Gap>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Equal,
    EqualWhereCompared,
    NothingCompared,
    MissedRecords,
    Different,
}

impl Report {
    pub fn verdict(&self) -> Verdict {
        match self.not_compared {
            _ if self.differences > 0 => Verdict::Different,
            _ if !self.missed.is_empty() => Verdict::MissedRecords,
            0 => Verdict::Equal,
            _ if self.rows + self.errors == 0 => Verdict::NothingCompared,
            _ => Verdict::EqualWhereCompared,
        }
    }

    fn differs(&mut self, partition: i32, offset: i64, how: &'static str) {
        self.differences += 1;
        if self.listed.len() < LISTED_MAX {
            self.listed
                .push((RecordPosition { partition, offset }, how));
        }
    }
}

struct Comparison<'a> {
    brokers: &'a mut dyn Brokers,
    checker: Checker<'a>,
    cut: ResolvedCut,
    /// The records that must have rows, by partition.
    expected: Vec<Offsets>,
    /// The offsets of rows whose records the topic may have removed since the snapshot.
    removed: Vec<std::ops::Range<i64>>,
    seen: Vec<Offsets>,
    /// The table's retention may have removed the rows with earlier timestamps.
    expired_ms: i64,
    /// A record may lack its row because of a delete that the log no longer has.
    may_lack_deletes: bool,
    report: Report,
}

/// Fails for a table that has stopped for good, whose offsets the topic has used again.
pub fn verify(
    store: &TableStore,
    head: &Head,
    snapshot: &Snapshot,
    topic: &str,
    source: &mut Source<'_>,
) -> Outcome<Report> {
    let properties = Properties::of(&head.metadata)?;
    if let Some(partition) = properties.lost {
        return Err(store.stopped(partition));
    }
    let is_log = properties.definition.is_log();
    let options = properties.definition.options();
    let snapshot = &store.with_lists(snapshot)?;
    let not_comparable = |why: &str, hint: &str| {
        let what = format!("snapshot {} {NOT_COMPARABLE}", snapshot.snapshot_id);
        Err(
            Error::new(Reason::CutOutsideWindow, ErrorKind::NotFound, what)
                .why(why)
                .hint(hint),
        )
    };
    let mut columns = match store.columns_of(snapshot)? {
        _ if head.backlog() > 0 => {
            return not_comparable("the first commit is not complete", "wait for it");
        }
        Some(columns) => columns,
        None if properties.upkeep.rules == Rules::Full && !options.is_raw => {
            return not_comparable("the table was rebuilt after it", "verify a later snapshot");
        }
        None => properties.columns,
    };
    // With the full rules, a snapshot has every schema that its rows were made with.
    let schemas = match columns.history.rules {
        Rules::Full => &mut NoSchemas,
        _ => &mut *source.schemas,
    };
    let brokers = &mut *source.brokers;
    let unreadable = |why| damaged(&head.metadata.location, why);
    let at: At = ottla_client::cut::parse(snapshot.get(summary::AT)).map_err(unreadable)?;
    let cut = ResolvedCut::partial_at(brokers, topic, &at)?;
    if snapshot.sequence_number < properties.truncated
        || properties.position.is_truncated(brokers, &cut)?
    {
        return not_comparable(
            "the topic's log was truncated after it, and may have other records at its offsets",
            "verify a snapshot that was committed after the truncation",
        );
    }
    let count = cut.bases().len();
    let expected = if is_log {
        let committed = cut.committed(brokers, &[])?.into_iter();
        Vec::from_iter(committed.map(|one| one.records))
    } else if columns.decodes_keys(options) {
        let source = &mut Source { brokers, schemas };
        Tracker::new(&std::env::temp_dir())
            .state(source, &cut, &mut columns, options, &[])?
            .values
    } else {
        let state = cut.state(brokers, &[])?;
        Vec::from_iter((0..count as i32).map(|at| state.offsets(at).clone()))
    };
    let cut_positions = cut.positions(brokers, &cut.offsets().0)?;
    let starts: Cut = snapshot.get(summary::START).parse().unwrap_or_default();
    let removed = (0..count).map(|at| {
        let basis = &cut.bases()[at];
        let compacted_to = cut_positions[at].bounds.compacted_to;
        let first = starts.0.get(at).copied().filter(|_| !is_log).unwrap_or(0);
        let is_compacted = is_log || basis.is_partial;
        first..basis.start.max(if is_compacted { compacted_to } else { 0 })
    });
    let has_removed = cut_positions
        .iter()
        .any(|it| it.bounds.log_start.max(it.bounds.compacted_to) > 0);
    let mut comparison = Comparison {
        expired_ms: properties.upkeep.expired_ms,
        may_lack_deletes: columns.history.has_scattered_keys && has_removed,
        removed: removed.collect(),
        brokers,
        checker: Checker::new(columns, options, schemas),
        cut,
        expected,
        seen: vec![Offsets::default(); count],
        report: Report::default(),
    };
    for part in Part::ALL {
        for data in Files::load(store, part, snapshot)?.data.values() {
            comparison.compare_file(store, part, data)?;
        }
    }
    comparison.find_missing(&starts)?;
    // The logs are asked first, so a commit in between is not taken for a loss.
    let logs = Logs::of(comparison.brokers, &comparison.cut)?;
    let newest_head = store.head()?;
    let newest_head = newest_head.as_ref().unwrap_or(head);
    let mut newest = Properties::of(&newest_head.metadata)?;
    // The next commit will store these losses.
    let had_table = |time_ms: i64| Ok(existed_at(newest_head, time_ms));
    let gaps = link_gaps(&cut_positions, &newest, &had_table)?;
    newest.note_link_gaps(&gaps);
    if is_log {
        for (partition, offsets) in logs.losses_from(&newest.position.resume()) {
            newest.note_missing(partition, offsets);
        }
    }
    comparison.report.missed = newest.missing;
    Ok(comparison.report)
}

impl Comparison<'_> {
    fn compare_file(&mut self, store: &TableStore, part: Part, data: &Data) -> Outcome {
        let path = relative(&data.entry.location);
        let file = store.read(part, path)?;
        let size_bytes = file.len() as u64;
        let checked = store.check_data(part, path, &file);
        let differences = self.report.differences;
        let mut position = 0;
        let mut hashes = Vec::new();
        let visit = |partition, offset, hash| {
            if !data.deleted.contains(position) && self.admit(partition, offset) {
                hashes.push((partition, offset, hash));
            }
            position += 1;
        };
        rows::row_hashes(file, visit).map_err(|error| store.damaged(part, path, error))?;
        if (position as u64, size_bytes) != (data.entry.rows, data.entry.size_bytes) {
            let why = "its size or its number of rows differs from its manifest";
            return Err(store.damaged(part, path, why));
        }
        hashes.sort_unstable();
        let mut records = vec![Offsets::default(); self.seen.len()];
        for (partition, offset, _) in &hashes {
            records[*partition as usize].insert(*offset);
        }
        let mut hashes = hashes.into_iter();
        let mut pages = Pages::of(&self.cut, &records);
        while let Some(page) = pages.next(self.brokers)? {
            page.each(|record| {
                let partition = page.partition;
                let offset = record.offset.0;
                let row = hashes
                    .next()
                    .filter(|it| (it.0, it.1) == (partition, offset));
                let skipped = || StateError::Garbled("a page lacks a record".to_owned());
                let hash = row.ok_or_else(skipped)?.2;
                let matches = self
                    .checker
                    .matches(partition, record, hash, part == Part::Errors);
                match (matches.map_err(unconvertible)?, part) {
                    (Some(true), Part::Rows) => self.report.rows += 1,
                    (Some(true), Part::Errors) => self.report.errors += 1,
                    (None, _) => self.report.not_compared += 1,
                    _ => self
                        .report
                        .differs(partition, offset, "the row differs from its record"),
                }
                Ok::<_, Error>(())
            })?;
        }
        // The rows that differ tell more about a damaged file than its checksum does.
        match self.report.differences > differences {
            true => Ok(()),
            false => checked,
        }
    }

    /// Notes a live row. Returns true if it is expected, so that its values must be compared.
    fn admit(&mut self, partition: i32, offset: i64) -> bool {
        let at = partition as usize;
        if at >= self.seen.len() || offset < 0 {
            self.report
                .differs(partition, offset, "the topic has no such record");
            return false;
        }
        let is_expected = self.expected[at].contains(offset);
        if self.seen[at].contains(offset) {
            self.report
                .differs(partition, offset, "the record has two rows");
            return false;
        } else if !is_expected && self.removed[at].contains(&offset) {
            self.report.not_compared += 1;
        } else if !is_expected {
            self.report
                .differs(partition, offset, "the row does not belong to this cut");
        }
        self.seen[at].insert(offset);
        is_expected
    }

    /// `starts` are the log start offsets at the commit. An archive or another replica may have
    /// older records.
    fn find_missing(&mut self, starts: &Cut) -> Outcome {
        let unseen = self.expected.iter().zip(&self.seen).enumerate();
        let unseen = unseen.map(|(at, (expected, seen))| {
            (expected - seen).from(starts.0.get(at).copied().unwrap_or(0))
        });
        let mut pages = Pages::of(&self.cut, &Vec::from_iter(unseen));
        while let Some(page) = pages.next(self.brokers)? {
            page.each(|record| {
                if self.expired_ms > 0
                    && record.timestamp != -1
                    && record.timestamp < self.expired_ms
                {
                    self.report.not_compared += 1;
                    return Ok(());
                }
                let has_no_row = self.checker.has_no_row(record).map_err(unconvertible)?;
                let has_no_row = has_no_row.filter(|_| !self.may_lack_deletes);
                self.report.not_compared += u64::from(has_no_row.is_none());
                if has_no_row == Some(false) {
                    self.report
                        .differs(page.partition, record.offset.0, "the record has no row");
                }
                Ok::<_, Error>(())
            })?;
        }
        Ok(())
    }
}
