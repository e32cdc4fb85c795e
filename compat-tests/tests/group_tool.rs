//! Checks that `kafka-consumer-groups`, and Kafka's own formatters for `__consumer_offsets`, print
//! the same against this broker as against Apache Kafka.
//!
//! One script of tool calls and client actions runs, and the output is compared call by call with
//! Kafka's recorded output. Member IDs, ports and column padding are removed first. The lines of
//! each call are sorted, because the tool prints them in hash map order.

use anyhow::{Result, ensure};
use ottla_compat_tests::groups::clients::{GROUP_CLIENTS, GroupClient};
use ottla_compat_tests::groups::{Kind, Stage};
use ottla_compat_tests::rust_client as client;
use ottla_compat_tests::tools::Tools;
use ottla_testkit::broker::Broker;
use ottla_testkit::recorded::{Answers, compare_with_kafka};
use ottla_testkit::require;
use ottla_testkit::wait::eventually;

/// The timestamp of the first record, far in the past. Records are one second apart.
const BASE_MS: i64 = 1_700_000_000_000;
/// Disables retention, which would delete these old records.
const KEPT: [(&str, &str); 1] = [("retention.ms", "-1")];

/// The tools for one broker, and their recorded output.
struct Tool {
    tools: Tools,
    port: String,
    /// Every call with its output.
    said: Answers,
}

impl Tool {
    fn start(bootstrap: &str) -> Result<Tool> {
        Ok(Tool {
            tools: Tools::start(bootstrap)?,
            port: bootstrap.rsplit(':').next().unwrap_or_default().to_owned(),
            said: Vec::new(),
        })
    }

    /// Calls the tool and keeps what it printed for the comparison.
    fn call(&mut self, arguments: &str) -> Result<()> {
        let text = self.tools.call("groups", arguments)?;
        let mut lines: Vec<String> = text
            .lines()
            .filter(|line| !line.starts_with("\tat "))
            .map(|line| line.replace(&self.port, "PORT"))
            .map(|line| normal(&line))
            .filter(|line| !line.is_empty())
            .collect();
        lines.sort();
        self.said.push((arguments.to_owned(), lines.join("\n")));
        Ok(())
    }
}

/// Collapses whitespace and replaces client-generated IDs with placeholders.
fn normal(line: &str) -> String {
    let is_uuid = |word: &str| {
        let dashes = word.bytes().filter(|byte| *byte == b'-').count();
        word.len() >= 36 && dashes >= 4 && word.bytes().any(|byte| byte.is_ascii_digit())
    };
    let words = line.split_whitespace().map(|word| {
        let own = word.trim_end_matches([',', '.', ')']);
        let id = own.len().checked_sub(36).and_then(|at| own.get(at..));
        match id {
            Some(id) if is_uuid(id) => word.replace(id, "UUID"),
            _ if is_base64_of_sixteen_bytes(own) => "ID".into(),
            _ => word.to_owned(),
        }
    });
    words.collect::<Vec<_>>().join(" ")
}

/// Recognises a KIP-848 member ID. About 2% of them contain no digit.
fn is_base64_of_sixteen_bytes(word: &str) -> bool {
    let is_sign = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
    word.len() == 22 && word.bytes().all(is_sign) && word.ends_with(['A', 'Q', 'g', 'w'])
}

#[test]
fn ids_that_a_client_made_up_are_taken_out_whatever_they_are_made_of() {
    let line = "modern  orders 0 eK_WUnRCQOOLPuwKkUidAA, 3f2Zb1LKRYyXw0qC-9aLtg CURRENT-OFFSET";
    assert_eq!(normal(line), "modern orders 0 ID ID CURRENT-OFFSET");
}

/// Records the output of Kafka's `__consumer_offsets` formatters for the script's groups.
fn records(tool: &mut Tool, bootstrap: &str) -> Result<()> {
    let count = client::read_to_end(bootstrap, "__consumer_offsets", 0, &[])?.len();
    for formatter in ["OffsetsMessageFormatter", "GroupMetadataMessageFormatter"] {
        let arguments = format!(
            "--topic __consumer_offsets --partition 0 --offset earliest --max-messages {count} \
             --formatter org.apache.kafka.tools.consumer.{formatter}"
        );
        let text = tool.tools.call("console", &arguments)?;
        // The JSON objects are not separated by newlines.
        let objects = text.split("{\"key\":").filter(|object| {
            let ours = |group: &str| object.contains(&format!("\"group\":\"{group}\""));
            ours("idle") || ours("active")
        });
        // Ignore generation 0: Kafka also writes a record for a group that has no generation yet.
        let objects = objects.filter(|object| !object.contains("\"generation\":0"));
        let mut lines: Vec<String> = objects.map(without_chance).collect();
        ensure!(!lines.is_empty(), "{formatter} sees nothing:\n{text}");
        lines.sort();
        tool.said.push((formatter.to_owned(), lines.join("\n")));
    }
    Ok(())
}

