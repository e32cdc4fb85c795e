//! What keeps a real broker's table usable for a long time.

use super::*;

const DAY_MS: i64 = 86_400_000;

impl Node {
    fn has_in_no_file(&self, text: &str) -> Result<()> {
        eventually(|| {
            for path in [
                files(&self.tables(), "parquet"),
                files(&self.tables(), "avro"),
            ]
            .concat()
            {
                ensure!(
                    !String::from_utf8_lossy(&std::fs::read(&path)?).contains(text),
                    "{path:?}"
                );
            }
            Ok(())
        })
    }
}

#[test]
fn a_deleted_row_leaves_all_files_of_an_idle_table() -> Result<()> {
    let node = Node::start(&[("ottla.table.snapshot.retention.ms", "1000")])?;
    node.change(0, "a=1 b=2 c=secret")?;
    node.configure(STATE.0, STATE.1)?;
    node.has("1 2 secret")?;
    node.change(0, "c")?;
    node.has("1 2")?;
    node.configure("ottla.table.delete.lag.ms", "500")?;
    node.has_in_no_file("secret")?;
    node.has("1 2").map(drop)
}

#[test]
fn retention_removes_the_old_rows_of_a_log_table_with_and_without_partitions() -> Result<()> {
    for (by, file_count) in [("none", 1), ("day", 2)] {
        let node = Node::start(&[
            ("retention.ms", "-1"),
            ("ottla.table.snapshot.retention.ms", "1000"),
        ])?;
        let now_ms = ottla_platform::wall_ms();
        let records = [("1", 0), ("outdated", 30), ("3", 0)].map(|(value, days)| client::Record {
            timestamp_ms: Some(now_ms - days * DAY_MS),
            ..client::value_record(value.as_bytes())
        });
        client::produce(node.broker.bootstrap(), "t", 0, &records, &[])?;
        node.configure(LOG.0, LOG.1)?;
        node.has("1 outdated 3")?;
        node.configure("ottla.table.partition.by", by)?;
        node.run("table rebuild t --wait")?;
        let newest = reader::snapshots(&node.tables())?.pop().unwrap();
        ensure!(reader::files(&newest)?[1].len() == file_count);
        node.run("topic config t --set ottla.table.retention.ms=2d")?;
        node.has("1 3")?;
        node.has_in_no_file("outdated")?;
        node.run("topic config t --reset ottla.table.retention.ms")?;
        node.run("table rebuild t --wait")?;
        node.has("1 outdated 3")?;
    }
    Ok(())
}

#[test]
fn a_replaced_snapshot_has_no_offsets_in_the_metadata_and_can_still_be_verified() -> Result<()> {
    let node = Node::start(&[])?;
    node.run("topic alter t --partitions 40")?;
    node.change(0, "a=1")?;
    node.configure(LOG.0, LOG.1)?;
    node.has("1")?;
    node.change(0, "a=2")?;
    node.has("1 2")?;
    let first = reader::snapshots(&node.tables())?.remove(0);
    ensure!(!first.to_string().contains("39:0"), "{first}");
    let verified = node.run(&format!(
        "table verify t --snapshot {} -o json",
        first["snapshot-id"]
    ))?;
    ensure!(
        verified.contains("0:1,1:0") && node.run("table snapshots t -o json")?.contains("0:1,1:0")
    );
    Ok(())
}

#[test]
fn a_restored_topic_continues_its_table_from_the_restore_time() -> Result<()> {
    let node = Node::start(&[LOG])?;
    node.change(0, "a=1 b=2 c=3")?;
    node.has("1 2 3")?;
    node.run("topic trim t:0 --before 2 --yes")?;
    let vault = node.folder.path().join("vault");
    node.run(&format!("backup create {}", vault.display()))?;
    node.change(0, "d=later")?;
    node.has("1 2 3 later")?;
    let old = reader::folder(&node.tables())?;
    node.run("topic delete t --yes")?;
    node.run(&format!("backup restore {} --topics t", vault.display()))?;
    eventually(|| node.run("table describe t"))?;
    std::fs::remove_dir_all(old)?;
    node.change(0, "e=4")?;
    node.has("1 2 3 4").map(drop)
}

#[test]
fn a_topic_that_is_restored_twice_without_a_commit_continues_its_table() -> Result<()> {
    let node = Node::start(&[LOG])?;
    node.change(0, "a=1 b=2")?;
    node.has("1 2")?;
    node.run("topic trim t:0 --before 1 --yes")?;
    node.run("topic config t --reset ottla.table")?;
    let old = reader::folder(&node.tables())?;
    node.restore()?;
    node.restore()?;
    node.configure(LOG.0, LOG.1)?;
    eventually(|| node.run("table describe t"))?;
    std::fs::remove_dir_all(old)?;
    node.has("1 2").map(drop)
}

#[test]
fn the_catalog_keeps_a_table_that_is_turned_off_and_sends_only_what_is_asked_for() -> Result<()> {
    ottla_testkit::require!(CURL);
    let node = Node::start(&[LOG])?;
    node.change(0, "a=1")?;
    node.has("1")?;
    node.change(0, "a=2")?;
    node.has("1 2")?;
    node.run("topic config t --reset ottla.table")?;
    let tables = "/iceberg/v1/namespaces/ottla/tables";
    ensure!(node.broker.http_get(tables)?.1.contains("t~errors"));
    let tag = node.folder.path().join("tag");
    let load = |query: &str, option: &str| {
        let url = format!("http://{}{tables}/t{query}", node.broker.http_address());
        let mut curl = Command::new("curl");
        curl.args(["-s", "--noproxy", "*", "-w", "%{http_code}", &url, option])
            .arg(&tag);
        run(&mut curl, b"").map(|it| it.stdout)
    };
    ensure!(
        load("?snapshots=refs", "--etag-save")?
            .matches("manifest-list")
            .count()
            == 1
    );
    ensure!(load("?snapshots=refs", "--etag-compare")? == "304");
    ensure!(load("", "--etag-compare")?.matches("manifest-list").count() > 1);
    Ok(())
}

#[test]
fn a_state_table_whose_retention_deletes_keys_gets_a_warning() -> Result<()> {
    let node = Node::start(&[])?;
    let warns = |setting: &str| {
        let output = ottla(
            node.broker.bootstrap(),
            &format!("topic config t --set {setting}"),
        );
        output.map(|it| it.all().contains("warning"))
    };
    ensure!(warns("ottla.table=state")?);
    node.reports("tables_lose_keys")?;
    ensure!(!warns("cleanup.policy=compact")?);
    Ok(())
}
