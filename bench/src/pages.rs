//! Writes result pages: tables, the generated sections of a page, and whole files.

use anyhow::{Context as _, Result};
use std::fs;
use std::path::Path;

/// Returns the first two lines of a Markdown table. `titles` are separated by `|`.
pub(crate) fn head(titles: &str) -> String {
    format!(
        "| {titles} |\n|{}\n",
        "---|".repeat(titles.split('|').count())
    )
}

/// Returns `page` with `part` inserted between the markers `<!-- name -->` and `<!-- /name -->`.
pub(crate) fn with_part(page: &str, name: &str, part: &str) -> Result<String> {
    let (begin, end) = (format!("<!-- {name} -->"), format!("<!-- /{name} -->"));
    let lacks = || format!("the page lacks {begin} or {end}");
    let (before, rest) = page.split_once(&begin).with_context(lacks)?;
    let (_, after) = rest.split_once(&end).with_context(lacks)?;
    Ok(format!("{before}{begin}\n\n{part}\n{end}{after}"))
}

/// Replaces the generated part `name` of a page, whose path is relative to the clone.
#[cfg(feature = "librdkafka")]
pub(crate) fn write_part(page: &str, name: &str, part: &str) -> Result<()> {
    let path = crate::options::in_clone(page);
    let text = fs::read_to_string(&path).with_context(|| format!("cannot read {page}"))?;
    write(&path, &with_part(&text, name, part)?)
}

/// Writes a file atomically, because a run may be interrupted.
pub(crate) fn write(path: &Path, text: &str) -> Result<()> {
    let partial = path.with_extension("partial");
    let written = fs::write(&partial, text).and_then(|()| fs::rename(&partial, path));
    written.with_context(|| format!("cannot write {}", path.display()))
}
