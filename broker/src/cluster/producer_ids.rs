//! Producer ids for idempotent producers, allocated from blocks that the controller assigns to this
//! broker. A new block is requested when the last one is used up. Ids that are unused at a restart
//! are lost and never reused.

use std::collections::VecDeque;

use ottla_controller::decide::PRODUCER_ID_STEP_MIN;
use ottla_protocol::types::ProducerId;
use parking_lot::Mutex;

/// The producer ids that this broker can still allocate.
#[derive(Debug, Default)]
pub struct ProducerIds {
    blocks: Mutex<VecDeque<Block>>,
}

#[derive(Debug)]
struct Block {
    next: i64,
    end: i64,
}

impl ProducerIds {
    /// Allocates the next id, or returns `None` if a new block must be requested.
    pub fn take(&self) -> Option<ProducerId> {
        let mut blocks = self.blocks.lock();
        let block = blocks.front_mut()?;
        let id = ProducerId(block.next);
        block.next += 1;
        if block.next == block.end {
            blocks.pop_front();
        }
        Some(id)
    }

    /// Whether [`ProducerIds::take`] would currently return an id.
    pub fn has_some(&self) -> bool {
        !self.blocks.lock().is_empty()
    }

    /// Drops the blocks from before a random step of the controller's allocator, which has reached
    /// `next_producer_id`. Another cluster may have issued their ids.
    pub fn drop_outdated(&self, next_producer_id: ProducerId) {
        let oldest_end = next_producer_id.0 - PRODUCER_ID_STEP_MIN;
        self.blocks.lock().retain(|block| block.end > oldest_end);
    }

    /// Adds a block that the controller allocated exclusively to this broker.
    pub fn add(&self, first: ProducerId, count: i32) {
        let Some(end) = first.0.checked_add(i64::from(count)) else {
            return;
        };
        if count > 0 && first.0 >= 0 {
            self.blocks.lock().push_back(Block { next: first.0, end });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_handed_out_once_across_blocks() {
        let ids = ProducerIds::default();
        assert_eq!(ids.take(), None);
        ids.add(ProducerId(10), 2);
        ids.add(ProducerId(50), 1);
        let taken: Vec<_> = std::iter::from_fn(|| ids.take()).map(|id| id.0).collect();
        assert_eq!(taken, [10, 11, 50]);
        ids.add(ProducerId(i64::MAX), 2);
        ids.add(ProducerId(5), 0);
        assert_eq!(ids.take(), None);
    }
}
