//! How far the archive and the tables lag behind, and the holds that no broker can release.

use std::sync::Arc;

use ottla_config::archive::{EXCLUDE_KEY, ID_KEY};
use ottla_config::table::TABLE_KEY;
use ottla_controller::record::ConfigResource;
use ottla_controller::{MetadataImage, Service};
use ottla_metrics::ArchiveSample;
use ottla_protocol::health::{self, Problem};
use ottla_protocol::types::Offset;
use ottla_replica::deletion::Guards;
use ottla_replica::partition::Partition;
use ottla_service::CopyKind;

use crate::broker::Broker;

pub(crate) fn archive_sample(broker: &Broker) -> ArchiveSample {
    let mut sample = broker.replicas.hold.sample();
    sample.failures = broker.copies.failures(CopyKind::Backup);
    if broker.config.archive.url.is_some() {
        sample.lag_records = lag_records(broker, |guards| guards.archive);
    }
    sample
}

pub(super) fn table_lag_records(broker: &Broker) -> u64 {
    match broker.config.table.url {
        Some(_) => lag_records(broker, |guards| guards.table),
        // This broker cannot see how far the tables have come.
        None => 0,
    }
}

/// Returns the number of offsets that a hold covers, in the partitions that this broker leads.
fn lag_records(broker: &Broker, hold: fn(Guards) -> Option<Offset>) -> u64 {
    let image = broker.metadata.image();
    let lag = |partition: &Arc<Partition>| {
        let topic = image.topics.visible_by_id(partition.topic_id)?;
        let assigned = topic.partition(partition.index);
        assigned.filter(|it| it.leader == broker.node_id)?;
        let from = hold(partition.guards().ok()?)?;
        let marks = partition.marks().ok()?;
        u64::try_from(marks.high_watermark - from.max(marks.log_start_offset)).ok()
    };
    let partitions = broker.replicas.partitions.all();
    partitions.iter().filter_map(lag).sum()
}

/// Reports the holds whose store neither this broker nor, as far as the metadata says, another
/// running broker has. The next step names the commands that end them.
pub(super) fn unserved(broker: &Broker, image: &MetadataImage) -> Option<Problem> {
    let config = &broker.config;
    let is_unserved = |service, url: &Option<String>| {
        let mut others = image.services.configured(service);
        let is_served = others.any(|(id, _)| id != broker.node_id && image.brokers.is_alive(id));
        config.replication.is_broker && url.is_none() && !is_served
    };
    let hold = &broker.replicas.hold;
    let mut names = Vec::new();
    let mut commands = Vec::new();
    if is_unserved(Service::Archive, &config.archive.url)
        && image.topics.iter().any(|it| hold.is_archived(&it.name))
    {
        names.push("the archive".to_owned());
        commands.push(end_of_archive_hold(image));
    }
    if is_unserved(Service::Tables, &config.table.url) {
        let archives = names.len();
        for topic in image.topics.iter() {
            let resource = ConfigResource::Topic(Arc::clone(&topic.name));
            let kind = image.configs.of(&resource).get(TABLE_KEY);
            if kind.is_some_and(|kind| &**kind != "none") {
                names.push(format!("the table of {}", topic.name));
            }
        }
        // A link would undo a reset of the key.
        let command = format!("`ottla topic config NAME --set {TABLE_KEY}=none`");
        commands.extend((names.len() > archives).then_some(command));
    }
    let problem = health::HOLDS_UNSERVED.of(names)?;
    let next = format!("{} with {}", problem.next, commands.join(" and "));
    Some(Problem { next, ..problem })
}

/// A reset of the archive's id is refused while a topic has a tier, and does not end the hold of a
/// stopped broker that has the archive. Excluding all topics always ends it.
fn end_of_archive_hold(image: &MetadataImage) -> String {
    let partitions = image.topics.all().flat_map(|topic| &topic.partitions);
    let mut tiers = partitions.filter_map(|partition| partition.tier.as_ref());
    if image.services.is_configured(Service::Archive) || tiers.any(|it| it.index.root.is_some()) {
        format!("`ottla cluster config --set '{EXCLUDE_KEY}=.*'`")
    } else {
        format!("`ottla cluster config --reset {ID_KEY}`")
    }
}

#[cfg(test)]
mod tests;
