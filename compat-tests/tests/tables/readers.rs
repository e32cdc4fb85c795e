//! Runs pyiceberg, DuckDB and Iceberg's Java library, and compares what they read.
//! `compat-tests/clients/tables/read_table.py` describes the requests.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use anyhow::{Result, ensure};
use ottla_testkit::process::{cache, root};
use ottla_testkit::wait::TIMEOUT;
use serde_json::Value;
use tempfile::NamedTempFile;

pub(super) enum Wanted {
    Rows(Vec<Value>),
    /// An error that contains one of these texts.
    Error(&'static [&'static str]),
}

/// Returns the command for one of the Java programs, with options for a short run.
pub(super) fn java(class: &str) -> Command {
    let (home, mut java) = (cache().join("clients/tables"), Command::new("java"));
    java.env("CLASSPATH", format!("{0}/java:{0}/jars/*", home.display()));
    java.args(["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]);
    java.arg("-Dorg.slf4j.simpleLogger.defaultLogLevel=warn");
    java.args(["-XX:CompileThresholdScaling=4", "-Xmn128m", class]);
    java
}

fn command(reader: &str) -> Command {
    if reader == "java" {
        return java("ReadTable");
    }
    let mut python = Command::new(cache().join("clients/tables/python/bin/python"));
    python.arg(root().join("compat-tests/clients/tables/read_table.py"));
    python.arg(reader);
    python
}

/// Returns the answer to each request. The time limit is for one answer, because a reader needs
/// long for all of them on a busy machine.
fn ask(reader: &str, requests: &[String]) -> Result<Vec<String>> {
    let (input, log) = (NamedTempFile::new()?, NamedTempFile::new()?);
    std::fs::write(&input, requests.concat())?;
    let mut command = command(reader);
    command.stdin(input.reopen()?).stderr(log.reopen()?);
    let mut child = command.stdout(Stdio::piped()).spawn()?;
    let lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let (sender, received) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        lines
            .map_while(Result::ok)
            .try_for_each(|it| sender.send(it))
    });
    let answers = std::iter::from_fn(|| received.recv_timeout(TIMEOUT).ok());
    let answers = Vec::from_iter(answers.take(requests.len()));
    child.kill()?;
    child.wait()?;
    if let Some(request) = requests.get(answers.len()) {
        let log = std::fs::read_to_string(log)?;
        anyhow::bail!("{reader} has not answered {request}{log}");
    }
    Ok(answers)
}

/// Gives all requests to one process of each reader.
pub(super) fn check(reads: &[(Value, Wanted)]) -> Result<()> {
    let requests = Vec::from_iter(reads.iter().map(|(request, _)| format!("{request}\n")));
    for reader in ["duckdb", "pyiceberg", "java"] {
        let answers = ask(reader, &requests)?;
        for ((request, wanted), answer) in reads.iter().zip(answers) {
            let answer: Value = serde_json::from_str(&answer)?;
            match (wanted, answer["rows"].as_array()) {
                (Wanted::Rows(wanted), Some(found)) => {
                    let (wanted, found) = (comparable(wanted), comparable(found));
                    let first = wanted.iter().zip(&found).find(|(a, b)| a != b);
                    let counts = (wanted.len(), found.len());
                    ensure!(
                        wanted == found,
                        "{reader}, {request}: {counts:?} {first:#?}"
                    );
                }
                (Wanted::Error(texts), None) => {
                    let error = answer["error"].as_str().unwrap_or_default();
                    let is_expected = texts.iter().any(|text| error.contains(text));
                    ensure!(is_expected, "{reader}, {request}: {error}");
                }
                _ => anyhow::bail!("{reader}, {request}: {answer}"),
            }
        }
    }
    Ok(())
}

/// Returns the rows as sorted texts, without null fields and without the reasons of errors.
fn comparable(rows: &[Value]) -> Vec<String> {
    let text = |row: &Value| {
        let mut row = row.clone();
        if row["reason"]
            .as_str()
            .is_some_and(|it| it.contains("schema"))
        {
            row["reason"].take();
        }
        remove_nulls(&mut row);
        row.sort_all_objects();
        row.to_string()
    };
    let mut texts = Vec::from_iter(rows.iter().map(text));
    texts.sort();
    texts
}

fn remove_nulls(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(remove_nulls),
        Value::Object(fields) => {
            fields.retain(|_, field| !field.is_null());
            fields.values_mut().for_each(remove_nulls);
        }
        _ => {}
    }
}
