//! Compares the groups that read the link's topics: their members, positions and settings.

use std::collections::BTreeSet;

use ottla_client::cluster::ListedGroup;
use ottla_client::error::Outcome;
use ottla_client::group::configs;
use ottla_client::group::offsets::OffsetKind;

use super::activity::Offsets;
use super::{Check, Kind, Verdict};
use crate::follow;

impl Check<'_> {
    pub(super) fn groups(&mut self, ends: &Offsets) -> Outcome {
        let all = self.source.list_groups(&[], &[])?;
        // Without this list, each group is asked for its settings.
        let configured = all.iter().any(follow::has_keys);
        let configured = configured.then(|| configs::configured(self.source).ok());
        let configured = configured.flatten().map(BTreeSet::from_iter);
        for listed in all {
            let name = &listed.group;
            let may_have_keys =
                follow::has_keys(&listed) && configured.as_ref().is_none_or(|it| it.contains(name));
            if let Err(error) = self.group(&listed, ends, may_have_keys) {
                let what = format!("group \"{name:.200}\"");
                self.list.unknown(Kind::Group, None, &what, &error);
            }
        }
        Ok(())
    }

    fn group(&mut self, listed: &ListedGroup, ends: &Offsets, may_have_keys: bool) -> Outcome {
        let name = &listed.group;
        let kind = OffsetKind::of_type(listed.kind.as_deref());
        let mut theirs = kind.read_all(self.source, name)?;
        let state = listed.state.as_deref();
        let is_active = state.is_some() && listed.has_members();
        // Nothing shows which topics a group reads before its first commit.
        if is_active && theirs.is_empty() {
            let text = format!("group \"{name:.200}\" has members at the source");
            self.list.add(self.pending(), Kind::Members, None, &text);
        }
        theirs.retain(|at, _| self.theirs.topics.contains_key(&at.0));
        if theirs.is_empty() {
            return Ok(());
        }
        if state.is_none() {
            let text = "the source is too old to list which groups have members";
            self.list.add(Verdict::Unknown, Kind::Members, None, text);
        }
        let topics = BTreeSet::from_iter(theirs.keys().map(|at| &at.0));
        for topic in topics.into_iter().filter(|_| is_active) {
            let text =
                format!("group \"{name:.200}\" has members that read \"{topic}\" at the source");
            (self.list).add(self.pending(), Kind::Members, Some(topic), &text);
        }
        let keys = may_have_keys.then(|| configs::read(self.source, name));
        let keys = keys.transpose().unwrap_or_else(|error| {
            let what = format!("the settings of group \"{name:.200}\"");
            self.list.unknown(Kind::Group, None, &what, &error);
            None
        });
        let is_linked = self.assessment.is_none();
        let Some(here) = self.here.as_deref_mut().filter(|_| is_linked) else {
            return Ok(());
        };
        let ours = kind.read(here, name)?;
        // The positions of a running group, or of a promoted link's groups, keep moving.
        let is_moving = is_active || self.link.state.has_ended();
        for (at, there) in theirs.iter().filter(|it| self.copied.contains(&it.0.0)) {
            let Some(there) = *there else {
                continue;
            };
            let capped = ends.get(at).map_or(there, |end| there.min(*end));
            let here = match ours.get(at) {
                Some(here) if is_moving || [there, capped].contains(here) => continue,
                Some(here) => format!("at {here} here"),
                None => "has no position here".to_owned(),
            };
            let (topic, index) = at;
            let text = format!(
                "group \"{name:.200}\" is at offset {there} of {topic}-{index} at the source, and \
                 {here}"
            );
            (self.list).add(Verdict::Differs, Kind::Group, Some(topic), &text);
        }
        if let Some(keys) = keys {
            for (key, there) in follow::group_changes(&configs::read(here, name)?, keys) {
                let there = there.as_deref().unwrap_or("its default");
                let text = format!("{key} of group \"{name:.200}\" is {there} only at the source");
                self.list.add(Verdict::Differs, Kind::Group, None, &text);
            }
        }
        Ok(())
    }
}
