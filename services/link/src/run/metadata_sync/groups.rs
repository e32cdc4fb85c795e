//! Copies the groups that read a link's topics: committed offsets, the start offsets of share
//! groups, and the keys of groups.
//!
//! A position is capped at the end of the copy. A group that has members here is never changed.

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::cluster::offsets::{At, Leaders};
use ottla_client::cluster::{ListedGroup, accepted};
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::group::configs;
use ottla_client::group::offsets::{OffsetKind, Positions};
use ottla_protocol::error::ErrorCode;

use super::MetadataSync;
use crate::follow;

/// The positions that the link has set in this cluster, by group.
pub(super) type CommittedByLink = BTreeMap<String, BTreeMap<At, i64>>;

/// What one round knows about this cluster.
struct Here {
    ends: BTreeMap<At, i64>,
    /// The groups that have members. They are listed when a group's keys first differ.
    active: Option<BTreeSet<String>>,
}

impl MetadataSync<'_> {
    pub(super) fn follow_groups(
        &mut self,
        leaders: &Leaders,
        put: &mut CommittedByLink,
    ) -> Outcome {
        if leaders.is_empty() {
            return Ok(());
        }
        let groups = self.source.list_groups(&[], &[])?;
        self.here.broker_ids()?;
        let ends = self
            .here
            .mirror_ends(leaders, &leaders.keys().cloned().collect());
        let ends = ends
            .into_iter()
            .filter_map(|(at, end)| Some((at, self.record_failure(end)?)))
            .collect();
        let mut here = Here { ends, active: None };
        let mut before = std::mem::take(put);
        for listed in groups {
            let mut of_group = before.remove(&listed.group).unwrap_or_default();
            let is_share = OffsetKind::of_type(listed.kind.as_deref()) == OffsetKind::ShareStart;
            match self.follow_group(&listed, &mut here, &mut of_group) {
                Err(error) if is_share && is_unsupported(&error) => {
                    let why = "share groups are not enabled in both clusters";
                    self.leave_out(&listed.group, why);
                }
                outcome => {
                    self.record_failure(outcome);
                }
            }
            put.insert(listed.group, of_group);
        }
        Ok(())
    }

    fn leave_out(&mut self, group: &str, why: &str) {
        self.notes
            .push(format!("group \"{group:.200}\" is left out: {why}"));
    }

    fn follow_group(
        &mut self,
        listed: &ListedGroup,
        here: &mut Here,
        put: &mut BTreeMap<At, i64>,
    ) -> Outcome {
        let group = &listed.group;
        let kind = OffsetKind::of_type(listed.kind.as_deref());
        let mut wanted = match kind {
            OffsetKind::Committed => self.source.committed_with_metadata(group)?,
            // A partition without a start offset gets the offset -1.
            OffsetKind::ShareStart => {
                let all = self.source.share_offsets(group)?.into_iter();
                all.map(|(at, one)| (at, (one.start_offset.unwrap_or(-1), String::new())))
                    .collect()
            }
        };
        wanted.retain(|at, _| here.ends.contains_key(at));
        if wanted.is_empty() {
            return Ok(());
        }
        if configs::depends_on_keys(listed) || self.link.is_whole && follow::has_keys(listed) {
            let outcome = self.follow_keys(listed, &mut here.active);
            self.record_failure(outcome);
        }
        wanted.retain(|_, (offset, _)| *offset >= 0);
        for (at, (offset, _)) in &mut wanted {
            *offset = here.ends[at].min(*offset);
        }
        self.follow_positions(group, kind, wanted, put)
    }

    fn follow_keys(
        &mut self,
        listed: &ListedGroup,
        active: &mut Option<BTreeSet<String>>,
    ) -> Outcome {
        let group = &listed.group;
        let theirs = match configs::read(&mut self.source, group) {
            // Few consumer groups have keys, and Kafka 3 cannot describe them. The comparison
            // lists the groups whose keys it cannot read.
            Err(error) if !error.is_retriable() && !configs::depends_on_keys(listed) => {
                return Ok(());
            }
            Err(error) if error.kind == ErrorKind::AccessDenied => {
                self.notes.push(format!(
                    "the settings of group \"{group:.200}\" are left out: the link's user lacks \
                     DESCRIBE_CONFIGS on it"
                ));
                return Ok(());
            }
            theirs => theirs?,
        };
        let changed = follow::group_changes(&configs::read(&mut self.here, group)?, theirs);
        if changed.is_empty() {
            return Ok(());
        }
        if active.is_none() {
            let mut listed = self.here.list_groups(&[], &[])?;
            listed.retain(ListedGroup::has_members);
            *active = Some(listed.into_iter().map(|one| one.group).collect());
        }
        if active.iter().any(|active| active.contains(group)) {
            self.notes.push(format!(
                "the settings of group \"{group:.200}\" are left out: it has members here"
            ));
            return Ok(());
        }
        let change = || configs::change_accepted(&mut self.here, group, &changed);
        let refused = self.run.write(change)?;
        self.notes.extend(refused);
        Ok(())
    }

    fn follow_positions(
        &mut self,
        group: &str,
        kind: OffsetKind,
        mut wanted: Positions,
        put: &mut BTreeMap<At, i64>,
    ) -> Outcome {
        let here = kind.read(&mut self.here, group)?;
        let mut is_ahead = false;
        wanted.retain(|at, (offset, _)| {
            let here = here.get(at).copied();
            // Setting a start offset again would discard the states of the records above it.
            if kind == OffsetKind::ShareStart && here == Some(*offset) {
                put.insert(at.clone(), *offset);
            }
            let last_put = put.get(at).copied();
            let moves = follow::should_replace_offset(here, *offset, last_put);
            is_ahead |= !moves;
            moves && (here, last_put) != (Some(*offset), Some(*offset))
        });
        if is_ahead {
            self.notes.push(format!(
                "group \"{group:.200}\" is further ahead in this cluster, so its offsets are not \
                 moved back"
            ));
        }
        if wanted.is_empty() {
            return Ok(());
        }
        let offsets = wanted.iter().map(|(at, (offset, _))| (at.clone(), *offset));
        let offsets = BTreeMap::from_iter(offsets);
        // The coordinator accepts either request only for a group of that kind without members.
        let write = || kind.write_with_metadata(&mut self.here, group, &wanted);
        let code = self.run.write(write)?;
        match ErrorCode(code) {
            ErrorCode::UNKNOWN_MEMBER_ID
            | ErrorCode::REBALANCE_IN_PROGRESS
            | ErrorCode::NON_EMPTY_GROUP => self.leave_out(group, "it has members here"),
            ErrorCode::GROUP_ID_NOT_FOUND => self.leave_out(group, "it has another type here"),
            _ => {
                let doing = format!("committing the offsets of group \"{group}\"");
                accepted(&doing, code, None)?;
                put.extend(offsets);
            }
        }
        Ok(())
    }
}

fn is_unsupported(error: &Error) -> bool {
    error.reason == Reason::UnsupportedApi || error.code == Some(ErrorCode::UNSUPPORTED_VERSION)
}
