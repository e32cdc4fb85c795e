//! Compares `kafka-acls`, `kafka-configs` and `kafka-delegation-tokens` call by call on this broker
//! and on Apache Kafka. The long tier also adopts Kafka's directory, and checks that everything the
//! tools created is still there.

mod stand_ins;

use ottla_testkit::ports::free_port;
use ottla_testkit::recorded::{Answers, compare_with_kafka, settled_answer};
use ottla_testkit::require;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use ottla_compat_tests::tools::Tools;
use ottla_testkit::broker::{Broker, Settings};

const PLAIN: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required";
const SCRAM: &str = "org.apache.kafka.common.security.scram.ScramLoginModule required";

/// Each line has the calling user, the tool with its arguments, and after `=>` a fragment of the
/// expected output.
const SCRIPT: &str = "\
admin acls --add --allow-principal User:app --producer --topic orders => Adding ACLs
admin acls --add --deny-principal User:* --deny-host 10.0.0.7 --topic * => Adding ACLs
admin acls --add --allow-principal User:app --topic or --resource-pattern-type prefixed => PREFIXED
admin acls --add --allow-principal User:app --operation Read --group g => GROUP
admin acls --add --allow-principal User:job --operation CreateTokens --user-principal User:x => USER
admin acls --list => CREATE_TOKENS
admin acls --list --topic orders => WRITE
admin acls --list --topic orders --resource-pattern-type match => DENY
admin acls --list --topic or --resource-pattern-type any => PREFIXED
admin acls --remove --force --allow-principal User:app --operation Create --topic orders =>
admin acls --remove --force --group g =>
admin acls --list --principal User:app => WRITE
app acls --list => ClusterAuthorization
admin configs --user u --alter --add-config SCRAM-SHA-256=[iterations=8192,password=u] => Completed
admin configs --user u --alter --add-config SCRAM-SHA-512=[password=u] => Completed
admin configs --user u --alter --add-config SCRAM-SHA-512=[iterations=16385,password=u] => Unaccept
admin configs --user u --describe => SCRAM-SHA-512=iterations=4096
admin configs --user u --alter --delete-config SCRAM-SHA-512 => Completed
admin configs --user u --alter --delete-config SCRAM-SHA-512 => ResourceNotFound
admin configs --user u --alter --add-config producer_byte_rate=9,request_percentage=9.5 => Completed
admin configs --user u --client c --alter --add-config consumer_byte_rate=2048 => Completed
admin configs --user-defaults --alter --add-config controller_mutation_rate=10 => Completed
admin configs --client-defaults --alter --add-config consumer_byte_rate=4096 => Completed
admin configs --ip 10.0.0.7 --alter --add-config connection_creation_rate=5 => Completed
admin configs --user u --alter --add-config producer_byte_rate=1.5 => InvalidRequest
admin configs --user u --alter --add-config request_percentage=0 => InvalidRequest
admin configs --user u --describe => producer_byte_rate=9
admin configs --user u --alter --delete-config producer_byte_rate => Completed
admin configs --user-defaults --describe => controller_mutation_rate=10
app tokens --create --max-life-time-period -1 --owner-principal User:x => TokenAuthorization
job tokens --create --max-life-time-period -1 --owner-principal User:x => User:x User:job
job tokens --describe --owner-principal User:x => tokens : 1
app tokens --describe --owner-principal User:x => tokens : 0
x tokens --describe => current user
app tokens --renew --renew-time-period -1 --hmac HMAC => OwnerMismatch
job tokens --expire --expiry-time-period -1 --hmac HMAC => OwnerMismatch
x tokens --expire --expiry-time-period -1 --hmac HMAC => Completed
job tokens --describe --owner-principal User:x => tokens : 0
job tokens --renew --renew-time-period -1 --hmac HMAC => NotFound
app tokens --create --max-life-time-period -1 --renewer-principal Group:x => InvalidPrincipalType
app tokens --create --max-life-time-period -1 --renewer-principal User:job => [User:job]
job tokens --describe --owner-principal User:app => tokens : 1
job tokens --renew --renew-time-period 7200000 --hmac HMAC => Completed
admin tokens --describe --owner-principal User:x => tokens : 0";

