//! Merges small data files into one, a column at a time.

use bytes::Bytes;
use parquet::data_type::DataType;
use parquet::file::metadata::RowGroupMetaData;
use parquet::file::writer::{SerializedColumnWriter, SerializedFileWriter};

use crate::buffers::mismatch;
use crate::file::{ROW_GROUP_BYTES, begin, finish};
use crate::read::{Stored, guarded, with_data_type};
use crate::{DataFile, Error};

/// Rows that encode to almost nothing still take memory in a reader.
const MAX_GROUP_ROWS: i64 = 1 << 20;

type Source<'a> = (&'a Stored, &'a RowGroupMetaData);

/// Returns one file with the rows of all files in their order, or `None` if their schemas differ.
/// The result has no `offsets`.
pub fn concatenate(files: &[Bytes]) -> Result<Option<DataFile>, Error> {
    guarded(|| merge(files))
}

fn merge(files: &[Bytes]) -> Result<Option<DataFile>, Error> {
    let files = files.iter().cloned().map(Stored::of);
    let files = files.collect::<Result<Vec<_>, _>>()?;
    let Some(schema) = files.first().map(|file| file.schema().root_schema_ptr()) else {
        return Ok(None);
    };
    if files.iter().any(|it| *it.schema().root_schema() != *schema) {
        return Ok(None);
    }
    let mut writer = begin(schema)?;
    let mut sources = Vec::new();
    let mut size_bytes = 0_i64;
    let mut rows = 0_i64;
    for file in &files {
        for group in file.metadata.row_groups() {
            sources.push((file, group));
            size_bytes = size_bytes.saturating_add(group.total_byte_size());
            rows = rows.saturating_add(group.num_rows());
            if size_bytes >= ROW_GROUP_BYTES as i64 || rows >= MAX_GROUP_ROWS {
                write_group(&std::mem::take(&mut sources), &mut writer)?;
                size_bytes = 0;
                rows = 0;
            }
        }
    }
    if !sources.is_empty() {
        write_group(&sources, &mut writer)?;
    }
    finish(writer).map(Some)
}

fn write_group(
    sources: &[Source<'_>],
    writer: &mut SerializedFileWriter<Vec<u8>>,
) -> Result<(), Error> {
    let columns = writer.schema_descr().columns().to_vec();
    let mut group = writer.next_row_group()?;
    for (index, column) in columns.iter().enumerate() {
        let mut to = group.next_column()?.ok_or_else(mismatch)?;
        with_data_type!(column, copy(sources, index, &mut to))?;
        to.close()?;
    }
    group.close()?;
    Ok(())
}

fn copy<T: DataType>(
    sources: &[Source<'_>],
    index: usize,
    to: &mut SerializedColumnWriter<'_>,
) -> Result<(), Error> {
    let to = to.typed::<T>();
    for (file, group) in sources {
        file.read::<T>(group, index, &mut |batch| {
            let [definitions, repetitions] = [&batch.definitions, &batch.repetitions]
                .map(|levels| Some(&levels[..]).filter(|levels| !levels.is_empty()));
            to.write_batch(&batch.values, definitions, repetitions)?;
            Ok(())
        })?;
    }
    Ok(())
}
