//! What becomes of a partition when a replica comes, goes or falls behind: who is in sync, who else
//! may lead, and who does.
//!
//! Members of the ISR have everything that is committed. While fewer than `min.insync.replicas` are
//! in sync nothing more is committed, so whoever leaves the ISR then has all of it, too: it is an
//! *eligible leader replica* (ELR, KIP-966) and leads when nobody in sync is there. The leader
//! commits nothing while there is one, whatever its own configuration says. Without any of them a
//! partition has no leader, unless `unclean.leader.election.enable` allows one that misses records.
//! Beside an empty ISR the ELR promises less: `longest_log.rs` elects then, also uncleanly.

use ottla_protocol::types::{BrokerId, TopicId};

use crate::decide::Limits;
use crate::elect::elect;
use crate::image::{MetadataImage, PartitionImage};
use crate::record::{ConfigResource, MetadataRecord, PartitionChangeRecord, PartitionEpoch};

const MIN_ISR: &str = "min.insync.replicas";
const UNCLEAN: &str = "unclean.leader.election.enable";

/// What the configuration says of a topic's elections.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rules {
    pub(super) min_isr: usize,
    pub(super) unclean: bool,
}

impl Rules {
    pub(super) fn of(image: &MetadataImage, limits: &Limits, topic: &str) -> Rules {
        let value = |key: &str| {
            let own = image
                .configs
                .of(&ConfigResource::Topic(topic.into()))
                .get(key);
            own.or_else(|| image.configs.of(&ConfigResource::BrokerDefault).get(key))
        };
        let min_isr = value(MIN_ISR).and_then(|text| text.trim().parse().ok());
        Rules {
            min_isr: min_isr.unwrap_or(limits.min_insync_replicas),
            unclean: match value(UNCLEAN) {
                Some(text) => text.trim().eq_ignore_ascii_case("true"),
                None => limits.unclean_elections,
            },
        }
    }

    /// Of those that have everything committed, who may lead beside this ISR.
    pub(super) fn eligible(
        self,
        p: &PartitionImage,
        isr: &[BrokerId],
        others: Vec<BrokerId>,
    ) -> Vec<BrokerId> {
        let mut eligible = Vec::new();
        if isr.len() < self.min_isr.min(p.replicas.len()) {
            for id in others {
                if !isr.contains(&id) && !eligible.contains(&id) {
                    eligible.push(id);
                }
            }
        }
        eligible
    }
}

/// Who is in sync, who else may lead, and who leads.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Next {
    pub(super) isr: Vec<BrokerId>,
    pub(super) elr: Vec<BrokerId>,
    pub(super) leader: BrokerId,
}

fn with_all_committed(p: &PartitionImage) -> Vec<BrokerId> {
    p.isr.iter().chain(&p.elr).copied().collect()
}

/// The partition without `gone`, which is silent, stops or starts anew. `has_lost`: also what it
/// had is gone.
pub(super) fn without(
    p: &PartitionImage,
    gone: BrokerId,
    has_lost: bool,
    alive: impl Fn(BrokerId) -> bool,
    rules: Rules,
) -> Next {
    let is_there = |id: BrokerId| id != gone && alive(id);
    let mut complete = with_all_committed(p);
    complete.retain(|id| *id != gone || !has_lost);
    let others: Vec<_> = p.isr.iter().copied().filter(|id| *id != gone).collect();
    if others.iter().any(|id| is_there(*id)) {
        return Next {
            leader: elect(&p.replicas, &others, p.leader, is_there),
            elr: rules.eligible(p, &others, complete),
            isr: others,
        };
    }
    let mut replicas = p.replicas.iter().copied();
    let heir = replicas.find(|id| p.elr.contains(id) && is_there(*id));
    if let Some(heir) = heir.filter(|_| !p.compares_logs()) {
        return Next {
            isr: vec![heir],
            elr: rules.eligible(p, &[heir], complete),
            leader: heir,
        };
    }
    if rules.unclean && p.replicas.iter().any(|id| is_there(*id)) {
        return compare(p);
    }
    // A partition with one replica has nobody else to ask: a new disk begins anew.
    let stays = !has_lost || p.replicas.len() == 1;
    let isr = if stays { p.isr.clone() } else { others };
    let mut elr = p.elr.clone();
    elr.retain(|id| complete.contains(id));
    // Replicas of level 0 report their logs only while the ELR names one.
    if isr.is_empty() && elr.is_empty() {
        elr.push(gone);
    }
    let leader = BrokerId::NONE;
    Next { isr, elr, leader }
}

/// The partition without a leader until its replicas have compared their logs.
pub(super) fn compare(p: &PartitionImage) -> Next {
    Next {
        isr: Vec::new(),
        elr: with_all_committed(p),
        leader: BrokerId::NONE,
    }
}

/// The partition when `doubted` may have lost committed records; `None`: nobody relied on it.
pub(super) fn with_doubt(
    p: &PartitionImage,
    doubted: BrokerId,
    alive: impl Fn(BrokerId) -> bool,
    rules: Rules,
) -> Option<Next> {
    let complete = with_all_committed(p);
    if p.replicas.len() == 1 || p.compares_logs() || !complete.contains(&doubted) {
        return None;
    }
    let next = without(p, doubted, true, alive, rules);
    Some(match next.leader {
        BrokerId::NONE => compare(p),
        _ => next,
    })
}

/// A partition without a leader when `back` is there; `None`: it has to go on waiting.
pub(super) fn with_back(
    p: &PartitionImage,
    back: BrokerId,
    alive: impl Fn(BrokerId) -> bool,
    rules: Rules,
) -> Option<Next> {
    if p.compares_logs() {
        return None;
    }
    let complete = with_all_committed(p);
    if !complete.contains(&back) {
        let allowed = rules.unclean && p.replicas.contains(&back);
        return allowed.then(|| compare(p));
    }
    let there = |id: &BrokerId| *id == back || alive(*id);
    let mut isr: Vec<_> = p.isr.iter().copied().filter(there).collect();
    if !isr.contains(&back) {
        isr = vec![back];
    }
    Some(Next {
        elr: rules.eligible(p, &isr, complete),
        leader: back,
        isr,
    })
}

/// The leader says who is in sync.
pub(super) fn with_isr(p: &PartitionImage, isr: Vec<BrokerId>, rules: Rules) -> Next {
    Next {
        elr: rules.eligible(p, &isr, with_all_committed(p)),
        leader: p.leader,
        isr,
    }
}

/// The record that makes it so; `None` if it is. A new leader means a new leader epoch.
pub(super) fn change(
    topic_id: TopicId,
    partition: i32,
    p: &PartitionImage,
    next: Next,
) -> Option<MetadataRecord> {
    let Next { isr, elr, leader } = next;
    if (&isr, &elr, leader) == (&p.isr, &p.elr, p.leader) {
        return None;
    }
    let leader_epoch = match leader == p.leader {
        true => p.leader_epoch,
        false => p.leader_epoch.successor(),
    };
    Some(MetadataRecord::PartitionChange(PartitionChangeRecord {
        topic_id,
        partition,
        isr,
        elr,
        leader,
        leader_epoch,
        partition_epoch: PartitionEpoch(p.partition_epoch.0.saturating_add(1)),
    }))
}
