//! `ottla produce --input csv|json`: parses records in the output formats of `consume` and `state`,
//! and arbitrary CSV tables.

use std::collections::BTreeMap;

use clap::{Args, ValueEnum};
use ottla_client::csv::{self, Row};
use ottla_client::record::{Record, from_json, put_json};
use ottla_client::values::show_time;
use serde_json::value::RawValue;

use super::input::{LINE_SIZE_BYTES_MAX, Line};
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
/// Additional JSON fields that `consume` and `state` write for a record decoded with a schema.
const SCHEMA_FIELDS: [&str; 3] = ["key_schema_id", "value_schema_id", "key_bytes"];

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Form {
    /// A table with a header line
    Csv,
    /// One object per line, as written by `consume -o json`
    #[value(alias = "ndjson")]
    Json,
}

#[derive(Debug, Args)]
pub(super) struct InputArgs {
    /// Format of standard input
    #[arg(short, long, conflicts_with_all = ["format", "key_delimiter", "values"])]
    pub(super) input: Option<Form>,
    /// The CSV separator [default: detected from the header line]
    #[arg(long, value_name = "CHARACTER", requires = "input", value_parser = separator)]
    separator: Option<u8>,
    /// The CSV column that contains the keys
    #[arg(long, value_name = "NAME", requires = "input")]
    key_column: Option<String>,
    /// The CSV column that contains the values [default: a JSON object of all columns]
    #[arg(long, value_name = "NAME", requires = "input")]
    value_column: Option<String>,
    /// CSV columns that contain JSON, such as numbers, and are embedded in the value unquoted
    #[arg(long, value_name = "NAMES", requires = "input", value_delimiter = ',')]
    json_columns: Vec<String>,
    /// Use the current time instead of the timestamps in the input
    #[arg(long, requires = "input")]
    new_timestamps: bool,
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

/// Parses records from lines that still have their line endings.
pub(super) struct Structured<'a> {
    args: &'a InputArgs,
    topic: &'a str,
    /// Whether a schema is given for keys and for values, in that order.
    is_encoded: [bool; 2],
    /// The oldest timestamp that the topic's retention keeps.
    pub(super) oldest_ms: Option<i64>,
    reader: Option<csv::Reader>,
    names: Vec<String>,
    /// The first line number and the size of the CSV row being read.
    row_line: u64,
    row_bytes: usize,
}

impl<'a> Structured<'a> {
    pub(super) fn new(args: &'a InputArgs, topic: &'a str, is_encoded: [bool; 2]) -> Self {
        Structured {
            args,
            topic,
            is_encoded,
            oldest_ms: None,
            reader: None,
            names: Vec::new(),
            row_line: 0,
            row_bytes: 0,
        }
    }

    pub(super) fn read(&mut self, Line { number, content }: Line) -> Outcome<Vec<Read>> {
        match (self.args.input, content) {
            (Some(Form::Csv), Ok(line)) => self.csv(number, line),
            // The unreadable line may have opened or closed a quote, so the following rows cannot
            // be parsed.
            (Some(Form::Csv), Err(why)) => Err(unreadable(number, &why)),
            (_, Ok(line)) if line.trim_ascii().is_empty() => Ok(Vec::new()),
            (_, line) => Ok(vec![(number, line.and_then(|line| self.json(&line)))]),
        }
    }

    /// Called at the end of the input. Fails if a quoted CSV cell is still open.
    pub(super) fn finish(&self) -> Outcome {
        if self.reader.as_ref().is_some_and(csv::Reader::is_in_quotes) {
            Err(unreadable(self.row_line, "a quoted cell is not closed"))
        } else {
            Ok(())
        }
    }

