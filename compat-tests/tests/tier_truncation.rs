//! Tests the backups of logs that were truncated. A restore must give what consumers saw at its
//! time, or be refused.

use anyhow::{Context as _, Result, ensure};
use ottla_compat_tests::gate::Gate;
use ottla_compat_tests::rust_client::{self as client, Record, value_record};
use ottla_compat_tests::tier::{files, releases, with_tier};
use ottla_compat_tests::upgrade::{ottla, ottla_ok};
use ottla_testkit::broker::{Broker, Settings, ottla_binary};
use ottla_testkit::process::{run, run_ok};
use ottla_testkit::wait::{eventually, until_true};
use std::ops::Range;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Arc;
use tempfile::TempDir;

const TIERED: &[(&str, &str)] = &[
    ("remote.storage.enable", "true"),
    ("file.delete.delay.ms", "0"),
];
const REFUSAL: &str = "may have been truncated";

/// A time, and the offsets and values that consumers saw then.
struct Seen {
    time: String,
    records: Vec<(i64, String)>,
}

/// A broker with the topic `t`. It does not archive `t` by itself until `archive_continuously`.
struct Source {
    broker: Broker,
    archive: TempDir,
    _data: TempDir,
}

impl Source {
    fn start(configs: &[(&str, &str)]) -> Result<Source> {
        let (archive, data) = (tempfile::tempdir()?, tempfile::tempdir()?);
        let settings = with_tier(Settings::new(data.path())?, archive.path().display())
            .with("ottla.archive.interval.ms", 3_600_000)
            .with("ottla.archive.topics.exclude", ".*");
        let broker = Broker::start(settings)?;
        client::create_topic(broker.bootstrap(), "t", 1, configs)?;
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
    fn fails(&self, code: i32, arguments: &str) -> Result<String> {
        let output = ottla(self.broker.bootstrap(), arguments)?;
        let text = output.all();
        ensure!(output.status.code() == Some(code), "{arguments}: {text}");
        Ok(text)
    }

    fn archive_continuously(&self) -> Result<()> {
        self.run("cluster config --set ottla.archive.topics.exclude=r")?;
        self.run("cluster config --set ottla.archive.interval.ms=300")
            .map(drop)
    }

    /// Writes one batch for each key. The values name their history.
    fn produce(&self, history: &str, keys: Range<i64>) -> Result<()> {
        let records = Vec::from_iter(keys.map(|key| Record {
            key: Some(key.to_string().into_bytes()),
            ..value_record(format!("{history:<500}").as_bytes())
        }));
        let settings = [("batch.num.messages", "1")];
        client::produce(self.broker.bootstrap(), "t", 0, &records, &settings).map(drop)
    }

    /// Makes the tier upload the log, and then keep later records on the disk again.
    fn upload(&self, end: i64) -> Result<()> {
        let keep =
            |ms| client::alter_topic(self.broker.bootstrap(), "t", &[("local.retention.ms", ms)]);
        keep("100")?;
        releases(self.broker.settings(), "t-0", end)?;
        keep("-2")
    }

    fn restart(self) -> Result<Source> {
        let broker = Broker::start(self.broker.stop()?)?;
        Ok(Source { broker, ..self })
    }

    /// Restarts the broker behind a gate that stops readers at the first record of `history`.
    fn behind_gate(self, history: &'static str) -> Result<(Source, Arc<Gate>)> {
        let settings = self.broker.stop()?;
        let gate = Gate::start(settings.port, history)?;
        let listener = format!("PLAINTEXT://{}", gate.address);
        let broker = Broker::start(settings.with("advertised.listeners", listener))?;
        Ok((Source { broker, ..self }, gate))
    }

    /// Restarts the broker, and returns a copy of its data directory.
    fn snapshot(self) -> Result<(Source, TempDir)> {
        let (settings, copy) = (self.broker.stop()?, tempfile::tempdir()?);
        let mut cp = Command::new("cp");
        run_ok(
            cp.arg("-a")
                .arg(settings.data())
                .arg(copy.path().join("data")),
            b"",
        )?;
        let broker = Broker::start(settings)?;
        Ok((Source { broker, ..self }, copy))
    }

    /// Starts the broker from a snapshot, which acts as a replica that has missed all since.
    fn return_to(self, copy: &TempDir) -> Result<Source> {
        let settings = self.broker.stop()?;
        std::fs::remove_dir_all(settings.data())?;
        std::fs::rename(copy.path().join("data"), settings.data())?;
        // The snapshot's metadata is old too, so the later owner records would be a rival's.
        std::fs::remove_dir_all(self.archive.path().join("owner"))?;
        let broker = Broker::start(settings)?;
        Ok(Source { broker, ..self })
    }

    /// Damages the batch at `offset` in the first local segment, and truncates the log there.
    fn truncate(self, offset: i64) -> Result<Source> {
        let settings = self.broker.stop()?;
        let segment = &files(&settings.data().join("t-0"), "log")[0];
        let mut bytes = std::fs::read(segment)?;
        let mut at = 0;
        while bytes[at..at + 8] != offset.to_be_bytes() {
            at += 12 + u32::from_be_bytes(bytes[at + 8..at + 12].try_into()?) as usize;
        }
        bytes[at + 100] ^= 1;
        std::fs::write(segment, bytes)?;
        let mut repair = Command::new(ottla_binary()?);
        repair.args(["storage", "repair", "--truncate"]);
        let repaired = run(repair.arg(settings.data()), b"")?;
        let broker = Broker::start(settings).with_context(|| repaired.all())?;
        let end = client::watermarks(broker.bootstrap(), "t", 0)?.1;
        ensure!(end == offset, "the log ends at {end}");
        Ok(Source { broker, ..self })
    }

    fn read(&self, topic: &str) -> Result<Vec<(i64, String)>> {
        let records = client::read_to_end(self.broker.bootstrap(), topic, 0, &[])?;
        let text = |value: &[u8]| String::from_utf8_lossy(value).trim().to_owned();
        let pair = |it: Record| (it.offset, text(&it.value.unwrap_or_default()));
        Ok(records.into_iter().map(pair).collect())
    }

    fn seen(&self) -> Result<Seen> {
        let (records, time) = (self.read("t")?, client::time_between());
        Ok(Seen { time, records })
    }

    /// Makes a backup by command, and returns its time as the command prints it.
    fn back_up(&self) -> Result<Seen> {
        let text = self.run("backup create --topics t -o ndjson")?;
        let (_, rest) = text.split_once("\"time\":\"").context(text.clone())?;
        let time = rest.split('"').next().unwrap_or_default().to_owned();
        let records = self.read("t")?;
        Ok(Seen { time, records })
    }

    /// Waits until the brokers have made a backup of the topic at or after the present.
    fn backed_up(&self) -> Result<()> {
        let time = client::time_between();
        let plan = format!("backup restore --rename t=r --at {time} --dry-run");
        let is_covered = || {
            let output = ottla(self.broker.bootstrap(), &plan)?;
            Ok(output.status.success() || output.all().contains(REFUSAL))
        };
        until_true("a backup has the topic", is_covered)
            .with_context(|| self.broker.settings().log_tail())
    }

    fn restored(&self, options: &str) -> Result<Vec<(i64, String)>> {
        let restore = format!("backup restore --rename t=r --no-groups {options}");
        self.run(restore.trim_end())?;
        let records = self.read("r")?;
        self.run("topic delete r --purge --yes")?;
        Ok(records)
    }

    fn restores(&self, Seen { time, records }: &Seen) -> Result<()> {
        let found = self.restored(&format!("--at {time}"))?;
        ensure!(found == *records, "at {time}: {found:?}, not {records:?}");
        Ok(())
    }

    /// Checks that a restore and a state are refused, and that both name the backups around.
    fn refuses(&self, seen: &Seen, around: [&Seen; 2]) -> Result<()> {
        let (time, archive) = (&seen.time, self.archive.path().display());
        let restore = format!("backup restore --rename t=r --at {time}");
        let state = format!("state digest t --archive {archive} --at {time}");
        let cause = format!(
            "{REFUSAL} between its backups of {} and {}",
            around[0].time, around[1].time
        );
        for text in [self.fails(8, &restore)?, self.fails(3, &state)?] {
            ensure!(text.contains(&cause), "{text}");
        }
        Ok(())
    }

    fn objects(&self) -> Vec<PathBuf> {
        files(self.archive.path(), "records")
    }
}

#[test]
fn the_times_between_the_backups_around_truncations_are_refused() -> Result<()> {
    let source = Source::start(TIERED)?;
    source.produce("a", 0..30)?;
    let earlier = source.seen()?;
    let first = source.back_up()?;
    let before = source.seen()?;
    let source = source.truncate(20)?;
    source.produce("b", 20..30)?;
    let between = source.seen()?;
    let source = source.truncate(22)?;
    source.produce("c", 22..40)?;
    source.upload(40)?;
    let second = source.back_up()?;
    source.produce("c", 40..45)?;
    let later = source.seen()?;
    source.back_up()?;

    for seen in [&before, &between] {
        source.refuses(seen, [&first, &second])?;
    }
    for seen in [&earlier, &first, &second, &later] {
        source.restores(seen)?;
    }
    let forced = format!(
        "backup restore --rename t=r --at {} --allow-missing",
        before.time
    );
    ensure!(source.fails(7, &forced)?.contains(REFUSAL));
    Ok(())
}

#[test]
fn a_trim_does_not_hide_a_truncation() -> Result<()> {
    for (configs, is_continuous) in [
        (&[][..], false),
        (&[], true),
        (TIERED, false),
        (TIERED, true),
    ] {
        let source = Source::start(configs)?;
        source.produce("a", 0..20)?;
        let first = source.back_up()?;
        let source = source.truncate(10)?;
        source.produce("b", 10..25)?;
        let regrown = source.seen()?;
        source.run("topic trim t --before 20 --yes")?;
        if !configs.is_empty() {
            source.upload(25)?;
        }
        if is_continuous {
            source.archive_continuously()?;
            source.backed_up()?;
        } else {
            source.back_up()?;
        }
        let restore = format!("backup restore --rename t=r --at {}", regrown.time);
        ensure!(source.fails(8, &restore)?.contains(REFUSAL));
        source.restores(&first)?;
        let all = source.restored("--all-records")?;
        ensure!(all == source.read("t")?, "{all:?}");
        // The second history's offsets 10 to 19 are in no backup.
        let report = source.fails(8, "backup verify")?;
        ensure!(report.contains("to 19 were removed"), "{report}");
    }
    Ok(())
}

#[test]
fn a_hole_after_a_truncation_refuses_the_times_that_need_it() -> Result<()> {
    let source = Source::start(&[])?;
    source.produce("a", 0..20)?;
    let first = source.back_up()?;
    let source = source.truncate(10)?;
    let shorter = source.seen()?;
    source.produce("b", 10..30)?;
    let regrown = source.seen()?;
    source.run("topic trim t --before 25 --yes")?;
    let second = source.back_up()?;
    for Seen { time, .. } in [shorter, regrown] {
        let text = source.fails(8, &format!("backup restore --rename t=r --at {time}"))?;
        ensure!(text.contains("offsets 20 to 24 were removed"), "{text}");
    }
    // The second history's offsets 10 to 19 are in no backup either.
    let report = source.fails(8, "backup verify")?;
    for loss in [
        "0 to 19 were removed, and a truncation",
        "20 to 24 were removed before",
    ] {
        ensure!(report.contains(loss), "{report}");
    }
    source.restores(&first)?;
    source.restores(&second)
}

/// Writes one key many times, and waits until compaction has left none of them below `offset`.
fn compact_away(source: &Source, offset: i64) -> Result<()> {
    client::alter_topic(source.broker.bootstrap(), "t", &[("segment.ms", "1")])?;
    eventually(|| {
        source.produce("new", 19..20)?;
        source.run("topic compact t")?;
        ensure!(source.read("t")?.iter().all(|it| it.0 != offset));
        Ok(())
    })
}

#[test]
fn compaction_does_not_hide_a_truncation() -> Result<()> {
    let source = Source::start(&[("cleanup.policy", "compact")])?;
    source.produce("a", 0..20)?;
    let first = source.back_up()?;
    let source = source.truncate(10)?;
    source.produce("b", 10..20)?;
    compact_away(&source, 19)?;
    source.back_up()?;
    let newest = source.restored("")?;
    let is_lost = |(offset, history): &(i64, String)| *offset >= 10 && history == "a";
    ensure!(!newest.iter().any(is_lost), "{newest:?}");
    ensure!(newest.contains(&(10, "b".to_owned())), "{newest:?}");
    source.restores(&first)
}

#[test]
fn a_restart_without_a_truncation_begins_no_generation() -> Result<()> {
    let source = Source::start(&[("cleanup.policy", "compact,delete")])?;
    source.produce("a", 0..20)?;
    source.back_up()?;
    let source = source.restart()?.restart()?;
    let quiet = source.seen()?;
    source.back_up()?;
    let source = source.restart()?;
    compact_away(&source, 19)?;
    source.back_up()?;
    // The epoch of the last backup has records beyond the new log start.
    let end = client::watermarks(source.broker.bootstrap(), "t", 0)?.1;
    source.produce("a", 30..35)?;
    let source = source.restart()?;
    source.run(&format!("topic trim t --before {end} --yes"))?;
    source.back_up()?;
    source.restores(&quiet)?;
    let objects = source.objects();
    let is_first = |it: &PathBuf| it.to_string_lossy().contains("/000000-");
    ensure!(objects.iter().all(is_first), "{objects:?}");
    Ok(())
}

#[test]
fn records_that_expire_after_an_election_begin_no_generation() -> Result<()> {
    let source = Source::start(&[])?;
    source.produce("a", 0..20)?;
    source.back_up()?;
    let source = source.restart()?;
    let quiet = source.seen()?;
    source.run("topic trim t --before 20 --yes")?;
    source.produce("b", 20..25)?;
    let second = source.back_up()?;
    source.restores(&quiet)?;
    source.restores(&second)
}

#[test]
fn records_that_expire_before_a_restart_are_not_missed() -> Result<()> {
    let source = Source::start(&[])?;
    source.produce("a", 0..20)?;
    let first = source.back_up()?;
    source.run("topic trim t --before 20 --yes")?;
    let source = source.restart()?;
    source.produce("b", 20..25)?;
    let second = source.back_up()?;
    source.run("backup verify")?;
    source.restores(&first)?;
    source.restores(&second)
}

#[test]
fn a_log_that_regrows_to_the_end_of_an_unfinished_backup_is_copied_again() -> Result<()> {
    let source = Source::start(TIERED)?;
    source.produce("a", 0..10)?;
    let first = source.back_up()?;
    source.produce("b", 10..20)?;
    let manifests = || files(&source.archive.path().join("manifests"), "json");
    let kept = manifests();
    source.back_up()?;
    let mut newer = manifests().into_iter().filter(|it| !kept.contains(it));
    newer.try_for_each(std::fs::remove_file)?;
    let source = source.truncate(10)?;
    source.produce("c", 10..20)?;
    source.archive_continuously()?;
    source.backed_up()?;
    let newest = source.restored("")?;
    ensure!(newest == source.read("t")?, "{newest:?}");
    source.restores(&first)
}

#[test]
fn a_log_without_a_tier_that_regrows_to_its_old_end_is_copied_again() -> Result<()> {
    let source = Source::start(&[])?;
    client::create_topic(source.broker.bootstrap(), "other", 1, &[])?;
    source.produce("a", 0..20)?;
    let first = source.back_up()?;
    let source = source.truncate(10)?;
    source.produce("b", 10..20)?;
    let regrown = source.seen()?;
    source.archive_continuously()?;
    source.backed_up()?;
    let restore = format!("backup restore --rename t=r --at {}", regrown.time);
    ensure!(source.fails(8, &restore)?.contains(REFUSAL));
    ensure!(source.restored("")? == regrown.records);
    eventually(|| source.run("cluster health"))?;
    source.run("backup verify")?;
    source.restores(&first)
}

#[test]
fn the_backups_of_a_truncated_tier_resume_without_an_upload() -> Result<()> {
    let mut source = Source::start(TIERED)?;
    source.produce("a", 0..10)?;
    source.upload(10)?;
    source.produce("b", 10..30)?;
    source.back_up()?;
    source = source.truncate(20)?;
    source.restores(&source.back_up()?)?;
    source.archive_continuously()?;
    // The second truncation goes back to the end of the tier.
    for end in [15, 10] {
        source = source.truncate(end)?;
        source.backed_up()?;
        let newest = source.restored("")?;
        ensure!(newest == source.read("t")?, "{newest:?}");
    }
    source.produce("c", 10..40)?;
    source.upload(40)?;
    source.backed_up()?;
    let newest = source.restored("")?;
    ensure!(newest == source.read("t")?, "{newest:?}");
    source.run("backup verify --topics t").map(drop)
}

#[test]
fn verify_reports_what_only_a_tiered_log_needs() -> Result<()> {
    // The log's first object is of an older generation than every backup, or it has no backup.
    for has_backups in [true, false] {
        let source = Source::start(TIERED)?;
        source.produce("a", 0..10)?;
        source.upload(10)?;
        let object = source.objects().remove(0);
        source.produce("b", 10..30)?;
        if has_backups {
            source.back_up()?;
        }
        let source = source.truncate(20)?;
        source.produce("c", 20..40)?;
        source.upload(40)?;
        client::create_topic(source.broker.bootstrap(), "other", 1, &[])?;
        let topic = if has_backups { "t" } else { "other" };
        source.run(&format!("backup create --topics {topic}"))?;
        source.run("backup prune --keep 0s")?;
        let roots = || files(source.archive.path(), "root");
        until_true("the old roots go", || Ok(roots().len() == 1))?;
        source.run("backup verify")?;

        // A running leader would repair the damage.
        let Source {
            broker, archive, ..
        } = source;
        let bootstrap = broker.bootstrap().to_owned();
        broker.stop()?;
        let verify = |code: i32| -> Result<String> {
            let output = ottla(
                &bootstrap,
                &format!("backup verify {}", archive.path().display()),
            )?;
            ensure!(output.status.code() == Some(code), "{}", output.all());
            Ok(output.all())
        };
        for path in [files(archive.path(), "root").remove(0), object.clone()] {
            let name = path.file_name().context("a name")?.to_string_lossy();
            let sound = std::fs::read(&path)?;
            let mut damaged = sound.clone();
            damaged[sound.len() - 5] ^= 1;
            std::fs::write(&path, damaged)?;
            ensure!(verify(8)?.contains(&*name));
            std::fs::write(&path, sound)?;
            verify(0)?;
        }
        std::fs::remove_file(object)?;
        let text = verify(8)?;
        ensure!(
            text.contains("is missing, and the tiered log needs it"),
            "{text}"
        );
    }
    Ok(())
}

#[test]
fn a_truncation_during_the_copy_leaves_the_topic_out_and_a_restart_does_not() -> Result<()> {
    for truncates in [true, false] {
        let (source, gate) = Source::start(&[])?.behind_gate("held back")?;
        client::create_topic(source.broker.bootstrap(), "a", 1, &[])?;
        client::produce(
            source.broker.bootstrap(),
            "a",
            0,
            &[value_record(b"a")],
            &[],
        )?;
        source.produce("a", 0..10)?;
        source.produce("held back", 10..40)?;
        // The rate limits a fetch to seven records, so the gate stops the copy far below offset 38.
        let create = Command::new(ottla_binary()?)
            .args("backup create --topics a|t --rate 16KiB --timeout 60s -b".split(' '))
            .arg(gate.address.to_string())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()?;
        gate.wait_until_reached()?;
        until_true("only the small topic is stored", || {
            Ok(source.objects().len() == 1)
        })?;
        let source = if truncates {
            source.truncate(38)
        } else {
            source.restart()
        };
        let source = source.and_then(|it| it.produce("b", 0..5).map(|()| it));
        gate.open();
        let (source, output) = (source?, create.wait_with_output()?);
        let text = String::from_utf8_lossy(&output.stderr);
        if truncates {
            ensure!(output.status.code() == Some(7), "{text}");
            ensure!(text.contains("t-0 has diverged"), "{text}");
            source.restores(&source.back_up()?)?;
        } else {
            ensure!(output.status.success(), "{text}");
            ensure!(source.restored("")? == source.read("t")?[..40]);
        }
    }
    Ok(())
}

#[test]
fn a_log_start_that_moves_back_into_a_hole_begins_a_generation() -> Result<()> {
    for (has_manifest, is_continuous, end) in [
        (true, false, 14),
        (true, false, 7),
        (true, true, 7),
        (false, false, 14),
    ] {
        let source = Source::start(&[])?;
        source.produce("a", 0..5)?;
        let first = source.back_up()?;
        let (source, replica) = source.snapshot()?;
        source.produce("b", 5..10)?;
        source.run("topic trim t --before 10 --yes")?;
        let manifests = || files(&source.archive.path().join("manifests"), "json");
        let kept = manifests();
        source.back_up()?;
        let mut newer = manifests()
            .into_iter()
            .filter(|it| !has_manifest && !kept.contains(it));
        newer.try_for_each(std::fs::remove_file)?;
        // The second start gives the log a leader epoch that it has not had yet.
        let source = source.return_to(&replica)?.restart()?;
        source.produce("c", 5..end)?;
        if is_continuous {
            source.archive_continuously()?;
            source.backed_up()?;
        } else {
            source.back_up()?;
        }
        let newest = source.restored("")?;
        ensure!(newest == source.read("t")?, "{newest:?}");
        source.restores(&first)?;
    }
    Ok(())
}

#[test]
fn each_history_has_its_backups_after_the_old_log_returns() -> Result<()> {
    for (end, is_continuous) in [(20, false), (15, true)] {
        let source = Source::start(&[])?;
        client::create_topic(source.broker.bootstrap(), "other", 1, &[])?;
        source.produce("a", 0..20)?;
        let first = source.back_up()?;
        let (source, replica) = source.snapshot()?;
        let source = source.truncate(10)?;
        source.produce("b", 10..end)?;
        let diverged = source.seen()?;
        if is_continuous {
            source.archive_continuously()?;
            source.backed_up()?;
        }
        let between = source.back_up()?;
        // The second start gives the log a leader epoch that it has not had yet.
        let source = source.return_to(&replica)?.restart()?;
        source.produce("a", 20..25)?;
        let second = source.back_up()?;
        let restore = format!("backup restore --rename t=r --at {}", diverged.time);
        ensure!(source.fails(8, &restore)?.contains(REFUSAL));
        source.restores(&between)?;
        let source = source.restart()?;
        let quiet = source.seen()?;
        source.back_up()?;
        for seen in [&first, &second, &quiet] {
            source.restores(seen)?;
        }
    }
    Ok(())
}
