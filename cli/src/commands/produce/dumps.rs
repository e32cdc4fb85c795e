//! `--input sqlite` and `--input parquet`: reads the files of `ottla state dump --to`.

use std::fmt::Display;
use std::io::{self, Read as _};

use ottla_client::record::Record;
use parquet::file::reader::{FileReader as _, SerializedFileReader};
use parquet::record::{Field, Row};
use rusqlite::types::ValueRef;
use rusqlite::{Connection, OpenFlags};
use tempfile::NamedTempFile;

use super::structured::{Form, InputArgs, Read, is_field_of_history, refuse_other_output};
use crate::fault::{Exit, Fault, Outcome};
use crate::output::notice;

/// The metadata key of a Parquet file whose keys and values were not decoded.
pub(in crate::commands) const UNDECODED: &str = "ottla.undecoded";

/// Copies standard input to a file, because both formats are read out of order.
fn file_of_stdin(form: Form) -> Outcome<NamedTempFile> {
    let mut start = Vec::new();
    io::stdin()
        .take(4_096)
        .read_to_end(&mut start)
        .map_err(not_read)?;
    refuse_other_output(&start, Some(form))?;
    let mut file = NamedTempFile::new().map_err(not_read)?;
    io::copy(&mut start.chain(io::stdin()), &mut file).map_err(not_read)?;
    Ok(file)
}

pub(super) fn read_sqlite(args: &InputArgs, mut take: impl FnMut(Read) -> Outcome) -> Outcome {
    let file = file_of_stdin(Form::Sqlite)?;
    let database = Connection::open_with_flags(file.path(), OpenFlags::SQLITE_OPEN_READ_ONLY);
    let database = database.map_err(not_read)?;
    let find = "SELECT max(name) FROM sqlite_schema \
                WHERE type = 'table' AND name IN ('state', 'history')";
    let table: Option<String> = database
        .query_row(find, (), |row| row.get(0))
        .map_err(not_read)?;
    let table = table.ok_or_else(|| not_read("the file has no table \"state\" or \"history\""))?;
    let select = database.prepare(&format!("SELECT * FROM {table} ORDER BY rowid"));
    let mut select = select.map_err(not_read)?;
    let names = Vec::from_iter(select.column_names().map(str::to_lowercase));
    let find = |name: &str| names.iter().position(|it| it == name);
    if find("_kafka_offset").is_some() {
        return Err(typed("dump the state without --typed and --unwrap"));
    }
    if find("key").and_then(|_| find("value")).is_none() {
        return Err(not_read("the table lacks the column \"key\" or \"value\""));
    }
    let others = Vec::from_iter(names.iter().filter(|name| !is_field_of_history(name)));
    if !others.is_empty() {
        notice!("warning: the columns {others:?} are not imported");
    }
    let mut rows = select.query(()).map_err(not_read)?;
    let mut number = 0;
    while let Some(row) = rows.next().map_err(not_read)? {
        number += 1;
        let get = |name: &str| match row.get_ref(find(name)?).ok()? {
            ValueRef::Null => None,
            ValueRef::Integer(number) => Some(number.to_string().into()),
            ValueRef::Real(number) => Some(number.to_string().into()),
            ValueRef::Text(bytes) | ValueRef::Blob(bytes) => Some(bytes.to_vec()),
        };
        take((number, args.record_of(get)))?;
    }
    Ok(())
}

pub(super) fn read_parquet(args: &InputArgs, mut take: impl FnMut(Read) -> Outcome) -> Outcome {
    let file = file_of_stdin(Form::Parquet)?.into_file();
    let reader = guarded(|| SerializedFileReader::new(file))?;
    let metadata = reader.metadata().file_metadata().key_value_metadata();
    if !metadata
        .into_iter()
        .flatten()
        .any(|pair| pair.key == UNDECODED)
    {
        return Err(typed("dump the state with --no-decode"));
    }
    let mut rows = guarded(|| reader.get_row_iter(None))?;
    let mut number = 0;
    while let Some(row) = guarded(|| rows.next().transpose())? {
        number += 1;
        let mut record = Record::new(bytes(&row, "key"), bytes(&row, "value"));
        for (name, field) in row.get_column_iter() {
            match (name.as_str(), field) {
                ("_kafka_partition", Field::Int(partition)) => record.partition = *partition,
                ("_kafka_timestamp", Field::TimestampMicros(micros)) if !args.new_timestamps => {
                    record.timestamp_ms = micros / 1_000;
                }
                ("_kafka_headers", Field::ListInternal(list)) => {
                    record.headers = list.elements().iter().filter_map(header).collect();
                }
                _ => {}
            }
        }
        // A state has no tombstones, so a missing value must not delete its key.
        let whole = record.value.is_some().then_some(record);
        take((
            number,
            whole.ok_or_else(|| "the row has no value".to_owned()),
        ))?;
    }
    Ok(())
}

fn header(field: &Field) -> Option<(Vec<u8>, Option<Vec<u8>>)> {
    let Field::Group(pair) = field else {
        return None;
    };
    Some((
        bytes(pair, "name").unwrap_or_default(),
        bytes(pair, "value"),
    ))
}

/// Returns the text in the column `name`, or else the bytes in `name_bytes`.
fn bytes(row: &Row, name: &str) -> Option<Vec<u8>> {
    row.get_column_iter().find_map(
        |(column, field)| match (column.strip_prefix(name)?, field) {
            ("", Field::Str(text)) => Some(text.clone().into()),
            ("_bytes", Field::Bytes(bytes)) => Some(bytes.data().to_vec()),
            _ => None,
        },
    )
}

/// The `parquet` crate panics on some damaged files.
fn guarded<T>(work: impl FnOnce() -> parquet::errors::Result<T>) -> Outcome<T> {
    let done = ottla_schema::catch_panic(work);
    done.ok_or_else(|| not_read("the Parquet file is damaged"))?
        .map_err(not_read)
}

fn typed(hint: &str) -> Fault {
    Fault::usage("a file with typed columns cannot be imported")
        .why("it has converted fields, and neither the bytes of the records nor their schema ids")
        .hint(hint)
}

fn not_read(why: impl Display) -> Fault {
    Fault::new("E1304", Exit::Failed, "cannot read the input").why(why.to_string())
}
