//! Iceberg's position delete files, which name rows by data file and position.

use std::collections::BTreeMap;

use bytes::Bytes;
use ottla_schema::typed::Primitive;
use ottla_state::Offsets;
use parquet::data_type::{ByteArray, ByteArrayType, Int64Type};
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::types::Type;

use crate::buffers::mismatch;
use crate::columns::{Column, Kind};
use crate::file::{finish, parquet_type, properties};
use crate::read::{Stored, damaged};
use crate::{DataFile, Error};

const PATH_ID: i32 = 2_147_483_546;
const POSITION_ID: i32 = 2_147_483_545;
const GROUP_ROWS: usize = 1 << 19;

/// Writes the deletion of rows, given by their positions in each data file. The statistics have
/// the full paths as bounds, by which engines find the deletes of a data file.
pub fn position_deletes(files: &[(&str, &Offsets)]) -> Result<DataFile, Error> {
    let field = |id, name: &str, primitive| {
        let name = name.to_owned();
        let kind = Kind::Primitive(primitive);
        parquet_type(&Column { id, name, kind }, true)
    };
    let root = Type::group_type_builder("table").with_fields(vec![
        field(PATH_ID, "file_path", Primitive::String)?,
        field(POSITION_ID, "pos", Primitive::Long)?,
    ]);
    let properties = properties()
        .set_statistics_truncate_length(None)
        .set_column_dictionary_enabled("pos".into(), false);
    let mut writer =
        SerializedFileWriter::new(Vec::new(), root.build()?.into(), properties.build().into())?;
    let mut sorted = BTreeMap::<&str, Offsets>::new();
    for &(path, positions) in files {
        *sorted.entry(path).or_default() |= positions;
    }
    let mut rows = sorted.iter().flat_map(|(path, positions)| {
        let path = ByteArray::from(*path);
        (positions.iter_from(0)).map(move |position| (path.clone(), position))
    });
    loop {
        let (paths, positions): (Vec<_>, Vec<_>) = rows.by_ref().take(GROUP_ROWS).unzip();
        if paths.is_empty() {
            return finish(writer);
        }
        let mut group = writer.next_row_group()?;
        let mut column = group.next_column()?.ok_or_else(mismatch)?;
        (column.typed::<ByteArrayType>()).write_batch(&paths, None, None)?;
        column.close()?;
        let mut column = group.next_column()?.ok_or_else(mismatch)?;
        (column.typed::<Int64Type>()).write_batch(&positions, None, None)?;
        column.close()?;
        group.close()?;
    }
}

/// Returns the positions of the deleted rows for each data file, in the order of the paths.
pub fn read_position_deletes(file: Bytes) -> Result<Vec<(String, Offsets)>, Error> {
    let file = Stored::of(file)?;
    let mut deleted = BTreeMap::<String, Offsets>::new();
    for group in file.metadata.row_groups() {
        let paths = file.values::<ByteArrayType>(group, PATH_ID)?;
        let mut positions = file.values::<Int64Type>(group, POSITION_ID)?.into_iter();
        for same in paths.chunk_by(|a, b| a == b) {
            let of_path = deleted.entry(same[0].as_utf8()?.to_owned()).or_default();
            for position in positions.by_ref().take(same.len()) {
                if position < 0 {
                    return Err(damaged("a position is negative"));
                }
                of_path.insert(position);
            }
        }
    }
    Ok(deleted.into_iter().collect())
}
