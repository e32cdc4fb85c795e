//! Tests how a search by time combines the results of the tier and of the local log.

use ottla_controller::record::{MetadataRecord, PartitionChangeRecord, PartitionEpoch};
use ottla_protocol::types::{LeaderEpoch, Offset};
use ottla_replica::partition::Isolation;
use ottla_storage::log::{ByTime, TimestampOffset};
use ottla_tier::Searched;

use super::{TierResults, find_by_time};
use crate::handlers::testing::TestBroker;

#[test]
fn a_new_leader_does_not_take_the_tiers_youngest_record_for_that_of_the_log() {
    let broker = TestBroker::new();
    broker.create_topic("t", 1);
    broker.append("t", 0, &[b"younger"]);
    let partition = broker.partition("t", 0);
    let (topic_id, index) = partition.key();
    let image = broker.image();
    let before = image.topics.partition(topic_id, index).unwrap();
    broker.apply_records(&[MetadataRecord::PartitionChange(PartitionChangeRecord {
        topic_id,
        partition: index,
        isr: before.isr.clone(),
        elr: before.elr.clone(),
        leader: before.leader,
        leader_epoch: LeaderEpoch(before.leader_epoch.0 + 1),
        partition_epoch: PartitionEpoch(before.partition_epoch.0 + 1),
    })]);
    let searched = Searched {
        found: Some(TimestampOffset {
            offset: Offset::ZERO,
            timestamp: 0,
            leader_epoch: LeaderEpoch(0),
        }),
        end: Offset::ZERO,
    };
    let in_tier = TierResults::from([(partition.key(), Some(Ok(searched)))]);
    let youngest_ms = || {
        let isolation = Isolation::ReadUncommitted;
        let found = find_by_time(&partition, &in_tier, ByTime::Youngest, isolation);
        found.unwrap().map(|found| found.timestamp)
    };
    let marks = partition.marks().unwrap();
    assert!(marks.high_watermark < marks.epoch_start_offset);
    assert_eq!(youngest_ms(), None);
    broker.sync("t", 0);
    assert_eq!(youngest_ms(), Some(1));
}
