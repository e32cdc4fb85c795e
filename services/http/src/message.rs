//! Records in JSON: parses the body of a produce request, and describes the schema of consumed
//! records.

use std::collections::BTreeMap;

use ottla_client::record::Record;
use ottla_client::record::from_json::Content;
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use crate::input::object;
use crate::problem::{Answer, Problem};

pub(crate) const MESSAGES_MAX: usize = 10_000;

/// One message, or several in `messages` or in an array, or one such object per line. In a key or a
/// value, a string is stored as UTF-8, `{"base64": "..."}` as the decoded bytes, and any other JSON
/// exactly as written.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Message<'a> {
    /// The key. It determines the partition in the same way as in Kafka's Java client.
    #[serde(borrow, default, deserialize_with = "keep_null")]
    #[schemars(with = "Option<serde_json::Value>")]
    key: Option<&'a RawValue>,
    /// The value. `null` is a tombstone.
    #[serde(borrow, default, deserialize_with = "keep_null")]
    #[schemars(with = "Option<serde_json::Value>")]
    value: Option<&'a RawValue>,
    /// The partition to write to, overriding the key's partition.
    #[schemars(range(min = 0))]
    partition: Option<i32>,
    /// Milliseconds since 1970. Defaults to the current time.
    #[schemars(range(min = 0))]
    timestamp: Option<i64>,
    /// An object of names and values, or a list of `{"key", "value"}`.
    #[serde(borrow)]
    #[schemars(with = "Option<serde_json::Value>")]
    headers: Option<&'a RawValue>,
    /// Up to 10,000 messages, each with the fields of a single one.
    #[serde(borrow)]
    #[schemars(with = "Option<Vec<BTreeMap<String, serde_json::Value>>>")]
    messages: Option<Vec<&'a RawValue>>,
    /// Writes the request as one transaction, and aborts any transaction still open under this id.
    transaction_id: Option<String>,
    /// The topic that an exported record is from.
    topic: Option<String>,
    /// Marks an exported record. It is encoded if the topic has a schema, and is placed by its key
    /// if the topic has other partitions.
    offset: Option<i64>,
    /// The schema with which `?decode` decoded the key, which is encoded again.
    #[serde(borrow)]
    #[schemars(with = "Option<serde_json::Value>")]
    key_schema_id: Option<&'a RawValue>,
    /// The bytes of a decoded key. They are stored unless the key was edited.
    #[serde(borrow)]
    #[schemars(with = "Option<serde_json::Value>")]
    key_bytes: Option<&'a RawValue>,
    /// The schema with which `?decode` decoded the value, which is encoded again.
    #[serde(borrow)]
    #[schemars(with = "Option<serde_json::Value>")]
    value_schema_id: Option<&'a RawValue>,
    /// The Protobuf message type of a decoded value.
    #[serde(borrow)]
    #[schemars(with = "Option<String>")]
    value_message: Option<&'a RawValue>,
    #[serde(rename = "since")]
    #[schemars(description = "Ignored.")]
    _since: Option<i64>,
    #[serde(rename = "user")]
    #[schemars(description = "Ignored.")]
    _user: Option<String>,
    #[serde(rename = "client_id")]
    #[schemars(description = "Ignored.")]
    _client_id: Option<String>,
    #[serde(rename = "delivery_count")]
    #[schemars(description = "Ignored.")]
    _delivery_count: Option<i64>,
}

/// Distinguishes `null` from an omitted value. An omitted value is a mistake, and must not delete a
/// key as `null` does.
fn keep_null<'de, D: Deserializer<'de>>(from: D) -> Result<Option<&'de RawValue>, D::Error> {
    Deserialize::deserialize(from).map(Some)
}

/// The parsed body of a produce request.
#[derive(Default)]
pub(crate) struct ProduceBody {
    pub(crate) records: Vec<Record>,
    pub(crate) transaction_id: Option<String>,
}

impl ProduceBody {
    pub(crate) fn parse(body: &[u8]) -> Answer<ProduceBody> {
        let mut parsed = ProduceBody::default();
        for json in serde_json::Deserializer::from_slice(body).into_iter::<&RawValue>() {
            let json =
                json.map_err(|why| Problem::usage(format!("the body is not valid JSON: {why}")))?;
            if let Ok(messages) = serde_json::from_str::<Vec<&RawValue>>(json.get()) {
                parsed.add_all(messages)?;
                continue;
            }
            let mut message: Message<'_> = object(json.get().as_bytes(), "the body")?;
            if let Some(id) = message.transaction_id.take()
                && *parsed.transaction_id.get_or_insert_with(|| id.clone()) != id
            {
                return Err(Problem::usage(
                    "all messages of a request must have the same transaction_id",
                ));
            }
            let Some(messages) = message.messages.take() else {
                parsed.add(&message)?;
                continue;
            };
            let key = message.key.filter(|key| key.get() != "null");
            let raw = key.or(message.value).or(message.headers);
            if raw.is_some() || message.partition.is_some() || message.timestamp.is_some() {
                return Err(Problem::usage(
                    "only transaction_id is allowed next to messages",
                ));
            }
            parsed.add_all(messages)?;
        }
        if parsed.records.is_empty() {
            return Err(Problem::usage(
                r#"the body has no message such as {"value": "hello"}"#,
            ));
        }
        Ok(parsed)
    }

    fn add_all(&mut self, messages: Vec<&RawValue>) -> Answer<()> {
        for one in messages {
            self.add(&object(one.get().as_bytes(), "one of the messages")?)?;
        }
        Ok(())
    }

