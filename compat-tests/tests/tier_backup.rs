//! Tests backups of tiered topics. The tier and the backups share one archive and the same objects.

use anyhow::{Context as _, Result, ensure};
use ottla_compat_tests::cluster::Cluster;
use ottla_compat_tests::rust_client::{self as client, Record, value_record};
use ottla_compat_tests::tier::{files, releases, with_tier};
use ottla_compat_tests::upgrade::{expect_status, ottla, ottla_ok};
use ottla_testkit::broker::{Broker, Settings, ottla_binary};
use ottla_testkit::process::run;
use ottla_testkit::require;
use ottla_testkit::wait::{eventually, until_true};
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer as _, ThreadedProducer};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use tempfile::TempDir;

use crate::released::unpack;

const TIMEOUT: Duration = Duration::from_secs(90);
const TIERED: &[(&str, &str)] = &[
    ("remote.storage.enable", "true"),
    ("local.retention.ms", "100"),
    ("file.delete.delay.ms", "0"),
];

fn tiered(settings: Settings, archive: &Path) -> Settings {
    with_tier(settings, archive.display())
        .with("ottla.archive.interval.ms", 300)
        .with("ottla.tier.cache.bytes", 0)
        .with("ottla.tier.request.timeout.ms", 5000)
}

fn value(number: i64) -> Vec<u8> {
    format!("{number:0500}").into_bytes()
}

fn reads(broker: &Broker, topic: &str, numbers: Range<i64>) -> Result<()> {
    let records = client::read_to_end(broker.bootstrap(), topic, 0, &[])?;
    let count = records.len();
    let found = records.into_iter().map(|it| (it.offset, it.value));
    let expected = numbers.clone().map(|it| (it, Some(value(it))));
    ensure!(found.eq(expected), "{count} records, not {numbers:?}");
    Ok(())
}

/// A broker with the tiered topic `t`, whose archive is a directory.
struct Source {
    broker: Broker,
    archive: TempDir,
    _data: TempDir,
}

impl Source {
    fn start(is_backed_up: bool) -> Result<Source> {
        Source::with_configs(is_backed_up, TIERED)
    }

    fn with_configs(is_backed_up: bool, configs: &[(&str, &str)]) -> Result<Source> {
        let archive = tempfile::tempdir()?;
        let data = tempfile::tempdir()?;
        let source = Source {
            broker: Broker::start(tiered(Settings::new(data.path())?, archive.path()))?,
            archive,
            _data: data,
        };
        if !is_backed_up {
            source.exclude("t")?;
        }
        client::create_topic(source.broker.bootstrap(), "t", 1, configs)?;
        Ok(source)
    }

    /// A restart empties the caches, and makes the archiver list all objects.
    fn restart(self) -> Result<Source> {
        let broker = Broker::start(self.broker.stop()?)?;
        Ok(Source { broker, ..self })
    }

    /// Damages a local segment at this position, and truncates the log there.
    fn lose_tail(self, base_offset: i64, position: usize) -> Result<Source> {
        let settings = self.broker.stop()?;
        let segment = &settings.data().join(format!("t-0/{base_offset:020}.log"));
        let mut bytes = std::fs::read(segment)?;
        bytes[position] ^= 1;
        std::fs::write(segment, bytes)?;
        let mut repair = Command::new(ottla_binary()?);
        repair.args(["storage", "repair", "--truncate"]);
        let repaired = run(repair.arg(settings.data()), b"")?;
        let broker = Broker::start(settings).with_context(|| repaired.all())?;
        Ok(Source { broker, ..self })
    }

    fn configure(&self, configs: &[(&str, &str)]) -> Result<()> {
        client::alter_topic(self.broker.bootstrap(), "t", configs)
    }

    fn remote_bytes(&self) -> Result<i64> {
        let text = self.run("topic describe t -o json")?;
        let (_, rest) = text.split_once("\"remote_bytes\":").context(text.clone())?;
        let number = rest.split([',', '}']).next().unwrap_or_default();
        Ok(number.trim().parse()?)
    }

    fn run(&self, arguments: &str) -> Result<String> {
        ottla_ok(self.broker.bootstrap(), arguments)
    }

    fn exclude(&self, topics: &str) -> Result<()> {
        let change = format!("cluster config --set ottla.archive.topics.exclude={topics}");
        self.run(&change).map(drop)
    }

    fn produce(&self, numbers: Range<i64>) -> Result<()> {
        let records = Vec::from_iter(numbers.map(|number| Record {
            key: Some(number.to_string().into_bytes()),
            ..value_record(&value(number))
        }));
        let settings = [("batch.num.messages", "20")];
        client::produce(self.broker.bootstrap(), "t", 0, &records, &settings).map(drop)
    }

