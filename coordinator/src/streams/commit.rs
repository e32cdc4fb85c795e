//! Validates the offset commits and offset fetches of streams group members.
//!
//! Each active task carries the epoch at which it was assigned. A commit with an older member epoch
//! is still accepted if the member already had the tasks of all its partitions at that epoch.

use std::collections::{BTreeMap, BTreeSet};

use ottla_protocol::error::ErrorCode;

use super::StreamsGroup;
use crate::command::{CommitOffsets, Subtopology};

impl StreamsGroup {
    pub(crate) fn check_commit(&self, request: &CommitOffsets) -> Result<(), ErrorCode> {
        let sent = request.member.generation;
        if sent < 0 && self.is_empty() {
            return Ok(());
        }
        let member = self.members.get(&request.member.member_id);
        let current = &member.ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?.current;
        if !request.knows_member_epochs {
            return Err(ErrorCode::UNSUPPORTED_VERSION);
        }
        if sent == current.epoch {
            return Ok(());
        }
        let readers: BTreeMap<&str, &str> = self
            .subtopologies()
            .flat_map(|part| part.inputs().map(|topic| (topic, part.id.as_str())))
            .collect();
        let had_all = request.offsets.iter().all(|(it, _)| {
            let task = readers.get(it.topic.as_str()).map(|id| (*id, it.partition));
            let since = task.and_then(|task| current.assigned_at(task));
            since.is_some_and(|since| since <= sent)
        });
        if sent < current.epoch && had_all {
            Ok(())
        } else {
            Err(ErrorCode::STALE_MEMBER_EPOCH)
        }
    }

    /// Validates OffsetFetch. Members send their id and epoch; admin tools send neither.
    pub(crate) fn check_fetch(&self, member_id: Option<&str>, epoch: i32) -> Result<(), ErrorCode> {
        match member_id.and_then(|id| self.members.get(id)) {
            None if member_id.is_none() && epoch < 0 => Ok(()),
            None => Err(ErrorCode::UNKNOWN_MEMBER_ID),
            Some(member) if member.current.epoch == epoch => Ok(()),
            Some(_) => Err(ErrorCode::STALE_MEMBER_EPOCH),
        }
    }

    /// Returns the topics that the members read. Their offsets neither expire nor can be deleted.
    pub(crate) fn subscribed_topics(&self) -> BTreeSet<String> {
        let parts = self.subtopologies().filter(|_| !self.is_empty());
        let names = parts.flat_map(Subtopology::inputs);
        names.map(str::to_owned).collect()
    }

    fn subtopologies(&self) -> impl Iterator<Item = &Subtopology> {
        self.topology.iter().flat_map(|it| &it.subtopologies)
    }
}
