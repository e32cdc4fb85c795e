//! Tests `ottla state forget` against a search of all files that shares no code with the broker.

use std::collections::BTreeSet;
use std::io::Read;
use std::path::PathBuf;

use ottla_compat_tests::tier::{files, releases, with_tier};
use ottla_testkit::wait::eventually;
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer as _, ThreadedProducer};
use serde_json::{Value, json};

use super::*;

/// No four of its bytes occur elsewhere, so Snappy and LZ4 store its first occurrence as it is.
/// It sorts last, so it is also a bound in the tables' manifests.
const SECRET: &str = "~Zq7#xW9%kV";
const COMPACTED: &str = "-c cleanup.policy=compact -c file.delete.delay.ms=500";
const TABLE: &str = "-c ottla.table.commit.interval.ms=300 -c ottla.table.delete.lag.ms=500 \
    -c ottla.table.snapshot.retention.ms=1000";

/// Looks at the bytes, and into every gzip or zstd stream that begins anywhere in them.
fn has_secret(bytes: &[u8]) -> bool {
    (0..bytes.len()).any(|at| {
        let rest = &bytes[at..];
        let mut decoder: Box<dyn Read> = match rest {
            [0x1f, 0x8b, 8, ..] => Box::new(flate2::read::GzDecoder::new(rest)),
            [0x28, 0xb5, 0x2f, 0xfd, ..] => {
                Box::new(zstd::Decoder::new(rest).expect("a decoder").single_frame())
            }
            [b'~', ..] => return rest.starts_with(SECRET.as_bytes()),
            _ => return false,
        };
        let mut plain = Vec::new();
        let _ = decoder.read_to_end(&mut plain);
        has_secret(&plain)
    })
}

fn files_with_secret(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for path in std::fs::read_dir(folder)
        .into_iter()
        .flatten()
        .flatten()
        .map(|it| it.path())
    {
        found.extend(files_with_secret(&path));
        found.extend(Some(path).filter(|it| std::fs::read(it).is_ok_and(|it| has_secret(&it))));
    }
    found
}

/// Runs the command until it has this exit code, and its rows include those of `expected`, each
/// given as place and status. Returns all rows.
fn reports(bootstrap: &str, arguments: &str, code: i32, expected: &[&str]) -> Result<Vec<Value>> {
    eventually(|| {
        let output = try_ottla(&format!("state forget {arguments} -o json -b {bootstrap}"))?;
        let rows: Vec<Value> = serde_json::from_str(&output.stdout).unwrap_or_default();
        let name = |row: &Value| format!("{} {}", row["place"], row["status"]).replace('"', "");
        let names = BTreeSet::from_iter(rows.iter().map(name));
        let is_false = code != 0 && arguments.contains("--check") && output.status.success();
        assert!(!is_false, "{arguments}: {}", output.all());
        if output.status.code() != Some(code) || !expected.iter().all(|it| names.contains(*it)) {
            pace(Duration::from_millis(300));
            anyhow::bail!("{arguments}: {}: {}", output.status, output.all());
        }
        Ok(rows)
    })
}

fn with_stores(settings: Settings, folder: &Path) -> Settings {
    archiving(settings, folder.join("archive").display())
        .with("ottla.archive.keep.ms", 2000)
        .with("ottla.table.url", folder.join("tables").display())
        .with("transaction.state.log.num.partitions", 1)
}

fn single(folder: &Path, change: impl FnOnce(Settings) -> Settings) -> Result<Broker> {
    Broker::start(change(with_stores(Settings::new(folder)?, folder)))
}

