//! Checks what the store and the disks hold: always every tiered record, and at rest nothing else.

use ottla_controller::MetadataImage;
use ottla_controller::record::ConfigResource;
use ottla_controller::tier::TierState;
use ottla_protocol::types::TopicPartition;
use ottla_replica::partition::Partition;
use ottla_storage::archive::{Name, folder, index_folder};
use ottla_storage::layout;
use ottla_store::fake::{Objects, within};

use super::log::Log;
use super::{OBJECT_BYTES, Run, replica};

/// Returns the names of a log's records objects, by their last offsets.
pub(super) fn records_objects(objects: &Objects, log: &Log) -> Vec<Name> {
    let names = within(objects, &folder((log.id, 0))).into_iter();
    names.filter_map(|(name, _)| Name::parse(name)).collect()
}

/// Returns the base offsets of the segment files of a replica.
pub(super) fn segments(replica: &Partition, log: &Log) -> Vec<i64> {
    let dir = layout::partition_dir(&TopicPartition::new(log.name, 0));
    let files = replica.log_dir().disk.list(&dir).unwrap_or_default();
    let names = files.iter().filter_map(|it| it.name.strip_suffix(".log"));
    let mut bases = Vec::from_iter(names.filter_map(|name| name.parse::<i64>().ok()));
    bases.sort_unstable();
    bases
}

/// Returns the text of a tier's root and pages, or the name of the root if that is missing.
fn index_text(objects: &Objects, log: &Log, state: &TierState) -> Result<String, String> {
    let Some(root) = state.index.root.as_deref() else {
        return Ok(String::new());
    };
    let stored = within(objects, &index_folder((log.id, 0)));
    let found = stored.iter().find(|(name, _)| *name == root);
    let root_text = String::from_utf8_lossy(found.ok_or(root)?.1);
    let pages = stored.iter().filter(|(name, _)| root_text.contains(*name));
    let pages = String::from_iter(pages.map(|(_, bytes)| String::from_utf8_lossy(bytes)));
    Ok(format!("{root} {root_text} {pages}"))
}

/// Describes the first thing that the metadata says the tier has, and that the store lacks.
pub(super) fn lack(objects: &Objects, log: &Log, state: &TierState) -> Option<String> {
    let index = match index_text(objects, log, state) {
        Ok(index) => index,
        Err(root) => return Some(root),
    };
    let mut next = state.start.0;
    for name in records_objects(objects, log) {
        if name.offsets.contains(&next) && index.contains(&name.to_string()) {
            next = name.offsets.end;
        }
    }
    (next < state.index.end.0).then(|| format!("offset {next}"))
}

impl Run {
    /// Describes the first thing that the brokers still have to do for a log that gets no records.
    pub(super) fn unfinished(&self, image: &MetadataImage, log: &Log) -> Option<String> {
        let store = self.store.lock();
        let Some(topic) = image.topics.by_name(log.name) else {
            let id = log.id.0.to_string();
            let left = store.objects.keys().find(|path| path.contains(&id));
            return left.map(|path| format!("the object {path} leaks"));
        };
        let partition = &topic.partitions[0];
        let state = partition.tier.clone().unwrap_or_default();
        let configs = image.configs.of(&ConfigResource::Topic(log.name.into()));
        let is_on = configs.get("remote.storage.enable");
        let is_on = is_on.is_some_and(|value| &**value == "true");
        if is_on != state.index.root.is_some() {
            return Some(format!(
                "the tier does not follow its configuration: {state:?}"
            ));
        }
        if let Some(producer) = log.lost_markers.keys().next() {
            return Some(format!("the marker of producer {producer} is missing"));
        }
        let start = state.start.0;
        let end = log.bounds.end;
        let mut is_stable = true;
        for &id in &partition.replicas {
            let Some(replica) = replica(&self.world, id, log) else {
                return Some(format!("broker {id} has no replica"));
            };
            let marks = replica.marks().ok();
            let Some(marks) = marks.filter(|it| it.high_watermark.0 == end) else {
                return Some(format!("broker {id} is not in sync: {marks:?}"));
            };
            // An untiered transaction stays open if an unclean election has lost its marker.
            is_stable &= marks.last_stable_offset.0 == end || log.bounds.losses == 0;
            let segments = segments(&replica, log);
            if is_on && is_stable && segments != [end] {
                return Some(format!(
                    "broker {id} does not release {segments:?}: {marks:?}"
                ));
            }
        }
        let spare_bytes = |limit: u64| log.bytes_from(start).saturating_sub(limit);
        if is_stable && log.rules.retention_ms.is_some() && start < end
            || log.rules.retention_bytes.map(spare_bytes) > Some(2 * OBJECT_BYTES)
        {
            return Some(format!("retention keeps too much: {state:?}"));
        }
        let index = index_text(&store.objects, log, &state).unwrap_or_default();
        // If a topic is backed up, a prune deletes the records that the log no longer needs.
        let is_for_prune = |name: &Name| {
            let unused_to = start.max(state.index.dropped_to.0);
            // A backup may need the records that an unclean election has removed from the log.
            let may_differ = log.bounds.losses > 0;
            self.is_archived && (name.offsets.start < unused_to || !is_on || may_differ)
        };
        let is_needed = |name: &Name| name.offsets.end > start && index.contains(&name.to_string());
        let mut records = records_objects(&store.objects, log).into_iter();
        let spare = records.find(|name| !is_needed(name) && !is_for_prune(name));
        let indexes = within(&store.objects, &index_folder((log.id, 0))).into_iter();
        let mut indexes = indexes.map(|(name, _)| name.to_owned());
        let spare = spare.map(|name| name.to_string());
        let spare = spare.or_else(|| indexes.find(|name| !index.contains(name.as_str())));
        spare.map(|name| format!("the object {name} leaks: {state:?}"))
    }
}
