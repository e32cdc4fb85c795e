//! `--input csv`: finds the header line, and separates the rows from titles and comments.

use ottla_client::csv::{self, Row};
use ottla_registry::encoder::Encoder;

use super::csv_columns::Columns;
use super::input::{LINE_SIZE_BYTES_MAX, Line};
use super::structured::{InputArgs, Read};
use crate::fault::{Fault, Outcome};
use crate::output::notice;

/// After this many lines with one cell, they are the rows of a table and not titles.
const TITLES_MAX: usize = 8;
/// At most this many skipped lines are reported.
const SKIPPED_SHOWN_MAX: u64 = 5;

pub(super) struct CsvInput<'a> {
    args: &'a InputArgs,
    /// The encoder of the values, whose schema gives the columns their types.
    encoder: Option<Encoder>,
    separator: Option<u8>,
    /// The header has a space after each separator, so such spaces belong to no cell.
    is_padded: bool,
    /// The number and the cell count of the last comment line above the header.
    comment: Option<(u64, usize)>,
    /// The lines that are either titles, or the start of a table with one column.
    undecided: Vec<(u64, Vec<u8>)>,
    /// It exists from the header line on.
    reader: Option<csv::Reader>,
    columns: Option<Columns<'a>>,
    /// The first line number and the size of the row being read.
    row_line: u64,
    row_bytes: usize,
    skipped: u64,
}

impl<'a> CsvInput<'a> {
    pub(super) fn new(args: &'a InputArgs, encoder: Option<Encoder>) -> Self {
        CsvInput {
            args,
            encoder,
            separator: args.separator,
            is_padded: false,
            comment: None,
            undecided: Vec::new(),
            reader: None,
            columns: None,
            row_line: 0,
            row_bytes: 0,
            skipped: 0,
        }
    }

    pub(super) fn read(&mut self, Line { number, content }: Line) -> Outcome<Vec<Read>> {
        // An unreadable line may have opened or closed a quote, so no later row can be parsed.
        let mut line = content.map_err(|why| unreadable(number, &why))?;
        line.extend((line.last() != Some(&b'\n')).then_some(b'\n'));
        match self.reader {
            Some(_) => self.rows(number, &line),
            None => self.above_header(number, line),
        }
    }

    /// Takes the undecided lines as a table with one column.
    pub(super) fn decide(&mut self) -> Outcome<Vec<Read>> {
        let mut all = Vec::new();
        for (number, line) in std::mem::take(&mut self.undecided) {
            all.extend(self.rows(number, &line)?);
        }
        Ok(all)
    }

    pub(super) fn finish(&mut self) -> Outcome<Vec<Read>> {
        let all = self.decide()?;
        if self.reader.as_ref().is_some_and(csv::Reader::is_in_quotes) {
            return Err(unreadable(self.row_line, "a quoted cell is not closed"));
        }
        if let Some(line) = self.args.header_line.filter(|_| self.columns.is_none()) {
            return Err(unreadable(
                line,
                "the input ends before the line of --header-line",
            ));
        }
        if self.skipped > SKIPPED_SHOWN_MAX {
            notice!("warning: {} lines were skipped in all", self.skipped);
        }
        Ok(all)
    }

    fn above_header(&mut self, number: u64, line: Vec<u8>) -> Outcome<Vec<Read>> {
        // Excel declares the separator with a line such as `sep=;`.
        if let [b's', b'e', b'p', b'=', separator, b'\r' | b'\n', ..] = line[..] {
            self.separator = Some(separator);
            return Ok(Vec::new());
        }
        let is_blank = line.iter().all(|byte| b",;| \t\r\n".contains(byte));
        match self.args.header_line {
            Some(header) if number < header => return Ok(Vec::new()),
            Some(_) => return self.rows(number, &line),
            None if is_blank && self.undecided.is_empty() => return Ok(Vec::new()),
            None => {}
        }
        let cells = self.cells(&line);
        let filled = cells.iter().filter(|cell| !cell.is_empty()).count();
        let is_header = self.names_known_columns(&cells);
        // A column of row numbers is often named `#`.
        let is_comment = cells
            .first()
            .is_some_and(|it| it.starts_with('#') && (it != "#" || filled == 1));
        let is_comment = (is_comment && !is_header) || line.starts_with(b"# ");
        if is_comment && self.undecided.is_empty() {
            self.comment = Some((number, filled));
            self.skip(number, "a comment");
            return Ok(Vec::new());
        }
        if is_header {
            for (title, _) in std::mem::take(&mut self.undecided) {
                self.skip(title, "above the header");
            }
            return self.rows(number, &line);
        }
        if filled < 2 {
            let is_whole = !cells.is_empty() || is_blank;
            self.undecided.push((number, line));
            let waits = is_whole && self.undecided.len() <= TITLES_MAX;
            return if waits { Ok(Vec::new()) } else { self.decide() };
        }
        let alike = self
            .comment
            .filter(|(_, count)| *count == filled)
            .map(|(line, _)| line);
        match self.undecided.first().map(|(line, _)| *line).or(alike) {
            Some(other) => Err(Fault::usage(format!(
                "the header of the CSV may be line {other} or line {number}"
            ))
            .why(format!("line {other} looks like a title or a comment"))
            .hint(format!(
                "choose with --header-line {number} or --header-line {other}"
            ))),
            None => self.rows(number, &line),
        }
    }

