//! How results are shown: tables for people, JSON for programs.
//!
//! A command builds one [`Table`]; the chosen [`OutputFormat`] decides what comes out. Standard
//! output carries data only; progress and hints go to standard error.

use ottla_client::consumer::place::Place;
use ottla_client::csv;
use ottla_client::values::show_time;
use std::ffi::OsStr;
use std::io::{self, IsTerminal, Write};
use std::sync::OnceLock;

use clap::ValueEnum;
use clap::builder::{EnumValueParser, PossibleValue, TypedValueParser};
use clap::error::{ContextKind, ContextValue};
use serde_json::{Map, Value};

use crate::fault::{Exit, Fault, Outcome};
use crate::tips::runnable;

pub(crate) const CLEAR_SCREEN: &str = "\x1b[H\x1b[2J";

/// What `-o` takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum OutputFormat {
    /// Columns for people.
    Table,
    /// One JSON document; of records one object per line.
    Json,
    /// One JSON object per line.
    Ndjson,
    /// Comma-separated values with a header line.
    Csv,
}

/// Reads [`OutputFormat`]; who writes `consume -o end`, as for other consumers, is told of
/// --offset.
#[derive(Clone)]
pub(crate) struct OutputParser;

impl TypedValueParser for OutputParser {
    type Value = OutputFormat;

    fn parse_ref(
        &self,
        command: &clap::Command,
        argument: Option<&clap::Arg>,
        value: &OsStr,
    ) -> Result<OutputFormat, clap::Error> {
        let parser = EnumValueParser::<OutputFormat>::new();
        let parsed = parser.parse_ref(command, argument, value);
        parsed.map_err(|mut error| {
            if command.get_name() == "consume" {
                let tip = format!("where to begin is --offset {}", value.display());
                let tips = ContextValue::StyledStrs(vec![tip.into()]);
                error.insert(ContextKind::Suggested, tips);
            }
            error
        })
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        let formats = OutputFormat::value_variants().iter();
        Some(Box::new(formats.filter_map(ValueEnum::to_possible_value)))
    }
}

/// Rows under named columns. Cells are JSON values, so that programs get numbers and lists, not
/// text.
pub(crate) struct Table {
    columns: Vec<&'static str>,
    rows: Vec<Vec<Value>>,
}

impl Table {
    /// `columns` are lower_snake_case names: JSON keys as they are, table headings in capitals.
    pub(crate) fn new(columns: &[&'static str]) -> Self {
        Self {
            columns: columns.to_vec(),
            rows: Vec::new(),
        }
    }

    pub(crate) fn row(&mut self, cells: Vec<Value>) {
        assert!(
            cells.len() == self.columns.len(),
            "a row has one cell per column"
        );
        self.rows.push(cells);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Writes the table to standard output.
    pub(crate) fn print(&self, format: OutputFormat) {
        put(&self.text(format));
    }

    /// The table as it is written, with the end of its last line.
    pub(crate) fn text(&self, format: OutputFormat) -> String {
        let mut text = match format {
            OutputFormat::Table => self.as_text(),
            OutputFormat::Json => {
                let all: Vec<Value> = self.objects().collect();
                serde_json::to_string_pretty(&all).unwrap_or_default()
            }
            OutputFormat::Ndjson => self
                .objects()
                .map(|row| row.to_string())
                .collect::<Vec<_>>()
                .join("\n"),
            OutputFormat::Csv => self.as_csv(),
        };
        if !text.is_empty() {
            text.push('\n');
        }
        text
    }

    /// Each row as a JSON object.
    pub(crate) fn objects(&self) -> impl Iterator<Item = Value> + '_ {
        self.rows.iter().map(|row| {
            let pairs = self.columns.iter().zip(row);
            Value::Object(
                pairs
                    .map(|(key, cell)| ((*key).to_owned(), cell.clone()))
                    .collect::<Map<_, _>>(),
            )
        })
    }

    fn as_text(&self) -> String {
        let mut table = comfy_table::Table::new();
        table.load_style(comfy_table::presets::NOTHING);
        table.set_header(
            self.columns
                .iter()
                .map(|name| name.to_uppercase().replace('_', "-")),
        );
        for row in &self.rows {
            table.add_row(row.iter().map(cell_text));
        }
        table.trim_fmt()
    }

    fn as_csv(&self) -> String {
        let mut text = self.columns.join(",").into_bytes();
        for row in &self.rows {
            for (index, cell) in row.iter().enumerate() {
                text.push(if index == 0 { b'\n' } else { b',' });
                match cell_text(cell).as_str() {
                    "-" => text.push(b'-'),
                    cell => csv::put_cell(cell.as_bytes(), &mut text),
                }
            }
        }
        String::from_utf8_lossy(&text).into_owned()
    }
}

fn cell_text(cell: &Value) -> String {
    match cell {
        Value::Null => "-".to_owned(),
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(cell_text).collect::<Vec<_>>().join(","),
        other => other.to_string(),
    }
}

/// Why standard output did not take what [`put`] gave it.
static NOT_WRITTEN: OnceLock<String> = OnceLock::new();

/// Data to standard output; false when nobody reads it any more (`| head`), which is not an error.
/// Any other failure is one at the end of the command, see [`all_written`].
pub(crate) fn put(text: &str) -> bool {
    put_bytes(text.as_bytes())
}

/// The same for what need not be text.
pub(crate) fn put_bytes(bytes: &[u8]) -> bool {
    let mut output = io::stdout();
    let written = output.write_all(bytes).and_then(|()| output.flush());
    match &written {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            NOT_WRITTEN.get_or_init(|| error.to_string());
        }
        _ => {}
    }
    written.is_ok()
}

