//! Writes records to a table in a new SQLite file. The file gets its final name only when it is
//! complete, and never replaces an existing file.

use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use ottla_client::row::{Headers, Row, put_headers};
use ottla_client::values::show_time;
use ottla_state::topic::ResolvedCut;
use rusqlite::types::ValueRef;
use rusqlite::{Connection, Statement};

use crate::fault::{Fault, Outcome};
use crate::files::not_made;

/// Parses the value of `--to`.
pub(super) fn destination(text: &str) -> Result<PathBuf, String> {
    let file = text.strip_prefix("sqlite:").filter(|file| !file.is_empty());
    let file = file.ok_or(
        "expected sqlite:FILE; for other formats, redirect the output of -o \
         ndjson or -o csv to a file",
    )?;
    // Expand `~/` here, because shells do not expand a tilde in the middle of a word.
    Ok(match (file.strip_prefix("~/"), std::env::home_dir()) {
        (Some(below), Some(home)) => home.join(below),
        _ => file.into(),
    })
}

pub(super) struct Rows<'a> {
    path: &'a Path,
    insert: Statement<'a>,
    headers: Vec<u8>,
}

/// Creates the file with `table`, which `fill` populates, and a table `cut` that records the topic
/// and the cut.
pub(super) fn write<T>(
    path: &Path,
    table: &str,
    has_since: bool,
    moment: &ResolvedCut,
    fill: impl FnOnce(Rows<'_>) -> Outcome<T>,
) -> Outcome<T> {
    let of_file = |error| not_made(path, &error);
    let of_sql = |error| failed(path, error);
    if path.symlink_metadata().is_ok() {
        return Err(of_file(io::ErrorKind::AlreadyExists.into()));
    }
    let draft = tempfile::Builder::new()
        .prefix("ottla-unfinished-")
        .permissions(Permissions::from_mode(0o666))
        .tempfile_in(path.parent().unwrap_or(path));
    // The original error message would name the temporary file.
    let draft = draft.map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => of_file(error).why("the parent directory does not exist"),
        kind => of_file(kind.into()),
    })?;
    let database = Connection::open(draft.path()).map_err(of_sql)?;
    let (column, place) = if has_since {
        (", since INTEGER", ", ?")
    } else {
        ("", "")
    };
    let begin = format!(
        "PRAGMA journal_mode = OFF; BEGIN;
         CREATE TABLE cut (topic TEXT, offsets TEXT, time TEXT);
         CREATE TABLE {table} (key TEXT NOT NULL, value TEXT, headers TEXT, \
         partition INTEGER, offset INTEGER, timestamp INTEGER{column});"
    );
    database.execute_batch(&begin).map_err(of_sql)?;
    let cut = (
        &moment.topic,
        moment.cut().to_string(),
        moment.time_ms.map(show_time),
    );
    database
        .execute("INSERT INTO cut VALUES (?, ?, ?)", cut)
        .map_err(of_sql)?;
    let insert = format!("INSERT INTO {table} VALUES (?, ?, ?, ?, ?, ?{place})");
    let filled = fill(Rows {
        path,
        insert: database.prepare(&insert).map_err(of_sql)?,
        headers: Vec::new(),
    })?;
    let end = format!("CREATE INDEX by_key ON {table} (key); COMMIT;");
    database.execute_batch(&end).map_err(of_sql)?;
    database.close().map_err(|(_, error)| of_sql(error))?;
    let named = draft.persist_noclobber(path);
    named
        .map(|_| filled)
        .map_err(|refused| of_file(refused.error))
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
        let inserted = self.insert.execute(&cells[..self.insert.parameter_count()]);
        inserted.map(drop).map_err(|error| failed(self.path, error))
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
