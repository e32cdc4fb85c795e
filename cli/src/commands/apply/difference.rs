//! Computes the difference between a topic's current and desired state. No I/O.

use std::collections::BTreeMap;

use ottla_client::configuration::Changed;

use super::file::Topic;

pub(super) struct Present {
    /// The number of replicas of each partition.
    pub(super) replicas: Vec<usize>,
    /// The topic-level configuration overrides.
    pub(super) config: BTreeMap<String, String>,
}

/// The desired settings that differ from the topic's current state.
pub(super) struct Difference {
    pub(super) name: String,
    /// `None` if the topic does not exist.
    pub(super) present: Option<Present>,
    pub(super) partitions: Option<i32>,
    pub(super) replication_factor: Option<i16>,
    pub(super) config: Changed,
}

impl Difference {
    pub(super) fn between(present: Option<Present>, wanted: &Topic) -> Option<Self> {
        let now = present.as_ref();
        let has_partitions =
            |count: &i32| now.is_some_and(|now| now.replicas.len() == *count as usize);
        let has_replicas = |count: &i16| {
            now.is_some_and(|now| now.replicas.iter().all(|has| *has == *count as usize))
        };
        let partitions = wanted.partitions.filter(|count| !has_partitions(count));
        let replication_factor = wanted
            .replication_factor
            .filter(|count| !has_replicas(count));
        let mut config = wanted.config.clone();
        config.retain(
            |key, value| match (now.and_then(|now| now.config.get(key)), value) {
                (Some(now), Some(value)) => normal(now) != normal(value),
                (now, value) => now.is_some() || value.is_some(),
            },
        );
        let differs = now.is_none()
            || partitions.is_some()
            || replication_factor.is_some()
            || !config.is_empty();
        differs.then(|| Self {
            name: wanted.name.clone(),
            present,
            partitions,
            replication_factor,
            config,
        })
    }

    /// Returns the name, current value and desired value of each setting. `None` means not set.
    pub(super) fn rows(&self) -> Vec<(&str, Option<String>, Option<String>)> {
        let now = self.present.as_ref();
        let mut rows = Vec::new();
        if now.is_none() {
            rows.push(("exists", Some("no".to_owned()), Some("yes".to_owned())));
        }
        if let Some(count) = self.partitions {
            rows.push((
                "partitions",
                now.map(|now| now.replicas.len().to_string()),
                Some(count.to_string()),
            ));
        }
        if let Some(count) = self.replication_factor {
            let other = now.and_then(|now| now.replicas.iter().find(|has| **has != count as usize));
            rows.push((
                "replication_factor",
                other.map(usize::to_string),
                Some(count.to_string()),
            ));
        }
        for (key, value) in &self.config {
            rows.push((
                key,
                now.and_then(|now| now.config.get(key).cloned()),
                value.clone(),
            ));
        }
        rows
    }
}

/// Normalizes a value for comparison. Brokers report values in parsed form: `1.0` for `1`, and
/// `a,b` for `a, b`.
fn normal(value: &str) -> Vec<String> {
    let items = value.split(',').map(str::trim);
    let item = |item: &str| match (item.parse::<i64>(), item.parse::<f64>()) {
        (Ok(whole), _) => whole.to_string(),
        (_, Ok(number)) => number.to_string(),
        _ => item.to_lowercase(),
    };
    items.map(item).collect()
}
