//! Forgets keys: finds their stored values, writes the tombstones that those need, and asks for
//! their compaction. The brokers' compaction, pruning and expiry then remove the values.

mod erasure;
mod keys;
mod survey;
mod wrong_form;

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::cluster::{Cluster, accepted, str_bytes};
use ottla_client::error::Outcome;
use ottla_client::producer::Producer;
use ottla_client::record::Record;
use ottla_protocol::messages::IncrementalAlterConfigsRequest;
use ottla_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use ottla_protocol::schema_id::{Part, SchemaId};
use ottla_state::key_search::{
    COMPACT_TO_KEY, CompactedLog, FORGET_HEADER, Gone, Hit, Place, Search, sum_ms,
};
use ottla_state::topic::Entry;

use crate::writer::Writer;
pub use erasure::{Batch, Erasure};
pub use keys::Key;
pub use survey::Survey;

/// What no search covers.
pub const UNSEEN: &str = "other clusters (copies by links), other topics (copies, dead letters), \
    the values of other keys, other archives, exports and consumers, old versions in a bucket, and \
    disks that have left the cluster";

const RESOURCE_TOPIC: i8 = 2;
const OPERATION_APPEND: i8 = 2;
const OPERATION_SUBTRACT: i8 = 3;
/// The start of the year 9000. A later deadline comes from a setting that means "for ever".
const NEVER_MS: i64 = 221_845_392_000_000;

/// The writes that the values still need.
#[derive(Debug, Default)]
pub struct Plan {
    /// The partitions, each with the index of an encoding of a key.
    pub tombstones: BTreeSet<(i32, usize)>,
    /// The partitions to compact, each with the offset after its existing tombstones.
    pub compactions: BTreeMap<i32, i64>,
}

impl Plan {
    fn of(survey: &Survey) -> Plan {
        let mut plan = Plan::default();
        for (_, hit) in &survey.hits {
            let Some(partition) = hit.partition else {
                continue;
            };
            let logs = || logs_of(survey, hit);
            let requested_to = logs().map(|it| it.requested_to).max().unwrap_or(0);
            for (key, lowest) in &hit.needs {
                let last = logs().filter_map(|it| it.tombstones.get(key)).max();
                let end = match last.filter(|it| *it >= lowest) {
                    Some(offset) if *offset < requested_to => continue,
                    Some(offset) => offset + 1,
                    None => {
                        plan.tombstones.insert((partition, *key));
                        0
                    }
                };
                raise(&mut plan.compactions, partition, end);
            }
        }
        plan
    }

    /// Whether the values of a place stay unless this plan is applied.
    pub fn is_needed_for(&self, hit: &Hit) -> bool {
        matches!(hit.gone, Gone::AfterTombstone(_) | Gone::AfterCompaction(_))
            && self
                .compactions
                .keys()
                .any(|it| hit.partition.is_none_or(|own| own == *it))
    }

    /// Returns when the values of a place will be gone, if this plan is applied now.
    pub fn gone_ms(&self, survey: &Survey, hit: &Hit) -> Option<i64> {
        self.due_ms(survey, hit)
            .filter(|_| !self.is_overdue(survey, hit))
    }

    /// Whether a table still has rows that the tombstones should have removed by now.
    pub fn is_overdue(&self, survey: &Survey, hit: &Hit) -> bool {
        hit.place == Place::Table
            && matches!(hit.gone, Gone::AfterTombstone(_))
            && self
                .due_ms(survey, hit)
                .is_some_and(|it| it < survey.now_ms())
    }

    fn due_ms(&self, survey: &Survey, hit: &Hit) -> Option<i64> {
        let is_new = |log: &CompactedLog| self.compactions.contains_key(&log.partition);
        let logs = logs_of(survey, hit);
        let time_ms = match hit.gone {
            Gone::NoTime => return None,
            Gone::At(time_ms) => time_ms,
            Gone::AfterTombstone(delay_ms) => {
                let written = logs
                    .filter(|it| !it.tombstones.is_empty())
                    .map(|it| it.written_ms);
                let written_ms = written
                    .max()
                    .filter(|_| delay_ms > 0 && self.tombstones.is_empty());
                sum_ms(&[written_ms.unwrap_or_else(|| survey.now_ms()), delay_ms])
            }
            Gone::AfterCompaction(delay_ms) => {
                let times = logs.map(|log| match log.compacted_ms {
                    Some((_, of_new)) if is_new(log) => sum_ms(&[of_new, survey.age_ms()]),
                    Some((of_last, _)) => of_last,
                    None => NEVER_MS,
                });
                sum_ms(&[times.max()?, delay_ms])
            }
        };
        (time_ms < NEVER_MS).then_some(time_ms)
    }

