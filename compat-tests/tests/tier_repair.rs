//! Tests that the objects suffice: a tier is repaired after a loss, and restored without backups.

use anyhow::{Context as _, Result, ensure};
use ottla_compat_tests::rust_client::{self as client, value_record};
use ottla_compat_tests::tier::{files, releases, with_tier};
use ottla_compat_tests::upgrade::{ottla, ottla_ok};
use ottla_testkit::broker::{Broker, Settings};
use ottla_testkit::process::run_ok;
use ottla_testkit::wait::{eventually, until_true};
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer as _, ThreadedProducer};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use tempfile::TempDir;

const TIMEOUT: Duration = Duration::from_secs(90);
const SMALL_BATCHES: (&str, &str) = ("batch.num.messages", "20");

/// A broker with the tiered topic `t`, which the brokers do not back up.
struct Source {
    broker: Broker,
    archive: TempDir,
    _data: TempDir,
}

fn settings(data: &Path, archive: &Path) -> Result<Settings> {
    Ok(with_tier(Settings::new(data)?, archive.display())
        .with("ottla.archive.interval.ms", 300)
        .with("ottla.archive.topics.exclude", ".*")
        .with("ottla.tier.cache.bytes", 0))
}

fn value(offset: i64) -> Vec<u8> {
    format!("{offset:0500}").into_bytes()
}

/// Returns the offsets of the committed records, each of which must have its own value.
fn committed(broker: &Broker, topic: &str) -> Result<Vec<i64>> {
    let records = client::read_to_end(broker.bootstrap(), topic, 0, &[])?;
    ensure!(records.iter().all(|it| it.value == Some(value(it.offset))));
    Ok(records.iter().map(|it| it.offset).collect())
}

fn offsets_of(object: &Path) -> Option<Range<i64>> {
    let mut fields = object.file_name()?.to_str()?.split('-').skip(1);
    let end = fields.next()?.parse().ok()?;
    Some(fields.next()?.parse().ok()?..end)
}

impl Source {
    fn start() -> Result<Source> {
        let archive = tempfile::tempdir()?;
        let data = tempfile::tempdir()?;
        let broker = Broker::start(settings(data.path(), archive.path())?)?;
        let configs = [
            ("remote.storage.enable", "true"),
            ("local.retention.ms", "100"),
        ];
        client::create_topic(broker.bootstrap(), "t", 1, &configs)?;
        Ok(Source {
            broker,
            archive,
            _data: data,
        })
    }

    fn run(&self, arguments: &str) -> Result<String> {
        ottla_ok(self.broker.bootstrap(), arguments)
    }

    /// Returns the output of a command that must end with this exit code.
    fn ends(&self, code: i32, arguments: &str) -> Result<String> {
        let output = ottla(
            self.broker.bootstrap(),
            &format!("{arguments} --timeout 60s"),
        )?;
        let text = output.all();
        ensure!(output.status.code() == Some(code), "{arguments}: {text}");
        Ok(text)
    }

    fn produce(&self, offsets: Range<i64>) -> Result<()> {
        let records = Vec::from_iter(offsets.map(|offset| value_record(&value(offset))));
        client::produce(self.broker.bootstrap(), "t", 0, &records, &[SMALL_BATCHES]).map(drop)
    }

    fn produce_cold(&self, offsets: Range<i64>) -> Result<()> {
        self.produce(offsets.clone())?;
        releases(self.broker.settings(), "t-0", offsets.end)
    }

