//! The health and the lag of the topics' tables.

use std::collections::BTreeSet;
use std::sync::Arc;

use ottla_controller::MetadataImage;
use ottla_protocol::health::{self, Problem};
use ottla_replica::partition::Partition;

use crate::broker::Broker;

pub(super) fn problems(broker: &Broker, image: &MetadataImage) -> Option<Problem> {
    if broker.config.table.url.is_some() {
        let failures = broker.replicas.hold.tables.failures().into_iter();
        return health::TABLES_FAILING.of(failures.filter_map(|(id, why)| {
            Some(format!("{}: {why}", image.topics.visible_by_id(id)?.name))
        }));
    }
    let partitions = broker.replicas.partitions.all();
    let with_tables = partitions
        .iter()
        .filter(|it| it.config().table.kind.is_some());
    let topics = with_tables.filter_map(|it| image.topics.visible_by_id(it.topic_id));
    health::TABLES_WITHOUT_URL.of(BTreeSet::from_iter(topics.map(|it| it.name.to_string())))
}

/// Returns the number of offsets that the tables lack, in the partitions that this broker leads.
pub(super) fn lag_records(broker: &Broker) -> u64 {
    let image = broker.metadata.image();
    let lag = |partition: &Arc<Partition>| {
        let from = broker.replicas.hold.tables.lacks_from(partition)?;
        image.topics.visible_by_id(partition.topic_id)?;
        let marks = partition.marks().ok()?;
        let lag = marks.high_watermark.0 - from.max(marks.log_start_offset).0;
        u64::try_from(lag).ok().filter(|_| partition.is_led_here())
    };
    broker
        .replicas
        .partitions
        .all()
        .iter()
        .filter_map(lag)
        .sum()
}
