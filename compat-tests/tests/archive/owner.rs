//! Tests that a rebuilt cluster and a clone cannot harm the archive of another cluster.

use super::*;
use ottla_compat_tests::tier::files;
use ottla_testkit::wait::eventually;

fn reports(broker: &Broker, id: &str, is_expected: bool) -> Result<()> {
    eventually(|| {
        let text = try_ottla(&format!("cluster health -b {}", broker.bootstrap()))?.all();
        ensure!(text.contains(id) == is_expected, "{id}: {text}");
        Ok(())
    })
}

fn take_over(broker: &Broker) -> Result<String> {
    ottla(&format!("backup take-over -b {}", broker.bootstrap()))
}

fn has_backups(branch: &Path) -> Result<()> {
    let has_one = || Ok(!files(&branch.join("manifests"), "json").is_empty());
    until_true("a backup", has_one)
}

fn settings(folder: &Path, name: &str) -> Result<Settings> {
    std::fs::create_dir(folder.join(name))?;
    let settings = Settings::new(&folder.join(name))?;
    let settings = settings.with_env("CLUSTER_ID", "cHJvZHVjdGlvbi1vdHRsYQ");
    Ok(archiving(settings, folder.join("vault").display()))
}

fn with_a_topic(settings: Settings) -> Result<Broker> {
    let broker = Broker::start(settings)?;
    client::create_topic(broker.bootstrap(), "t", 1, &[])?;
    client::change(broker.bootstrap(), "t", 0, "a=1 b=2")?;
    Ok(broker)
}

#[test]
fn a_rebuilt_cluster_leaves_the_archive_alone_until_it_takes_over() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let vault = folder.path().join("vault");
    let lost = with_a_topic(settings(folder.path(), "lost")?)?;
    has_backups(&vault)?;
    ensure!(take_over(&lost)?.contains("already owns the archive"));
    lost.kill()?;
    let stored = || ["json", "records"].map(|extension| files(&vault, extension));
    let before = stored();
    let rebuilt = settings(folder.path(), "rebuilt")?.with("ottla.archive.keep.ms", 1);
    let rebuilt = with_a_topic(rebuilt)?;
    reports(&rebuilt, "store_not_owned", true)?;
    reports(&rebuilt, "copies_unchecked", false)?;
    ensure!(stored() == before);
    ensure!(take_over(&rebuilt)?.contains("now owns the archive, and writes branch 1"));
    reports(&rebuilt, "store_not_owned", false)?;
    has_backups(&vault.join("branches/1"))?;

    let other = settings(folder.path(), "other")?.with_env("CLUSTER_ID", "b3RoZXItY2x1c3Rlci1pZA");
    let other = with_a_topic(other)?;
    reports(&other, "store_not_owned", true)?;
    take_over(&other)?;
    reports(&rebuilt, "store_not_owned", true)?;
    has_backups(&vault.join("branches/2"))
}

#[test]
fn a_clone_and_its_original_both_back_up_until_one_takes_over() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let vault = folder.path().join("vault");
    let production = with_a_topic(settings(folder.path(), "production")?)?;
    has_backups(&vault)?;
    let (production, staging) = (production.stop()?, settings(folder.path(), "staging")?);
    let mut copy = Command::new("cp");
    copy.arg("-a").arg(production.data()).arg(staging.data());
    ensure!(run(&mut copy, b"")?.status.success());
    let (production, staging) = (Broker::start(production)?, Broker::start(staging)?);
    for (broker, branch) in [(&production, "branches/1"), (&staging, "branches/2")] {
        reports(broker, "store_conflict", true)?;
        has_backups(&vault.join(branch))?;
    }
    ensure!(take_over(&production)?.contains("now owns the archive"));
    reports(&production, "store_conflict", false)?;
    reports(&staging, "store_not_owned", true)
}
