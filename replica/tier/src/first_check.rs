//! Tells health that the tiers are unchecked, until each one that this broker leads has been swept
//! once since the start. Only a sweep finds gaps and missing objects, and they are not stored.

use std::collections::BTreeSet;

use ottla_protocol::types::BrokerId;
use ottla_service::{CopyKind, Reporter};

use crate::{PartitionId, Tier};

pub(crate) struct FirstCheck {
    /// `None` once the check has ended.
    reporter: Option<Reporter>,
    pending: BTreeSet<PartitionId>,
    swept: BTreeSet<PartitionId>,
}

impl FirstCheck {
    pub(crate) fn new(tier: &Tier) -> FirstCheck {
        let board = &tier.status.board;
        FirstCheck {
            reporter: Some(board.first_check(CopyKind::Tier, "checking the tiers", "")),
            pending: BTreeSet::new(),
            swept: BTreeSet::new(),
        }
    }

    /// Finds the partitions to wait for. A replica without a leader counts too, because a broker is
    /// elected only after it has started.
    pub(crate) fn update(&mut self, tier: &Tier) {
        if self.reporter.is_none() {
            return;
        }
        self.pending.clear();
        let image = tier.metadata.image();
        for topic in image.topics.iter() {
            for (index, one) in (0..).zip(&topic.partitions) {
                let has_index = one.tier.as_ref().is_some_and(|it| it.index.root.is_some());
                let may_lead = [tier.node_id, BrokerId::NONE].contains(&one.leader)
                    && one.replicas.contains(&tier.node_id);
                if has_index && may_lead && !self.swept.contains(&(topic.id, index)) {
                    self.pending.insert((topic.id, index));
                }
            }
        }
        self.end_if_complete();
    }

    pub(crate) fn waits_for(&self, partition: PartitionId) -> bool {
        self.pending.contains(&partition)
    }

    pub(crate) fn note_swept(&mut self, partition: PartitionId) {
        if self.reporter.is_some() {
            self.pending.remove(&partition);
            self.swept.insert(partition);
            self.end_if_complete();
        }
    }

    fn end_if_complete(&mut self) {
        if self.pending.is_empty() {
            self.reporter = None;
            self.swept.clear();
        }
    }
}
