//! Checks that `docs/reference/cli.md` matches the binary's own help, and that
//! `docs/reference/errors.md` matches the output of `ottla error`. `UPDATE=1` rewrites both.

use std::fmt::Write as _;
use std::path::Path;

use ottla_protocol::error::ErrorCode;
use regex::Regex;
use serde_json::Value;

use crate::tree::{commands, printed};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
const HEAD: &str = "# Command line

`ottla dev` and `ottla server` run a broker. Most other commands are clients that work with any
Kafka cluster. Data goes to standard output, and messages go to standard error. With `-o json`,
data and errors are printed as JSON. This page is generated from the binary.
[command-line.md](../use/command-line.md) has examples, and [errors.md](errors.md) explains the
error ids.

| exit code | meaning |
|---|---|
| 0 | The command succeeded. |
| 1 | The command failed, or the reader of the output of `ottla consume` closed the pipe. |
| 2 | The arguments or the configuration are invalid. |
| 3 | The resource does not exist. |
| 4 | The resource already exists, or is in use. |
| 5 | Authentication or authorization failed. |
| 6 | The cluster is unreachable, or did not respond in time. |
| 7 | The command succeeded for some items and failed for others. |
| 8 | A check ran and found a problem. |

Every command accepts `--help`. All commands except the replacements for Kafka's scripts also
accept the following options, before or after the command's name.

```text
";
const GLOBAL: &str = "\nGlobal options:\n";
/// The text that ends the option list of every command.
const HELP_OPTIONS: &str = "\n  -h, --help";

const ERRORS_HEAD: &str = "# Errors

This page gives the cause and the remedy for [Kafka's error codes](#kafka-error-codes), which
clients report, and for the [error ids](#error-ids) of the command line and the HTTP API. For the
problems that `ottla cluster health` reports, see [Troubleshooting](../operate/troubleshooting.md).

The page is generated from `ottla error`. That command explains one id, code, name or Java
exception, for example `ottla error E1101` or `ottla error NotEnoughReplicasException`.

## Kafka error codes

The table has every code of the protocol, because the command line also works with Apache Kafka.
Ottla does not return all of them. *Retriable* means that the protocol allows a client to send the
same request again. Ottla gives two codes further meanings:

- A producer also gets `NOT_ENOUGH_REPLICAS` while the leader is cut off from the controllers and
  from an in-sync replica, while the transaction coordinator or the schema registry is unavailable
  to check a batch, and while a promoted mirror still has open transactions of its source. Nothing
  was written, so the producer can retry.
- A producer that asks for two-phase commit gets `TRANSACTIONAL_ID_AUTHORIZATION_FAILED`, because
  Ottla does not support it. Turn `transaction.two.phase.commit.enable` off.

| Code | Name | Retriable | Cause | Remedy |
|--:|---|---|---|---|
";
const IDS_HEAD: &str = "
## Error ids

The command line prints the id with each error, and an HTTP error has it in the field `id`.
[cli.md](cli.md) lists the exit codes.

| Id | Cause | Remedy |
|---|---|---|
";

#[test]
fn the_page_says_what_the_binary_says() {
    let mut page = HEAD.to_owned();
    let all = printed("topic --help");
    let (_, global) = all.split_once(GLOBAL).expect("the options of all commands");
    write!(page, "{}\n```\n", global.trim_end()).unwrap();
    for name in commands("") {
        let help = printed(&format!("{name} --help"));
        let (own, _) = help.split_once(HELP_OPTIONS).expect("they end with --help");
        let text = own.trim().trim_end_matches("\n\nOptions:");
        write!(page, "\n## ottla {name}\n\n```text\n{text}\n```\n").unwrap();
    }
    check("cli.md", &page);
}

#[test]
fn the_page_of_the_errors_says_what_the_binary_says() {
    let (mut codes, mut ids) = (ERRORS_HEAD.to_owned(), IDS_HEAD.to_owned());
    for [code, cause, remedy] in catalogue() {
        match code.parse().map(ErrorCode) {
            Ok(kafka) => {
                let name = kafka.name();
                let retriable = if kafka.retriable() { "yes" } else { "no" };
                writeln!(
                    codes,
                    "| {code} | {name} | {retriable} | {cause} | {remedy} |"
                )
                .unwrap();
            }
            Err(_) => writeln!(ids, "| {code} | {cause} | {remedy} |").unwrap(),
        }
    }
    check("errors.md", &(codes + &ids));
}

/// Compares a reference page with the generated text, after rewriting it if `UPDATE` is set.
fn check(page: &str, generated: &str) {
    let path = Path::new(ROOT).join("docs/reference").join(page);
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(&path, generated).unwrap();
    }
    let same = std::fs::read_to_string(&path).unwrap_or_default() == generated;
    assert!(same, "{page} is out of date: UPDATE=1 rewrites it");
}

fn catalogue() -> Vec<[String; 3]> {
    let entries: Vec<Value> = serde_json::from_str(&printed("error -o json")).unwrap();
    let cells = |entry: &Value| {
        ["code", "meaning", "next_step"].map(|key| entry[key].as_str().unwrap().to_owned())
    };
    entries.iter().map(cells).collect()
}

fn text_below(path: &Path) -> String {
    match std::fs::read_dir(path) {
        Ok(entries) => entries
            .map(|entry| text_below(&entry.unwrap().path()))
            .collect(),
        Err(_) => String::from_utf8_lossy(&std::fs::read(path).unwrap()).into_owned(),
    }
}

#[test]
fn every_id_in_the_source_and_every_code_of_kafkas_is_explained_once() {
    let root = Path::new(ROOT);
    let source = ["cli", "client", "services/http"]
        .map(|name| text_below(&root.join(name).join("src")))
        .concat();
    let id = Regex::new("\"(E[0-9]{4})\"").unwrap();
    let mut used = Vec::from_iter(id.captures_iter(&source).map(|found| found[1].to_owned()));
    assert!(used.len() > 50);
    used.extend(ErrorCode::all().map(|code| code.0.to_string()));
    let catalogue = catalogue();
    for code in used {
        let whole = catalogue
            .iter()
            .filter(|entry| entry[0] == code && !entry[2].is_empty());
        assert_eq!(whole.count(), 1, "{code} in cli/src/commands/error/");
    }
}

/// The catalogue has every named code, so only a code that is written as a number can be missing.
#[test]
fn the_broker_returns_only_named_error_codes() {
    let number = Regex::new(r"(ErrorCode\(|error_code\(|error_code: |error_code = )-?[1-9]\d*");
    let number = number.unwrap();
    for name in ["broker", "controller", "coordinator", "replica", "server"] {
        let source = text_below(&Path::new(ROOT).join(name).join("src"));
        let found = number.find(&source).map(|found| found.as_str());
        assert_eq!(found, None, "{name} must use a constant of ErrorCode");
    }
}
