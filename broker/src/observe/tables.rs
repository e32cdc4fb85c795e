//! The tables for which this broker has no store. A broker with one reports through its board.

use std::collections::BTreeSet;

use ottla_controller::MetadataImage;
use ottla_protocol::health::{self, Problem};

use crate::broker::Broker;

pub(super) fn problems(broker: &Broker, image: &MetadataImage) -> Option<Problem> {
    if broker.config.table.url.is_some() {
        return None;
    }
    let partitions = broker.replicas.partitions.all();
    let with_tables = partitions
        .iter()
        .filter(|it| it.config().table.kind.is_some());
    let topics = with_tables.filter_map(|it| image.topics.visible_by_id(it.topic_id));
    health::TABLES_WITHOUT_URL.of(BTreeSet::from_iter(topics.map(|it| it.name.to_string())))
}
