//! Takes this broker's samples for charts: the traffic of its partitions, the latency of its
//! Produce requests, and the lag of the groups that it coordinates.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_broker::broker::Broker;
use ottla_broker::observe::groups;
use ottla_metrics::histogram::HistogramSnapshot;
use ottla_metrics::last_hour::{INTERVAL_MS, SUBJECTS_MAX, Shares, Subject, Values};
use ottla_metrics::{GroupBounds, GroupSample};
use ottla_protocol::messages::ApiKey;
use ottla_protocol::types::TopicId;
use parking_lot::Mutex;

use crate::permits::Permits;
use crate::state::{Node, run_blocking};

/// The counters at the previous sample.
struct Sampler {
    at: Instant,
    /// Records and bytes in, and records and bytes out, of the partitions that have any.
    traffic: BTreeMap<(TopicId, i32), [u64; 4]>,
    committed: BTreeMap<String, BTreeMap<(String, i32), i64>>,
    produce: HistogramSnapshot,
}

/// Samples until the runtime ends.
pub(crate) async fn run(node: Arc<Node>) {
    let sampler = Arc::new(Mutex::new(Sampler {
        at: Instant::now(),
        traffic: BTreeMap::new(),
        committed: BTreeMap::new(),
        produce: HistogramSnapshot::default(),
    }));
    let permit = Permits::<1>::default();
    loop {
        let now_ms = node.broker().map_or(0, |broker| broker.clock.wall_ms());
        let wait_ms = match now_ms {
            0 => 100,
            _ => INTERVAL_MS - now_ms.rem_euclid(INTERVAL_MS),
        };
        tokio::time::sleep(Duration::from_millis(wait_ms.unsigned_abs())).await;
        let node = Arc::clone(&node);
        let sampler = Arc::clone(&sampler);
        let _not_ready = run_blocking(&permit, move || {
            node.must_be_ready()?;
            if now_ms > 0 && node.kafka.is_some() {
                sampler.lock().sample(&*node.broker()?, now_ms + wait_ms);
            }
            Ok(())
        })
        .await;
    }
}

impl Sampler {
    fn sample(&mut self, broker: &Broker, time_ms: i64) {
        let elapsed = std::mem::replace(&mut self.at, Instant::now()).elapsed();
        let seconds = elapsed.as_secs_f32().max(1.0);
        let mut all = BTreeMap::new();
        self.sample_traffic(broker, seconds, &mut all);
        let total = broker.metrics.latencies_of(ApiKey::Produce as i16);
        let mut produce = total.clone();
        produce.subtract(&std::mem::replace(&mut self.produce, total));
        let groups = groups::sample(
            broker,
            GroupBounds {
                groups: SUBJECTS_MAX,
                offsets: 0,
            },
        );
        let mut is_complete = groups.left_out == 0;
        let earlier = std::mem::take(&mut self.committed);
        let mut shares = Shares::new();
        for group in groups.shown {
            let before = earlier.get(&group.group);
            is_complete &= self.sample_group(group, before, seconds, &mut all, &mut shares);
        }
        // Only a user from whom ACLs hide something asks for the shares.
        let shares = (is_complete && broker.config.rights.has_authorizer).then_some(shares);
        let last_hour = &broker.last_hour;
        last_hour.record(time_ms, all, shares, produce, is_complete);
    }

    fn sample_traffic(
        &mut self,
        broker: &Broker,
        seconds: f32,
        all: &mut BTreeMap<Subject, Values>,
    ) {
        let earlier = std::mem::take(&mut self.traffic);
        for topic in broker.replicas.partitions.topics() {
            for (index, partition) in (0..).zip(&topic.partitions) {
                let counts = partition
                    .as_ref()
                    .map(|one| one.counters.snapshot())
                    .unwrap_or_default();
                let now = [
                    counts.messages_in,
                    counts.bytes_in,
                    counts.messages_out,
                    counts.bytes_out,
                ];
                if now == [0; 4] {
                    continue;
                }
                let before = earlier.get(&(topic.id, index)).unwrap_or(&[0; 4]);
                let rate = |at: usize| now[at].saturating_sub(before[at]) as f32 / seconds;
                let values = Values {
                    records_in: rate(0),
                    bytes_in: rate(1),
                    records_out: rate(2),
                    bytes_out: rate(3),
                    ..Values::default()
                };
                for subject in [Subject::Cluster, Subject::Topic(topic.name.to_string())] {
                    all.entry(subject).or_default().add(&values);
                }
                self.traffic.insert((topic.id, index), now);
            }
        }
    }

    /// Returns false, and leaves the group out, if a leader did not report its lag.
    fn sample_group(
        &mut self,
        group: GroupSample,
        before: Option<&BTreeMap<(String, i32), i64>>,
        seconds: f32,
        all: &mut BTreeMap<Subject, Values>,
        shares: &mut Shares,
    ) -> bool {
        let mut own = Values::default();
        let mut is_known = true;
        let mut committed = BTreeMap::new();
        for offset in group.offsets.into_iter().filter(|one| one.committed >= 0) {
            is_known &= offset.lag.is_some();
            let mut values = Values {
                lag: offset.lag.unwrap_or(0) as f32,
                lag_seconds: offset.lag_seconds.unwrap_or(0.0) as f32,
                ..Values::default()
            };
            for subject in [Subject::Cluster, Subject::Topic(offset.topic.clone())] {
                all.entry(subject).or_default().add(&values);
            }
            let at = (offset.topic, offset.partition);
            let earlier = before.and_then(|before| before.get(&at));
            values.records_out =
                earlier.map_or(0, |earlier| (offset.committed - earlier).max(0)) as f32 / seconds;
            own.add(&values);
            let share = shares.entry((group.group.clone(), at.0.clone()));
            share.or_default().add(&values);
            committed.insert(at, offset.committed);
        }
        if is_known {
            all.insert(Subject::Group(group.group.clone()), own);
        }
        self.committed.insert(group.group, committed);
        is_known
    }
}
