//! Runs the count of requests at a small scale against real brokers and a real S3 server.

use ottla_testkit::require;
use std::process::Command;

#[test]
fn a_backup_of_a_trickle_does_not_list_its_partitions() {
    require!(S3_SERVER, CURL);
    let folder = tempfile::tempdir().unwrap();
    let output = Command::new(env!("CARGO_BIN_EXE_ottla-bench"))
        .args("requests --partitions 48 --speed 60 --json --data".split(' '))
        .arg(folder.path())
        .output()
        .unwrap();
    let said = String::from_utf8(output.stdout).unwrap();
    let errors = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success(), "{said}{errors}");
    let lines: Vec<serde_json::Value> =
        serde_json::from_str(&said[said.find('[').unwrap()..]).unwrap();
    let figure = |name: &str| {
        let line = lines.iter().find(|line| line["figure"] == name).unwrap();
        line["ottla"].as_f64().unwrap()
    };
    assert!(figure("PUT for each backup") >= 48.0, "{said}");
    assert!(figure("LIST for each backup") < 48.0, "{said}");
}
