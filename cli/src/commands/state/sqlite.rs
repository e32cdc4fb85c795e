//! Writes records to a table in a new SQLite file. The file gets its final name only when it is
//! complete, and never replaces an existing file.

use std::io;
use std::path::Path;

use ottla_client::record::decoded::{SCHEMA_COLUMNS, schema_cells};
use ottla_client::row::{Headers, Row, put_headers};
use ottla_client::values::show_time;
use ottla_rows::{Columns, SqlValue};
use ottla_state::topic::ResolvedCut;
use rusqlite::types::ValueRef;
use rusqlite::{Connection, Statement};

use super::writers::{WRITER_COLUMNS, writer_cells};
use crate::fault::{Fault, Outcome};
use crate::files::{draft_of, not_made};

/// Creates the file with the tables that `fill` creates, and a table `cut` that records the topic
/// and the cut.
pub(super) fn create<T>(
    path: &Path,
    resolved: &ResolvedCut,
    fill: impl FnOnce(&Connection) -> Outcome<T>,
) -> Outcome<T> {
    let of_sql = |error| failed(path, error);
    let draft = draft_of(path)?;
    let database = Connection::open(draft.path()).map_err(of_sql)?;
    let begin = "PRAGMA journal_mode = OFF; BEGIN;
         CREATE TABLE cut (topic TEXT, offsets TEXT, time TEXT);";
    database.execute_batch(begin).map_err(of_sql)?;
    let cut = (
        &resolved.topic,
        resolved.offsets().to_string(),
        resolved.time_ms.map(show_time),
    );
    database
        .execute("INSERT INTO cut VALUES (?, ?, ?)", cut)
        .map_err(of_sql)?;
    let filled = fill(&database)?;
    database.execute_batch("COMMIT").map_err(of_sql)?;
    database.close().map_err(|(_, error)| of_sql(error))?;
    let named = draft.persist_noclobber(path);
    named
        .map(|_| filled)
        .map_err(|refused| not_made(path, &refused.error))
}

pub(super) struct Rows<'a> {
    path: &'a Path,
    insert: Statement<'a>,
    has_since: bool,
    is_decoded: bool,
    headers: Vec<u8>,
}

/// Creates the file with `table`, which `fill` populates with whole keys and values.
pub(super) fn write<T>(
    path: &Path,
    table: &str,
    has_since: bool,
    is_decoded: bool,
    cut: &ResolvedCut,
    fill: impl FnOnce(Rows<'_>) -> Outcome<T>,
) -> Outcome<T> {
    let of_sql = |error| failed(path, error);
    let mut added = Vec::from_iter(has_since.then(|| ", since INTEGER".to_owned()));
    if is_decoded {
        added.extend(SCHEMA_COLUMNS.map(|name| format!(", {name} TEXT")));
    }
    if has_since {
        added.extend(WRITER_COLUMNS.map(|name| format!(", {name} TEXT")));
    }
    let (column, place) = (added.concat(), ", ?".repeat(added.len()));
    create(path, cut, |database| {
        let begin = format!(
            "CREATE TABLE {table} (key TEXT NOT NULL, value TEXT, headers TEXT, \
             partition INTEGER, offset INTEGER, timestamp INTEGER{column});"
        );
        database.execute_batch(&begin).map_err(of_sql)?;
        let insert = format!("INSERT INTO {table} VALUES (?, ?, ?, ?, ?, ?{place})");
        let filled = fill(Rows {
            path,
            insert: database.prepare(&insert).map_err(of_sql)?,
            has_since,
            is_decoded,
            headers: Vec::new(),
        })?;
        let index = format!("CREATE INDEX by_key ON {table} (key)");
        database.execute_batch(&index).map_err(of_sql)?;
        Ok(filled)
    })
}

impl Rows<'_> {
    pub(super) fn add<'a>(&mut self, mut row: Row<'a, impl Headers<'a>>) -> Outcome {
        self.headers.clear();
        put_headers(&mut row.headers, &mut self.headers);
        let [key, value] = row.shown().map(|part| part.text().map(cell));
        let headers = cell(&self.headers);
        let cells = rusqlite::params![
            key,
            value,
            headers,
            row.partition,
            row.offset,
            row.timestamp_ms,
            row.since_ms
        ];
        let of_schemas = schema_cells(row.shown());
        let [a, b, c, d] = of_schemas.each_ref().map(|it| it.as_deref().map(cell));
        let of_schemas = rusqlite::params![a, b, c, d];
        let of_schemas = if self.is_decoded { of_schemas } else { &[] };
        let [user, client_id] = writer_cells(row.writer.flatten()).map(|it| it.map(cell));
        let of_writer = rusqlite::params![user, client_id];
        let cells = [
            &cells[..6 + usize::from(self.has_since)],
            of_schemas,
            of_writer,
        ]
        .concat();
        let inserted = self.insert.execute(&cells[..self.insert.parameter_count()]);
        inserted.map(drop).map_err(|error| failed(self.path, error))
    }
}

