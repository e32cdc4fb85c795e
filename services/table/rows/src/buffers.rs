//! The values and levels of one row group, in a buffer for each Parquet column.

use bytes::Bytes;
use ottla_schema::typed::{Cell, Values};
use parquet::basic::Type;
use parquet::column::writer::ColumnWriter;
use parquet::data_type::{ByteArray, FixedLenByteArray};
use parquet::file::writer::SerializedRowGroupWriter;
use parquet::schema::types::{ColumnDescPtr, SchemaDescriptor};

use crate::plan::{Node, Step};
use crate::{Error, Row};

pub(crate) struct Buffers(Vec<Buffer>);

struct Buffer {
    definitions: Vec<i16>,
    repetitions: Vec<i16>,
    is_optional: bool,
    is_repeated: bool,
    data: Data,
}

enum Data {
    Boolean(Vec<bool>),
    Int(Vec<i32>),
    Long(Vec<i64>),
    Float(Vec<f32>),
    Double(Vec<f64>),
    /// The bytes of all values, and the end of each.
    Bytes(Vec<u8>, Vec<u32>),
    /// The bytes of all values, and the size of each.
    Fixed(Vec<u8>, usize),
}

impl Buffers {
    pub(crate) fn new(schema: &SchemaDescriptor) -> Buffers {
        Buffers(schema.columns().iter().map(Buffer::new).collect())
    }

    pub(crate) fn add(&mut self, row: &Row<'_>) {
        for (member, node) in &row.plan.root {
            self.put(node, row.cell(*member), 0, row.values);
        }
    }

    fn put(&mut self, node: &Node, cell: Cell, repetition: i16, values: &Values) {
        match (&node.step, cell) {
            (_, Cell::Null) => self.put_levels(node, node.defined - 1, repetition),
            (Step::Leaf, _) => {
                let buffer = &mut self.0[node.leaves.start];
                buffer.put_levels(node.defined, repetition);
                buffer.data.put(cell, values);
            }
            (Step::Struct(children), _) => {
                for (member, child) in children {
                    let cell = member.map_or(Cell::Null, |index| values.member(cell, index));
                    self.put(child, cell, repetition, values);
                }
            }
            (Step::Items(..), Cell::NO_ITEMS) => self.put_levels(node, node.defined, repetition),
            (Step::Items(repeated, parts), _) => {
                let mut repetition = repetition;
                for first in values.items(cell) {
                    for (slot, part) in (first..).zip(parts) {
                        self.put(part, values.get(slot), repetition, values);
                    }
                    repetition = *repeated;
                }
            }
        }
    }

    #[inline]
    fn put_levels(&mut self, node: &Node, definition: i16, repetition: i16) {
        for buffer in &mut self.0[node.leaves.clone()] {
            buffer.put_levels(definition, repetition);
        }
    }

    pub(crate) fn size_bytes(&self) -> usize {
        let size = |buffer: &Buffer| {
            let levels = size_of_val(&*buffer.definitions) + size_of_val(&*buffer.repetitions);
            levels + buffer.data.size_bytes()
        };
        self.0.iter().map(size).sum()
    }

    /// Writes all columns, and frees each buffer as soon as it is written.
    pub(crate) fn write(
        self,
        group: &mut SerializedRowGroupWriter<'_, Vec<u8>>,
    ) -> Result<(), Error> {
        for buffer in self.0 {
            let mut column = group.next_column()?.ok_or_else(mismatch)?;
            buffer.write(column.untyped())?;
            column.close()?;
        }
        Ok(())
    }
}

pub(crate) fn mismatch() -> Error {
    Error("the columns do not match the Parquet schema".to_owned())
}

impl Buffer {
    fn new(column: &ColumnDescPtr) -> Buffer {
        Buffer {
            definitions: Vec::new(),
            repetitions: Vec::new(),
            is_optional: column.max_def_level() > 0,
            is_repeated: column.max_rep_level() > 0,
            data: match column.physical_type() {
                Type::BOOLEAN => Data::Boolean(Vec::new()),
                Type::INT32 => Data::Int(Vec::new()),
                Type::INT64 => Data::Long(Vec::new()),
                Type::FLOAT => Data::Float(Vec::new()),
                Type::DOUBLE => Data::Double(Vec::new()),
                Type::FIXED_LEN_BYTE_ARRAY => {
                    Data::Fixed(Vec::new(), column.type_length() as usize)
                }
                Type::BYTE_ARRAY | Type::INT96 => Data::Bytes(Vec::new(), Vec::new()),
            },
        }
    }