/// Calls that check the final state. `u` logs in with SCRAM, and `token` with the last delegation
/// token.
const LEFT: &str = "\
admin acls --list => PREFIXED
admin configs --entity-type users --describe => SCRAM-SHA-256=iterations=8192
admin configs --entity-type users --entity-type clients --describe => 2048
admin configs --entity-type clients --describe => 4096
admin configs --entity-type ips --describe => 10.0.0.7
admin tokens --describe --owner-principal User:app => tokens : 1
u tokens --describe => tokens : 0
token tokens --describe => UnsupportedByAuthentication";

/// Returns the security settings for both brokers, without the controller listener that only Kafka
/// needs.
fn secured(folder: &Path) -> Result<(Settings, String)> {
    let (settings, address) = (
        Settings::new(folder)?,
        format!("127.0.0.1:{}", free_port()?),
    );
    let listeners = format!("PLAINTEXT://127.0.0.1:{},IN://{address}", settings.port);
    let users = r#"user_admin="admin" user_app="app" user_job="job" user_x="x""#;
    let protocols = "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,IN:SASL_PLAINTEXT";
    let settings = settings
        .with("listeners", &listeners)
        .with("advertised.listeners", &listeners)
        .with("listener.security.protocol.map", protocols)
        .with("sasl.enabled.mechanisms", "PLAIN,SCRAM-SHA-256")
        .with(
            "listener.name.in.plain.sasl.jaas.config",
            format!("{PLAIN} {users};"),
        )
        .with(
            "listener.name.in.scram-sha-256.sasl.jaas.config",
            format!("{SCRAM};"),
        )
        .with(
            "authorizer.class.name",
            "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        )
        .with("super.users", "User:admin;User:ANONYMOUS")
        .with("delegation.token.secret.key", "of this test");
    Ok((settings, address))
}

/// Starts Apache Kafka with the settings from [`secured`].
fn start_kafka(settings: Settings) -> Result<Broker> {
    let mut properties = settings.properties.clone();
    for (_, listeners) in properties.iter_mut().filter(|(key, _)| key == "listeners") {
        *listeners += &format!(",CONTROLLER://127.0.0.1:{}", settings.http_port);
    }
    Broker::start_apache_kafka_in(settings, &properties)
}

/// The tools for one broker, and the last delegation token that they created.
struct Side {
    tools: Tools,
    login: PathBuf,
    id: String,
    hmac: String,
}

impl Side {
    fn new(address: &str, folder: &Path) -> Result<Side> {
        Ok(Side {
            tools: Tools::start(address)?,
            login: folder.join("client.properties"),
            id: String::new(),
            hmac: String::new(),
        })
    }

    fn call(&mut self, line: &str) -> Result<String> {
        let line = line
            .split(" =>")
            .next()
            .unwrap_or(line)
            .replace("HMAC", &self.hmac);
        let (user, call) = line.split_once(' ').context("a user")?;
        let (tool, arguments) = call.split_once(' ').context("a tool")?;
        let (mechanism, module, name, password) = match user {
            "token" => ("SCRAM-SHA-256", SCRAM, &*self.id, &*self.hmac),
            "u" | "salted" => ("SCRAM-SHA-256", SCRAM, user, user),
            _ => ("PLAIN", PLAIN, user, user),
        };
        let more = if user == "token" {
            "tokenauth=true"
        } else {
            ""
        };
        let properties = format!(
            "security.protocol=SASL_PLAINTEXT\nsasl.mechanism={mechanism}\n\
             sasl.jaas.config={module} username=\"{name}\" password=\"{password}\" {more};\n"
        );
        std::fs::write(&self.login, properties)?;
        let text = self.tools.call(
            tool,
            &format!("--command-config {} {arguments}", self.login.display()),
        )?;
        let words = Vec::from_iter(text.split_whitespace());
        if let Some(pair) = words.windows(2).find(|pair| pair[1].ends_with("=="))
            && arguments.contains("--create")
        {
            (self.id, self.hmac) = (pair[0].to_owned(), pair[1].to_owned());
        }
        Ok(text)
    }

    /// Returns a call's output without tokens and times, and sorted because the tools print hash
    /// maps. For a failure it returns only the exception class, because the brokers' messages
    /// differ.
    fn comparable(&mut self, line: &str) -> Result<String> {
        let text = self.call(line)?;
        if let Some((_, error)) = text.split_once("org.apache.kafka.common.errors.") {
            return Ok(error.split(':').next().unwrap_or(error).to_owned());
        }
        let is_time = |word: &str| word.starts_with("20") && word.contains('T');
        let stays = |word: &&str| *word != self.id && !word.ends_with("==") && !is_time(word);
        let words = |line: &str| Vec::from_iter(line.split_whitespace().filter(stays)).join(" ");
        let mut lines = Vec::from_iter(text.replace(" are ", ",").split(['\n', ',']).map(words));
        lines.sort();
        Ok(lines.join("\n"))
    }

    /// Makes the calls of a script, and checks each output for its fragment.
    fn play(&mut self, script: &str) -> Result<Answers> {
        let answer = |line: &str| {
            let (call, fragment) = line.split_once(" =>").context("what it prints")?;
            let told = self.comparable(line)?;
            ensure!(told.contains(fragment.trim()), "{line}\n{told}");
            Ok((call.to_owned(), told))
        };
        script.lines().map(answer).collect()
    }

    /// Makes the calls that gave Ottla's answers `ours` against a live Kafka.
    fn replay(&mut self, ours: &[(String, String)]) -> Result<Answers> {
        let answer = |(call, expected): &(String, String)| {
            let told = match call.contains("--list") || call.contains("--describe") {
                true => settled_answer(expected, || self.comparable(call))?,
                false => self.comparable(call)?,
            };
            Ok((call.clone(), told))
        };
        ours.iter().map(answer).collect()
    }
}

/// Returns Ottla's answers to `SCRIPT`, and those to `LEFT` after a kill.
fn answers_of_ottla() -> Result<[Answers; 2]> {
    let folder = tempfile::tempdir()?;
    let (settings, address) = secured(folder.path())?;
    let broker = Broker::start(settings)?;
    let mut side = Side::new(&address, folder.path())?;
    let made = side.play(SCRIPT)?;
    let _broker = Broker::start(broker.kill()?)?;
    Ok([made, side.play(LEFT)?])
}

#[test]
fn kafkas_tools_print_the_same_and_what_they_made_survives_a_kill() -> Result<()> {
    require!(JAVA);
    let ours = answers_of_ottla()?.concat();
    compare_with_kafka("security-tools", &ours, || {
        let folder = tempfile::tempdir()?;
        let (settings, address) = secured(folder.path())?;
        let _kafka = start_kafka(settings)?;
        Side::new(&address, folder.path())?.replay(&ours)
    })
}

mod long {
    use super::*;
    use ottla_testkit::broker::ottla_binary;
    use ottla_testkit::process::run_ok;
    use std::process::Command;

    #[test]
    fn what_kafkas_tools_made_in_kafka_survives_an_adoption() -> Result<()> {
        require!(JAVA);
        let [made, left] = answers_of_ottla()?;
        let folder = tempfile::tempdir()?;
        let (settings, address) = secured(folder.path())?;
        let kafka = start_kafka(settings)?;
        let mut side = Side::new(&address, folder.path())?;
        assert_eq!(side.replay(&made)?, made);
        assert_eq!(side.replay(&left)?, left);
        let tokens = "admin tokens --describe --owner-principal User:app";
        let with_times = side.call(tokens)?;
        let settings = kafka.kill()?;
        let mut adopt = Command::new(ottla_binary()?);
        run_ok(adopt.args(["storage", "adopt"]).arg(settings.data()), b"")?;
        let _adopted = Broker::start(settings)?;
        assert_eq!(side.play(LEFT)?, left);
        assert_eq!(side.call(tokens)?, with_times);
        Ok(())
    }
}

#[test]
fn the_java_producer_learns_that_it_is_throttled_and_loses_nothing() -> Result<()> {
    require!(JAVA);
    let broker = Broker::start_ours(|settings| settings.with("quota.window.num", 1))?;
    let mut tools = Tools::start(broker.bootstrap())?;
    tools.call("topics", "--create --topic t")?;
    tools.call(
        "configs",
        "--client-defaults --alter --add-config producer_byte_rate=10000",
    )?;
    // Each record is twice the quota's burst size, so it is throttled however slowly it is sent.
    let load = "--topic t --num-records 2 --record-size 20000 --throughput -1 --print-metrics";
    let text = tools.call("load", load)?;
    let line = text
        .lines()
        .find(|line| line.contains("produce-throttle-time-max"));
    let value = line.and_then(|line| line.split_whitespace().last());
    ensure!(value.context(text.clone())?.parse::<f64>()? > 0.0, "{text}");
    ensure!(tools.call("offsets", "--topic t")?.contains("t:0:2"));
    Ok(())
}