/// The tables `state` and `errors`, with typed columns.
pub(super) struct TypedTables<'a> {
    path: &'a Path,
    database: &'a Connection,
    /// The statements for the rows and for the errors.
    inserts: [Statement<'a>; 2],
    has_key: bool,
}

impl<'a> TypedTables<'a> {
    pub(super) fn new(
        path: &'a Path,
        database: &'a Connection,
        columns: &Columns,
    ) -> Outcome<TypedTables<'a>> {
        let create = |table: &str, columns: &Columns| {
            let declared = columns
                .sql_types()
                .map(|(name, of)| format!("\"{name}\" {of}"));
            let declared = Vec::from_iter(declared);
            let places = vec!["?"; declared.len()].join(", ");
            database
                .execute_batch(&format!("CREATE TABLE {table} ({})", declared.join(", ")))
                .and_then(|()| database.prepare(&format!("INSERT INTO {table} VALUES ({places})")))
                .map_err(|error| failed(path, error))
        };
        Ok(TypedTables {
            path,
            database,
            inserts: [
                create("state", columns)?,
                create("errors", &Columns::of_errors())?,
            ],
            has_key: columns.sql_types().any(|(name, _)| name == "key"),
        })
    }

    pub(super) fn add(&mut self, row: &ottla_rows::Row<'_>) -> Outcome {
        let of_sql = |error| failed(self.path, error);
        let insert = &mut self.inserts[usize::from(row.is_errors)];
        for (place, value) in (1_usize..).zip(row.sql_values()) {
            let value = match &value {
                SqlValue::Null => ValueRef::Null,
                SqlValue::Integer(number) => ValueRef::Integer(*number),
                SqlValue::Real(number) => ValueRef::Real(*number),
                SqlValue::Text(text) => cell(text.as_bytes()),
                SqlValue::Blob(bytes) => ValueRef::Blob(bytes),
            };
            let bound = insert.raw_bind_parameter(place, value);
            bound.map_err(of_sql)?;
        }
        insert.raw_execute().map(drop).map_err(of_sql)
    }

    pub(super) fn finish(self) -> Outcome {
        if !self.has_key {
            return Ok(());
        }
        let indexed = (self.database).execute_batch("CREATE INDEX by_key ON state (key)");
        indexed.map_err(|error| failed(self.path, error))
    }
}

/// Stores valid UTF-8 as text, and other bytes as a blob. Text with a NUL byte is stored as a blob
/// too, because SQLite's string functions stop at the first NUL.
fn cell(bytes: &[u8]) -> ValueRef<'_> {
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.contains('\0') => ValueRef::Text(bytes),
        _ => ValueRef::Blob(bytes),
    }
}

fn failed(path: &Path, error: rusqlite::Error) -> Fault {
    not_made(path, &io::Error::other(error))
}
