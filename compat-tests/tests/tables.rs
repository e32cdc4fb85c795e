//! Real readers of Iceberg tables agree with a plain replay: by path, through the brokers' catalog,
//! and through another catalog.

mod catalog;
mod orders;
mod other;
mod readers;

use anyhow::{Context as _, Result, ensure};
use ottla_compat_tests::cluster::Cluster;
use ottla_compat_tests::rust_client as client;
use ottla_compat_tests::s3::{ACCESS_KEY, BUCKET, S3, SECRET};
use ottla_testkit::broker::Broker;
use ottla_testkit::tier::quick_or_long;
use ottla_testkit::wait::eventually;
use ottla_testkit::{http, require};
use serde_json::{Value, json};

use orders::{LOG, Orders, STATE, TOPICS};
use other::Other;
use readers::Wanted;

const TABLES: &str = "/iceberg/v1/namespaces/ottla/tables";
/// The endings of the names of a topic's two tables.
const PARTS: [&str; 2] = ["", "~errors"];
const RETENTION: &str = "ottla.table.snapshot.retention.ms";

type Reads = Vec<(Value, Wanted)>;

/// A catalog's answer for a table.
struct Loaded(Value);

impl Loaded {
    fn from_broker(http_address: &str, table: &str) -> Result<Loaded> {
        let (status, body) = http::get(http_address, &format!("{TABLES}/{table}"))?;
        ensure!(status == 200, "{body}");
        Ok(Loaded(serde_json::from_str(&body)?))
    }

    fn snapshots(&self) -> &[Value] {
        self.0["metadata"]["snapshots"].as_array().unwrap()
    }

    fn ids(&self) -> Vec<&Value> {
        Vec::from_iter(self.snapshots().iter().map(|one| &one["snapshot-id"]))
    }

    fn current(&self) -> &Value {
        let id = &self.0["metadata"]["current-snapshot-id"];
        let mut all = self.snapshots().iter();
        all.find(|one| one["snapshot-id"] == *id).unwrap()
    }

    fn by_path(&self) -> Value {
        json!({"metadata": self.0["metadata-location"]})
    }
}

fn cut_of(snapshot: &Value) -> Vec<i64> {
    let pairs = snapshot["summary"]["ottla.cut"]
        .as_str()
        .unwrap()
        .split(',');
    Vec::from_iter(pairs.map(|pair| pair.split_once(':').unwrap().1.parse().unwrap()))
}

/// Waits until the tables have all records of their topics.
fn wait_for_commits(orders: &mut Orders, http_address: &str) -> Result<()> {
    TOPICS.into_iter().try_for_each(|topic| {
        eventually(|| {
            let ends = orders.settle(topic)?;
            let cut = cut_of(Loaded::from_broker(http_address, topic)?.current());
            ensure!(
                cut == ends,
                "{topic} ends at {ends:?}, its table at {cut:?}"
            );
            Ok(())
        })
    })
}

fn commit_rounds(orders: &mut Orders, http_address: &str, count: usize) -> Result<()> {
    (0..count).try_for_each(|_| {
        orders.round()?;
        wait_for_commits(orders, http_address)
    })
}

/// Commits until files were merged and snapshots have expired, and then with a second schema and
/// with partitions.
fn fill(broker: &Broker) -> Result<Orders> {
    let (bootstrap, address) = (broker.bootstrap(), broker.http_address());
    let mut orders = Orders::new(bootstrap, &address)?;
    commit_rounds(&mut orders, &address, 12)?;
    for topic in TOPICS {
        client::alter_topic(bootstrap, topic, &[(RETENTION, "1000")])?;
    }
    for topic in TOPICS {
        eventually(|| {
            let loaded = Loaded::from_broker(&address, topic)?;
            let files = loaded.current()["summary"]["total-data-files"].as_str();
            let files: usize = files.context("no number of files")?.parse()?;
            ensure!(loaded.snapshots().len() == 1 && files < 12, "{}", loaded.0);
            Ok(())
        })?;
        client::alter_topic(bootstrap, topic, &[(RETENTION, "3600000")])?;
    }
    commit_rounds(&mut orders, &address, 1)?;
    orders.version = 1;
    client::alter_topic(bootstrap, LOG, &[("ottla.table.partition.by", "hour")])?;
    commit_rounds(&mut orders, &address, 2)?;
    Ok(orders)
}

