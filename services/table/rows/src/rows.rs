//! Turns a sequence of records into rows. A new table first looks at several records to decide
//! whether its values have schemas, so that one stray record does not decide that. If its first
//! commits are small, each of them decides anew from all records so far.

use ottla_protocol::record::Record;
use ottla_schema::typed::{Cell, Values};

use crate::columns::Tally;
use crate::decode::{Decoded, Input};
use crate::mapper::{Mapped, Mapper};
use crate::plan::Plan;
use crate::{Columns, Doubt, Error, Options, Schemas, StoredRow};

const SAMPLE_RECORDS: usize = 100;
const SAMPLE_BYTES: usize = 8 << 20;
/// The most that a row may take in the buffers, besides twice the size of its record. Every item of
/// a list takes a place in every column of that list.
const MAX_ROW_BYTES: usize = 64 << 20;

/// One row of a table or of its table of errors.
pub struct Row<'r> {
    pub is_errors: bool,
    /// The key is undecoded, because its schema is not known.
    pub(crate) is_degraded: bool,
    pub(crate) doubts: &'r [(Doubt, i64)],
    pub(crate) partition: i32,
    pub(crate) offset: i64,
    pub(crate) columns: &'r Columns,
    pub(crate) plan: &'r Plan,
    pub(crate) values: &'r Values,
    pub(crate) cells: &'r [Cell],
}

impl Row<'_> {
    /// Returns whether the row's table has not changed since it had these columns.
    pub fn has_columns(&self, columns: &Columns) -> bool {
        self.columns.version == columns.version
    }

    /// Returns the value of a top-level column, from the index of its member.
    #[inline]
    pub(crate) fn cell(&self, member: Option<usize>) -> Cell {
        member.map_or(Cell::Null, |index| self.cells[index])
    }
}

pub struct Rows<'a> {
    pub(crate) mapper: Mapper<'a>,
    /// The records that wait for the decision, with their partitions.
    sample: Vec<(i32, Record)>,
    sample_bytes: usize,
}

impl<'a> Rows<'a> {
    pub fn new(columns: Columns, options: Options, schemas: &'a mut dyn Schemas) -> Rows<'a> {
        Rows {
            mapper: Mapper::new(columns, options, schemas),
            sample: Vec::new(),
            sample_bytes: 0,
        }
    }

    /// Passes rows to `take` in the order of their records. A row may follow in a later call.
    pub fn push<E: From<Error>>(
        &mut self,
        input: &Input<'_>,
        mut take: impl FnMut(&Row<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        if self.mapper.columns.tally.is_none() {
            return self.map(input, &mut take);
        }
        self.sample.push((input.partition, input.to_record()));
        self.sample_bytes += input.size_bytes() + size_of_val(&*input.headers);
        if self.is_sample_full() {
            self.decide(&mut take)?;
        }
        Ok(())
    }

    /// Passes a row of the table's files to `take`. With `converts`, a row that has its record
    /// undecoded is converted again, but it never becomes an error.
    pub(crate) fn push_stored(
        &mut self,
        stored: &StoredRow<'_>,
        converts: bool,
        mut take: impl FnMut(&Row<'_>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let reason = stored.reason();
        if let Some(record) = (converts || reason.is_some())
            .then(|| stored.record())
            .flatten()
        {
            let input = Input::of_owned(stored.partition, &record);
            let mut has_row = false;
            if converts {
                self.mapper.decode_value(&input)?;
            }
            if converts && !self.mapper.decoder.may_be_misread() {
                self.map(&input, &mut |row: &Row<'_>| {
                    has_row = !row.is_errors;
                    if has_row { take(row) } else { Ok(()) }
                })?;
            }
            if has_row {
                return Ok(());
            } else if reason.is_some() {
                return take(&self.mapper.error_row(&input, reason.as_deref()));
            }
        }
        let plan = self.mapper.map_stored(stored)?;
        take(&self.mapper.row_at(stored.partition, stored.offset, &plan))
    }

    fn is_sample_full(&self) -> bool {
        self.sample.len() >= SAMPLE_RECORDS || self.sample_bytes >= SAMPLE_BYTES
    }

    /// Passes the remaining rows to `take`, and returns the columns of all rows.
    pub fn finish<E: From<Error>>(
        mut self,
        mut take: impl FnMut(&Row<'_>) -> Result<(), E>,
    ) -> Result<Columns, E> {
        self.decide(&mut take)?;
        self.mapper.complete_columns();
        Ok(self.mapper.columns)
    }

    /// Passes the rows of the records that wait for the decision to `take`.
    pub(crate) fn decide<E: From<Error>>(
        &mut self,
        take: &mut impl FnMut(&Row<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let Some(Tally {
            mut typed,
            mut plain,
        }) = self.mapper.columns.tally
        else {
            return Ok(());
        };
        let needed = if self.is_sample_full() {
            1
        } else {
            SAMPLE_RECORDS
        };
        let sample = std::mem::take(&mut self.sample);
        self.sample_bytes = 0;
        let inputs = sample.iter();
        let inputs = inputs.map(|(partition, record)| Input::of_owned(*partition, record));
        for input in inputs.clone() {
            match (self.mapper.decode_value(&input)?, input.value) {
                (Decoded::Typed(..), _) => typed += 1,
                (Decoded::Plain, Some(_)) => plain += 1,
                // A plain long usually looks like an unknown id.
                (Decoded::Failed { .. }, Some(it)) if it.len() == size_of::<i64>() => plain += 1,
                _ => {}
            }
        }
        self.mapper.columns.has_plain_values = plain > typed;
        self.mapper.columns.tally = (typed + plain < needed).then_some(Tally { typed, plain });
        for input in inputs {
            self.map(&input, take)?;
        }
        Ok(())
    }

    fn map<E: From<Error>>(
        &mut self,
        input: &Input<'_>,
        take: &mut impl FnMut(&Row<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let reason = match self.mapper.map(input, &[])? {
            Mapped::NoRow => return Ok(()),
            Mapped::Misfit(reason) => reason,
            Mapped::Row(plan) => {
                let row = self.mapper.row(input, &plan);
                if plan.max_bytes(row.values) <= MAX_ROW_BYTES + 2 * input.size_bytes() {
                    return take(&row);
                }
                format!("the row would take more than {MAX_ROW_BYTES} bytes")
            }
        };
        take(&self.mapper.error_row(input, Some(&reason)))
    }
}