    /// Tiers the records 0 to 199, an aborted transaction whose marker is at 600, and a committed
    /// one of the same producer from 601 to 999.
    fn produce_transactions(&self) -> Result<()> {
        self.produce_cold(0..200)?;
        let settings = [("transactional.id", "a"), SMALL_BATCHES];
        let producer: ThreadedProducer<DefaultProducerContext> =
            client::config(self.broker.bootstrap(), &settings).create()?;
        producer.init_transactions(TIMEOUT)?;
        for (offsets, commits) in [(200..600, false), (601..1000, true)] {
            producer.begin_transaction()?;
            for value in offsets.map(value) {
                let record = BaseRecord::<(), _>::to("t").partition(0).payload(&value);
                producer.send(record).map_err(|(error, _)| error)?;
            }
            producer.flush(TIMEOUT)?;
            match commits {
                true => producer.commit_transaction(TIMEOUT)?,
                false => producer.abort_transaction(TIMEOUT)?,
            }
        }
        releases(self.broker.settings(), "t-0", 1001)
    }

    /// Changes the archive while the broker is down, so that no cache hides the change.
    fn suffers(self, loss: impl FnOnce(&Path) -> Result<()>) -> Result<Source> {
        let settings = self.broker.stop()?;
        loss(self.archive.path())?;
        let broker = Broker::start(settings)?;
        Ok(Source { broker, ..self })
    }
}

fn objects_with(archive: &Path, offset: i64) -> Vec<PathBuf> {
    let mut objects = files(archive, "records");
    objects.retain(|it| offsets_of(it).is_some_and(|it| it.contains(&offset)));
    objects
}

fn lose_offset(archive: &Path, offset: i64) -> Result<()> {
    let objects = objects_with(archive, offset);
    ensure!(!objects.is_empty(), "no object has offset {offset}");
    Ok(objects.into_iter().try_for_each(std::fs::remove_file)?)
}

fn lose_index(archive: &Path) -> Result<()> {
    Ok(std::fs::remove_dir_all(archive.join("tier"))?)
}

