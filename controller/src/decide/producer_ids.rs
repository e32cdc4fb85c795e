//! Allocation of producer id blocks. A block is allocated by the record that advances the next
//! producer id past it, so no block is allocated twice. Ids that a broker leaves unused are lost,
//! which is harmless.

use ottla_protocol::types::{BrokerId, ProducerId};

use crate::command::{
    AllocateProducerIdsError, BrokerNotRegistered, CommandReply, ProducerIdBlock,
};
use crate::decide::Decision;
use crate::image::MetadataImage;
use crate::record::{BrokerEpoch, MetadataRecord};

/// The number of producer ids in a block, as in Kafka.
pub const PRODUCER_ID_BLOCK_COUNT: i32 = 1000;

pub(super) fn allocate(
    image: &MetadataImage,
    broker_id: BrokerId,
    broker_epoch: BrokerEpoch,
) -> Decision {
    match check(image, broker_id, broker_epoch) {
        Ok(next_producer_id) => {
            let block = ProducerIdBlock {
                first: image.next_producer_id,
                count: PRODUCER_ID_BLOCK_COUNT,
            };
            Decision {
                records: vec![MetadataRecord::ProducerIds { next_producer_id }],
                reply: CommandReply::ProducerIdsAllocated(Ok(block)),
            }
        }
        Err(error) => Decision::unchanged(CommandReply::ProducerIdsAllocated(Err(error))),
    }
}

fn check(
    image: &MetadataImage,
    broker_id: BrokerId,
    broker_epoch: BrokerEpoch,
) -> Result<ProducerId, AllocateProducerIdsError> {
    let broker = image
        .brokers
        .get(broker_id)
        .ok_or(BrokerNotRegistered(broker_id))?;
    if broker.epoch != broker_epoch {
        return Err(AllocateProducerIdsError::StaleBrokerEpoch);
    }
    let next = image
        .next_producer_id
        .0
        .checked_add(i64::from(PRODUCER_ID_BLOCK_COUNT));
    next.map(ProducerId)
        .ok_or(AllocateProducerIdsError::Exhausted)
}
