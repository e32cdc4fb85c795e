//! Tests what health and `ottla backup verify` say about a continuous archive, and which brokers do
//! its work.

use super::*;
use ottla_testkit::wait::eventually;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};

const LOW_DISK: &str = "cluster config --set ottla.disk.warning.free.bytes=1000000000000000000";
const COMPACTED: &str = "were compacted before they were archived";

/// Waits until the command exits with `code` and prints all of `words`.
fn soon(bootstrap: &str, command: &str, code: i32, words: &[&str]) -> Result<String> {
    eventually(|| {
        let output = try_ottla(&format!("{command} -b {bootstrap}"))?;
        let text = output.all();
        let has_all = words.iter().all(|word| text.contains(word));
        let is_expected = output.status.code() == Some(code) && has_all;
        ensure!(is_expected, "{command}: {}: {text}", output.status);
        Ok(text)
    })
}

fn has_backup(bootstrap: &str, topic: &str) -> Result<()> {
    soon(bootstrap, &format!("backup list --topics {topic}"), 0, &[]).map(drop)
}

fn is_archived(broker: &Settings) -> Result<()> {
    until_true("all is archived", || Ok(metric(broker, LAG)? == 0.0))
}

#[test]
fn a_hole_is_a_loss_until_it_is_pruned_unless_it_is_older_than_the_archive() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let [mount, away] = ["mount", "away"].map(|name| folder.path().join(name));
    let settings = archiving(Settings::new(folder.path())?, mount.display())
        .with("ottla.archive.topics.exclude", "old");
    let broker = Broker::start(settings.clone())?;
    let b = &broker.bootstrap().to_owned();
    let run = |command: &str| ottla(&format!("{command} -b {b}"));
    let fill_and_trim = |topic: &str| {
        client::change(b, topic, 0, "a=1 b=2 c=3")?;
        let end = client::watermarks(b, topic, 0)?.1;
        run(&format!("topic trim {topic} --before {} --yes", end - 1))
    };
    run("topic create old kept -p 1")?;
    fill_and_trim("old")?;
    client::change(b, "kept", 0, "a=0")?;
    is_archived(&settings)?;
    // The brokers must have passed over the excluded topic for longer than metadata may lag.
    let manifests = || ottla_compat_tests::tier::files(&mount.join("manifests"), "json").len();
    let before = manifests();
    until_true("more backups", || Ok(manifests() >= before + 5))?;
    run("cluster config --set ottla.archive.topics.exclude=none")?;
    has_backup(b, "old")?;
    soon(b, "backup verify", 0, &["offsets 0 to 1", "is sound"])?;
    soon(b, "cluster health", 0, &[])?;

    std::fs::rename(&mount, &away)?;
    soon(
        b,
        "cluster health",
        8,
        &["archive_failing", "a mount is gone"],
    )?;
    run("topic create new app-repartition -p 1")?;
    for topic in ["kept", "new", "app-repartition"] {
        fill_and_trim(topic)?;
    }
    // The next process must know that `new` was to be archived from its first record.
    broker.kill()?;
    std::fs::rename(&away, &mount)?;
    let broker = Broker::start(settings.clone())?;
    let places = ["kept-0 at offsets 1-2", "new-0 at offsets 0-1"];
    soon(b, "cluster health", 8, &places)?;
    has_backup(b, "app-repartition")?;
    let text = soon(b, "backup verify", 8, &["missed records in 2 places"])?;
    ensure!(!text.contains("sound"), "{text}");

    let _broker = Broker::start(broker.stop()?)?;
    let text = soon(b, "cluster health", 8, &places)?;
    ensure!(text.contains("missed records of 2 partitions"), "{text}");
    run("backup prune --keep 0s")?;
    soon(b, "cluster health", 0, &[])?;
    soon(b, "backup verify", 0, &["is sound"]).map(drop)
}

#[test]
fn the_brokers_copy_a_lost_or_damaged_object_again() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let broker = Broker::start_ours(|settings| archiving(settings, folder.path().display()))?;
    let b = broker.bootstrap();
    let objects = || ottla_compat_tests::tier::files(&folder.path().join("topics"), "records");
    ottla(&format!("topic create t -p 1 -b {b}"))?;
    client::change(b, "t", 0, "a=1 b=2")?;
    has_backup(b, "t")?;
    is_archived(broker.settings())?;
    for (name, is_lost) in [("r1", true), ("r2", false)] {
        for object in objects() {
            if is_lost {
                std::fs::remove_file(object)?;
            } else {
                let mut bytes = std::fs::read(&object)?;
                *bytes.last_mut().context("an object has bytes")? ^= 1;
                std::fs::write(object, bytes)?;
            }
        }
        // This command marks no object, so only the brokers can have found the damage.
        let archive = folder.path().display();
        soon(b, &format!("state digest t --archive {archive}"), 0, &[])?;
        ottla(&format!(
            "backup restore --rename t={name} --no-groups -b {b}"
        ))?;
        ensure!(client::read_all(b, name, 0)?.len() == 2);
        ottla(&format!("topic delete {name} --purge --yes -b {b}"))?;
    }
    let words = ["the newest time that can be restored is"];
    soon(b, "cluster health", 0, &words).map(drop)
}

