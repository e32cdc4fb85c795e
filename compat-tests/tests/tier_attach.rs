//! Tests `ottla backup restore --attach`: a new broker reads the objects of a lost one in place.

use anyhow::{Context as _, Result, ensure};
use ottla_compat_tests::rust_client::{self as client, value_record};
use ottla_compat_tests::tier::{files, releases, wait_for_backup, with_tier};
use ottla_compat_tests::upgrade::{ottla, ottla_ok};
use ottla_testkit::broker::{Broker, Settings};
use ottla_testkit::wait::{eventually, until_true};
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer as _, ThreadedProducer};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tempfile::TempDir;

const TIMEOUT: Duration = Duration::from_secs(90);
const TIERED: &[(&str, &str)] = &[
    ("remote.storage.enable", "true"),
    ("local.retention.ms", "100"),
];

fn value(number: i64) -> String {
    format!("{number:0500}")
}

/// A broker with its own disk, which uses the archive in a directory.
struct Site {
    broker: Broker,
    archive: PathBuf,
    /// The topics without backups.
    excluded: &'static str,
    _data: TempDir,
}

impl Site {
    fn start(archive: &Path, excluded: &'static str) -> Result<Site> {
        let data = tempfile::tempdir()?;
        let settings = with_tier(Settings::new(data.path())?, archive.display())
            .with("ottla.archive.interval.ms", 300)
            .with("ottla.archive.topics.exclude", excluded)
            .with("offsets.topic.num.partitions", 1);
        Ok(Site {
            broker: Broker::start(settings)?,
            archive: archive.to_owned(),
            excluded,
            _data: data,
        })
    }

    /// Starts the first broker, with the tiered topic `t`.
    fn first(archive: &TempDir) -> Result<Site> {
        Site::first_excluding(archive, "none")
    }

    fn first_excluding(archive: &TempDir, excluded: &'static str) -> Result<Site> {
        let site = Site::start(archive.path(), excluded)?;
        client::create_topic(site.broker.bootstrap(), "t", 1, TIERED)?;
        Ok(site)
    }

    /// Kills the broker, deletes its disk, and starts another one.
    fn lose(self) -> Result<Site> {
        self.broker.kill()?;
        Site::start(&self.archive, self.excluded)
    }

    fn run(&self, arguments: &str) -> Result<String> {
        ottla_ok(self.broker.bootstrap(), arguments).with_context(|| self.log_tail())
    }

    fn log_tail(&self) -> String {
        self.broker.settings().log_tail()
    }

    fn refuses(&self, arguments: &str, why: &str) -> Result<()> {
        let output = ottla(self.broker.bootstrap(), arguments)?;
        let said = output.all();
        ensure!(!output.status.success() && said.contains(why), "{said}");
        Ok(())
    }

    fn plans(&self, options: &str, note: &str) -> Result<()> {
        let arguments = format!("backup restore --dry-run {options}");
        let output = ottla(self.broker.bootstrap(), &arguments)?;
        let said = output.all();
        ensure!(output.status.success() && said.contains(note), "{said}");
        Ok(())
    }

    /// Restores, and returns how many objects were attached.
    fn attach(&self, more: &str) -> Result<usize> {
        let arguments = format!("backup restore --attach {more}");
        let output = ottla(self.broker.bootstrap(), arguments.trim())?;
        let said = output.all();
        ensure!(output.status.success(), "{said}\n{}", self.log_tail());
        let (_, rest) = said.split_once("objects of \"t\": ").context("a note")?;
        Ok(rest.split(' ').next().unwrap_or_default().parse()?)
    }

    fn produce(&self, numbers: Range<i64>) -> Result<()> {
        let records = Vec::from_iter(numbers.map(|it| value_record(value(it).as_bytes())));
        let settings = [("batch.num.messages", "20")];
        client::produce(self.broker.bootstrap(), "t", 0, &records, &settings).map(drop)
    }

    /// Leaves the transaction open.
    fn transact(&self, numbers: Range<i64>) -> Result<ThreadedProducer<DefaultProducerContext>> {
        self.transact_as("x", numbers)
    }