    fn produce_cold(&self, numbers: Range<i64>) -> Result<()> {
        self.produce(numbers.clone())?;
        releases(self.broker.settings(), "t-0", numbers.end)
    }

    /// Waits until a backup covers the present, and returns that time.
    fn backed_up(&self) -> Result<String> {
        let time = client::time_between();
        let plan = format!("backup restore --rename t=x --at {time} --allow-missing --dry-run");
        eventually(|| self.run(&plan)).with_context(|| self.broker.settings().log_tail())?;
        Ok(time)
    }

    fn objects(&self) -> Vec<PathBuf> {
        files(self.archive.path(), "records")
    }

    /// Waits until the archive has one root. The tier deletes its garbage in order, so the objects
    /// that it has dropped have had their turn by then.
    fn loses_old_roots(&self) -> Result<()> {
        let has_one_root = || Ok(files(self.archive.path(), "root").len() == 1);
        until_true("the old roots go", has_one_root)
    }

    /// Returns the folders of the indexes and of the records of all tiered topics.
    fn folders(&self) -> Result<Vec<PathBuf>> {
        let archive = self.archive.path();
        let mut folders = Vec::new();
        for entry in std::fs::read_dir(archive.join("tier"))? {
            let id = entry?.file_name();
            folders.extend(["tier", "topics"].map(|top| archive.join(top).join(&id)));
        }
        Ok(folders)
    }

    /// Fails unless the archive has one root, which lists all objects of its topic, and they all
    /// end above `start`. The log must be too short for an index with pages.
    fn has_only_the_log_from(&self, start: i64) -> Result<()> {
        let roots = files(self.archive.path(), "root");
        ensure!(roots.len() == 1, "{roots:?}");
        let root = std::fs::read_to_string(&roots[0])?;
        for object in self.folders()?.iter().flat_map(|it| files(it, "records")) {
            let name = object.file_name().context("a name")?.to_string_lossy();
            let end: i64 = name.split('-').nth(1).context("an end")?.parse()?;
            ensure!(end > start && root.contains(&*name), "{object:?} is left");
        }
        Ok(())
    }
}

#[test]
fn a_prune_frees_only_what_neither_the_log_nor_a_backup_needs() -> Result<()> {
    let source = Source::start(true)?;
    // The brokers write no backup of a cluster without archived topics.
    client::create_topic(source.broker.bootstrap(), "other", 1, &[])?;
    source.produce_cold(0..2000)?;
    let before_trim = source.backed_up()?;
    // The archiver and the tier may both have copied the same records. A sweep deletes the second
    // copy unless a trim has cut into it, and a restart begins a sweep.
    let source = source.restart()?;
    eventually(|| source.has_only_the_log_from(0))?;
    source.run("topic trim t --before 1000 --yes")?;
    source.backed_up()?;
    source.loses_old_roots()?;
    source.run(&format!("backup prune --keep {before_trim}"))?;
    source.run(&format!("backup restore --rename t=r --at {before_trim}"))?;
    releases(source.broker.settings(), "r-0", 2000)?;
    reads(&source.broker, "r", 0..2000)?;
    let folders = source.folders()?;
    ensure!(folders.len() == 4, "{folders:?}");
    source.run("topic delete r --purge --yes")?;

    eventually(|| {
        source.run("backup prune --keep 0s")?;
        let left = Vec::from_iter(folders.iter().filter(|it| it.exists()));
        ensure!(left.len() == 2, "{left:?}");
        source.has_only_the_log_from(1000)
    })?;
    source.run("backup verify")?;

    // No backup needs the objects of an excluded topic, but its log does.
    source.exclude("t")?;
    until_true("the topic's backups go", || {
        source.run("backup prune --keep 0s")?;
        Ok(source.run("backup list --topics t").is_err())
    })?;
    let source = source.restart()?;
    reads(&source.broker, "t", 1000..2000)?;

    source.run("topic delete t --purge --yes")?;
    let are_gone = || Ok(!folders.iter().any(|it| it.exists()));
    until_true("the topic's folders go", are_gone)
}

#[test]
fn a_backups_object_that_spans_the_log_start_stays_until_the_log_has_passed_it() -> Result<()> {
    let source = Source::with_configs(false, &[])?;
    source.produce(0..600)?;
    source.exclude("none")?;
    source.backed_up()?;
    // The object is too large for the tier to use.
    let of_backup = source.objects();
    ensure!(of_backup.len() == 1, "{of_backup:?}");
    source.run("topic trim t --before 300 --yes")?;
    source.configure(TIERED)?;
    releases(source.broker.settings(), "t-0", 600)?;
    source.loses_old_roots()?;
    source.run("backup prune --keep 0s")?;
    ensure!(of_backup[0].exists() && source.objects().len() > 1);

    source.run("topic trim t --before 600 --yes")?;
    eventually(|| {
        source.run("backup prune --keep 0s")?;
        source.has_only_the_log_from(600)
    })
}

