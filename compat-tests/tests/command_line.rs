//! Compares Ottla's replacements for Kafka's scripts with the real tools, and runs `ottla`'s own
//! commands against Apache Kafka.

use ottla_testkit::require;
use std::process::Command;

use anyhow::{Result, ensure};
use ottla_compat_tests::tools::Tools;
use ottla_testkit::broker::{Broker, ottla_binary};
use ottla_testkit::process::{run, run_ok};

const INPUT: &str = "h:1,g:2\ta\tone\nh:N\tb\tN\nx:y\td\tthree\tand more\n";
/// The calls to compare, with the tool names of `ToolScript.java`. Together they leave the broker
/// unchanged.
const CALLS: &str = "\
topics --list --exclude-internal
topics --create --topic orders --config retention.ms=-1 --config segment.ms=9000000 \
    --config cleanup.policy=delete --config max.message.bytes=50000
topics --create --topic a-name-that-is-rather-long --partitions 11 --replication-factor 1
topics --create --topic orders
topics --create --topic orders --if-not-exists
producer --topic orders --sync --command-property linger.ms=0 --reader-property parse.key=true \
    --reader-property parse.headers=true --reader-property null.marker=N < INPUT
topics --alter --topic orders --partitions 2
topics --list --topic ord.*,a-.*
topics --describe --topic orders
topics --describe --topic orders --topics-with-overrides
topics --describe --topic orders --at-min-isr-partitions
topics --describe --under-replicated-partitions
topics --describe --topic none
configs --alter --topic orders --add-config segment.ms=8000000,cleanup.policy=[compact,delete]
configs --alter --entity-type topics --entity-name orders --delete-config retention.ms
configs --describe --topic orders
configs --describe --topic orders --all
configs --describe --topic none
configs --alter --broker 1 --add-config log.cleaner.threads=2,a.secret=x
configs --alter --broker-defaults --add-config log.cleaner.threads=3
configs --describe --entity-type brokers
configs --alter --broker 1 --delete-config log.cleaner.threads,a.secret
configs --alter --entity-type brokers --entity-default --delete-config log.cleaner.threads
console --topic orders --from-beginning --group g --max-messages 3 --property print.key=true \
    --property print.timestamp=true --property print.offset=true --property print.headers=true \
    --property print.partition=true
console --topic orders --partition 0 --offset 1 --max-messages 2 --property null.literal=-
offsets --exclude-internal-topics
offsets --topic-partitions orders:0,a.*:2-4 --time earliest
offsets --topic orders --time 1000
groups --list
groups --list --state empty --type
groups --describe --group g --state --verbose
groups --describe --group g --members
groups --describe --group g --members --verbose
groups --reset-offsets --group g --topic orders:0 --shift-by -1 --execute
groups --reset-offsets --group g --topic orders:0 --to-earliest --export
groups --reset-offsets --group g --topic orders:0 --by-duration P1DT1H --dry-run
groups --reset-offsets --group g --topic orders:0 --to-datetime 2999-01-01T00:00:00.000+01:00
groups --reset-offsets --group g --topic a-name-that-is-rather-long:1 --to-latest --execute
groups --delete-offsets --group g --topic orders:1
groups --describe --all-groups
groups --delete --group g
versions
topics --delete --topic orders,a-.*
topics --delete --topic orders --if-exists";
/// The prefixes of the Java tools' warnings and stack traces.
const TALK: [&str; 8] = [
    "[",
    "WARN",
    "Warn:",
    "Option --",
    "The consumer rebalance",
    "Processed a total",
    "Consumer group '",
    "\tat ",
];

fn script(tool: &str) -> &'static str {
    match tool {
        "topics" => "kafka-topics",
        "configs" => "kafka-configs",
        "producer" => "kafka-console-producer",
        "console" => "kafka-console-consumer",
        "offsets" => "kafka-get-offsets",
        "groups" => "kafka-consumer-groups",
        _ => "kafka-broker-api-versions",
    }
}

