//! Keys and values, which may be any bytes, as cells for a terminal, and a
//! table that is written while its rows still come.

use std::io::Write as _;

use base64::display::Base64Display;
use base64::engine::general_purpose::STANDARD as BASE64;
use ottla_client::csv::BINARY;

const LETTERS_MAX: usize = 200;
/// So many rows decide how wide the columns are.
const MEASURED_ROWS: usize = 1_000;
/// A cell that is so much longer than most pushes the rest of its own row aside, and no other.
const OUTLIER_LETTERS: usize = 50;

/// On one line, not too long, and with nothing that a terminal would obey.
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

/// A key in a sentence. An empty one has its quotes already.
pub(super) fn quoted(bytes: &[u8]) -> String {
    match bytes {
        [] => brief(bytes),
        _ => format!("\"{}\"", brief(bytes)),
    }
}

/// Looks like [`crate::output::Table`], which holds all its rows. Without rows it is nothing.
pub(super) struct Columns {
    waiting: Vec<Vec<String>>,
    /// Empty until they are measured.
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
                write!(into, " {cell:width$} ").expect("memory takes everything");
            }
            into.truncate(into.trim_ascii_end().len());
            into.push(b'\n');
        }
    }
}