    #[inline]
    fn put_levels(&mut self, definition: i16, repetition: i16) {
        if self.is_optional {
            self.definitions.push(definition);
        }
        if self.is_repeated {
            self.repetitions.push(repetition);
        }
    }

    fn write(self, writer: &mut ColumnWriter<'_>) -> Result<(), Error> {
        let definitions = self.is_optional.then_some(&*self.definitions);
        let repetitions = self.is_repeated.then_some(&*self.repetitions);
        macro_rules! write_all {
            ($writer:expr, $values:expr) => {
                $writer.write_batch(&$values, definitions, repetitions)?
            };
        }
        match (writer, self.data) {
            (ColumnWriter::BoolColumnWriter(to), Data::Boolean(all)) => write_all!(to, all),
            (ColumnWriter::Int32ColumnWriter(to), Data::Int(all)) => write_all!(to, all),
            (ColumnWriter::Int64ColumnWriter(to), Data::Long(all)) => write_all!(to, all),
            (ColumnWriter::FloatColumnWriter(to), Data::Float(all)) => write_all!(to, all),
            (ColumnWriter::DoubleColumnWriter(to), Data::Double(all)) => write_all!(to, all),
            (ColumnWriter::ByteArrayColumnWriter(to), Data::Bytes(bytes, ends)) => {
                let bytes = Bytes::from(bytes);
                let mut start = 0;
                let value = |end: u32| {
                    let range = std::mem::replace(&mut start, end as usize)..end as usize;
                    ByteArray::from(bytes.slice(range))
                };
                write_all!(to, Vec::from_iter(ends.into_iter().map(value)))
            }
            (ColumnWriter::FixedLenByteArrayColumnWriter(to), Data::Fixed(bytes, size)) => {
                let bytes = Bytes::from(bytes);
                let value = |one| FixedLenByteArray::from(ByteArray::from(bytes.slice_ref(one)));
                write_all!(to, Vec::from_iter(bytes.chunks(size).map(value)))
            }
            _ => return Err(mismatch()),
        };
        Ok(())
    }
}

impl Data {
    /// Appends a value. The column's type was chosen to hold every value of the cell's shape.
    #[inline]
    fn put(&mut self, cell: Cell, values: &Values) {
        match (self, cell) {
            (Data::Boolean(all), Cell::Boolean(value)) => all.push(value),
            (Data::Int(all), Cell::Integer(value)) => all.push(value as i32),
            (Data::Int(all), Cell::Decimal(at)) => all.push(values.decimal(at) as i32),
            (Data::Long(all), Cell::Integer(value)) => all.push(value),
            (Data::Long(all), Cell::Decimal(at)) => all.push(values.decimal(at) as i64),
            (Data::Float(all), Cell::Real(value)) => all.push(value as f32),
            (Data::Double(all), Cell::Real(value)) => all.push(value),
            (Data::Bytes(bytes, ends), Cell::Bytes(..)) => {
                bytes.extend_from_slice(values.bytes(cell));
                ends.push(bytes.len() as u32);
            }
            (Data::Fixed(bytes, size), Cell::Decimal(at)) => {
                bytes.extend_from_slice(&values.decimal(at).to_be_bytes()[16 - *size..]);
            }
            (Data::Fixed(bytes, _), Cell::Bytes(..)) => bytes.extend_from_slice(values.bytes(cell)),
            _ => unreachable!("{cell:?} does not have its column's type"),
        }
    }

    /// Counts a part of the handle that each binary value needs while its column is written.
    fn size_bytes(&self) -> usize {
        match self {
            Data::Boolean(all) => all.len(),
            Data::Int(all) => size_of_val(&**all),
            Data::Long(all) => size_of_val(&**all),
            Data::Float(all) => size_of_val(&**all),
            Data::Double(all) => size_of_val(&**all),
            Data::Bytes(bytes, ends) => bytes.len() + ends.len() * 12,
            Data::Fixed(bytes, size) => bytes.len() + bytes.len() / size * 8,
        }
    }
}
