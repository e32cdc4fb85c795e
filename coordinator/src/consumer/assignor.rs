//! The server-side assignors, which compute the target assignment.
//!
//! Both are pure functions of the subscriptions and the previous target assignment. When all
//! members have the same subscription, they run in time linear in members and partitions, up to
//! logarithmic factors.

mod mixed;
mod range;
mod uniform;

use std::collections::{BTreeMap, BTreeSet};

use ottla_protocol::types::TopicId;

use super::assignment::Target;
use crate::context::ConsumerLimits;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Assignor {
    /// Gives each member the same number of partitions, and moves as few partitions as possible.
    Uniform,
    /// Assigns ranges of each topic's partitions in member order, so that a member gets the same
    /// partition numbers of all topics.
    Range,
}

impl Assignor {
    pub(super) fn name(self) -> &'static str {
        match self {
            Assignor::Uniform => "uniform",
            Assignor::Range => "range",
        }
    }

    /// Parses an assignor name or the name of Kafka's assignor class.
    fn parse(name: &str) -> Option<Assignor> {
        match name.rsplit('.').next() {
            Some("uniform" | "UniformAssignor") => Some(Assignor::Uniform),
            Some("range" | "RangeAssignor") => Some(Assignor::Range),
            _ => None,
        }
    }

    /// Returns the configured assignors, the default first.
    pub(super) fn all(limits: &ConsumerLimits) -> impl Iterator<Item = Assignor> + '_ {
        limits
            .assignors
            .iter()
            .filter_map(|name| Assignor::parse(name))
    }

    pub(super) fn default_of(limits: &ConsumerLimits) -> Assignor {
        Assignor::all(limits).next().unwrap_or(Assignor::Uniform)
    }

    /// Returns a number that differs between configurations that can prefer different assignors.
    pub(super) fn fingerprint(limits: &ConsumerLimits) -> i64 {
        let default = Assignor::default_of(limits);
        let is_only = Assignor::all(limits).all(|assignor| assignor == default);
        2 * default as i64 + i64::from(is_only)
    }

    /// Returns the assignor that most members request, or the default if no member requests one.
    pub(super) fn preferred(asked: &BTreeMap<String, usize>, limits: &ConsumerLimits) -> Assignor {
        let votes = |assignor: &Assignor| asked.get(assignor.name()).copied().unwrap_or(0);
        let mut best = Assignor::default_of(limits);
        for assignor in Assignor::all(limits) {
            if votes(&assignor) > votes(&best) {
                best = assignor;
            }
        }
        best
    }

    /// Returns one target assignment for each of `subscribers`, in the same order.
    pub(super) fn assign(
        self,
        subscribers: &[Subscriber<'_>],
        subscriptions: &[Subscription],
    ) -> Vec<Target> {
        match self {
            Assignor::Uniform if subscriptions.len() <= 1 => {
                let reads = subscriptions.first().map(Vec::as_slice).unwrap_or_default();
                uniform::assign(subscribers, reads)
            }
            Assignor::Uniform => mixed::assign(subscribers, subscriptions),
            Assignor::Range => range::assign(subscribers, subscriptions),
        }
    }
}

/// The existing subscribed topics with their partition counts, sorted by topic id.
pub(super) type Subscription = Vec<(TopicId, i32)>;

/// A group member as input to an assignor.
#[derive(Clone, Copy, Debug)]
pub(super) struct Subscriber<'a> {
    pub(super) id: &'a str,
    pub(super) instance_id: Option<&'a str>,
    /// The index of the member's subscription in `subscriptions`.
    pub(super) subscription: usize,
    /// The member's previous target assignment.
    pub(super) before: Option<&'a Target>,
}

/// Returns the partitions of a previous target that the member can keep: those that it still
/// subscribes to, that still exist, and that no other member has kept. Adds them to `taken`.
fn kept(
    before: Option<&Target>,
    reads: &[(TopicId, i32)],
    taken: &mut BTreeMap<TopicId, BTreeSet<i32>>,
) -> Vec<(TopicId, i32)> {
    let mut kept = Vec::new();
    for (topic_id, partitions) in before.into_iter().flatten() {
        let Ok(at) = reads.binary_search_by_key(topic_id, |(topic_id, _)| *topic_id) else {
            continue;
        };
        let count = reads.get(at).map_or(0, |(_, count)| *count);
        let taken = taken.entry(*topic_id).or_default();
        for partition in partitions.range(0..count) {
            if taken.insert(*partition) {
                kept.push((*topic_id, *partition));
            }
        }
    }
    kept
}

/// Returns the unassigned partitions, in order.
fn free<'a>(
    reads: &'a [(TopicId, i32)],
    taken: &'a BTreeMap<TopicId, BTreeSet<i32>>,
) -> impl Iterator<Item = (TopicId, i32)> + 'a {
    reads.iter().flat_map(move |(topic_id, count)| {
        let taken = taken.get(topic_id);
        let is_free = move |partition: &i32| taken.is_none_or(|taken| !taken.contains(partition));
        (0..*count)
            .filter(is_free)
            .map(move |partition| (*topic_id, partition))
    })
}

#[cfg(test)]
mod tests;
