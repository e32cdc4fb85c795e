//! Tables that a real broker keeps, while its topics and its store change.

mod events;
mod schemas;
mod upkeep;

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use ottla_compat_tests::cluster::Cluster;
use ottla_compat_tests::rust_client::{self as client, TIMEOUT};
use ottla_compat_tests::tier::{files, releases, with_tier};
use ottla_compat_tests::upgrade::{ottla, ottla_ok};
use ottla_testkit::broker::{Broker, Settings, ottla_binary};
use ottla_testkit::process::run;
use ottla_testkit::wait::eventually;
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer as _, ThreadedProducer};
use tempfile::TempDir;

use crate::reader;

/// A broker with the topic `t`, which has two partitions and a table.
struct Node {
    broker: Broker,
    folder: TempDir,
}

impl Node {
    fn start(configs: &[(&str, &str)]) -> Result<Node> {
        Node::start_with(configs, |settings| settings)
    }

    fn start_with(configs: &[(&str, &str)], more: impl Fn(Settings) -> Settings) -> Result<Node> {
        let folder = tempfile::tempdir()?;
        let settings = with_tier(
            Settings::new(folder.path())?,
            folder.path().join("a").display(),
        )
        .with("ottla.archive.topics.exclude", ".*")
        .with("ottla.table.url", folder.path().join("tables").display());
        let broker = Broker::start(more(settings))?;
        let configs = [configs, &[("ottla.table.commit.interval.ms", "100")]].concat();
        client::create_topic(broker.bootstrap(), "t", 2, &configs)?;
        Ok(Node { broker, folder })
    }

    fn tables(&self) -> PathBuf {
        self.folder.path().join("tables")
    }

    fn run(&self, arguments: &str) -> Result<String> {
        ottla_ok(self.broker.bootstrap(), arguments)
    }

    fn change(&self, partition: i32, changes: &str) -> Result<()> {
        client::change(self.broker.bootstrap(), "t", partition, changes)
    }

    fn configure(&self, key: &str, value: &str) -> Result<()> {
        client::alter_topic(self.broker.bootstrap(), "t", &[(key, value)])
    }

    fn restart(self) -> Result<Node> {
        let broker = Broker::start(self.broker.stop()?)?;
        Ok(Node { broker, ..self })
    }

    /// Backs the topic up, deletes it, and restores it.
    fn restore(&self) -> Result<()> {
        let vault = self.folder.path().join("vault");
        self.run(&format!("backup create {}", vault.display()))?;
        self.run("topic delete t --yes")?;
        self.run(&format!("backup restore {} --topics t", vault.display()))
            .map(drop)
    }

    /// Waits until the table's rows have these values, with `-` for a tombstone.
    fn wait_for_rows(&self, values: &str) -> Result<()> {
        eventually(|| {
            let rows = reader::current_rows(&self.tables())?;
            let found = Vec::from_iter(rows.iter().map(|row| row.2.as_deref().unwrap_or("-")));
            ensure!(found.join(" ") == values, "{found:?} instead of {values}");
            Ok(())
        })
        .with_context(|| self.broker.settings().log_tail())
    }

    /// Waits for these rows, and verifies the table.
    fn has(&self, values: &str) -> Result<String> {
        self.wait_for_rows(values)?;
        let output = ottla(self.broker.bootstrap(), "table verify t")?;
        ensure!(output.status.success(), "{}", output.all());
        Ok(output.all())
    }

    /// Checks that `verify` fails, and names these offsets of partition 0.
    fn verify_names(&self, offsets: &str) -> Result<()> {
        let output = ottla(self.broker.bootstrap(), "table verify t")?;
        let text = output.all();
        let has_verdict = output.stdout.contains("missed records") && !text.contains("equal");
        let is_named = text.contains(&format!("partition 0 from offset {offsets}"));
        ensure!(
            output.status.code() == Some(8) && has_verdict && is_named,
            "{text}"
        );
        Ok(())
    }

