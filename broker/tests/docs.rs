//! Checks that the reference pages match the tables they are generated from. `UPDATE=1 cargo test
//! -p ottla-broker --test it docs::` rewrites them.

mod deletion;

use std::fs;
use std::path::Path;

use ottla_broker::api;
use ottla_protocol::health::{CLIENT_KINDS, COPY_KINDS, NODE_KINDS};

/// Compares a page with the generated text, or rewrites it if `UPDATE` is set.
fn check(page: &str, generated: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../docs/reference")
        .join(page);
    if std::env::var_os("UPDATE").is_some() {
        fs::create_dir_all(path.parent().expect("docs/reference")).expect("a writable tree");
        fs::write(&path, generated).expect("a writable tree");
        return;
    }
    let written = fs::read_to_string(&path).unwrap_or_default();
    let first = written
        .lines()
        .zip(generated.lines())
        .find(|(old, new)| old != new);
    assert!(
        written == generated,
        "{page} is not what its table generates; run UPDATE=1 cargo test -p ottla-broker --test \
         docs. First difference: {first:?}"
    );
}

#[test]
fn the_page_of_the_configuration_equals_its_tables() {
    check("config.md", &ottla_config::document::page());
}

#[test]
fn the_page_of_the_metrics_equals_its_table() {
    check("metrics.md", &ottla_metrics::document::page());
}

#[test]
fn the_page_of_the_protocol_equals_its_table() {
    check("apis.md", &api::document::page());
}

#[test]
fn the_page_of_deletions_equals_what_the_broker_decides() {
    check("deletion.md", &deletion::page());
}

#[test]
fn every_health_id_is_on_the_troubleshooting_page() {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/operate/troubleshooting.md");
    let page = fs::read_to_string(page).expect("the page");
    for kind in NODE_KINDS.iter().chain(COPY_KINDS).chain(CLIENT_KINDS) {
        assert!(page.contains(&format!("`{}`", kind.id)), "{}", kind.id);
    }
}

#[test]
fn the_fuzz_targets_are_the_apis_that_are_served() {
    check(
        "../../testing/fuzz/apis.txt",
        &api::document::fuzz_targets(),
    );
}

/// The client rules are written by hand, so this checks only that the tests they name exist.
#[test]
fn every_test_named_by_the_client_rules_exists() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let page =
        fs::read_to_string(root.join("docs/contributing/client-rules.md")).expect("the page");
    let rows = page.lines().filter_map(|line| line.strip_prefix("| "));
    let rows: Vec<&str> = rows.filter(|row| !row.starts_with("rule ")).collect();
    assert!(rows.len() > 30, "the page has lost its rules");
    let sources = all_sources(&root);
    for row in rows {
        let tests = row.rsplit('|').nth(1).expect("a row has two columns");
        let names: Vec<&str> = tests.split('`').skip(1).step_by(2).collect();
        assert!(!names.is_empty(), "a rule without a test: {row}");
        for name in names {
            let declared = format!("fn {name}(");
            assert!(sources.contains(&declared), "no test is called {name}");
        }
    }
}

fn all_sources(root: &Path) -> String {
    let mut sources = String::new();
    let crates = [
        "protocol",
        "storage",
        "coordinator",
        "controller",
        "libs",
        "replica",
        "broker",
        "cli",
        "testing",
        "server",
        "compat-tests",
    ];
    for folder in crates {
        read_sources(&root.join(folder), &mut sources);
    }
    sources
}

/// The durability guarantees are written by hand, so this checks that each row has tests and that
/// they exist.
#[test]
fn every_promise_about_durability_has_a_test() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let read = |page: &str| fs::read_to_string(root.join(page)).expect("the page");
    let guarantees = read("docs/reference/guarantees.md");
    let tests = read("docs/contributing/durability-tests.md");
    let promised = first_cells(&guarantees);
    assert!(promised.len() > 20, "the page has lost its promises");
    assert_eq!(promised, first_cells(&tests), "a row of tests for each row");
    let sources = all_sources(&root);
    let is_row = |line: &&str| line.starts_with("| ") && !line.starts_with("| Row |");
    for row in tests.lines().filter(is_row) {
        let names = row.rsplit('|').nth(1).expect("a column of tests");
        let names: Vec<&str> = names.split('`').skip(1).step_by(2).collect();
        assert!(!names.is_empty(), "a promise without a test: {row}");
        for name in names {
            let declared = format!("fn {name}(");
            assert!(sources.contains(&declared), "no test is called {name}");
        }
    }
}

/// Returns the first column of all tables, without their header rows.
fn first_cells(text: &str) -> Vec<&str> {
    let lines: Vec<&str> = text.lines().chain([""]).collect();
    let rows = lines.windows(2).filter(|pair| {
        let [line, next] = pair else { return false };
        line.starts_with("| ") && !next.starts_with("|---")
    });
    rows.filter_map(|pair| pair[0].split('|').nth(1).map(str::trim))
        .collect()
}

fn read_sources(folder: &Path, sources: &mut String) {
    let entries = fs::read_dir(folder).expect("a folder of sources");
    for path in entries.map(|entry| entry.expect("an entry").path()) {
        if path.is_dir() {
            read_sources(&path, sources);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            sources.push_str(&fs::read_to_string(&path).expect("a source file"));
        }
    }
}
