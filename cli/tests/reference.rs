//! Checks that `docs/reference/cli.md` matches the binary's own help. `UPDATE=1` regenerates the
//! page.

use std::fmt::Write as _;
use std::path::Path;

use regex::Regex;
use serde_json::Value;

use crate::tree::{commands, printed};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/cli.md");
const HEAD: &str = "# Command line

`ottla dev` and `ottla server` run a broker. Most other commands are clients that work with any
Kafka cluster. Data goes to standard output, and messages go to standard error. With `-o json`,
data and errors are printed as JSON. This page is generated from the binary.
[command-line.md](../use/command-line.md) has examples.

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
    page.push_str("\n## Error ids\n\n| id | what it means | next step |\n|---|---|---|\n");
    for [id, meaning, next_step] in catalogue().iter().filter(|[id, ..]| id.starts_with('E')) {
        writeln!(page, "| {id} | {meaning} | {next_step} |").unwrap();
    }
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(PAGE, &page).unwrap();
    }
    let written = std::fs::read_to_string(PAGE).unwrap_or_default();
    let same = written == page;
    assert!(
        same,
        "docs/reference/cli.md is out of date: UPDATE=1 rewrites it"
    );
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
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let source = ["cli", "client", "services/http"]
        .map(|name| text_below(&root.join(name).join("src")))
        .concat();
    let id = Regex::new("\"(E[0-9]{4})\"").unwrap();
    let mut used = Vec::from_iter(id.captures_iter(&source).map(|found| found[1].to_owned()));
    assert!(used.len() > 50);
    used.extend(ottla_protocol::error::ErrorCode::all().map(|code| code.0.to_string()));
    let catalogue = catalogue();
    for code in used {
        let whole = catalogue
            .iter()
            .filter(|entry| entry[0] == code && !entry[2].is_empty());
        assert_eq!(whole.count(), 1, "{code} in cli/src/commands/error/");
    }
}