/// Normalises output for an exact comparison by removing IDs, times, empty lines and APIs that the
/// broker does not serve.
fn comparable(text: &str) -> Vec<String> {
    let lines = text
        .lines()
        .take_while(|line| !["0", "1"].contains(line) && !line.contains("$Ended"));
    let is_talk =
        |line: &str| line.contains("Exception") || TALK.iter().any(|talk| line.starts_with(talk));
    let lines =
        lines.filter(|line| !line.is_empty() && !is_talk(line) && !line.contains("UNSUPPORTED"));
    let field = |field: &str| match field.split_once(':') {
        Some((name @ ("TopicId" | "CreateTime"), value)) => format!("{name}:{}", value.len()),
        _ => field.replace("],", "]"),
    };
    lines
        .map(|line| Vec::from_iter(line.split('\t').map(field)).join("\t"))
        .collect()
}

#[test]
fn the_stand_ins_print_what_kafkas_tools_print() -> Result<()> {
    require!(JAVA);
    let broker =
        Broker::start_ours(|settings| settings.with("group.initial.rebalance.delay.ms", 0))?;
    let input = broker.settings().folder.join("input");
    std::fs::write(&input, INPUT)?;
    let calls = CALLS
        .lines()
        .map(|call| call.split_once(' ').unwrap_or((call, "")));
    let (mut tools, mut kafkas) = (Tools::start(broker.bootstrap())?, Vec::new());
    for (tool, arguments) in calls.clone() {
        kafkas.push(comparable(&tools.call(
            tool,
            &arguments.replace("INPUT", &input.to_string_lossy()),
        )?));
    }
    drop(tools);
    ensure!(kafkas.concat().len() > 100, "{kafkas:#?}");
    let mut differences = String::new();
    for ((tool, arguments), kafkas) in calls.zip(kafkas) {
        let mut command = Command::new(ottla_binary()?);
        command.args([script(tool), "--bootstrap-server", broker.bootstrap()]);
        let (arguments, input) = arguments
            .strip_suffix(" < INPUT")
            .map_or((arguments, ""), |rest| (rest, INPUT));
        let output = run(command.args(arguments.split_whitespace()), input.as_bytes())?;
        let (ours, fails) = (
            comparable(&output.stdout),
            kafkas.concat().starts_with("Error"),
        );
        if ours != kafkas || output.status.success() == fails {
            differences += &format!(
                "{tool} {arguments}\nKafka: {kafkas:#?}\nours: {ours:#?}\n{}",
                output.stderr
            );
        }
    }
    ensure!(differences.is_empty(), "{differences}");
    Ok(())
}

#[test]
fn our_commands_work_against_apache_kafka() -> Result<()> {
    require!(JAVA);
    let kafka = Broker::start_apache_kafka(&[("offsets.topic.num.partitions".into(), "1".into())])?;
    let folder = tempfile::tempdir()?;
    std::fs::write(
        folder.path().join("t.yaml"),
        "topics: [{name: a, partitions: 2, config: {retention.ms: 1d}}]",
    )?;
    for (call, wanted) in [
        ("doctor", "nothing is wrong"),
        ("apply t.yaml", "1 topic changed"),
        ("bench produce a -n 500 -p 2 -o csv", "\n500,"),
        ("bench e2e a -n 100 -o csv", "\n100,"),
        ("apply t.yaml", "nothing to change"),
        ("topic copy a b", "600 records copied"),
        ("bench consume b --from-beginning -e -o csv", "\n600,"),
        ("group seek g --topic b --to start", "NEW-OFFSET"),
        ("top -o json", "\"lag\":600"),
        ("debug bundle", "broker-1/metrics.txt is missing"),
    ] {
        let mut command = Command::new(ottla_binary()?);
        command
            .args(["-b", kafka.bootstrap(), "--timeout", "60s"])
            .args(call.split(' '));
        let said = run_ok(command.current_dir(folder.path()), b"")?.all();
        ensure!(said.contains(wanted), "{call}: {said}");
    }
    Ok(())
}
