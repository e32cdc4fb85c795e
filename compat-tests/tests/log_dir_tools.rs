//! Kafka's own `kafka-log-dirs`, `kafka-reassign-partitions` and `kafka-configs` on a broker of two
//! log directories.

use anyhow::{Result, ensure};
use ottla_compat_tests::rust_client::{self as client, value_record};
use ottla_testkit::broker::{Broker, Settings};
use ottla_testkit::process::run;
use ottla_testkit::require;
use ottla_testkit::wait::eventually;
use std::path::Path;

/// Runs a Kafka tool against a broker and returns its output.
fn tool(class: &str, bootstrap: &str, args: &[&str]) -> Result<String> {
    let mut java = ottla_compat_tests::jvm::current();
    java.args([class, "--bootstrap-server", bootstrap])
        .args(args);
    let output = run(&mut java, b"")?;
    let said = output.stdout;
    let errors = output.stderr;
    ensure!(output.status.success(), "{class}: {said}\n{errors}");
    Ok(said)
}

#[test]
fn kafkas_tools_show_the_directories_move_a_partition_and_cordon_one() -> Result<()> {
    require!(JAVA);
    let folder = tempfile::tempdir()?;
    let settings = Settings::new(folder.path())?;
    let (first, second) = (settings.data(), folder.path().join("second"));
    let dirs = format!("{},{}", first.display(), second.display());
    let broker = Broker::start(settings.with("log.dirs", dirs))?;
    let bootstrap = broker.bootstrap().to_owned();
    client::create_topic(&bootstrap, "t", 1, &[])?;
    let records: Vec<_> = (0..100).map(|_| value_record(&[7; 1_000])).collect();
    client::produce(&bootstrap, "t", 0, &records, &[])?;
    let describe = || {
        let class = "org.apache.kafka.tools.LogDirsCommand";
        tool(class, &bootstrap, &["--describe", "--topic-list", "t"])
    };
    let said = describe()?;
    let paths = [first.display().to_string(), second.display().to_string()];
    ensure!(paths.iter().all(|path| said.contains(path)), "{said}");
    ensure!(said.contains("\"partition\":\"t-0\""), "{said}");
    ensure!(first.join("t-0").exists() && !second.join("t-0").exists());
    let plan = folder.path().join("plan.json");
    let json = format!(
        "{{\"version\":1,\"partitions\":[{{\"topic\":\"t\",\"partition\":0,\
         \"replicas\":[1],\"log_dirs\":[\"{}\"]}}]}}",
        second.display()
    );
    std::fs::write(&plan, json)?;
    let plan = plan.display().to_string();
    let reassign = |what: &str| {
        let class = "org.apache.kafka.tools.reassign.ReassignPartitionsCommand";
        let args = ["--reassignment-json-file", &plan, what];
        tool(class, &bootstrap, &args)
    };
    let said = reassign("--execute")?;
    ensure!(
        said.contains("Successfully started moving log directory"),
        "{said}"
    );
    eventually(|| {
        let said = reassign("--verify")?;
        ensure!(
            said.contains("Reassignment of replica t-0-1 completed successfully."),
            "{said}"
        );
        Ok(())
    })?;
    ensure!(!first.join("t-0").exists() && second.join("t-0").exists());
    ensure!(client::read_all(&bootstrap, "t", 0)?.len() == 100);
    let said = describe()?;
    ensure!(!said.contains("\"isFuture\":true"), "{said}");
    cordon(&bootstrap, (&first, &second))?;
    broker.stop()?;
    Ok(())
}

/// The first directory has fewer partitions, and gets no new ones while it is cordoned (KIP-1066).
fn cordon(bootstrap: &str, (first, second): (&Path, &Path)) -> Result<()> {
    let configs = |what: &[&str]| {
        let broker = ["--entity-type", "brokers", "--entity-name", "1"];
        let class = "org.apache.kafka.tools.ConfigCommand";
        tool(class, bootstrap, &[&broker, what].concat())
    };
    let cordoned = format!("cordoned.log.dirs={}", first.display());
    let said = configs(&["--alter", "--add-config", &cordoned])?;
    ensure!(
        said.contains("Completed updating config for broker 1"),
        "{said}"
    );
    let said = configs(&["--describe"])?;
    ensure!(said.contains(&cordoned), "{said}");
    let in_use = |topic: &str| -> Result<bool> {
        client::create_topic(bootstrap, topic, 1, &[])?;
        client::produce(bootstrap, topic, 0, &[value_record(b"x")], &[])?;
        let folder = format!("{topic}-0");
        ensure!(first.join(&folder).exists() != second.join(&folder).exists());
        Ok(first.join(&folder).exists())
    };
    ensure!(
        !in_use("elsewhere")?,
        "a cordoned directory got a partition"
    );
    configs(&["--alter", "--delete-config", "cordoned.log.dirs"])?;
    ensure!(in_use("there")?, "it is not cordoned any more");
    Ok(())
}
