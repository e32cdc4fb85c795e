//! The data files of the parent snapshot, from which a commit takes what the log no longer has.

use ottla_client::error::{Error, Outcome};
use ottla_rows::{self as rows, Columns, StoredRow};
use ottla_state::Offsets;

use crate::doubts::Doubts;
use crate::files::{Data, each_record};
use crate::records::{self, Records};
use crate::store::{Part, TableStore, relative};
use crate::table::Table;

pub(super) struct Earlier {
    pub(super) columns: Columns,
    pub(super) doubts: Doubts,
    /// The records that a state table had.
    pub(super) values: Records,
    /// Those of them whose placeholders may stand for a value in one of the `unread` records.
    pub(super) premature: Records,
    pub(super) unread: Records,
    /// The files of a log table have their records only after [`Earlier::live`].
    files: Vec<(Part, Data)>,
}

enum Failure {
    File(rows::Error),
    Visitor(Error),
}

impl From<rows::Error> for Failure {
    fn from(error: rows::Error) -> Failure {
        Failure::File(error)
    }
}

impl Earlier {
    pub(super) fn of(table: &Table, columns: Columns) -> Earlier {
        let both = [&table.rows, &table.errors].into_iter();
        let files = both.flat_map(|files| files.data.values().map(|it| (files.part, it.clone())));
        Earlier {
            columns,
            doubts: table.properties.upkeep.doubts.clone(),
            values: table.values.clone(),
            premature: Records::new(),
            unread: Records::new(),
            files: files.collect(),
        }
    }

    /// Returns those records of a state table that are not among its errors.
    pub(super) fn without_errors(&self, values: &[Offsets]) -> Records {
        let mut errors = Records::new();
        for (_, data) in self.files.iter().filter(|it| it.0 == Part::Errors) {
            for (partition, offsets) in data.records.iter() {
                *records::of_partition(&mut errors, *partition) |= offsets;
            }
        }
        records::without(values, &errors)
    }

    /// Returns the records that have rows in some files of a log table.
    pub(super) fn live(
        &mut self,
        store: &TableStore,
        is_chosen: impl Fn(Part, &Data) -> bool,
    ) -> Outcome<Records> {
        let mut all = Records::new();
        for (part, data) in self.files.iter_mut().filter(|it| is_chosen(it.0, &it.1)) {
            let mut live = std::collections::BTreeMap::<i32, Offsets>::new();
            let mut position = 0;
            each_record(store, *part, &data.entry, |partition, offset| {
                if !data.deleted.contains(position) {
                    live.entry(partition).or_default().insert(offset);
                }
                position += 1;
            })?;
            if live.keys().any(|it| !(0..1 << 20).contains(it)) {
                let path = relative(&data.entry.location);
                return Err(store.damaged(*part, path, "a row has an invalid partition"));
            }
            data.records = live
                .into_iter()
                .map(|it| (it.0, it.1.compressed()))
                .collect();
            for (partition, offsets) in data.records.iter() {
                *records::of_partition(&mut all, *partition) |= offsets;
            }
        }
        Ok(all)
    }

    /// Visits the rows of these records. `of_errors` are the columns of the errors.
    pub(super) fn read<'c>(
        &'c self,
        store: &TableStore,
        wanted: &[Offsets],
        of_errors: &'c Columns,
        mut visit: impl FnMut(StoredRow<'c>) -> Outcome,
    ) -> Outcome {
        let has_some = |(partition, offsets): &(i32, Offsets)| {
            wanted
                .get(*partition as usize)
                .is_some_and(|it| !(it & offsets).is_empty())
        };
        for (part, data) in self
            .files
            .iter()
            .filter(|it| it.1.records.iter().any(has_some))
        {
            let path = relative(&data.entry.location);
            let file = store.read(*part, path)?;
            store.check_data(*part, path, &file)?;
            let columns = if *part == Part::Rows {
                &self.columns
            } else {
                of_errors
            };
            let is_wanted = |position, partition, offset| {
                !data.deleted.contains(position) && records::has(wanted, partition, offset)
            };
            match rows::read_rows(file, columns, is_wanted, |row| {
                visit(row).map_err(Failure::Visitor)
            }) {
                Ok(()) => {}
                Err(Failure::File(error)) => return Err(store.damaged(*part, path, error)),
                Err(Failure::Visitor(error)) => return Err(error),
            }
        }
        Ok(())
    }
}
