//! `--to`, and the export of a state with typed columns. A first pass over the records collects the
//! columns, and a second one writes the rows.

use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use ottla_rows::{Columns, Input, Options, Row, Rows, Schemas};
use ottla_state::topic::ResolvedCut;

use super::{parquet, sqlite};
use crate::commands::produce::counted;
use crate::fault::{Exit, Fault, Outcome};
use crate::output::notice;

#[derive(Clone, Debug)]
pub(super) enum Target {
    Sqlite(PathBuf),
    Parquet(PathBuf),
}

impl Target {
    /// Parses the value of `--to`.
    pub(super) fn parse(text: &str) -> Result<Target, String> {
        // Expand `~/` here, because shells do not expand a tilde in the middle of a word.
        let path = |file: &str| match (file.strip_prefix("~/"), std::env::home_dir()) {
            (Some(below), Some(home)) => home.join(below),
            _ => file.into(),
        };
        match text.split_once(':').filter(|(_, file)| !file.is_empty()) {
            Some(("sqlite", file)) => Ok(Target::Sqlite(path(file))),
            Some(("parquet", file)) => Ok(Target::Parquet(path(file))),
            _ => Err(
                "expected sqlite:FILE, or parquet:FILE for a dump; for other formats, redirect \
                 the output of -o ndjson or -o csv to a file"
                    .to_owned(),
            ),
        }
    }

    /// Returns the file for a command that writes only SQLite.
    pub(super) fn sqlite(&self) -> Outcome<&Path> {
        match self {
            Target::Sqlite(path) => Ok(path),
            Target::Parquet(_) => Err(Fault::usage("only `ottla state dump` writes Parquet")),
        }
    }
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Envelope {
    Debezium,
}

#[derive(Debug, Args)]
pub(super) struct TypedArgs {
    /// Give the SQLite table a column for each field of the values' schemas, as a Parquet file has
    #[arg(long, requires = "to", conflicts_with = "decode")]
    typed: bool,
    /// Take the typed columns from the rows inside change events, and leave out deleted rows
    #[arg(long, value_name = "ENVELOPE", requires = "to")]
    #[arg(conflicts_with_all = ["decode", "no_decode"])]
    unwrap: Option<Envelope>,
}

/// Calls its argument for each record of the state. It is called once for each pass.
pub(super) type Records<'a> = &'a mut dyn FnMut(&mut dyn FnMut(&Input<'_>) -> Outcome) -> Outcome;

pub(super) struct Export<'a> {
    target: &'a Target,
    options: Options,
}

impl TypedArgs {
    /// Returns the export, unless the records are to be written without typed columns.
    pub(super) fn export<'a>(&self, to: Option<&'a Target>, is_raw: bool) -> Option<Export<'a>> {
        let options = Options {
            is_log: false,
            unwrap_debezium: self.unwrap.is_some(),
            is_raw,
        };
        let is_asked = self.typed || options.unwrap_debezium;
        let target = to.filter(|to| is_asked || matches!(to, Target::Parquet(_)))?;
        Some(Export { target, options })
    }
}

#[derive(Default)]
struct Counts {
    records: u64,
    rows: u64,
    errors: u64,
}

impl Export<'_> {
    pub(super) fn write(
        &self,
        cut: &ResolvedCut,
        schemas: &mut dyn Schemas,
        records: Records<'_>,
    ) -> Outcome {
        let mut pass = |columns, take: &mut dyn FnMut(&Row<'_>) -> Outcome| {
            let mut rows = Rows::new(columns, self.options, schemas);
            let mut counts = Counts::default();
            let mut count = 0;
            let mut take = |row: &Row<'_>| {
                counts.rows += u64::from(!row.is_errors);
                counts.errors += u64::from(row.is_errors);
                take(row)
            };
            records(&mut |input| {
                count += 1;
                rows.push(input, &mut take)
            })?;
            let columns = rows.finish(take)?;
            counts.records = count;
            Ok::<_, Fault>((columns, counts))
        };
        let (counts, errors) = match self.target {
            Target::Sqlite(path) => sqlite::create(path, cut, |database| {
                let (columns, _) = pass(Columns::new(), &mut |_| Ok(()))?;
                let mut tables = sqlite::TypedTables::new(path, database, &columns)?;
                let mut add = |row: &Row<'_>| same(row, &columns).and_then(|()| tables.add(row));
                let (_, counts) = pass(columns.clone(), &mut add)?;
                tables.finish()?;
                Ok((counts, "the table \"errors\"".to_owned()))
            })?,
            Target::Parquet(path) => {
                let drafts = parquet::Drafts::new(path)?;
                let (columns, _) = pass(Columns::new(), &mut |_| Ok(()))?;
                let mut files = drafts.begin(&columns, cut, self.options.is_raw)?;
                let mut add = |row: &Row<'_>| same(row, &columns).and_then(|()| files.add(row));
                let (_, counts) = pass(columns.clone(), &mut add)?;
                files.finish(counts.errors > 0)?;
                (counts, parquet::errors_path(path).display().to_string())
            }
        };
        let (Target::Sqlite(path) | Target::Parquet(path)) = self.target;
        notice!(
            "wrote {} to {}",
            counted(counts.rows, "row"),
            path.display()
        );
        if counts.errors > 0 {
            let records = counted(counts.errors, "record");
            notice!("{records} did not fit the columns; {errors} has each with the reason");
        }
        if let deleted @ 1.. = counts.records - counts.rows - counts.errors {
            let keys = counted(deleted, "key");
            notice!("left out: {keys} whose last record is a delete event");
        }
        Ok(())
    }
}

/// Fails if the second pass has found a column that the first one did not.
fn same(row: &Row<'_>, columns: &Columns) -> Outcome {
    if row.is_errors || row.has_columns(columns) {
        return Ok(());
    }
    let what = "a schema became available while the file was being written";
    Err(Fault::new("E2113", Exit::Failed, what).hint("run the command again"))
}

impl From<ottla_rows::Error> for Fault {
    fn from(error: ottla_rows::Error) -> Fault {
        Fault::new("E2113", Exit::Failed, "records cannot be converted to rows").why(error.0)
    }
}