    fn transact_as(
        &self,
        id: &str,
        numbers: Range<i64>,
    ) -> Result<ThreadedProducer<DefaultProducerContext>> {
        let settings = [
            ("transactional.id", id),
            ("transaction.timeout.ms", "600000"),
            ("batch.num.messages", "20"),
        ];
        let producer: ThreadedProducer<DefaultProducerContext> =
            client::config(self.broker.bootstrap(), &settings).create()?;
        producer.init_transactions(TIMEOUT)?;
        producer.begin_transaction()?;
        for value in numbers.map(value) {
            let record = BaseRecord::<(), _>::to("t").partition(0).payload(&value);
            producer.send(record).map_err(|(error, _)| error)?;
        }
        producer.flush(TIMEOUT)?;
        Ok(producer)
    }

    fn releases(&self, offset: i64) -> Result<()> {
        releases(self.broker.settings(), "t-0", offset)
    }

    fn wait_for_backup(&self) -> Result<()> {
        wait_for_backup(self.broker.bootstrap(), "backup restore --rename t=x")
            .with_context(|| self.log_tail())
    }

    /// Fails unless the committed records have exactly these numbers.
    fn has(&self, numbers: impl Iterator<Item = i64>) -> Result<()> {
        let settings = [("isolation.level", "read_committed")];
        let mut found = Vec::<i64>::new();
        for record in client::read_to_end(self.broker.bootstrap(), "t", 0, &settings)? {
            found.push(String::from_utf8(record.value.unwrap_or_default())?.parse()?);
        }
        ensure!(found.iter().copied().eq(numbers), "{found:?}");
        Ok(())
    }
}

/// Returns whether a later branch has its own copy of the first records of the tiered topic.
fn has_copied_history(archive: &Path) -> bool {
    let notes = files(archive, "inherited");
    let Some(folder) = notes.first().and_then(|note| note.parent()) else {
        return true;
    };
    files(folder, "records").iter().any(|object| {
        let name = object.file_name().unwrap_or_default().to_string_lossy();
        let fields = Vec::from_iter(name.split('-'));
        fields[0] != "000000" && fields[2].parse::<i64>() == Ok(0)
    })
}

#[test]
fn the_backups_of_an_attached_topic_restore_it_after_the_lost_branch_is_removed() -> Result<()> {
    let archive = tempfile::tempdir()?;
    let site = Site::first(&archive)?;
    site.produce(0..2000)?;
    site.releases(2000)?;
    site.wait_for_backup()?;
    let site = site.lose()?;
    site.run("backup take-over")?;
    site.attach("")?;
    site.produce(2000..2100)?;
    site.wait_for_backup()?;
    ensure!(!has_copied_history(archive.path()));
    site.run("backup prune --remove-branch 0")?;
    site.run("backup verify")?;

    let site = site.lose()?;
    site.run("backup take-over")?;
    site.run("backup restore")?;
    site.has(0..2100)
}

#[test]
fn a_tier_is_attached_only_after_a_take_over_and_again_after_a_second_loss() -> Result<()> {
    let archive = tempfile::tempdir()?;
    let site = Site::first(&archive)?;
    site.produce(0..2000)?;
    site.releases(2000)?;
    site.wait_for_backup()?;
    site.refuses("backup restore --attach", "E2212")?;

    let site = site.lose()?;
    site.refuses("backup restore --attach", "E2212")?;
    site.run("backup take-over")?;
    ensure!(site.attach("")? > 4);
    site.has(0..2000)?;
    site.produce(2000..2500)?;
    site.releases(2500)?;
    site.wait_for_backup()?;
    site.run("backup verify")?;
    ensure!(!has_copied_history(archive.path()));

    let site = site.lose()?;
    site.refuses("backup restore --attach", "E2212")?;
    site.run("backup take-over")?;
    ensure!(site.attach("")? > 4);
    site.wait_for_backup()?;
    ensure!(!has_copied_history(archive.path()));
    let site = Site {
        broker: Broker::start(site.broker.kill()?)?,
        ..site
    };
    site.has(0..2500)?;
    site.run("topic delete t --yes")?;
    site.refuses("backup restore --attach --branch 0", "cannot be attached")
}

