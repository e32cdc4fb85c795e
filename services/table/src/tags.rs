//! The tags that keep a snapshot from expiring, because it may have the only copy of its rows.

use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_platform::wall_ms;
use ottla_store::owner::Branch;
use serde_json::json;

use crate::metadata::{Metadata, Snapshot};
use crate::store::{Head, TableStore};

/// A release competes with the commits of the brokers.
const ATTEMPTS_MAX: usize = 20;

/// Returns the tag of the last snapshot before a table was rewritten in `branch`.
pub fn tag_before(branch: Branch) -> String {
    format!("before_branch_{branch}")
}

impl Metadata {
    pub fn tag_of(&self, snapshot: &Snapshot) -> Option<&str> {
        let mut refs = self.refs.as_object()?.iter();
        let found =
            refs.find(|(_, it)| it["type"] == "tag" && it["snapshot-id"] == snapshot.snapshot_id);
        found.map(|(name, _)| name.as_str())
    }

    pub fn has_tag(&self, tag: &str) -> bool {
        self.refs[tag]["type"] == "tag"
    }

    /// Returns the snapshots without those that only a tag keeps. Each is the parent of the next.
    pub(crate) fn history(&self) -> &[Snapshot] {
        let replaced = self.snapshots.len().saturating_sub(1);
        let all = self.snapshots[..replaced].iter();
        &self.snapshots[all.take_while(|it| self.tag_of(it).is_some()).count()..]
    }

    /// Tags the current snapshot, which a commit in `branch` is about to replace.
    pub(crate) fn keep_current(&mut self, branch: Branch) {
        let id = self.current_snapshot_id;
        let mut tag = tag_before(branch);
        if self.has_tag(&tag) {
            tag = format!("{tag}_{id}");
        }
        self.set_ref(&tag, json!({"snapshot-id": id, "type": "tag"}));
    }
}

impl TableStore {
    /// Removes a tag, and its snapshot unless that is among the recent ones. The brokers then
    /// delete the files.
    pub fn release(&self, tag: &str) -> Outcome {
        for _ in 0..ATTEMPTS_MAX {
            let Some(head) = self.head()?.filter(|head| head.metadata.has_tag(tag)) else {
                return Ok(());
            };
            let mut metadata = head.metadata.successor(head.version, wall_ms());
            // The files of the snapshots that followed it may be gone, so it cannot join them.
            let kept = metadata.snapshots.len() - metadata.history().len();
            let id = &head.metadata.refs[tag]["snapshot-id"];
            let mut outside = metadata.snapshots[..kept].iter();
            if let Some(at) = outside.position(|it| *id == it.snapshot_id) {
                metadata.snapshots.remove(at);
            }
            if let Some(refs) = metadata.refs.as_object_mut() {
                refs.remove(tag);
            }
            let version = head.version + 1;
            self.commit(&Head { version, metadata })?;
        }
        let what = format!("the tag {tag} was not removed");
        Err(
            Error::new(Reason::StoreFailed, ErrorKind::Unavailable, what)
                .why("another commit was first each time"),
        )
    }
}