/// Returns the reads of all four tables, at their current and at their oldest snapshots. `load`
/// gets a topic and one of [`PARTS`], and returns that table with the request that reads it.
fn reads_of(
    orders: &Orders,
    load: impl Fn(&str, &str) -> Result<(Loaded, Value)>,
) -> Result<Reads> {
    let mut reads = Vec::new();
    for topic in TOPICS {
        let replay = orders.replay(topic)?;
        for (index, part) in PARTS.into_iter().enumerate() {
            let (loaded, request) = load(topic, part)?;
            let rows = |snapshot| {
                replay
                    .tables(&cut_of(snapshot))
                    .map(|all| all[index].clone())
            };
            let current = rows(loaded.current())?;
            ensure!(!current.is_empty(), "{topic}{part} has no rows");
            reads.push((request.clone(), Wanted::Rows(current)));
            let mut all = loaded.snapshots().iter();
            let oldest = all.find(|one| orders.is_settled(topic, cut_of(one)));
            let oldest = oldest.context("no snapshot is between two rounds")?;
            ensure!(cut_of(oldest) != cut_of(loaded.current()), "{}", loaded.0);
            let mut earlier = request;
            earlier["snapshot"] = oldest["snapshot-id"].clone();
            reads.push((earlier, Wanted::Rows(rows(oldest)?)));
        }
    }
    Ok(reads)
}

fn reads_through_catalog(orders: &Orders, address: &str) -> Result<Reads> {
    reads_of(orders, |topic, part| {
        let (catalog, table) = (format!("http://{address}/iceberg"), [topic, part].concat());
        let loaded = Loaded::from_broker(address, &table)?;
        Ok((loaded, json!({"catalog": catalog, "table": table})))
    })
}

/// Keeps only the reads of current snapshots, except in the long tier.
fn mostly_current(mut reads: Reads) -> Reads {
    reads.retain(|(request, _)| request["snapshot"].is_null() || quick_or_long(false, true));
    reads
}

/// Returns reads by path and through the broker's catalog. The round between them makes sure that
/// the metadata file of the errors, which follows a commit, is written.
fn reads_both_ways(orders: &mut Orders, address: &str) -> Result<Reads> {
    let mut reads = mostly_current(reads_of(orders, |topic, part| {
        let loaded = Loaded::from_broker(address, &[topic, part].concat())?;
        let request = loaded.by_path();
        Ok((loaded, request))
    })?);
    commit_rounds(orders, address, 1)?;
    reads.extend(reads_through_catalog(orders, address)?);
    Ok(reads)
}

#[test]
fn readers_agree_with_a_replay_in_a_directory_and_in_another_catalog() -> Result<()> {
    require!(TABLE_READERS, CURL);
    let (folder, other) = (tempfile::tempdir()?, Other::of_java()?);
    let broker = Broker::start_ours(|settings| {
        other.configure(settings.with("ottla.table.url", folder.path().display()))
    })?;
    let mut orders = fill(&broker)?;
    let mut reads = reads_both_ways(&mut orders, &broker.http_address())?;
    // This catalog keeps its metadata files in memory.
    reads.extend(mostly_current(reads_of(&orders, |topic, part| {
        let loaded = other.followed(&broker.http_address(), topic, part)?;
        let file = folder.path().join(format!("{topic}{part}.metadata.json"));
        std::fs::write(&file, loaded.0["metadata"].to_string())?;
        Ok((loaded, json!({"metadata": file})))
    })?));

    // A reader that is given only the folder finds the newest version by its hint.
    let loaded = Loaded::from_broker(&broker.http_address(), STATE)?;
    let location = loaded.0["metadata"]["location"].as_str().unwrap();
    let location = location.strip_prefix("file://").context("no URI")?;
    eventually(|| {
        let hint = std::fs::read_to_string(format!("{location}/metadata/version-hint.text"))?;
        ensure!(loaded.current()["sequence-number"].as_i64() <= hint.parse().ok());
        Ok(())
    })?;
    let [rows, _] = orders.replay(STATE)?.tables(&cut_of(loaded.current()))?;
    reads.push((json!({"metadata": location}), Wanted::Rows(rows)));
    readers::check(&reads)?;

    // Another format builds the state table again, with a new UUID and other columns.
    let raw = [("ottla.table.format", "raw")];
    client::alter_topic(broker.bootstrap(), STATE, &raw)?;
    eventually(|| {
        let rebuilt = other.followed(&broker.http_address(), STATE, "")?;
        ensure!(!rebuilt.ids().contains(&loaded.ids()[0]));
        Ok(())
    })
}

