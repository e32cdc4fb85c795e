//! Compares the rows in a file with their records, by a hash that is computed from both sides.
//!
//! The hash of a row is the sum of the hashes of its facts. A fact is that a struct, a list, an
//! item or a value is present, with its field id and its indexes in the lists around it. Nulls are
//! no facts, so columns that were added later change no hash.

use bytes::Bytes;
use ottla_protocol::record::RecordRef;
use ottla_protocol::schema_id::Part;
use ottla_schema::typed::{Cell, Values};
use parquet::basic::{Repetition, Type as Physical};
use parquet::data_type::{AsBytes, DataType};
use parquet::file::metadata::RowGroupMetaData;
use parquet::schema::types::{ColumnDescriptor, Type};
use twox_hash::XxHash3_128;

use crate::columns::names;
use crate::decode::Input;
use crate::file::ERRORS_ROOT;
use crate::mapper::{Mapped, Mapper};
use crate::plan::{Node, Step};
use crate::read::{Stored, damaged, with_data_type};
use crate::stats::{is_decimal, signed};
use crate::{Cause, Columns, Error, Options, Row, Schemas};

/// The content of a fact. Numbers are widened, so that a promotion changes no hash.
enum Fact<'a> {
    Present,
    Integer(i128),
    Real(f64),
    Bytes(&'a [u8]),
}

/// The items of a list or a map have the negated id of that column.
fn hash(id: i32, indexes: &[u32], fact: Fact<'_>) -> u128 {
    let start = u64::from(id as u32);
    let seed = indexes.iter().fold(start, |seed, index| {
        (seed.rotate_left(32) ^ u64::from(*index)).wrapping_mul(0x9e37_79b9_7f4a_7c15)
    });
    let content = match fact {
        Fact::Present => 0,
        Fact::Integer(number) => number as u128,
        Fact::Real(number) if number.is_nan() => u128::MAX,
        Fact::Real(number) => number.to_bits().into(),
        Fact::Bytes(bytes) => XxHash3_128::oneshot(bytes),
    };
    let mut all = [0; 24];
    all[..8].copy_from_slice(&seed.to_le_bytes());
    all[8..].copy_from_slice(&content.to_le_bytes());
    XxHash3_128::oneshot(&all)
}

/// A group of the Parquet schema.
#[derive(Clone, Copy)]
struct Group {
    id: i32,
    defined: i16,
    repeated: i16,
}

/// Lists for each leaf the groups of which it is the first leaf, and which it therefore reports.
fn note_groups(of: &Type, parent: Group, open: &mut Vec<Group>, leaves: &mut Vec<Vec<Group>>) {
    for field in of.get_fields() {
        if field.is_primitive() {
            leaves.push(std::mem::take(open));
            continue;
        }
        let info = field.get_basic_info();
        let has = |repetition| info.has_repetition() && info.repetition() == repetition;
        let group = Group {
            id: if info.has_id() {
                info.id()
            } else {
                parent.id.wrapping_neg()
            },
            defined: parent.defined + i16::from(!has(Repetition::REQUIRED)),
            repeated: parent.repeated + i16::from(has(Repetition::REPEATED)),
        };
        open.push(group);
        note_groups(field, group, open, leaves);
        open.clear();
    }
}

/// Visits the partition, the offset and the hash of each row. The reason of an error is left out,
/// because it depends on when the row was written.
pub fn row_hashes(file: Bytes, mut visit: impl FnMut(i32, i64, u128)) -> Result<(), Error> {
    let file = Stored::of(file)?;
    let schema = file.schema();
    let root = Group {
        id: 0,
        defined: 0,
        repeated: 0,
    };
    let mut leaves = Vec::new();
    note_groups(schema.root_schema(), root, &mut Vec::new(), &mut leaves);
    for rows in file.metadata.row_groups() {
        let positions = file.positions(rows)?;
        let mut sums = vec![0; positions.len()];
        for (index, (column, groups)) in schema.columns().iter().zip(&leaves).enumerate() {
            if schema.name() != ERRORS_ROOT || column.name() != names::REASON {
                with_data_type!(column, add_column(&file, rows, index, groups, &mut sums))?;
            }
        }
        for ((partition, offset), sum) in positions.zip(sums) {
            visit(partition, offset, sum);
        }
    }
    Ok(())
}

fn add_column<T: DataType>(
    file: &Stored,
    rows: &RowGroupMetaData,
    index: usize,
    groups: &[Group],
    sums: &mut [u128],
) -> Result<(), Error> {
    let column = file.schema().column(index);
    let id = column.get_basic_info().id();
    let wrong = || damaged("the levels of a column are inconsistent");
    let mut indexes = vec![0; column.max_rep_level() as usize];
    let mut row = 0_usize;
    file.read::<T>(rows, index, &mut |batch| {
        let mut values = batch.values.iter();
        for at in 0..batch.definitions.len().max(batch.values.len()) {
            let defined = batch.definitions.get(at).copied().unwrap_or(0);
            let repeated = batch.repetitions.get(at).copied().unwrap_or(0);
            let (outer, inner) =
                (indexes.split_at_mut_checked(repeated as usize)).ok_or_else(wrong)?;
            inner.fill(0);
            match outer.last_mut() {
                Some(index) => *index += 1,
                None => row += 1,
            }
            let sum = sums.get_mut(row.wrapping_sub(1)).ok_or_else(wrong)?;
            for group in groups {
                if defined >= group.defined && repeated <= group.repeated {
                    let indexes = indexes.get(..group.repeated as usize).ok_or_else(wrong)?;
                    *sum = sum.wrapping_add(hash(group.id, indexes, Fact::Present));
                }
            }
            if defined == column.max_def_level() {
                let fact = stored_fact(&column, values.next().ok_or_else(wrong)?.as_bytes());
                *sum = sum.wrapping_add(hash(id, &indexes, fact));
            }
        }
        Ok(())
    })
}

