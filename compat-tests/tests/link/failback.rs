//! Tests a link back to an old source: what it compares, what it sets aside and what it keeps.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use super::*;

#[test]
fn after_a_failover_the_old_source_follows_and_sets_aside_what_only_it_has() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let old = Broker::start(quick(Settings::new(folder.path())?))?;
    let new = Broker::start_ours(quick)?;
    let (a, b) = (&old.bootstrap().to_owned(), new.bootstrap());
    register(a, "shared")?;
    ottla(
        a,
        "topic create whole torn -p 1; produce whole a b; produce torn a b",
    )?;
    ottla(
        b,
        &format!("link create out --from {a} --topics whole|torn|_schemas"),
    )?;
    soon_equal(a, b, "whole")?;
    soon_equal(a, b, "torn")?;
    soon_says(b, "schema list", "shared")?;
    ottla(b, "link pause out")?;
    ottla(a, "produce torn only here")?;
    soon_says(b, "link list -o ndjson", r#""lag":2"#)?;
    let settings = old.kill()?;
    soon_says(b, "link list -o ndjson", r#""lag":null"#)?;
    let metrics = new.http_get("/metrics")?.1;
    assert!(metrics.contains("\nottla_link_lag_seconds{"));
    assert!(!metrics.contains(r#"ottla_link_lag_records{link="out",topic="torn"}"#));
    refused(
        b,
        &format!("link create dead --from {a} --topics x"),
        "cannot connect",
    )?;
    let lacking = json(b, "link resume out; link promote out")?;
    assert!(
        lacking[1]["from_offset"] == 2 && lacking[1]["not_copied"] == 2,
        "{lacking}"
    );
    ottla(b, "produce whole c; produce torn c d e")?;
    assert_eq!(json(b, "link promote out")?, lacking);
    refused(b, "link resume out", "is promoted")?;
    let old = Broker::start(settings)?;
    register(a, "stranded")?;
    register(b, "newer")?;
    let back = format!("link create back --from {b} --topics whole|torn|_schemas");
    refused(a, &back, "torn-0: offsets 2 to 3 are only here")?;
    for flag in ["", " --set-aside"] {
        let by_pattern = format!("link create back --from {b} --topics .*{flag}");
        refused(a, &by_pattern, "has other schemas")?;
    }
    assert_eq!(json(a, "link list")?, serde_json::json!([]));
    ottla(a, "topic config torn --set retention.ms=987654321012")?;
    ottla(a, &format!("{back} --set-aside"))?;
    soon_equal(b, a, "whole")?;
    soon_equal(b, a, "torn")?;
    assert!(ottla(a, "topic config torn -o json")?.contains("987654321012"));
    soon_says(a, "schema list", "newer")?;
    assert!(!ottla(a, "schema list")?.contains("stranded"));
    assert_eq!(values(a, "set-aside-1.torn")?, "only here");
    assert_eq!(client::watermarks(a, "set-aside-1._schemas", 0)?.0, 0);
    assert!(!ottla(a, "topic list")?.contains(".whole"));
    assert!(!old.settings().log_text().contains("names are taken"));
    ottla(a, "link promote back; produce whole d")?;
    ottla(
        b,
        &format!("link delete out; link create out --from {a} --topics whole|torn|_schemas"),
    )?;
    soon_equal(a, b, "whole")
}

#[test]
fn a_gap_passes_through_a_second_link_but_not_through_a_failback() -> Result<()> {
    let (source, copy) = (Broker::start_ours(quick)?, Broker::start_ours(quick)?);
    let third = Broker::start_ours(quick)?;
    let (a, b, c) = (source.bootstrap(), copy.bootstrap(), third.bootstrap());
    let topics = ["kept", "torn"];
    ottla(a, "topic create kept torn -p 1")?;
    ottla(a, "produce kept 1; produce torn 1")?;
    ottla(b, &format!("link create l --from {a} --topics .*"))?;
    for topic in topics {
        soon_equal(a, b, topic)?;
        ottla(b, &format!("topic config {topic} --set retention.ms=-1"))?;
    }
    ottla(c, &format!("link create next --from {b} --topics .*"))?;
    ottla(b, "link pause l")?;
    for topic in topics {
        soon_equal(b, c, topic)?;
        let lines = format!("produce {topic} 2 3; topic trim {topic} --before 2 --yes");
        ottla(a, &lines)?;
    }
    ottla(b, "link resume l")?;
    for topic in topics {
        soon_says(c, &format!("consume {topic} -e"), "1\n3")?;
    }
    assert_eq!(gaps(c, "next")?, ["kept 1..2", "torn 1..2"]);
    soon_has_problems(c, &["missed_records"])?;

    // The old source has had those offsets, so it has missed nothing.
    ottla(b, "link promote l; produce kept 4; produce torn 4")?;
    ottla(a, "produce torn stranded")?;
    let back = format!("link create back --from {b} --topics kept|torn --set-aside");
    ottla(a, &back)?;
    soon_says(a, "consume kept -e", "3\n4")?;
    soon_says(a, "consume torn -e", "3\n4")?;
    assert_eq!(values(a, "torn")?, "3 4");
    assert!(gaps(a, "back")?.is_empty());
    soon_has_problems(a, &[]).map(drop)
}

#[test]
fn a_transaction_that_commits_after_the_promotion_is_set_aside_whole() -> Result<()> {
    let (old, new) = (Broker::start_ours(quick)?, Broker::start_ours(quick)?);
    let (a, b) = (old.bootstrap(), new.bootstrap());
    ottla(a, "topic create t -p 1; produce t shared")?;
    let producer = transactions(a, "t")?;
    ottla(
        b,
        &format!("link create out --from {a} --topics t; link promote out"),
    )?;
    producer.commit_transaction(TIMEOUT)?;
    soon_says(a, "consume t --read-committed -n 3", "open")?;
    ottla(
        a,
        &format!("link create back --from {b} --topics t --set-aside"),
    )?;
    assert_eq!(values(a, "set-aside-1.t")?, "open");
    Ok(())
}

#[test]
fn a_failback_truncates_the_tier_and_keeps_older_records_and_settings() -> Result<()> {
    let (store, data) = (tempfile::tempdir()?, tempfile::tempdir()?);
    let settings = with_tier(quick(Settings::new(data.path())?), store.path().display());
    let (old, new) = (Broker::start(settings.clone())?, Broker::start_ours(quick)?);
    let (a, b) = (&old.bootstrap().to_owned(), new.bootstrap());
    ottla(a, "topic create t -p 1; produce t old; produce t shared")?;
    ottla(b, &format!("link create out --from {a} --topics t"))?;
    soon_equal(a, b, "t")?;
    ottla(b, "link promote out; topic trim t --before 1 --yes")?;
    ottla(
        b,
        "topic config t --set retention.ms=987654321; produce t newer",
    )?;
    // One object has the shared records and the diverging ones.
    ottla(a, "produce t late later; consume t --group g -n 4")?;
    let tiered = "--set remote.storage.enable=true --set local.retention.ms=100";
    ottla(a, &format!("topic config t {tiered}"))?;
    releases(&settings, "t-0", 4)?;

    let back = format!("link create back --from {b} --topics t");
    ottla(a, &format!("{back} --set-aside"))?;
    soon_says(a, "consume t -e", "newer")?;
    assert_eq!(values(a, "set-aside-1.t")?, "late later");
    soon_at(a, "g", "t", 2)?;
    ottla(a, &format!("link delete back; {back}; link promote back"))?;
    assert!(gaps(a, "back")?.is_empty());
    assert!(!ottla(a, "topic config t -o json")?.contains("987654321"));
    releases(&settings, "t-0", 3)?;
    let old = Broker::start(old.kill()?)?;
    assert_eq!(values(old.bootstrap(), "t")?, "old shared newer");
    Ok(())
}

#[test]
fn a_failback_has_no_gap_where_the_source_has_removed_only_copied_records() -> Result<()> {
    let (old, new) = (Broker::start_ours(quick)?, Broker::start_ours(quick)?);
    let (a, b) = (old.bootstrap(), new.bootstrap());
    let topics = ["clean", "tail", "torn"];
    for topic in topics {
        ottla(
            a,
            &format!("topic create {topic} -p 1; produce {topic} shared"),
        )?;
    }
    let link = "--topics clean|tail|torn";
    ottla(
        b,
        &format!("link create out --from {a} {link}; link promote out"),
    )?;
    ottla(a, "produce tail late; produce torn late")?;
    // The old source has another record at the offset of this one, so it does miss a record.
    ottla(b, "produce torn removed")?;
    for (topic, start) in topics.into_iter().zip([1, 1, 2]) {
        ottla(b, &format!("topic trim {topic} --before {start} --yes"))?;
        ottla(b, &format!("produce {topic} newer"))?;
    }

    let back = format!("link create back --from {b} {link}");
    refused(a, &back, "keeps those that cannot be compared")?;
    let said = attempt(a, &format!("{back} --set-aside"))?.all();
    ensure!(
        said.contains("aside in topic \"set-aside-1.tail\""),
        "{said}"
    );
    for topic in topics {
        soon_says(a, &format!("consume {topic} -e"), "newer")?;
    }
    assert_eq!(values(a, "tail")?, "shared newer");
    eventually(|| {
        let found = gaps(a, "back")?;
        ensure!(found == ["torn 0..2"], "{found:?}");
        Ok(())
    })?;

    let archive = tempfile::tempdir()?;
    let archive = archive.path().display();
    attempt(a, &format!("backup create {archive}"))?;
    refused(a, &format!("backup verify {archive}"), "keep the backups")
}

#[test]
fn a_failback_brings_back_the_values_that_diverging_records_have_compacted_away() -> Result<()> {
    let old = Broker::start_ours(|it| quick(it).with("log.cleaner.backoff.ms", 100))?;
    let new = Broker::start_ours(quick)?;
    let (a, b) = (old.bootstrap(), new.bootstrap());
    ottla(
        a,
        "topic create t -p 1; produce t -k k first; produce t -k j shared",
    )?;
    ottla(
        b,
        &format!("link create out --from {a} --topics t; link promote out"),
    )?;
    let keys =
        "--set cleanup.policy=compact --set min.cleanable.dirty.ratio=0 --set segment.ms=100";
    ottla(a, &format!("topic config t {keys}; produce t -k k late"))?;
    eventually(|| {
        ottla(a, "produce t -k other x")?;
        ensure!(!values(a, "t")?.contains("first"));
        Ok(())
    })?;
    ottla(
        a,
        &format!("link create back --from {b} --topics t --set-aside"),
    )?;
    assert!(values(a, "set-aside-1.t")?.starts_with("shared late"));
    soon_says(a, "consume t -e", "first\nshared")
}

#[test]
fn a_failback_sets_a_wider_topic_aside_whole_and_refuses_to_delete_a_tier() -> Result<()> {
    let store = tempfile::tempdir()?;
    let old = Broker::start_ours(|it| with_tier(quick(it), store.path().display()))?;
    let new = Broker::start_ours(quick)?;
    let (a, b) = (old.bootstrap(), new.bootstrap());
    ottla(
        a,
        "topic create s t -p 1; produce s shared; produce t shared",
    )?;
    let out = format!("link create out --from {a} --topics s|t; link promote out");
    ottla(b, &out)?;
    ottla(a, "topic config t --set remote.storage.enable=true")?;
    for topic in ["s", "t"] {
        let lines = format!("produce {topic} late; topic alter {topic} --partitions 2");
        ottla(a, &lines)?;
    }
    let back = format!("link create back --from {b} --topics s|t");
    refused(a, &back, "would move all records out of topic \"s\"")?;
    let widen = |topic: &str| format!("ottla -b {b} topic alter {topic} --partitions 2`");
    refused(a, &back, &widen("s"))?;
    refused(a, &back, "would refuse to delete the tier of topic \"t\"")?;
    let back = format!("{back} --set-aside");
    refused(a, &back, &widen("t"))?;
    ensure!(!ottla(a, "topic list")?.contains("set-aside"));

    ottla(b, "topic alter t --partitions 2")?;
    ottla(a, &back)?;
    assert_eq!(values(a, "set-aside-1.s")?, "shared late");
    assert_eq!(values(a, "set-aside-1.t")?, "late");
    soon_says(a, "consume t -e", "shared")
}

#[test]
fn a_crash_does_not_undo_a_truncation_below_the_log_start_offset() -> Result<()> {
    let data = tempfile::tempdir()?;
    let old = Broker::start(quick(Settings::new(data.path())?))?;
    let new = Broker::start_ours(quick)?;
    let (a, b) = (&old.bootstrap().to_owned(), new.bootstrap());
    ottla(a, "topic create t -p 2; produce t -p 0 a; produce t -p 1 b")?;
    let out = format!("link create out --from {a} --topics t; link promote out");
    ottla(b, &format!("{out}; produce t -p 1 newer"))?;
    ottla(a, "produce t -p 1 late later")?;
    ottla(a, "topic trim t:1 --before 1 --yes")?;
    let old = Broker::start(old.stop()?)?;
    let back = format!("link create back --from {b} --topics t --set-aside");
    ottla(a, &format!("{back}; link promote back"))?;
    let _old = Broker::start(old.kill()?)?;
    assert_eq!(eventually(|| client::watermarks(a, "t", 1))?, (0, 2));
    soon_has_problems(a, &[]).map(drop)
}

#[test]
fn a_standby_follows_its_source_again_after_a_failback() -> Result<()> {
    let (east, west) = (Broker::start_ours(quick)?, Broker::start_ours(quick)?);
    let (a, b) = (east.bootstrap(), west.bootstrap());
    ottla(a, "topic create t -p 1; produce t 1")?;
    let out = format!("link create out --from {a} --topics t");
    ottla(b, &format!("{out}; link promote out; link delete out"))?;
    let back = format!("link create back --from {b} --topics t; link promote back");
    ottla(a, &back)?;
    ottla(b, &out)?;
    ottla(a, "topic config t --set retention.ms=987654321")?;
    soon_says(b, "topic config t", "987654321")?;

    ottla(b, "topic config t --set retention.ms=123456789")?;
    let follow = "topic config t --reset ottla.mirror.own.keys";
    soon_says(b, "link status out", follow)?;
    ottla(b, follow)?;
    soon_says(b, "topic config t", "987654321")
}

#[test]
fn a_failback_compares_the_records_above_the_high_watermark_too() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut old = Cluster::start(folder.path(), 3)?;
    let new = Broker::start_ours(quick)?;
    let (a, b) = (&old.bootstrap.clone(), new.bootstrap());
    ottla(b, "topic create t -p 1; produce t newer")?;
    ottla(a, "topic create t -p 1")?;
    old.wait_until_whole("t")?;
    ottla(a, "topic config t --set min.insync.replicas=3")?;
    let follower = old.places("t")?[0].leader % 3 + 1;
    old.take(follower)?.kill()?;
    old.wait_until_replaced(follower, "t")?;
    ottla(a, "produce t stranded --acks 1")?;

    let back = format!("link create back --from {b} --topics t");
    eventually(|| {
        let mut command = Command::new(ottla_binary()?);
        command.args(["-b", a.as_str(), "--timeout", "3s"]);
        let said = process::run(command.args(back.split_whitespace()), b"")?.all();
        ensure!(said.contains("not committed yet"), "{said}");
        Ok(())
    })?;
    old.begin(follower)?;
    old.wait_until_whole("t")?;
    refused(a, &back, "t-0: offsets 0 to 0 are only here")
}

/// Fails back the topic `s`, whose old source has the values `own`, and runs `change` there after
/// the comparison. `check` gets the old source's address and the command's notices.
fn fail_back_during(
    own: &[&str],
    change: &str,
    check: impl FnOnce(&str, &str) -> Result<()>,
) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut old = Cluster::start(folder.path(), 3)?;
    let new = Broker::start_ours(quick)?;
    let (a, b) = (&old.bootstrap.clone(), new.bootstrap());
    ottla(b, "topic create s t -p 1; produce s newer")?;
    ottla(a, "topic create s t -p 1")?;
    old.wait_until_whole("s")?;
    old.wait_until_whole("t")?;
    for value in own {
        ottla(a, &format!("produce s {value}"))?;
    }
    // An uncommitted record makes the command wait at its second topic.
    ottla(a, "topic config t --set min.insync.replicas=3")?;
    let follower = old.places("t")?[0].leader % 3 + 1;
    old.take(follower)?.kill()?;
    old.wait_until_replaced(follower, "s")?;
    old.wait_until_replaced(follower, "t")?;
    ottla(a, "produce t stranded --acks 1")?;

    let back = format!("link create back --from {b} --topics s|t --set-aside");
    let mut command = Command::new(ottla_binary()?);
    command.args(["-b", a.as_str(), "--timeout", "60s"]);
    command.args(back.split_whitespace()).stderr(Stdio::piped());
    let mut child = command.spawn()?;
    let stderr = child.stderr.take().context("no standard error")?;
    let mut lines = BufReader::new(stderr).lines().map_while(Result::ok);
    let is_waiting = lines.any(|line| line.contains("comparing topic \"t\""));
    let changed = ottla(a, change).and_then(|_| old.begin(follower));
    let said = Vec::from_iter(lines).join("\n");
    let status = child.wait()?;
    changed?;
    ensure!(is_waiting && status.success(), "{said}");
    check(a, &said)?;
    soon_says(a, "consume s -e", "newer")
}

#[test]
fn a_failback_does_not_resume_a_topic_that_has_grown_since_its_comparison() -> Result<()> {
    fail_back_during(&[], "produce s late", |a, said| {
        ensure!(!said.contains("are not set aside"), "{said}");
        soon_says(a, "consume set-aside-1.s -e", "late")
    })
}

#[test]
fn a_failback_names_the_diverging_records_that_were_removed_since_its_comparison() -> Result<()> {
    let trim = "topic trim s --before 1 --yes";
    fail_back_during(&["removed", "late"], trim, |a, said| {
        let notice = "s-0: offsets 0 to 0 are not set aside";
        ensure!(said.contains(notice), "{said}");
        soon_says(a, "consume set-aside-1.s -e", "late")
    })
}

#[test]
fn a_producer_cannot_auto_create_a_topic_that_a_link_creates_again() -> Result<()> {
    let creating = |settings| quick(settings).with("auto.create.topics.enable", true);
    let (old, new) = (Broker::start_ours(creating)?, Broker::start_ours(quick)?);
    let (a, b) = (old.bootstrap(), new.bootstrap());
    ottla(b, "topic create t -p 1; produce t newer")?;
    // A topic with more partitions than the source's has to be deleted.
    ottla(a, "topic create t -p 2 -c retention.ms=-1")?;
    let settings = [
        ("allow.auto.create.topics", "true"),
        ("enable.idempotence", "false"),
    ];
    let producer: BaseProducer = client::config(a, &settings).create()?;
    let record = || BaseRecord::to("t").partition(0).key("k").payload("stale");
    producer.send(record()).map_err(|(error, _)| error)?;
    producer.flush(TIMEOUT)?;

    let back = format!("link create back --from {b} --topics t --set-aside");
    std::thread::scope(|scope| {
        let command = scope.spawn(|| ottla(a, &back));
        while !command.is_finished() {
            // Both fail while the topic is read-only or missing.
            let _ = producer.send(record());
            let _ = producer.client().fetch_metadata(Some("t"), TIMEOUT);
            producer.poll(Duration::ZERO);
            pace(Duration::from_millis(5));
        }
        command.join().ok().context("the command's thread failed")
    })??;
    refused(a, "produce t late", "is a mirror")?;
    soon_equal(b, a, "t")?;
    ensure!(values(a, "set-aside-1.t")?.starts_with("stale"));

    // A paused link leaves the name unused for as long as the test needs.
    ottla(a, "link pause back; topic delete t --yes")?;
    let asking: BaseProducer = client::config(a, &settings).create()?;
    let partitions = || -> Result<usize> {
        let metadata = asking.client().fetch_metadata(Some("t"), TIMEOUT)?;
        let topics = metadata.topics().iter();
        Ok(topics.map(|topic| topic.partitions().len()).sum())
    };
    assert_eq!(partitions()?, 0);
    ottla(a, "link resume back")?;
    soon_equal(b, a, "t")?;

    ottla(a, "link promote back; topic delete t --yes")?;
    eventually(|| {
        ensure!(partitions()? > 0, "the name is still reserved");
        Ok(())
    })
}

#[test]
fn a_link_with_set_aside_resumes_a_copy_that_is_behind_its_source() -> Result<()> {
    let (source, copy) = (Broker::start_ours(quick)?, Broker::start_ours(quick)?);
    let (a, b) = (source.bootstrap(), copy.bootstrap());
    let create = format!("link create l --from {a} --topics t --set-aside");
    ottla(a, "topic create t -p 1; produce t first")?;
    ottla(b, &create)?;
    soon_says(b, "consume t -e", "first")?;
    ottla(b, "link delete l")?;
    ottla(a, "produce t second")?;
    ottla(b, &create)?;
    soon_says(b, "consume t -e", "second")?;
    ensure!(!ottla(b, "topic list")?.contains("set-aside"));
    Ok(())
}