#[test]
fn readers_agree_with_a_replay_in_a_bucket_and_in_another_catalog() -> Result<()> {
    require!(TABLE_READERS, S3_SERVER, CURL);
    let s3 = S3::begin_with_catalog()?;
    s3.wait_until_ready()?;
    let other = Other::of_seaweedfs(&s3)?;
    let endpoint = format!("http://127.0.0.1:{}", s3.port);
    let broker = Broker::start_ours(|settings| {
        let options = format!("endpoint={endpoint},region=us-east-1");
        other
            .configure(settings)
            .with("ottla.table.url", format!("s3://{BUCKET}/tables"))
            .with("ottla.table.options", options)
            .with("ottla.table.access.key.id", ACCESS_KEY)
            .with("ottla.table.secret.access.key", SECRET)
    })?;
    let address = broker.http_address();
    let mut orders = fill(&broker)?;
    // The table that is dropped comes back with its earlier snapshots.
    other.followed(&address, LOG, "")?;
    other.drop_table("shop_log")?;
    let mut reads = reads_both_ways(&mut orders, &address)?;
    reads.extend(mostly_current(reads_of(&orders, |topic, part| {
        let loaded = other.followed(&address, topic, part)?;
        let request = loaded.by_path();
        Ok((loaded, request))
    })?));
    // Reads from a bucket are slow, so the errors are read only at their current snapshots.
    reads.retain(|(it, _)| it["snapshot"].is_null() || !it.to_string().contains("errors"));
    for (request, _) in &mut reads {
        request["s3"] = json!([endpoint, ACCESS_KEY, SECRET]);
    }
    readers::check(&reads)?;

    let answer = Loaded::from_broker(&address, STATE)?.0.to_string();
    ensure!(!answer.contains(SECRET) && !answer.contains(ACCESS_KEY));
    other.check_that_a_taken_name_is_left_alone(&broker)
}

#[test]
fn no_row_is_lost_or_doubled_when_the_committing_broker_is_killed() -> Result<()> {
    require!(TABLE_READERS);
    let folder = tempfile::tempdir()?;
    let tables = folder.path().join("tables");
    let mut cluster = Cluster::planned_on(folder.path(), 3, |settings| {
        Ok(settings.with("ottla.table.url", tables.display()))
    })?;
    (1..=3).try_for_each(|number| cluster.begin(number))?;
    cluster.wait_until_ready()?;
    let mut address = cluster.broker(1)?.http_address();
    let mut orders = Orders::new(&cluster.bootstrap, &address)?;
    commit_rounds(&mut orders, &address, 1)?;
    let kills = quick_or_long(2, 4);
    for (kill, topic) in TOPICS.into_iter().cycle().take(kills).enumerate() {
        let committer = cluster.places(topic)?[0].leader;
        address = cluster.broker(committer % 3 + 1)?.http_address();
        orders.version = kill * 2 / kills;
        // The broker is killed while it has records to commit.
        (0..2).try_for_each(|_| orders.round())?;
        cluster.take(committer)?.kill()?;
        commit_rounds(&mut orders, &address, 1).with_context(|| cluster.log_tails())?;
        cluster.begin(committer)?;
        cluster.wait_until_ready()?;
        TOPICS
            .iter()
            .try_for_each(|it| cluster.wait_until_whole(it))?;
    }
    readers::check(&reads_through_catalog(&orders, &address)?)
}
