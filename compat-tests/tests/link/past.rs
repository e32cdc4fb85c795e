//! Tests the past states of a copy of Apache Kafka, which reports no append times.

use std::time::{SystemTime, UNIX_EPOCH};

use super::*;

fn now_ms() -> Result<i64> {
    let since = SystemTime::now().duration_since(UNIX_EPOCH)?;
    Ok(i64::try_from(since.as_millis())?)
}

/// Writes a price to both topics, as a job does that replays the records of an hour ago.
fn replay(at: &str, price: &str) -> Result<()> {
    let producer: BaseProducer = client::config(at, &[]).create()?;
    for topic in ["plain", "mixed"] {
        let record = BaseRecord::to(topic).key("tea").payload(price);
        let record = record.timestamp(now_ms()? - 3_600_000);
        producer.send(record).map_err(|(error, _)| error)?;
    }
    Ok(producer.flush(TIMEOUT)?)
}

#[test]
fn an_old_timestamp_changes_no_past_state_after_a_pause_or_a_restart_either() -> Result<()> {
    require!(JAVA);
    let one = [("transaction.state.log.num.partitions".into(), "1".into())];
    let (kafka, folder) = (Broker::start_apache_kafka(&one)?, tempfile::tempdir()?);
    let copy = Broker::start(quick(Settings::new(folder.path())?))?;
    let (a, b) = (kafka.bootstrap(), &copy.bootstrap().to_owned());
    ottla(a, "topic create plain mixed -p 1")?;
    transactions(a, "mixed")?.commit_transaction(TIMEOUT)?;
    replay(a, "1")?;
    ottla(b, &format!("link create l --from {a} --topics .*"))?;

    let mut answered = Vec::new();
    let mut has_only_a_new_state = |price: &'static str| {
        soon_equal(a, b, "plain")?;
        soon_equal(a, b, "mixed")?;
        answered.push((now_ms()?, price));
        for (time_ms, price) in &answered {
            for topic in ["plain", "mixed"] {
                let line = format!("state get {topic} tea --at @{time_ms} --raw");
                let found = eventually(|| ottla(b, &line))?;
                ensure!(found.trim() == *price, "{line}: {found}, not {price}");
            }
        }
        Ok(())
    };
    has_only_a_new_state("1")?;
    replay(a, "2")?;
    has_only_a_new_state("2")?;

    ottla(b, "link pause l")?;
    replay(a, "3")?;
    ottla(b, "link resume l")?;
    has_only_a_new_state("3")?;

    let settings = copy.kill()?;
    replay(a, "4")?;
    let _copy = Broker::start(settings)?;
    has_only_a_new_state("4")
}