#[test]
fn a_lost_object_that_no_log_has_limits_the_restorable_time_until_it_is_back() -> Result<()> {
    use ottla_compat_tests::tier::{files, releases, with_tier};
    let folder = tempfile::tempdir()?;
    let data = tempfile::tempdir()?;
    let settings = with_tier(Settings::new(data.path())?, folder.path().display());
    let broker = Broker::start(archiving(settings, folder.path().display()))?;
    let b = broker.bootstrap();
    let tiered = [
        ("remote.storage.enable", "true"),
        ("local.retention.ms", "100"),
    ];
    client::create_topic(b, "t", 1, &tiered)?;
    has_backup(b, "t")?;
    client::change(b, "t", 0, "a=1 b=2")?;
    releases(broker.settings(), "t-0", 2)?;
    is_archived(broker.settings())?;
    // The restart empties the tier's cache.
    let settings = broker.stop()?;
    let mut lost = Vec::new();
    for object in files(&folder.path().join("topics"), "records") {
        lost.push((std::fs::read(&object)?, object.clone()));
        std::fs::remove_file(object)?;
    }
    let broker = Broker::start(settings)?;
    let b = broker.bootstrap();
    let words = ["archive_damaged", "restore only up to"];
    soon(b, "cluster health -o json", 8, &words)?;
    let restorable = || metric(broker.settings(), "ottla_archive_restorable_timestamp");
    let now = std::time::UNIX_EPOCH.elapsed()?.as_secs_f64();
    let manifests = || files(&folder.path().join("manifests"), "json").len();
    let before = manifests();
    until_true("more backups", || Ok(manifests() >= before + 3))?;
    ensure!((1.0..now).contains(&restorable()?));
    for (bytes, object) in lost {
        std::fs::write(object, bytes)?;
    }
    until_true("the newest backup restores", || Ok(restorable()? > now))
}

#[test]
fn a_topic_that_returns_after_a_prune_of_its_last_backup_is_copied_again() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let broker = Broker::start_ours(|settings| archiving(settings, folder.path().display()))?;
    let b = broker.bootstrap();
    let run = |command: &str| ottla(&format!("{command} -b {b}"));
    let objects = || ottla_compat_tests::tier::files(&folder.path().join("topics"), "records");
    run("topic create t other -p 1")?;
    client::change(b, "t", 0, "a=1 b=2")?;
    until_true("an object", || Ok(!objects().is_empty()))?;
    has_backup(b, "t")?;
    is_archived(broker.settings())?;
    run("cluster config --set ottla.archive.topics.exclude=t")?;
    until_true("the objects are pruned", || {
        run("backup prune --keep 0s")?;
        Ok(objects().is_empty())
    })?;

    run("cluster config --set ottla.archive.topics.exclude=none")?;
    has_backup(b, "t")?;
    soon(b, "cluster health", 0, &[])?;
    run("backup restore --rename t=r --no-groups --all-records")?;
    ensure!(client::read_all(b, "r", 0)?.len() == 2);
    Ok(())
}

#[test]
fn a_loss_begins_with_the_transaction_whose_marker_it_may_have() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let [mount, away] = ["mount", "away"].map(|name| folder.path().join(name));
    let broker = Broker::start_ours(|settings| archiving(settings, mount.display()))?;
    let b = broker.bootstrap();
    let run = |command: &str| ottla(&format!("{command} -b {b}"));
    run("topic create kept trimmed -p 1")?;
    let settings = [
        ("transactional.id", "t"),
        ("transaction.timeout.ms", "600000"),
    ];
    let producer: BaseProducer = client::config(b, &settings).create()?;
    producer.init_transactions(TIMEOUT)?;
    producer.begin_transaction()?;
    for topic in ["kept", "trimmed"] {
        client::change(b, topic, 0, "a=0")?;
        let record = BaseRecord::to(topic).key("b").payload("1");
        producer.send(record).map_err(|(error, _)| error)?;
    }
    producer.flush(TIMEOUT)?;
    let manifests = || ottla_compat_tests::tier::files(&mount.join("manifests"), "json").len();
    let is_backed_up = || {
        let before = manifests();
        until_true("more backups", || Ok(manifests() >= before + 2))
    };
    has_backup(b, "trimmed")?;
    is_backed_up()?;
    // The last stable offset no longer shows this transaction.
    run("topic trim trimmed --before 2 --yes")?;
    is_backed_up()?;

    std::fs::rename(&mount, &away)?;
    soon(b, "cluster health", 8, &["archive_failing"])?;
    producer.commit_transaction(TIMEOUT)?;
    for topic in ["kept", "trimmed"] {
        until_true("the marker", || Ok(client::watermarks(b, topic, 0)?.1 == 3))?;
        run(&format!("topic trim {topic} --before 3 --yes"))?;
    }
    std::fs::rename(&away, &mount)?;
    let places = ["kept-0 at offsets 1-2", "trimmed-0 at offsets 1-2"];
    soon(b, "cluster health", 8, &places)?;
    soon(
        b,
        "backup verify",
        8,
        &["offsets 1 to 1 were archived, but"],
    )
    .map(drop)
}