#[test]
fn after_a_successful_check_no_file_and_no_restore_has_a_value_of_the_key() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let root = folder.path();
    let mut cluster = three(root, |settings| with_stores(settings, root))?;
    let b = &cluster.bootstrap.clone();
    let run = |line: &str| ottla(&format!("{line} -b {b}"));
    run(&format!(
        "topic create t -p 4 {COMPACTED} {TABLE} -c ottla.table=state -c ottla.state.index=true \
         -c ottla.state.window.ms=2000 -c min.cleanable.dirty.ratio=1"
    ))?;
    cluster.wait_until_whole("t")?;
    let value = SECRET.repeat(20);
    for (partition, codec) in [
        (0, "none"),
        (0, "lz4"),
        (0, "snappy"),
        (1, "gzip"),
        (2, "zstd"),
    ] {
        run(&format!(
            "produce t --partition {partition} -z {codec} -k alice {value}"
        ))?;
    }
    // Partition 3 has the value only in a transaction that is open, and later aborted.
    let settings = [
        ("transactional.id", "x"),
        ("transaction.timeout.ms", "600000"),
    ];
    for partition in 0..4 {
        client::change(b, "t", partition, &format!("bob{partition}=kept"))?;
    }
    let producer: ThreadedProducer<DefaultProducerContext> =
        client::config(b, &settings).create()?;
    producer.init_transactions(TIMEOUT)?;
    producer.begin_transaction()?;
    let record = BaseRecord::to("t")
        .partition(3)
        .key("alice")
        .payload(SECRET);
    producer.send(record).map_err(|(error, _)| error)?;
    producer.flush(TIMEOUT)?;
    run("state snapshot t")?;

    let places = [
        "window has",
        "journal has",
        "snapshot has",
        "archive has",
        "table has",
    ];
    let rows = reports(b, "t alice", 0, &places)?;
    ensure!(
        rows.iter().filter(|it| it["place"] == "window").count() == 12,
        "{rows:#?}"
    );
    eventually(|| {
        let found = format!("{:?}", files_with_secret(root));
        for part in "t-0/0 t-1/0 t-2/0 t-3/0 journal snapshots /1/0 /3/0 .parquet .avro".split(' ')
        {
            ensure!(found.contains(part), "{part} is not in {found}");
        }
        Ok(())
    })?;
    // Partition 1 now has the value only below its log start offset.
    run("topic config t --set cleanup.policy=compact,delete")?;
    eventually(|| run("topic trim t:1 --before 1 --yes"))?;
    ensure!(run("state get t alice --raw")?.contains(SECRET));
    producer.abort_transaction(TIMEOUT)?;

    // A broker that misses the request compacts when it is back.
    cluster.take(3)?.stop()?;
    cluster.wait_until_replaced(3, "t")?;
    reports(b, "t alice --yes", 7, &["broker not reached"])?;
    reports(b, "t nobody --check", 7, &["broker not reached"])?;
    cluster.begin(3)?;
    cluster.wait_until_ready()?;
    reports(b, "t alice --check", 0, &[])?;
    assert_eq!(files_with_secret(root), Vec::<PathBuf>::new());
    ensure!(run("state forget t alice --yes")?.contains("nothing was written"));

    for (name, option) in [("latest", ""), ("all", " --all-records")] {
        // A prune may remove the backup during the restore.
        let mut attempts = 0..;
        let state = eventually(|| {
            let name = format!("{name}{}", attempts.next().unwrap_or(0));
            run(&format!(
                "backup restore --rename t={name} --no-groups{option}"
            ))?;
            run(&format!("state dump {name}"))
        })?;
        ensure!(
            state.matches("kept").count() == 4 && !state.contains("alice"),
            "{state}"
        );
    }
    assert_eq!(files_with_secret(root), Vec::<PathBuf>::new());
    Ok(())
}

