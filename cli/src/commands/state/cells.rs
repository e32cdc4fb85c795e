//! Formats keys and values, which may be binary, as table cells for a terminal, and prints a table
//! while its rows are still arriving.

use std::io::Write as _;

use base64::display::Base64Display;
use base64::engine::general_purpose::STANDARD as BASE64;
use ottla_client::csv::BINARY;

const LETTERS_MAX: usize = 200;
/// The column widths are computed from this many rows.
const MEASURED_ROWS: usize = 1_000;
/// A cell that exceeds the median width by more than this does not widen its column. It only shifts
/// the rest of its own row.
const OUTLIER_LETTERS: usize = 50;

/// Formats bytes as one line of limited length, with control characters escaped.
pub(super) fn brief(bytes: &[u8]) -> String {
    let encoded;
    let text = match std::str::from_utf8(bytes) {
        Ok("") => "\"\"",
        Ok(text) => text,
        Err(_) => {
            let enough = &bytes[..bytes.len().min(LETTERS_MAX)];
            encoded = format!("{BINARY}{}", Base64Display::new(enough, &BASE64));
            &encoded
        }
    };
    let (mut cell, mut letters) = (String::new(), text.chars());
    for letter in letters.by_ref().take(LETTERS_MAX) {
        match letter.is_control() {
            true => cell.extend(letter.escape_default()),
            false => cell.push(letter),
        }
    }
    if letters.next().is_some() {
        cell += &format!("… ({} bytes)", bytes.len());
    }
    cell
}

/// Formats a key in quotes, for messages. `brief` already quotes an empty key.
pub(super) fn quoted(bytes: &[u8]) -> String {
    match bytes {
        [] => brief(bytes),
        _ => format!("\"{}\"", brief(bytes)),
    }
}

/// A streaming table with the layout of [`crate::output::Table`], which buffers all rows. Prints
/// nothing if there are no rows.
pub(super) struct Columns {
    waiting: Vec<Vec<String>>,
    /// The column widths. Empty until the first flush.
    widths: Vec<usize>,
}

impl Columns {
    pub(super) fn new(names: &[&str]) -> Columns {
        Columns {
            waiting: vec![names.iter().map(|name| name.to_uppercase()).collect()],
            widths: Vec::new(),
        }
    }

    pub(super) fn row(&mut self, cells: Vec<String>, into: &mut Vec<u8>) {
        self.waiting.push(cells);
        if self.waiting.len() > MEASURED_ROWS {
            self.flush(into);
        }
    }

    pub(super) fn flush(&mut self, into: &mut Vec<u8>) {
        if self.widths.is_empty() {
            let [names, _, ..] = &self.waiting[..] else {
                return;
            };
            let width = |column: usize| {
                let widths = self.waiting.iter().map(|row| row[column].chars().count());
                let mut widths = Vec::from_iter(widths);
                widths.sort_unstable();
                let most = widths[widths.len() / 2] + OUTLIER_LETTERS;
                widths.into_iter().rfind(|width| *width <= most)
            };
            self.widths = (0..names.len()).filter_map(width).collect();
        }
        for row in self.waiting.drain(..) {
            for (cell, width) in row.iter().zip(&self.widths) {
                write!(into, " {cell:width$} ").expect("writing to a Vec cannot fail");
            }
            into.truncate(into.trim_ascii_end().len());
            into.push(b'\n');
        }
    }
}
