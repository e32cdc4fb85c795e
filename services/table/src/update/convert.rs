//! Writes data files: from records where the log has them, and otherwise from the earlier rows.

use std::collections::BTreeMap;

use ottla_client::error::{Error, Outcome};
use ottla_rows::{self as rows, Columns, DataFile, StoredRow, Writer};
use ottla_state::topic::{Pages, ResolvedCut};
use ottla_state::{At, Brokers, Offsets, StateError};

use super::earlier::Earlier;
use super::unchanged::Unchanged;
use crate::draft::Draft;
use crate::period::Period;
use crate::records::{self, Records};
use crate::store::Part;
use crate::table::{Source, Table};
use crate::unconvertible;

/// The number of records with placeholders whose values are looked up together.
const PARTIAL_RECORDS_MAX: u64 = 250_000;

pub(super) struct Conversion<'a> {
    pub(super) cut: ResolvedCut,
    /// The records that are read from the log.
    pub(super) records: Records,
    /// The records whose earlier rows are copied.
    pub(super) copied: Records,
    /// The records whose earlier rows are copied if they give no row now.
    pub(super) had_rows: Records,
    pub(super) partial: &'a [Offsets],
    pub(super) donors: Option<Records>,
    /// Records with earlier timestamps get no row.
    pub(super) cutoff_ms: i64,
    pub(super) is_full: bool,
}

/// A writer whose open files belong to one period.
struct Output<'a> {
    writer: Writer<'a>,
    period: Period,
    table: &'a mut Table,
    draft: &'a mut Draft,
}

impl Output<'_> {
    fn write(
        &mut self,
        write: impl FnOnce(&mut Writer<'_>) -> Result<Vec<DataFile>, rows::Error>,
    ) -> Outcome {
        for file in write(&mut self.writer).map_err(unconvertible)? {
            self.table.add(self.draft, file, self.period)?;
        }
        Ok(())
    }

    fn flush(&mut self) -> Outcome {
        self.write(|writer| writer.flush())
    }
}

pub(super) fn all_records(cut: &ResolvedCut, brokers: &mut dyn Brokers) -> Outcome<Records> {
    let committed = cut.committed(brokers, &[])?.into_iter();
    Ok(committed.map(|it| it.records).collect())
}

