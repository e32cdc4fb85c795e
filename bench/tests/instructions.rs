//! The performance guard: the work that a request on each hot path executes must match
//! `instructions.tsv`. `UPDATE=1` rewrites the file. A lower count fails too, or a later regression
//! could hide in the improvement.

use ottla_bench::instructions::{self, COLUMNS, REPLICATED};
use ottla_bench::peer::Places;
use ottla_testkit::needs::not_checked;
use ottla_testkit::require;
use std::path::Path;
use std::{env, fs};

/// A count may differ by this fraction, or by one if that is more.
const TOLERANCE: [f64; 3] = [0.05; 3];
/// A sync may finish before its request starts to wait for it, which saves the cost of waiting.
const TOLERANCE_SYNCED: [f64; 3] = [0.1, 0.25, 0.25];
/// Timing decides how many requests a follower sends for a batch, so this path fails only above a
/// multiple of its record. A visit to each idle partition costs many times the whole count.
const REPLICATED_FACTOR_MAX: f64 = 3.0;
const UPDATE: &str = "UPDATE=1 scripts/test -- -p ottla-bench instructions::";

fn places() -> Places {
    crate::places(Path::new(env!("CARGO_TARGET_TMPDIR")))
}

fn differences(recorded: &str, counted: &[(&str, [f64; 3])]) -> Vec<String> {
    let mut found = Vec::new();
    for (path, counts) in counted {
        let start = format!("{path}\t");
        let row = recorded.lines().find_map(|line| line.strip_prefix(&start));
        let mut cells = row.unwrap_or_default().split('\t');
        let shares = match path.ends_with("synced") {
            true => TOLERANCE_SYNCED,
            false => TOLERANCE,
        };
        for ((column, now), share) in COLUMNS.iter().zip(counts).zip(shares) {
            match cells.next().and_then(|cell| cell.parse::<f64>().ok()) {
                Some(was) if *path == REPLICATED && *now <= was * REPLICATED_FACTOR_MAX => {}
                Some(was) if (now - was).abs() <= (was * share).max(1.0) => {}
                Some(was) => found.push(format!("{path}: {now:.1} {column}, recorded {was}")),
                None => found.push(format!("{path}: no record of {column}")),
            }
        }
    }
    found
}

#[test]
fn requests_of_the_hot_paths_execute_what_is_recorded() {
    require!(VALGRIND);
    let file = Path::new("tests/instructions.tsv");
    let conditions = instructions::conditions(&places()).unwrap();
    let mut counted = instructions::count(&places()).unwrap();
    // On a busy machine a round lasts long enough to include background work, which only adds.
    let recorded = fs::read_to_string(file).unwrap();
    for _ in 0..2 {
        if !recorded.starts_with(&conditions) || differences(&recorded, &counted).is_empty() {
            break;
        }
        let again = instructions::count(&places()).unwrap();
        for ((_, least), (_, counts)) in counted.iter_mut().zip(again) {
            *least = std::array::from_fn(|column| least[column].min(counts[column]));
        }
    }
    counted.push((
        REPLICATED,
        instructions::count_replicated(&places()).unwrap(),
    ));
    let mut table = format!("{conditions}\t{}\n", COLUMNS.join("\t"));
    for (path, [instructions, atomics, allocations]) in &counted {
        table += &format!("{path}\t{instructions:.0}\t{atomics:.1}\t{allocations:.1}\n");
    }
    print!("{table}");
    if env::var_os("UPDATE").is_some() {
        fs::write(file, table).unwrap();
    }
    let recorded = fs::read_to_string(file).unwrap();
    let (then, _) = recorded.split_once('\t').expect("a table");
    if then != conditions {
        not_checked(&format!(
            "instructions were recorded with {then}; this is {conditions}"
        ));
        return;
    }
    let found = differences(&recorded, &counted).join("\n");
    assert!(
        found.is_empty(),
        "per request:\n{found}\nIf that is meant: {UPDATE}"
    );
}

#[test]
fn a_loss_a_gain_and_a_path_without_a_record_are_told() {
    let told = |path, counts| differences("a\t1000\t10\t4\r\n", &[(path, counts)]);
    assert!(told("a", [1040.0, 11.0, 3.0]).is_empty());
    assert_eq!(
        told("a", [1060.0, 10.0, 4.0]),
        ["a: 1060.0 instructions, recorded 1000"]
    );
    assert_eq!(told("a", [940.0, 12.0, 6.0]).len(), 3);
    assert_eq!(told("b", [1000.0, 10.0, 4.0]).len(), 3);
}

#[test]
fn the_replicated_path_fails_for_a_scan_but_not_for_more_or_fewer_fetches() {
    let recorded = format!("{REPLICATED}\t1000\t10\t4\n");
    let told = |counts| differences(&recorded, &[(REPLICATED, counts)]).len();
    assert_eq!(told([400.0, 4.0, 2.0]), 0);
    assert_eq!(told([2500.0, 25.0, 10.0]), 0);
    assert_eq!(told([4000.0, 40.0, 4.0]), 2);
}
