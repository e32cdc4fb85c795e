//! Turns records into rows with typed columns, and rows into Parquet files. The crate uses no
//! files, sockets or clocks.
//!
//! A record is decoded completely before it changes a column or a buffer, so a record that does not
//! fit leaves nothing behind but its row in the table of errors.

mod buffers;
mod columns;
mod concatenate;
mod debezium;
mod decode;
mod deletes;
mod doubt;
mod encoder;
mod file;
mod hashes;
mod history;
mod kept;
mod key_forms;
mod key_search;
mod key_types;
mod mapper;
mod order;
mod plan;
mod read;
mod rows;
mod scanner;
mod schemas;
mod shapes;
mod sql;
mod stats;
mod stored;
mod timeline;
mod writer;

use bytes::Bytes;
use ottla_state::Offsets;

pub use columns::{Columns, TIMESTAMP_ID};
pub use concatenate::concatenate;
pub use decode::Input;
pub use deletes::{position_deletes, read_position_deletes};
pub use doubt::{Cause, Doubt, Doubted};
pub use file::ParquetFile;
pub use hashes::{Checker, row_hashes};
pub use history::{Hints, History, Rules};
pub use key_search::KeySearch;
pub use mapper::{EarlierValue, Unchanged};
pub use order::Order;
pub use ottla_schema::typed::Datum;
pub use read::read_positions;
pub use rows::{Row, Rows};
pub use scanner::{Change, Effect, FieldValue, Scanner};
pub use schemas::{NoSchemas, Schemas};
pub use sql::SqlValue;
pub use stored::{StoredRow, read_rows};
pub use writer::Writer;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// The table has a row for each record, and not for each key.
    pub is_log: bool,
    pub unwrap_debezium: bool,
    /// Keys and values are stored as they are, even if they have a schema.
    pub is_raw: bool,
}

/// A failure that must stop the work, such as an unreachable registry. A bad record is never one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Error(pub String);

impl From<parquet::errors::ParquetError> for Error {
    fn from(error: parquet::errors::ParquetError) -> Error {
        Error(error.to_string())
    }
}

/// A complete Parquet file.
#[derive(Clone, Debug)]
pub struct DataFile {
    /// The file belongs to the table of errors.
    pub is_errors: bool,
    pub bytes: Bytes,
    pub rows: u64,
    /// The partitions and offsets of the rows, in row order. Only a [`Writer`] fills this in.
    pub offsets: Vec<(i32, Offsets)>,
    pub stats: Vec<ColumnStats>,
    /// The doubts about the rows. Only a [`Writer`] fills this in.
    pub doubts: std::collections::BTreeMap<Doubt, Doubted>,
}

/// The statistics of a column outside lists and maps, unless it is a float or a double. The bounds
/// are in Iceberg's single-value serialization.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ColumnStats {
    pub id: i32,
    /// The number of values, including nulls.
    pub values: u64,
    pub nulls: u64,
    pub lower: Option<Vec<u8>>,
    pub upper: Option<Vec<u8>>,
}
