//! Writes rows with the same columns to one Parquet file, in the types that Iceberg specifies.

use std::sync::Arc;

use ottla_schema::typed::Primitive;
use parquet::basic::{Compression, LogicalType, Repetition, TimeUnit, Type as Physical};
use parquet::file::metadata::KeyValue;
use parquet::file::properties::{EnabledStatistics, WriterProperties, WriterPropertiesBuilder};
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::types::{SchemaDescriptor, Type, TypePtr};

use crate::buffers::{Buffers, mismatch};
use crate::columns::{Column, Fields, Kind, names};
use crate::encoder::{Encoder, Output, encode};
use crate::{Columns, DataFile, Error, Row, stats};

pub(crate) const ROW_GROUP_BYTES: usize = 32 << 20;
/// The name of the Parquet schema in a file of errors.
pub(crate) const ERRORS_ROOT: &str = "errors";

pub struct ParquetFile {
    encoder: Encoder,
    /// A table's file is encoded in the background, and stays in memory.
    is_of_table: bool,
    /// The sizes of the file before the last two row groups.
    encoded_bytes: [usize; 2],
    version: u32,
    buffers: Buffers,
    buffered_rows: usize,
    /// At least the size of the buffers.
    estimated_bytes: usize,
    group_bytes: usize,
}

impl ParquetFile {
    /// `metadata` has the names and values for the file's key-value metadata.
    pub fn new(
        columns: &Columns,
        is_errors: bool,
        metadata: &[(&str, String)],
    ) -> Result<ParquetFile, Error> {
        let root = Type::group_type_builder(if is_errors { ERRORS_ROOT } else { "table" });
        let root = root.with_fields(parquet_fields(&columns.root)?).build()?;
        let mut writer = begin(root.into())?;
        for (name, value) in metadata {
            writer.append_key_value_metadata(KeyValue::new((*name).to_owned(), value.clone()));
        }
        Ok(ParquetFile {
            buffers: Buffers::new(writer.schema_descr()),
            encoder: Encoder::Idle(Box::new(Output {
                buffers: Buffers::new(writer.schema_descr()),
                file: writer,
            })),
            is_of_table: false,
            encoded_bytes: [0; 2],
            version: columns.version,
            buffered_rows: 0,
            estimated_bytes: 0,
            group_bytes: ROW_GROUP_BYTES,
        })
    }

    pub(crate) fn with_group_bytes(self, group_bytes: usize) -> ParquetFile {
        ParquetFile {
            group_bytes,
            is_of_table: true,
            ..self
        }
    }

    pub(crate) fn can_hold(&self, row: &Row<'_>) -> bool {
        row.columns.version == self.version
    }

    /// Adds a row. Fails if its table has gained columns since this file was begun.
    pub fn add(&mut self, row: &Row<'_>) -> Result<(), Error> {
        if !self.can_hold(row) {
            return Err(mismatch());
        }
        self.buffers.add(row);
        self.buffered_rows += 1;
        self.estimated_bytes += row.plan.max_bytes(row.values);
        if self.estimated_bytes >= self.group_bytes {
            self.estimated_bytes = self.buffers.size_bytes();
            if self.estimated_bytes >= self.group_bytes / 8 * 7 {
                self.write_group()?;
            }
        }
        Ok(())
    }

    fn write_group(&mut self) -> Result<(), Error> {
        let mut output = self.encoder.take()?;
        std::mem::swap(&mut self.buffers, &mut output.buffers);
        self.encoded_bytes = [self.encoded_bytes[1], output.file.bytes_written()];
        self.encoder = match self.is_of_table {
            true => Encoder::start(output)?,
            false => {
                output = encode(output)?;
                std::mem::swap(&mut self.buffers, &mut output.buffers);
                Encoder::Idle(output)
            }
        };
        self.buffered_rows = 0;
        self.estimated_bytes = 0;
        Ok(())
    }

    /// Returns the size of the complete row groups, if the last is as large as the one before it.
    pub(crate) fn written_bytes(&self) -> usize {
        2 * self.encoded_bytes[1] - self.encoded_bytes[0]
    }

    pub(crate) fn buffered_rows(&self) -> usize {
        self.buffered_rows
    }

    /// Frees the empty buffers of a file that gets no more rows.
    pub(crate) fn stop_adding(&mut self) {
        assert_eq!(self.buffered_rows, 0);
        self.buffers = Buffers::default();
    }

    /// Takes the next bytes of the file, for a caller that does not keep it in memory.
    pub fn take_bytes(&mut self) -> Vec<u8> {
        match &mut self.encoder {
            Encoder::Idle(output) => std::mem::take(output.file.inner_mut()),
            _ => Vec::new(),
        }
    }

    /// Completes the file. The result has the bytes that were not taken.
    pub fn finish(mut self) -> Result<DataFile, Error> {
        let mut output = self.encoder.take()?;
        if self.buffered_rows > 0 {
            output.buffers = self.buffers;
            output = encode(output)?;
        }
        finish(output.file)
    }
}

pub(crate) fn properties() -> WriterPropertiesBuilder {
    // Spark's vectorized reader for Iceberg has only the plain and the dictionary encoding.
    WriterProperties::builder()
        .set_compression(Compression::SNAPPY)
        .set_statistics_enabled(EnabledStatistics::Chunk)
        .set_statistics_truncate_length(Some(stats::BOUND_BYTES))
        .set_dictionary_page_size_limit(256 << 10)
        .set_column_dictionary_enabled(names::OFFSET.into(), false)
}

