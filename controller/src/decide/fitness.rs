//! Judges whether a broker can take work. Placement, moves and elections all ask
//! [`Fitness::unfitness`], and each decides what it does if no broker is fit.
//!
//! The judgement uses the metadata and the brokers' reports. The reports are not replicated: they
//! come with the heartbeats, and only the quorum leader uses them. A missing report never makes a
//! broker unfit.

use std::collections::BTreeSet;

use ottla_protocol::types::{BrokerId, TopicId};

use crate::decide::DiskProblems;
use crate::image::MetadataImage;

/// What the quorum leader currently knows about the brokers, apart from the metadata.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct BrokerReports {
    pub disk_problems: DiskProblems,
    /// The brokers whose heartbeats are overdue. They are fenced only after the session timeout.
    pub unresponsive: BTreeSet<BrokerId>,
    /// The brokers that most others have not reached at their advertised address yet.
    pub unreachable: BTreeSet<BrokerId>,
}

/// The work that a broker would get.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Work {
    /// The broker creates a replica.
    NewReplica,
    /// The broker creates a replica and leads it.
    NewLeader,
    /// The partition relies on the replica that the broker has.
    Follower((TopicId, i32)),
    /// The broker leads with the replica that it has.
    Leader((TopicId, i32)),
}

/// The reason why a broker should not get some work. Later variants are worse.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Unfitness {
    Drained,
    Unreachable,
    /// The disk is full, read-only or stalled.
    Disk,
    Unresponsive,
    /// The broker is fenced or not registered.
    Offline,
    /// The broker is cordoned or being decommissioned.
    Cordoned,
}

/// Everything on which the judgement of a broker depends.
#[derive(Clone, Copy, Debug)]
pub struct Fitness<'a> {
    pub image: &'a MetadataImage,
    pub reports: &'a BrokerReports,
}

impl Fitness<'_> {
    /// Returns the reason not to give `work` to `broker`, or `None` if the broker is fit for it.
    pub fn unfitness(self, broker: BrokerId, work: Work) -> Option<Unfitness> {
        let Fitness { image, reports } = self;
        let is_new = matches!(work, Work::NewReplica | Work::NewLeader);
        let leads = matches!(work, Work::NewLeader | Work::Leader(_));
        let cannot_write = match work {
            Work::NewReplica | Work::NewLeader => reports.disk_problems.affect_all(broker),
            Work::Follower(key) | Work::Leader(key) => reports.disk_problems.affect(broker, key),
        };
        if is_new && image.is_cordoned(broker) {
            Some(Unfitness::Cordoned)
        } else if !image.brokers.is_alive(broker) {
            Some(Unfitness::Offline)
        } else if cannot_write {
            Some(Unfitness::Disk)
        } else if reports.unresponsive.contains(&broker) {
            Some(Unfitness::Unresponsive)
        } else if reports.unreachable.contains(&broker) {
            Some(Unfitness::Unreachable)
        } else if leads && image.nodes.of(broker).is_drained {
            Some(Unfitness::Drained)
        } else {
            None
        }
    }

    pub fn is_fit(self, broker: BrokerId, work: Work) -> bool {
        self.unfitness(broker, work).is_none()
    }

    /// Returns the fittest live member of `isr` as the leader of the partition `key`. Among equals
    /// it is the first of `replicas`.
    pub(super) fn best_leader(
        self,
        key: (TopicId, i32),
        replicas: &[BrokerId],
        isr: &[BrokerId],
    ) -> Option<BrokerId> {
        let is_eligible = |id: &BrokerId| isr.contains(id) && self.image.brokers.is_alive(*id);
        let eligible = replicas.iter().copied().filter(is_eligible);
        eligible.min_by_key(|id| self.unfitness(*id, Work::Leader(key)))
    }
}
