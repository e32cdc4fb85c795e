//! Runs the share group benchmark at minimal scale against a real broker.

use ottla_bench::queue::count_each_once;
use std::process::Command;

#[test]
fn the_workers_of_a_share_group_get_their_acknowledgements_confirmed() {
    let folder = tempfile::tempdir().unwrap();
    let output = Command::new(env!("CARGO_BIN_EXE_ottla-bench"))
        .args("queue --only ottla --workers 1,8 --rounds 1 --records 20000 --json".split(' '))
        .arg("--data")
        .arg(folder.path())
        .output()
        .unwrap();
    let said = String::from_utf8(output.stdout).unwrap();
    let errors = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success(), "{said}{errors}");
    let lines: Vec<serde_json::Value> =
        serde_json::from_str(&said[said.find('[').unwrap()..]).unwrap();
    for workers in ["1 worker", "8 workers"] {
        let figure = format!("{workers}: acknowledged records/s");
        let line = lines.iter().find(|line| line["figure"] == *figure).unwrap();
        assert!(line["ottla"].as_f64().unwrap() > 0.0, "{said}");
    }
}

#[test]
fn a_missed_or_repeated_offset_fails_the_benchmark() {
    assert_eq!(count_each_once(vec![5..9, 0..5]).unwrap(), 9);
    for (ranges, why) in [
        (vec![0..5, 6..9], "offset 5 was missed"),
        (vec![1..5, 5..9], "offset 0 was missed"),
        (vec![0..5, 4..9], "offset 4 was delivered twice"),
    ] {
        assert_eq!(count_each_once(ranges).unwrap_err().to_string(), why);
    }
}
