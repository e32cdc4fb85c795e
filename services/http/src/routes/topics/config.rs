//! Changes the configuration of a topic. A dry run says what the change would delete.

use std::collections::BTreeSet;
use std::time::SystemTime;

use axum::response::Response;
use ottla_broker::broker::Broker;
use ottla_client::cluster::Cluster;
use ottla_client::configuration::{Changed, Resource};
use ottla_client::values::epoch_ms;
use ottla_config::TopicConfig;
use ottla_controller::record::ConfigResource;
use ottla_protocol::types::BrokerId;

use super::{PartitionRow, Topic, described};
use crate::change::Change;
use crate::input::Path;
use crate::problem::{Answer, Problem};
use crate::routes::configs::{self, ConfigPlan, Settings};
use crate::session::UserSession;

pub(crate) async fn change(
    node: UserSession,
    Path(name): Path<String>,
    Change(settings, dry_run): Change<Settings>,
) -> Answer<Response> {
    let changed = settings.changed()?;
    ottla_admin::own_topics::check_config(&name, &changed)?;
    let broker = node.broker()?;
    node.ask(move |cluster| {
        let found = cluster.existing_topics(std::slice::from_ref(&name))?;
        let mut answer = configs::change(&Resource::Topic(&name), &changed, dry_run, cluster)?;
        if let Some(plan) = &mut answer.plan {
            let topic = described(cluster, &broker.metadata.image(), &found).pop();
            let topic = topic.ok_or_else(Problem::internal)?;
            let [old, new] = [&Changed::new(), &changed].map(|it| effective(&broker, &name, it));
            note_records(plan, &old, &new, &topic, cluster);
            note_others(plan, &old, &new);
            note_earlier_compaction(plan, &old, &new);
            let mirror = "ottla.mirror.of";
            if changed.contains_key(mirror) {
                let text = "a link or a restore writes the topic only while it is named in";
                plan.warnings.push(format!("{text} {mirror}"));
            }
        }
        Ok(dry_run.answer(answer))
    })
    .await
}

/// Returns the configuration after the changes, with this broker's defaults.
fn effective(broker: &Broker, topic: &str, changed: &Changed) -> TopicConfig {
    let image = broker.metadata.image();
    let of = |resource| image.configs.of(&resource);
    let mut own = of(ConfigResource::Topic(topic.into())).clone();
    for (key, value) in changed {
        match value.as_deref() {
            Some(value) => own.insert(key.as_str().into(), value.into()),
            None => own.remove(key.as_str()),
        };
    }
    let of_broker = of(ConfigResource::Broker(BrokerId(broker.config.node_id)));
    let of_cluster = of(ConfigResource::BrokerDefault);
    TopicConfig::effective(&own, of_broker, of_cluster, &broker.config)
}

/// Returns the new limit if it is lower than the old one. `None` is no limit.
fn lowered<T: Copy + Ord>(old: Option<T>, new: Option<T>) -> Option<T> {
    new.filter(|new| old.is_none_or(|old| *new < old))
}

/// Adds the records that retention and compaction would delete.
fn note_records(
    plan: &mut ConfigPlan,
    old: &TopicConfig,
    new: &TopicConfig,
    topic: &Topic,
    cluster: &mut Cluster,
) {
    let total: Option<i64> = topic.partitions.iter().map(offset_count).sum();
    let mut note = |rule: String, bound: &str, records: Option<i64>| match records.zip(total) {
        Some((0, _)) => plan.warnings.push(format!("{rule}: none at the moment")),
        Some((records, total)) => plan
            .deletes
            .push(format!("{rule}: {bound} {records} of {total} records now")),
        None => plan
            .deletes
            .push(format!("{rule}: their number is not known")),
    };
    let limit = |of: fn(&TopicConfig) -> Option<u64>| {
        let [before, after] = [old, new].map(|it| of(it).filter(|_| it.cleanup_policy.delete));
        // Retention is suspended while a restore runs.
        lowered(before.filter(|_| !old.is_being_restored), after)
    };
    if let Some(age_ms) = limit(|it| it.retention_ms) {
        let rule = format!("retention deletes records older than {}", age(age_ms));
        note(rule, "up to", older_than(age_ms, topic, cluster));
    }
    if let Some(bytes) = limit(|it| it.retention_bytes) {
        let rule = format!("retention deletes a partition's oldest records beyond {bytes} bytes");
        let beyond = topic.partitions.iter().map(|it| beyond(bytes, it));
        note(rule, "up to about", beyond.sum());
    }
    if new.cleanup_policy.compact && !old.cleanup_policy.compact {
        let rule = "compaction deletes records without a key, and all but the last of each key";
        note(rule.to_owned(), "up to", total);
    }
    if old.tiering.is_requested && !new.tiering.is_requested {
        let rule = "the records that are only in the tier are deleted";
        let remote =
            |it: &PartitionRow| Some(it.tier.as_ref()?.local_start_offset - it.start_offset?);
        let counts = topic.partitions.iter().map(|it| Some(remote(it)?.max(0)));
        note(rule.to_owned(), "up to", counts.sum());
    }
    if let (Some(age_ms), Some(1..)) = (limit(|it| it.retention_ms), total) {
        let text = format!("all current records may be gone in {}", age(age_ms));
        plan.warnings.push(text);
    }
}

fn offset_count(partition: &PartitionRow) -> Option<i64> {
    Some(partition.end_offset? - partition.start_offset?)
}

