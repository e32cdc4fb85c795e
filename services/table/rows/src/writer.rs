//! Writes a table's records to data files of a given size, and those that do not fit to files of
//! errors.

use ottla_protocol::record::RecordRef;
use ottla_state::Offsets;

use crate::file::ROW_GROUP_BYTES;
use crate::{Columns, DataFile, Error, Input, Options, ParquetFile, Row, Rows, Schemas};

/// Files of errors end at this size, so that they add little to the memory that a writer needs.
const ERRORS_FILE_BYTES: usize = 4 << 20;

pub struct Writer<'a> {
    rows: Rows<'a>,
    files: Files,
}

struct Files {
    file_bytes: usize,
    /// The open file of the table, and that of its errors.
    open: [Option<Open>; 2],
    /// The partition and offset of the last row.
    last: Option<(i32, i64)>,
    complete: Vec<DataFile>,
}

struct Open {
    file: ParquetFile,
    offsets: Vec<(i32, Offsets)>,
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
                last: None,
                complete: Vec::new(),
            },
        }
    }

    /// Adds a record, in ascending order of partition and offset. Returns the files that became
    /// complete. After an error the writer must be dropped.
    pub fn push(&mut self, partition: i32, record: &RecordRef<'_>) -> Result<Vec<DataFile>, Error> {
        let files = &mut self.files;
        self.rows
            .push(&Input::of(partition, record), |row| files.add(row))?;
        Ok(std::mem::take(&mut files.complete))
    }

    /// Returns the remaining files, and the columns that cover all files.
    pub fn finish(self) -> Result<(Vec<DataFile>, Columns), Error> {
        let Writer { rows, mut files } = self;
        let columns = rows.finish(|row| files.add(row))?;
        files.close(false)?;
        files.close(true)?;
        Ok((files.complete, columns))
    }
}

impl Files {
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
                    .with_group_bytes(file_bytes.min(ROW_GROUP_BYTES)),
                offsets: Vec::new(),
            }),
        };
        let before = open.file.written_bytes();
        open.file.add(row)?;
        match open.offsets.last_mut() {
            Some((partition, offsets)) if *partition == row.partition => offsets.insert(row.offset),
            _ => (open.offsets).push((row.partition, Offsets::from_iter([row.offset]))),
        }
        let after = open.file.written_bytes();
        if after > before && after >= file_bytes {
            self.close(row.is_errors)?;
        }
        Ok(())
    }

    fn close(&mut self, is_errors: bool) -> Result<(), Error> {
        if let Some(Open { file, offsets }) = self.open[usize::from(is_errors)].take() {
            let file = file.finish()?;
            self.complete.push(DataFile { offsets, ..file });
        }
        Ok(())
    }
}
