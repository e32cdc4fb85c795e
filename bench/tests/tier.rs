//! Runs the benchmark of tiered storage at minimal scale against a real broker and S3 server.

use ottla_testkit::require;
use std::process::Command;

#[test]
fn cold_records_are_read_while_new_ones_are_uploaded() {
    require!(S3_SERVER, CURL);
    let folder = tempfile::tempdir().unwrap();
    let output = Command::new(env!("CARGO_BIN_EXE_ottla-bench"))
        .args("tier --megabytes 1 --object-bytes 500000 --delay 10ms".split(' '))
        .args("--rate 1 --rounds 1 --round 3s --json --data".split(' '))
        .arg(folder.path())
        .output()
        .unwrap();
    let said = String::from_utf8(output.stdout).unwrap();
    let errors = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success(), "{said}{errors}");
    let lines: Vec<serde_json::Value> =
        serde_json::from_str(&said[said.find('[').unwrap()..]).unwrap();
    for (figure, least) in [
        ("cold read: downloaded, % of the records", 100.0),
        ("cold read to plain download", 0.0),
        ("resident memory, 10x to 1x", 0.0),
        ("tiering: upload, MB/s", 0.0),
        ("tiering: uploaded, MB", 0.4),
        ("produce p99, tiering to no tiering", 0.0),
    ] {
        let line = lines.iter().find(|line| line["figure"] == figure).unwrap();
        assert!(line["ottla"].as_f64().unwrap() > least, "{said}");
    }
}
