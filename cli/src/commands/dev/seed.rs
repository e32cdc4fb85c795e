//! The file of `ottla dev --seed`. Its entries are run as `ottla apply`, `ottla schema create` and
//! `ottla produce`, so they accept the same files and options, and fail with the same messages.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Seek as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use ottla_faults::Rule;
use serde::Deserialize;
use serde_json::{Value, json};

use super::addresses::Addresses;
use super::users::User;
use crate::commands::apply;
use crate::fault::{Exit, Fault, Outcome};
use crate::files::read_text;

/// The flags that an entry may have, with underscores for dashes.
const SCHEMA_OPTIONS: &[&str] = &["type", "reference", "compatibility", "normalize"];
const RECORD_OPTIONS: &[&str] = &[
    "input",
    "format",
    "key",
    "key_delimiter",
    "header",
    "partition",
    "partitioner",
    "tombstone",
    "compression",
    "separator",
    "key_column",
    "value_column",
    "json_columns",
    "new_timestamps",
    "header_line",
    "keep_partitions",
    "no_encode",
    "key_schema",
    "key_message",
    "value_schema",
    "value_message",
];
const SWITCHES: &[&str] = &[
    "normalize",
    "tombstone",
    "new_timestamps",
    "keep_partitions",
    "no_encode",
];
const NUMBERS: &[&str] = &["partition", "header_line", "key_schema", "value_schema"];

type Options = BTreeMap<String, Value>;

#[derive(Deserialize)]
#[serde(
    deny_unknown_fields,
    expecting = "any of `topics:`, `schemas:`, `records:` and `faults:`"
)]
struct Document {
    topics: Option<Vec<serde_norway::Value>>,
    schemas: Option<Vec<SchemaEntry>>,
    records: Option<Vec<RecordsEntry>>,
    faults: Option<Vec<Rule>>,
}

#[derive(Deserialize)]
#[serde(expecting = "an entry with `subject` and `file`")]
struct SchemaEntry {
    subject: String,
    file: PathBuf,
    #[serde(flatten)]
    options: Options,
}

#[derive(Deserialize)]
#[serde(expecting = "an entry with `topic` and `file`")]
struct RecordsEntry {
    topic: String,
    file: PathBuf,
    #[serde(flatten)]
    options: Options,
}

/// One command that loads a part of the seed.
struct Step {
    /// The part, for messages.
    name: String,
    arguments: Vec<String>,
    input: Input,
}

enum Input {
    Text(String),
    File(PathBuf),
}

pub(super) struct Seed {
    path: PathBuf,
    steps: Vec<Step>,
    pub(super) faults: Vec<Rule>,
}

impl Seed {
    pub(super) fn read(path: &Path, is_in_memory: bool) -> Outcome<Seed> {
        let document = serde_norway::from_str::<Document>(&read_text(path)?);
        let mut document = document.map_err(|error| refused(path, error.to_string()))?;
        if !is_in_memory && document.records.as_ref().is_some_and(|it| !it.is_empty()) {
            let why = "each start would add its records to the kept data again";
            return Err(refused(path, why.to_owned()).hint("add --memory, or remove `records`"));
        }
        let folder = path.parent().unwrap_or(path);
        Ok(Seed {
            path: path.to_owned(),
            faults: document.faults.take().unwrap_or_default(),
            steps: steps(document, folder).map_err(|why| refused(path, why))?,
        })
    }

    pub(super) fn load(&self, addresses: &Addresses, user: Option<&User>) -> Outcome {
        for step in &self.steps {
            let failed = |error| refused(&self.path, format!("{}: {error}", step.name));
            step.run(addresses, user).map_err(failed)?;
        }
        Ok(())
    }
}

fn refused(path: &Path, why: String) -> Fault {
    let what = format!("the seed {} cannot be loaded", path.display());
    Fault::new("E1411", Exit::Usage, what).why(why)
}

fn steps(document: Document, folder: &Path) -> Result<Vec<Step>, String> {
    let mut steps = Vec::new();
    if let Some(topics) = document.topics {
        let text = serde_norway::to_string(&BTreeMap::from([("topics", topics)]));
        let text = text.map_err(|error| error.to_string())?;
        // A line number would refer to the text that was just generated.
        let without_line = |why: String| why.split(" at line ").take(1).collect::<String>();
        apply::file::check(&text).map_err(without_line)?;
        steps.push(Step {
            name: "topics".to_owned(),
            arguments: vec!["apply".to_owned(), "-".to_owned()],
            input: Input::Text(text),
        });
    }
    let schemas = document.schemas.unwrap_or_default();
    for entry in &schemas {
        let file = folder.join(&entry.file);
        let mut step = Step::of_file(&["schema", "create"], file, &entry.options, SCHEMA_OPTIONS)?;
        step.arguments
            .extend([entry.subject.clone(), step.name.clone()]);
        steps.push(step);
    }
    for mut entry in document.records.unwrap_or_default() {
        entry.add_defaults(&schemas)?;
        let file = folder.join(&entry.file);
        let mut step = Step::of_file(&["produce"], file, &entry.options, RECORD_OPTIONS)?;
        step.arguments.push(entry.topic);
        steps.push(step);
    }
    Ok(steps)
}