#[test]
fn files_that_only_an_operator_removes_fail_the_check_and_stay() -> Result<()> {
    let broker = Broker::start_ours(|settings| settings.with("log.cleaner.backoff.ms", 100))?;
    let b = broker.bootstrap();
    let data = broker.settings().data();
    // A topic that was copied with its settings may have an offset that is not its own.
    ottla(&format!(
        "topic create t -p 1 {COMPACTED} -c ottla.compact.to=0:999 -b {b}"
    ))?;
    client::change(b, "t", 0, &format!("alice={SECRET} bob=kept"))?;
    let log = "00000000000000000000.log";
    let segment = std::fs::read(data.join("t-0").join(log))?;
    let journal = std::fs::read(data.join("ottla-journal-0"))?;
    let rows = reports(b, "t alice --check", 8, &["replica has"])?;
    ensure!(rows.iter().all(|it| it["gone_by"].is_null()), "{rows:?}");
    reports(b, "t alice --yes", 0, &["replica has"])?;
    reports(b, "t alice --check", 0, &[])?;
    reports(b, "misspelled alice --check", 3, &[])?;

    let id = "0123456789abcdef0123456789abcdef";
    for (path, bytes, code, row) in [
        (
            format!("quarantine/t-0/1/{log}"),
            &segment[..],
            8,
            "quarantine has",
        ),
        (
            format!("t-0/quarantine/{log}.9-99"),
            &segment[9..],
            7,
            "quarantine may have",
        ),
        (format!("t-0/{log}.salvaged"), &segment, 8, "quarantine has"),
        (
            format!("t-0/{log}.deleted"),
            &segment,
            8,
            "removed files has",
        ),
        (format!("t-0/{log}.swap"), &segment, 8, "replica has"),
        (format!("t-0.{id}-future/{log}"), &segment, 8, "replica has"),
        (
            format!("t-0.{id}-delete/{log}"),
            &segment,
            8,
            "removed files has",
        ),
        (
            format!("t-7.{id}-stray/{log}"),
            &segment,
            8,
            "stray folder has",
        ),
        (
            format!("ottla-leftovers.{id}-stray/t-0/{log}"),
            &segment,
            8,
            "stray folder has",
        ),
        (
            format!("ottla-journal.{id}-stray/ottla-journal-0"),
            &journal,
            8,
            "journal has",
        ),
        (
            "ottla-journal-1.salvaged".to_owned(),
            &journal[9..],
            7,
            "journal may have",
        ),
    ] {
        let path = data.join(path);
        std::fs::create_dir_all(path.parent().context("a folder")?)?;
        std::fs::write(&path, bytes)?;
        try_ottla(&format!("state forget t alice --yes -b {b}"))?;
        reports(b, "t alice --check", code, &[row])?;
        std::fs::remove_file(path)?;
    }
    reports(b, "t alice --check", 0, &[]).map(drop)
}

#[test]
fn a_window_a_deleted_topic_and_their_copies_keep_the_value() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let root = folder.path();
    let broker = single(root, |it| {
        it.with("ottla.deleted.topics.retention.ms", 3_600_000)
    })?;
    let b = broker.bootstrap();
    let run = |line: &str| ottla(&format!("{line} -b {b}"));
    run(&format!(
        "topic create t -p 1 {COMPACTED} {TABLE} -c ottla.table=log \
         -c ottla.state.window.ms=3600000"
    ))?;
    client::change(b, "t", 0, &format!("alice={SECRET}"))?;
    let window_end = std::time::SystemTime::now() + Duration::from_secs(3600);
    for _ in 0..2 {
        let rows = reports(
            b,
            "t alice --yes",
            7,
            &["window has", "archive has", "table has"],
        )?;
        let gone = humantime::parse_rfc3339(rows[0]["gone_by"].as_str().context("a time")?)?;
        ensure!(
            (window_end..window_end + 10 * TIMEOUT).contains(&gone),
            "{rows:?}"
        );
        ensure!(format!("{rows:?}").contains("ottla.table.retention.ms=-1"));
    }
    ensure!(
        client::watermarks(b, "t", 0)? == (0, 2),
        "one tombstone is enough"
    );
    run("topic delete t --yes")?;
    let places = ["deleted topic has", "archive has", "table has"];
    reports(b, "t alice --check", 8, &places)?;
    run("topic create t -p 1")?;
    reports(b, "t alice --check", 8, &places)?;

    reports(b, "t bob --check", 0, &[])?;
    let topics = files_with_secret(&root.join("archive/topics"));
    std::fs::copy(&topics[0], root.join("archive/.partial/left"))?;
    reports(b, "t bob --check", 7, &["archive may have"])?;
    for store in ["archive", "tables"] {
        std::fs::rename(root.join(store), root.join(format!("{store}-away")))?;
    }
    reports(
        b,
        "t bob --check",
        7,
        &["archive not reached", "table not reached"],
    )
    .map(drop)
}

