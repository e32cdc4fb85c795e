//! Tracks whether this node's metadata is behind because a write of its metadata log has failed.
//!
//! Such a node still sends heartbeats, so it is not fenced, but the controller moves its
//! leaderships away. It must have no lease until it has learned of that.

use ottla_controller::Controller;
use ottla_protocol::types::Offset;

/// The state of this node's controller.
#[derive(Clone, Copy)]
pub(super) struct Progress {
    is_stalled: bool,
    /// The term in which this node takes itself for the quorum leader.
    leads_in: Option<u64>,
    /// The position after the applied metadata.
    applied_end: Offset,
}

impl Progress {
    pub(super) fn of(controller: &Controller, term: u64) -> Progress {
        Progress {
            is_stalled: controller.is_stalled(),
            leads_in: controller.is_leader().then_some(term),
            applied_end: controller.image().applied.next(),
        }
    }
}

#[derive(Default)]
pub(super) struct CatchUp {
    is_behind: bool,
    /// The term of the last announcement by another quorum leader.
    term: u64,
    /// The position after the committed metadata in that announcement.
    committed: Offset,
}

impl CatchUp {
    pub(super) fn note_committed(&mut self, term: u64, committed: Offset) {
        if term >= self.term {
            self.term = term;
            self.committed = committed;
        }
    }

    /// Returns true from a failed write until the partitions have all committed metadata.
    /// `is_published` tells whether they have everything that the controller has applied.
    pub(super) fn is_behind(&mut self, own: Progress, is_published: impl FnOnce() -> bool) -> bool {
        if own.is_stalled {
            self.is_behind = true;
        } else if self.is_behind {
            // A stalled leader learns of its successor from heartbeats before Raft tells it.
            let leads = own.leads_in.is_some_and(|term| term >= self.term);
            let has_applied = leads || own.applied_end >= self.committed;
            self.is_behind = !(has_applied && is_published());
        }
        self.is_behind
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quorum_leader_that_was_replaced_during_a_failed_write_stays_behind() {
        let progress = |is_stalled, leads_in, applied_end| Progress {
            is_stalled,
            leads_in,
            applied_end: Offset(applied_end),
        };
        for (announced_term, stays_behind) in [(6, false), (8, true)] {
            let mut catch_up = CatchUp::default();
            assert!(catch_up.is_behind(progress(true, Some(7), 10), || true));
            catch_up.note_committed(announced_term, Offset(12));
            let is_behind = catch_up.is_behind(progress(false, Some(7), 10), || true);
            assert_eq!(is_behind, stays_behind);
            assert!(!catch_up.is_behind(progress(false, None, 12), || true));
        }
    }
}
