//! Runs the benchmark of restores at minimal scale against real brokers and an S3 server.

use ottla_testkit::require;
use std::process::Command;

#[test]
fn archives_of_different_sizes_and_ages_are_attached() {
    require!(S3_SERVER, CURL);
    let folder = tempfile::tempdir().unwrap();
    let output = Command::new(env!("CARGO_BIN_EXE_ottla-bench"))
        .args("restore --megabytes 1 --backups 1 --delay 1ms --rounds 1 --json --data".split(' '))
        .arg(folder.path())
        .output()
        .unwrap();
    let said = String::from_utf8(output.stdout).unwrap();
    let errors = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success(), "{said}{errors}");
    let lines: Vec<serde_json::Value> =
        serde_json::from_str(&said[said.find('[').unwrap()..]).unwrap();
    for figure in ["10x the history to 1x", "10x the backups to 1x"] {
        let line = lines.iter().find(|line| line["figure"] == figure).unwrap();
        assert!(line["ottla"].as_f64().unwrap() > 0.0, "{said}");
    }
}