#[test]
fn a_topic_with_merged_objects_is_restored_with_and_without_a_tier() -> Result<()> {
    let source = Source::start(true)?;
    let mut halfway = String::new();
    for round in 0..20 {
        source.produce_cold(round * 4..round * 4 + 4)?;
        if round == 4 {
            halfway = source.backed_up()?;
        }
    }
    source.backed_up()?;
    until_true("the small objects go", || Ok(source.objects().len() < 10))?;
    source.run("backup verify")?;
    let archive = source.archive.path().display();
    let digest = |options: &str| source.run(&format!("state dump t {options} -o ndjson"));
    let archived = digest(&format!("--at {halfway} --archive {archive}"))?;
    ensure!(archived.lines().count() == 20, "{archived}");

    source.run(&format!("backup restore --rename t=r --at {halfway}"))?;
    releases(source.broker.settings(), "r-0", 20)?;
    reads(&source.broker, "r", 0..20)?;

    let plain = Broker::start_ours(|it| it.with("log.retention.check.interval.ms", 100))?;
    let restore = format!("backup restore {archive} --topics t");
    let output = ottla(plain.bootstrap(), &restore)?;
    let has_notice = output.all().contains("restored without tiered storage");
    ensure!(output.status.success() && has_notice, "{}", output.all());
    let keys = ottla_ok(plain.bootstrap(), "topic config t")?;
    ensure!(keys.contains("file.delete.delay.ms"), "{keys}");
    ensure!(
        !keys.contains("local.retention") && !keys.contains("remote."),
        "{keys}"
    );
    reads(&plain, "t", 0..80)
}

#[test]
fn the_first_backup_of_a_tier_copies_nothing_and_a_lost_object_stops_no_later_one() -> Result<()> {
    let source = Source::start(false)?;
    source.produce_cold(0..2000)?;
    source.loses_old_roots()?;
    let of_tier = source.objects();
    source.exclude("none")?;
    source.backed_up()?;
    ensure!(source.objects() == of_tier, "{:?}", source.objects());
    source.run("backup verify")?;

    let keeps_local = [
        ("remote.log.copy.disable", "true"),
        ("local.retention.ms", "-2"),
    ];
    client::alter_topic(source.broker.bootstrap(), "t", &keeps_local)?;
    let lost = std::fs::read(&of_tier[1])?;
    std::fs::remove_file(&of_tier[1])?;
    let source = source.restart()?;
    source.produce(2000..2100)?;
    source.backed_up()?;
    for command in ["backup verify", "backup create"] {
        let output = ottla(source.broker.bootstrap(), command)?;
        ensure!(!output.status.success(), "{command}: {}", output.all());
    }
    std::fs::write(&of_tier[1], lost)?;
    source.run("backup restore --rename t=r")?;
    reads(&source.broker, "r", 0..2100)
}

#[test]
fn a_truncated_log_leaves_its_earlier_backups_whole_and_gets_new_ones() -> Result<()> {
    // The log then ends before, at and after the end of the earlier backup.
    [80, 100, 300].into_iter().try_for_each(regrows_to)
}

fn regrows_to(new_end: i64) -> Result<()> {
    let source = Source::with_configs(true, &[("remote.storage.enable", "true")])?;
    source.produce(0..100)?;
    let before = source.backed_up()?;
    let source = source.lose_tail(0, 25_000)?;
    let end = client::watermarks(source.broker.bootstrap(), "t", 0)?.1;
    ensure!((1..80).contains(&end), "{end}");
    source.configure(TIERED)?;
    source.produce(end + 1000..new_end + 1000)?;
    releases(source.broker.settings(), "t-0", new_end)?;
    source.backed_up()?;

    source.run(&format!("backup restore --rename t=then --at {before}"))?;
    reads(&source.broker, "then", 0..100)?;
    source.run("backup restore --rename t=now")?;
    let records = client::read_to_end(source.broker.bootstrap(), "now", 0, &[])?;
    let expected = (0..end).chain(end + 1000..new_end + 1000).map(value);
    let found = records.into_iter().filter_map(|it| it.value);
    ensure!(found.eq(expected), "the log up to {new_end} differs");
    source.run("backup verify").map(drop)
}

