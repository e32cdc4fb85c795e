//! Tracks whether this node's metadata is behind because a write of its metadata log has failed.
//!
//! Such a node still sends heartbeats, so it is not fenced, but the controller moves its
//! leaderships away. It must have no lease until it has learned of that.

use ottla_controller::Controller;
use ottla_protocol::types::Offset;

#[derive(Default)]
pub(super) struct CatchUp {
    is_behind: bool,
    /// The position after the committed metadata, as the quorum leader last announced it.
    committed: Offset,
}

impl CatchUp {
    pub(super) fn note_committed(&mut self, committed: Offset) {
        self.committed = committed;
    }

    /// Returns true from a failed write until the partitions have all committed metadata.
    /// `is_published` tells whether they have everything that `controller` has applied.
    pub(super) fn is_behind(
        &mut self,
        controller: &Controller,
        is_published: impl FnOnce() -> bool,
    ) -> bool {
        if controller.is_stalled() {
            self.is_behind = true;
        } else if self.is_behind {
            let has_applied =
                controller.is_leader() || controller.image().applied.next() >= self.committed;
            self.is_behind = !(has_applied && is_published());
        }
        self.is_behind
    }
}