#[test]
fn a_key_with_a_schema_is_found_in_all_its_versions() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let root = folder.path();
    let broker = single(root, |it| it)?;
    let b = broker.bootstrap();
    let run = |line: &str| ottla(&format!("{line} -b {b}"));
    run(&format!(
        "topic create t -p 2 {COMPACTED} {TABLE} -c ottla.table=state"
    ))?;
    let file = root.join("key.avsc");
    for added in ["", r#",{"name":"shop","type":"string","default":"a"}"#] {
        let fields = format!(r#"[{{"name":"id","type":"int"}}{added}]"#);
        std::fs::write(
            &file,
            format!(r#"{{"type":"record","name":"K","fields":{fields}}}"#),
        )?;
        run(&format!("schema create t-key {}", file.display()))?;
        run(&format!(
            r#"produce t --key-schema t-key -k {{"id":1}} {SECRET}"#
        ))?;
        run(r#"produce t --key-schema t-key -k {"id":2} kept"#)?;
    }
    run(r#"produce t --key-schema t-key -k {"id":1,"shop":"b"} kept"#)?;
    let with_header = Record {
        key: Some(vec![2]),
        headers: vec![("__key_schema_id".into(), vec![0, 0, 0, 0, 1].into())],
        ..client::value_record(SECRET.as_bytes())
    };
    client::produce(b, "t", 0, &[with_header], &[])?;
    run(&format!("topic create log -p 1 {TABLE} -c ottla.table=log"))?;
    run(r#"produce log -k "anna" kept"#)?;
    reports(b, "log anna --check", 7, &["table may have"])?;
    let key = r#"t {"id":1} --key-schema t-key"#;
    reports(b, key, 0, &["replica has", "archive has", "table has"])?;
    reports(
        b,
        r#"t {"id":1} --check"#,
        7,
        &["replica may have", "table may have"],
    )?;
    reports(b, &format!("{key} --yes"), 0, &[])?;
    reports(b, &format!("{key} --check"), 0, &[])?;
    assert_eq!(files_with_secret(root), Vec::<PathBuf>::new());
    ensure!(run("state dump t")?.matches("kept").count() == 3);
    Ok(())
}

#[test]
fn a_key_that_means_several_keys_erases_none_of_the_others() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let broker = single(folder.path(), |it| it)?;
    let b = broker.bootstrap();
    let run = |line: &str| ottla(&format!("{line} -b {b}"));
    let register = |subject: &str, name: &str, text: &str| {
        let file = folder.path().join(name);
        std::fs::write(&file, text)?;
        run(&format!("schema create {subject} {}", file.display()))
    };
    run(&format!("topic create a -p 1 {COMPACTED}"))?;
    for default in [None, Some("eu"), Some("us")] {
        let mut fields = vec![json!({"name": "id", "type": "int"})];
        fields.extend(default.map(|it| json!({"name": "t", "type": "string", "default": it})));
        let schema = json!({"type": "record", "name": "K", "fields": fields});
        register("a-key", "key.avsc", &schema.to_string())?;
        let value = default.unwrap_or("first");
        run(&format!(
            r#"produce a --key-schema a-key -k {{"id":1}} of-{value}"#
        ))?;
    }
    reports(b, r#"a {"id":1} --key-schema a-key --yes"#, 2, &[])?;
    reports(
        b,
        r#"a {"id":1,"t":"us"} --key-schema a-key --yes"#,
        7,
        &["replica may have"],
    )?;
    let state = run("state dump a")?;
    ensure!(["of-first", "of-eu", "of-us"].map(|it| state.contains(it)) == [true, true, false]);

    run(&format!(
        "topic create p -p 1 {COMPACTED} {TABLE} -c ottla.table=state"
    ))?;
    let text = r#"syntax = "proto3"; message O { int32 id = 1; } message K { int32 id = 1; }"#;
    register("p-key", "key.proto", text)?;
    let key = r#"{"id":1} --key-schema p-key"#;
    for name in ["O", "K"] {
        run(&format!(
            "produce p -k {key} --key-message {name} of-{name}"
        ))?;
    }
    reports(b, &format!("p {key} --yes"), 2, &[])?;
    // A table cannot tell the two messages apart, so its deadline passes.
    let rows = reports(
        b,
        &format!("p {key} --key-message K --yes"),
        7,
        &["table has"],
    )?;
    ensure!(format!("{rows:?}").contains("overdue"), "{rows:?}");
    let state = run("state dump p")?;
    ensure!(state.contains("of-O") && !state.contains("of-K"), "{state}");

    let text = r#"syntax = "proto3"; message K { map<int32, int32> m = 1; repeated int32 r = 2; }"#;
    register("m-key", "key.proto", text)?;
    register("n-key", "key.avsc", r#"{"type": "map", "values": "int"}"#)?;
    register("u-key", "key.avsc", r#"["int", "long"]"#)?;
    run(r#"state forget p {"long":5} --key-schema u-key"#)?;
    for (subject, key, cause) in [
        ("m", r#"{"m":{"1":1,"2":2}}"#, "several encodings"),
        ("m", r#"{"r":[1,2]}"#, "several encodings"),
        ("n", r#"{"a":1,"b":2}"#, "several encodings"),
        ("u", "5", r#"name the branch, as in {"int":5}"#),
    ] {
        let output = try_ottla(&format!(
            "state forget p {key} --key-schema {subject}-key --check -b {b}"
        ))?;
        ensure!(
            !output.status.success() && output.all().contains(cause),
            "{}",
            output.all()
        );
    }
    Ok(())
}

#[test]
fn a_tiered_topic_gets_no_tombstone_and_is_clean_after_its_retention() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let root = folder.path();
    let broker = single(root, |it| with_tier(it, root.join("archive").display()))?;
    let b = broker.bootstrap();
    let run = |line: &str| ottla(&format!("{line} -b {b}"));
    run(
        "topic create t -p 1 -c remote.storage.enable=true -c local.retention.ms=1 \
         -c retention.ms=-1 -c segment.ms=100 -c file.delete.delay.ms=0",
    )?;
    client::change(b, "t", 0, &format!("alice={SECRET}"))?;
    releases(broker.settings(), "t-0", 1)?;
    ensure!(committed_count(b)? == 1 && !files(&root.join("archive"), "root").is_empty());
    reports(b, "t alice", 0, &["tier has", "tier cache has"])?;
    reports(b, "t alice --yes", 7, &["tier has"])?;
    ensure!(committed_count(b)? == 1);
    run("topic config t --set retention.ms=1")?;
    reports(b, "t alice --check", 0, &[])?;
    assert_eq!(files_with_secret(root), Vec::<PathBuf>::new());
    Ok(())
}

fn committed_count(bootstrap: &str) -> Result<usize> {
    Ok(client::read_to_end(bootstrap, "t", 0, &[])?.len())
}

mod long {
    use super::*;

    #[test]
    fn a_bucket_is_searched_and_one_that_fails_is_not_reached() -> Result<()> {
        require!(S3_SERVER, CURL);
        let s3 = S3::begin()?;
        s3.wait_until_ready()?;
        let proxy = Proxy::start(s3.port)?;
        let broker = Broker::start_ours(|settings| {
            to_bucket(settings, proxy.port)
                .with("ottla.archive.options", "timeout_ms=2000,retries=0")
                .with("ottla.archive.keep.ms", 1000)
        })?;
        let b = broker.bootstrap();
        ottla(&format!("topic create t -p 1 {COMPACTED} -b {b}"))?;
        client::change(b, "t", 0, "alice=1 bob=2")?;
        reports(b, "t alice", 0, &["archive has"])?;
        reports(b, "t alice --yes", 0, &[])?;
        reports(b, "t alice --check", 0, &[])?;
        proxy.plan().always = Some(Mishap::Status(503));
        reports(b, "t alice --check", 7, &["archive not reached"]).map(drop)
    }
}
