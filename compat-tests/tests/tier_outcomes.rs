//! A tiered transaction has the outcome that the log's marker gives it, also if a replica that has
//! since lost its leadership had another marker.

use anyhow::{Result, ensure};
use ottla_compat_tests::cluster::Cluster;
use ottla_compat_tests::rust_client::{self as client, TIMEOUT};
use ottla_compat_tests::tier::{releases, with_tier};
use ottla_compat_tests::upgrade::ottla_ok;
use ottla_testkit::wait::{eventually, until_true};
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer as _, ThreadedProducer};

struct Writer(ThreadedProducer<DefaultProducerContext>);

impl Writer {
    fn start(bootstrap: &str) -> Result<Writer> {
        let writer = Writer(client::config(bootstrap, &[("transactional.id", "a")]).create()?);
        writer.0.init_transactions(TIMEOUT)?;
        Ok(writer)
    }

    /// Begins a transaction, and writes one record.
    fn begin(&self) -> Result<()> {
        self.0.begin_transaction()?;
        let record = BaseRecord::<(), _>::to("t").partition(0).payload("value");
        self.0.send(record).map_err(|(error, _)| error)?;
        Ok(self.0.flush(TIMEOUT)?)
    }

    fn end(&self, commits: bool) -> Result<()> {
        match commits {
            true => Ok(self.0.commit_transaction(TIMEOUT)?),
            false => Ok(self.0.abort_transaction(TIMEOUT)?),
        }
    }
}

fn returns_to_the_first_outcome(is_committed: bool) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let archive = folder.path().join("archive");
    let settings = |it| {
        Ok(with_tier(it, archive.display())
            .with("ottla.archive.topics.exclude", ".*")
            .with("transaction.state.log.replication.factor", 1))
    };
    let mut cluster = Cluster::planned_on(folder.path(), 3, settings)?;
    (1..=3).try_for_each(|number| cluster.begin(number))?;
    cluster.wait_until_ready()?;
    let bootstrap = &cluster.broker(3)?.bootstrap().to_owned();
    let run = |arguments: &str| eventually(|| ottla_ok(bootstrap, arguments));
    let producer = Writer::start(bootstrap)?;
    run("topic move __transaction_state -p 0 --to 3 --wait")?;
    run(
        "topic create t -p 1 -r 2 -c remote.storage.enable=true -c file.delete.delay.ms=0 \
         -c min.insync.replicas=1 -c unclean.leader.election.enable=true",
    )?;
    run("topic move t -p 0 --to 1,2 --wait")?;
    let ends_at = |offset: i64| {
        until_true("the log has its end", || {
            Ok(client::watermarks(bootstrap, "t", 0).is_ok_and(|it| it.1 == offset))
        })
    };
    producer.begin()?;
    cluster.take(2)?.stop()?;
    producer.end(is_committed)?;
    ends_at(2)?;

    // Broker 2 lacks the marker, so the next one ends both transactions. Only the first is copied.
    cluster.take(1)?.stop()?;
    cluster.begin(2)?;
    run("topic config t --set local.retention.ms=100")?;
    let next_segment = cluster
        .settings(2)
        .data()
        .join(format!("t-0/{:020}.log", 1));
    until_true("the segment rolls", || Ok(next_segment.exists()))?;
    run("topic config t --set local.retention.ms=-2")?;
    producer.begin()?;
    producer.end(!is_committed)?;
    until_true("the tier has the first record", || {
        let described = ottla_ok(bootstrap, "topic describe t -o json")?;
        let bytes = described.split_once("\"remote_bytes\":");
        Ok(bytes.is_some_and(|(_, it)| it.trim_start().starts_with(|c| ('1'..='9').contains(&c))))
    })?;

    cluster.take(2)?.stop()?;
    cluster.begin(1)?;
    ends_at(2)?;
    let producer = Writer::start(bootstrap)?;
    producer.begin()?;
    producer.end(true)?;
    run("topic config t --set local.retention.ms=100")?;
    releases(cluster.settings(1), "t-0", 4)?;
    let records = client::read_to_end(bootstrap, "t", 0, &[])?;
    let found = Vec::from_iter(records.iter().map(|record| record.offset));
    let expected: &[i64] = if is_committed { &[0, 2] } else { &[2] };
    ensure!(found == expected, "{found:?}");
    Ok(())
}

#[test]
fn a_commit_that_returns_with_an_unclean_leader_counts_in_the_tier() -> Result<()> {
    returns_to_the_first_outcome(true)
}

#[test]
fn an_abort_that_returns_with_an_unclean_leader_counts_in_the_tier() -> Result<()> {
    returns_to_the_first_outcome(false)
}