#[test]
fn the_tier_of_a_compacted_log_hides_no_record_from_its_earlier_backups() -> Result<()> {
    let compacted = [("cleanup.policy", "compact"), ("segment.ms", "100")];
    let source = Source::with_configs(true, &compacted)?;
    source.produce(0..100)?;
    let before = source.backed_up()?;
    source.produce(0..100)?;
    source.backed_up()?;
    eventually(|| {
        source.run("topic compact t")?;
        let left = client::read_to_end(source.broker.bootstrap(), "t", 0, &[])?.len();
        ensure!(left == 100, "{left} records");
        Ok(())
    })?;
    source.configure(&[("cleanup.policy", "delete")])?;
    source.produce(200..250)?;
    source.backed_up()?;
    source.configure(TIERED)?;
    releases(source.broker.settings(), "t-0", 250)?;
    source.backed_up()?;

    // The tier has begun a new generation, but backups stay in the old one until the log grows.
    // They may therefore also have the records that compaction has removed.
    source.run("backup restore --rename t=quiet")?;
    let read = |topic| client::read_to_end(source.broker.bootstrap(), topic, 0, &[]);
    let (restored, log) = (read("quiet")?, read("t")?);
    ensure!(
        restored.ends_with(&log) && log.len() == 150,
        "the restored {} records must end with the log's {}, which must be 150",
        restored.len(),
        log.len()
    );

    source.produce_cold(250..300)?;
    source.backed_up()?;
    source.run(&format!("backup restore --rename t=then --at {before}"))?;
    reads(&source.broker, "then", 0..100)?;
    source.run("backup restore --rename t=now")?;
    let (restored, log) = (read("now")?, read("t")?);
    ensure!(
        restored == log && log.len() == 200,
        "the restored {} records must equal the log's {}, which must be 200",
        restored.len(),
        log.len()
    );
    Ok(())
}

#[test]
fn a_tier_that_copies_a_links_gap_keeps_the_objects_of_earlier_backups() -> Result<()> {
    let origin = Broker::start_ours(|settings| settings)?;
    let from = origin.bootstrap();
    let produce = |numbers: Range<i64>| {
        let records = Vec::from_iter(numbers.map(|number| value_record(&value(number))));
        client::produce(from, "t", 0, &records, &[])
    };
    client::create_topic(from, "t", 1, &[])?;
    // The tier does not reuse an object as small as that of these records.
    produce(0..10)?;
    let copy = Source::with_configs(true, &[("retention.ms", "-1")])?;
    copy.run(&format!("link create l --from {from} --topics t"))?;
    eventually(|| reads(&copy.broker, "t", 0..10))?;
    let before = copy.backed_up()?;

    copy.run("link pause l")?;
    produce(10..30)?;
    ottla_ok(from, "topic trim t --before 20 --yes")?;
    copy.run("link resume l")?;
    eventually(|| {
        let records = client::read_to_end(copy.broker.bootstrap(), "t", 0, &[])?;
        let offsets = Vec::from_iter(records.iter().map(|it| it.offset));
        let expected = Vec::from_iter((0..10).chain(20..30));
        ensure!(offsets == expected, "{offsets:?}");
        Ok(())
    })?;
    copy.configure(TIERED)?;
    releases(copy.broker.settings(), "t-0", 30)?;
    copy.loses_old_roots()?;

    copy.run(&format!("backup restore --rename t=then --at {before}"))?;
    reads(&copy.broker, "then", 0..10)
}

#[test]
fn tiered_transactions_keep_their_outcomes_when_the_log_loses_their_markers() -> Result<()> {
    const MARKER_BYTES: usize = 78;
    loses_markers(0, 100).context("the log ends within the tier")?;
    loses_markers(40, MARKER_BYTES - 1).context("the log ends at the end of the tier")?;
    loses_markers(40, 2 * MARKER_BYTES - 1).context("the log ends between the markers")
}

