//! A fault rule as users write it, in JSON, in YAML or as `NAME=VALUE` pairs, and its validation.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use ottla_client::cluster::closest;
use ottla_protocol::api;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::produce_view::PRODUCE_KEY;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::apis::{self, groups};

/// A broker returns these errors to a Produce request only after it has appended the records.
const AFTER_APPEND: [ErrorCode; 2] = [
    ErrorCode::REQUEST_TIMED_OUT,
    ErrorCode::NOT_ENOUGH_REPLICAS_AFTER_APPEND,
];

/// A request is selected if it matches every selector that is present.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(
    deny_unknown_fields,
    expecting = "a rule with fields such as `api` and `error`"
)]
pub struct Rule {
    api: Option<String>,
    pub(crate) topic: Option<String>,
    pub(crate) partition: Option<i32>,
    pub(crate) group: Option<String>,
    pub(crate) client: Option<String>,
    pub(crate) broker: Option<u16>,
    #[serde(default = "once")]
    pub(crate) count: u32,
    /// The name or the number of an error code.
    error: Option<Value>,
    delay_ms: Option<u32>,
    #[serde(default)]
    close: bool,
    #[serde(default)]
    lose_response: bool,
    /// Whether the broker applies the request before the error or the delay.
    after: Option<bool>,
}

fn once() -> u32 {
    1
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Error(ErrorCode),
    Delay(Duration),
    Close,
    LoseResponse,
}

impl Rule {
    /// Refuses a rule that could never take effect in a cluster of this size, with the reason.
    pub fn check(&self, brokers: u16) -> Result<(), String> {
        let key = self.api_key()?;
        let action = self.action()?;
        if matches!(action, Action::Error(_)) && key.and_then(apis::find).is_none() {
            let names = api_names(|key| apis::find(key).is_some());
            return Err(format!("`error` needs one of these as `api`: {names}"));
        }
        if self.after.is_some() && matches!(action, Action::Close | Action::LoseResponse) {
            return Err("`after` goes only with `error` or `delay_ms`".to_owned());
        }
        self.check_selectors(key)?;
        if self
            .partition
            .is_some_and(|it| it < 0 || self.topic.is_none())
        {
            return Err("`partition` needs a `topic`, and must not be negative".to_owned());
        }
        if self.group.as_ref().is_some_and(String::is_empty) {
            return Err("`group` must be the name of one group".to_owned());
        }
        if let Some(topic) = &self.topic
            && (topic.is_empty() || topic.contains(['*', ',', ' ']))
        {
            return Err(format!(
                "`topic` must be the name of one topic, not {topic:?}"
            ));
        }
        if self.count == 0 {
            return Err("`count` must be at least 1".to_owned());
        }
        self.broker.map_or(Ok(()), |id| check_broker(id, brokers))
    }

    fn check_selectors(&self, key: Option<i16>) -> Result<(), String> {
        type Has = fn(i16) -> bool;
        let has_topics: Has = |key| apis::find(key).is_some_and(|row| row.has_topics);
        let has_partitions: Has = |key| apis::find(key).is_some_and(|row| row.has_partitions);
        let has_group: Has = |key| groups::find(key).is_some();
        for (name, is_set, has) in [
            ("topic", self.topic.is_some(), has_topics),
            ("partition", self.partition.is_some(), has_partitions),
            ("group", self.group.is_some(), has_group),
        ] {
            if is_set && key.is_some_and(|key| !has(key)) {
                let names = api_names(has);
                return Err(format!(
                    "`{name}` selects only requests of these APIs: {names}"
                ));
            }
        }
        Ok(())
    }

    /// Whether the broker applies a request before the rule's action.
    pub(crate) fn acts_after(&self, key: i16, action: Action) -> bool {
        let follows_append = AFTER_APPEND.map(Action::Error).contains(&action);
        self.after.unwrap_or(key == PRODUCE_KEY && follows_append)
    }

    pub(crate) fn api_key(&self) -> Result<Option<i16>, String> {
        let known = Vec::from_iter(api::all().iter().map(|it| (it.name, it.key)));
        let key = |name: &String| look_up(name, &known, "Kafka API, such as Produce");
        self.api.as_ref().map(key).transpose()
    }

    pub(crate) fn action(&self) -> Result<Action, String> {
        let error = self.error.as_ref().map(error_code).transpose()?;
        let delay = self.delay_ms.map(|ms| Duration::from_millis(ms.into()));
        let actions = [
            error.map(Action::Error),
            delay.map(Action::Delay),
            self.close.then_some(Action::Close),
            self.lose_response.then_some(Action::LoseResponse),
        ];
        let needs = "a rule needs exactly one of `error`, `delay_ms`, `close` and `lose_response`";
        match Vec::from_iter(actions.into_iter().flatten())[..] {
            [action] => Ok(action),
            _ => Err(needs.to_owned()),
        }
    }
}

pub(crate) fn check_broker(id: u16, brokers: u16) -> Result<(), String> {
    if (1..=brokers).contains(&id) {
        return Ok(());
    }
    Err(format!(
        "there is no broker {id}; the ids are 1 to {brokers}"
    ))
}

fn api_names(is_listed: impl Fn(i16) -> bool) -> String {
    let listed = api::all().iter().filter(|it| is_listed(it.key));
    Vec::from_iter(listed.map(|it| it.name)).join(", ")
}

