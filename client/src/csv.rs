//! The CSV dialect that all commands write and read.
//!
//! A cell that a spreadsheet would evaluate as a formula is prefixed with `'`, and bytes that are
//! not UTF-8 are written as `base64:...`. Null is an empty cell, and the empty string is `""`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;

pub const BINARY: &str = "base64:";
const SEPARATORS: [u8; 4] = *b"|\t;,";

/// Appends a cell, quoted only if necessary.
pub fn put_quoted(bytes: &[u8], into: &mut Vec<u8>) {
    // Also quote semicolons and tabs, which a spreadsheet may treat as separators.
    if !bytes.iter().any(|byte| b",;\t\"\r\n".contains(byte)) {
        return into.extend_from_slice(bytes);
    }
    into.push(b'"');
    for byte in bytes {
        into.push(*byte);
        if *byte == b'"' {
            into.push(b'"');
        }
    }
    into.push(b'"');
}

pub fn put_cell(bytes: &[u8], into: &mut Vec<u8>) {
    match std::str::from_utf8(bytes) {
        Ok(text) if needs_apostrophe(text) => put_quoted(&[b"'", bytes].concat(), into),
        Ok(_) => put_quoted(bytes, into),
        Err(_) => into.extend([BINARY, &BASE64.encode(bytes)].concat().bytes()),
    }
}

/// Appends one row, including its line ending.
pub fn put_line(cells: &[Option<&[u8]>], into: &mut Vec<u8>) {
    for (index, cell) in cells.iter().enumerate() {
        into.extend((index > 0).then_some(b','));
        match cell {
            None => {}
            Some([]) => into.extend_from_slice(b"\"\""),
            Some(bytes) => put_cell(bytes, into),
        }
    }
    into.push(b'\n');
}

/// Adds cells to the row that was appended last.
pub fn extend_line(cells: &[Option<Vec<u8>>], into: &mut Vec<u8>) {
    into.pop();
    into.push(b',');
    put_line(&Vec::from_iter(cells.iter().map(Option::as_deref)), into);
}

/// Whether a spreadsheet would evaluate the text as a formula, or the text starts like an escaped
/// or base64 cell.
fn needs_apostrophe(text: &str) -> bool {
    let is_negative_number = || text.starts_with('-') && text.parse().is_ok_and(f64::is_finite);
    let is_formula = text.trim_start().starts_with(['=', '+', '-', '@']) && !is_negative_number();
    is_formula || text.starts_with(['\t', '\r', '\'']) || text.starts_with(BINARY)
}

/// Decodes a cell. The inverse of [`put_cell`].
pub fn bytes_of(cell: &str) -> Vec<u8> {
    let binary = cell.strip_prefix(BINARY);
    let binary = binary.and_then(|encoded| BASE64.decode(encoded).ok());
    binary.unwrap_or_else(|| without_apostrophe(cell).into())
}

pub fn without_apostrophe(cell: &str) -> &str {
    let rest = cell.strip_prefix('\'');
    rest.filter(|rest| needs_apostrophe(rest)).unwrap_or(cell)
}

/// Detects the separator: the most frequent one outside quotes in the first line of `text`, or a
/// comma if there is none.
pub fn separator_of(text: &[u8]) -> u8 {
    let bare = text.split(|byte| *byte == b'"').step_by(2).flatten();
    let line = bare.take_while(|byte| !b"\r\n".contains(byte));
    let count = |separator: &u8| line.clone().filter(|byte| *byte == separator).count();
    SEPARATORS.into_iter().max_by_key(count).unwrap_or(b',')
}

/// The cells of one row; `None` is null.
pub type Row = Vec<Option<Vec<u8>>>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Within {
    Text,
    Quotes,
    /// After a quote inside a quoted cell. It either closes the cell or is the first half of an
    /// escaped quote.
    BehindQuote,
}

/// An incremental CSV parser. A row ends at CR or LF outside quotes, and empty lines are skipped.
pub struct Reader {
    separator: u8,
    within: Within,
    row: Row,
    cell: Option<Vec<u8>>,
    /// Whether the current cell began with a quote.
    is_quoted: bool,
    has_stray_text: bool,
}

impl Reader {
    pub fn new(separator: u8) -> Reader {
        Reader {
            separator,
            within: Within::Text,
            row: Row::new(),
            cell: None,
            is_quoted: false,
            has_stray_text: false,
        }
    }

    /// Parses the next chunk, and returns the rows that it completes.
    pub fn read(&mut self, bytes: &[u8]) -> Vec<Row> {
        bytes.iter().filter_map(|byte| self.take(*byte)).collect()
    }

    pub fn is_in_quotes(&self) -> bool {
        self.within == Within::Quotes
    }

    /// Returns whether text has followed a closing quote since the last call.
    pub fn take_stray_text(&mut self) -> bool {
        std::mem::take(&mut self.has_stray_text)
    }

    fn take(&mut self, byte: u8) -> Option<Row> {
        self.is_quoted &= self.cell.is_some();
        let before = std::mem::replace(&mut self.within, Within::Text);
        let is_blank = |cell: &Vec<u8>| cell.iter().all(|byte| *byte == b' ');
        match (before, byte) {
            (Within::Quotes, b'"') => self.within = Within::BehindQuote,
            (Within::Quotes, _) | (Within::BehindQuote, b'"') => {
                self.cell.get_or_insert_default().push(byte);
                self.within = Within::Quotes;
            }
            (_, b'"') if self.cell.as_ref().is_none_or(is_blank) => {
                self.cell = Some(Vec::new());
                self.is_quoted = true;
                self.within = Within::Quotes;
            }
            (_, b'\r' | b'\n') if self.row.is_empty() && self.cell.is_none() => {}
            (_, b'\r' | b'\n') => {
                self.row.push(self.cell.take());
                return Some(std::mem::take(&mut self.row));
            }
            _ if byte == self.separator => self.row.push(self.cell.take()),
            _ => {
                self.has_stray_text |= self.is_quoted && !byte.is_ascii_whitespace();
                self.cell.get_or_insert_default().push(byte);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn cell() -> impl Strategy<Value = Option<Vec<u8>>> {
        let pattern = r#"(?-u)([,;"\r\n\t '=@a\xff-]|base64:){0,4}"#;
        proptest::option::of(proptest::string::bytes_regex(pattern).unwrap())
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: proptest::test_runner::RngSeed::Fixed(1),
            cases: 2_000,
            ..ProptestConfig::default()
        })]

        #[test]
        fn any_cells_are_read_back_and_none_begins_like_a_formula(
            cells in [cell(), cell(), cell()],
        ) {
            let mut text = Vec::new();
            put_line(&cells.each_ref().map(Option::as_deref), &mut text);
            let rows = Reader::new(separator_of(&text)).read(&text);
            prop_assert_eq!(rows.len(), 1);
            let read = rows[0].iter().map(|cell| {
                let cell = str::from_utf8(cell.as_ref()?).unwrap();
                assert!(!cell.trim_start().starts_with(['=', '@', '-']), "{cell}");
                Some(bytes_of(cell))
            });
            prop_assert_eq!(Vec::from_iter(read), cells);
        }
    }
}