/// Removes the parts of a record that vary between runs: times, topic and member IDs, and their
/// Base64 encodings.
fn without_chance(object: &str) -> String {
    let object = object.split('\n').next().unwrap_or_default();
    // The console consumer's last message follows on the same line.
    let object = object.split("Processed a total").next().unwrap_or_default();
    let by_chance = [
        "\"commitTimestamp\":",
        "\"currentStateTimestamp\":",
        "\"topicId\":\"",
        "\"leader\":\"",
        "\"memberId\":\"",
    ];
    let fields = object.split(',').map(|field| {
        let name = by_chance.iter().find(|name| field.contains(**name));
        name.map_or_else(|| field.to_owned(), |name| format!("{name} something"))
    });
    fields.collect::<Vec<_>>().join(",")
}

/// Returns the client of the matrix row with this name.
fn client_of(name: &str) -> &'static GroupClient {
    let mut clients = GROUP_CLIENTS.iter();
    clients
        .find(|client| client.name == name)
        .expect("a row of this name")
}

/// Creates a topic whose three partitions have 10, 20 and 30 records, and a second topic.
fn fill(bootstrap: &str) -> Result<()> {
    client::create_topic(bootstrap, "orders", 3, &KEPT)?;
    client::create_topic(bootstrap, "other", 1, &KEPT)?;
    for partition in 0..3 {
        let records: Vec<_> = (0..10 * (i64::from(partition) + 1))
            .map(|second| client::Record {
                timestamp_ms: Some(BASE_MS + second * 1000),
                ..client::value_record(b"v")
            })
            .collect();
        client::produce(
            bootstrap,
            "orders",
            partition,
            &records,
            &[("batch.num.messages", "1")],
        )?;
    }
    let one = [client::value_record(b"v")];
    client::produce(bootstrap, "other", 0, &one, &[])?;
    Ok(())
}

const DESCRIBE: &[&str] = &[
    "--list",
    "--list --state",
    "--list --state Empty",
    "--list --state Stable",
    "--list --state Stable,Empty",
    "--list --state PreparingRebalance",
    "--list --type",
    "--list --type classic",
    "--list --type consumer",
    "--list --type classic --state Empty",
    "--describe --group idle",
    "--describe --group idle --offsets --verbose",
    "--describe --group idle --members",
    "--describe --group idle --state",
    "--describe --group active",
    "--describe --group active --offsets --verbose",
    "--describe --group active --members",
    "--describe --group active --members --verbose",
    "--describe --group active --state",
    "--describe --group active --state --verbose",
    "--describe --group modern",
    "--describe --group modern --offsets --verbose",
    "--describe --group modern --members",
    "--describe --group modern --members --verbose",
    "--describe --group modern --state",
    "--describe --group modern --state --verbose",
    "--describe --group idle --group active",
    "--describe --all-groups",
    "--describe --all-groups --members",
    "--describe --all-groups --state",
    "--describe --group nobody",
    "--describe --group nobody --members",
    "--describe --group nobody --state",
];

/// Offset reset calls. The group is described after each one.
const RESET: &[&str] = &[
    "--group idle --topic orders --to-earliest",
    "--group idle --topic orders --to-earliest --dry-run",
    "--group idle --topic orders --to-earliest --execute",
    "--group idle --topic orders --to-latest --execute",
    "--group idle --topic orders:0,2 --to-offset 5 --execute",
    "--group idle --topic orders --to-offset 15 --execute",
    "--group idle --topic orders --shift-by -3 --execute",
    "--group idle --topic orders --shift-by 1000 --execute",
    "--group idle --topic orders --shift-by -1000 --execute",
    "--group idle --topic orders --to-datetime 2023-11-14T22:13:25.500 --execute",
    "--group idle --topic orders --to-datetime 2023-11-14T22:13:35.000Z --execute",
    "--group idle --topic orders --to-datetime 2033-01-01T00:00:00.000 --execute",
    "--group idle --topic orders --by-duration P1D --execute",
    "--group idle --topic orders --by-duration P20000D --execute",
    "--group idle --all-topics --to-earliest --execute",
    "--group idle --topic orders --to-current --execute",
    "--group idle --topic other --to-latest --execute",
    "--group idle --topic nowhere --to-latest --execute",
    "--group idle --topic orders:7 --to-latest --execute",
    "--group nobody --topic orders --to-earliest --execute",
    "--group active --topic orders --to-earliest --execute",
    "--group modern --topic orders --to-earliest --execute",
    "--group idle --group nobody --topic orders --to-latest --execute",
    "--all-groups --topic orders --to-offset 7 --dry-run",
    "--group idle --topic orders --topic other --to-current --export",
    "--group idle --group nobody --topic orders --to-current --export",
];

