//! The topics, features and faults that a seed picks.
//!
//! Every fourth seed is exact: nothing in it excuses a loss. Each of the other three has one of the
//! rarer features for certain, so that a few seeds meet them all.

use rand::RngExt as _;
use rand::rngs::StdRng;

use super::avoided;
use super::mishaps::{self, Mishap};
use super::oracle::{LONG_RETENTION_MS, Side, TableKind, Topic};

/// It is shorter than an outage of a store, so that only the holds keep the records.
pub(super) const RETENTION_MS: i64 = 4_000;

/// The settings in which one broker differs from its peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Oddity {
    NoUrls,
    OtherUrls,
    OtherTopics,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Failover {
    /// The producers stop, and the link catches up.
    Planned,
    /// The link is promoted at once, while the producers go on.
    Forced,
    /// The producers go on, and the promotion stops them with a fence.
    Fenced,
}

/// An unclean election that is provoked in the east.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Overthrow {
    /// A backup takes its end offsets before the election, and copies after it.
    pub(super) meets_backup: bool,
    /// The stores fail from the election on, so only the holds keep the new leader's records.
    pub(super) meets_outage: bool,
    /// A second election brings the first leader's log back.
    pub(super) is_reversed: bool,
    /// The first leader's log is trimmed at its end and backed up, so the election moves the log
    /// start back into a hole of the archive.
    pub(super) follows_trim: bool,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Scenario {
    pub(super) topics: Vec<Topic>,
    pub(super) has_transactions: bool,
    /// Whether the brokers check ACLs. A client that speaks for no user has all rights.
    pub(super) has_acls: bool,
    /// Whether the brokers back the topics up. Their archive also has the tier.
    pub(super) is_archived: bool,
    /// The value of `ottla.archive.keep.ms`.
    pub(super) keep_ms: Option<i64>,
    pub(super) has_backup_commands: bool,
    pub(super) has_prunes: bool,
    pub(super) has_trims: bool,
    pub(super) has_deletions: bool,
    pub(super) changes_retention: bool,
    pub(super) changes_intervals: bool,
    pub(super) pauses_tables: bool,
    pub(super) pauses_link: bool,
    pub(super) failover: Option<Failover>,
    pub(super) fails_back: bool,
    /// Whether the faults begin before the copies have records.
    pub(super) has_early_faults: bool,
    /// Whether the faults of the cluster simulation occur.
    pub(super) has_machine_faults: bool,
    pub(super) loses_disks: bool,
    pub(super) has_low_disks: bool,
    pub(super) has_store_faults: bool,
    /// The cluster whose stores are down for twice the retention.
    pub(super) long_outage: Option<Side>,
    pub(super) odd_broker: Option<(Side, Oddity)>,
    pub(super) overthrow: Option<Overthrow>,
    /// The cluster whose quorum is recovered after the faults.
    pub(super) recovery: Option<Side>,
    /// What happens after the audit.
    pub(super) mishap: Option<Mishap>,
}

pub(super) fn expiring_topic() -> Topic {
    Topic {
        name: "orders",
        partitions: 2,
        retention_ms: Some(RETENTION_MS),
        ..Topic::default()
    }
}

pub(super) fn unclean_topic() -> Topic {
    Topic {
        name: "probes",
        partitions: 1,
        allows_unclean: true,
        ..Topic::default()
    }
}

