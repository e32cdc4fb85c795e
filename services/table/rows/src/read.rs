//! Reads the columns of a Parquet file, and fetches only the bytes that they need.

use std::io::Cursor;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use parquet::column::reader::ColumnReaderImpl;
use parquet::data_type::{DataType, Int32Type, Int64Type};
use parquet::errors::ParquetError;
use parquet::file::metadata::{ParquetMetaData, ParquetMetaDataReader, RowGroupMetaData};
use parquet::file::reader::{ChunkReader, Length};
use parquet::file::serialized_reader::SerializedPageReader;
use parquet::schema::types::SchemaDescriptor;

use crate::Error;
use crate::columns::{OFFSET_ID, PARTITION_ID};

const BATCH_ROWS: usize = 1_024;
/// A file ends with the length of its metadata and with these four bytes.
const MAGIC: &[u8; 4] = b"PAR1";

/// Calls `$run::<T>` with the type for the values of a column.
macro_rules! with_data_type {
    ($column:expr, $run:ident($($argument:expr),*)) => {{
        use parquet::basic::Type;
        use parquet::data_type as of;
        match $column.physical_type() {
            Type::BOOLEAN => $run::<of::BoolType>($($argument),*),
            Type::INT32 => $run::<of::Int32Type>($($argument),*),
            Type::INT64 => $run::<of::Int64Type>($($argument),*),
            Type::FLOAT => $run::<of::FloatType>($($argument),*),
            Type::DOUBLE => $run::<of::DoubleType>($($argument),*),
            Type::BYTE_ARRAY => $run::<of::ByteArrayType>($($argument),*),
            Type::FIXED_LEN_BYTE_ARRAY => $run::<of::FixedLenByteArrayType>($($argument),*),
            Type::INT96 => Err($crate::read::damaged("a column has the type INT96")),
        }
    }};
}
pub(crate) use with_data_type;

pub(crate) fn damaged(why: &str) -> Error {
    Error(format!("the Parquet file is not valid: {why}"))
}

/// The `parquet` crate panics on some damaged files, which would end a broker.
pub(crate) fn guarded<T>(work: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
    ottla_schema::catch_panic(work).unwrap_or_else(|| Err(damaged("it is inconsistent")))
}

type Fetch = Box<dyn Fn(Range<u64>) -> Result<Bytes, Error>>;

pub(crate) struct Stored {
    size_bytes: u64,
    fetch: Fetch,
    pub(crate) metadata: ParquetMetaData,
}

/// Some rows of one column. The levels are empty if the column has none.
pub(crate) struct Batch<T: DataType> {
    pub(crate) values: Vec<T::T>,
    pub(crate) definitions: Vec<i16>,
    pub(crate) repetitions: Vec<i16>,
}

impl Stored {
    pub(crate) fn of(file: Bytes) -> Result<Stored, Error> {
        let size_bytes = file.len() as u64;
        let fetch =
            move |range: Range<u64>| Ok(file.slice(range.start as usize..range.end as usize));
        Stored::open(size_bytes, Box::new(fetch))
    }

    fn open(size_bytes: u64, fetch: Fetch) -> Result<Stored, Error> {
        let short = || damaged("it is truncated");
        let end = size_bytes.checked_sub(8).ok_or_else(short)?;
        let tail = fetch(end..size_bytes)?;
        let length = tail.first_chunk().filter(|_| tail.ends_with(MAGIC));
        let length = u32::from_le_bytes(*length.ok_or_else(short)?);
        let start = end.checked_sub(length.into()).ok_or_else(short)?;
        let footer = fetch(start..end)?;
        let metadata = guarded(|| Ok(ParquetMetaDataReader::decode_metadata(&footer)?))?;
        let columns = metadata.file_metadata().schema_descr().columns();
        if !columns.iter().all(|it| it.get_basic_info().has_id()) {
            return Err(damaged("a column has no id"));
        }
        Ok(Stored {
            size_bytes,
            fetch,
            metadata,
        })
    }

    pub(crate) fn schema(&self) -> &SchemaDescriptor {
        self.metadata.file_metadata().schema_descr()
    }

    /// Returns the index of the column with this field id.
    pub(crate) fn column_with(&self, id: i32) -> Result<usize, Error> {
        let mut infos = self.schema().columns().iter().map(|it| it.get_basic_info());
        let index = infos.position(|info| info.has_id() && info.id() == id);
        index.ok_or_else(|| damaged(&format!("no column has the id {id}")))
    }

