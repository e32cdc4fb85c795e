//! The values and levels of one row group, in a buffer for each Parquet column.

use bytes::Bytes;
use ottla_schema::typed::{Cell, Values};
use parquet::basic::Type;
use parquet::column::writer::{ColumnWriter, ColumnWriterImpl};
use parquet::data_type::{ByteArray, DataType, FixedLenByteArray};
use parquet::file::writer::{SerializedColumnWriter, SerializedRowGroupWriter};
use parquet::schema::types::{ColumnDescPtr, SchemaDescriptor};

use crate::plan::{Child, Node, Step};
use crate::{Error, Row};

/// Parquet needs a handle for each binary value. So many of them stay in the processor's cache.
const BATCH_VALUES: usize = 1_024;

#[derive(Default)]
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

    /// Leaves are added without a call, which would cost as much as adding them.
    #[inline(always)]
    fn put(&mut self, node: &Node, cell: Cell, repetition: i16, values: &Values) {
        match (&node.step, cell) {
            (_, Cell::Null) => self.put_levels(node, node.defined - 1, repetition),
            (Step::Leaf, _) => {
                let buffer = &mut self.0[node.leaves.start];
                buffer.put_levels(node.defined, repetition);
                buffer.data.put(cell, values);
            }
            (Step::Struct(children), _) => self.put_struct(children, cell, repetition, values),
            (Step::Items(..), Cell::NO_ITEMS) => self.put_levels(node, node.defined, repetition),
            (Step::Items(repeated, parts), _) => {
                self.put_items(parts, cell, [repetition, *repeated], values);
            }
        }
    }

    #[inline(never)]
    fn put_struct(&mut self, children: &[Child], cell: Cell, repetition: i16, values: &Values) {
        for (member, child) in children {
            let cell = member.map_or(Cell::Null, |index| values.member(cell, index));
            self.put(child, cell, repetition, values);
        }
    }

    /// `repetitions` are the levels of the first item and of the others.
    #[inline(never)]
    fn put_items(&mut self, parts: &[Node], cell: Cell, repetitions: [i16; 2], values: &Values) {
        let [mut repetition, later] = repetitions;
        for first in values.items(cell) {
            for (slot, part) in (first..).zip(parts) {
                self.put(part, values.get(slot), repetition, values);
            }
            repetition = later;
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

    /// Writes all columns, and empties the buffers. They keep their memory for the next rows.
    pub(crate) fn write(
        &mut self,
        group: &mut SerializedRowGroupWriter<'_, Vec<u8>>,
    ) -> Result<(), Error> {
        for buffer in &mut self.0 {
            buffer.write(group.next_column()?.ok_or_else(mismatch)?)?;
            buffer.clear();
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

    fn write(&mut self, mut column: SerializedColumnWriter<'_>) -> Result<(), Error> {
        let shared = Bytes::from(self.data.bytes().map(std::mem::take).unwrap_or_default());
        let definitions = self.is_optional.then_some(&*self.definitions);
        let repetitions = self.is_repeated.then_some(&*self.repetitions);
        macro_rules! write_all {
            ($writer:expr, $values:expr) => {
                _ = $writer.write_batch($values, definitions, repetitions)?
            };
        }
        match (column.untyped(), &self.data) {
            (ColumnWriter::BoolColumnWriter(to), Data::Boolean(all)) => write_all!(to, all),
            (ColumnWriter::Int32ColumnWriter(to), Data::Int(all)) => write_all!(to, all),
            (ColumnWriter::Int64ColumnWriter(to), Data::Long(all)) => write_all!(to, all),
            (ColumnWriter::FloatColumnWriter(to), Data::Float(all)) => write_all!(to, all),
            (ColumnWriter::DoubleColumnWriter(to), Data::Double(all)) => write_all!(to, all),
            (ColumnWriter::ByteArrayColumnWriter(to), Data::Bytes(_, ends)) => {
                let mut start = 0;
                let value = |end: &u32| {
                    let range = std::mem::replace(&mut start, *end as usize)..*end as usize;
                    ByteArray::from(shared.slice(range))
                };
                self.write_in_batches(to, ends.iter().map(value))?;
            }
            (ColumnWriter::FixedLenByteArrayColumnWriter(to), Data::Fixed(_, size)) => {
                let value = |one| FixedLenByteArray::from(ByteArray::from(shared.slice_ref(one)));
                self.write_in_batches(to, shared.chunks(*size).map(value))?;
            }
            _ => return Err(mismatch()),
        }
        column.close()?;
        // The column's writer has now dropped its handles.
        if let (Some(bytes), Ok(unshared)) = (self.data.bytes(), shared.try_into_mut()) {
            *bytes = unshared.into();
        }
        Ok(())
    }

    /// Writes a binary column, which always has definition levels. A batch ends with a row.
    fn write_in_batches<T: DataType>(
        &self,
        to: &mut ColumnWriterImpl<'_, T>,
        mut values: impl Iterator<Item = T::T>,
    ) -> Result<(), Error> {
        let defined = to.get_descriptor().max_def_level();
        let mut batch = Vec::new();
        let mut start = 0;
        while start < self.definitions.len() {
            let mut end = self.definitions.len().min(start + BATCH_VALUES);
            let later = self.repetitions.iter().skip(end);
            end += later.take_while(|level| **level > 0).count();
            let definitions = &self.definitions[start..end];
            let count = definitions.iter().filter(|it| **it == defined).count();
            batch.clear();
            batch.extend(values.by_ref().take(count));
            to.write_batch(&batch, Some(definitions), self.repetitions.get(start..end))?;
            start = end;
        }
        Ok(())
    }

    fn clear(&mut self) {
        clear(&mut self.definitions);
        clear(&mut self.repetitions);
        match &mut self.data {
            Data::Boolean(all) => clear(all),
            Data::Int(all) => clear(all),
            Data::Long(all) => clear(all),
            Data::Float(all) => clear(all),
            Data::Double(all) => clear(all),
            Data::Bytes(bytes, ends) => {
                clear(bytes);
                clear(ends);
            }
            Data::Fixed(bytes, _) => clear(bytes),
        }
    }
}

/// Keeps only about the memory that was used, because the next rows may fill other columns.
fn clear<T>(all: &mut Vec<T>) {
    all.shrink_to(all.len() + all.len() / 8);
    all.clear();
}

impl Data {
    /// Appends a value. The column's type was chosen to hold every value of the cell's shape.
    #[inline(always)]
    fn put(&mut self, cell: Cell, values: &Values) {
        match (self, cell) {
            (Data::Boolean(all), Cell::False | Cell::True) => all.push(cell == Cell::True),
            (Data::Int(all), Cell::Integer(value)) => all.push(value as i32),
            (Data::Int(all), Cell::Decimal(at)) => all.push(values.decimal(at) as i32),
            (Data::Long(all), Cell::Integer(value)) => all.push(value),
            (Data::Long(all), Cell::Decimal(at)) => all.push(values.decimal(at) as i64),
            (Data::Float(all), Cell::Real(bits)) => all.push(f64::from_bits(bits) as f32),
            (Data::Double(all), Cell::Real(bits)) => all.push(f64::from_bits(bits)),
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

    fn bytes(&mut self) -> Option<&mut Vec<u8>> {
        match self {
            Data::Bytes(bytes, _) | Data::Fixed(bytes, _) => Some(bytes),
            _ => None,
        }
    }

    fn size_bytes(&self) -> usize {
        match self {
            Data::Boolean(all) => all.len(),
            Data::Int(all) => size_of_val(&**all),
            Data::Long(all) => size_of_val(&**all),
            Data::Float(all) => size_of_val(&**all),
            Data::Double(all) => size_of_val(&**all),
            Data::Bytes(bytes, ends) => bytes.len() + size_of_val(&**ends),
            Data::Fixed(bytes, _) => bytes.len(),
        }
    }
}
