//! Runs the benchmark of tables at minimal scale against a real broker.

use ottla_testkit::require;
use std::process::Command;

#[test]
fn records_and_changed_keys_get_into_tables() {
    require!(CURL);
    let folder = tempfile::tempdir().unwrap();
    let output = Command::new(env!("CARGO_BIN_EXE_ottla-bench"))
        .args("tables --records 2000 --keys 1000 --commits 2 --pairs 0 --json --data".split(' '))
        .arg(folder.path())
        .output()
        .unwrap();
    let said = String::from_utf8(output.stdout).unwrap();
    let errors = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success(), "{said}{errors}");
    let lines: Vec<serde_json::Value> =
        serde_json::from_str(&said[said.find('[').unwrap()..]).unwrap();
    for (figure, least) in [
        ("log table: MB per CPU second", 0.0),
        ("state table: MB per CPU second", 0.0),
        // The random notes of 1,000 orders cannot be compressed to less.
        ("10x the keys: mean size of a commit, KB", 70.0),
        ("mean CPU time of a commit, 10x to 1x", 0.0),
        ("peak resident memory, 10x to 1x", 0.0),
    ] {
        let line = lines.iter().find(|line| line["figure"] == figure).unwrap();
        assert!(line["ottla"].as_f64().unwrap() > least, "{said}");
    }
}
