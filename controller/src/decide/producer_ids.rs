//! Allocation of producer id blocks. A block is allocated by the record that advances the next
//! producer id past it, so no block is allocated twice. Ids that a broker leaves unused are lost,
//! which is harmless.
//!
//! A producer may keep running while another cluster takes the place of its own, and nobody knows
//! which ids a lost cluster has issued. If the new cluster issued the same id, it would drop the
//! records of one producer as duplicates of the other's. The allocator therefore takes a large
//! random step before its first block, when a mirror is released, and in a quorum recovery. The
//! first step is part of an allocation, so adopted clusters and those of earlier releases take it
//! too.
//!
//! A cluster cannot tell that all its disks were put back to an older copy. Every block therefore
//! begins after a small random gap, so that it is unlikely to repeat a block of the lost history.

use ottla_protocol::types::{BrokerId, ProducerId};
use rand::{Rng, RngExt};

use crate::command::{
    AllocateProducerIdsError, BrokerNotRegistered, CommandReply, ProducerIdBlock,
};
use crate::decide::Decision;
use crate::image::MetadataImage;
use crate::record::{BrokerEpoch, MetadataRecord};

/// The number of producer ids in a block, as in Kafka.
pub const PRODUCER_ID_BLOCK_COUNT: i32 = 1000;

/// The smallest step. A cluster that counts from 0, as Kafka does, stays below this id.
pub const PRODUCER_ID_STEP_MIN: i64 = 1 << 32;
/// The first step tells unrelated clusters apart.
const FIRST_STEP_MAX: i64 = 1 << 51;
/// A later step tells copies of one cluster apart. There is room for over 40,000 of them.
const LATER_STEP_MAX: i64 = 1 << 38;
/// The largest gap before a block. About 2,000 blocks fit within the smallest step, and brokers
/// take older ids for those of another cluster.
const GAP_MAX: i64 = 1 << 22;
/// No step or gap passes this id. That leaves 2^48 ids below 2^53, up to which JSON numbers are
/// exact.
const STEP_CEILING: i64 = (1 << 53) - (1 << 48);

/// Returns the next producer id after a random step, or `next` if there is no room for the step.
pub(crate) fn random_step(next: ProducerId, rng: &mut impl Rng) -> ProducerId {
    let step_max = match next.0 < PRODUCER_ID_STEP_MIN {
        true => FIRST_STEP_MAX,
        false => LATER_STEP_MAX,
    };
    advance(next, rng.random_range(PRODUCER_ID_STEP_MIN..step_max))
}

fn advance(next: ProducerId, step: i64) -> ProducerId {
    let advanced = next.0.checked_add(step).filter(|id| *id <= STEP_CEILING);
    advanced.map_or(next, ProducerId)
}

pub(super) fn allocate(
    image: &MetadataImage,
    broker_id: BrokerId,
    broker_epoch: BrokerEpoch,
    rng: &mut impl Rng,
) -> Decision {
    let next = image.next_producer_id;
    let first = match next.0 < PRODUCER_ID_STEP_MIN {
        true => random_step(next, rng),
        false => advance(next, rng.random_range(0..GAP_MAX)),
    };
    match check(image, broker_id, broker_epoch, first) {
        Ok(next_producer_id) => {
            let block = ProducerIdBlock {
                first,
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
    first: ProducerId,
) -> Result<ProducerId, AllocateProducerIdsError> {
    let broker = image
        .brokers
        .get(broker_id)
        .ok_or(BrokerNotRegistered(broker_id))?;
    if broker.epoch != broker_epoch {
        return Err(AllocateProducerIdsError::StaleBrokerEpoch);
    }
    let next = first.0.checked_add(i64::from(PRODUCER_ID_BLOCK_COUNT));
    next.map(ProducerId)
        .ok_or(AllocateProducerIdsError::Exhausted)
}
