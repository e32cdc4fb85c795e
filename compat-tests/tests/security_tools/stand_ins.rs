//! Compares Ottla's replacements for `kafka-acls`, `kafka-configs` and `kafka-storage format
//! --add-scram` with Kafka's own tools.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use ottla_compat_tests::tools::Tools;
use ottla_testkit::broker::{Broker, Settings, ottla_binary};
use ottla_testkit::process::{Output, cache, run};
use ottla_testkit::recorded::{Answers, compare_with_kafka};
use ottla_testkit::require;

use super::{Side, secured};

/// A call that begins with `!` is expected to fail.
const ACL_CALLS: &str = "\
--list
--add --allow-principal User:app --producer --topic orders --topic refunds --group unused
--add --allow-principal User:app --producer --consumer --topic orders --group g
--add --allow-principal User:job --producer --idempotent --transactional-id tx --topic or \
    --resource-pattern-type PREFIXED
--add --allow-principal User:a --allow-principal User:CN=b,O=c --allow-host 127.0.0.2 \
    --allow-host 127.0.0.3 --operation Read --operation describeconfigs --topic orders --group g
--add --allow-principal User:* --deny-principal User:a --deny-host 127.0.0.4 --topic *
--add --allow-principal User:a --operation ClusterAction --cluster kafka-cluster
--add --allow-principal User:a --operation Describe --delegation-token t
--add --allow-principal User:a --operation TwoPhaseCommit --transactional-id tx
--add --allow-principal User:a --operation CreateTokens --user-principal User:x
--list --topic orders --group g
--list --cluster
--list --topic or --resource-pattern-type any
--list --topic orders --resource-pattern-type match
--list --principal User:app --principal User:none
!--add --topic orders
!--add --allow-principal User:a
!--add --allow-principal a --topic orders
!--add --allow-principal User:a --operation Write --group g
!--add --allow-principal User:a --operation Fly --topic orders
!--add --allow-principal User:a --topic orders --resource-pattern-type match
!--add --allow-principal User:a --cluster --resource-pattern-type prefixed
!--add --allow-principal User:a --consumer --topic orders
!--add --allow-principal User:a --consumer --topic orders --group g --cluster
!--add --allow-principal User:a --producer --operation Read --topic orders
!--add --allow-principal User:a --idempotent --topic orders
!--add --deny-principal User:a --producer --topic orders
!--add --allow-principal User:a --topic orders --principal User:a
!--list --allow-principal User:a
!--remove --force
!--remove --topic orders
--remove --force --allow-principal User:a --operation Read --topic orders
--remove --force --allow-principal User:a --allow-host 127.0.0.2 --operation Read --topic orders
--remove --force --allow-principal User:app --topic orders
--remove --force --allow-principal User:app --consumer --topic orders --group g --cluster --producer
--remove --force --allow-principal User:job --operation Write --topic orders \
    --resource-pattern-type match
--remove --force --group g
--remove --force --topic orders --resource-pattern-type match";

fn broker_with_acls() -> Result<Broker> {
    let authorizer = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";
    Broker::start_ours(|settings| {
        settings
            .with("authorizer.class.name", authorizer)
            .with("super.users", "User:ANONYMOUS")
    })
}

/// Returns the output's lines sorted, because Kafka prints hash sets. Leading spaces are removed,
/// because the first entry of a set has one.
fn sorted_lines(text: &str) -> Vec<&str> {
    let lines = text.lines().filter(|line| !line.contains("$Ended"));
    let mut lines = Vec::from_iter(lines.map(|line| line.trim_start_matches(' ')));
    lines.sort_unstable();
    lines
}

#[test]
fn the_stand_in_for_kafka_acls_prints_and_changes_what_kafkas_tool_does() -> Result<()> {
    require!(JAVA);
    let (here, there) = (broker_with_acls()?, broker_with_acls()?);
    let (mut tools, binary) = (Tools::start(there.bootstrap())?, ottla_binary()?);
    let stand_in = |arguments: &str| {
        let mut command = Command::new(&binary);
        command.args(["kafka-acls", "--bootstrap-server", here.bootstrap()]);
        run(command.args(arguments.split(' ')), b"")
    };
    for call in ACL_CALLS.lines() {
        let (fails, arguments) = (call.starts_with('!'), call.trim_start_matches('!'));
        let (ours, kafkas) = (stand_in(arguments)?, tools.call("acls", arguments)?);
        let both = format!("{call}\nours: {}\nKafka: {kafkas}", ours.all());
        ensure!(ours.status.success() != fails, "{both}");
        ensure!(kafkas.contains("$Ended: 1") == fails, "{both}");
        ensure!(
            fails || sorted_lines(&ours.stdout) == sorted_lines(&kafkas),
            "{both}"
        );
        let (ours, kafkas) = (stand_in("--list")?.stdout, tools.call("acls", "--list")?);
        ensure!(
            sorted_lines(&ours) == sorted_lines(&kafkas),
            "after {call}\nours: {ours}\nKafka: {kafkas}"
        );
    }
    Ok(())
}

