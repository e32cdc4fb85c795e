//! Writes rows to a new Parquet file, and the records that do not fit to a second file beside it.
//! The files get their names only when both are complete, and never replace an existing file.

use std::io::Write as _;
use std::path::{Path, PathBuf};

use ottla_client::values::show_time;
use ottla_rows::{Columns, ParquetFile, Row};
use ottla_state::topic::ResolvedCut;
use tempfile::NamedTempFile;

use crate::commands::produce::dumps::UNDECODED;
use crate::fault::Outcome;
use crate::files::{draft_of, not_made};

/// Returns `accounts.errors.parquet` for `accounts.parquet`.
pub(super) fn errors_path(path: &Path) -> PathBuf {
    let mut name = path.file_stem().unwrap_or_default().to_owned();
    name.push(".errors");
    if let Some(extension) = path.extension() {
        name.push(".");
        name.push(extension);
    }
    path.with_file_name(name)
}

/// The final path and the temporary file, for the rows and for the errors.
pub(super) struct Drafts([(PathBuf, NamedTempFile); 2]);

pub(super) struct Files {
    rows: Output,
    errors: Output,
}

struct Output {
    path: PathBuf,
    draft: NamedTempFile,
    file: ParquetFile,
}

impl Drafts {
    /// Also refuses an existing file of errors, which would seem to belong to the new file.
    pub(super) fn new(path: &Path) -> Outcome<Drafts> {
        let draft = |path: PathBuf| draft_of(&path).map(|draft| (path, draft));
        Ok(Drafts([draft(path.into())?, draft(errors_path(path))?]))
    }

    pub(super) fn begin(
        self,
        columns: &Columns,
        cut: &ResolvedCut,
        is_raw: bool,
    ) -> Outcome<Files> {
        let mut metadata = vec![
            ("ottla.topic", cut.topic.clone()),
            ("ottla.offsets", cut.offsets().to_string()),
        ];
        metadata.extend(cut.time_ms.map(|it| ("ottla.time", show_time(it))));
        metadata.extend(is_raw.then(|| (UNDECODED, "true".to_owned())));
        let output = |(path, draft), columns: &Columns, is_errors| -> Outcome<Output> {
            let file = ParquetFile::new(columns, is_errors, &metadata)?;
            Ok(Output { path, draft, file })
        };
        let Drafts([rows, errors]) = self;
        Ok(Files {
            rows: output(rows, columns, false)?,
            errors: output(errors, &Columns::of_errors(), true)?,
        })
    }
}

impl Files {
    pub(super) fn add(&mut self, row: &Row<'_>) -> Outcome {
        let Output { path, draft, file } = match row.is_errors {
            false => &mut self.rows,
            true => &mut self.errors,
        };
        file.add(row)?;
        let written = draft.as_file().write_all(&file.take_bytes());
        written.map_err(|error| not_made(path, &error))
    }

    pub(super) fn finish(self, has_errors: bool) -> Outcome {
        let (path, draft) = self.rows.complete()?;
        let name = |path: &Path, draft: NamedTempFile| {
            let named = draft.persist_noclobber(path).map(drop);
            named.map_err(|refused| not_made(path, &refused.error))
        };
        if !has_errors {
            return name(&path, draft);
        }
        // The errors come first, so that the rows never seem to be the whole state.
        let (of_errors, errors) = self.errors.complete()?;
        name(&of_errors, errors)?;
        name(&path, draft).inspect_err(|_| _ = std::fs::remove_file(&of_errors))
    }
}

impl Output {
    fn complete(self) -> Outcome<(PathBuf, NamedTempFile)> {
        let Output { path, draft, file } = self;
        let written = draft.as_file().write_all(&file.finish()?.bytes);
        let synced = written.and_then(|()| draft.as_file().sync_all());
        synced.map_err(|error| not_made(&path, &error))?;
        Ok((path, draft))
    }
}
