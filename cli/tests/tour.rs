//! The first ten minutes of the README and the examples of `docs/use/command-line.md` and
//! `docs/use/state.md`, executed as they are written there.
//!
//! Lines that begin with `$ ` are run by one shell against a fresh `ottla dev`; the lines below
//! them must come out, where `...` is any text. Another block is a file whose name its first line
//! says; `py` is the environment of Python that `scripts/clients` makes.
//!
//! A command that ends in `# fails` must exit with an error. A line `<!-- test: COMMAND -->`
//! between two blocks is a step that readers do not see, such as a wait; it must print nothing.

use ottla_testkit::needs::{
    CURL, JQ, KCAT, Need, OPENSSL, PROMETHEUS, PYTHON_CLIENTS, SQLITE, have,
};
use std::path::{Path, PathBuf};
use std::process::Command;

use regex::Regex;

use ottla_testkit::dev::Broker;

use crate::{OTTLA, free_port};

const README: &str = include_str!("../../README.md");
const EXAMPLES: &str = include_str!("../../docs/use/command-line.md");
/// `compat-tests/tests/operations.rs` runs this page on a cluster.
const OPERATIONS: &str = include_str!("../../docs/operate/operations.md");
const STATE: &str = include_str!("../../docs/use/state.md");
const FOLDS: &str = include_str!("../../docs/use/folds.md");
const REWIND: &str = include_str!("../../docs/use/rewind.md");
const COLUMNS: &str = include_str!("../../docs/reference/columns.md");
const TABLES: &str = include_str!("../../docs/use/tables.md");
const BACKUP: &str = include_str!("../../docs/operate/backup.md");
const RESTORE: &str = include_str!("../../docs/operate/restore.md");
const QUEUES: &str = include_str!("../../docs/use/queues.md");
const LINKS: &str = include_str!("../../docs/operate/links.md");
const SCHEMAS: &str = include_str!("../../docs/use/schema-tools.md");
const SECURED: &str = include_str!("../../docs/operate/security/start.md");
const SECURITY: &str = concat!(
    include_str!("../../docs/operate/security/users.md"),
    include_str!("../../docs/operate/security/quotas.md")
);

enum Step {
    /// A command and its expected output lines.
    Shell(String, Vec<String>),
    /// A file's name and text.
    Program(String, String),
}

/// Returns the steps in the code blocks of the README's tour, in order.
fn tour() -> Vec<Step> {
    let (_, rest) = README
        .split_once("<!-- tour -->")
        .expect("the README marks its tour");
    let (tour, _) = rest
        .split_once("<!-- end of the tour -->")
        .expect("the README marks the end of its tour");
    steps(tour)
}

fn steps(page: &str) -> Vec<Step> {
    let hidden = Regex::new("(?m)^<!-- test: (.*) -->$").unwrap();
    let page = hidden.replace_all(page, "```console\n$$ ${1}\n```");
    let mut steps = Vec::new();
    for block in page.split("```").skip(1).step_by(2) {
        let (language, text) = block.split_once('\n').unwrap();
        match language {
            "console" => steps.extend(commands(text)),
            "python" | "yaml" | "toml" | "properties" => {
                let name = text.lines().next().and_then(|line| line.strip_prefix("# "));
                let name = name.expect("a program says what its file is called");
                steps.push(Step::Program(name.to_owned(), text.to_owned()));
            }
            other => panic!("nobody runs a block of {other:?}"),
        }
    }
    assert!(steps.len() >= 10, "the tour shows something");
    steps
}

fn commands(text: &str) -> Vec<Step> {
    let mut steps = Vec::new();
    for line in text.lines().filter(|line| !line.trim().is_empty()) {
        match (line.strip_prefix("$ "), steps.last_mut()) {
            (Some(command), _) => steps.push(Step::Shell(command.to_owned(), Vec::new())),
            (None, Some(Step::Shell(_, expected))) => expected.push(line.trim().to_owned()),
            (None, _) => panic!("a command comes first: {line}"),
        }
    }
    steps
}

/// Returns the Python environment in which `scripts/clients` installs the clients.
fn python() -> PathBuf {
    ottla_testkit::process::cache().join("clients/python")
}

#[test]
fn every_command_of_the_tour_prints_what_the_readme_shows() {
    execute(&tour());
}

#[test]
fn every_example_prints_what_its_page_shows() {
    execute(&steps(EXAMPLES));
}

#[test]
fn every_command_of_the_page_on_states_prints_what_it_shows() {
    execute(&steps(STATE));
}

#[test]
fn every_command_of_the_pages_on_users_and_quotas_prints_what_they_show() {
    execute(&steps(SECURITY));
}

#[test]
fn every_command_of_the_page_on_folds_prints_what_it_shows() {
    execute(&steps(FOLDS));
}

#[test]
fn every_command_of_the_page_on_columns_prints_what_it_shows() {
    execute(&steps(COLUMNS));
}

#[test]
fn every_command_of_the_page_on_tables_prints_what_it_shows() {
    let folder = tempfile::tempdir().unwrap();
    let url = format!("ottla.table.url={}/tables", folder.path().display());
    execute_with(&steps(TABLES), &[&url]);
}

#[test]
fn every_command_of_the_page_on_rewinding_prints_what_it_shows() {
    execute(&steps(REWIND));
}

#[test]
fn the_page_from_nothing_to_a_secured_broker_ends_with_a_scrape_by_prometheus() {
    execute(&steps(SECURED));
}

