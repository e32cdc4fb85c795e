//! Tests share groups with raw requests and Kafka's tools beside Apache Kafka, with real clients,
//! and in a cluster whose brokers and workers are killed.

mod clients;
mod kills;
mod requests;
mod tools;
mod worker;

use std::process::Command;

use anyhow::{Result, ensure};
use ottla_testkit::broker::Settings;
use ottla_testkit::process::{cache, root, run};

/// The module that checks the passwords of the users. Each password is the user's name.
const LOGINS: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required \
    username=\"broker\" password=\"broker\" user_broker=\"broker\" user_app=\"app\" \
    user_slow=\"slow\";";

/// Adds a listener with logins and an authorizer. An anonymous client may still do everything.
const SECURED: [(&str, &str); 5] = [
    (
        "listener.security.protocol.map",
        "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,IN:SASL_PLAINTEXT",
    ),
    ("sasl.enabled.mechanisms", "PLAIN"),
    ("listener.name.in.plain.sasl.jaas.config", LOGINS),
    (
        "authorizer.class.name",
        "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    ),
    ("super.users", "User:ANONYMOUS;User:broker"),
];

/// Keeps locks, sessions and writes from timing out on a busy machine, and makes a group quick.
const PATIENT: [(&str, &str); 11] = [
    ("group.share.min.record.lock.duration.ms", "1000"),
    ("group.share.record.lock.duration.ms", "600000"),
    ("group.share.max.record.lock.duration.ms", "600000"),
    ("group.share.session.timeout.ms", "600000"),
    ("group.share.max.session.timeout.ms", "600000"),
    ("group.share.min.heartbeat.interval.ms", "100"),
    ("group.share.heartbeat.interval.ms", "500"),
    ("group.share.assignment.interval.ms", "0"),
    ("share.coordinator.write.timeout.ms", "60000"),
    ("share.coordinator.state.topic.num.partitions", "1"),
    ("offsets.topic.num.partitions", "1"),
];

fn patient(settings: Settings) -> Settings {
    with_all(settings, &PATIENT)
}

fn with_all(settings: Settings, properties: &[(&str, &str)]) -> Settings {
    let properties = properties.iter();
    properties.fold(settings, |settings, (key, value)| settings.with(key, value))
}

fn script(name: &str) -> Result<String> {
    let path = root().join(format!("compat-tests/clients/share/{name}.txt"));
    Ok(std::fs::read_to_string(path)?)
}

/// A broker as `compat-tests/clients/go/share-requests` addresses it.
struct Target<'a> {
    /// "ottla" or "kafka".
    side: &'a str,
    address: &'a str,
    sasl_address: &'a str,
}

impl Target<'_> {
    fn ottla(address: &str) -> Target<'_> {
        Target {
            side: "ottla",
            address,
            sasl_address: "",
        }
    }

    /// Sends the requests of a script, and fails unless each gets the answer that it states.
    fn play(&self, script: &str) -> Result<()> {
        let mut command = Command::new(cache().join("clients/go/share-requests"));
        command.args([self.side, self.address, self.sasl_address]);
        let output = run(&mut command, script.as_bytes())?;
        ensure!(output.status.success(), "{}", output.all());
        Ok(())
    }
}
