//! Prints records to standard output in the requested format.

use std::io::{self, BufWriter, IsTerminal, StdoutLock, Write};

use ottla_client::csv;
use ottla_client::record::decoded::{SCHEMA_COLUMNS, schema_cells};
use ottla_client::record::{Record, put_json};
use ottla_client::row::put_headers;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::fault::Outcome;
use crate::output::{OutputFormat, log_notice, lost};
use crate::record_format::RecordFormat;

enum Form {
    Pattern(RecordFormat),
    /// One JSON object per line.
    Json,
    Csv,
}

pub(super) struct Printer {
    form: Form,
    output: BufWriter<StdoutLock<'static>>,
    text: Vec<u8>,
    /// Standard output is a terminal, and the "waiting" notice has not been printed yet.
    shows_idle_notice: bool,
    has_schema_columns: bool,
    /// Bare values go to a file or a pipe, and none has had a line break yet.
    warns_of_line_breaks: bool,
}

impl Printer {
    pub(super) fn new(pattern: Option<&str>, output: OutputFormat) -> Outcome<Self> {
        let form = match (pattern, output) {
            (Some(pattern), _) => Form::Pattern(RecordFormat::parse(pattern)?),
            (None, OutputFormat::Table) => Form::Pattern(RecordFormat::parse("%v\\n")?),
            (None, OutputFormat::Csv) => Form::Csv,
            (None, OutputFormat::Json | OutputFormat::Ndjson) => Form::Json,
        };
        let mut text = Vec::new();
        if matches!(form, Form::Csv) {
            text.extend_from_slice(b"topic,partition,offset,timestamp,key,value,headers\n");
        }
        let is_bare = pattern.is_none() && output == OutputFormat::Table;
        let output = BufWriter::new(io::stdout().lock());
        Ok(Self {
            form,
            output,
            text,
            shows_idle_notice: io::stdout().is_terminal(),
            has_schema_columns: false,
            warns_of_line_breaks: is_bare && !io::stdout().is_terminal(),
        })
    }

    /// Adds the column for the records of a share group to the CSV header.
    pub(super) fn with_delivery_counts(mut self) -> Self {
        if self.text.pop().is_some() {
            self.text.extend_from_slice(b",delivery_count\n");
        }
        self
    }

    /// Adds the columns with which an import encodes decoded records again to the CSV header.
    pub(super) fn with_schema_columns(mut self, is_decoded: bool) -> Self {
        self.has_schema_columns = is_decoded && matches!(self.form, Form::Csv);
        if self.has_schema_columns {
            csv::extend_line(
                &SCHEMA_COLUMNS.map(|name| Some(name.into())),
                &mut self.text,
            );
        }
        self
    }

    pub(super) fn print(&mut self, record: &Record) -> Outcome {
        let value = record.shown_value().text().unwrap_or_default();
        if self.warns_of_line_breaks && memchr::memchr(b'\n', value).is_some() {
            self.warns_of_line_breaks = false;
            log_notice(
                "warning: a value contains a line break, so the lines of this output are not its \
                 records; -o json exports records, and --decode shows those with a schema",
            );
        }
        match &self.form {
            Form::Pattern(format) => format.write(record, &mut self.text),
            Form::Json => {
                put_json(record, &mut self.text);
                self.text.push(b'\n');
            }
            Form::Csv => csv_line(record, &mut self.text),
        }
        if self.has_schema_columns {
            let cells = schema_cells([record.shown_key(), record.shown_value()]);
            csv::extend_line(&cells, &mut self.text);
        }
        let written = self.output.write_all(&self.text);
        self.text.clear();
        written.map_err(|error| lost(&error))
    }

    /// Writes all buffered output to standard output.
    pub(super) fn flush(&mut self) -> Outcome {
        let written = self.output.write_all(&self.text);
        self.text.clear();
        let flushed = written.and_then(|()| self.output.flush());
        flushed.map_err(|error| lost(&error))
    }

    /// Called when a fetch returned no records.
    pub(super) fn idle(&mut self) -> Outcome {
        if std::mem::take(&mut self.shows_idle_notice) {
            log_notice("waiting for more records; press Ctrl-C to stop");
        }
        self.check_output_open()
    }

    /// Fails if standard output is a closed pipe. Without this check, a closed pipe would be
    /// noticed only when the next record is written.
    pub(super) fn check_output_open(&self) -> Outcome {
        let stdout = io::stdout();
        let mut asked = [PollFd::new(&stdout, PollFlags::empty())];
        let at_once = Timespec::default();
        let polled = poll(&mut asked, Some(&at_once));
        if polled.is_ok() && asked[0].revents().contains(PollFlags::ERR) {
            Err(lost(&io::ErrorKind::BrokenPipe.into()))
        } else {
            Ok(())
        }
    }
}

fn csv_line(record: &Record, into: &mut Vec<u8>) {
    csv::put_cell(record.topic.as_bytes(), into);
    let partition = record.partition;
    let offset = record.offset;
    let time = record.timestamp_ms;
    into.extend_from_slice(format!(",{partition},{offset},{time},").as_bytes());
    let pairs = record.headers.iter();
    let mut headers = Vec::new();
    put_headers(
        pairs.map(|(key, value)| (&key[..], value.as_deref())),
        &mut headers,
    );
    let key = record.shown_key().text();
    let value = record.shown_value().text();
    csv::put_line(&[key, value, Some(&headers)], into);
    if let Some(count) = record.delivery_count {
        into.pop();
        into.extend_from_slice(format!(",{count}\n").as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_of_csv_keeps_commas_line_ends_and_nulls() {
        let record = Record {
            topic: "t".into(),
            partition: 1,
            offset: 2,
            timestamp_ms: 3,
            value: Some(b"a,\"b\"\n".to_vec()),
            ..Record::default()
        };
        let mut line = Vec::new();
        csv_line(&record, &mut line);
        assert_eq!(line, b"t,1,2,3,,\"a,\"\"b\"\"\n\",[]\n");
    }
}