    fn json(&self, line: &[u8]) -> Result<Record, String> {
        let fields: BTreeMap<String, &RawValue> = serde_json::from_slice(line).map_err(|why| {
            format!("the line is not a JSON object ({why}); `jq -c` writes one object per line")
        })?;
        let is_known = |name: &str| FIELDS.contains(&name) || SCHEMA_FIELDS.contains(&name);
        if let Some(name) = fields.keys().find(|name| !is_known(name)) {
            return Err(format!(
                "unknown record field {name:?}; without --input, each line is produced as a value"
            ));
        }
        let get = |name: &str| fields.get(name).copied();
        get("value").ok_or("the field \"value\" is missing; use null for a tombstone")?;
        let part = |name: &str, is_encoded: bool| match get(&format!("{name}_schema_id")) {
            Some(id) if !is_encoded => Err(format!(
                "the {name} was decoded with schema {id}; use --{name}-schema to encode it again"
            )),
            Some(_) => Ok(get(name).map(|json| json.get().into())),
            None => from_json::bytes(get(name)),
        };
        let text = |name| get(name).map(|json| json.get().trim_matches('"'));
        Ok(Record {
            key: part("key", self.is_encoded[0])?,
            value: part("value", self.is_encoded[1])?,
            ..self.described(text, get("headers").map(RawValue::get))?
        })
    }

    /// Builds a record without key and value from the other fields. The partition is ignored if the
    /// record comes from another topic.
    fn described<'t>(
        &self,
        get: impl Fn(&'static str) -> Option<&'t str>,
        headers: Option<&str>,
    ) -> Result<Record, String> {
        let get = |name| get(name).map(str::trim).filter(|text| *text != "null");
        let is_here = get("topic").is_none_or(|topic| csv::without_apostrophe(topic) == self.topic);
        let partition = get("partition").filter(|_| is_here).unwrap_or("-1");
        let timestamp = get("timestamp").filter(|_| !self.args.new_timestamps);
        let timestamp = timestamp.unwrap_or("-1");
        let remedy = "use --new-timestamps to ignore it";
        let timestamp_ms = timestamp.parse::<i64>();
        let timestamp_ms = timestamp_ms
            .map_err(|_| format!("{timestamp:?} is not a time in milliseconds; {remedy}"))?;
        if timestamp_ms >= 0 && Some(timestamp_ms) < self.oldest_ms {
            let time = show_time(timestamp_ms);
            return Err(format!(
                "the timestamp {time} is older than the topic's retention; {remedy}"
            ));
        }
        let headers = serde_json::from_str(headers.unwrap_or("null"));
        let headers: Option<&RawValue> = headers.map_err(|_| "the headers are not valid JSON")?;
        Ok(Record {
            partition: partition
                .parse()
                .map_err(|_| format!("{partition:?} is not a partition number"))?,
            timestamp_ms,
            headers: headers.map_or(Ok(Vec::new()), from_json::headers)?,
            ..Record::default()
        })
    }

    fn csv(&mut self, number: u64, mut line: Vec<u8>) -> Outcome<Vec<Read>> {
        if self.reader.is_none() {
            match line.trim_ascii() {
                [] => return Ok(Vec::new()),
                // Excel declares the separator with a line such as `sep=;`.
                [b's', b'e', b'p', b'=', separator] => {
                    self.reader = Some(csv::Reader::new(*separator));
                    return Ok(Vec::new());
                }
                _ => {}
            }
        }
        let given = self.args.separator;
        let begin = || csv::Reader::new(given.unwrap_or_else(|| csv::separator_of(&line)));
        let reader = self.reader.get_or_insert_with(begin);
        if !reader.is_in_quotes() {
            self.row_line = number;
            self.row_bytes = 0;
        }
        self.row_bytes += line.len();
        if self.row_bytes > LINE_SIZE_BYTES_MAX {
            let why = "a quoted cell is not closed within 64 MiB";
            return Err(unreadable(self.row_line, why));
        }
        line.extend((line.last() != Some(&b'\n')).then_some(b'\n'));
        let rows = reader.read(&line);
        let mut all = Vec::new();
        if rows.len() > 1 && !self.names.is_empty() {
            let why = "the row has a CR outside of quotes, but other lines end with LF";
            return Ok(vec![(self.row_line, Err(why.to_owned()))]);
        }
        for row in rows {
            let is_blank = |cell: &Vec<u8>| cell.trim_ascii().is_empty();
            if self.names.is_empty() {
                self.name_columns(row)?;
            } else if !row.iter().flatten().all(is_blank) {
                all.push((self.row_line, self.row(row)));
            }
        }
        Ok(all)
    }

