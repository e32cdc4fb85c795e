//! Tests promotions behind a fence and of some topics, the watch of the source, and the return.

use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use rdkafka::{Offset, TopicPartitionList};

use super::*;

const LONG_VALUE: &str = "longer-than-a-marker";

fn committed_records(at: &str, topic: &str) -> Result<Vec<client::Record>> {
    client::read_to_end(at, topic, 0, &[("fetch.wait.max.ms", "10")])
}

fn assert_same_log(a: &str, b: &str, topic: &str) -> Result<()> {
    assert_eq!(committed_records(a, topic)?, committed_records(b, topic)?);
    let end = |at| client::watermarks(at, topic, 0).map(|marks| marks.1);
    assert_eq!(end(a)?, end(b)?, "{topic}");
    Ok(())
}

fn commit(at: &str, group: &str, topic: &str, offset: i64) -> Result<()> {
    let consumer = client::consumer(at, &[("group.id", group)])?;
    let mut offsets = TopicPartitionList::new();
    offsets.add_partition_offset(topic, 0, Offset::Offset(offset))?;
    eventually(|| Ok(consumer.commit(&offsets, CommitMode::Sync)?))
}

fn is_writable(at: &str, topic: &str) -> Result<bool> {
    let line = format!("produce {topic} {LONG_VALUE} --key k");
    Ok(attempt(at, &line)?.status.success())
}

/// Runs a command in another thread, and commits the transaction once `ready` has returned.
fn commit_during(
    at: &str,
    line: &str,
    open: &BaseProducer,
    ready: impl Fn() -> Result<()>,
) -> Result<()> {
    std::thread::scope(|scope| {
        let command = scope.spawn(|| ottla(at, line));
        ready()?;
        open.commit_transaction(TIMEOUT)?;
        command
            .join()
            .expect("the command does not panic")
            .map(drop)
    })
}

