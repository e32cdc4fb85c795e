//! Runs every client as a consumer group member: one test per cell of the second matrix.
//!
//! A scenario mostly waits, for a rebalance or a session timeout, so many run concurrently, each
//! with its own topic and groups. `compat-tests/src/harness.rs` handles missing clients and the
//! generated page.

use libtest_mimic::Arguments;
use ottla_compat_tests::groups::Stage;
use ottla_compat_tests::groups::clients::{GROUP_CLIENTS, GroupClient};
use ottla_compat_tests::groups::scenarios::{BROKERS_SESSION, GroupScenario};
use ottla_compat_tests::harness::{self, Cell};
use ottla_testkit::broker::{Broker, OTHER_BROKER};
use std::process::ExitCode;

/// How many scenarios run at once, unless `--test-threads` says otherwise.
const AT_ONCE: usize = 6;

fn main() -> ExitCode {
    let mut arguments = Arguments::from_args();
    arguments.test_threads.get_or_insert(AT_ONCE);
    harness::run(&arguments, cells(), || {
        let session_ms = BROKERS_SESSION.as_millis();
        Broker::from_environment(|settings| {
            settings
                .with("group.initial.rebalance.delay.ms", 0)
                // With the KIP-848 protocol the broker sets the members' timeouts.
                .with("group.consumer.min.session.timeout.ms", session_ms)
                .with("group.consumer.session.timeout.ms", session_ms)
                .with("group.consumer.min.heartbeat.interval.ms", 400)
                .with("group.consumer.heartbeat.interval.ms", 400)
        })
    })
}

fn cells() -> Vec<Cell> {
    let is_ottla = std::env::var_os(OTHER_BROKER).is_none();
    let mut cells = Vec::new();
    for client in GROUP_CLIENTS {
        // Only Ottla has views.
        let runs = |scenario: &&GroupScenario| is_ottla || **scenario != GroupScenario::View;
        let scenarios = client.scenarios.iter().filter(runs);
        cells.extend(scenarios.map(|scenario| cell(client, *scenario)));
    }
    // Sort by scenario, so that the slow scenarios of all clients run concurrently instead of
    // serially at the end.
    cells.sort_by_key(|cell| cell.scenario);
    cells
}

fn cell(client: &'static GroupClient, scenario: GroupScenario) -> Cell {
    let run = move |bootstrap: &str| {
        let partitions = scenario.partitions();
        let mut stage = Stage::new(client, bootstrap, scenario.name(), partitions)?;
        scenario.run(&mut stage)
    };
    Cell {
        client: client.name,
        scenario: scenario.name(),
        needs: client.needs,
        run: Box::new(run),
    }
}