/// With `is_by_command`, a command backs up the compacted records before the brokers can.
fn a_low_disk_compacts_records_before_their_backup(is_by_command: bool) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let [mount, away] = ["mount", "away"].map(|name| folder.path().join(name));
    let broker = Broker::start_ours(|settings| archiving(settings, mount.display()))?;
    let b = broker.bootstrap();
    client::create_topic(b, "t", 1, EAGER_COMPACTION)?;
    let is_compacted_from = |offset: i64| -> Result<bool> {
        client::change(b, "t", 0, "a=1")?;
        let records = client::read_to_end(b, "t", 0, &[])?;
        Ok(records.first().is_some_and(|first| first.offset > offset))
    };
    until_true("archived records go", || is_compacted_from(0))?;
    is_archived(broker.settings())?;
    soon(b, "backup verify", 0, &["is sound"])?;

    std::fs::rename(&mount, &away)?;
    let end = client::watermarks(b, "t", 0)?.1;
    soon(b, LOW_DISK, 0, &[])?;
    until_true("other records go", || is_compacted_from(end))?;
    if is_by_command {
        soon(b, &format!("backup create {}", away.display()), 0, &[])?;
        soon(
            b,
            &format!("backup verify {}", away.display()),
            8,
            &[COMPACTED],
        )?;
    }
    std::fs::rename(&away, &mount)?;
    let place = format!("t-0 at offsets {end}-");
    soon(b, "cluster health", 8, &["archive_missed_records", &place])?;
    soon(b, "backup verify", 8, &[COMPACTED]).map(drop)
}

#[test]
fn records_that_a_low_disk_compacts_before_their_backup_are_a_loss() -> Result<()> {
    a_low_disk_compacts_records_before_their_backup(false)
}

#[test]
fn a_backup_by_command_records_the_loss_that_the_brokers_would_have_found() -> Result<()> {
    a_low_disk_compacts_records_before_their_backup(true)
}

#[test]
fn a_mirror_has_missed_what_it_compacts_itself_and_not_what_its_source_has() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let [mount, away] = ["mount", "away"].map(|name| folder.path().join(name));
    let source = Broker::start_ours(|it| it.with("log.cleaner.backoff.ms", 100))?;
    let broker = Broker::start_ours(|settings| archiving(settings, mount.display()))?;
    let (a, b) = (source.bootstrap(), broker.bootstrap());
    client::create_topic(a, "t", 1, EAGER_COMPACTION)?;
    until_true("the source compacts", || {
        client::change(a, "t", 0, "a=1")?;
        let records = client::read_to_end(a, "t", 0, &[])?;
        Ok(records.first().is_some_and(|first| first.offset > 0))
    })?;
    let end = client::watermarks(a, "t", 0)?.1;
    ottla(&format!("link create l --from {a} --topics t -b {b}"))?;
    eventually(|| {
        ensure!(client::watermarks(b, "t", 0)?.1 == end);
        Ok(())
    })?;
    has_backup(b, "t")?;
    is_archived(broker.settings())?;
    soon(b, "backup verify", 0, &["is sound"])?;

    std::fs::rename(&mount, &away)?;
    soon(b, LOW_DISK, 0, &[])?;
    until_true("the mirror compacts", || {
        client::change(a, "t", 0, "a=1")?;
        let first = client::read_to_end(b, "t", 0, &[])?
            .first()
            .map(|it| it.offset);
        Ok(first > Some(end) && metric(broker.settings(), OVERRUNS)? > 0.0)
    })?;
    std::fs::rename(&away, &mount)?;
    let place = format!("t-0 at offsets {end}-");
    soon(b, "cluster health", 8, &["archive_missed_records", &place])?;
    soon(b, "backup verify", 8, &[COMPACTED]).map(drop)
}