fn stored_fact<'a>(column: &ColumnDescriptor, bytes: &'a [u8]) -> Fact<'a> {
    match (
        column.physical_type(),
        bytes.first_chunk(),
        bytes.first_chunk(),
    ) {
        (Physical::BOOLEAN | Physical::INT32 | Physical::INT64, ..) => {
            Fact::Integer(signed(bytes.iter().rev()))
        }
        (Physical::FLOAT, Some(four), _) => Fact::Real(f32::from_le_bytes(*four).into()),
        (Physical::DOUBLE, _, Some(eight)) => Fact::Real(f64::from_le_bytes(*eight)),
        _ if is_decimal(column) => Fact::Integer(signed(bytes.iter())),
        _ => Fact::Bytes(bytes),
    }
}

fn of_row(row: &Row<'_>) -> u128 {
    let columns = row.plan.root.iter();
    let sums =
        columns.map(|(member, node)| of_cell(node, row.cell(*member), row.values, &mut Vec::new()));
    sums.fold(0, u128::wrapping_add)
}

fn of_cell(node: &Node, cell: Cell, values: &Values, indexes: &mut Vec<u32>) -> u128 {
    let fact = match cell {
        Cell::Null => return 0,
        Cell::False => Fact::Integer(0),
        Cell::True => Fact::Integer(1),
        Cell::Integer(number) => Fact::Integer(number.into()),
        Cell::Decimal(at) => Fact::Integer(values.decimal(at)),
        Cell::Real(bits) => Fact::Real(f64::from_bits(bits)),
        Cell::Bytes(..) => Fact::Bytes(values.bytes(cell)),
        Cell::Struct(_) | Cell::Items(..) => Fact::Present,
    };
    let mut sum = hash(node.id, indexes, fact);
    match &node.step {
        Step::Leaf => {}
        Step::Struct(children) => {
            for (member, child) in children {
                let cell = member.map_or(Cell::Null, |index| values.member(cell, index));
                sum = sum.wrapping_add(of_cell(child, cell, values, indexes));
            }
        }
        Step::Items(_, parts) => {
            for (index, first) in (0..).zip(values.items(cell)) {
                indexes.push(index);
                sum = sum.wrapping_add(hash(-node.id, indexes, Fact::Present));
                for (slot, part) in (first..).zip(parts) {
                    sum = sum.wrapping_add(of_cell(part, values.get(slot), values, indexes));
                }
                indexes.pop();
            }
        }
    }
    sum
}

/// Checks rows against records, in any order.
pub struct Checker<'a>(Mapper<'a>);

impl<'a> Checker<'a> {
    /// `columns` are those of the table at or after the time when the rows were written.
    pub fn new(mut columns: Columns, options: Options, schemas: &'a mut dyn Schemas) -> Self {
        // A table of typed values may have taken others in its first commits.
        columns.has_plain_values = true;
        let mut mapper = Mapper::new(columns, options, schemas);
        // An attempt with an undecoded key would look like a migration.
        mapper.versions.is_closed = true;
        Checker(mapper)
    }

    /// Returns whether the row with this hash from [`row_hashes`] is a faithful row of the record,
    /// or `None` if that cannot be told, because a schema of the record is no longer known, or
    /// because the row has values of earlier records.
    pub fn matches(
        &mut self,
        partition: i32,
        record: &RecordRef<'_>,
        hash: u128,
        is_errors: bool,
    ) -> Result<Option<bool>, Error> {
        let input = Input::of(partition, record);
        if is_errors {
            return Ok(Some(of_row(&self.0.error_row(&input, None)) == hash));
        }
        let mut has_placeholder = false;
        // A schema that is known now may have been unknown when the row was written.
        for as_plain in [
            &[][..],
            &[Part::Key],
            &[Part::Value],
            &[Part::Key, Part::Value],
        ] {
            if let Mapped::Row(plan) = self.0.map(&input, as_plain)?
                && of_row(&self.0.row(&input, &plan)) == hash
            {
                return Ok(Some(true));
            }
            has_placeholder |= self
                .0
                .doubts
                .iter()
                .any(|it| it.0.cause == Cause::Unavailable);
        }
        let lacks_schema =
            self.0.lacks_schema(Part::Key, &input)? || self.0.lacks_schema(Part::Value, &input)?;
        Ok((!lacks_schema && !has_placeholder).then_some(false))
    }

    /// Returns whether the record deletes its key, and so has no row in a state table, or `None`
    /// if that depends on an unknown schema.
    pub fn has_no_row(&mut self, record: &RecordRef<'_>) -> Result<Option<bool>, Error> {
        self.0.has_no_row(&Input::of(0, record))
    }
}
