//! Output formatting: tables for people, JSON for programs.
//!
//! A command builds one [`Table`], and the chosen [`OutputFormat`] determines how it is printed.
//! Standard output carries only data; progress and hints go to standard error.

use ottla_client::consumer::place::ReadPosition;
use ottla_client::csv;
use ottla_client::values::show_time;
use std::ffi::OsStr;
use std::io::{self, IsTerminal, Write};
use std::sync::OnceLock;

use clap::ValueEnum;
use clap::builder::{EnumValueParser, PossibleValue, TypedValueParser};
use clap::error::{ContextKind, ContextValue};
use serde_json::Value;

use crate::fault::{Exit, Fault, Outcome};
use crate::progress::clear_progress;
use crate::tips::runnable;

pub(crate) const CLEAR_SCREEN: &str = "\x1b[H\x1b[2J";

/// Builds the cells of a table row from values that can be serialized.
macro_rules! cells {
    ($($cell:expr),+ $(,)?) => {
        vec![$(serde_json::json!($cell)),+]
    };
}

/// Builds a [`Table`] from `"column" => cell` pairs. With a leading `for item in items;`, which
/// `let` statements may follow, the table has one row per item; otherwise it has a single row.
macro_rules! table {
    (
        for $item:pat in $items:expr;
        $(let $name:pat = $value:expr;)*
        $($column:literal => $cell:expr,)+
    ) => {{
        let mut table = $crate::output::Table::new(&[$($column),+]);
        for $item in $items {
            $(let $name = $value;)*
            table.row($crate::output::cells![$($cell),+]);
        }
        table
    }};
    ($($column:literal => $cell:expr,)+) => {{
        let mut table = $crate::output::Table::new(&[$($column),+]);
        table.row($crate::output::cells![$($cell),+]);
        table
    }};
}

/// Formats a message and prints it with [`log_notice`].
macro_rules! notice {
    ($($arguments:tt)+) => {
        $crate::output::log_notice(&format!($($arguments)+))
    };
}

pub(crate) use {cells, notice, table};

/// The values of `-o`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum OutputFormat {
    /// Aligned columns.
    Table,
    /// One JSON document; for records, one object per line.
    Json,
    /// One JSON object per line.
    Ndjson,
    /// Comma-separated values with a header line.
    Csv,
}

/// Parses [`OutputFormat`]. For `consume -o end`, where other consumers take an offset, the error
/// suggests `--offset`.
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
                let tip = format!(
                    "to choose the start offset, use --offset {}",
                    value.display()
                );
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

/// Rows with named columns. Cells are JSON values, so that JSON output has numbers and lists
/// instead of strings.
pub(crate) struct Table {
    columns: Vec<&'static str>,
    rows: Vec<Vec<Value>>,
}

impl Table {
    /// Creates an empty table. `columns` are lower_snake_case names, used unchanged as JSON keys
    /// and in upper case as headings.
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

    /// Like `print`, and explains an empty table with `notice` unless the output is for programs.
    pub(crate) fn print_or(&self, format: OutputFormat, notice: &str) {
        self.print(format);
        if self.is_empty() && format == OutputFormat::Table {
            log_notice(notice);
        }
    }

    /// Prints the table below `headline`. The JSON formats print `document` instead of both.
    pub(crate) fn print_below(&self, headline: &str, document: &Value, format: OutputFormat) {
        put(&match format {
            OutputFormat::Table => format!("{headline}\n{}", self.text(format)),
            OutputFormat::Json => format!("{document:#}\n"),
            OutputFormat::Ndjson => format!("{document}\n"),
            OutputFormat::Csv => self.text(format),
        });
    }

    /// Returns the formatted table, including the final newline.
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

    /// Iterates over the rows as JSON objects.
    pub(crate) fn objects(&self) -> impl Iterator<Item = Value> + '_ {
        self.rows.iter().map(|row| {
            let pairs = self.columns.iter().zip(row);
            pairs.map(|(key, cell)| (*key, cell.clone())).collect()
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

/// Formats a size with a binary unit, such as `1.5 MiB`.
pub(crate) fn size_text(bytes: u64) -> String {
    match bytes.max(1).ilog(1024) {
        0 => format!("{bytes} B"),
        power => {
            let unit = ["KiB", "MiB", "GiB", "TiB", "PiB", "EiB"][power as usize - 1];
            format!("{:.1} {unit}", bytes as f64 / 1024_u64.pow(power) as f64)
        }
    }
}

/// The first error that [`put`] got from standard output, other than a broken pipe.
static NOT_WRITTEN: OnceLock<String> = OnceLock::new();

/// Writes data to standard output, and returns false if that fails. A closed pipe (`| head`) is not
/// an error. Any other failure is reported when the command ends, see [`all_written`].
pub(crate) fn put(text: &str) -> bool {
    put_bytes(text.as_bytes())
}

/// Like [`put`], for binary data.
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

/// Fails if a write by [`put`] has failed for a reason other than a closed pipe.
pub(crate) fn all_written() -> Outcome {
    NOT_WRITTEN
        .get()
        .map_or(Ok(()), |why| Err(not_written(why)))
}

pub(crate) fn not_written(why: &str) -> Fault {
    Fault::new("E1004", Exit::Failed, "cannot write to standard output").why(why)
}

/// Converts a failure to write records into an error. A closed pipe (`| head`) needs no message,
/// but the remaining records were not delivered, so the exit code is still nonzero.
pub(crate) fn lost(error: &io::Error) -> Fault {
    match error.kind() {
        io::ErrorKind::BrokenPipe => {
            let what = "standard output was closed";
            Fault::new("E1004", Exit::Failed, what).told()
        }
        _ => not_written(&error.to_string()),
    }
}

/// Prints the UTC time that `text` was parsed as, unless `text` is already an explicit UTC time.
pub(crate) fn log_parsed_time(text: &str, time_ms: i64) {
    if !text.ends_with('Z') {
        notice!("{text} is {}", show_time(time_ms));
    }
}

pub(crate) fn log_parsed_position(text: &str, place: ReadPosition) {
    if let ReadPosition::TimeMs(time_ms) = place {
        log_parsed_time(text, time_ms);
    }
}

/// Prints a message for the user to standard error. Suggested commands in it are rewritten so that
/// they can be run as shown.
pub(crate) fn log_notice(text: &str) {
    clear_progress();
    log_verbatim(&runnable(text));
}

/// Prints a line to standard error unchanged. For JSON output, whose hints are already rewritten.
pub(crate) fn log_verbatim(text: &str) {
    let _closed_pipe = writeln!(io::stderr(), "{text}");
}

/// Asks the user to confirm an irreversible action. Returns false if standard input is not a
/// terminal.
pub(crate) fn confirmed(prompt: &str) -> bool {
    if !io::stdin().is_terminal() {
        return false;
    }
    let mut line = String::new();
    let asked = write!(io::stderr(), "{prompt} [y/N] ").and_then(|()| io::stderr().flush());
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