/// Counts the offsets before each partition's first record that is younger than `age_ms`.
fn older_than(age_ms: u64, topic: &Topic, cluster: &mut Cluster) -> Option<i64> {
    let time_ms = epoch_ms(SystemTime::now()).saturating_sub_unsigned(age_ms);
    let leaders = cluster
        .leaders(&BTreeSet::from([topic.name.clone()]))
        .ok()?;
    let partitions = leaders.keys().cloned().collect();
    let kept = cluster.list_offsets_at(&leaders, &partitions, time_ms.max(0));
    let kept = kept.ok()?;
    let older = |it: &PartitionRow| match *kept.get(&(topic.name.clone(), it.partition))? {
        ..0 => offset_count(it),
        first => Some((first.min(it.end_offset?) - it.start_offset?).max(0)),
    };
    topic.partitions.iter().map(older).sum()
}

/// Estimates the records beyond a size limit, as if all had the same size.
fn beyond(limit_bytes: u64, partition: &PartitionRow) -> Option<i64> {
    let size_bytes = match &partition.tier {
        Some(tier) => tier.remote_bytes + tier.upload_lag_bytes,
        None => partition.size_bytes?.unsigned_abs(),
    };
    let share = size_bytes.saturating_sub(limit_bytes) as f64 / size_bytes.max(1) as f64;
    Some((offset_count(partition)? as f64 * share).ceil() as i64)
}

/// Adds the consequences that cannot be counted from offsets.
fn note_others(plan: &mut ConfigPlan, old: &TopicConfig, new: &TopicConfig) {
    let mut shorter = |applies: bool, what: &str, of: fn(&TopicConfig) -> Option<i64>| {
        if let Some(age_ms) = lowered(of(old), of(new)).filter(|_| applies) {
            let age = age(age_ms.unsigned_abs());
            plan.deletes
                .push(format!("{what} may be deleted after {age}"));
        }
    };
    let is_compacted = new.cleanup_policy.compact;
    let kind = new.table.kind.as_deref();
    shorter(true, "past states", |it| Some(it.state_window_ms));
    shorter(true, "state snapshots", |it| {
        Some(it.state_snapshot_retention_ms)
    });
    shorter(is_compacted, "tombstones", |it| {
        Some(it.delete_retention_ms)
    });
    shorter(is_compacted, "replaced values", |it| {
        Some(it.min_compaction_lag_ms)
    });
    shorter(kind == Some("log"), "the table's rows", |it| {
        it.table.kind.as_ref().and(it.table.retention_ms)
    });
    shorter(kind.is_some(), "the table's snapshots", |it| {
        it.table.snapshot_retention.as_millis().try_into().ok()
    });
    if new.state_snapshot_count < old.state_snapshot_count {
        let count = new.state_snapshot_count;
        let text = format!("all but the newest {count} state snapshots are deleted");
        plan.deletes.push(text);
    }
    let is_redefined = old.table.kind != new.table.kind || old.table.format != new.table.format;
    let mut warn = |text: &str| plan.warnings.push(text.to_owned());
    match (old.table.kind.as_deref(), kind) {
        (Some(_), None) => warn("the table stays, but is no longer updated"),
        (Some("log"), _) if is_redefined => warn("a log table stops if its kind or format changes"),
        (Some(_), _) if is_redefined => {
            let text = "the table is built again, and its earlier snapshots are deleted";
            plan.deletes.push(text.to_owned());
        }
        _ => {}
    }
    if is_compacted && !old.cleanup_policy.compact {
        warn("new records without a key are rejected");
    }
    if new.unclean_leader_election && !old.unclean_leader_election {
        warn("an election may lose acknowledged records");
    }
}

/// Adds the settings that make the compaction of an already compacted topic start sooner.
fn note_earlier_compaction(plan: &mut ConfigPlan, old: &TopicConfig, new: &TopicConfig) {
    if !(old.cleanup_policy.compact && new.cleanup_policy.compact) {
        return;
    }
    let mut note = |applies: bool, cause: &str| {
        if applies {
            let text = format!("replaced values may be deleted sooner, because {cause}");
            plan.deletes.push(text);
        }
    };
    let lag = age(new.max_compaction_lag_ms.unsigned_abs());
    note(
        new.max_compaction_lag_ms < old.max_compaction_lag_ms,
        &format!("compaction is due after {lag}"),
    );
    let size = |it: &TopicConfig| it.internal_segment_bytes.unwrap_or(it.segment_bytes);
    note(
        new.segment_ms < old.segment_ms || size(new) < size(old),
        "segments are closed earlier",
    );
    note(
        new.min_cleanable_dirty_ratio < old.min_cleanable_dirty_ratio,
        "fewer new records start a compaction",
    );
    let mut requested = new.compact_to.iter();
    note(
        requested.any(|(partition, offset)| old.compact_to.get(partition) < Some(offset)),
        "ottla.compact.to starts a compaction",
    );
}

/// Writes an age in the largest unit that divides it, so that a mistaken unit is noticed.
fn age(ms: u64) -> String {
    let units = [
        (86_400_000, "day"),
        (3_600_000, "hour"),
        (60_000, "minute"),
        (1_000, "second"),
    ];
    let whole = units
        .into_iter()
        .find(|(size, _)| ms > 0 && ms.is_multiple_of(*size));
    let (size, unit) = whole.unwrap_or((1, "millisecond"));
    format!("{} {unit}{}", ms / size, if ms == size { "" } else { "s" })
}
