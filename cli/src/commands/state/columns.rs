//! Prints a table while its rows are still arriving.

use std::io::Write as _;

/// The column widths are computed from this many rows.
const MEASURED_ROWS: usize = 1_000;
/// A cell that exceeds the median width by more than this does not widen its column. It only shifts
/// the rest of its own row.
const OUTLIER_LETTERS: usize = 50;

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