#[test]
fn topics_move_from_apache_kafka_behind_a_fence_and_return_with_their_offsets() -> Result<()> {
    require!(JAVA);
    let folder = tempfile::tempdir()?;
    let settings = Settings::new(folder.path())?;
    let secured = format!("127.0.0.1:{}", free_port()?);
    let public = format!("PLAINTEXT://127.0.0.1:{},SASL://{secured}", settings.port);
    let login = "org.apache.kafka.common.security.plain.PlainLoginModule required user_op=secret;";
    let properties = [
        (
            "authorizer.class.name",
            "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        ),
        ("allow.everyone.if.no.acl.found", "true"),
        (
            "listeners",
            &format!("{public},CONTROLLER://127.0.0.1:{}", settings.http_port),
        ),
        ("advertised.listeners", &public),
        (
            "listener.security.protocol.map",
            "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL:SASL_PLAINTEXT",
        ),
        ("sasl.enabled.mechanisms", "PLAIN"),
        ("listener.name.sasl.plain.sasl.jaas.config", login),
        ("offsets.topic.num.partitions", "1"),
        ("transaction.state.log.num.partitions", "1"),
    ];
    let properties = properties.map(|(key, value)| (key.into(), value.into()));
    let kafka = Broker::start_apache_kafka_in(settings, &properties)?;
    let ours = Broker::start_ours(|it| quick(it).with("log.cleaner.backoff.ms", 100))?;
    let (a, b) = (kafka.bootstrap(), ours.bootstrap());
    client::create_topic(a, "deals", 1, &[("max.message.bytes", "500000")])?;
    client::create_topic(a, "state", 1, &[("cleanup.policy", "compact")])?;
    ottla(
        a,
        "topic create open -p 1; acl create ANONYMOUS all --topic deals",
    )?;
    client::change(a, "state", 0, "kept=1 deleted=1")?;
    let open = transactions(a, "deals")?;
    ottla(b, &format!("link create l --from {a} --topics .*"))?;

    let plan = ottla(b, "link promote l --fence")?;
    assert_eq!(plan.matches("DENY").count(), 1, "{plan}");
    assert!(is_writable(a, "deals")?, "a plan changes nothing");
    refused(b, "link promote l --fence --yes --wait 1s", "E2031")?;
    assert!(is_writable(a, "deals")? && is_writable(a, "open")?);
    assert!(!is_writable(b, "deals")?);

    let is_fenced = || {
        soon_says(a, "acl list", "DENY")?;
        soon_says(b, "link check l", "neither cluster takes its writes")
    };
    commit_during(
        b,
        "link promote l --fence --yes --topics deals",
        &open,
        is_fenced,
    )?;
    assert_same_log(a, b, "deals")?;
    assert!(values(b, "deals")?.starts_with("committed open"));
    assert!(!is_writable(a, "deals")? && is_writable(b, "deals")?);
    assert!(is_writable(a, "open")? && !is_writable(b, "open")?);
    ottla(
        b,
        "link promote l --fence --yes; link promote l --fence --yes",
    )?;
    assert_same_log(a, b, "open")?;
    assert!(!is_writable(a, "open")? && is_writable(b, "open")?);
    // A consumer that has not moved yet goes on at the source.
    commit(a, "billing", "deals", 2)?;
    soon_at(b, "billing", "deals", 2)?;
    soon_has_problems(b, &[])?;

    let quickly = "--set delete.retention.ms=0 --set segment.ms=1 --set max.compaction.lag.ms=1";
    ottla(
        b,
        &format!("topic config state {quickly}; topic create later -p 2"),
    )?;
    client::change(b, "state", 0, "deleted")?;
    eventually(|| {
        client::change(b, "state", 0, "kept=2")?;
        let records = committed_records(b, "state")?;
        let has_key = |it: &client::Record| it.key.as_deref() == Some(b"deleted");
        ensure!(!records.iter().any(has_key), "the tombstone is still there");
        Ok(())
    })?;
    let open = transactions(b, "deals")?;
    commit(b, "billing", "deals", 9)?;
    // A record that just fits does not fit with the codec of the batches before it.
    let mut noise = vec![0; 1_048_480];
    StdRng::seed_from_u64(1).fill_bytes(&mut noise);
    for (value, codec) in [(&[0; 900][..], "gzip"), (&noise, "none")] {
        let settings = [
            ("compression.type", codec),
            ("message.max.bytes", "2000000"),
        ];
        client::produce(b, "later", 0, &[client::value_record(value)], &settings)?;
    }
    let is_frozen = || soon_says(b, "topic config deals", "+returned");
    commit_during(
        b,
        "link return l --yes --topics deals|state|later",
        &open,
        is_frozen,
    )?;
    assert_same_log(a, b, "deals")?;
    assert_same_log(a, b, "later")?;
    soon_says(b, "link check l --records", "\"deals\" is not compared")?;
    assert!(values(a, "deals")?.ends_with("committed open"));
    let last_of = |key: &[u8]| -> Result<Option<Vec<u8>>> {
        let mut records = committed_records(a, "state")?.into_iter();
        let last = records.rfind(|it| it.key.as_deref() == Some(key));
        Ok(last.and_then(|it| it.value))
    };
    assert_eq!(last_of(b"deleted")?, None);
    assert_eq!(last_of(b"kept")?, Some(b"2".to_vec()));
    soon_at(a, "billing", "deals", 9)?;
    soon_says(a, "topic config deals -o json", "500000")?;
    assert!(is_writable(a, "deals")? && !is_writable(b, "deals")?);
    an_ordinary_user_fills_gaps_with_transactions(a, b, &secured)
}

fn an_ordinary_user_fills_gaps_with_transactions(a: &str, b: &str, secured: &str) -> Result<()> {
    // The first ACL on the cluster takes the right to write markers directly from all other users.
    ottla(a, "acl create ANONYMOUS all --cluster")?;
    let login = "security.protocol=SASL_PLAINTEXT sasl.mechanism=PLAIN sasl.username=op \
                 sasl.password=secret";
    let login = String::from_iter(
        login
            .split(' ')
            .map(|it| format!(" --source-property {it}")),
    );
    ottla(b, &format!("link alter l --from {secured}{login}"))?;
    let records = vec![client::value_record(LONG_VALUE.as_bytes()); 50];
    client::produce(b, "open", 0, &records, &[])?;
    ottla(b, "topic trim open --before 50 --yes")?;
    transactions(b, "open")?.abort_transaction(TIMEOUT)?;
    ottla(b, &format!("link return l --yes --fillers{login}"))?;
    soon_says(a, "transaction list", "ottla-return-l")?;
    let mut theirs = committed_records(a, "open")?;
    theirs.retain(|it| it.offset >= 50);
    assert_eq!(theirs, committed_records(b, "open")?);
    let all = client::read_to_end(a, "open", 0, &[("isolation.level", "read_uncommitted")])?;
    let mut keys = all.iter().filter_map(|it| it.key.as_ref());
    assert!(keys.any(|key| key.starts_with(b"ottla-filler-")));
    soon_has_problems(b, &[]).map(drop)
}

#[test]
fn a_write_at_the_source_after_the_promotion_is_reported_and_prevents_the_return() -> Result<()> {
    let (source, copy) = (Broker::start_ours(quick)?, Broker::start_ours(quick)?);
    let (a, b) = (source.bootstrap(), copy.bootstrap());
    ottla(a, "topic create orders other -p 1; produce orders a b")?;
    ottla(b, &format!("link create l --from {a} --topics .*"))?;
    refused(b, "link return l --yes", "no promoted topic")?;
    refused(
        b,
        "link promote l --topics order",
        "must match the whole name",
    )?;
    ottla(b, "link promote l --topics orders; produce orders here")?;
    ottla(a, "produce other followed")?;
    soon_equal(a, b, "other")?;
    soon_has_problems(b, &[])?;

    ottla(a, "produce orders forgotten")?;
    let report = soon_has_problems(b, &["failing"])?;
    assert!(report.contains("orders"), "{report}");
    soon_says(b, "link status l", "offsets 2 to 2")?;
    assert_eq!(attempt(b, "link check l")?.status.code(), Some(8));
    refused(b, "link return l --yes", "E2030")?;
    assert_eq!(values(a, "orders")?, "a b forgotten");
    assert!(is_writable(b, "orders")?);

    ottla(a, "topic delete orders --yes")?;
    ottla(b, "link return l --yes; link return l --yes")?;
    assert_same_log(a, b, "orders")?;
    assert!(!is_writable(b, "orders")?);
    soon_has_problems(b, &[])?;
    refused(
        b,
        "link promote l --topics orders",
        "read-only for its return",
    )?;
    soon_says(b, "link status l", "returned to the source: orders")?;
    soon_says(b, "link list", "returned to the source: orders")?;
    ottla(b, "link promote l+returned --now")?;
    assert!(is_writable(b, "orders")?);
    // The watch goes on where the return has ended.
    soon_has_problems(b, &[])?;
    ottla(a, "produce orders again")?;
    soon_says(b, "link status l", "offsets 4 to 4")
}

#[test]
fn markers_at_the_source_are_reported_before_they_prevent_a_return() -> Result<()> {
    let (source, copy) = (Broker::start_ours(quick)?, Broker::start_ours(quick)?);
    let (a, b) = (source.bootstrap(), copy.bootstrap());
    ottla(a, "topic create deals -p 1")?;
    let producer = transactions(a, "deals")?;
    producer.commit_transaction(TIMEOUT)?;
    ottla(b, &format!("link create l --from {a} --topics .*"))?;
    ottla(b, "link promote l --fence --yes; link check l")?;
    soon_says(b, "link return l", "first stop every producer")?;

    producer.begin_transaction()?;
    let record = BaseRecord::to("deals").key("k").payload(LONG_VALUE);
    producer.send(record).map_err(|(error, _)| error)?;
    producer.flush(TIMEOUT)?;
    producer.abort_transaction(TIMEOUT)?;
    soon_says(b, "link status l", "added markers to topic \"deals\"")?;
    assert_eq!(attempt(b, "link check l")?.status.code(), Some(8));
    soon_has_problems(b, &[])?;

    ottla(b, "produce deals here")?;
    refused(b, "link return l --yes", "used up at the source")?;
    ottla(a, "topic delete deals --yes")?;
    eventually(|| {
        let said = attempt(b, "link status l")?.all();
        ensure!(!said.contains("added markers"), "{said}");
        Ok(())
    })?;
    ottla(b, "link return l --yes")?;
    assert_same_log(a, b, "deals")
}

#[test]
fn a_return_keeps_a_rewound_position_and_refuses_a_topic_that_was_created_again() -> Result<()> {
    let (source, copy) = (Broker::start_ours(quick)?, Broker::start_ours(quick)?);
    let (a, b) = (source.bootstrap(), copy.bootstrap());
    ottla(
        a,
        "topic create kept again -p 1; produce kept a b c; produce again a b",
    )?;
    commit(a, "billing", "kept", 3)?;
    ottla(
        b,
        &format!("link create l --from {a} --topics .*; link promote l --fence --yes"),
    )?;
    commit(b, "billing", "kept", 1)?;
    // The watch has seen the source's groups once it has copied this one.
    commit(a, "later", "kept", 2)?;
    soon_at(b, "later", "kept", 2)?;
    ottla(
        b,
        "topic delete again --yes; topic create again -p 1; produce again x y z",
    )?;
    refused(b, "link return l --yes", "again-0 has moved")?;
    ottla(b, "link return l --yes --topics kept")?;
    soon_at(a, "billing", "kept", 1)?;
    ottla(b, "topic delete again --yes; link return l --yes")?;
    assert!(is_writable(a, "again")?, "a deleted topic keeps no fence");
    Ok(())
}