const DELETE: &[&str] = &[
    "--delete-offsets --group idle --topic other",
    "--delete-offsets --group idle --topic orders:1",
    "--delete-offsets --group idle --topic orders:9",
    "--delete-offsets --group idle --topic nowhere",
    "--delete-offsets --group active --topic orders",
    "--delete-offsets --group active --topic other",
    "--delete-offsets --group modern --topic orders",
    "--delete-offsets --group modern --topic other",
    "--delete-offsets --group missing --topic orders",
    "--describe --group idle",
    "--describe --group active",
    "--delete --group active",
    "--delete --group modern",
    "--delete --group missing",
    "--delete --group nobody",
    "--delete --group idle --group active",
    "--list --state",
    "--delete --all-groups",
];

/// Runs the whole script against one broker.
fn carry_out(bootstrap: &str) -> Result<Answers> {
    fill(bootstrap)?;
    let mut tool = Tool::start(bootstrap)?;
    tool.call("--list")?;
    tool.call("--list --state")?;
    let mut modern = Stage::on_topic(client_of("java-consumer"), bootstrap, "orders");
    let new_member = modern.start(&[("group", "modern")])?;
    let mut stage = Stage::on_topic(client_of("rdkafka"), bootstrap, "orders");
    for (group, instance) in [("idle", None), ("active", Some("static-1"))] {
        let mut options = vec![("group", group)];
        options.extend(instance.map(|name| ("instance", name)));
        let member = stage.start(&options)?;
        stage.wait("60 records", |entries| {
            let own = entries.iter().filter(|(who, _)| *who == member);
            let records = own.filter(|(_, event)| event.kind == Kind::Record);
            (records.count() == 60).then_some(())
        })?;
        if group == "idle" {
            let before = stage.now();
            stage.tell(member, "commit a note")?;
            stage.wait("the commit", |entries| {
                let mut new = entries[before..].iter();
                new.any(|(_, event)| event.kind == Kind::Commit)
                    .then_some(())
            })?;
            stage.close(member)?;
        }
    }
    modern.wait("60 records", |entries| {
        let records = entries
            .iter()
            .filter(|(_, event)| event.kind == Kind::Record);
        (records.count() == 60).then_some(())
    })?;
    modern.tell(new_member, "commit")?;
    modern.wait("the commit", |entries| {
        let mut all = entries.iter();
        all.any(|(_, event)| event.kind == Kind::Commit)
            .then_some(())
    })?;
    for arguments in DESCRIBE {
        tool.call(arguments)?;
    }
    for arguments in RESET {
        tool.call(&format!("--reset-offsets {arguments}"))?;
        tool.call("--describe --group idle")?;
    }
    from_file(&mut tool)?;
    for arguments in DELETE {
        tool.call(arguments)?;
    }
    modern.close(new_member)?;
    tool.call("--describe --group modern")?;
    tool.call("--describe --group modern --state --verbose")?;
    tool.call("--delete --group modern")?;
    stage.close(1)?;
    // A static member stays in the group until its session ends.
    tool.call("--describe --group active --members")?;
    tool.call("--delete --group active")?;
    records(&mut tool, bootstrap)?;
    Ok(std::mem::take(&mut tool.said))
}

/// Resets offsets from plan files: one in the export format, and one that names groups.
fn from_file(tool: &mut Tool) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let plan = folder.path().join("plan.csv");
    for (groups, text) in [
        ("--group idle", "orders,0,3\norders,1,4\norders,2,500\n"),
        (
            "--group idle --group nobody",
            "idle,orders,0,1\nnobody,orders,2,2\n",
        ),
    ] {
        std::fs::write(&plan, text)?;
        let path = plan.display();
        for mode in ["--dry-run", "--execute"] {
            let call = format!("--reset-offsets {groups} --from-file {path} {mode}");
            let printed = tool.tools.call("groups", &call)?;
            let mut lines: Vec<String> = printed.lines().map(normal).collect();
            lines.sort();
            tool.said
                .push((format!("{groups} --from-file {mode}"), lines.join("\n")));
        }
        tool.call("--describe --group idle --group nobody")?;
    }
    Ok(())
}

#[test]
fn kafka_consumer_groups_prints_the_same_as_against_apache_kafka() -> Result<()> {
    require!(JAVA);
    let (key, one) = ("offsets.topic.num.partitions", "1");
    let broker = Broker::start_ours(|it| {
        it.with("group.initial.rebalance.delay.ms", 0)
            .with(key, one)
    })?;
    compare_with_kafka("group-tool", &carry_out(broker.bootstrap())?, || {
        let kafka = Broker::start_apache_kafka(&[(key.into(), one.into())])?;
        // Apache Kafka accepts requests shortly before it can create topics.
        eventually(|| client::create_topic(kafka.bootstrap(), "probe", 1, &[]))?;
        carry_out(kafka.bootstrap())
    })
}
