//! Tests that a rebuilt cluster and a clone cannot harm the archive of another cluster.

use super::*;
use ottla_compat_tests::tier::{files, releases, with_tier};
use ottla_testkit::wait::{eventually, let_pass};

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

fn refuses(broker: &Broker, verb: &str, cause: &str) -> Result<()> {
    let output = try_ottla(&format!("backup {verb} -b {}", broker.bootstrap()))?;
    let text = output.all();
    ensure!(!output.status.success() && text.contains(cause), "{text}");
    Ok(())
}

fn copy_disk(from: &Settings, to: &Settings) -> Result<()> {
    let mut copy = Command::new("cp");
    copy.arg("-aT").arg(from.data()).arg(to.data());
    ensure!(run(&mut copy, b"")?.status.success());
    Ok(())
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
    refuses(&rebuilt, "repair", "does not own")?;
    refuses(&rebuilt, "create", "does not own")?;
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
    copy_disk(&production, &staging)?;
    let (production, staging) = (Broker::start(production)?, Broker::start(staging)?);
    for (broker, branch) in [(&production, "branches/1"), (&staging, "branches/2")] {
        reports(broker, "store_conflict", true)?;
        has_backups(&vault.join(branch))?;
    }
    let said = take_over(&production)?;
    ensure!(said.contains("now owns the archive"), "{said}");
    ensure!(said.contains("backup restore --branch"), "{said}");
    reports(&production, "store_conflict", false)?;
    reports(&staging, "store_not_owned", true)?;
    refuses(&staging, "create", "another cluster has taken")
}

#[test]
fn a_restore_asks_if_a_clone_may_have_written_the_last_backups() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let vault = folder.path().join("vault");
    let production = with_a_topic(settings(folder.path(), "production")?)?;
    let list = |options: &str| ottla(&format!("backup list {}{options}", vault.display()));
    let names_topic = |text: String| text.split_whitespace().any(|word| word == "t");
    let has_topic = || Ok(list(" --topics t").is_ok_and(names_topic));
    until_true("a backup of the topic", has_topic)?;
    let (production, staging) = (production.stop()?, settings(folder.path(), "staging")?);
    copy_disk(&production, &staging)?;
    let staging = Broker::start(staging)?;
    until_true("the move is listed", || {
        Ok(list("")?.contains("may be a clone"))
    })?;
    staging.kill()?;

    let rebuilt = Broker::start(settings(folder.path(), "rebuilt")?)?;
    take_over(&rebuilt)?;
    refuses(&rebuilt, "restore", "gives the state before")?;
    let said = ottla(&format!(
        "backup restore --branch 0 -b {}",
        rebuilt.bootstrap()
    ))?;
    ensure!(said.contains("may be a clone"), "{said}");
    Ok(())
}

#[test]
fn a_cluster_that_has_moved_deletes_no_tiered_object_until_it_takes_over() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let vault = folder.path().join("vault");
    let tiering = |name| -> Result<Settings> {
        let settings = with_tier(settings(folder.path(), name)?, vault.display());
        Ok(settings.with("ottla.archive.topics.exclude", ".*"))
    };
    let original = with_a_topic(tiering("original")?)?;
    let tiered = [
        ("remote.storage.enable", "true"),
        ("local.retention.ms", "1"),
        ("file.delete.delay.ms", "0"),
    ];
    client::alter_topic(original.bootstrap(), "t", &tiered)?;
    releases(original.settings(), "t-0", 2)?;
    let (original, moved) = (original.stop()?, tiering("moved")?);
    copy_disk(&original, &moved)?;
    let objects = files(&vault, "records");
    let remaining = || objects.iter().filter(|path| path.exists()).count();

    let moved = Broker::start(moved)?;
    reports(&moved, "store_deletions_wait", true)?;
    let b = moved.bootstrap();
    let indexed = || metric(moved.settings(), "ottla_tier_remote_objects");
    until_true("the tier's index is loaded", || Ok(indexed()? > 0.0))?;
    ottla(&format!("topic trim t --before end --yes -b {b}"))?;
    until_true("the tier needs no object", || Ok(indexed()? == 0.0))?;
    // After a plain restart, the objects would be gone by then.
    let_pass(Duration::from_secs(7));
    ensure!(!objects.is_empty() && remaining() == objects.len());
    ensure!(take_over(&moved)?.contains("now owns the archive, and writes branch 0"));
    until_true("the objects are deleted", || Ok(remaining() == 0))?;
    reports(&moved, "store_deletions_wait", false)
}
