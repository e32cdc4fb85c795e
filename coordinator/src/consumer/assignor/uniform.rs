//! The uniform assignor for members that all have the same subscription. Each member's quota is the
//! same number of partitions, or one more. Members above their quota give up the excess, and
//! members below it receive unassigned partitions.

use std::collections::BTreeMap;

use ottla_protocol::types::TopicId;

use super::{Subscriber, free, kept};
use crate::consumer::assignment::{Target, collect_target};

pub(super) fn assign(subscribers: &[Subscriber<'_>], reads: &[(TopicId, i32)]) -> Vec<Target> {
    if subscribers.is_empty() {
        return Vec::new();
    }
    let total: usize = reads
        .iter()
        .map(|(_, count)| usize::try_from(*count).unwrap_or(0))
        .sum();
    let least = total / subscribers.len();
    let mut taken = BTreeMap::new();
    let mut shares: Vec<Vec<(TopicId, i32)>> = subscribers
        .iter()
        .map(|subscriber| kept(subscriber.before, reads, &mut taken))
        .collect();
    let quotas = quotas(&shares, least, total % subscribers.len());
    for (share, quota) in shares.iter_mut().zip(&quotas) {
        for (topic_id, partition) in share.drain((*quota).min(share.len())..) {
            if let Some(taken) = taken.get_mut(&topic_id) {
                taken.remove(&partition);
            }
        }
    }
    let mut free = free(reads, &taken);
    for (share, quota) in shares.iter_mut().zip(quotas) {
        let missing = quota - share.len();
        share.extend(free.by_ref().take(missing));
    }
    shares.into_iter().map(collect_target).collect()
}

/// Returns each member's quota: `least`, plus one for `extra` members. Members that already have
/// the extra partition are preferred, then those with the most partitions.
fn quotas(shares: &[Vec<(TopicId, i32)>], least: usize, extra: usize) -> Vec<usize> {
    let mut order: Vec<usize> = (0..shares.len()).collect();
    let size = |at: &usize| shares.get(*at).map_or(0, Vec::len).min(least + 1);
    order.sort_by_key(|at| (std::cmp::Reverse(size(at)), *at));
    let mut quotas = vec![least; shares.len()];
    for at in order.into_iter().take(extra) {
        if let Some(quota) = quotas.get_mut(at) {
            *quota += 1;
        }
    }
    quotas
}
