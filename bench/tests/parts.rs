//! Runs parts at a minimal scale against real brokers. A part itself fails if a record is lost. No
//! timing is asserted.

use ottla_testkit::require;

use crate::bench;

/// Runs parts on Ottla, and returns a function that finds a figure on the page.
fn figures(parts: &str, scale: f64) -> impl Fn(&str) -> f64 {
    let folder = tempfile::tempdir().unwrap();
    let words = format!("{parts} --only ottla --scale {scale}");
    let (_, page) = bench(folder.path(), &words, true);
    let left = std::fs::read_dir(folder.path()).unwrap().count();
    assert_eq!(left, 2, "only the results and their page stay");
    move |name| {
        let row = page.split_once(&format!("\n| {name} | "));
        let (_, rest) = row.unwrap_or_else(|| panic!("{name} is missing: {page}"));
        rest.split(' ').next().unwrap().parse().unwrap()
    }
}

#[test]
fn a_load_and_the_peak_get_their_figures() {
    let figure = figures("load-12 peak", 0.002);
    assert!(figure("broker memory, MB") > 0.0);
    assert!(figure("1 MB: until synced, MB/s") <= figure("1 MB: until acknowledged, MB/s"));
    assert!(figure("1 MB: until synced, share of that loop") > 0.0);
}

#[test]
fn on_the_volume_nothing_is_faster_than_the_model() {
    require!(LOOP_DEVICES);
    let figure = figures("volume-ext4", 0.01);
    assert!(figure("alone: p99, ms") >= 1.0);
    assert!(figure("beside bulk: MB/s") <= 125.0);
    assert!((0.0..=1.0).contains(&figure("batches of 200 KB: share of the volume")));
    assert!(figure("round trips: 20 KB to four partitions") >= 1.0);
}

#[test]
fn an_undo_and_the_workers_of_a_share_group_get_their_figures() {
    let figure = figures("undo share-group", 0.005);
    assert!(figure("undo --yes, times as long") > 0.0);
    for workers in ["1 worker", "5 workers"] {
        assert!(figure(&format!("{workers}: acknowledged records/s")) > 0.0);
    }
}

#[test]
fn fleet_moves_plans_restarts_and_deletes() {
    let figure = figures("fleet", 0.01);
    for throttle in ["move-limit", "leader-throttle", "follower-throttle"] {
        assert!((2.9..3.1).contains(&figure(&format!("{throttle}: MiB moved"))));
    }
    // The ten empty brokers need at least 27 replicas each, and a partition has only three.
    assert!(figure("plan: partitions changed") >= 90.0);
    assert!((0.9..=1.0).contains(&figure("plan: fewest replicas on a broker / mean")));
    assert!(figure("kill -9: from the start until in every ISR, s") > 0.0);
    assert!(figure("topic delete, s") > 0.0);
}

#[test]
fn a_backup_of_a_trickle_does_not_list_its_partitions() {
    require!(S3_SERVER, CURL);
    let figure = figures("requests", 0.024);
    assert!(figure("PUT for each backup") >= 48.0);
    assert!(figure("LIST for each backup") < 48.0);
}

#[test]
fn archives_of_different_sizes_and_ages_are_attached() {
    require!(S3_SERVER, CURL);
    let figure = figures("restore", 0.003);
    assert!(figure("10x the history to 1x") > 0.0 && figure("10x the backups to 1x") > 0.0);
}

#[test]
fn records_and_changed_keys_get_into_tables() {
    require!(CURL);
    let figure = figures("tables", 0.001);
    assert!(figure("state table: MB per CPU second") > 0.0);
    // The random notes of 1,000 orders cannot be compressed to less.
    assert!(figure("10x the keys: mean size of a commit, KB") > 70.0);
}

#[test]
fn cold_records_are_read_while_new_ones_are_uploaded() {
    require!(S3_SERVER, CURL);
    let figure = figures("tier", 0.003);
    assert!(figure("cold read: downloaded, % of the records") >= 100.0);
    assert!(figure("tiering: uploaded, MB") > 0.4);
}

#[test]
fn topics_move_from_apache_kafka_and_return() {
    require!(JAVA, MIRROR_MAKER);
    let figure = figures("move", 0.02);
    assert!(figure("a link catches up, times that rate") > 0.0);
    assert!(figure("no writes, large topic, s") > 0.0);
    assert!(figure("return, transactions/s") > 0.0);
}
