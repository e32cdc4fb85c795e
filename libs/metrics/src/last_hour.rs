//! One broker's samples of the last hour, for charts without a monitoring system.
//!
//! The memory is bounded: a sample has at most [`SUBJECTS_MAX`] entries of 32 bytes, and a name is
//! stored as its hash. A topic or group without traffic and lag takes no memory.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::histogram::HistogramSnapshot;

/// Samples are taken at multiples of this, so that those of different brokers can be added.
pub const INTERVAL_MS: i64 = 10_000;
pub const PERIOD_MS: i64 = 3_600_000;
/// The number of topics and groups in one sample. The busiest are kept.
pub const SUBJECTS_MAX: usize = 1_000;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Subject {
    Cluster,
    Topic(String),
    Group(String),
}

/// The rates are per second. For a group, `records_out` is the advance of its committed offsets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Values {
    pub records_in: f32,
    pub bytes_in: f32,
    pub records_out: f32,
    pub bytes_out: f32,
    pub lag: f32,
    pub lag_seconds: f32,
}

impl Values {
    pub fn add(&mut self, other: &Values) {
        self.records_in += other.records_in;
        self.bytes_in += other.bytes_in;
        self.records_out += other.records_out;
        self.bytes_out += other.bytes_out;
        self.lag += other.lag;
        self.lag_seconds = self.lag_seconds.max(other.lag_seconds);
    }

    fn weight(&self) -> f32 {
        self.records_in + self.records_out + self.lag
    }
}

/// One subject at one time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Point {
    pub time_ms: i64,
    /// `None` if the sample had no room for the subject, or may not have had.
    pub values: Option<Values>,
    /// The latencies of the interval's Produce requests. Only the cluster has them.
    pub produce: Option<HistogramSnapshot>,
}

#[derive(Debug)]
struct Sample {
    time_ms: i64,
    cluster: Values,
    produce: HistogramSnapshot,
    /// Sorted by the subject's hash.
    subjects: Box<[(u64, Values)]>,
    is_complete: bool,
}

#[derive(Debug, Default)]
pub struct LastHour {
    samples: Mutex<VecDeque<Sample>>,
    hasher: BuildHasherDefault<DefaultHasher>,
}

impl LastHour {
    /// Adds a sample. `is_complete` says whether a subject that `values` lacks is known to be idle.
    pub fn record(
        &self,
        time_ms: i64,
        mut values: BTreeMap<Subject, Values>,
        produce: HistogramSnapshot,
        is_complete: bool,
    ) {
        let cluster = values.remove(&Subject::Cluster).unwrap_or_default();
        let active = values.iter().filter(|(_, one)| **one != Values::default());
        let mut subjects =
            Vec::from_iter(active.map(|(subject, one)| (self.hasher.hash_one(subject), *one)));
        let is_complete = is_complete && subjects.len() <= SUBJECTS_MAX;
        subjects.sort_unstable_by(|(_, one), (_, other)| other.weight().total_cmp(&one.weight()));
        subjects.truncate(SUBJECTS_MAX);
        subjects.sort_unstable_by_key(|(hash, _)| *hash);
        let mut samples = self.samples.lock();
        // The upper limit matters after the clock was set back.
        samples.retain(|one| (time_ms - PERIOD_MS + 1..time_ms).contains(&one.time_ms));
        samples.push_back(Sample {
            time_ms,
            cluster,
            produce,
            subjects: subjects.into(),
            is_complete,
        });
    }

    /// Returns the points of a subject, oldest first.
    pub fn points(&self, subject: &Subject) -> Vec<Point> {
        let hash = self.hasher.hash_one(subject);
        let is_cluster = *subject == Subject::Cluster;
        let point = |sample: &Sample| Point {
            time_ms: sample.time_ms,
            values: match sample
                .subjects
                .binary_search_by_key(&hash, |(hash, _)| *hash)
            {
                _ if is_cluster => Some(sample.cluster),
                Ok(at) => Some(sample.subjects[at].1),
                Err(_) => sample.is_complete.then(Values::default),
            },
            produce: is_cluster.then(|| sample.produce.clone()),
        };
        self.samples.lock().iter().map(point).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(last_hour: &LastHour, step: i64, topics: usize) {
        let topic = |number: usize| {
            let values = Values {
                records_in: number as f32,
                ..Values::default()
            };
            (Subject::Topic(number.to_string()), values)
        };
        let values = (1..=topics).map(topic).collect();
        last_hour.record(
            step * INTERVAL_MS,
            values,
            HistogramSnapshot::default(),
            true,
        );
    }

    #[test]
    fn samples_older_than_an_hour_or_from_a_clock_that_was_ahead_are_dropped() {
        let last_hour = LastHour::default();
        let times = || {
            Vec::from_iter(
                last_hour
                    .points(&Subject::Cluster)
                    .iter()
                    .map(|one| one.time_ms / INTERVAL_MS),
            )
        };
        (0..500).for_each(|step| record(&last_hour, step, 1));
        assert_eq!(times(), Vec::from_iter(140..500));
        record(&last_hour, 142, 1);
        assert_eq!(times(), [140, 141, 142]);
    }

    #[test]
    fn a_topic_that_found_no_room_is_unknown_and_not_idle() {
        let last_hour = LastHour::default();
        record(&last_hour, 0, 0);
        record(&last_hour, 1, SUBJECTS_MAX);
        record(&last_hour, 2, SUBJECTS_MAX + 1);
        let rates = |topic: &str| {
            let points = last_hour.points(&Subject::Topic(topic.to_owned()));
            Vec::from_iter(
                points
                    .iter()
                    .map(|one| one.values.map(|values| values.records_in)),
            )
        };
        assert_eq!(rates("1"), [Some(0.0), Some(1.0), None]);
        assert_eq!(rates("2"), [Some(0.0), Some(2.0), Some(2.0)]);
    }
}