#[test]
fn an_attached_topic_is_as_it_was_at_the_restore_time() -> Result<()> {
    let archive = tempfile::tempdir()?;
    let site = Site::first(&archive)?;
    // Each of the three transactions has a marker, and spans several objects.
    site.transact(0..400)?.abort_transaction(TIMEOUT)?;
    site.transact(400..800)?.commit_transaction(TIMEOUT)?;
    site.produce(800..1600)?;
    let open = site.transact(1600..2000)?;
    site.produce(2000..2400)?;
    let time = client::time_between();
    open.commit_transaction(TIMEOUT)?;
    drop(open);
    site.produce(2400..2800)?;
    site.releases(2803)?;
    site.wait_for_backup()?;
    // The trim ends inside the aborted transaction, and takes objects out of the index.
    site.run("topic trim t --before 300 --yes")?;
    let is_trimmed = |root: &PathBuf| root.to_string_lossy().contains("-00000000000000000300-");
    until_true("the index is trimmed", || {
        Ok(files(archive.path(), "root").iter().any(is_trimmed))
    })?;
    site.wait_for_backup()?;

    let site = site.lose()?;
    site.run("backup take-over")?;
    ensure!(site.attach(&format!("--at {time}"))? > 4);
    let restored = || (400..1600).chain(2000..2400);
    site.has(restored())?;
    // The new cluster gives out the lost one's producer ids again.
    site.transact(5000..5100)?.commit_transaction(TIMEOUT)?;
    site.releases(2504)?;
    site.has(restored().chain(5000..5100))
}

#[test]
fn a_missing_object_fails_the_restore_instead_of_its_readers() -> Result<()> {
    let archive = tempfile::tempdir()?;
    let site = Site::first(&archive)?;
    site.produce(0..2000)?;
    site.releases(2000)?;
    site.wait_for_backup()?;
    let site = site.lose()?;
    for object in files(archive.path(), "records") {
        let name = object.file_name().context("a name")?.to_string_lossy();
        let fields = Vec::from_iter(name.split('-'));
        if (fields[2].parse::<i64>()?..fields[1].parse()?).contains(&700) {
            std::fs::remove_file(&object)?;
        }
    }
    site.run("backup take-over")?;
    site.refuses("backup restore --attach", "are missing from the archive")
}

#[test]
fn a_tier_without_backups_is_attached_unless_it_has_later_records() -> Result<()> {
    let archive = tempfile::tempdir()?;
    let site = Site::first_excluding(&archive, "t|scratch")?;
    site.run("topic create scratch other -p 1")?;
    site.transact(0..400)?.abort_transaction(TIMEOUT)?;
    site.transact(400..800)?.commit_transaction(TIMEOUT)?;
    site.wait_for_backup()?;
    let time = client::time_between();
    site.produce(800..2000)?;
    site.releases(2002)?;
    site.wait_for_backup()?;

    let site = site.lose()?;
    site.run("backup take-over")?;
    site.plans(&format!("--attach --at {time}"), "\"t\" is copied")?;
    let absent = "\"scratch\" is not in the archive";
    site.plans("--attach", absent)?;
    site.plans("--topics .*", absent)?;
    site.refuses("backup restore --topics other|scratch", absent)?;
    ensure!(site.attach("")? > 4);
    site.has(400..2000)?;
    site.produce(2000..2500)?;
    site.releases(2502)?;
    site.wait_for_backup()?;

    let site = site.lose()?;
    site.run("backup take-over")?;
    ensure!(site.attach("")? > 4);
    site.has(400..2500)
}