impl Conversion<'_> {
    /// Removes all files from the table, and adds their rows to this conversion.
    pub(super) fn extend_to_all(
        &mut self,
        table: &mut Table,
        draft: &Draft,
        source: &mut Source<'_>,
        earlier: &mut Earlier,
    ) -> Outcome {
        table.rows.remove_if(|_| true);
        table.errors.remove_if(|_| true);
        if table.properties.definition.is_log() {
            self.had_rows = earlier.live(&draft.store, |part, _| part == Part::Rows)?;
            let mut all = earlier.live(&draft.store, |part, _| part == Part::Errors)?;
            records::add(&mut all, &self.had_rows);
            let in_log = records::common(&all, &all_records(&self.cut, source.brokers)?);
            self.copied = records::without(&all, &in_log);
            self.records = records::without(&self.records, &all);
            records::add(&mut self.records, &in_log);
        } else {
            self.records.clone_from(&table.values);
        }
        self.is_full = true;
        table.properties.upkeep.doubts.restart(&self.copied);
        Ok(())
    }

    pub(super) fn run(
        &mut self,
        table: &mut Table,
        draft: &mut Draft,
        source: &mut Source<'_>,
        earlier: &Earlier,
    ) -> Outcome {
        let mut remaining = self.records.clone();
        let has_many =
            records::count(&records::common(&remaining, self.partial)) > PARTIAL_RECORDS_MAX;
        let had_rows = self.had_rows.clone();
        loop {
            let some = records::take(
                &mut remaining,
                if has_many {
                    PARTIAL_RECORDS_MAX
                } else {
                    u64::MAX
                },
            );
            let unchanged =
                Unchanged::find(self, &some, &table.properties, draft, source, earlier)?;
            let value_of = |partition, offset, field| unchanged.get(partition, offset, field);
            let columns = table.properties.columns.clone();
            let options = table.properties.definition.options();
            let writer = Writer::new(
                columns,
                options,
                &mut *source.schemas,
                draft.store.file_bytes(),
            );
            let writer = writer.replacing(&had_rows, &value_of);
            let mut output = Output {
                writer,
                period: Period::default(),
                table,
                draft,
            };
            self.convert(some, &mut output, source.brokers)?;
            records::add(&mut self.copied, output.writer.refused());
            self.copy(&mut output, earlier)?;
            table.properties.columns = output.writer.finish().map_err(unconvertible)?.1;
            if records::count(&remaining) == 0 {
                return Ok(());
            }
        }
    }

    fn has_expired(&self, timestamp_ms: i64) -> bool {
        self.cutoff_ms > 0 && timestamp_ms != -1 && timestamp_ms < self.cutoff_ms
    }

    /// The first pass writes the period of its first record, and sorts the other records by period.
    /// Each of those gets a pass of its own, so only one file is open at a time.
    fn convert(
        &mut self,
        records: Records,
        output: &mut Output<'_>,
        brokers: &mut dyn Brokers,
    ) -> Outcome {
        let by = output.table.properties.upkeep.partitioning;
        let mut later = BTreeMap::from([(None, records)]);
        while let Some((mut current, mut records)) = later.pop_first() {
            let mut pages = Pages::of(&self.cut, &records);
            let mut done = 0;
            loop {
                let page = match pages.next(brokers) {
                    Ok(Some(page)) => page,
                    Ok(None) => break,
                    Err(error @ StateError::OutsideWindow { .. })
                        if self.is_full && output.table.properties.definition.is_log() =>
                    {
                        records::take(&mut records, std::mem::take(&mut done));
                        self.skip_removed(&mut records, brokers, error)?;
                        pages = Pages::of(&self.cut, &records);
                        continue;
                    }
                    Err(error) => return Err(error.into()),
                };
                page.each(|record| {
                    done += 1;
                    let period = by.period_of(record.timestamp);
                    if self.has_expired(record.timestamp) {
                        return Ok(());
                    } else if period != *current.get_or_insert(period) {
                        let of_period = later.entry(Some(period)).or_default();
                        records::of_partition(of_period, page.partition).insert(record.offset.0);
                        return Ok(());
                    }
                    output.period = period;
                    output.write(|writer| writer.push(page.partition, record))
                })?;
            }
            output.flush()?;
        }
        Ok(())
    }

    /// Retention and compaction go on during a rebuild. The rows of what they remove are copied.
    fn skip_removed(
        &mut self,
        records: &mut Records,
        brokers: &mut dyn Brokers,
        error: StateError,
    ) -> Outcome {
        let cut = ResolvedCut::at(brokers, &self.cut.topic, &At::Latest)?;
        let gone = records::without(records, &all_records(&cut, brokers)?);
        if cut.topic_id != self.cut.topic_id || cut == self.cut && records::count(&gone) == 0 {
            return Err(error.into());
        }
        *records = records::without(records, &gone);
        records::add(&mut self.copied, &gone);
        self.cut = cut;
        Ok(())
    }

    fn copy(&mut self, output: &mut Output<'_>, earlier: &Earlier) -> Outcome {
        let wanted = std::mem::take(&mut self.copied);
        let by = output.table.properties.upkeep.partitioning;
        let converts = self.is_full && output.table.properties.definition.is_log();
        let store = output.draft.store.clone();
        let mut write = |rows: &mut Vec<StoredRow<'_>>| {
            rows.sort_by_cached_key(|it| {
                (by.period_of(it.timestamp_ms()), it.partition, it.offset)
            });
            for row in rows
                .drain(..)
                .filter(|it| !self.has_expired(it.timestamp_ms()))
            {
                let period = by.period_of(row.timestamp_ms());
                if period != output.period {
                    output.flush()?;
                    output.period = period;
                }
                output.write(|writer| writer.push_stored(&row, converts))?;
            }
            Ok::<_, Error>(())
        };
        let of_errors = Columns::of_errors();
        let mut rows = Vec::new();
        let mut size_bytes = 0;
        let mut count = 0;
        earlier.read(&store, &wanted, &of_errors, |row| {
            count += 1;
            size_bytes += row.size_bytes;
            rows.push(row);
            if size_bytes >= store.file_bytes() {
                size_bytes = 0;
                write(&mut rows)?;
            }
            Ok(())
        })?;
        write(&mut rows)?;
        if count != records::count(&wanted) {
            let why = "some of them are neither in the log nor in the table".to_owned();
            return Err(unconvertible(rows::Error(why)));
        }
        output.flush()
    }
}