fn loses_markers(base_offset: i64, position: usize) -> Result<()> {
    let source = Source::start(false)?;
    let bootstrap = source.broker.bootstrap().to_owned();
    let write = |id: &str, numbers: Range<i64>| -> Result<_> {
        let producer: ThreadedProducer<DefaultProducerContext> =
            client::config(&bootstrap, &[("transactional.id", id)]).create()?;
        producer.init_transactions(TIMEOUT)?;
        producer.begin_transaction()?;
        for value in numbers.map(value) {
            let record = BaseRecord::<(), _>::to("t").partition(0).payload(&value);
            producer.send(record).map_err(|(error, _)| error)?;
        }
        producer.flush(TIMEOUT)?;
        Ok(producer)
    };
    let (committed, aborted) = (write("a", 0..20)?, write("b", 20..40)?);
    // The markers go to a segment that is not copied.
    let folder = source.broker.settings().data().join("t-0");
    let has_rolled = || Ok(folder.join(format!("{:020}.log", 40)).exists());
    until_true("the segment rolls", has_rolled)?;
    source.configure(&[("local.retention.ms", "3600000")])?;
    committed.commit_transaction(TIMEOUT)?;
    aborted.abort_transaction(TIMEOUT)?;
    drop((committed, aborted));
    until_true("the tier has both", || Ok(source.remote_bytes()? > 20_000))?;

    let source = source.lose_tail(base_offset, position)?;
    source.produce(42..50)?;
    source.exclude("none")?;
    source.backed_up()?;
    source.run("backup restore --rename t=r")?;
    for topic in ["t", "r"] {
        let records = client::read_to_end(source.broker.bootstrap(), topic, 0, &[])?;
        let found = Vec::from_iter(records.into_iter().filter_map(|it| it.value));
        let expected = Vec::from_iter((0..20).chain(42..50).map(value));
        ensure!(found == expected, "{topic} has {} records", found.len());
    }
    Ok(())
}

#[test]
fn only_the_used_part_of_a_backups_object_counts_as_remote_bytes() -> Result<()> {
    let source = Source::with_configs(true, &[])?;
    source.exclude("t")?;
    source.produce(0..200)?;
    source.exclude("none")?;
    source.backed_up()?;
    let of_backup = source.objects();
    source.run("topic trim t --before 100 --yes")?;
    source.configure(TIERED)?;
    releases(source.broker.settings(), "t-0", 200)?;
    ensure!(source.objects() == of_backup, "{:?}", source.objects());
    let remote_bytes = source.remote_bytes()?;
    ensure!((50_000..65_000).contains(&remote_bytes), "{remote_bytes}");
    Ok(())
}

#[test]
fn a_log_whose_index_is_lost_is_restored_from_its_backup_and_goes_on_after_a_trim() -> Result<()> {
    let source = Source::start(true)?;
    source.produce_cold(0..300)?;
    let before = source.backed_up()?;
    let settings = source.broker.stop()?;
    std::fs::remove_dir_all(source.archive.path().join("tier"))?;
    let broker = Broker::start(settings)?;
    let source = Source { broker, ..source };
    source.run(&format!("backup restore --rename t=r --at {before}"))?;
    reads(&source.broker, "r", 0..300)?;

    source.run("topic trim t --before 300 --yes")?;
    source.produce_cold(300..400)?;
    reads(&source.broker, "t", 300..400)?;
    until_true("health recovers", || {
        let health = ottla(source.broker.bootstrap(), "cluster health")?;
        Ok(!health.all().contains("tier_"))
    })
}

#[test]
fn an_archive_of_46b5426_stays_readable_and_becomes_a_tier() -> Result<()> {
    require!(XZ);
    let folder = tempfile::tempdir()?;
    let archive = folder.path().join("archive");
    let mut cluster = Cluster::planned_on(folder.path(), 3, |settings| {
        Ok(tiered(settings, &archive)
            .with("ottla.tier.object.bytes", 32 << 10)
            .with("log.retention.ms", -1))
    })?;
    unpack("46b5426", "cluster", folder.path())?;
    let released = files(&archive, "records");
    (1..=3).try_for_each(|number| cluster.begin(number))?;
    cluster.wait_until_ready()?;
    cluster.wait_until_whole("orders")?;
    let bootstrap = &cluster.bootstrap;
    let read = |topic| client::read_to_end(bootstrap, topic, 0, &[]);
    let committed = read("orders")?;
    ensure!(committed.len() == 151);
    expect_status(bootstrap, 0, &["ready"; 3])?;
    ottla_ok(bootstrap, "cluster upgrade --finalize")?;

    eventually(|| client::alter_topic(bootstrap, "orders", TIERED))?;
    (1..=3).try_for_each(|number| releases(cluster.settings(number), "orders-0", 239))?;
    ensure!(read("orders")? == committed);
    let roots = files(&archive, "root").into_iter();
    let roots: String = roots.flat_map(std::fs::read_to_string).collect();
    let names = released.iter().filter_map(|it| it.file_name()?.to_str());
    ensure!(
        names.filter(|name| roots.contains(name)).count() > 0,
        "{roots}"
    );

    ottla_ok(bootstrap, "backup verify")?;
    let restore = "backup restore --rename orders=then --no-groups --at 1798251204460";
    ottla_ok(bootstrap, restore)?;
    ensure!(read("then")? == committed);
    Ok(())
}
