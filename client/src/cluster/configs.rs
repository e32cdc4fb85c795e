//! Reads single configuration keys of topics and brokers with DescribeConfigs.

use std::collections::BTreeMap;

use ottla_protocol::messages as api;

use super::{Cluster, str_bytes};
use crate::error::Outcome;

const RESOURCE_TOPIC: i8 = 2;
const RESOURCE_BROKER: i8 = 4;

impl Cluster {
    /// Returns the value of a topic's key, or `None` if the cluster does not report it.
    pub fn topic_config(&mut self, topic: &str, key: &str) -> Option<String> {
        let response = self.any(|_version| request(RESOURCE_TOPIC, &[topic], key));
        value(&response.ok()?, key)
    }

    /// Returns the value of `key` for several topics, with one request. Topics without a reported
    /// value are omitted.
    pub fn topics_config(&mut self, topics: &[String], key: &str) -> BTreeMap<String, String> {
        let response = self.any(|_version| request(RESOURCE_TOPIC, topics, key));
        response.map(by_topic).unwrap_or_default()
    }

    /// Like [`Cluster::topics_config`], as far as one broker knows.
    pub fn topics_config_on(
        &mut self,
        node_id: i32,
        topics: &[String],
        key: &str,
    ) -> Outcome<BTreeMap<String, String>> {
        let request = request(RESOURCE_TOPIC, topics, key);
        self.on_broker(node_id, i16::MAX, |_version| request)
            .map(by_topic)
    }

    /// Returns the value of a broker's key, or `None` if the broker does not know or report it.
    pub fn broker_config(&mut self, node_id: i32, key: &str) -> Outcome<Option<String>> {
        let request = request(RESOURCE_BROKER, &[node_id.to_string()], key);
        let response = self.on_broker(node_id, i16::MAX, |_version| request)?;
        Ok(value(&response, key))
    }

    /// Whether the cluster auto-creates topics. Assumes that it does if the setting cannot be read.
    pub fn makes_missing_topics(&mut self) -> bool {
        let reported = self.broker_config(self.controller_id, "auto.create.topics.enable");
        !matches!(reported, Ok(Some(value)) if value == "false")
    }
}

fn request(kind: i8, names: &[impl AsRef<str>], key: &str) -> api::DescribeConfigsRequest {
    let resources = names.iter().map(|name| {
        api::describe_configs_request::DescribeConfigsResource::default()
            .with_resource_type(kind)
            .with_resource_name(str_bytes(name.as_ref()))
            .with_configuration_keys(Some(vec![str_bytes(key)]))
    });
    api::DescribeConfigsRequest::default().with_resources(resources.collect())
}

fn by_topic(response: api::DescribeConfigsResponse) -> BTreeMap<String, String> {
    let reported = response.results.into_iter().filter_map(|result| {
        let value = result.configs.into_iter().next()?.value?;
        Some((result.resource_name.to_string(), value.to_string()))
    });
    reported.collect()
}

fn value(response: &api::DescribeConfigsResponse, key: &str) -> Option<String> {
    let mut configs = response.results.iter().flat_map(|result| &result.configs);
    let found = configs.find(|config| config.name.as_str() == key)?;
    found.value.as_ref().map(ToString::to_string)
}
