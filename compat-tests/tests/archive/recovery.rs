//! Tests that clients wait for the restore of a new cluster, and that health names what a restore
//! would lack.

use super::*;
use ottla_testkit::wait::eventually;

fn at(broker: &Broker, command: &str) -> Result<String> {
    ottla(&format!("{command} -b {}", broker.bootstrap()))
}

fn reports(broker: &Broker, words: &str, is_expected: bool) -> Result<()> {
    eventually(|| {
        let text = try_ottla(&format!("cluster health -b {}", broker.bootstrap()))?.all();
        ensure!(text.contains(words) == is_expected, "{words}: {text}");
        Ok(())
    })
}

/// Returns the settings of a cluster that has backed up the topics `a` and `b`, and lost its disk.
fn lost_cluster(folder: &Path) -> Result<Settings> {
    let vault = folder.join("vault");
    let broker = Broker::start(archiving(Settings::new(folder)?, vault.display()))?;
    for topic in ["a", "b"] {
        at(&broker, &format!("topic create {topic} -p 1"))?;
        at(&broker, &format!("produce {topic} old"))?;
    }
    eventually(|| at(&broker, "backup create"))?;
    let settings = broker.kill()?;
    std::fs::remove_dir_all(settings.data())?;
    Ok(settings)
}

#[test]
fn a_producer_waits_through_a_restart_and_a_restore_in_two_parts() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let broker = Broker::start(lost_cluster(folder.path())?)?;
    let producer = Producer::retrying(broker.bootstrap())?;
    producer.send_value("b", 0, b"new")?;
    reports(&broker, "awaits_restore", true)?;
    says(broker.settings(), "ottla backup release")?;
    at(&broker, "backup take-over")?;
    let said = at(&broker, "backup restore --topics a")?;
    ensure!(said.contains("clients go on waiting"), "{said}");

    let broker = Broker::start(broker.kill()?)?;
    let asked = try_ottla(&format!(
        "produce b x --timeout 2s -b {}",
        broker.bootstrap()
    ))?;
    ensure!(!asked.status.success(), "{}", asked.all());
    reports(&broker, "awaits_restore", true)?;
    // A topic with another id than the archived one may have been created by a client.
    let said = eventually(|| at(&broker, "backup restore --exclude a"))?;
    ensure!(said.contains("clients go on waiting"), "{said}");
    at(&broker, "backup release")?;
    reports(&broker, "awaits_restore", false)?;
    producer.flush(TIMEOUT)?;
    let read = at(&broker, "consume b -e")?;
    ensure!(read.starts_with("old\nnew\n"), "{read}");
    Ok(())
}

#[test]
fn a_released_cluster_keeps_what_its_clients_have_written() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let broker = Broker::start(lost_cluster(folder.path())?)?;
    reports(&broker, "awaits_restore", true)?;
    ensure!(at(&broker, "backup release")?.contains("clients can now"));
    at(&broker, "produce a new")?;
    let broker = Broker::start(broker.stop()?)?;
    ensure!(at(&broker, "backup release")?.contains("does not wait"));
    let refused = try_ottla(&format!("backup restore -b {}", broker.bootstrap()))?;
    let text = refused.all();
    ensure!(!refused.status.success(), "{text}");
    ensure!(text.contains("it is not the archived topic"), "{text}");
    ensure!(at(&broker, "consume a -e --group g")?.starts_with("new\n"));
    Ok(())
}

#[test]
fn health_names_unread_users_and_excluded_topics() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let vault = folder.path().join("vault");
    let settings = archiving(Settings::new(folder.path())?, vault.display());
    let broker = Broker::start(settings.with("ottla.archive.topics.exclude", "logs"))?;
    at(&broker, "topic create logs orders -p 1")?;
    reports(&broker, "excluded topics: logs", true)?;
    eventually(|| at(&broker, "cluster health"))?;
    at(&broker, "user create billing")?;
    reports(&broker, "archive_incomplete", true)?;
    let broker = Broker::start(broker.stop()?.with("super.users", "User:ANONYMOUS"))?;
    eventually(|| at(&broker, "cluster health")).map(drop)
}
