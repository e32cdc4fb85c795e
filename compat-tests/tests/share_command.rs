//! Tests `ottla consume --share` on three brokers, while a leader moves and the coordinator dies.

use std::collections::BTreeSet;
use std::fs::File;
use std::process::{Child, Command};

use anyhow::{Context as _, Result, ensure};
use ottla_compat_tests::cluster::Cluster;
use ottla_compat_tests::upgrade::{ottla, ottla_ok};
use ottla_testkit::broker::ottla_binary;
use ottla_testkit::process::{terminate, wait};
use ottla_testkit::wait::{TIMEOUT, until_true};
use serde_json::Value;

/// A worker retries for ever, so it must not outlive a test that fails.
struct Worker(Child);

impl Drop for Worker {
    fn drop(&mut self) {
        let _already_gone = self.0.kill();
        let _reaped = self.0.wait();
    }
}

#[test]
fn a_worker_follows_its_leaders_and_its_coordinator() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut cluster = Cluster::start(folder.path(), 3)?;
    let b = &cluster.bootstrap.clone();
    ottla_ok(b, "topic create jobs -p 3 -r 3")?;
    cluster.wait_until_whole("jobs")?;
    let succeeds = |line: &str| until_true(line, || Ok(ottla(b, line)?.status.success()));
    succeeds("group seek g --share -t jobs --to start")?;
    let printed = folder.path().join("printed");
    let mut command = Command::new(ottla_binary()?);
    command.args(["consume", "jobs", "--share", "g", "-b", b]);
    let mut worker = Worker(command.stdout(File::create(&printed)?).spawn()?);
    let described = || {
        let output = ottla(b, "group describe g -o json")?;
        let all = serde_json::from_str::<Value>(&output.stdout).unwrap_or_default();
        anyhow::Ok(all[0].clone())
    };
    let mut produced = BTreeSet::new();
    let mut work = |round: &str| {
        for partition in 0..3 {
            succeeds(&format!("produce jobs -p {partition} {round}{partition}"))?;
            produced.insert(format!("{round}{partition}"));
        }
        until_true("the worker prints and accepts every job", || {
            let text = std::fs::read_to_string(&printed)?;
            let is_done = |row: &Value| row["lag"] == 0;
            let rows = described()?["offsets"]
                .as_array()
                .cloned()
                .unwrap_or_default();
            Ok(produced == text.lines().map(str::to_owned).collect()
                && rows.len() == 3
                && rows.iter().all(is_done))
        })
    };
    work("a")?;

    // A drained broker keeps its connections, and answers that it is no longer the leader.
    succeeds("cluster drain 1")?;
    work("b")?;
    succeeds("cluster undrain 1")?;

    let coordinator = described()?["coordinator"]["id"]
        .as_i64()
        .context("a coordinator")?;
    cluster.take(coordinator as i32)?.kill()?;
    work("c")?;

    terminate(&worker.0)?;
    // An acknowledgement that met a change of leader is reported with exit code 7.
    let code = wait(&mut worker.0, TIMEOUT).and_then(|status| status.code());
    ensure!(matches!(code, Some(0 | 7)), "{code:?}");
    until_true("the worker has left the new coordinator", || {
        Ok(described()?["state"] == "Empty")
    })
}