#[test]
fn the_first_records_of_a_mirror_are_due_from_where_its_link_began() -> Result<()> {
    miss_the_first_records_of_a_mirror(false)
}

#[test]
fn the_first_records_of_a_mirror_stay_due_after_its_promotion() -> Result<()> {
    miss_the_first_records_of_a_mirror(true)
}

fn miss_the_first_records_of_a_mirror(is_promoted: bool) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let [mount, away] = ["mount", "away"].map(|name| folder.path().join(name));
    let source = Broker::start_ours(|it| it)?;
    let broker = Broker::start_ours(|settings| archiving(settings, mount.display()))?;
    let (a, b) = (source.bootstrap(), broker.bootstrap());
    client::create_topic(b, "own", 1, &[])?;
    has_backup(b, "own")?;
    std::fs::rename(&mount, &away)?;

    client::create_topic(a, "t", 1, &[])?;
    client::change(a, "t", 0, "a=0 b=1 c=2")?;
    ottla(&format!("topic trim t --before 1 --yes -b {a}"))?;
    ottla(&format!("link create l --from {a} --topics t -b {b}"))?;
    let has_offsets = |expected| {
        eventually(|| {
            ensure!(client::watermarks(b, "t", 0)? == expected);
            Ok(())
        })
    };
    has_offsets((1, 3))?;
    // After a gap, the mirror's log start offset does not wait for the archive.
    ottla(&format!("link pause l -b {b}"))?;
    client::change(a, "t", 0, "d=3 e=4")?;
    ottla(&format!("topic trim t --before 4 --yes -b {a}"))?;
    ottla(&format!("link resume l -b {b}"))?;
    has_offsets((4, 5))?;
    if is_promoted {
        ottla(&format!("link promote l -b {b}"))?;
    }
    std::fs::rename(&away, &mount)?;
    let words = ["archive_missed_records", "t-0 at offsets 1-3"];
    soon(b, "cluster health", 8, &words).map(drop)
}

#[test]
fn backups_are_overdue_while_the_store_hangs() -> Result<()> {
    let silent = std::net::TcpListener::bind("127.0.0.1:0")?;
    let port = silent.local_addr()?.port();
    let broker = Broker::start_ours(|settings| {
        to_bucket(settings, port).with("ottla.archive.options", "timeout_ms=600000")
    })?;
    let words = ["archive_overdue", "backing up is overdue"];
    soon(broker.bootstrap(), "cluster health", 8, &words)?;
    ensure!(metric(broker.settings(), FAILURES)? == 0.0);
    Ok(())
}

#[test]
fn a_first_copy_that_its_rate_makes_slow_is_no_failure() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let broker = Broker::start_ours(|settings| {
        archiving(settings, folder.path().display())
            .with("ottla.archive.topics.exclude", "t")
            .with("ottla.archive.max.bytes.per.second", 20_000)
    })?;
    let b = broker.bootstrap();
    client::create_topic(b, "t", 1, &[])?;
    // The copy stores its only object long after a backup would take it for stalled.
    let records = vec![client::value_record(&[7; 10_000]); 20];
    client::produce(b, "t", 0, &records, &[("batch.num.messages", "1")])?;
    until_true("a backup", || Ok(folder.path().join("manifests").exists()))?;
    let failures = metric(broker.settings(), FAILURES)?;
    soon(
        b,
        "cluster config --set ottla.archive.topics.exclude=none",
        0,
        &[],
    )?;
    has_backup(b, "t")?;
    ensure!(metric(broker.settings(), FAILURES)? == failures);
    Ok(())
}

#[test]
fn other_brokers_do_the_work_of_one_without_the_archive() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let shared = folder.path().join("archive");
    let mut cluster = Cluster::planned_on(folder.path(), 3, Ok)?;
    for number in [2, 3] {
        let settings = cluster.settings(number).clone();
        *cluster.settings_mut(number) = archiving(settings, shared.display());
    }
    (1..=3).try_for_each(|number| cluster.begin(number))?;
    cluster.wait_until_ready()?;
    let b = cluster.broker(2)?.bootstrap();
    // Broker 1 would write the manifests, and it has the only replica.
    create_on(b, "t", &[1])?;
    client::change(b, "t", 0, "a=1 b=2")?;
    let dump = format!("state dump t --archive {} -o ndjson", shared.display());
    soon(b, &dump, 0, &["\"b\""]).with_context(|| cluster.log_tails())?;
    ensure!(metric(cluster.settings(2), COPIED)? > 0.0);
    Ok(())
}