impl RecordsEntry {
    /// Chooses the topic's schemas, and the format that the file's extension implies.
    fn add_defaults(&mut self, schemas: &[SchemaEntry]) -> Result<(), String> {
        let options = &mut self.options;
        let has_format = ["input", "format", "key_delimiter"]
            .iter()
            .any(|it| options.contains_key(*it));
        let extension = self
            .file
            .extension()
            .unwrap_or_default()
            .to_ascii_lowercase();
        let is_table = !has_format || options.get("input").is_some_and(|it| it == "csv");
        if is_table && extension == "tsv" {
            options
                .entry("separator".to_owned())
                .or_insert_with(|| json!("\t"));
        }
        match extension.to_str().filter(|_| !has_format) {
            Some("csv" | "tsv") => drop(options.insert("input".to_owned(), json!("csv"))),
            Some("json" | "jsonl" | "ndjson") => {
                return Err(format!(
                    "{} needs `input: lines` if each line is a value, or `input: json` if each \
                     line is an object with `key` and `value`",
                    self.file.display()
                ));
            }
            _ => options.retain(|name, value| name != "input" || value != "lines"),
        }
        // An import finds the topic's subjects by itself.
        if options.contains_key("input") || options.get("no_encode").is_some_and(|it| it == true) {
            return Ok(());
        }
        for part in ["key", "value"] {
            let subject = format!("{}-{part}", self.topic);
            if schemas.iter().any(|it| it.subject == subject) {
                options
                    .entry(format!("{part}_schema"))
                    .or_insert(Value::String(subject));
            }
        }
        Ok(())
    }
}

impl Step {
    /// Returns a step whose positional arguments are still to be added.
    fn of_file(
        command: &[&str],
        file: PathBuf,
        options: &Options,
        known: &[&str],
    ) -> Result<Step, String> {
        let name = file.display().to_string();
        file.metadata()
            .map_err(|error| format!("{name}: {error}"))?;
        let mut arguments = Vec::from_iter(command.iter().map(|it| (*it).to_owned()));
        for (option, value) in options {
            if !known.contains(&option.as_str()) {
                let known = known.join(", ");
                return Err(format!(
                    "{name}: unknown field `{option}`; the options are {known}"
                ));
            }
            let flag = format!("--{}", option.replace('_', "-"));
            let is_switch = SWITCHES.contains(&option.as_str());
            let is_number = NUMBERS.contains(&option.as_str());
            let values = value
                .as_array()
                .map_or_else(|| std::slice::from_ref(value), Vec::as_slice);
            for value in values {
                arguments.push(match value {
                    Value::Bool(false) if is_switch => continue,
                    Value::Bool(true) if is_switch => flag.clone(),
                    Value::String(text) => format!("{flag}={text}"),
                    Value::Number(number) if is_number => format!("{flag}={number}"),
                    // YAML reads `+420` as 420 and `1.10` as 1.1, which would be other keys.
                    _ => {
                        return Err(format!(
                            "{name}: `{option}` must be text or a list of texts; put it in quotes"
                        ));
                    }
                });
            }
        }
        arguments.push("--".to_owned());
        Ok(Step {
            name,
            arguments,
            input: Input::File(file),
        })
    }

    fn run(&self, addresses: &Addresses, user: Option<&User>) -> io::Result<()> {
        let input = match &self.input {
            Input::File(path) => File::open(path)?,
            Input::Text(text) => {
                let mut file = tempfile::tempfile()?;
                file.write_all(text.as_bytes())?;
                file.rewind()?;
                file
            }
        };
        let mut command = Command::new(std::env::current_exe()?);
        command.args(user.map(User::registry_flag));
        addresses.pass_to(command.args(&self.arguments));
        let output = command.stdin(input).stdout(Stdio::null()).output()?;
        let messages = String::from_utf8_lossy(&output.stderr);
        if !output.status.success() {
            return Err(io::Error::other(
                messages.trim_end().replace('\n', "\n    "),
            ));
        }
        for warning in messages.lines().filter(|it| it.starts_with("warning")) {
            crate::output::notice!("{}: {warning}", self.name);
        }
        Ok(())
    }
}