    /// Whether the cells include `key` and `value`, the columns that the flags name, or the fields
    /// of the schema.
    fn names_known_columns(&self, cells: &[String]) -> bool {
        let has = |name: &str| cells.iter().any(|cell| cell.eq_ignore_ascii_case(name));
        let has_all = |names: Vec<String>| !names.is_empty() && names.iter().all(|name| has(name));
        let named = self.args.key_column.iter().chain(&self.args.value_column);
        (has("key") && has("value"))
            || has_all(named.chain(&self.args.json_columns).cloned().collect())
            || self
                .encoder
                .as_ref()
                .is_some_and(|it| has_all(it.schema.top_level_fields()))
    }

    /// Returns the trimmed cells of one line, or none if a quote stays open.
    fn cells(&self, line: &[u8]) -> Vec<String> {
        let separator = self.separator.unwrap_or_else(|| csv::separator_of(line));
        let row = csv::Reader::new(separator).read(line).into_iter().next();
        let text = |cell: Option<Vec<u8>>| {
            String::from_utf8_lossy(&cell.unwrap_or_default())
                .trim()
                .to_owned()
        };
        row.into_iter().flatten().map(text).collect()
    }

    /// Whether a line below the header is a comment. A row may begin with `#` too, as in `#42,x`.
    fn is_comment(&self, line: &[u8]) -> Result<bool, &'static str> {
        let Some(columns) = self.columns.as_ref().filter(|_| line.starts_with(b"#")) else {
            return Ok(false);
        };
        let count = self.cells(line).len();
        match line.starts_with(b"# ") {
            _ if columns.begins_with_position() => Ok(true),
            true if count == columns.count() => Err(
                "the line may be a comment or a row; remove it, or put its first cell in quotes",
            ),
            has_space => Ok(has_space || (count == 1 && columns.count() > 1)),
        }
    }

    fn rows(&mut self, number: u64, line: &[u8]) -> Outcome<Vec<Read>> {
        if !self.reader.as_ref().is_some_and(csv::Reader::is_in_quotes) {
            (self.row_line, self.row_bytes) = (number, 0);
            match self.is_comment(line) {
                Ok(false) => {}
                Ok(true) => {
                    self.skip(number, "a comment");
                    return Ok(Vec::new());
                }
                Err(why) => return Ok(vec![(number, Err(why.to_owned()))]),
            }
        }
        let (number, last) = (self.row_line, number);
        self.row_bytes += line.len();
        if self.row_bytes > LINE_SIZE_BYTES_MAX {
            return Err(unreadable(
                number,
                "a quoted cell is not closed within 64 MiB",
            ));
        }
        let separator = *self
            .separator
            .get_or_insert_with(|| csv::separator_of(line));
        let reader = self.reader.get_or_insert_with(|| {
            let mut later = line.split(|byte| *byte == separator).skip(1).peekable();
            self.is_padded = later.peek().is_some() && later.all(|cell| cell.starts_with(b" "));
            csv::Reader::new(separator)
        });
        let mut rows = Vec::new();
        for (index, piece) in line.split_inclusive(|byte| *byte == separator).enumerate() {
            let is_padding = self.is_padded && index > 0 && !reader.is_in_quotes();
            let spaces = piece.iter().take_while(|byte| is_padding && **byte == b' ');
            rows.extend(reader.read(&piece[spaces.count()..]));
        }
        if reader.take_stray_text() {
            let why = format!(
                "text follows a closing quote in line {last}; close each quoted cell, and double \
                 the quotes inside it"
            );
            // If the row spans lines, it is not known where the next one begins.
            if last > number || reader.is_in_quotes() || self.columns.is_none() {
                return Err(unreadable(number, &why));
            }
            return Ok(vec![(number, Err(why))]);
        }
        if rows.len() > 1 && self.columns.is_some() {
            let why = "the row has a CR outside of quotes, but other lines end with LF";
            return Ok(vec![(number, Err(why.to_owned()))]);
        }
        let mut all = Vec::new();
        for cells in rows.into_iter().map(texts) {
            match (&self.columns, cells) {
                (None, cells) => {
                    let columns = cells.and_then(|cells| {
                        Columns::new(self.args, number, cells, self.encoder.take())
                    });
                    self.columns = Some(columns.map_err(|why| unreadable(number, &why))?);
                }
                (_, Ok(cells)) if cells.iter().flatten().all(|it| it.trim().is_empty()) => {}
                (Some(columns), Ok(cells)) if columns.is_header(&cells) => {
                    self.skip(number, "a repeated header")
                }
                (Some(columns), cells) => {
                    all.push((number, cells.and_then(|it| columns.record(&it))))
                }
            }
        }
        Ok(all)
    }

    fn skip(&mut self, number: u64, what: &str) {
        self.skipped += 1;
        if self.skipped <= SKIPPED_SHOWN_MAX {
            notice!("warning: line {number} is skipped, because it is {what}");
        }
    }
}

fn texts(row: Row) -> Result<Vec<Option<String>>, String> {
    let text = |cell: Option<Vec<u8>>| cell.map(String::from_utf8).transpose();
    let all: Result<_, _> = row.into_iter().map(text).collect();
    all.map_err(|_| "the row is not UTF-8; save the file as CSV in UTF-8".to_owned())
}

fn unreadable(line: u64, why: &str) -> Fault {
    Fault::usage(format!("the CSV cannot be read from line {line} on")).why(why)
}