impl Scenario {
    pub(super) fn of(seed: u64, rng: &mut StdRng) -> Scenario {
        let kind = seed % 8;
        let is_exact = matches!(kind, 0 | 4);
        let mut excuse = |is_certain: bool| is_certain || (!is_exact && rng.random_ratio(1, 5));
        let is_unclean = excuse(matches!(kind, 1 | 5));
        let has_failover = excuse(matches!(kind, 2 | 6)) && kind != 7;
        let has_trims = excuse(kind == 3);
        let has_low_disks = excuse(kind == 3);
        let has_deletions = excuse(kind == 7) && kind != 3;
        let has_recovery = excuse(kind == 7);
        let pauses_tables = excuse(false);
        let has_link = has_failover || kind == 0 || rng.random_ratio(2, 3);
        let mut topics = topics(rng, is_unclean);
        for topic in &mut topics {
            // A link has no hold at its source. In an exact seed, the source therefore keeps its
            // tombstones, and its records for longer than the link can be held up.
            if is_exact && has_link && Mishap::of(seed).is_none() {
                topic.tombstones_ms = None;
                if topic.is_tiered {
                    topic.retention_ms = Some(LONG_RETENTION_MS);
                }
            }
            let keeps_all = topic.retention_ms.is_none() && !topic.is_compacted;
            let outlasts_faults = topic.retention_ms.is_none_or(|ms| ms >= LONG_RETENTION_MS);
            topic.is_linked = has_link && (outlasts_faults || !is_exact);
            topic.copy_keeps_all &= topic.is_linked;
            // These seeds fail back, after a planned and after a forced failover.
            if matches!(seed % 32, 10 | 22) && keeps_all && !topic.allows_unclean {
                topic.copy_retention_ms = topic.is_linked.then_some(RETENTION_MS);
            }
        }
        let is_linked = topics.iter().any(|topic| topic.is_linked);
        let any_side = |rng: &mut StdRng| match is_linked && rng.random_bool(0.5) {
            true => Side::West,
            false => Side::East,
        };
        let is_archived = kind < 4 || rng.random_ratio(3, 4);
        let oddities = [Oddity::NoUrls, Oddity::OtherUrls, Oddity::OtherTopics];
        let oddity = oddities[rng.random_range(0..oddities.len())];
        let failover = match kind == 2 || (kind != 6 && rng.random_bool(0.5)) {
            true if seed % 16 == 2 => Failover::Fenced,
            true => Failover::Planned,
            false => Failover::Forced,
        };
        let overthrow = Overthrow {
            meets_backup: rng.random_bool(0.5),
            meets_outage: false,
            is_reversed: rng.random_ratio(1, 3),
            follows_trim: seed % 16 == 13,
        };
        let mut scenario = Scenario {
            has_acls: false,
            topics,
            has_transactions: kind < 4 || rng.random_bool(0.5),
            is_archived,
            keep_ms: rng.random_ratio(1, 4).then_some(15_000),
            has_backup_commands: is_archived && rng.random_ratio(2, 3),
            has_prunes: is_archived && (kind == 2 || rng.random_ratio(1, 3)),
            has_trims,
            has_deletions,
            changes_retention: rng.random_ratio(1, 3),
            changes_intervals: rng.random_ratio(1, 3),
            pauses_tables,
            pauses_link: is_linked && (kind == 0 || rng.random_bool(0.5)),
            failover: has_failover.then_some(failover),
            fails_back: has_failover && (matches!(kind, 2 | 6) || rng.random_bool(0.5)),
            has_early_faults: seed % 3 == 1,
            has_machine_faults: rng.random_ratio(3, 4),
            loses_disks: rng.random_bool(0.5),
            has_low_disks,
            has_store_faults: rng.random_ratio(3, 4),
            long_outage: (kind == 3 || rng.random_bool(0.5)).then(|| any_side(rng)),
            odd_broker: (kind == 4 || rng.random_ratio(1, 4)).then(|| (any_side(rng), oddity)),
            overthrow: is_unclean.then_some(overthrow),
            recovery: has_recovery.then(|| any_side(rng)),
            mishap: None,
        };
        mishaps::add(seed, &mut scenario);
        avoided::restrict(&mut scenario);
        scenario
    }

    pub(super) fn has_link(&self) -> bool {
        self.topics.iter().any(|topic| topic.is_linked)
    }

    /// Returns the clusters that run.
    pub(super) fn sides(&self) -> Vec<Side> {
        match self.has_link() {
            true => vec![Side::East, Side::West],
            false => vec![Side::East],
        }
    }

    pub(super) fn topics_in(&self, side: Side) -> Vec<Topic> {
        let topics = self.topics.iter().copied();
        Vec::from_iter(topics.filter(|topic| side == Side::East || topic.is_linked))
    }
}

fn topics(rng: &mut StdRng, is_unclean: bool) -> Vec<Topic> {
    let mut topics = vec![
        Topic {
            copy_keeps_all: rng.random_ratio(1, 3),
            ..expiring_topic()
        },
        Topic {
            name: "people",
            partitions: 2,
            is_compacted: true,
            tombstones_ms: rng.random_bool(0.5).then_some(RETENTION_MS),
            ..Topic::default()
        },
        Topic {
            name: "clicks",
            partitions: 1,
            retention_ms: rng.random_ratio(1, 4).then_some(2 * RETENTION_MS),
            is_tiered: true,
            ..Topic::default()
        },
    ];
    if is_unclean {
        topics.push(Topic {
            retention_ms: rng.random_bool(0.5).then_some(RETENTION_MS),
            is_tiered: rng.random_bool(0.5),
            ..unclean_topic()
        });
    }
    let log = Some(TableKind::Log);
    for topic in &mut topics {
        topic.table = [None, log, log, Some(TableKind::State)][rng.random_range(0..4)];
    }
    topics
}