    /// Waits for these rows, and checks that the commands and health report the missed offsets.
    fn has_missed(&self, values: &str, offsets: &str) -> Result<()> {
        self.wait_for_rows(values)?;
        self.verify_names(offsets)?;
        let described = ottla(self.broker.bootstrap(), "table describe t")?.all();
        ensure!(described.contains(offsets), "{described}");
        eventually(|| {
            let health = ottla(self.broker.bootstrap(), "cluster health")?;
            let is_reported = health.all().contains("tables_missed_records");
            ensure!(is_reported && !health.status.success(), "{}", health.all());
            Ok(())
        })
    }

    fn has_no_problem(&self) -> Result<()> {
        eventually(|| {
            let health = ottla(self.broker.bootstrap(), "cluster health")?.all();
            let health = health.replace("tables_lose_keys", "");
            ensure!(!health.contains("tables_"), "{health}");
            Ok(())
        })
    }

    fn is_failing(&self, cause: Option<&str>) -> Result<()> {
        eventually(|| {
            let health = ottla(self.broker.bootstrap(), "cluster health")?.all();
            let is_expected = health.contains("tables_failing") == cause.is_some();
            ensure!(
                is_expected && health.contains(cause.unwrap_or("")),
                "{health}"
            );
            Ok(())
        })
    }

    /// Leaves an empty directory for the tables while `work` runs, as a lost mount does.
    fn without_store(&self, work: impl FnOnce() -> Result<()>) -> Result<()> {
        let (tables, away) = (self.tables(), self.folder.path().join("away"));
        std::fs::rename(&tables, &away)?;
        std::fs::create_dir(&tables)?;
        self.is_failing(Some("a mount is gone"))?;
        work()?;
        std::fs::remove_dir_all(&tables)?;
        std::fs::rename(&away, &tables)?;
        self.is_failing(None)
    }

    fn log_start(&self, topic: &str) -> Result<i64> {
        Ok(client::watermarks(self.broker.bootstrap(), topic, 0)?.0)
    }