/// A call that begins with `!` is expected to fail.
const CONFIG_CALLS: &str = "\
--describe --entity-type users
--alter --entity-type users --entity-name ann --add-config SCRAM-SHA-256=[password=a,b=c]
--alter --user ann --add-config SCRAM-SHA-512=[iterations=8192,password=secret]
--alter --user bob --add-config SCRAM-SHA-512=[password=secret]
--alter --user ann --add-config producer_byte_rate=10485760,request_percentage=9.5
--alter --user-defaults --add-config consumer_byte_rate=100000000
--alter --entity-type users --entity-name ann --entity-type clients --entity-default \
    --add-config producer_byte_rate=1024
--alter --entity-type clients --entity-default --entity-type users --entity-name bob \
    --add-config producer_byte_rate=2048
--alter --user ann --client c --add-config consumer_byte_rate=1
--alter --client c --add-config consumer_byte_rate=2
--alter --entity-type ips --entity-name 10.0.0.7 --add-config connection_creation_rate=5
--alter --ip-defaults --add-config connection_creation_rate=50
--describe --entity-type users
--describe --entity-type users --entity-name ann
--describe --user nobody
--describe --entity-type users --entity-default
--describe --entity-type users --entity-type clients
--describe --entity-type users --entity-name ann --entity-type clients
--describe --entity-type clients
--describe --entity-type ips
--describe --ip 10.0.0.7
!--alter --user ann --add-config SCRAM-SHA-256=[secret]
!--alter --user ann --add-config SCRAM-SHA-256=[iterations=100,password=secret]
!--alter --user ann --add-config SCRAM-SHA-256=[password=secret],producer_byte_rate=1
!--alter --user-defaults --add-config SCRAM-SHA-256=[password=secret]
!--alter --client c --add-config SCRAM-SHA-256=[password=secret]
!--alter --user ann --add-config retention.ms=1
!--alter --user ann --add-config producer_byte_rate=fast
!--alter --user bob --delete-config SCRAM-SHA-256
!--alter --entity-type users --add-config producer_byte_rate=1
!--alter --entity-type users --entity-name ann --entity-type topics --entity-name t \
    --add-config producer_byte_rate=1
!--alter --user bob --delete-config producer_byte_rate
--alter --user ann --delete-config producer_byte_rate --add-config consumer_byte_rate=3
--alter --user ann --delete-config SCRAM-SHA-256
--describe --entity-type users";

#[test]
fn the_stand_in_for_kafka_configs_manages_users_and_quotas_as_kafkas_tool_does() -> Result<()> {
    require!(JAVA);
    let (here, there) = (broker_with_acls()?, broker_with_acls()?);
    let (mut tools, binary) = (Tools::start(there.bootstrap())?, ottla_binary()?);
    // Kafka prints the values of an entity in the order of a hash table.
    let words = |text: &str| text.replace(" are ", "\n").replace(", ", "\n");
    for call in CONFIG_CALLS.lines() {
        let (fails, arguments) = (call.starts_with('!'), call.trim_start_matches('!'));
        let mut command = Command::new(&binary);
        command.args(["kafka-configs", "--bootstrap-server", here.bootstrap()]);
        let ours = run(command.args(arguments.split(' ')), b"")?;
        let kafkas = tools.call("configs", arguments)?;
        let both = format!("{call}\nours: {}\nKafka: {kafkas}", ours.all());
        ensure!(
            ours.status.success() != fails && kafkas.contains("$Ended: 1") == fails,
            "{both}"
        );
        let is_equal = sorted_lines(&words(&ours.stdout)) == sorted_lines(&words(&kafkas));
        ensure!(fails || is_equal, "{both}");
    }
    Ok(())
}

