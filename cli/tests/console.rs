//! Runs the console's flows in Chromium against secured clusters, which the script starts itself.

use std::process::Command;

use ottla_testkit::require;

use crate::{OTTLA, free_port};

fn run_script(command: &str, brokers: usize) {
    let ports = Vec::from_iter((0..3 * brokers).map(|_| free_port().to_string()));
    let output = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../scripts/console"))
        .arg(command)
        .envs([("OTTLA", OTTLA), ("PORTS", &ports.join(" "))])
        .output()
        .unwrap();
    let [said, talk] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
    let has_run = said.contains("fail 0") && !said.contains("pass 0");
    assert!(output.status.success() && has_run, "{said}{talk}");
}

#[test]
fn every_flow_works_on_three_brokers_of_which_one_is_dead() {
    require!(BROWSER);
    run_script("flows", 3);
}

#[test]
fn every_repair_works_on_three_brokers() {
    require!(BROWSER);
    run_script("repair", 3);
}

mod long {
    use super::*;

    #[test]
    fn every_flow_works_on_one_broker() {
        require!(BROWSER);
        run_script("flows", 1);
        run_script("repair", 1);
    }
}
