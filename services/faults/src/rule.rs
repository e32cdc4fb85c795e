//! A fault rule as users write it, in JSON, in YAML or as `NAME=VALUE` pairs, and its validation.

use std::str::FromStr;
use std::time::Duration;

use ottla_client::cluster::closest;
use ottla_protocol::api;
use ottla_protocol::error::ErrorCode;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::apis::{self, Api};

/// A request is selected if it matches every selector that is present.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(
    deny_unknown_fields,
    expecting = "a rule with fields such as `api` and `error`"
)]
pub struct Rule {
    api: Option<String>,
    pub(crate) topic: Option<String>,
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
        let row = key.and_then(apis::find);
        if matches!(self.action()?, Action::Error(_)) && row.is_none() {
            return Err(format!(
                "`error` needs one of these as `api`: {}",
                api_names(|_| true)
            ));
        }
        if self.topic.is_some() && key.is_some() && !row.is_some_and(|row| row.has_topics) {
            let names = api_names(|row| row.has_topics);
            return Err(format!(
                "`topic` selects only requests of these APIs: {names}"
            ));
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

fn api_names(is_listed: impl Fn(&Api) -> bool) -> String {
    let rows = apis::APIS.iter().filter(|row| is_listed(row));
    Vec::from_iter(rows.filter_map(|row| Some(api::facts(row.key)?.name))).join(", ")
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
                ("broker" | "count" | "delay_ms", value) => {
                    let number = value.unwrap_or_default().parse::<u32>();
                    number
                        .map_err(|_| format!("`{name}` must be a whole number"))?
                        .into()
                }
                ("api" | "topic" | "client" | "error", value) => value
                    .ok_or_else(|| format!("`{name}` needs a value"))?
                    .into(),
                (_, None | Some("true")) => Value::Bool(true),
                (_, Some(other)) => other.into(),
            };
            if fields.insert(name.clone(), value).is_some() {
                return Err(format!("`{name}` is given twice"));
            }
        }
        serde_json::from_value(fields.into()).map_err(|error| error.to_string())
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
    fn an_accepted_rule_means_the_same_as_json() {
        let fields = "api=offset_commit api=Fetch api= topic=7 client=é count=2 count=-1 broker=1 \
            error=-1 error=not-coordinator delay-ms=9 close close=no lose_response = é";
        let fields = Vec::from_iter(fields.split(' '));
        let mut random = rand::rngs::StdRng::seed_from_u64(1);
        let mut accepted = 0;
        for length in (0..5).cycle().take(2_000) {
            let text = Vec::from_iter(fields.choose_multiple(&mut random, length).copied());
            if let Ok(rule) = checked(&text.join(",")) {
                let again: Rule = serde_json::from_value(serde_json::json!(rule)).unwrap();
                assert_eq!(format!("{again:?}"), format!("{rule:?}"));
                accepted += 1;
            }
        }
        assert!(accepted > 50, "{accepted}");
    }
}