    /// Passes all rows of one column in one row group to `take`.
    pub(crate) fn read<T: DataType>(
        &self,
        group: &RowGroupMetaData,
        index: usize,
        take: &mut dyn FnMut(&Batch<T>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let chunk = group.columns().get(index);
        let chunk = chunk.filter(|chunk| chunk.column_type() == T::get_physical_type());
        let chunk = chunk.ok_or_else(|| damaged("a column has the wrong type"))?;
        let start = chunk.dictionary_page_offset();
        let start = start.unwrap_or_else(|| chunk.data_page_offset()) as u64;
        let end = start.checked_add(chunk.compressed_size() as u64);
        let end = end.filter(|end| *end <= self.size_bytes);
        let bytes = (self.fetch)(start..end.ok_or_else(|| damaged("a column is outside it"))?)?;
        let rows = group.num_rows() as usize;
        let bytes = Arc::new(Chunk { start, bytes });
        let pages = guarded(|| Ok(SerializedPageReader::new(bytes, chunk, rows, None)?))?;
        let mut reader = ColumnReaderImpl::<T>::new(chunk.column_descr_ptr(), Box::new(pages));
        let mut batch = Batch {
            values: Vec::new(),
            definitions: Vec::new(),
            repetitions: Vec::new(),
        };
        let mut left = rows;
        while left > 0 {
            batch.values.clear();
            batch.definitions.clear();
            batch.repetitions.clear();
            let (count, ..) = guarded(|| {
                Ok(reader.read_records(
                    left.min(BATCH_ROWS),
                    Some(&mut batch.definitions),
                    Some(&mut batch.repetitions),
                    &mut batch.values,
                )?)
            })?;
            if count == 0 {
                return Err(damaged("a column has too few rows"));
            }
            left = left.saturating_sub(count);
            take(&batch)?;
        }
        Ok(())
    }

    /// Returns a value for each row of a row group, from a column without nulls.
    pub(crate) fn values<T: DataType>(
        &self,
        group: &RowGroupMetaData,
        id: i32,
    ) -> Result<Vec<T::T>, Error> {
        let mut all = Vec::new();
        self.read::<T>(group, self.column_with(id)?, &mut |batch| {
            all.extend_from_slice(&batch.values);
            Ok(())
        })?;
        if all.len() as i64 != group.num_rows() {
            return Err(damaged(&format!("the column {id} has nulls")));
        }
        Ok(all)
    }

    /// Returns the partition and the offset of each row of a row group.
    pub(crate) fn positions(
        &self,
        group: &RowGroupMetaData,
    ) -> Result<impl ExactSizeIterator<Item = (i32, i64)> + use<>, Error> {
        let partitions = self.values::<Int32Type>(group, PARTITION_ID)?;
        let offsets = self.values::<Int64Type>(group, OFFSET_ID)?;
        Ok(partitions.into_iter().zip(offsets))
    }
}

/// The bytes of one column chunk, at their place in the file.
struct Chunk {
    start: u64,
    bytes: Bytes,
}

impl Chunk {
    fn rest(&self, start: u64, at_least: usize) -> Result<Bytes, ParquetError> {
        let skipped = start
            .checked_sub(self.start)
            .map(|skipped| skipped as usize);
        let skipped = skipped.filter(|it| it.saturating_add(at_least) <= self.bytes.len());
        let outside = || ParquetError::EOF("a page is outside its column".to_owned());
        Ok(self.bytes.slice(skipped.ok_or_else(outside)?..))
    }
}

impl Length for Chunk {
    fn len(&self) -> u64 {
        self.start + self.bytes.len() as u64
    }
}

impl ChunkReader for Chunk {
    type T = Cursor<Bytes>;

    fn get_read(&self, start: u64) -> Result<Cursor<Bytes>, ParquetError> {
        self.rest(start, 0).map(Cursor::new)
    }

    fn get_bytes(&self, start: u64, length: usize) -> Result<Bytes, ParquetError> {
        self.rest(start, length).map(|rest| rest.slice(..length))
    }
}

/// Visits the partition and the offset of each row in order. `read` is called twice for the footer,
/// and twice for each row group.
pub fn read_positions(
    size_bytes: u64,
    read: impl Fn(Range<u64>) -> Result<Bytes, Error> + Send + Sync + 'static,
    mut visit: impl FnMut(i32, i64),
) -> Result<(), Error> {
    let file = Stored::open(size_bytes, Box::new(read))?;
    for group in file.metadata.row_groups() {
        for (partition, offset) in file.positions(group)? {
            visit(partition, offset);
        }
    }
    Ok(())
}