    fn name_columns(&mut self, row: Row) -> Outcome {
        let cells = texts(row).map_err(|why| unreadable(self.row_line, &why))?;
        let names = cells.into_iter().map(Option::unwrap_or_default);
        self.names = names.map(|name| name.trim().to_owned()).collect();
        while self.names.pop_if(|name| name.is_empty()).is_some() {}
        let mut seen = std::collections::BTreeSet::new();
        if let Some(name) = self.names.iter().find(|name| !seen.insert(*name)) {
            let why = format!("the header has the column {name:?} twice");
            return Err(unreadable(self.row_line, &why));
        }
        let args = self.args;
        let other = self.names.iter().find(|name| !is_field(name));
        if let Some(name) = other.filter(|_| self.has_records() && args.value_column.is_none()) {
            return Err(Fault::usage(format!("unknown record field {name:?}"))
                .why("the other columns indicate that the file contains exported records")
                .hint("add --value-column value to ignore that column"));
        }
        let named = args.key_column.iter().chain(&args.value_column);
        let mut named = named.chain(&args.json_columns);
        match named.find(|name| self.column(name).is_none()) {
            Some(name) => Err(Fault::usage(format!("the input has no column {name:?}"))
                .why(format!("the header line has the columns {:?}", self.names))),
            None => Ok(()),
        }
    }

    fn column(&self, name: &str) -> Option<usize> {
        let exact = self.names.iter().position(|one| one == name);
        exact.or_else(|| {
            self.names
                .iter()
                .position(|it| it.eq_ignore_ascii_case(name))
        })
    }

    /// Whether the columns are those of exported records rather than of an arbitrary table.
    fn has_records(&self) -> bool {
        let has = |name| self.column(name).is_some();
        let is_export = has("headers") || (has("partition") && has("offset"));
        has("key") && has("value") && (is_export || self.names.iter().all(|name| is_field(name)))
    }

    fn row(&self, row: Row) -> Result<Record, String> {
        let cells = texts(row)?;
        let count = self.names.len();
        if cells.len() < count || cells[count..].iter().any(Option::is_some) {
            return Err(format!(
                "the row has {} cells, but the header has {count}",
                cells.len()
            ));
        }
        let get = |name: &str| cells[self.column(name)?].as_deref();
        if self.has_records() {
            let part = |named: &Option<String>, usual| {
                get(named.as_deref().unwrap_or(usual)).map(csv::bytes_of)
            };
            return Ok(Record {
                key: part(&self.args.key_column, "key"),
                value: part(&self.args.value_column, "value"),
                ..self.described(get, get("headers"))?
            });
        }
        let value = match &self.args.value_column {
            Some(name) => get(name).unwrap_or_default().into(),
            None => self.object(&cells)?,
        };
        Ok(Record {
            key: self.args.key_column.as_deref().and_then(get).map(Vec::from),
            value: Some(value),
            ..self.described(|_| None, None)?
        })
    }

    fn object(&self, cells: &[Option<String>]) -> Result<Vec<u8>, String> {
        let mut json = Vec::new();
        for (at, (name, cell)) in self.names.iter().zip(cells).enumerate() {
            json.push(if at == 0 { b'{' } else { b',' });
            put_json(name, &mut json);
            json.push(b':');
            let mut of_json = self.args.json_columns.iter();
            match cell {
                Some(cell) if of_json.any(|one| self.column(one) == Some(at)) => {
                    let raw = serde_json::from_str::<&RawValue>(cell);
                    let raw =
                        raw.map_err(|_| format!("{cell:?} in column {name:?} is not JSON"))?;
                    put_json(&raw, &mut json);
                }
                cell => put_json(cell, &mut json),
            }
        }
        json.push(b'}');
        Ok(json)
    }
}

fn is_field(name: &str) -> bool {
    FIELDS.iter().any(|one| one.eq_ignore_ascii_case(name))
}

fn texts(row: Row) -> Result<Vec<Option<String>>, String> {
    let text = |cell: Option<Vec<u8>>| cell.map(String::from_utf8).transpose();
    let all: Result<_, _> = row.into_iter().map(text).collect();
    all.map_err(|_| "the row is not UTF-8; save the file as CSV in UTF-8".to_owned())
}

fn unreadable(line: u64, why: &str) -> Fault {
    Fault::usage(format!("the CSV cannot be read from line {line} on")).why(why)
}
