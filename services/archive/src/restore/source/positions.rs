//! Finds the positions and keys that groups had at the chosen time. The manifests have those of
//! each backup, and the archived topics of the coordinators have the positions in between.

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::error::{Error, Outcome};
use ottla_coordinator::records::{Decoded, GroupRecord};
use ottla_coordinator::{OFFSETS_TOPIC, SHARE_STATE_TOPIC};
use ottla_state::{At, StateError};

use super::{Backups, Source, share_state};
use crate::as_of::Archived;
use crate::format::Manifest;
use crate::settings::{Groups, Position};

impl Source {
    /// Takes the positions in a topic, and the group keys, from the backup that has its settings.
    pub(super) fn take_groups(&mut self, backup: &Manifest, topic: &str) {
        let settings = &backup.settings;
        self.group_configs.extend(settings.group_configs.clone());
        // Positions from a later backup would make consumers skip records.
        let is_earlier = backup.time_ms <= self.time_ms;
        for (taken, groups) in [
            (&mut self.groups, &settings.groups),
            (&mut self.share_groups, &settings.share_groups),
        ] {
            for (group, positions) in groups {
                let own = positions.iter();
                let own = own.filter(|one| is_earlier && one.topic == topic);
                taken.entry(group.clone()).or_default().extend(own.cloned());
            }
        }
    }

    /// Replaces the manifests' group offsets with those in the archived offsets topic, if the
    /// archive has that topic.
    pub(super) fn read_groups(
        &mut self,
        archived: &Archived,
        before: Option<&Manifest>,
    ) -> Outcome {
        let mut lacks = before
            .iter()
            .flat_map(|one| one.lacks.iter().chain(&one.settings.lacks));
        let lack =
            lacks.find(|one| one.starts_with(OFFSETS_TOPIC) || one.starts_with("no positions"));
        if lack.is_none()
            && self.groups.is_empty()
            && archived.topic_at(OFFSETS_TOPIC, self.time_ms).is_none()
        {
            return Ok(());
        }
        if let Some(topic) = archived.topic_at(OFFSETS_TOPIC, self.time_ms) {
            archived.preload(topic, self.time_ms, true)?;
        }
        let why = match self.commits(archived) {
            Ok(groups) => {
                self.groups = groups;
                return Ok(());
            }
            Err(error) => match Error::from(error) {
                error if error.is_unavailable() => return Err(error),
                error => error.what,
            },
        };
        self.notes.push(format!(
            "groups get the positions of the last backup up to that time, if any, and may \
             read records again: {why}"
        ));
        self.notes
            .extend(lack.map(|lack| format!("groups may be missing: {lack}")));
        Ok(())
    }

    fn commits(&self, archived: &Archived) -> Result<Groups, StateError> {
        let ids = BTreeMap::from_iter(self.topics.iter().map(|topic| (&topic.name, topic.id)));
        let cut = archived.resolve_cut(OFFSETS_TOPIC, &At::Time(self.time_ms))?;
        let brokers = &mut archived.brokers();
        let mut groups = Groups::new();
        let mut entries = cut.state(brokers, &[])?.records().entries();
        while let Some(entry) = entries.next(brokers)? {
            let key = entry.record.key.unwrap_or_default();
            let decoded = GroupRecord::decode(&key, entry.record.value.as_deref());
            let decoded = decoded.map_err(|why| StateError::Garbled(why.to_string()))?;
            if let Decoded::Record(GroupRecord::Offset {
                group,
                topic,
                partition,
                value: Some(value),
            }) = decoded
                && ids.get(&topic).is_some_and(|id| value.is_of(*id))
            {
                let offset = value.offset.0;
                let metadata = value.metadata;
                groups.entry(group).or_default().push(Position {
                    topic,
                    partition,
                    offset,
                    metadata,
                });
            }
        }
        Ok(groups)
    }

    /// Updates the manifests' start offsets with those in the archived share state. A start offset
    /// about which that topic says nothing stays as the last backup has it.
    pub(super) fn read_share_groups(
        &mut self,
        archived: &Archived,
        backups: &Backups<'_>,
    ) -> Outcome {
        let before = backups.before.as_deref();
        let mut lacks = before.iter().flat_map(|one| &one.settings.lacks);
        let lack = lacks.find(|one| one.starts_with("no start offsets"));
        let topic = archived.topic_at(SHARE_STATE_TOPIC, self.time_ms);
        if lack.is_none() && self.share_groups.is_empty() && topic.is_none() {
            return Ok(());
        }
        let replayed = share_state::replay(archived, backups.catalog, topic, self.time_ms)?;
        let names = BTreeMap::from_iter(self.topics.iter().map(|topic| (topic.id, &topic.name)));
        let mut starts = BTreeMap::new();
        for (group, positions) in std::mem::take(&mut self.share_groups) {
            let start = |one: Position| ((group.clone(), one.topic, one.partition), one.offset);
            starts.extend(positions.into_iter().map(start));
        }
        for (key, start) in replayed.starts {
            let Some(&name) = names.get(&key.topic_id) else {
                continue;
            };
            let key = (key.group.to_string(), name.clone(), key.partition);
            match start {
                Some(start) => starts.insert(key, start.0),
                None => starts.remove(&key),
            };
        }
        for ((group, topic, partition), offset) in starts {
            self.share_groups.entry(group).or_default().push(Position {
                topic,
                partition,
                offset,
                metadata: String::new(),
            });
        }
        if !replayed.is_exact {
            if before.is_none_or(|backup| backup.time_ms != self.time_ms) {
                self.notes.push(format!(
                    "share groups may get the start offsets of the last backup up to that time, if \
                     any: the archive lacks records of {SHARE_STATE_TOPIC}"
                ));
            }
            self.notes
                .extend(lack.map(|lack| format!("share groups may be missing: {lack}")));
        }
        Ok(())
    }

    /// Keeps the keys of the groups that have positions, and adds all those of `whole`.
    pub(super) fn choose_group_configs(&mut self, backups: &Backups<'_>, whole: Option<&Manifest>) {
        let all = self.groups.iter().chain(&self.share_groups);
        let used = all.filter(|(_, positions)| !positions.is_empty());
        let used = BTreeSet::from_iter(used.map(|(group, _)| group));
        // A group that was created after the last backup has its keys only in the next one.
        let is_new = |group: &str| {
            let mut before = backups.before.iter();
            !before.any(|backup| backup.settings.has_group(group))
        };
        let later = backups.after.iter();
        let later = later.flat_map(|backup| backup.settings.group_configs.clone());
        let mut configs = BTreeMap::from_iter(later.filter(|(group, _)| is_new(group)));
        configs.append(&mut self.group_configs);
        configs.retain(|group, _| used.contains(group));
        for (group, keys) in whole.iter().flat_map(|one| &one.settings.group_configs) {
            configs.entry(group.clone()).or_insert_with(|| keys.clone());
        }
        self.group_configs = configs;
    }
}
