//! Compares share groups with those of Apache Kafka, request by request and tool by tool.
//!
//! The scripts in `compat-tests/clients/share` state the answer to each request, and both brokers
//! must give it. Where Ottla differs on purpose, a script has a line for each broker and says why.
//! The recording has a checksum of each script, so a changed script must be played to Kafka again.

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::broker::{Broker, Settings};
use ottla_testkit::ports::free_port;
use ottla_testkit::recorded::{Answers, compare_with_kafka};
use ottla_testkit::require;

use super::{SECURED, Target, patient, script, tools, with_all};

const SCRIPTS: [&str; 6] = [
    "sessions",
    "acknowledgements",
    "acquiring",
    "groups",
    "dead-letters",
    "rights",
];

/// Starts a broker, plays all scripts, and returns what the tools print and which scripts passed.
fn carry_out(side: &str) -> Result<Answers> {
    let folder = tempfile::tempdir()?;
    let settings = Settings::new(folder.path())?;
    let sasl_address = format!("127.0.0.1:{}", free_port()?);
    let listeners = format!(
        "PLAINTEXT://127.0.0.1:{},IN://{sasl_address}",
        settings.port
    );
    let settings = with_all(patient(settings), &SECURED)
        .with("advertised.listeners", &listeners)
        .with("auto.create.topics.enable", false)
        .with("transaction.state.log.num.partitions", 1)
        .with("group.share.max.size", 3);
    let broker = if side == "kafka" {
        let controller = format!("CONTROLLER://127.0.0.1:{}", settings.http_port);
        let settings = settings.with("listeners", format!("{listeners},{controller}"));
        Broker::start_apache_kafka_in(settings.clone(), &settings.properties)?
    } else {
        Broker::start(settings.with("listeners", listeners))?
    };
    let target = &Target {
        side,
        address: broker.bootstrap(),
        sasl_address: &sasl_address,
    };
    // The tools list all groups, so they run first.
    let mut answers = tools::transcript(target)?;
    let failures = std::thread::scope(|scope| {
        let play = |name| move || target.play(&script(name)?).context(name);
        let threads = SCRIPTS.map(|name| scope.spawn(play(name)));
        let results = threads.map(|thread| thread.join().expect("no panic"));
        let errors = results.into_iter().filter_map(Result::err);
        Vec::from_iter(errors.map(|error| format!("{error:#}")))
    });
    ensure!(failures.is_empty(), "{side}:\n{}", failures.join("\n"));
    for name in SCRIPTS {
        let text = script(name)?;
        let steps = Vec::from_iter(text.lines().filter(|line| !line.starts_with('#')));
        let checksum = crc32c::crc32c(steps.join("\n").as_bytes());
        let question = format!("the script {name}.txt with the checksum {checksum:08x}");
        answers.push((question, "every answer is as stated".to_owned()));
    }
    Ok(answers)
}

#[test]
fn requests_and_tools_get_the_same_answers_as_from_apache_kafka() -> Result<()> {
    require!(JAVA, GO_CLIENTS);
    compare_with_kafka("share-groups", &carry_out("ottla")?, || carry_out("kafka"))
}

#[test]
fn a_released_record_pauses_ever_longer_while_other_records_go_out() -> Result<()> {
    require!(GO_CLIENTS);
    let broker = Broker::start_ours(patient)?;
    Target::ottla(broker.bootstrap()).play(&script("pause")?)
}