    /// Waits until retention has emptied a new topic with these keys, and so has also checked `t`.
    fn wait_for_retention(&self, configs: &[(&str, &str)]) -> Result<()> {
        client::create_topic(self.broker.bootstrap(), "clock", 1, configs)?;
        for end in 1..=3 {
            client::change(self.broker.bootstrap(), "clock", 0, "a=1")?;
            eventually(|| {
                ensure!(self.log_start("clock")? == end);
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Damages the last byte of the first segment of partition 0, and truncates the log there.
    fn lose_last_batch(self) -> Result<Node> {
        let settings = self.broker.stop()?;
        flip_byte(&files(&settings.data().join("t-0"), "log")[0], |len| {
            len - 1
        })?;
        let mut repair = Command::new(ottla_binary()?);
        repair.args(["storage", "repair", "--truncate"]);
        let repaired = run(repair.arg(settings.data()), b"")?;
        let broker = Broker::start(settings).with_context(|| repaired.all())?;
        Ok(Node { broker, ..self })
    }
}

/// The tables after a conflict.
impl Node {
    fn reports(&self, id: &str) -> Result<()> {
        eventually(|| {
            let health = ottla(self.broker.bootstrap(), "cluster health")?.all();
            ensure!(health.contains(id), "{health}");
            Ok(())
        })
    }

    /// Runs `work`, and then puts the data directory back to what it was before.
    fn undo(self, work: impl FnOnce(&Node) -> Result<()>) -> Result<Node> {
        let (settings, old) = (self.broker.stop()?, self.folder.path().join("old"));
        let mut copy = Command::new("cp");
        copy.arg("-aT").arg(settings.data()).arg(&old);
        ensure!(run(&mut copy, b"")?.status.success());
        let broker = Broker::start(settings)?;
        let node = Node { broker, ..self };
        work(&node)?;
        let settings = node.broker.stop()?;
        std::fs::remove_dir_all(settings.data())?;
        std::fs::rename(old, settings.data())?;
        let broker = Broker::start(settings)?;
        let node = Node { broker, ..node };
        eventually(|| {
            let verified = ottla(node.broker.bootstrap(), "table verify t")?;
            let is_named = verified.all().contains("another writer has used the store");
            ensure!(
                verified.status.code() == Some(8) && is_named,
                "{}",
                verified.all()
            );
            Ok(())
        })?;
        node.reports("store_conflict")?;
        Ok(node)
    }

    fn take_over(&self) -> Result<String> {
        let output = ottla(self.broker.bootstrap(), "backup take-over")?;
        ensure!(output.status.success(), "{}", output.all());
        Ok(output.all())
    }
}

fn flip_byte(path: &Path, at: impl FnOnce(usize) -> usize) -> Result<()> {
    let mut bytes = std::fs::read(path)?;
    let at = at(bytes.len());
    bytes[at] ^= 1;
    Ok(std::fs::write(path, bytes)?)
}

const STATE: (&str, &str) = ("ottla.table", "state");
const LOG: (&str, &str) = ("ottla.table", "log");
const EXPIRING: (&str, &str) = ("retention.ms", "100");

#[test]
fn retention_waits_for_a_log_table_whose_store_is_down_and_producers_do_not() -> Result<()> {
    let tiered = [
        ("remote.storage.enable", "true"),
        ("local.retention.ms", "50"),
    ];
    for storage in [&[][..], &tiered] {
        let node = Node::start(&[&[LOG], storage].concat())?;
        node.change(0, "a=1")?;
        node.has("1")?;
        node.without_store(|| {
            node.change(0, "a=2 b")?;
            if !storage.is_empty() {
                releases(node.broker.settings(), "t-0", 3)?;
            }
            node.configure(EXPIRING.0, EXPIRING.1)?;
            node.wait_for_retention(&[&[EXPIRING], storage].concat())?;
            ensure!(node.log_start("t")? <= 1);
            let metrics = node.broker.http_get("/metrics")?.1;
            ensure!(metrics.contains("\nottla_table_lag_records 2"), "{metrics}");
            Ok(())
        })?;
        eventually(|| {
            ensure!(node.log_start("t")? == 3);
            Ok(())
        })?;
        let verified = node.has("1 2 -")?;
        ensure!(
            verified.contains("3 rows could not be compared"),
            "{verified}"
        );
    }
    Ok(())
}

#[test]
fn a_take_over_replaces_the_rows_of_another_writer_and_keeps_them_until_a_release() -> Result<()> {
    for (kind, old) in [(LOG, "1 2"), (STATE, "2")] {
        let node = Node::start(&[kind, ("ottla.table.snapshot.retention.ms", "1000")])?;
        node.change(0, "a=1 b=2")?;
        node.has("1 2")?;
        node.run("topic trim t:0 --before 1 --yes")?;
        // The restart writes an owner record that is later than the trim.
        let node = node.restart()?;
        node.change(0, "c=3")?;
        node.has(&format!("{old} 3"))?;
        let node = node.undo(|other| {
            other.change(0, "d=other e=other")?;
            other.wait_for_rows(&format!("{old} 3 other other"))
        })?;
        let theirs = reader::snapshots(&node.tables())?.pop().unwrap();
        let rows = reader::rows(&theirs)?;
        node.change(0, "d=4 f=5 g=6")?;
        ensure!(node.take_over()?.contains("before_branch_1"));
        node.has(&format!("{old} 3 4 5 6"))?;
        node.has_no_problem()?;

        let rewritten = reader::snapshots(&node.tables())?.pop().unwrap();
        node.change(1, "h=7")?;
        let is_swept = |snapshot: &serde_json::Value| {
            eventually(|| {
                ensure!(!Path::new(reader::text(&snapshot["manifest-list"])).exists());
                Ok(())
            })
        };
        is_swept(&rewritten)?;
        ensure!(reader::snapshots(&node.tables())?[0] == theirs);
        ensure!(reader::rows(&theirs)? == rows);
        ensure!(node.run("table snapshots t")?.contains("before_branch_1"));
        ensure!(node.run("table release t main").is_err());
        node.run("table release t before_branch_1")?;
        is_swept(&theirs)?;
        node.has(&format!("{old} 3 4 5 6 7"))?;
    }
    Ok(())
}

#[test]
fn the_offsets_of_another_writer_release_no_record_and_hide_no_loss() -> Result<()> {
    let node = Node::start(&[LOG])?;
    node.change(0, "a=1")?;
    node.has("1")?;
    let node = node.undo(|other| {
        other.change(0, "b=other c=other d=other")?;
        other.wait_for_rows("1 other other other")
    })?;
    node.change(0, "b=2 c=3 d=4 e=5")?;
    node.run("topic trim t:0 --before 2 --yes")?;
    node.configure(EXPIRING.0, EXPIRING.1)?;
    node.take_over()?;
    node.has_missed("1 other 3 4 5", "1 to 1")
}

#[test]
fn a_rebuilt_cluster_takes_the_store_over_before_it_has_a_table() -> Result<()> {
    let same_id = |it: Settings| it.with_env("CLUSTER_ID", "cHJvZHVjdGlvbi1vdHRsYQ");
    let node = Node::start_with(&[LOG], same_id)?;
    node.change(0, "a=1")?;
    node.has("1")?;
    let settings = node.broker.stop()?;
    std::fs::remove_dir_all(settings.data())?;
    let broker = Broker::start(settings)?;
    let node = Node { broker, ..node };
    let said = node.take_over()?;
    ensure!(
        said.contains("now owns the tables, and writes branch 1"),
        "{said}"
    );
    client::create_topic(node.broker.bootstrap(), "t", 1, &[LOG])?;
    eventually(|| node.run("table describe t")).map(drop)
}

#[test]
fn compaction_waits_for_a_log_table() -> Result<()> {
    let node = Node::start(&[LOG, ("cleanup.policy", "compact"), ("segment.ms", "100")])?;
    node.change(0, "a=1")?;
    node.has("1")?;
    let compacted_len = || {
        let _may_have_nothing_to_do = ottla(node.broker.bootstrap(), "topic compact t")?;
        client::read_to_end(node.broker.bootstrap(), "t", 0, &[]).map(|all| all.len())
    };
    node.without_store(|| {
        node.change(0, "a=2 a=3 a=4")?;
        ensure!(compacted_len()? == 4);
        Ok(())
    })?;
    eventually(|| {
        ensure!(compacted_len()? == 1);
        Ok(())
    })?;
    node.has("1 2 3 4").map(drop)
}

#[test]
fn records_that_were_removed_before_their_commit_leave_a_state_exact_and_are_named() -> Result<()> {
    for (kind, after) in [(STATE, "5 4"), (LOG, "1 2 5 4")] {
        let node = Node::start(&[kind])?;
        node.change(0, "a=1 b=2")?;
        node.has("1 2")?;
        node.without_store(|| {
            node.change(0, "a c=3 d=5")?;
            node.run("topic trim t:0 --before 4 --yes")?;
            node.change(1, "e=4")
        })?;
        if kind == LOG {
            node.has_missed(after, "2 to 3")?;
            node.restart()?.has_missed(after, "2 to 3")?;
        } else {
            ensure!(!node.has(after)?.contains("from offset"));
            node.has_no_problem()?;
        }
    }
    Ok(())
}

#[test]
fn a_loss_is_reported_before_the_next_commit_is_due_and_ends_with_its_table() -> Result<()> {
    let node = Node::start(&[])?;
    node.change(0, "a=1")?;
    node.configure("ottla.table.commit.interval.ms", "3600000")?;
    node.configure(LOG.0, LOG.1)?;
    node.has("1")?;
    node.change(0, "b=2 c=3")?;
    node.run("topic trim t:0 --before 2 --yes")?;
    node.has_missed("1 3", "1 to 1")?;

    let old = node.folder.path().join("old");
    std::fs::rename(reader::folder(&node.tables())?, old)?;
    node.configure("ottla.table.commit.interval.ms", "100")?;
    node.has("3")?;
    node.has_no_problem()
}

#[test]
fn verify_reports_a_loss_that_no_commit_has_stored() -> Result<()> {
    let node = Node::start(&[LOG])?;
    node.change(0, "a=1")?;
    node.has("1")?;
    node.configure("ottla.table", "none")?;
    let node = node.restart()?;
    node.change(0, "b=2 c=3")?;
    node.has("1")?;
    node.run("topic trim t:0 --before 2 --yes")?;
    node.verify_names("1 to 1")
}

#[test]
fn a_first_commit_has_missed_only_what_was_removed_after_the_table_was_set() -> Result<()> {
    for is_set_first in [true, false] {
        let node = Node::start(&[])?;
        // A file in place of the directory keeps the broker from committing.
        std::fs::write(node.tables(), "")?;
        node.change(0, "a=1 b=2 c=3")?;
        if is_set_first {
            node.configure(LOG.0, LOG.1)?;
        }
        node.run("topic trim t:0 --before 2 --yes")?;
        let node = node.restart()?;
        std::fs::remove_file(node.tables())?;
        if is_set_first {
            node.has_missed("3", "0 to 1")?;
        } else {
            node.configure(LOG.0, LOG.1)?;
            node.has("3")?;
            node.has_no_problem()?;
        }
    }
    Ok(())
}

#[test]
fn a_catalog_that_hangs_delays_no_commit_and_no_retention_and_keeps_its_files() -> Result<()> {
    let silent = std::net::TcpListener::bind("127.0.0.1:0")?;
    let url = format!("http://{}", silent.local_addr()?);
    let configs = [LOG, EXPIRING, ("ottla.table.snapshot.retention.ms", "1000")];
    let node = Node::start_with(&configs, |it| it.with("ottla.table.catalog.url", &url))?;
    let first = eventually(|| Ok(reader::snapshots(&node.tables())?.remove(0)))?;
    // A committer that waited 20 s for the catalog after each commit would never get this far.
    eventually(|| {
        node.change(0, "a=1")?;
        let oldest = &reader::snapshots(&node.tables())?[0];
        ensure!(oldest["sequence-number"].as_i64() > Some(20));
        Ok(())
    })?;
    eventually(|| {
        let (start, end) = client::watermarks(node.broker.bootstrap(), "t", 0)?;
        ensure!(start == end);
        Ok(())
    })?;
    drop(silent);
    node.is_failing(Some("updating the catalog"))?;
    reader::rows(&first).map(drop)
}

#[test]
fn another_broker_commits_the_table_of_a_leader_without_the_store() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let tables = folder.path().join("tables");
    let mut cluster = Cluster::planned(folder.path(), 3)?;
    let with_url = cluster.settings(3).clone();
    *cluster.settings_mut(3) = with_url.with("ottla.table.url", tables.display());
    (1..=3).try_for_each(|number| cluster.begin(number))?;
    cluster.wait_until_ready()?;
    let bootstrap = &cluster.bootstrap;
    let run = |arguments: &str| eventually(|| ottla_ok(bootstrap, arguments));
    run("topic create t -p 1 -r 2 -c ottla.table.commit.interval.ms=100")?;
    run("topic move t -p 0 --to 1,2 --wait")?;
    run("topic config t --set ottla.table=log")?;
    client::change(bootstrap, "t", 0, "a=1 b=2")?;
    eventually(|| {
        ensure!(reader::current_rows(&tables)?.len() == 2);
        Ok(())
    })?;
    ensure!(run("table verify t")?.contains("equal"));
    Ok(())
}

#[test]
fn the_rows_of_truncated_records_are_replaced() -> Result<()> {
    for (kind, before, after) in [(STATE, "3 4 9", "2 5 6 9"), (LOG, "1 2 3 4 9", "1 2 5 6 9")] {
        let node = Node::start(&[kind])?;
        node.change(1, "z=9")?;
        node.change(0, "a=1 b=2")?;
        let records = [("a", "3"), ("b", "4")].map(|(key, value)| client::Record {
            key: Some(key.into()),
            ..client::value_record(value.as_bytes())
        });
        let one_batch = [("linger.ms", "1000"), ("batch.num.messages", "2")];
        client::produce(node.broker.bootstrap(), "t", 0, &records, &one_batch)?;
        node.has(before)?;
        let old = reader::metadata(&node.tables())?["current-snapshot-id"].take();
        node.configure("ottla.table", "none")?;
        let node = node.lose_last_batch()?;
        // The log grows back to the same end before the table sees it.
        node.change(0, "c=5 a=6")?;
        let verify_old = || {
            let output = ottla(
                node.broker.bootstrap(),
                &format!("table verify t --snapshot {old}"),
            )?;
            ensure!(
                output.all().contains("truncated after it"),
                "{}",
                output.all()
            );
            Ok(())
        };
        verify_old()?;
        node.configure(kind.0, kind.1)?;
        node.has(after)?;
        verify_old()?;
    }
    Ok(())
}

#[test]
fn a_transaction_enters_a_table_with_its_commit_and_not_above_later_records() -> Result<()> {
    for (kind, after) in [(STATE, "2 5 3"), (LOG, "1 2 5 3")] {
        let node = Node::start(&[kind])?;
        let begin = |id: &str, records: &[(i32, &str, &str)]| -> Result<_> {
            let producer: ThreadedProducer<DefaultProducerContext> =
                client::config(node.broker.bootstrap(), &[("transactional.id", id)]).create()?;
            producer.init_transactions(TIMEOUT)?;
            producer.begin_transaction()?;
            for (partition, key, value) in records {
                let record = BaseRecord::to("t").partition(*partition).key(*key);
                producer.send(record.payload(*value)).map_err(|it| it.0)?;
            }
            producer.flush(TIMEOUT)?;
            Ok(producer)
        };
        let committed = begin("a", &[(0, "a", "1"), (0, "b", "2"), (1, "c", "3")])?;
        let aborted = begin("b", &[(0, "b", "4")])?;
        node.change(0, "a=5")?;
        node.has("5")?;
        aborted.abort_transaction(TIMEOUT)?;
        committed.commit_transaction(TIMEOUT)?;
        node.has(after)?;
    }
    Ok(())
}

#[test]
fn a_key_that_moves_to_another_partition_has_one_row_and_returns_after_a_trim() -> Result<()> {
    let node = Node::start(&[STATE])?;
    node.change(1, "a=1 b=2")?;
    node.has("1 2")?;
    node.run("topic alter t --partitions 3")?;
    eventually(|| node.change(2, "a=3"))?;
    node.has("2 3")?;
    node.run("topic trim t:2 --before 1 --yes")?;
    node.has("1 2").map(drop)
}

#[test]
fn another_kind_replaces_a_state_table_but_not_a_log_table() -> Result<()> {
    let node = Node::start(&[STATE])?;
    node.change(0, "a=1 a=2")?;
    node.has("2")?;
    node.configure(LOG.0, LOG.1)?;
    node.has("1 2")?;
    node.configure(STATE.0, STATE.1)?;
    node.is_failing(Some("it is not replaced"))?;
    node.has("1 2")?;
    std::fs::rename(
        reader::folder(&node.tables())?,
        node.folder.path().join("old"),
    )?;
    node.has("2")?;
    node.is_failing(None)
}

#[test]
fn verify_finds_a_changed_value_a_lost_delete_and_a_missing_file() -> Result<()> {
    let node = Node::start(&[])?;
    node.change(0, "a=first b=second c=third d=fourth")?;
    node.configure(STATE.0, STATE.1)?;
    node.has("first second third fourth")?;
    node.change(0, "a=fifth")?;
    node.has("second third fourth fifth")?;
    node.configure("ottla.table", "none")?;
    let fails = |cause: &str| {
        let output = ottla(node.broker.bootstrap(), "table verify t")?;
        let has_failed = !output.status.success() && output.all().contains(cause);
        ensure!(has_failed, "{}", output.all());
        Ok(())
    };
    let snapshots = reader::snapshots(&node.tables())?;
    let [_, data, deletes] = reader::files(snapshots.last().unwrap())?;

    let sound = std::fs::read(&data[0])?;
    let at = sound.windows(6).position(|it| it == b"second").unwrap();
    flip_byte(data[0].as_ref(), |_| at)?;
    fails("offset 1: the row differs from its record")?;
    std::fs::write(&data[0], &sound)?;

    let uri = format!("file://{}", data[0]);
    let other_row = ottla_rows::position_deletes(&[(&uri, &[2].into_iter().collect())]);
    std::fs::write(&deletes[0], other_row.ok().unwrap().bytes)?;
    fails("offset 0: the row does not belong to this cut")?;
    fails("offset 2: the record has no row")?;
    node.run(&format!(
        "table verify t --snapshot {}",
        snapshots[0]["snapshot-id"]
    ))?;

    std::fs::remove_file(&data[0])?;
    fails(&data[0])
}

#[test]
fn a_changed_file_whose_records_are_gone_fails_verify_and_is_not_merged() -> Result<()> {
    let node = Node::start(&[LOG])?;
    node.change(0, "a=first")?;
    node.has("first")?;
    node.change(0, "b=second")?;
    node.has("first second")?;
    node.run("topic trim t:0 --before 2 --yes")?;
    let file = files(&node.tables(), "parquet").remove(1);
    let sound = std::fs::read(&file)?;
    let at = sound.windows(6).position(|it| it == b"second").unwrap();
    flip_byte(&file, |_| at)?;
    let output = ottla(node.broker.bootstrap(), "table verify t")?;
    let has_failed = !output.status.success() && output.all().contains("checksum");
    ensure!(has_failed, "{}", output.all());
    eventually(|| {
        node.change(0, "c=third")?;
        let health = ottla(node.broker.bootstrap(), "cluster health")?.all();
        ensure!(health.contains("checksum"), "{health}");
        Ok(())
    })?;
    std::fs::write(&file, &sound)?;
    node.is_failing(None)?;
    node.run("table verify t").map(drop)
}

#[test]
fn a_log_table_that_loses_its_metadata_or_a_data_file_is_reported_and_not_replaced() -> Result<()> {
    let node = Node::start(&[LOG, ("ottla.table.snapshot.retention.ms", "1000")])?;
    node.change(0, "a=1 b=2")?;
    node.has("1 2")?;
    node.run("topic trim t:0 --before 2 --yes")?;
    let rows = reader::folder(&node.tables())?.join("rows");
    let away = node.folder.path().join("away");
    let data_file = files(&rows, "parquet").remove(0);
    for (lost, cause) in [
        (data_file, "does not exist"),
        (rows.join("metadata"), "versions are missing"),
    ] {
        // An expiry must not write into the folder while it is moved.
        eventually(|| {
            ensure!(reader::snapshots(&node.tables())?.len() == 1);
            Ok(())
        })?;
        std::fs::rename(&lost, &away)?;
        node.is_failing(Some(cause))?;
        std::fs::rename(&away, &lost)?;
        node.is_failing(None)?;
        node.has("1 2")?;
    }
    Ok(())
}

#[test]
fn a_store_that_hangs_is_reported_and_delays_no_producer_and_no_shutdown() -> Result<()> {
    let silent = std::net::TcpListener::bind("127.0.0.1:0")?;
    let url = format!("s3://b/t?endpoint=http://{}", silent.local_addr()?);
    let folder = tempfile::tempdir()?;
    let settings = Settings::new(folder.path())?
        .with("ottla.table.url", url)
        .with("ottla.table.access.key.id", "a")
        .with("ottla.table.secret.access.key", "b");
    let broker = Broker::start(settings)?;
    let configs = [LOG, ("ottla.table.commit.interval.ms", "100")];
    client::create_topic(broker.bootstrap(), "t", 1, &configs)?;
    let node = Node { broker, folder };
    node.is_failing(Some("the store has not answered for"))?;
    node.change(0, "a=1")?;
    node.broker.stop().map(drop)
}

#[test]
fn a_log_table_stops_and_keeps_its_rows_when_a_partition_loses_its_whole_log() -> Result<()> {
    for trimmed in [0, 2] {
        let node = Node::start(&[LOG])?;
        node.change(0, "a=1 b=2 c=3")?;
        node.has("1 2 3")?;
        node.run(&format!("topic trim t:0 --before {trimmed} --yes"))?;
        let settings = node.broker.stop()?;
        std::fs::remove_dir_all(settings.data().join("t-0"))?;
        let broker = Broker::start(settings)?;
        let node = Node { broker, ..node };
        node.is_failing(Some("has lost its log"))?;
        // This removes every sign of the loss from the log.
        node.change(0, "d=4 e=5 f=6 g=7 h=8")?;
        node.run("topic trim t:0 --before 4 --yes")?;
        let node = node.restart()?;
        node.is_failing(Some("has lost its log"))?;
        ensure!(reader::current_rows(&node.tables())?.len() == 3);
    }
    Ok(())
}

#[test]
fn a_replica_that_is_newer_than_a_compaction_does_not_stop_a_log_table() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let tables = folder.path().join("tables");
    let with_url = |it: Settings| Ok(it.with("ottla.table.url", tables.display()));
    let mut cluster = Cluster::planned_on(folder.path(), 3, with_url)?;
    (1..=3).try_for_each(|number| cluster.begin(number))?;
    cluster.wait_until_ready()?;
    let bootstrap = &cluster.bootstrap;
    let run = |arguments: &str| eventually(|| ottla_ok(bootstrap, arguments));
    run(
        "topic create t -p 1 -r 1 -c cleanup.policy=compact -c segment.ms=100 \
         -c ottla.table.commit.interval.ms=100",
    )?;
    let has_rows = |count: usize| {
        eventually(|| {
            ensure!(reader::current_rows(&tables)?.len() == count);
            Ok(())
        })
    };
    run("topic move t -p 0 --to 1 --wait")?;
    run("topic config t --set ottla.table=log")?;
    client::change(bootstrap, "t", 0, "a=1 a=2")?;
    has_rows(2)?;
    run("topic config t --set ottla.table=none")?;
    run("topic move t -p 0 --to 2 --wait")?;
    client::change(bootstrap, "t", 0, "a=3")?;
    eventually(|| {
        let compact = |number| -> Result<_> {
            let address = cluster.broker(number)?.http_address();
            Ok(ottla(bootstrap, &format!("topic compact t --http {address}"))?.all())
        };
        ensure!(compact(1)?.contains("no such topic on this broker"));
        compact(2)?;
        ensure!(client::read_to_end(bootstrap, "t", 0, &[])?.len() == 1);
        Ok(())
    })?;
    run("topic move t -p 0 --to 3 --wait")?;
    run("topic config t --set ottla.table=log")?;
    has_rows(3)
}

#[test]
fn a_truncation_that_compaction_hides_is_within_the_offsets_that_a_log_table_names() -> Result<()> {
    let node = Node::start(&[LOG])?;
    node.change(0, "a=1")?;
    node.change(0, "a=2")?;
    node.has("1 2")?;
    node.configure("ottla.table", "none")?;
    let node = node.lose_last_batch()?;
    node.change(0, "a=3 a=4 b=5")?;
    node.configure("cleanup.policy", "compact")?;
    eventually(|| {
        node.run("topic compact t")?;
        ensure!(client::read_to_end(node.broker.bootstrap(), "t", 0, &[])?.len() == 2);
        Ok(())
    })?;
    node.configure(LOG.0, LOG.1)?;
    node.has_missed("1 2 4 5", "0 to 3")
}

#[test]
fn a_truncation_that_a_trim_hides_is_within_the_offsets_that_a_log_table_names() -> Result<()> {
    // The log then starts before, at and after the table's end.
    for (start, restarts, rows, offsets) in [
        (1, false, "1 3 4 5", "0 to 0"),
        (2, false, "1 2 4 5", "0 to 1"),
        (2, true, "1 2 4 5", "0 to 1"),
        (3, false, "1 2 5", "0 to 2"),
    ] {
        let node = Node::start(&[LOG])?;
        node.change(0, "a=1")?;
        node.change(0, "a=2")?;
        node.has("1 2")?;
        node.configure("ottla.table", "none")?;
        let node = node.lose_last_batch()?;
        node.change(0, "a=3 a=4 b=5")?;
        node.run(&format!("topic trim t:0 --before {start} --yes"))?;
        let node = if restarts { node.restart()? } else { node };
        node.configure(LOG.0, LOG.1)?;
        node.has_missed(rows, offsets)?;
    }
    Ok(())
}

#[test]
fn a_log_table_misses_nothing_when_its_records_expire_around_a_restart() -> Result<()> {
    for restarts_last in [false, true] {
        let node = Node::start(&[LOG])?;
        node.change(0, "a=1 b=2")?;
        node.has("1 2")?;
        node.configure("ottla.table", "none")?;
        let mut node = node.restart()?;
        node.run("topic trim t:0 --before 2 --yes")?;
        if restarts_last {
            node = node.restart()?;
        }
        node.change(0, "c=3")?;
        node.configure(LOG.0, LOG.1)?;
        node.has("1 2 3")?;
    }
    Ok(())
}
