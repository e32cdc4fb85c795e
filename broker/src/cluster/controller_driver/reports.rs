//! Collects the reports from which the quorum leader judges whether a broker can take work.
//!
//! A broker is unreachable while most of the brokers that report have not reached it. One broker
//! with a broken resolver therefore condemns nobody else, unless there are only two. A broker that
//! sends no report, or whose report may be stale, has no say.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use ottla_controller::record::BrokerEpoch;
use ottla_controller::{BrokerReports, Command, MetadataImage};
use ottla_protocol::types::BrokerId;

use crate::cluster::peers::heartbeats::{Heartbeats, Reach};

/// How long a command waits for the first probes of a broker that has just started. Without the
/// wait, a topic that is created right after the start would get no leaders on that broker.
const PROBE_WAIT: Duration = Duration::from_secs(3);

/// Since when each broker has been unreachable in its current registration.
#[derive(Default)]
pub(super) struct ReportCollector {
    unreachable_since: BTreeMap<(BrokerId, BrokerEpoch), Instant>,
    collected_at: Option<Instant>,
}

impl ReportCollector {
    /// Returns the current reports, or `None` if they were already collected at `now`.
    pub(super) fn collect(
        &mut self,
        image: &MetadataImage,
        heartbeats: &Heartbeats,
        now: Instant,
    ) -> Option<BrokerReports> {
        let previous = self.collected_at.replace(now);
        if previous == Some(now) {
            return None;
        }
        let disk_problems = heartbeats.disk_problems(now);
        let unresponsive = heartbeats.unresponsive_here(now);
        let mut reaches = heartbeats.reaches();
        reaches.retain(|id, _| {
            image.brokers.is_alive(*id)
                && !unresponsive.contains(id)
                && !disk_problems.affect_metadata(*id)
        });
        let unreachable = unreachable(image, &reaches);
        let brokers = image
            .brokers
            .iter()
            .filter(|it| unreachable.contains(&it.id));
        let since = |key| *self.unreachable_since.get(&key).unwrap_or(&now);
        let brokers = brokers.map(|it| ((it.id, it.epoch), since((it.id, it.epoch))));
        self.unreachable_since = brokers.collect();
        for ((broker, _), since) in &self.unreachable_since {
            let wait_end = *since + PROBE_WAIT;
            if previous.is_some_and(|at| at < wait_end) && wait_end <= now {
                tracing::warn!(
                    %broker,
                    "the other brokers cannot reach this broker at its advertised address; it \
                     gets no new leaderships or replicas until they can"
                );
            }
        }
        Some(BrokerReports {
            disk_problems,
            unresponsive,
            unreachable,
        })
    }

    /// Whether the command assigns work, and should wait for the first probes of some broker. The
    /// wait is also limited from `arrived_at`, because a broker may restart again and again.
    pub(super) fn delays(&self, command: &Command, arrived_at: Instant, now: Instant) -> bool {
        let assigns_work = matches!(
            command,
            Command::CreateTopics(_)
                | Command::AttachTopic(_)
                | Command::CreatePartitions { .. }
                | Command::Reassign { .. }
                | Command::ElectPreferred { .. }
                | Command::ChangeNode { .. }
        );
        let mut since = self.unreachable_since.values();
        assigns_work && since.any(|since| now < arrived_at.min(*since) + PROBE_WAIT)
    }
}

fn unreachable(image: &MetadataImage, reaches: &BTreeMap<BrokerId, Reach>) -> BTreeSet<BrokerId> {
    let unreachable = image.brokers.alive().filter(|broker| {
        let others = reaches.iter().filter(|(id, _)| **id != broker.id);
        let failed = others.clone().filter(|(_, reach)| !reach.includes(broker));
        failed.count() > others.count() / 2
    });
    unreachable.map(|broker| broker.id).collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use ottla_replica::disk_health::DiskHealth;
    use ottla_replica::testing;
    use uuid::Uuid;

    use super::*;
    use crate::cluster::peers::SessionTimeout;
    use crate::handlers::testing::TestBroker;

    /// Returns an image with the brokers 1 to 3, whose epochs equal their ids.
    fn image() -> MetadataImage {
        let test = TestBroker::new();
        let mut image = MetadataImage::empty();
        for id in 1..=3 {
            image.apply(&test.registration(id, id.into(), false));
        }
        image
    }

    fn reach(newest_epoch: i64, unreached: &[i32]) -> Reach {
        Reach {
            newest_epoch: Some(BrokerEpoch(newest_epoch)),
            unreached: unreached.iter().copied().map(BrokerId).collect(),
        }
    }

    #[test]
    fn a_broker_is_unreachable_only_if_most_reports_say_so() {
        let judged = |reaches: &[(i32, Reach)]| {
            let reaches = reaches.iter().map(|(id, it)| (BrokerId(*id), it.clone()));
            Vec::from_iter(
                unreachable(&image(), &reaches.collect())
                    .iter()
                    .map(|id| id.0),
            )
        };
        assert_eq!(judged(&[]), [0; 0], "an earlier release sends no report");
        assert_eq!(judged(&[(1, reach(3, &[3])), (2, reach(3, &[3]))]), [3]);
        let unaware = [(1, reach(2, &[])), (2, reach(2, &[]))];
        assert_eq!(judged(&unaware), [3], "nobody has seen its registration");
        let one_fails = [
            (1, reach(3, &[2, 3])),
            (2, reach(3, &[])),
            (3, reach(3, &[])),
        ];
        assert_eq!(judged(&one_fails), [0; 0]);
    }

    #[test]
    fn a_dedicated_controller_learns_from_heartbeats_and_waits_only_for_the_first_probes() {
        let start = TestBroker::new().now;
        let [controller, broker] = [9, 1].map(|id| {
            let disks = DiskHealth::new(testing::log_dirs(&testing::disks(1)));
            Heartbeats::new(
                BrokerId(id),
                Uuid::nil(),
                SessionTimeout::default(),
                disks,
                start,
            )
        });
        let election = Command::elect_preferred(Vec::new());
        let mut collector = ReportCollector::default();
        // Returns the number of unreachable brokers, and whether an election has to wait.
        let mut after_report = |unreached: &[i32], now| {
            broker.note_progress(now);
            broker.set_reach(reach(3, unreached));
            let heartbeat = broker.heartbeat(Some(BrokerId(9)), now);
            controller.heard(BrokerId(1), Uuid::nil(), heartbeat, now);
            let reports = collector.collect(&image(), &controller, now).unwrap();
            assert!(!collector.delays(&Command::HandOver, now, now));
            (
                reports.unreachable.len(),
                collector.delays(&election, now, now),
            )
        };
        assert_eq!(after_report(&[3], start), (1, true));
        assert_eq!(after_report(&[3], start + PROBE_WAIT), (1, false));
        assert_eq!(after_report(&[], start + PROBE_WAIT * 2), (0, false));
    }
}