const USERS: [&str; 3] = [
    "SCRAM-SHA-256=[name=u,password=u]",
    r#"SCRAM-SHA-512=[name="u",iterations=5000,password="a=b"]"#,
    // The password is "salted".
    "SCRAM-SHA-256=[name=salted,iterations=8192,salt=cGVwcGVyIGFuZCBzYWx0,\
     saltedpassword=Wmd3Mj6Wq1nl/x3Fr6Gzl5yPMxt27Rf2Aa6opwfVTHs=]",
];
const WRONG_USERS: [&str; 4] = [
    "SCRAM-SHA-1=[name=u,password=hidden]",
    "SCRAM-SHA-256=[name=u,password=a,hidden]",
    "SCRAM-SHA-256=[name=u,password=hidden,iterations=4095]",
    "SCRAM-SHA-256=[name=u,saltedpassword=hiddenAA]",
];
const LOGINS: &str = "\
admin configs --user u --describe => SCRAM-SHA-512=iterations=5000
admin configs --user salted --describe => SCRAM-SHA-256=iterations=8192
u tokens --describe => tokens : 0
salted tokens --describe => tokens : 0
admin configs --user salted --alter --delete-config SCRAM-SHA-256 => Completed";

fn format(mut tool: Command, settings: &Settings, users: &[&str]) -> Result<Output> {
    let file = settings.folder.join("format.properties");
    let properties = format!(
        "node.id=1\nprocess.roles=broker,controller\ncontroller.listener.names=CONTROLLER\n\
         listeners=PLAINTEXT://127.0.0.1:9092,CONTROLLER://127.0.0.1:9093\n\
         controller.quorum.voters=1@127.0.0.1:9093\nlog.dirs={}\n",
        settings.data().display()
    );
    std::fs::write(&file, properties)?;
    tool.args(["format", "-t", "MkU3OEVBNTcwNTJENDM2Qk", "-c"])
        .arg(file);
    tool.args(users.iter().flat_map(|user| ["--add-scram", user]));
    run(&mut tool, b"")
}

fn storage_stand_in(binary: &Path) -> Command {
    let mut command = Command::new(binary);
    command.arg("kafka-storage");
    command
}

fn storage_tool() -> Command {
    let mut java = Command::new("java");
    java.args(["-XX:TieredStopAtLevel=1", "-cp"]);
    java.arg(cache().join("kafka/cp/*"))
        .arg("kafka.tools.StorageTool");
    java
}

/// Formats the directory of `settings` with each wrong user, and then with the right ones. Returns
/// which calls succeeded. `check_refusal` gets the output for each wrong user.
fn format_all(
    tool: impl Fn() -> Command,
    settings: &Settings,
    check_refusal: impl Fn(&Output) -> Result<()>,
) -> Result<Answers> {
    let mut answers = Answers::new();
    for users in WRONG_USERS.chunks(1).chain([&USERS[..]]) {
        let output = format(tool(), settings, users)?;
        let is_right = users == USERS;
        ensure!(output.status.success() == is_right, "{}", output.all());
        if !is_right {
            check_refusal(&output)?;
        }
        let call = format!("format --add-scram {}", users.join(" "));
        let outcome = if is_right { "accepted" } else { "refused" };
        answers.push((call, outcome.to_owned()));
    }
    Ok(answers)
}

#[test]
fn users_of_add_scram_log_in_as_with_kafka_and_one_that_is_deleted_stays_so() -> Result<()> {
    require!(JAVA);
    let (here, binary) = (tempfile::tempdir()?, ottla_binary()?);
    let (settings, address) = secured(here.path())?;
    let check_refusal = |output: &Output| {
        let said = output.all();
        ensure!(
            output.stderr.contains("invalid --add-scram value"),
            "{said}"
        );
        ensure!(!said.contains("hidden") && !settings.data().exists());
        Ok(())
    };
    let formats = format_all(|| storage_stand_in(&binary), &settings, check_refusal)?;
    let (broker, mut ours) = (Broker::start(settings)?, Side::new(&address, here.path())?);
    let logins = ours.play(LOGINS)?;
    compare_with_kafka("add-scram", &[&formats[..], &logins].concat(), || {
        let there = tempfile::tempdir()?;
        let (settings, address) = secured(there.path())?;
        let formats = format_all(storage_tool, &settings, |_| Ok(()))?;
        let _kafka = super::start_kafka(settings)?;
        Ok([formats, Side::new(&address, there.path())?.replay(&logins)?].concat())
    })?;

    let _broker = Broker::start(broker.kill()?)?;
    let left = ours.call("admin configs --entity-type users --describe")?;
    ensure!(left.contains("'u'") && !left.contains("salted"), "{left}");
    Ok(())
}
