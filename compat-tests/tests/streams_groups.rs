//! Compares streams groups with those of Apache Kafka: the responses to one script of requests, the
//! records that these write to `__consumer_offsets`, and what `kafka-streams-groups` and
//! `kafka-groups` print. Kafka's own codecs encode the requests and decode the responses.
//!
//! Error messages, status texts and endpoint epochs are each broker's own, and are not compared.

mod script;

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use ottla_compat_tests::rust_client as client;
use ottla_compat_tests::tools::Tools;
use ottla_testkit::broker::Broker;
use ottla_testkit::recorded::{Answers, compare_with_kafka};
use ottla_testkit::require;
use ottla_testkit::wait::until_true;
use serde_json::{Value, json};

const HEARTBEAT: i16 = 88;

/// Nothing in the script waits for a delay, and no member times out.
const SETTINGS: [(&str, &str); 7] = [
    ("group.streams.initial.rebalance.delay.ms", "0"),
    ("group.streams.assignment.interval.ms", "0"),
    ("group.streams.num.standby.replicas", "1"),
    ("group.streams.session.timeout.ms", "900000"),
    ("group.streams.max.session.timeout.ms", "900000"),
    ("offsets.topic.num.partitions", "1"),
    ("transaction.state.log.num.partitions", "1"),
];

/// One broker, and everything that it has answered.
struct Session {
    bootstrap: String,
    tools: Tools,
    /// The endpoint epoch that each member received last.
    endpoint_epochs: BTreeMap<String, Value>,
    said: Answers,
}

impl Session {
    /// Sends a request, and repeats it while the coordinator is not ready.
    fn send(&mut self, key: i16, version: i16, request: &Value) -> Result<Value> {
        self.send_until(key, version, request, |_| true)
    }

    fn send_until(
        &mut self,
        key: i16,
        version: i16,
        request: &Value,
        is_reached: impl Fn(&Value) -> bool,
    ) -> Result<Value> {
        let is_busy = regex::Regex::new(r#""errorCode":(14|15|16|51)\b"#)?;
        let arguments = format!("{key} {version} {request}");
        let mut response = Value::Null;
        let waited = until_true(&arguments, || {
            let text = self.tools.call("request", &arguments)?;
            response = serde_json::from_str(&text).context(format!("{arguments}: {text}"))?;
            Ok(!is_busy.is_match(&text) && is_reached(&response))
        });
        waited.with_context(|| format!("the last response: {response}"))?;
        Ok(response)
    }

    /// Sends a request and keeps its response for the comparison.
    fn ask(&mut self, key: i16, version: i16, request: &Value) -> Result<Value> {
        let response = self.send(key, version, request)?;
        self.keep(format!("{key} v{version} {request}"), response.clone());
        Ok(response)
    }

    fn keep(&mut self, call: String, mut response: Value) {
        normalize(&mut response);
        self.said.push((call, response.to_string()));
    }

    /// Sends a heartbeat with the endpoint epoch that its member has.
    fn beat(&mut self, mut request: Value) -> Result<()> {
        let call = request.to_string();
        let member = format!("{} {}", request["groupId"], request["memberId"]);
        let known = self.endpoint_epochs.get(&member);
        request["endpointInformationEpoch"] = known.cloned().unwrap_or_else(|| json!(-1));
        let response = self.send(HEARTBEAT, 1, &request)?;
        if response["errorCode"] == 0 {
            let epoch = response["endpointInformationEpoch"].clone();
            self.endpoint_epochs.insert(member, epoch);
        }
        self.keep(call, response);
        Ok(())
    }

    /// Calls a tool and keeps its lines, sorted because the tools print in hash map order.
    fn tool(&mut self, tool: &str, arguments: &str) -> Result<()> {
        let text = self.tools.call(tool, arguments)?;
        let text = text.replace(&self.bootstrap, "BROKER");
        let lines = text.lines().filter(|line| !line.starts_with("\tat "));
        let lines = lines.map(|line| Vec::from_iter(line.split_whitespace()).join(" "));
        let mut lines: Vec<String> = lines.filter(|line| !line.is_empty()).collect();
        lines.sort();
        self.said
            .push((format!("{tool} {arguments}"), lines.join("\n")));
        Ok(())
    }

    /// Keeps the bytes of all streams group records of `group`, sorted.
    fn records(&mut self, group: &str) -> Result<()> {
        let named = [&[0, u8::try_from(group.len())?], group.as_bytes()].concat();
        let mut lines = Vec::new();
        for record in client::read_to_end(&self.bootstrap, "__consumer_offsets", 0, &[])? {
            let (key, mut value) = (record.key.context("no key")?, record.value);
            if key[1] < 17 || !key[2..].starts_with(&named) {
                continue;
            }
            match (key[1], &mut value) {
                // The hash depends on the topic ids.
                (17, Some(value)) => value[6..14].fill(0),
                // The time of the assignment follows its tag and its length.
                (20, Some(value)) => value.iter_mut().skip(9).for_each(|byte| *byte = 0),
                _ => {}
            }
            let value = value.map(|value| value.escape_ascii().to_string());
            lines.push(format!("{} = {value:?}", key.escape_ascii()));
        }
        ensure!(lines.len() > 20, "only {} records", lines.len());
        lines.sort();
        self.said
            .push((format!("records of {group}"), lines.join("\n")));
        Ok(())
    }
}

/// Removes what may differ between brokers, and sorts all lists.
fn normalize(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            for own in ["errorMessage", "statusDetail", "endpointInformationEpoch"] {
                fields.remove(own);
            }
            fields.values_mut().for_each(normalize);
        }
        Value::Array(items) => {
            items.iter_mut().for_each(normalize);
            items.sort_by_key(Value::to_string);
        }
        _ => {}
    }
}

fn carry_out(broker: &Broker) -> Result<Answers> {
    let mut session = Session {
        bootstrap: broker.bootstrap().to_owned(),
        tools: Tools::start(broker.bootstrap())?,
        endpoint_epochs: BTreeMap::new(),
        said: Vec::new(),
    };
    script::run(&mut session)?;
    Ok(session.said)
}

#[test]
fn streams_groups_answer_store_and_print_the_same_as_in_apache_kafka() -> Result<()> {
    require!(JAVA);
    let broker = Broker::start_ours(|settings| {
        let each = SETTINGS.into_iter();
        each.fold(settings, |settings, (key, value)| settings.with(key, value))
    })?;
    compare_with_kafka("streams-groups", &carry_out(&broker)?, || {
        let settings = SETTINGS.map(|(key, value)| (key.to_owned(), value.to_owned()));
        carry_out(&Broker::start_apache_kafka(&settings)?)
    })
}
