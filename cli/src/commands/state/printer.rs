//! Streams records and changes to standard output in the requested format, in bounded memory.

use ottla_admin::fields::{self, Field};
use ottla_client::record::brief::brief;
use std::io::{self, IsTerminal as _, Write as _};

use ottla_client::csv;
use ottla_client::record::decoded::{Decoded, SCHEMA_COLUMNS, Shown, schema_cells};
use ottla_client::record::put_json;
use ottla_client::row::{self, Changed, Headers, Row, put_headers};
use ottla_client::values::show_time;
use ottla_state::topic::{Change, Entry};
use serde::Serialize;

use super::columns::Columns;
use super::session::clear_progress;
use super::writers::{WRITER_COLUMNS, writer_cells};
use crate::fault::Outcome;
use crate::output::{OutputFormat, lost};

const PIECE_BYTES: usize = 256 << 10;

pub(super) struct Printer {
    format: OutputFormat,
    has_since: bool,
    has_schema_columns: bool,
    columns: Columns,
    text: Vec<u8>,
    headers: Vec<u8>,
}

#[derive(Serialize)]
struct ByField<'a> {
    #[serde(flatten)]
    whole: Changed<'a>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    fields: Vec<Field>,
}

impl Printer {
    pub(super) fn of_records(format: OutputFormat, has_since: bool, is_decoded: bool) -> Printer {
        let mut names = vec![
            "partition",
            "offset",
            "timestamp",
            "key",
            "value",
            "headers",
        ];
        names.extend(has_since.then_some("since"));
        let has_schema_columns = is_decoded && format == OutputFormat::Csv;
        names.extend(SCHEMA_COLUMNS.iter().filter(|_| has_schema_columns));
        names.extend(WRITER_COLUMNS.iter().filter(|_| has_since));
        Printer {
            has_since,
            has_schema_columns,
            ..Printer::new(format, &names)
        }
    }

    pub(super) fn of_changes(format: OutputFormat) -> Printer {
        Printer::new(format, &["change", "key", "field", "before", "after"])
    }

    pub(super) fn new(format: OutputFormat, names: &[&str]) -> Printer {
        let text = match format {
            OutputFormat::Csv => (names.join(",") + "\n").into_bytes(),
            _ => Vec::new(),
        };
        Printer {
            format,
            has_since: false,
            has_schema_columns: false,
            columns: Columns::new(names),
            text,
            headers: Vec::new(),
        }
    }