#[test]
fn a_second_loss_before_the_tail_is_uploaded_gives_no_part_of_a_transaction() -> Result<()> {
    let archive = tempfile::tempdir()?;
    let site = Site::first_excluding(&archive, "t")?;
    site.run("topic create other -p 1")?;
    // The third transaction makes the tier end inside the second, so the attached objects end
    // inside the first.
    let first = site.transact(0..400)?;
    let second = site.transact_as("y", 400..410)?;
    first.commit_transaction(TIMEOUT)?;
    site.produce(410..800)?;
    let third = site.transact_as("z", 800..810)?;
    second.commit_transaction(TIMEOUT)?;
    let has_first_marker = |root: &PathBuf| {
        let bytes = std::fs::read(root).unwrap_or_default();
        let root: serde_json::Value = serde_json::from_slice(&bytes).unwrap_or_default();
        root["end"].as_i64() > Some(410)
    };
    until_true("the tier has the first marker", || {
        Ok(files(archive.path(), "root").iter().any(has_first_marker))
    })?;
    // The restored topic gets these settings, and therefore uploads nothing.
    site.run("topic config t --set remote.log.copy.disable=true --set local.retention.ms=-2")?;
    site.wait_for_backup()?;
    drop((first, second, third));

    let site = site.lose()?;
    site.run("backup take-over")?;
    ensure!(site.attach("")? > 0);
    site.wait_for_backup()?;

    let site = site.lose()?;
    site.run("backup take-over")?;
    site.plans("--attach", "\"t\" is copied")?;
    site.run("backup restore --attach")?;
    site.has(0..0)
}

#[test]
fn an_interrupted_attach_is_resumed_with_and_without_backups() -> Result<()> {
    for excluded in ["none", "t"] {
        let archive = tempfile::tempdir()?;
        let site = Site::first_excluding(&archive, excluded)?;
        site.run("topic create u -p 1")?;
        site.produce(0..2000)?;
        site.releases(2000)?;
        for value in ["first", "needle", "last"] {
            site.run(&format!("produce u {value}"))?;
            site.wait_for_backup()?;
        }
        let site = site.lose()?;
        site.run("backup take-over")?;
        // The restore finds this damage only after it has created the topics.
        let mut sound = Vec::new();
        for object in files(archive.path(), "records") {
            let mut bytes = std::fs::read(&object)?;
            if let Some(at) = bytes.windows(6).position(|it| it == b"needle") {
                sound.push((object.clone(), bytes.clone()));
                bytes[at] ^= 1;
                std::fs::write(object, bytes)?;
            }
        }
        site.refuses("backup restore --attach", "not finished")?;
        for (object, bytes) in sound {
            std::fs::write(object, bytes)?;
        }
        let site = Site {
            broker: Broker::start(site.broker.kill()?)?,
            ..site
        };
        eventually(|| site.plans("--attach", "resume"))?;
        ensure!(site.attach("")? > 4);
        site.produce(2000..2100)?;
        site.has(0..2100)?;
        ensure!(client::read_all(site.broker.bootstrap(), "u", 0)?.len() == 3);
    }
    Ok(())
}

#[test]
fn a_tier_with_a_damaged_index_is_copied() -> Result<()> {
    let archive = tempfile::tempdir()?;
    let site = Site::first(&archive)?;
    site.produce(0..2000)?;
    site.releases(2000)?;
    site.wait_for_backup()?;
    let site = site.lose()?;
    for root in files(archive.path(), "root") {
        let mut bytes = std::fs::read(&root)?;
        bytes[0] ^= 1;
        std::fs::write(root, bytes)?;
    }
    site.run("backup take-over")?;
    site.plans("--attach", "the index of its tier is damaged")?;
    ensure!(site.attach("")? == 0);
    site.releases(2000)?;
    site.has(0..2000)
}

#[test]
fn the_newer_index_of_another_cluster_gives_none_of_its_own_records() -> Result<()> {
    let archive = tempfile::tempdir()?;
    let site = Site::first(&archive)?;
    site.produce(0..1000)?;
    site.releases(1000)?;
    let halfway = client::time_between();
    site.produce(1000..2000)?;
    site.releases(2000)?;
    site.wait_for_backup()?;

    let rival = site.lose()?;
    rival.run("backup take-over")?;
    rival.attach(&format!("--at {halfway}"))?;
    rival.produce(7000..8500)?;
    rival.releases(2500)?;

    let site = rival.lose()?;
    site.run("backup take-over")?;
    site.attach("--branch 0")?;
    site.has(0..2000)
}

