//! Writes a table's records to data files of a given size, and those that do not fit to files of
//! errors.

use std::collections::BTreeMap;

use ottla_protocol::record::RecordRef;
use ottla_state::Offsets;

use crate::file::ROW_GROUP_BYTES;
use crate::{Columns, DataFile, Error, Input, Options, ParquetFile, Row, Rows, Schemas};
use crate::{Doubt, Doubted, StoredRow, Unchanged};

/// Files of errors end at this size, so that they add little to the memory that a writer needs.
const ERRORS_FILE_BYTES: usize = 4 << 20;

pub struct Writer<'a> {
    rows: Rows<'a>,
    files: Files,
    /// The records that have rows already, by partition.
    had_rows: &'a [Offsets],
    refused: Vec<Offsets>,
}

struct Files {
    file_bytes: usize,
    /// The open file of the table, and that of its errors.
    open: [Option<Open>; 2],
    /// A file that has reached its size, while its last row group is being encoded.
    full: Option<Open>,
    /// The partition and offset of the last row.
    last: Option<(i32, i64)>,
    complete: Vec<DataFile>,
}

struct Open {
    file: ParquetFile,
    offsets: Vec<(i32, Offsets)>,
    doubts: BTreeMap<Doubt, Doubted>,
}

impl<'a> Writer<'a> {
    /// A file ends with the row group that brings it to `file_bytes`, or when the columns change.
    pub fn new(
        columns: Columns,
        options: Options,
        schemas: &'a mut dyn Schemas,
        file_bytes: usize,
    ) -> Writer<'a> {
        Writer {
            rows: Rows::new(columns, options, schemas),
            files: Files {
                file_bytes,
                open: [None, None],
                full: None,
                last: None,
                complete: Vec::new(),
            },
            had_rows: &[],
            refused: Vec::new(),
        }
    }

    /// Prepares for records that the table has converted before. One of `had_rows` that no longer
    /// gives a whole row is left out, so that the caller can keep its stored row.
    #[must_use]
    pub fn replacing(mut self, had_rows: &'a [Offsets], unchanged: Unchanged<'a>) -> Writer<'a> {
        self.rows.mapper.unchanged = Some(unchanged);
        Writer {
            had_rows,
            refused: vec![Offsets::default(); had_rows.len()],
            ..self
        }
    }

    /// Returns the records that were left out before the last [`Writer::flush`].
    pub fn refused(&self) -> &[Offsets] {
        &self.refused
    }

    /// Returns the rows, and the function that takes the row of a record.
    fn split(&mut self) -> (&mut Rows<'a>, impl FnMut(&Row<'_>) -> Result<(), Error>) {
        let take = |row: &Row<'_>| {
            let at = row.partition as usize;
            let had_row = || {
                self.had_rows
                    .get(at)
                    .is_some_and(|it| it.contains(row.offset))
            };
            if (row.is_errors || row.is_degraded) && had_row() {
                self.refused[at].insert(row.offset);
                return Ok(());
            }
            self.files.add(row)
        };
        (&mut self.rows, take)
    }

    /// Like [`Writer::push`], for a row of the table's files. With `converts`, a row that has its
    /// record undecoded is converted again.
    pub fn push_stored(
        &mut self,
        row: &StoredRow<'_>,
        converts: bool,
    ) -> Result<Vec<DataFile>, Error> {
        // Only a state table finds a row by the rank of its offset.
        if self.rows.mapper.options.is_log {
            self.files.last = None;
        } else if self.files.last >= Some((row.partition, row.offset)) {
            self.files.close_all()?;
        }
        self.rows
            .push_stored(row, converts, |row| self.files.add(row))?;
        Ok(std::mem::take(&mut self.files.complete))
    }

    /// Completes the open files. The order of the records may then begin anew.
    pub fn flush(&mut self) -> Result<Vec<DataFile>, Error> {
        let (rows, mut take) = self.split();
        rows.decide(&mut take)?;
        drop(take);
        self.files.close_all()?;
        Ok(std::mem::take(&mut self.files.complete))
    }

    /// Adds a record, in ascending order of partition and offset. Returns the files that became
    /// complete. After an error the writer must be dropped.
    pub fn push(&mut self, partition: i32, record: &RecordRef<'_>) -> Result<Vec<DataFile>, Error> {
        let (rows, take) = self.split();
        rows.push(&Input::of(partition, record), take)?;
        Ok(std::mem::take(&mut self.files.complete))
    }

    /// Returns the remaining files, and the columns that cover all files.
    pub fn finish(mut self) -> Result<(Vec<DataFile>, Columns), Error> {
        let files = self.flush()?;
        Ok((files, self.rows.finish(|_| Ok::<_, Error>(()))?))
    }
}

impl Files {
    fn close_all(&mut self) -> Result<(), Error> {
        self.last = None;
        self.close(false)?;
        self.close(true)
    }

    fn add(&mut self, row: &Row<'_>) -> Result<(), Error> {
        let position = (row.partition, row.offset);
        // A row's position in its file is derived from the rank of its offset.
        if let Some(last) = self.last.replace(position).filter(|last| *last >= position) {
            return Err(Error(format!(
                "the record at {position:?} follows the one at {last:?}"
            )));
        }
        let (place, file_bytes) = match row.is_errors {
            false => (0, self.file_bytes),
            true => (1, self.file_bytes.min(ERRORS_FILE_BYTES)),
        };
        if (self.open[place].as_ref()).is_some_and(|open| !open.file.can_hold(row)) {
            self.close(row.is_errors)?;
        }
        let open = match &mut self.open[place] {
            Some(open) => open,
            none => none.insert(Open {
                file: ParquetFile::new(row.columns, row.is_errors, &[])?
                    .with_group_bytes(file_bytes.min(ROW_GROUP_BYTES) / 2),
                offsets: Vec::new(),
                doubts: BTreeMap::new(),
            }),
        };
        let before = open.file.written_bytes();
        open.file.add(row)?;
        match open.offsets.last_mut() {
            Some((partition, offsets)) if *partition == row.partition => offsets.insert(row.offset),
            _ => (open.offsets).push((row.partition, Offsets::from_iter([row.offset]))),
        }
        for (doubt, time_ms) in row.doubts {
            let doubted = open.doubts.entry(doubt.clone()).or_default();
            doubted.time_ms = doubted.time_ms.max(*time_ms);
            doubted
                .offsets
                .entry(row.partition)
                .or_default()
                .insert(row.offset);
        }
        let after = open.file.written_bytes();
        if after > before && after >= file_bytes {
            open.file.stop_adding();
            let full = self.open[place].take();
            let earlier = std::mem::replace(&mut self.full, full);
            self.finish(earlier)?;
        } else if open.file.buffered_rows() == 0 {
            let full = self.full.take();
            self.finish(full)?;
        }
        Ok(())
    }

    fn close(&mut self, is_errors: bool) -> Result<(), Error> {
        let in_order = [self.full.take(), self.open[usize::from(is_errors)].take()];
        in_order.into_iter().try_for_each(|it| self.finish(it))
    }

    fn finish(&mut self, open: Option<Open>) -> Result<(), Error> {
        if let Some(Open {
            file,
            offsets,
            doubts,
        }) = open
        {
            let file = file.finish()?;
            self.complete.push(DataFile {
                offsets,
                doubts,
                ..file
            });
        }
        Ok(())
    }
}