    pub(super) fn record<'a>(&mut self, mut row: Row<'a, impl Headers<'a>>) -> Outcome {
        match self.format {
            OutputFormat::Json | OutputFormat::Ndjson => row.put_line(&mut self.text),
            OutputFormat::Csv => {
                for number in [row.partition.into(), row.offset, row.timestamp_ms] {
                    put_json(&number, &mut self.text);
                    self.text.push(b',');
                }
                self.headers.clear();
                put_headers(&mut row.headers, &mut self.headers);
                let [key, value] = row.shown().map(Shown::text);
                let since = row.since_ms.map(|ms| ms.to_string());
                let cells = [
                    key,
                    value,
                    Some(&self.headers),
                    since.as_deref().map(str::as_bytes),
                ];
                csv::put_line(&cells[..3 + usize::from(self.has_since)], &mut self.text);
                if self.has_schema_columns {
                    csv::extend_line(&schema_cells(row.shown()), &mut self.text);
                }
                if let Some(writer) = row.writer {
                    let cells = writer_cells(writer).map(|cell| cell.map(Vec::from));
                    csv::extend_line(&cells, &mut self.text);
                }
            }
            OutputFormat::Table => {
                let [key, value] = row.shown().map(Shown::text);
                let mut cells = vec![
                    row.partition.to_string(),
                    row.offset.to_string(),
                    show_time(row.timestamp_ms),
                    brief(key.unwrap_or_default()),
                    value.map_or_else(|| "(deleted)".to_owned(), brief),
                    listed(row.headers),
                ];
                cells.extend(
                    self.has_since
                        .then(|| show_time(row.since_ms.unwrap_or(-1))),
                );
                let writer = row.writer.into_iter().flat_map(writer_cells);
                cells.extend(writer.map(|cell| brief(cell.unwrap_or(b"-"))));
                self.columns.row(cells, &mut self.text);
            }
        }
        self.write_from(PIECE_BYTES)
    }

    pub(super) fn change(&mut self, change: &Change, decoded: &[Decoded; 2]) -> Outcome {
        let whole = Changed::new(change, decoded);
        let values = [whole.before, whole.after].map(Shown::text);
        let fields = fields::between(values[0], values[1]);
        if matches!(self.format, OutputFormat::Json | OutputFormat::Ndjson) {
            put_json(&ByField { whole, fields }, &mut self.text);
            self.text.push(b'\n');
            return self.write_from(PIECE_BYTES);
        }
        let ids = whole.before.schema_id().zip(whole.after.schema_id());
        let ids = ids.filter(|(old, new)| old != new);
        let only_bytes_differ = ids.is_none() && whole.before.bytes != whole.after.bytes;
        if fields.is_empty() && (values[0] != values[1] || only_bytes_differ) {
            self.part(&whole, None, values);
        }
        if let Some((old, new)) = ids {
            let ids = [old, new].map(ToString::to_string);
            self.part(
                &whole,
                Some("schema"),
                ids.each_ref().map(|id| Some(id.as_bytes())),
            );
        }
        for one in &fields {
            let sides = [&one.before, &one.after].map(|side| Some(side.as_ref()?.get().as_bytes()));
            self.part(&whole, Some(&one.field), sides);
        }
        if let (Some(old), Some(new)) = (&change.before, &change.after)
            && old.record.headers != new.record.headers
        {
            let [old, new] = [old, new].map(|one: &Entry| listed(row::of_entry(one).headers));
            self.part(
                &whole,
                Some("headers"),
                [Some(old.as_bytes()), Some(new.as_bytes())],
            );
        }
        self.write_from(PIECE_BYTES)
    }

    fn part(&mut self, of: &Changed<'_>, field: Option<&str>, [old, new]: [Option<&[u8]>; 2]) {
        let cells = [
            Some(of.change.as_bytes()),
            of.key.text(),
            field.map(str::as_bytes),
            old,
            new,
        ];
        self.cells(&cells);
    }

    fn cells(&mut self, cells: &[Option<&[u8]>]) {
        if self.format == OutputFormat::Csv {
            return csv::put_line(cells, &mut self.text);
        }
        let cells = cells.iter().map(|cell| brief(cell.unwrap_or(b"-")));
        self.columns.row(cells.collect(), &mut self.text);
    }

    /// Prints `json` as a line, or else the cells.
    pub(super) fn line(&mut self, json: &impl Serialize, cells: &[Option<&[u8]>]) -> Outcome {
        if matches!(self.format, OutputFormat::Json | OutputFormat::Ndjson) {
            put_json(json, &mut self.text);
            self.text.push(b'\n');
        } else {
            self.cells(cells);
        }
        self.write_from(PIECE_BYTES)
    }

    pub(super) fn finish(mut self) -> Outcome {
        self.columns.flush(&mut self.text);
        self.write_from(0)
    }

    fn write_from(&mut self, least_bytes: usize) -> Outcome {
        if self.text.len() < least_bytes {
            return Ok(());
        }
        let mut output = io::stdout();
        // Lock standard error, so that the fetching thread cannot print progress between these
        // lines.
        let terminal = output.is_terminal().then(|| io::stderr().lock());
        if terminal.is_some() {
            clear_progress();
        }
        let written = output.write_all(&self.text).and_then(|()| output.flush());
        self.text.clear();
        written.map_err(|error| lost(&error))
    }
}

pub(super) fn listed<'a>(headers: impl Headers<'a>) -> String {
    let pairs = headers.map(|(key, value)| match value {
        Some(value) => format!("{}={}", brief(key), brief(value)),
        None => brief(key),
    });
    Vec::from_iter(pairs).join(",")
}