#[test]
fn one_command_rebuilds_the_marker_the_identity_and_the_index() -> Result<()> {
    let source = Source::start()?;
    source.produce_transactions()?;
    let source = source.suffers(|archive| {
        std::fs::remove_file(archive.join("ottla-archive.json"))?;
        std::fs::remove_dir_all(archive.join("keeper"))?;
        lose_index(archive)
    })?;
    let hint = format!("backup repair {}`", source.archive.path().display());
    let text = source.ends(4, "backup verify")?;
    ensure!(text.contains(&hint), "{text}");
    eventually(|| {
        let text = ottla(source.broker.bootstrap(), "cluster health")?.all();
        ensure!(text.contains(&hint), "{text}");
        Ok(())
    })?;
    let text = source.ends(0, "backup repair")?;
    ensure!(
        text.contains("identity") && text.contains("marker"),
        "{text}"
    );
    let expected = Vec::from_iter((0..200).chain(601..1000));
    ensure!(committed(&source.broker, "t")? == expected);
    let identity = std::fs::read_to_string(source.archive.path().join("ottla-archive.json"))?;
    ensure!(identity.contains(r#""format":2"#), "{identity}");
    source.produce_cold(1001..1100)?;
    let text = source.ends(0, "backup repair")?;
    ensure!(text.contains("needs no repair"), "{text}");

    // An empty location may be a mount that is gone, and a foreign one is not ours to mark.
    let other = tempfile::tempdir()?;
    let repair = format!("backup repair {}", other.path().display());
    ensure!(source.run(&repair).is_err());
    std::fs::write(other.path().join("photo.jpg"), "x")?;
    ensure!(source.run(&repair).is_err());
    ensure!(std::fs::read_dir(other.path())?.count() == 1);
    Ok(())
}

#[test]
fn a_leader_rebuilds_its_index_in_an_archive_that_lacks_the_last_uploads() -> Result<()> {
    let source = Source::start()?;
    source.produce_cold(0..300)?;
    let keeps_local = [("local.retention.ms", "3600000")];
    client::alter_topic(source.broker.bootstrap(), "t", &keeps_local)?;
    source.produce(300..900)?;
    let is_uploaded = |source: &Source| !objects_with(source.archive.path(), 600).is_empty();
    until_true("the records are uploaded", || Ok(is_uploaded(&source)))?;
    let source = source.suffers(|archive| {
        lose_offset(archive, 600)?;
        lose_index(archive)
    })?;
    until_true("the index and the object are back", || {
        Ok(is_uploaded(&source) && !files(source.archive.path(), "root").is_empty())
    })?;
    eventually(|| {
        ensure!(committed(&source.broker, "t")? == Vec::from_iter(0..900));
        Ok(())
    })
}

#[test]
fn a_damaged_object_is_repaired_from_a_second_archive() -> Result<()> {
    let source = Source::start()?;
    source.produce_transactions()?;
    let spare = tempfile::tempdir()?;
    let spare = spare.path().display();
    source.run(&format!("backup create {spare} --topics t"))?;
    let source = source.suffers(|archive| {
        for object in objects_with(archive, 600) {
            let mut bytes = std::fs::read(&object)?;
            *bytes.last_mut().context("an object has bytes")? ^= 1;
            std::fs::write(object, bytes)?;
        }
        Ok(())
    })?;
    let text = source.ends(8, "backup repair")?;
    ensure!(text.contains("--skip t:0:"), "{text}");
    // A skip gives up nothing that a source has.
    source.ends(
        0,
        &format!("backup repair --from {spare} --skip t:0:0-1000"),
    )?;
    let expected = Vec::from_iter((0..200).chain(601..1000));
    ensure!(committed(&source.broker, "t")? == expected);
    Ok(())
}

#[test]
fn the_brokers_emptied_archive_is_filled_from_a_second_one() -> Result<()> {
    let source = Source::start()?;
    source.produce_cold(0..200)?;
    let (spare, other) = (tempfile::tempdir()?, tempfile::tempdir()?);
    let spare = spare.path().display();
    source.run(&format!("backup create {spare} --topics t"))?;
    let source = source.suffers(|archive| Ok(std::fs::remove_dir_all(archive)?))?;
    let (archive, repair) = (
        source.archive.path(),
        format!("backup repair --from {spare}"),
    );
    // A directory that does not exist may be on a mount that is gone.
    ensure!(source.run(&repair).is_err() && !archive.exists());
    std::fs::create_dir(archive)?;
    source.ends(3, "backup repair")?;
    source.ends(3, &format!("{repair} {}", other.path().display()))?;
    ensure!(archive.read_dir()?.count() == 0 && other.path().read_dir()?.count() == 0);
    // A leader that enters a new branch just as the archive is emptied leaves such a note.
    let notes = archive.join("forks/00000000-0000-0000-0000-000000000001/0");
    std::fs::create_dir_all(&notes)?;
    std::fs::write(notes.join("1-200"), "\n")?;
    source.ends(0, &repair)?;
    ensure!(committed(&source.broker, "t")? == Vec::from_iter(0..200));
    Ok(())
}

#[test]
fn a_second_archive_that_ends_among_the_lost_offsets_is_not_trusted() -> Result<()> {
    let source = Source::start()?;
    source.produce_cold(0..200)?;
    let spare = tempfile::tempdir()?;
    let spare = spare.path().display();
    let keep = |ms| {
        client::alter_topic(
            source.broker.bootstrap(),
            "t",
            &[("local.retention.ms", ms)],
        )
    };
    keep("3600000")?;
    source.produce(200..210)?;
    source.run(&format!("backup create {spare} --topics t"))?;
    source.produce(210..220)?;
    keep("100")?;
    source.produce_cold(220..400)?;
    let source = source.suffers(|archive| lose_offset(archive, 205))?;
    let text = source.ends(8, &format!("backup repair --from {spare}"))?;
    ensure!(
        text.contains("another history") && !text.contains("copied"),
        "{text}"
    );
    Ok(())
}

#[test]
fn a_lost_object_of_a_backup_is_copied_from_a_replica() -> Result<()> {
    let source = Source::start()?;
    let address = source.broker.bootstrap();
    client::create_topic(address, "plain", 1, &[])?;
    let records = Vec::from_iter((0..100).map(|offset| value_record(&value(offset))));
    client::produce(address, "plain", 0, &records, &[SMALL_BATCHES])?;
    source.run("backup create --topics plain")?;
    lose_offset(source.archive.path(), 50)?;
    let repair = format!("backup repair {}", source.archive.path().display());
    let text = source.ends(8, "backup verify")?;
    ensure!(text.contains(&format!("{repair}`")), "{text}");
    let text = source.ends(0, &repair)?;
    ensure!(text.contains("copied from broker"), "{text}");
    source.run("backup restore --rename plain=r")?;
    ensure!(committed(&source.broker, "r")? == Vec::from_iter(0..100));
    Ok(())
}

#[test]
fn a_single_lost_page_is_rebuilt() -> Result<()> {
    let source = Source::start()?;
    source.produce_cold(0..8000)?;
    let source = source.suffers(|archive| {
        let pages = files(archive, "page");
        Ok(std::fs::remove_file(pages.get(1).context("two pages")?)?)
    })?;
    source.ends(0, "backup repair")?;
    ensure!(
        source
            .broker
            .settings()
            .log_text()
            .contains("rebuilt the index")
    );
    ensure!(committed(&source.broker, "t")? == Vec::from_iter(0..8000));
    Ok(())
}

#[test]
fn a_repair_needs_alter_on_the_cluster() -> Result<()> {
    let source = Source::start()?;
    source.produce_cold(0..100)?;
    let authorizer = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";
    let settings = (source.broker.stop()?)
        .with("authorizer.class.name", authorizer)
        .with("allow.everyone.if.no.acl.found", true);
    let broker = Broker::start(settings)?;
    let source = Source { broker, ..source };
    source.ends(0, "backup repair")?;
    source.run("acl create ANONYMOUS describe,describe-configs,cluster-action --cluster")?;
    eventually(|| {
        let output = ottla(source.broker.bootstrap(), "backup repair")?;
        let text = output.all();
        ensure!(
            !output.status.success() && text.contains("lacks ALTER"),
            "{text}"
        );
        Ok(())
    })
}

#[test]
fn a_rebuild_does_not_use_what_a_clone_has_written_in_the_same_branch_and_epoch() -> Result<()> {
    let source = Source::start()?;
    source.produce_cold(0..100)?;
    let mut shared = Vec::new();
    let mut cloned = Vec::new();
    let (data, folder) = (source.broker.settings().data(), tempfile::tempdir()?);
    let source = source.suffers(|archive| {
        shared = files(archive, "records");
        let settings = settings(folder.path(), archive)?;
        run_ok(
            Command::new("cp")
                .arg("-aT")
                .arg(&data)
                .arg(settings.data()),
            b"",
        )?;
        let clone = Broker::start(settings)?;
        let records = Vec::from_iter((0..50).map(|_| value_record(b"test")));
        client::produce(clone.bootstrap(), "t", 0, &records, &[])?;
        releases(clone.settings(), "t-0", 150)?;
        clone.stop()?;
        cloned = objects_with(archive, 100);
        Ok(())
    })?;
    source.produce_cold(100..150)?;
    let source = source.suffers(|archive| {
        let mut own = files(archive, "records");
        own.retain(|it| !shared.contains(it) && !cloned.contains(it));
        own.into_iter().try_for_each(std::fs::remove_file)?;
        lose_index(archive)
    })?;
    let roots = || files(source.archive.path(), "root");
    until_true("the index is back", || Ok(!roots().is_empty()))?;
    let root = std::fs::read_to_string(&roots()[0])?;
    let is_listed = |it: &PathBuf| {
        it.file_name()
            .is_some_and(|it| root.contains(&*it.to_string_lossy()))
    };
    ensure!(root.contains(".records"), "{root}");
    ensure!(
        !cloned.is_empty() && !cloned.iter().any(is_listed),
        "{root}"
    );
    Ok(())
}

#[test]
fn a_skip_keeps_the_older_records_and_the_outcome_of_a_transaction() -> Result<()> {
    let source = Source::start()?;
    source.produce_transactions()?;
    source.run("backup create --topics t")?;
    let source = source.suffers(|archive| lose_offset(archive, 600))?;
    source.ends(8, "backup repair --skip t:0:0-199")?;
    source.ends(0, "backup repair --skip t:0:0-1000")?;
    let left = committed(&source.broker, "t")?;
    let resumes_at = *left.get(200).context("the later records are gone")?;
    let expected = Vec::from_iter((0..200).chain(resumes_at..1000));
    ensure!(
        (601..800).contains(&resumes_at) && left == expected,
        "{left:?}"
    );

    let state = ottla(source.broker.bootstrap(), "state dump t --at 0:900")?;
    let text = state.all();
    ensure!(
        !state.status.success() && text.contains("a repair skipped"),
        "{text}"
    );
    source.run("state dump t --at 0:100")?;

    // The backup from before the loss is not whole, and the next one has what the log has.
    let text = source.ends(8, "backup restore --rename t=r")?;
    ensure!(text.contains("a repair skipped lost records"), "{text}");
    source.run("backup create --topics t")?;
    source.run("backup restore --rename t=r")?;
    ensure!(committed(&source.broker, "r")? == expected);
    Ok(())
}

#[test]
fn readers_reach_the_end_of_a_log_whose_last_offsets_are_skipped() -> Result<()> {
    let source = Source::start()?;
    source.produce_cold(0..200)?;
    source.produce_cold(200..400)?;
    let source = source.suffers(|archive| lose_offset(archive, 399))?;
    source.ends(0, "backup repair --skip t:0:0-399")?;
    let left = committed(&source.broker, "t")?;
    let end = left.len() as i64;
    ensure!(
        (200..400).contains(&end) && left == Vec::from_iter(0..end),
        "{left:?}"
    );
    source.run("consume t -e")?;
    source.produce(400..410)?;
    ensure!(committed(&source.broker, "t")? == Vec::from_iter((0..end).chain(400..410)));
    Ok(())
}

#[test]
fn health_names_a_partition_whose_leader_waits_for_the_store() -> Result<()> {
    let source = Source::start()?;
    let aside = tempfile::tempdir()?;
    let (old, away) = (aside.path().join("old"), aside.path().join("archive"));
    let folder = source.broker.settings().data().join("t-0");
    source.produce_cold(0..200)?;
    let source = source.suffers(|_| {
        run_ok(Command::new("cp").arg("-aT").arg(&folder).arg(&old), b"")?;
        Ok(())
    })?;
    source.produce_cold(200..400)?;
    let source = source.suffers(|archive| {
        std::fs::remove_dir_all(&folder)?;
        std::fs::rename(&old, &folder)?;
        Ok(std::fs::rename(archive, &away)?)
    })?;
    let is_named = || -> Result<bool> {
        let text = ottla(source.broker.bootstrap(), "cluster health")?.all();
        let mut lines = text.lines();
        Ok(lines.any(|it| it.contains("1 partition refuses writes") && it.contains("t-0")))
    };
    until_true("health names the partition", is_named)?;
    std::fs::rename(&away, source.archive.path())?;
    source.produce(400..410)?;
    ensure!(!is_named()?);
    ensure!(committed(&source.broker, "t")? == Vec::from_iter(0..410));
    Ok(())
}

#[test]
fn a_tier_without_backups_is_restored_by_its_id_and_with_the_whole_cluster() -> Result<()> {
    let source = Source::start()?;
    source.produce_cold(0..200)?;
    let halfway = client::time_between();
    source.produce_cold(200..400)?;
    let archive = source.archive.path();
    let restore = format!("backup restore {}", archive.display());
    let mut ids = std::fs::read_dir(archive.join("tier"))?;
    let id = ids.next().context("a tier")??.file_name();
    let id = id.to_string_lossy();
    let target = Broker::start_ours(|settings| settings)?;
    let run = |options: &str| ottla_ok(target.bootstrap(), &format!("{restore}{options}"));
    run(&format!(" --rename {id}=by-id"))?;
    ensure!(committed(&target, "by-id")? == Vec::from_iter(0..400));

    client::create_topic(source.broker.bootstrap(), "other", 1, &[])?;
    source.run("cluster config --set ottla.archive.topics.exclude=t")?;
    eventually(|| run(" --topics other --dry-run"))?;
    run("")?;
    ensure!(committed(&target, "t")? == Vec::from_iter(0..400));
    run(&format!(" --rename {id}=then --at {halfway}"))?;
    ensure!(committed(&target, "then")? == Vec::from_iter(0..200));

    source.broker.stop()?;
    lose_index(archive)?;
    run(" --rename t=no-index")?;
    ensure!(committed(&target, "no-index")? == Vec::from_iter(0..400));
    Ok(())
}

/// Tiers the offsets 0 to 599 in three steps, and waits for a backup that names the topic. With
/// `is_saved`, a backup has the first 200 records.
fn excluded_tier(is_saved: bool) -> Result<Source> {
    let source = Source::start()?;
    source.produce_cold(0..200)?;
    if is_saved {
        source.run("backup create --topics t")?;
    }
    source.produce_cold(200..400)?;
    source.produce_cold(400..600)?;
    client::create_topic(source.broker.bootstrap(), "other", 1, &[])?;
    source.run("cluster config --set ottla.archive.topics.exclude=t")?;
    eventually(|| source.run("backup restore --rename other=o --dry-run"))?;
    Ok(source)
}

fn lose_index_and_ends(archive: &Path) -> Result<()> {
    lose_offset(archive, 0)?;
    lose_offset(archive, 599)?;
    lose_index(archive)
}

#[test]
fn verify_finds_the_gaps_of_a_rebuilt_index() -> Result<()> {
    let source = excluded_tier(false)?;
    source.ends(0, "backup verify")?;
    let source = source.suffers(lose_index_and_ends)?;
    source.ends(8, "backup repair")?;
    let text = source.ends(8, "backup verify")?;
    ensure!(
        text.contains("offsets 0 to ") && text.contains(" to 599 are missing"),
        "{text}"
    );
    source.ends(0, "backup repair --skip t:0:0-599")?;
    source.ends(0, "backup verify").map(drop)
}

#[test]
fn every_command_reports_a_tier_that_has_lost_its_index_and_its_cluster() -> Result<()> {
    for is_saved in [false, true] {
        let source = excluded_tier(is_saved)?;
        source.broker.stop()?;
        let archive = source.archive.path();
        lose_index_and_ends(archive)?;
        let objects = files(archive, "records");
        let left = Vec::from_iter(objects.iter().filter_map(|it| offsets_of(it)));
        let start = left.iter().map(|it| it.start).min().context("an object")?;
        let last = left.iter().map(|it| it.end).max().context("an object")? - 1;
        let target = Broker::start_ours(|settings| settings)?;
        let says = |code: i32, command: &str, part: &str| -> Result<()> {
            let arguments = format!("backup {command} {}", archive.display());
            let output = ottla(target.bootstrap(), &arguments)?;
            let text = output.all();
            ensure!(output.status.code() == Some(code), "{arguments}: {text}");
            ensure!(text.contains(part), "{arguments}: {text}");
            Ok(())
        };
        says(8, "verify", "the tier of t-0 has no index")?;
        says(8, "repair --no-cluster", "the tier of t-0 has no index")?;
        if is_saved {
            says(
                8,
                "restore",
                &format!("offsets 0 to {} are missing", start - 1),
            )?;
        } else {
            says(
                0,
                "restore",
                &format!("is gone. The objects have offsets {start} to {last},"),
            )?;
            ensure!(committed(&target, "t")? == Vec::from_iter(start..=last));
        }
    }
    Ok(())
}
