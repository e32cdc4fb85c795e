//! Runs every scenario with every client that supports it: one test per cell of the first matrix.
//!
//! The tests are created at run time, so this binary has its own harness, with the same output as
//! cargo's. `compat-tests/src/harness.rs` handles missing clients and the generated page.

use libtest_mimic::Arguments;
use ottla_compat_tests::clients::{CLIENTS, Client, Target};
use ottla_compat_tests::harness::{self, Cell};
use ottla_compat_tests::scenario::Scenario;
use ottla_testkit::broker::Broker;
use std::process::ExitCode;

fn main() -> ExitCode {
    harness::run(&Arguments::from_args(), cells(), || {
        Broker::from_environment(|settings| settings)
    })
}

fn cells() -> Vec<Cell> {
    let row = |client: &'static Client| client.scenarios.iter().map(move |it| cell(client, *it));
    CLIENTS.iter().flat_map(row).collect()
}

fn cell(client: &'static Client, scenario: Scenario) -> Cell {
    let run = move |bootstrap: &str| {
        let prefix = format!("{}-{}-{}", client.name, scenario.name(), std::process::id());
        let target = Target {
            bootstrap,
            prefix: &prefix,
        };
        (client.run)(scenario, &target)
    };
    Cell {
        client: client.name,
        scenario: scenario.name(),
        needs: client.needs,
        run: Box::new(run),
    }
}