/// Whether everything that was [`put`] has left.
pub(crate) fn all_written() -> Outcome {
    NOT_WRITTEN
        .get()
        .map_or(Ok(()), |why| Err(not_written(why)))
}

pub(crate) fn not_written(why: &str) -> Fault {
    Fault::new("E1004", Exit::Failed, "cannot write to standard output").why(why)
}

/// Whoever read a pipe and has gone (`| head`) knows it; what is left of the records did not arrive
/// all the same, and the exit code says so.
pub(crate) fn lost(error: &io::Error) -> Fault {
    match error.kind() {
        io::ErrorKind::BrokenPipe => {
            let what = "nobody reads standard output any more";
            Fault::new("E1004", Exit::Failed, what).told()
        }
        _ => not_written(&error.to_string()),
    }
}

/// Which instant a time was taken for, unless the text says so itself.
pub(crate) fn say_instant(text: &str, time_ms: i64) {
    if !text.ends_with('Z') {
        say(&format!("{text} is {}", show_time(time_ms)));
    }
}

pub(crate) fn say_place(text: &str, place: Place) {
    if let Place::TimeMs(time_ms) = place {
        say_instant(text, time_ms);
    }
}

/// A line for the person at the terminal; standard output stays clean.
pub(crate) fn say(text: &str) {
    say_as_it_is(&runnable(text));
}

/// The same for programs, whose tips are runnable already.
pub(crate) fn say_as_it_is(text: &str) {
    let _closed_pipe = writeln!(io::stderr(), "{text}");
}

/// Asks before something that cannot be undone. Without a terminal the answer is no.
pub(crate) fn confirmed(question: &str) -> bool {
    if !io::stdin().is_terminal() {
        return false;
    }
    let mut line = String::new();
    let asked = write!(io::stderr(), "{question} [y/N] ").and_then(|()| io::stderr().flush());
    asked
        .and_then(|()| io::stdin().read_line(&mut line))
        .is_ok()
        && matches!(line.trim(), "y" | "Y" | "yes")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn sample() -> Table {
        let mut table = Table::new(&["name", "partition_count", "isr"]);
        table.row(vec![json!("a,b"), json!(3), json!([1, 2])]);
        table
    }

    #[test]
    fn a_program_gets_numbers_and_lists_and_a_person_gets_columns() {
        let object = sample().objects().next().unwrap();
        assert_eq!(
            object,
            json!({"name": "a,b", "partition_count": 3, "isr": [1, 2]})
        );
        let text = sample().as_text();
        assert!(
            text.contains("PARTITION-COUNT") && text.contains("1,2"),
            "{text}"
        );
    }

    #[test]
    fn csv_quotes_what_holds_a_comma() {
        assert_eq!(
            sample().as_csv(),
            "name,partition_count,isr\n\"a,b\",3,\"1,2\""
        );
    }
}