/// Floats and doubles get no statistics. Parquet's bounds leave out NaN, so DuckDB would skip or
/// accept a whole row group by bounds that some of its rows are outside of.
pub(crate) fn begin(root: TypePtr) -> Result<SerializedFileWriter<Vec<u8>>, Error> {
    let mut properties = properties();
    for column in SchemaDescriptor::new(Arc::clone(&root)).columns() {
        if matches!(column.physical_type(), Physical::FLOAT | Physical::DOUBLE) {
            let path = column.path().clone();
            properties = properties.set_column_statistics_enabled(path, EnabledStatistics::None);
        }
    }
    let properties = properties.build().into();
    Ok(SerializedFileWriter::new(Vec::new(), root, properties)?)
}

pub(crate) fn finish(mut writer: SerializedFileWriter<Vec<u8>>) -> Result<DataFile, Error> {
    let metadata = writer.finish()?;
    let mut bytes = std::mem::take(writer.inner_mut());
    bytes.shrink_to_fit();
    Ok(DataFile {
        is_errors: metadata.file_metadata().schema().name() == ERRORS_ROOT,
        bytes: bytes.into(),
        rows: metadata.file_metadata().num_rows() as u64,
        offsets: Vec::new(),
        doubts: Default::default(),
        stats: stats::of_file(&metadata),
    })
}

fn parquet_fields(fields: &Fields) -> Result<Vec<TypePtr>, Error> {
    let field = |column: &Column| parquet_type(column, column.is_required());
    fields.columns.iter().map(field).collect()
}

pub(crate) fn parquet_type(column: &Column, is_required: bool) -> Result<TypePtr, Error> {
    let repetition = match is_required {
        true => Repetition::REQUIRED,
        false => Repetition::OPTIONAL,
    };
    let repeated = |name, fields| {
        let group = Type::group_type_builder(name).with_repetition(Repetition::REPEATED);
        Ok::<_, Error>(vec![Arc::new(group.with_fields(fields).build()?)])
    };
    let (logical, fields) = match &column.kind {
        Kind::Primitive(primitive) => {
            let (physical, logical, length) = stored_as(*primitive);
            let mut leaf = Type::primitive_type_builder(&column.name, physical);
            if let Primitive::Decimal(precision, scale) = *primitive {
                leaf = leaf
                    .with_precision(precision.into())
                    .with_scale(scale.into());
            }
            let leaf = leaf.with_logical_type(logical).with_length(length);
            let leaf = leaf.with_repetition(repetition).with_id(Some(column.id));
            return Ok(leaf.build()?.into());
        }
        Kind::Struct(fields) => (None, parquet_fields(fields)?),
        Kind::List(element) => {
            let fields = vec![parquet_type(element, false)?];
            (Some(LogicalType::List), repeated("list", fields)?)
        }
        Kind::Map(key, value) => {
            let fields = vec![parquet_type(key, true)?, parquet_type(value, false)?];
            (Some(LogicalType::Map), repeated("key_value", fields)?)
        }
    };
    let group = Type::group_type_builder(&column.name).with_logical_type(logical);
    let group = group.with_repetition(repetition).with_id(Some(column.id));
    Ok(group.with_fields(fields).build()?.into())
}

/// Returns the physical type, the logical type, and the length if it is fixed.
fn stored_as(primitive: Primitive) -> (Physical, Option<LogicalType>, i32) {
    let timestamp = |has_zone| Some(LogicalType::timestamp(has_zone, TimeUnit::MICROS));
    let (physical, logical) = match primitive {
        Primitive::Boolean => (Physical::BOOLEAN, None),
        Primitive::Int => (Physical::INT32, None),
        Primitive::Long => (Physical::INT64, None),
        Primitive::Float => (Physical::FLOAT, None),
        Primitive::Double => (Physical::DOUBLE, None),
        Primitive::Date => (Physical::INT32, Some(LogicalType::Date)),
        Primitive::Time => {
            let logical = LogicalType::time(false, TimeUnit::MICROS);
            (Physical::INT64, Some(logical))
        }
        Primitive::Timestamp => (Physical::INT64, timestamp(false)),
        Primitive::TimestampTz => (Physical::INT64, timestamp(true)),
        Primitive::String | Primitive::Json => (Physical::BYTE_ARRAY, Some(LogicalType::String)),
        Primitive::Binary => (Physical::BYTE_ARRAY, None),
        Primitive::Uuid => return (Physical::FIXED_LEN_BYTE_ARRAY, Some(LogicalType::Uuid), 16),
        Primitive::Decimal(precision, scale) => {
            let logical = Some(LogicalType::decimal(scale.into(), precision.into()));
            let bits = 10_u128.saturating_pow(precision.into()).ilog2() + 2;
            match precision {
                ..=9 => (Physical::INT32, logical),
                10..=18 => (Physical::INT64, logical),
                _ => {
                    return (
                        Physical::FIXED_LEN_BYTE_ARRAY,
                        logical,
                        bits.div_ceil(8) as i32,
                    );
                }
            }
        }
    };
    (physical, logical, -1)
}