fn error_code(value: &Value) -> Result<ErrorCode, String> {
    let text = value
        .as_str()
        .map_or_else(|| value.to_string(), str::to_owned);
    let errors = || ErrorCode::all().filter(|code| !code.is_ok());
    if let Some(code) = errors().find(|code| text.parse() == Ok(code.0)) {
        return Ok(code);
    }
    let known = Vec::from_iter(errors().map(|code| (code.name(), code)));
    look_up(&text, &known, "Kafka error, such as NOT_LEADER_OR_FOLLOWER")
}

/// Finds a name, ignoring case, underscores and dashes.
fn look_up<T: Copy>(typed: &str, known: &[(&str, T)], what: &str) -> Result<T, String> {
    let plain = |name: &str| name.replace(['_', '-'], "").to_ascii_lowercase();
    let wanted = plain(typed);
    let found = known.iter().find(|(name, _)| plain(name) == wanted);
    found.map(|(_, value)| *value).ok_or_else(|| {
        let similar = closest(typed, known.iter().map(|(name, _)| *name));
        let hint = similar.map(|name| format!("; did you mean {name}?"));
        format!("{typed:?} is not a {what}{}", hint.unwrap_or_default())
    })
}

/// Parses fields that are separated by commas, such as `api=Produce,count=2,close`.
impl FromStr for Rule {
    type Err = String;

    fn from_str(text: &str) -> Result<Rule, String> {
        let mut fields = Map::new();
        for field in text.split(',').filter(|field| !field.trim().is_empty()) {
            let (name, value) = field
                .split_once('=')
                .map_or((field, None), |(name, value)| (name, Some(value.trim())));
            let name = name.trim().replace('-', "_");
            let value = match (name.as_str(), value) {
                ("broker" | "count" | "delay_ms" | "partition", value) => {
                    let number = value.unwrap_or_default().parse::<u32>();
                    number
                        .map_err(|_| format!("`{name}` must be a whole number"))?
                        .into()
                }
                ("api" | "topic" | "group" | "client" | "error", value) => value
                    .ok_or_else(|| format!("`{name}` needs a value"))?
                    .into(),
                (_, None | Some("true")) => Value::Bool(true),
                ("after", Some("false")) => Value::Bool(false),
                (_, Some(other)) => other.into(),
            };
            if fields.insert(name.clone(), value).is_some() {
                return Err(format!("`{name}` is given twice"));
            }
        }
        serde_json::from_value(fields.into()).map_err(|error| error.to_string())
    }
}

/// Writes the fields that are set, as [`Rule::from_str`] reads them.
impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let json = serde_json::json!(self);
        let fields = json.as_object().into_iter().flatten();
        let fields = fields.filter_map(|(name, value)| match value {
            Value::Null => None,
            Value::Bool(false) if name != "after" => None,
            Value::Bool(true) => Some(name.clone()),
            Value::String(text) => Some(format!("{name}={}", text.escape_debug())),
            other => Some(format!("{name}={other}")),
        });
        f.write_str(&Vec::from_iter(fields).join(","))
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;
    use rand::seq::IndexedRandom as _;

    use super::*;

    fn checked(text: &str) -> Result<Rule, String> {
        let rule: Rule = text.parse()?;
        rule.check(3).map(|()| rule)
    }

    #[test]
    fn a_rule_that_cannot_take_effect_is_refused_with_its_cause() {
        for (text, cause) in [
            ("api=Produse,close", "did you mean Produce?"),
            ("api=Produce,error=NONE", "not a Kafka error"),
            ("api=Produce,error=9999", "not a Kafka error"),
            ("api=Produce", "exactly one of"),
            ("close,delay_ms=5", "exactly one of"),
            ("error=6", "`error` needs one of these"),
            ("api=DescribeConfigs,error=6", "`error` needs one of these"),
            ("api=Heartbeat,topic=t,close", "`topic` selects only"),
            ("api=Fetch,group=g,close", "`group` selects only"),
            (
                "api=Metadata,topic=t,partition=0,close",
                "`partition` selects only",
            ),
            ("partition=0,close", "needs a `topic`"),
            ("close,after", "`after` goes only with"),
            ("topic=a*,close", "one topic"),
            ("count=0,close", "at least 1"),
            ("delay_ms=1s", "`delay_ms` must be a whole number"),
            ("broker=4,close", "no broker 4"),
            ("topik=t,close", "unknown field `topik`"),
            ("topic=a,topic=b,close", "twice"),
        ] {
            let why = checked(text).unwrap_err();
            assert!(why.contains(cause), "{text}: {why}");
        }
    }

    #[test]
    fn an_accepted_rule_means_the_same_as_json_and_as_text() {
        let fields = "api=offset_commit api=Fetch api= topic=7 client=é count=2 count=-1 broker=1 \
            error=-1 error=not-coordinator delay-ms=9 close close=no lose_response = é \
            partition=0 group=g after after=false";
        let fields = Vec::from_iter(fields.split(' '));
        let mut random = rand::rngs::StdRng::seed_from_u64(1);
        let mut accepted = 0;
        for length in (0..5).cycle().take(4_000) {
            let text = Vec::from_iter(fields.sample(&mut random, length).copied());
            if let Ok(rule) = checked(&text.join(",")) {
                let again: Rule = serde_json::from_value(serde_json::json!(rule)).unwrap();
                assert_eq!(format!("{again:?}"), format!("{rule:?}"));
                let again = checked(&rule.to_string()).unwrap();
                assert_eq!(format!("{again:?}"), format!("{rule:?}"));
                accepted += 1;
            }
        }
        assert!(accepted > 50, "{accepted}");
    }
}