    /// Writes the tombstones, and asks for their compaction. After a failure, a new plan has the
    /// steps that are left.
    fn apply(&self, cluster: &mut Cluster, producer: Producer, search: &Search) -> Outcome {
        if self.compactions.is_empty() {
            return Ok(());
        }
        let topic = &search.topic;
        let items = |ends: &BTreeMap<i32, i64>| {
            Vec::from_iter(
                ends.iter()
                    .map(|(partition, end)| format!("{partition}:{end}")),
            )
        };
        change_list(
            cluster,
            topic,
            OPERATION_APPEND,
            &items(&self.compactions),
            true,
        )?;
        let listed = cluster
            .topic_config(topic, COMPACT_TO_KEY)
            .unwrap_or_default();
        let mut writer = Writer::new(producer, topic);
        for &(partition, key) in &self.tombstones {
            writer.add(Record {
                partition,
                ..tombstone(search, key)
            })?;
        }
        writer.flush()?;
        let mut ends = self.compactions.clone();
        for stored in writer.stored {
            raise(&mut ends, stored.partition, stored.offset + 1);
        }
        // Appending and subtracting keep the offsets of a command that runs at the same time.
        change_list(cluster, topic, OPERATION_APPEND, &items(&ends), false)?;
        let replaced = Vec::from_iter(listed.split(',').filter_map(|item| {
            let (partition, old) = item.trim().split_once(':')?;
            let (partition, old): (i32, i64) = (partition.parse().ok()?, old.parse().ok()?);
            let new = *ends.get(&partition)?;
            let was_beyond_log = old > new && self.tombstones.iter().any(|it| it.0 == partition);
            (old < new || was_beyond_log).then(|| item.to_owned())
        }));
        change_list(cluster, topic, OPERATION_SUBTRACT, &replaced, false)
    }
}

/// A key without its schema id gets the id as a header, so that consumers and tables can decode it.
fn tombstone(search: &Search, index: usize) -> Record {
    let key = search.keys.get(index);
    let id = search
        .missing_prefixes(index)
        .filter(|it| SchemaId::split(it).is_some())
        .min_by_key(|it| it.len());
    let mut headers = Vec::from_iter(id.map(|id| (Part::Key.header().into(), Some(id.to_vec()))));
    headers.push((FORGET_HEADER.into(), Some(Vec::new())));
    Record {
        headers,
        ..Record::new(key.cloned(), None)
    }
}

/// Returns whether the record is the tombstone of a forgotten key.
pub(crate) fn is_erasure(Entry { record, .. }: &Entry) -> bool {
    let mut headers = record.headers.iter();
    record.value.is_none() && headers.any(|it| it.0 == FORGET_HEADER.as_bytes())
}

fn raise(ends: &mut BTreeMap<i32, i64>, partition: i32, end: i64) {
    let known = ends.entry(partition).or_default();
    *known = end.max(*known);
}

fn logs_of<'a>(survey: &'a Survey, hit: &'a Hit) -> impl Iterator<Item = &'a CompactedLog> {
    survey
        .logs
        .iter()
        .filter(|log| hit.partition.is_none_or(|it| it == log.partition))
}

fn change_list(
    cluster: &mut Cluster,
    topic: &str,
    operation: i8,
    items: &[String],
    validate_only: bool,
) -> Outcome {
    if items.is_empty() {
        return Ok(());
    }
    let config = AlterableConfig::default()
        .with_name(str_bytes(COMPACT_TO_KEY))
        .with_config_operation(operation)
        .with_value(Some(str_bytes(&items.join(","))));
    let resource = AlterConfigsResource::default()
        .with_resource_type(RESOURCE_TOPIC)
        .with_resource_name(str_bytes(topic))
        .with_configs(vec![config]);
    let request = IncrementalAlterConfigsRequest::default()
        .with_resources(vec![resource])
        .with_validate_only(validate_only);
    let doing = format!("setting {COMPACT_TO_KEY} of topic \"{topic}\"");
    for result in cluster.on_controller(|_| request)?.responses {
        accepted(&doing, result.error_code, result.error_message)
            .map_err(|error| cluster.lacking(error, "ALTER_CONFIGS", topic))?;
    }
    Ok(())
}
