//! The harness of the two matrix test binaries, which creates one test per cell at run time.
//!
//! cargo-nextest runs each cell in its own process with its own broker. Under `cargo test` the
//! cells share one broker. At the end the generated page is compared, or rewritten if `UPDATE=1` is
//! set.

use crate::matrix::{Results, page, page_path};
use anyhow::Result;
use libtest_mimic::{Arguments, Conclusion, Failed, Trial};
use ottla_testkit::broker::{Broker, OTHER_BROKER};
use ottla_testkit::needs::{Need, have_for};
use std::process::ExitCode;
use std::sync::{Arc, Mutex};

/// Runs a cell against the broker at the given address.
pub type Run = Box<dyn FnOnce(&str) -> Result<()> + Send>;

/// One cell of a matrix: a client, a scenario and the function that runs it.
pub struct Cell {
    pub client: &'static str,
    pub scenario: &'static str,
    pub needs: &'static [Need],
    pub run: Run,
}

/// Runs the cells against the broker that `start` gives.
pub fn run(
    arguments: &Arguments,
    cells: Vec<Cell>,
    start: impl FnOnce() -> Result<Broker>,
) -> ExitCode {
    let results = Arc::new(Mutex::new(Results::default()));
    if arguments.list {
        let trials = trials(cells, "", &results);
        return libtest_mimic::run(arguments, trials).exit_code();
    }
    let broker = match start() {
        Ok(broker) => broker,
        Err(error) => return no_broker(&error),
    };
    let trials = trials(cells, broker.bootstrap(), &results);
    let conclusion = libtest_mimic::run(arguments, trials);
    let page_holds = std::env::var_os(OTHER_BROKER).is_some() || check_page(&results, &conclusion);
    if conclusion.has_failed() {
        eprintln!("the broker's last words:\n{}", broker.settings().log_tail());
    }
    if page_holds {
        conclusion.exit_code()
    } else {
        ExitCode::FAILURE
    }
}

fn no_broker(error: &anyhow::Error) -> ExitCode {
    eprintln!("no broker to test: {error:#}");
    let why = format!("{error:#}");
    let failed = Trial::test("the_broker_starts", move || Err(why.into()));
    libtest_mimic::run(&Arguments::default(), vec![failed]).exit_code()
}

fn trials(cells: Vec<Cell>, bootstrap: &str, results: &Arc<Mutex<Results>>) -> Vec<Trial> {
    let trials = cells.into_iter().map(|cell| {
        let (bootstrap, results) = (bootstrap.to_owned(), Arc::clone(results));
        let name = format!("{}::{}", cell.client, cell.scenario);
        Trial::test(name.clone(), move || {
            if !have_for(&name, cell.needs) {
                return Ok(());
            }
            (cell.run)(&bootstrap).map_err(|error| Failed::from(format!("{error:#}")))?;
            let mut results = results.lock().expect("held for a moment only");
            results.add(cell.client, cell.scenario);
            Ok(())
        })
    });
    trials.collect()
}

/// Writes or compares docs/reference/clients.md, unless the run failed or checked nothing.
fn check_page(results: &Mutex<Results>, conclusion: &Conclusion) -> bool {
    let results = results.lock().expect("all tests have ended");
    let path = page_path();
    let before = std::fs::read_to_string(&path).unwrap_or_default();
    let after = page(&results, &before);
    if std::env::var_os("UPDATE").is_some() {
        let written = std::fs::write(&path, after);
        eprintln!("wrote {}: {written:?}", path.display());
        return written.is_ok();
    }
    let comparable = !conclusion.has_failed() && !results.is_empty();
    if comparable && before != after {
        eprintln!("{} is out of date: UPDATE=1 scripts/compat", path.display());
        return false;
    }
    true
}
