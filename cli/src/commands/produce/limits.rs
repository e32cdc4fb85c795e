//! The settings for which a topic would refuse a record, or delete it at once. A setting that the
//! user may not read is not checked.

use std::time::SystemTime;

use ottla_client::record::Record;
use ottla_client::values::{epoch_ms, show_time};
use ottla_protocol::batch::{BatchBuilder, Compression};
use ottla_protocol::schema_id::Part;
use ottla_registry::import::{Rule, Subjects, bytes_of, id_of};

use super::sender::{BATCH_HEADER_BYTES, Sender};

const BEFORE: &str = "message.timestamp.before.max.ms";
const AFTER: &str = "message.timestamp.after.max.ms";

pub(super) struct Limits {
    batch_bytes: usize,
    compression: Compression,
    is_compacted: bool,
    retention_ms: Option<i64>,
    before_ms: Option<i64>,
    after_ms: Option<i64>,
    /// For keys and values: the subject name strategy, if the broker validates their schema ids.
    validation: [Option<String>; 2],
}

impl Limits {
    pub(super) fn fetch(sender: &mut Sender, compression: Compression) -> Limits {
        let (topic, batch_bytes) = (sender.topic().to_owned(), sender.limit_bytes);
        let mut config = |key: &str| {
            sender
                .cluster()
                .topic_config(&topic, key)
                .unwrap_or_default()
        };
        let policy = config("cleanup.policy");
        let keeps_times = config("message.timestamp.type") == "CreateTime";
        let [retention_ms, before_ms, after_ms] = ["retention.ms", BEFORE, AFTER].map(|key| {
            config(key)
                .parse::<i64>()
                .ok()
                .filter(|ms| keeps_times && *ms >= 0)
        });
        Limits {
            batch_bytes,
            compression,
            is_compacted: policy.contains("compact"),
            retention_ms: retention_ms.filter(|_| policy.contains("delete")),
            before_ms,
            after_ms,
            validation: ["key", "value"].map(|part| {
                let is_on = config(&format!("confluent.{part}.schema.validation")) == "true";
                is_on.then(|| config(&format!("confluent.{part}.subject.name.strategy")))
            }),
        }
    }

    pub(super) fn check(&self, record: &Record) -> Result<(), String> {
        if self.is_compacted && record.key.is_none() {
            return Err("the record has no key, which a compacted topic requires".to_owned());
        }
        if record.timestamp_ms >= 0 {
            let age_ms = epoch_ms(SystemTime::now()) - record.timestamp_ms;
            for (limit_ms, ms, how, key) in [
                (self.retention_ms, age_ms, "older", "retention.ms"),
                (self.before_ms, age_ms, "older", BEFORE),
                (self.after_ms, -age_ms, "later", AFTER),
            ] {
                if limit_ms.is_some_and(|limit_ms| ms > limit_ms) {
                    return Err(format!(
                        "the timestamp {} is {how} than the topic's {key} allows; use \
                         --new-timestamps to ignore it",
                        show_time(record.timestamp_ms)
                    ));
                }
            }
        }
        let limit = self.batch_bytes;
        if record.size_bytes() + BATCH_HEADER_BYTES <= limit {
            return Ok(());
        }
        let mut batch = BatchBuilder::new().compression(self.compression);
        record.append_to(&mut batch, 0);
        match batch.build().map_err(|why| why.to_string())?.freeze().len() {
            size if size > limit => Err(format!(
                "the record needs {size} bytes, but max.message.bytes and \
                 socket.request.max.bytes allow {limit}"
            )),
            _ => Ok(()),
        }
    }

    pub(super) fn check_schema_id(
        &self,
        record: &Record,
        part: Part,
        rule: &mut Rule<impl Subjects>,
    ) -> Result<(), String> {
        let (Some(strategy), Some(_)) = (&self.validation[part as usize], bytes_of(record, part))
        else {
            return Ok(());
        };
        let name = part.name();
        let lacks = match id_of(record, part) {
            None => "no schema id".to_owned(),
            Some(id) if !strategy.contains("Record") && rule.is_version(id) == Ok(false) => {
                format!("schema {id} and not one of the topic's subject")
            }
            Some(_) => return Ok(()),
        };
        Err(format!(
            "the {name} has {lacks}, which confluent.{name}.schema.validation requires; \
             --{name}-schema chooses a schema to encode it with"
        ))
    }
}