#[test]
fn every_command_of_the_page_on_schemas_prints_what_it_shows() {
    execute(&steps(SCHEMAS));
}

#[test]
fn every_command_of_the_page_on_backups_prints_what_it_shows() {
    execute(&steps(BACKUP));
}

#[test]
fn every_command_of_the_page_on_queues_prints_what_it_shows() {
    execute(&steps(QUEUES));
}

#[test]
fn every_command_of_the_page_on_links_prints_what_it_shows() {
    execute(&steps(LINKS));
}

#[test]
fn every_command_of_the_page_on_restores_prints_what_it_shows() {
    execute(&steps(RESTORE));
}

#[test]
fn every_command_has_an_example() {
    let mut commands = crate::tree::commands("");
    assert!(commands.len() > 50, "{commands:?}");
    for step in [
        EXAMPLES, QUEUES, LINKS, BACKUP, RESTORE, STATE, SCHEMAS, SECURITY, OPERATIONS, TABLES,
    ]
    .into_iter()
    .flat_map(steps)
    {
        if let Step::Shell(line, _) = step {
            let calls = |name: &String| [format!("ottla {name} "), format!("{name}.sh ")];
            commands.retain(|name| {
                !calls(name)
                    .iter()
                    .any(|call| format!("{line} ").contains(call))
            });
        }
    }
    assert!(
        commands.is_empty(),
        "not in docs/use/command-line.md: {commands:?}"
    );
}

/// Returns the external programs that the steps need.
fn needs(steps: &[Step]) -> Vec<Need> {
    let calls = |word: &str| {
        let in_step = |step: &Step| matches!(step, Step::Shell(line, _) if line.contains(word));
        steps.iter().any(in_step)
    };
    let all = [
        ("curl ", CURL),
        ("jq ", JQ),
        ("kcat ", KCAT),
        ("openssl ", OPENSSL),
        ("prometheus --", PROMETHEUS),
        ("py/bin/", PYTHON_CLIENTS),
        ("sqlite3 ", SQLITE),
    ];
    let called = all.into_iter().filter(|(word, _)| calls(word));
    called.map(|(_, need)| need).collect()
}

fn execute(steps: &[Step]) {
    execute_with(steps, &[]);
}

/// Runs the steps against a broker with these configuration overrides.
fn execute_with(steps: &[Step], settings: &[&str]) {
    if !have(&needs(steps)) {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let file = |name: &str| directory.path().join(name);
    let broker = Broker::start_all(OTTLA.as_ref(), &file("data"), "0", free_port(), settings);
    let [second, https, prometheus] = [(); 3].map(|()| format!("localhost:{}", free_port()));
    // The ports in the manual may be in use on this machine.
    let here = |text: &str| {
        text.replace("localhost:9092", &broker.address)
            .replace("localhost:8080", &broker.http)
            .replace("localhost:9192", &second)
            .replace("localhost:8443", &https)
            .replace("localhost:9090", &prometheus)
    };
    std::os::unix::fs::symlink(python(), file("py")).unwrap();
    let mut script = "trap 'kill $(jobs -p)' EXIT\n".to_owned();
    for (n, step) in steps.iter().enumerate() {
        script += &match step {
            Step::Shell(line, _) => {
                let not = if line.ends_with("# fails") { "! " } else { "" };
                format!("{{ {not}{line}\n}} >{n}.out 2>{n}.err || exit\n: >{n}.ok\n")
            }
            Step::Program(name, text) => format!("cat >{name} <<'END'\n{text}END\n"),
        };
    }
    let bin = Path::new(OTTLA).parent().unwrap().display();
    let path = std::env::var("PATH").unwrap();
    let tools = ottla_testkit::process::cache().join("prometheus/usr/bin");
    Command::new("timeout")
        .args(["180", "bash", "-c", &here(&script)])
        .env("PATH", format!("{bin}:{path}:{}", tools.display()))
        .env("OTTLA_BOOTSTRAP", &broker.address)
        .envs([ottla_testkit::dev::IGNORE_LOW_DISK])
        .env("XDG_CONFIG_HOME", directory.path())
        .current_dir(directory.path())
        .output()
        .unwrap();
    for (n, step) in steps.iter().enumerate() {
        let Step::Shell(text, expected) = step else {
            continue;
        };
        let [said, talk] = ["out", "err"].map(|ending| lines(&file(&format!("{n}.{ending}"))));
        assert!(
            file(&format!("{n}.ok")).exists(),
            "{text}\n{said:#?}{talk:#?}"
        );
        let expected = Vec::from_iter(expected.iter().map(|line| pattern(&here(line))));
        for wanted in &expected {
            let found = said.iter().chain(&talk).any(|line| wanted.is_match(line));
            assert!(found, "{text}\nwanted: {wanted}\ngot: {said:#?}{talk:#?}");
        }
        for line in &said {
            assert!(
                expected.iter().any(|shown| shown.is_match(line)),
                "{text}\nnot shown: {line}"
            );
        }
    }
}

fn pattern(line: &str) -> Regex {
    let pieces = Vec::from_iter(words(line).split("...").map(regex::escape));
    Regex::new(&format!("^{}$", pieces.join(".*"))).unwrap()
}

fn lines(file: &Path) -> Vec<String> {
    let text = std::fs::read_to_string(file).unwrap();
    text.lines()
        .map(words)
        .filter(|line| !line.is_empty())
        .collect()
}

/// Normalizes whitespace, because a column's width depends on the other rows.
fn words(line: &str) -> String {
    line.split_whitespace().collect::<Vec<_>>().join(" ")
}
