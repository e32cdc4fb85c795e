//! Derives Iceberg's statistics of a file from those of its row groups.

use std::cmp::Ordering;

use parquet::basic::{LogicalType, Type};
use parquet::file::metadata::ParquetMetaData;
use parquet::schema::types::ColumnDescriptor;

use crate::ColumnStats;

/// The Parquet writer shortens bounds to this length. It rounds an upper bound up, and keeps text
/// valid UTF-8.
pub(crate) const BOUND_BYTES: usize = 64;

pub(crate) fn of_file(file: &ParquetMetaData) -> Vec<ColumnStats> {
    let columns = file.file_metadata().schema_descr().columns().iter();
    let flat = columns
        .enumerate()
        .filter(|(_, it)| it.max_rep_level() == 0);
    flat.filter_map(|(index, column)| of_column(file, index, column))
        .collect()
}

fn of_column(
    file: &ParquetMetaData,
    index: usize,
    column: &ColumnDescriptor,
) -> Option<ColumnStats> {
    let mut values = 0;
    let mut nulls = 0;
    let mut lowers = Vec::new();
    let mut uppers = Vec::new();
    // Iceberg's implementations disagree about the order of UUIDs.
    let mut has_bounds = column.logical_type_ref() != Some(&LogicalType::Uuid);
    for chunk in file.row_groups().iter().map(|group| group.column(index)) {
        let stats = chunk.statistics()?;
        let count = chunk.num_values() as u64;
        let null_count = stats.null_count_opt()?;
        values += count;
        nulls += null_count;
        if count > null_count {
            let bounds = stats.min_bytes_opt().zip(stats.max_bytes_opt());
            has_bounds &= bounds.is_some();
            lowers.extend(bounds.map(|(lower, _)| lower));
            uppers.extend(bounds.map(|(_, upper)| upper));
        }
    }
    let lower = lowers.into_iter().min_by(|a, b| compare(column, a, b));
    let upper = uppers.into_iter().max_by(|a, b| compare(column, a, b));
    // A bound that could not be rounded up has its full length.
    let is_short = |bound: &&[u8]| column.max_def_level() == 0 || bound.len() <= BOUND_BYTES;
    let [lower, upper] = [lower, upper].map(|bound| {
        let bound = bound.filter(|_| has_bounds).filter(is_short);
        bound.map(|bound| serialized(column, bound))
    });
    Some(ColumnStats {
        id: column.get_basic_info().id(),
        values,
        nulls,
        lower,
        upper,
    })
}

pub(crate) fn is_decimal(column: &ColumnDescriptor) -> bool {
    matches!(column.logical_type_ref(), Some(LogicalType::Decimal(_)))
}

/// Reads a two's complement integer of at most 16 bytes, most significant byte first.
pub(crate) fn signed<'a>(bytes: impl Iterator<Item = &'a u8>) -> i128 {
    let mut bytes = bytes.peekable();
    let sign = -i128::from(bytes.peek().is_some_and(|first| **first >= 0x80));
    bytes.fold(sign, |number, byte| number << 8 | i128::from(*byte))
}

/// Reads a plainly encoded value of a column of integers or decimals.
fn integer(column: &ColumnDescriptor, bytes: &[u8]) -> Option<i128> {
    match column.physical_type() {
        Type::INT32 | Type::INT64 => Some(signed(bytes.iter().rev())),
        _ => is_decimal(column).then(|| signed(bytes.iter())),
    }
}

fn compare(column: &ColumnDescriptor, a: &[u8], b: &[u8]) -> Ordering {
    (integer(column, a), a).cmp(&(integer(column, b), b))
}

/// Iceberg serializes a value as Parquet does, except for a decimal, which has the fewest bytes
/// that hold it.
fn serialized(column: &ColumnDescriptor, bytes: &[u8]) -> Vec<u8> {
    let Some(unscaled) = integer(column, bytes).filter(|_| is_decimal(column)) else {
        return bytes.to_vec();
    };
    let sign_bits = unscaled.leading_zeros().max(unscaled.leading_ones());
    unscaled.to_be_bytes()[(sign_bits as usize - 1) / 8..].to_vec()
}
