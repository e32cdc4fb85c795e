//! Tests a restart after a crash in which one partition's log is slow to open. The other partitions
//! must be served meanwhile.

use anyhow::{Context as _, Result, ensure};
use ottla_compat_tests::rust_client::{self as client, value_record};
use ottla_testkit::broker::{Broker, Settings};
use ottla_testkit::process::{run_ok, tracer_of};
use ottla_testkit::require;
use ottla_testkit::wait::until_true;
use std::process::Command;
use std::time::Duration;

/// The delay of the slow log's first read. In effect it lasts until the test stops strace.
const SLOW: Duration = Duration::from_secs(1_800);

fn progress(broker: &Broker) -> Result<(u16, serde_json::Value)> {
    let (status, body) = broker.http_get("/ready")?;
    Ok((status, serde_json::from_str(&body)?))
}

#[test]
fn partitions_are_served_as_their_logs_are_opened_and_ready_tells_how_many() -> Result<()> {
    require!(STRACE);
    let folder = tempfile::tempdir()?;
    // Disable the journal: its replay would read the slow log before any log is opened.
    let broker = Broker::start(Settings::new(folder.path())?.with("ottla.journal.bytes", 0))?;
    let bootstrap = broker.bootstrap().to_owned();
    client::create_topic(&bootstrap, "t", 2, &[])?;
    for partition in 0..2 {
        client::produce(&bootstrap, "t", partition, &[value_record(b"before")], &[])?;
    }
    let mut settings = broker.kill()?;
    let slow = settings.data().join("t-0/00000000000000000000.log");
    let delay = format!("inject=pread64:delay_enter={}:when=1", SLOW.as_micros());
    let slow = slow.display().to_string();
    // With -D the broker remains this process's child.
    let strace = ["strace", "-D", "-f", "-qq", "-o", "/dev/null", "-P", &slow];
    let what = ["-e", "trace=pread64", "-e", &delay];
    settings.starter = strace
        .iter()
        .chain(&what)
        .map(|one| (*one).to_owned())
        .collect();
    let mut broker = Broker::begin(settings)?;

    client::produce(&bootstrap, "t", 1, &[value_record(b"during")], &[])?;
    let (status, told) = progress(&broker)?;
    ensure!(
        status == 503 && told["phase"] == "recovering_logs",
        "{told}"
    );
    let recovery = &told["recovery"];
    ensure!(
        recovery["logs_total"] == 2 && recovery["logs_recovered"] == 1,
        "{told}"
    );
    // A request that changes partitions waits, and completes afterwards.
    let creating = {
        let bootstrap = bootstrap.clone();
        std::thread::spawn(move || client::create_topic(&bootstrap, "new", 1, &[]))
    };
    until_true("the change is committed and cannot be applied", || {
        let (_, page) = broker.http_get("/metrics")?;
        let lag = page
            .lines()
            .find_map(|line| line.strip_prefix("ottla_metadata_lag_records "));
        Ok(lag.is_some_and(|lag| lag != "0.0") || creating.is_finished())
    })?;
    ensure!(!creating.is_finished(), "the request has not waited");
    let tracer = tracer_of(broker.pid()?)?.context("the broker is traced")?;
    run_ok(
        Command::new("kill").args(["-KILL", &tracer.to_string()]),
        b"",
    )?;
    client::produce(&bootstrap, "t", 0, &[value_record(b"after")], &[])?;
    broker.wait_until_ready()?;
    ensure!(creating.join().is_ok_and(|created| created.is_ok()));
    for (partition, second) in [(0, b"after".as_slice()), (1, b"during")] {
        let found = client::read_all(&bootstrap, "t", partition)?;
        let values = found.iter().map(|record| record.value.as_deref());
        ensure!(
            values.eq([Some(b"before".as_slice()), Some(second)]),
            "{found:?}"
        );
    }
    broker.assert_alive()
}