/// Returns the records objects of branch 0 that have the record with this number.
fn first_branch_objects(archive: &Path, number: i64) -> Vec<PathBuf> {
    let mut objects = files(archive, "records");
    objects.retain(|object| {
        let name = object.file_name().unwrap_or_default().to_string_lossy();
        let bytes = std::fs::read(object).unwrap_or_default();
        name.starts_with("000000-") && String::from_utf8_lossy(&bytes).contains(&value(number))
    });
    objects
}

/// Trims the topic, and waits until the tier has deleted the last object of branch 1.
fn trim_all(site: &Site, end: i64) -> Result<()> {
    let is_last = |object: &PathBuf| {
        let name = object.file_name().unwrap_or_default().to_string_lossy();
        name.starts_with(&format!("1000100000-{end:020}-"))
    };
    // The oldest topic sorts first.
    let last = files(&site.archive, "records").into_iter().find(is_last);
    let last = last.context("the last object")?;
    site.run(&format!("topic trim t --before {end} --yes"))?;
    until_true("the last object is deleted", || Ok(!last.exists()))
}

#[test]
fn a_tier_that_a_copy_of_the_disk_lacks_stays_until_its_branch_is_removed() -> Result<()> {
    let (archive, old) = (tempfile::tempdir()?, tempfile::tempdir()?);
    let copy = |from: &Path, to: &Path| {
        let mut command = std::process::Command::new("cp");
        ottla_testkit::process::run_ok(command.arg("-aT").arg(from).arg(to), b"")
    };
    let mut site = Site::first_excluding(&archive, "t")?;
    site.run("topic create other -p 1")?;
    site.produce(0..300)?;
    site.releases(300)?;
    let settings = site.broker.stop()?;
    copy(&settings.data(), old.path())?;
    site.broker = Broker::start(settings)?;
    site.produce(300..700)?;
    site.releases(700)?;
    site.wait_for_backup()?;
    let settings = site.broker.stop()?;
    std::fs::remove_dir_all(settings.data())?;
    copy(old.path(), &settings.data())?;
    site.broker = Broker::start(settings)?;
    site.produce(5000..5100)?;
    site.releases(400)?;
    site.run("backup take-over")?;
    site.run("topic config t --set file.delete.delay.ms=0")?;
    // The restart ends the longer delay of the earlier garbage.
    site.broker = Broker::start(site.broker.stop()?)?;
    site.wait_for_backup()?;
    let restores = |name: &str, options: &str, numbers: Vec<i64>| -> Result<()> {
        site.run(&format!("backup restore --rename t={name} {options}"))?;
        let records = client::read_to_end(site.broker.bootstrap(), name, 0, &[])?;
        let found = records.into_iter().map(|it| it.value.unwrap_or_default());
        let expected = numbers.into_iter().map(|it| value(it).into_bytes());
        ensure!(found.eq(expected), "{name} has other records");
        Ok(())
    };
    restores("own", "--branch 1", (0..300).chain(5000..5100).collect())?;
    // The other side's log needs the common records too.
    trim_all(&site, 400)?;
    restores("lost", "--branch 0", (0..700).collect())?;

    site.run("backup prune --remove-branch 0")?;
    // A new leader sweeps at once.
    site.broker = Broker::start(site.broker.stop()?)?;
    until_true("the removed branch has no objects", || {
        Ok([100, 500]
            .iter()
            .all(|it| first_branch_objects(archive.path(), *it).is_empty()))
    })
}

#[test]
fn retention_frees_an_attached_tier_without_backups() -> Result<()> {
    let archive = tempfile::tempdir()?;
    let site = Site::first_excluding(&archive, "t")?;
    site.run("topic create other -p 1")?;
    site.run("topic config t --set file.delete.delay.ms=0")?;
    site.produce(0..1000)?;
    site.releases(1000)?;
    site.wait_for_backup()?;
    let site = site.lose()?;
    site.run("backup take-over")?;
    ensure!(site.attach("")? > 0);
    ensure!(!first_branch_objects(archive.path(), 100).is_empty());
    site.run("topic trim t --before 1000 --yes")?;
    until_true("the attached objects are deleted", || {
        Ok(first_branch_objects(archive.path(), 100).is_empty())
    })
}