    fn add(&mut self, message: &Message<'_>) -> Answer<()> {
        let number = self.records.len() + 1;
        if number > MESSAGES_MAX {
            return Err(Problem::usage(format!(
                "a request must not have more than {MESSAGES_MAX} messages"
            )));
        }
        let record = message.record();
        self.records
            .push(record.map_err(|why| Problem::usage(format!("message {number}: {why}")))?);
        Ok(())
    }
}

impl Message<'_> {
    fn record(&self) -> Result<Record, String> {
        if self.messages.is_some() || self.transaction_id.is_some() {
            return Err("messages and transaction_id are not allowed inside a message".to_owned());
        }
        if self.partition.unwrap_or(0) < 0 || self.timestamp.unwrap_or(0) < 0 {
            return Err("partition and timestamp must not be negative".to_owned());
        }
        let value = self
            .value
            .ok_or(r#"it has no value; a tombstone has "value": null"#)?;
        let content = Content {
            key: self.key,
            value,
            headers: self.headers,
            key_schema_id: self.key_schema_id,
            key_bytes: self.key_bytes,
            value_schema_id: self.value_schema_id,
            value_message: self.value_message,
        };
        Ok(Record {
            partition: self.partition.unwrap_or(-1),
            timestamp_ms: self.timestamp.unwrap_or(-1),
            topic: self.topic.clone().unwrap_or_default(),
            offset: self.offset.unwrap_or(-1),
            ..content.record()?
        })
    }
}

/// Represents [`Record`] in JSON schemas.
pub(crate) struct RecordSchema;

impl JsonSchema for RecordSchema {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "Record".into()
    }

    fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
        let binary = serde_json::json!({
            "type": "object", "required": ["base64"], "properties": {"base64": {"type": "string"}},
        });
        let bytes = serde_json::json!({
            "description": "A string if the bytes are valid UTF-8.",
            "anyOf": [{"type": ["string", "null"]}, binary],
        });
        let shown = serde_json::json!({
            "description": "A string if the bytes are valid UTF-8. Any JSON value if decoded.",
            "anyOf": [{"type": ["string", "null"]}, binary, {}],
        });
        let id = serde_json::json!({
            "description": "Present only if that part is decoded: an id, a GUID or a format.",
            "type": ["integer", "string"],
        });
        schemars::json_schema!({
            "type": "object",
            "required": ["topic", "partition", "offset", "timestamp", "key", "value", "headers"],
            "properties": {
                "topic": {"type": "string"},
                "partition": {"type": "integer"},
                "offset": {"type": "integer"},
                "timestamp": {"type": "integer", "description": "Milliseconds since 1970."},
                "key": shown,
                "value": shown,
                "delivery_count": {
                    "type": "integer",
                    "description": "Only from a share group: 1 for the first delivery.",
                },
                "key_schema_id": id,
                "key_bytes": bytes,
                "value_schema_id": id,
                "value_message": {
                    "type": "string",
                    "description": "The Protobuf type of a decoded value, unless it is the first.",
                },
                "headers": {
                    "type": "array",
                    "items": {"type": "object", "properties": {"key": bytes, "value": bytes}},
                },
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::option;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn values(body: &str) -> Vec<Option<Vec<u8>>> {
        let records = ProduceBody::parse(body.as_bytes()).unwrap().records;
        records.into_iter().map(|record| record.value).collect()
    }

    #[test]
    fn json_is_stored_as_it_is_written() {
        for json in [
            r#"{"b": 1.10, "a": 12345678901234567890123}"#,
            r#"["AA=="]"#,
            "true",
        ] {
            assert_eq!(
                values(&format!(r#"{{"value": {json}}}"#)),
                [Some(json.into())]
            );
        }
        let lines = "{\"value\": null}\r\n\r\n{\"value\": \"\"}\r\n";
        assert_eq!(values(lines), [None, Some(Vec::new())]);
    }

    #[test]
    fn what_would_be_stored_otherwise_than_meant_is_refused() {
        for body in [
            "",
            r#"["k", "v"]"#,
            r#"{"key": "k"}"#,
            r#"{"key": "k", "vaule": "v"}"#,
            r#"{"value": {"base64": "!"}}"#,
            r#"{"value": 1, "partition": -1}"#,
            r#"{"partition": 1, "messages": [{"value": 1}]}"#,
            r#"{"messages": [{"value": 1, "transaction_id": "t"}]}"#,
            r#"{"value": 1} {"value""#,
        ] {
            assert!(ProduceBody::parse(body.as_bytes()).is_err(), "{body}");
        }
    }

    fn some_bytes() -> impl Strategy<Value = Vec<u8>> {
        prop_oneof![
            vec(any::<u8>(), 0..9),
            any::<String>().prop_map(String::into_bytes)
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn what_was_consumed_is_produced_equal_and_no_part_of_it_is_taken(
            key in option::of(some_bytes()),
            value in option::of(some_bytes()),
            headers in vec((some_bytes(), option::of(some_bytes())), 0..3),
            cut in any::<prop::sample::Index>(),
        ) {
            let record = Record { key, value, headers, ..Record::default() };
            let json = serde_json::to_vec(&record).unwrap();
            prop_assert_eq!(ProduceBody::parse(&json).unwrap().records, [record]);
            prop_assert!(ProduceBody::parse(&json[..cut.index(json.len())]).is_err());
        }
    }
}
