//! The options of `ottla produce --input`, and the record fields that all its formats share.

use clap::{Args, ValueEnum};
use ottla_client::record::decoded::SCHEMA_COLUMNS;
use ottla_client::record::{Record, from_json};
use serde_json::value::RawValue;

use crate::fault::{Fault, Outcome};

/// The record fields that `consume` and `state` write.
const FIELDS: [&str; 9] = [
    "key",
    "value",
    "headers",
    "partition",
    "timestamp",
    "topic",
    "offset",
    "since",
    "delivery_count",
];

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Form {
    /// A table with a header line
    Csv,
    /// One object per line, as written by `consume -o json`, or an array of them
    #[value(alias = "ndjson")]
    Json,
    /// A file of `state dump --to sqlite:FILE`
    Sqlite,
    /// A file of `state dump --to parquet:FILE --no-decode`
    Parquet,
}

#[derive(Debug, Args)]
pub(super) struct InputArgs {
    /// Import standard input in this format; nothing is written if a record is invalid
    #[arg(short, long, conflicts_with_all = ["format", "key_delimiter", "values"])]
    pub(super) input: Option<Form>,
    /// The CSV separator [default: detected from the header line]
    #[arg(long, value_name = "CHARACTER", requires = "input", value_parser = separator)]
    pub(super) separator: Option<u8>,
    /// The CSV column that contains the keys
    #[arg(long, value_name = "NAME", requires = "input")]
    pub(super) key_column: Option<String>,
    /// The CSV column that contains the values [default: a JSON object of all columns]
    #[arg(long, value_name = "NAME", requires = "input")]
    pub(super) value_column: Option<String>,
    /// CSV columns that contain JSON, such as numbers, and are embedded in the value unquoted
    /// [default: from the types of the schema]
    #[arg(long, value_name = "NAMES", requires = "input", value_delimiter = ',')]
    pub(super) json_columns: Vec<String>,
    /// Use the current time instead of the timestamps in the input
    #[arg(long, requires = "input")]
    pub(super) new_timestamps: bool,
    /// The number of the CSV's header line; the lines above it are skipped [default: detected]
    #[arg(long, value_name = "NUMBER", requires = "input")]
    pub(super) header_line: Option<u64>,
    /// Write each record to the partition that the input names, also if it is from another topic
    #[arg(long, requires = "input", conflicts_with = "partition")]
    pub(super) keep_partitions: bool,
    /// Write records as they arrive, and leave out invalid ones, instead of checking all first
    #[arg(long, requires = "input")]
    pub(super) stream: bool,
}

fn separator(text: &str) -> Result<u8, &'static str> {
    match text.as_bytes() {
        b"\\t" | b"tab" => Ok(b'\t'),
        [byte] if !b"\"\r\n".contains(byte) => Ok(*byte),
        _ => Err("the separator must be one ASCII character, or \\t"),
    }
}

/// The number of a record's first line, and the record or its parse error.
pub(super) type Read = (u64, Result<Record, String>);

/// Whether `state history` writes this field. Other input may have a column of that name as data.
pub(super) fn is_field_of_history(name: &str) -> bool {
    is_field(name) || ["user", "client_id"].contains(&name)
}

pub(super) fn is_field(name: &str) -> bool {
    FIELDS.contains(&name) || SCHEMA_COLUMNS.contains(&name)
}

impl InputArgs {
    /// Builds a record from the cells of a row, which `get` finds by the names of their columns.
    pub(super) fn record_of(
        &self,
        get: impl Fn(&str) -> Option<Vec<u8>>,
    ) -> Result<Record, String> {
        let mut record = Record::new(get("key"), get("value"));
        let get = |name: &str| {
            get(name).filter(|cell| name == "key_bytes" || !cell.trim_ascii().is_empty())
        };
        if let Some(cell) = get("headers") {
            let json = serde_json::from_slice::<Option<&RawValue>>(&cell);
            let json = json.map_err(|_| "the headers are not valid JSON")?;
            record.headers = json.map_or(Ok(Vec::new()), from_json::headers)?;
        }
        // pandas writes the integers of a column with empty cells as `1.0`.
        let get = |name: &str| {
            let cell = get(name)?;
            let is_number = !["topic", "key_bytes"].contains(&name);
            Some(
                cell.strip_suffix(b".0")
                    .filter(|_| is_number)
                    .unwrap_or(&cell)
                    .to_vec(),
            )
        };
        from_json::mark_decoded(&mut record, SCHEMA_COLUMNS.map(get))?;
        self.with_position(record, |name| {
            Some(String::from_utf8_lossy(&get(name)?).into_owned())
        })
    }

    /// Adds the topic, the partition, the offset and the timestamp. A missing number is -1.
    pub(super) fn with_position(
        &self,
        mut record: Record,
        get: impl Fn(&str) -> Option<String>,
    ) -> Result<Record, String> {
        let get = |name| get(name).filter(|text| text.trim() != "null");
        record.topic = get("topic").unwrap_or_default().trim().to_owned();
        record.offset = get("offset").map_or(-1, |text| text.trim().parse().unwrap_or(0));
        if let Some(text) = get("partition") {
            let number = text.trim().parse();
            record.partition = number.map_err(|_| format!("{text:?} is not a partition number"))?;
        }
        if let Some(text) = get("timestamp").filter(|_| !self.new_timestamps) {
            record.timestamp_ms = text.trim().parse().map_err(|_| {
                format!("{text:?} is not a time in milliseconds; use --new-timestamps to ignore it")
            })?;
        }
        Ok(record)
    }
}

/// Returns the format of an export that begins with this line.
pub(super) fn form_of(line: &[u8]) -> Option<Form> {
    let has = |text: &str| memchr::memmem::find(line, text.as_bytes()).is_some();
    let columns = line.strip_prefix(b"topic,").unwrap_or(line);
    let fields = [
        "\"partition\":",
        "\"offset\":",
        "\"value\":",
        "\"headers\":",
    ];
    if line.starts_with(b"SQLite format 3\0") {
        Some(Form::Sqlite)
    } else if line.starts_with(b"PAR1\x15") {
        Some(Form::Parquet)
    } else if columns.starts_with(b"partition,offset,timestamp,key,value") {
        Some(Form::Csv)
    } else {
        (line.starts_with(b"{") && fields.into_iter().all(has)).then_some(Form::Json)
    }
}

impl Form {
    pub(super) fn flag(self) -> String {
        format!("--input {self:?}").to_lowercase()
    }
}

/// Fails if a line at the start of the input belongs to an output that `expected` cannot read.
/// Without a format, the lines of a text export may be meant as values.
pub(super) fn refuse_other_output(line: &[u8], expected: Option<Form>) -> Outcome {
    let words = line
        .split(u8::is_ascii_whitespace)
        .filter(|word| !word.is_empty());
    let headings = [
        "PARTITION",
        "OFFSET",
        "TIMESTAMP",
        "KEY",
        "VALUE",
        "HEADERS",
    ];
    if line.starts_with(b" ") && words.take(headings.len()).eq(headings.map(str::as_bytes)) {
        return Err(
            Fault::usage("the input is an aligned table, which cannot be imported")
                .why("such a table shortens long values, and does not mark where a cell ends")
                .hint("export with -o json, and import with --input json"),
        );
    }
    match (form_of(line), expected) {
        (Some(Form::Csv | Form::Json), None) => Ok(()),
        (Some(form), _) if Some(form) != expected => {
            Err(Fault::usage("the input is an export in another format")
                .hint(format!("use {}", form.flag())))
        }
        _ => Ok(()),
    }
}
