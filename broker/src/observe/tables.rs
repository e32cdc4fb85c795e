//! The health of the topics' tables.

use std::collections::BTreeSet;

use ottla_controller::MetadataImage;
use ottla_protocol::health::{self, Problem};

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
