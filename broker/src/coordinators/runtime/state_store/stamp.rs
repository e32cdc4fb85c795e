//! Validates an image, the stored coordinator state of one partition, against the partition's log.
//! The image contains a stamp that identifies the log from which it was built.
//!
//! The stamp is written with every update of an image. An image is rebuilt if it belongs to another
//! topic, if it is ahead of the log, if the records it needs next have been deleted, if the record
//! before its offset has a different leader epoch (the log was truncated and grew again), or if it
//! is so old that compaction may have removed tombstones that it has not applied.

use ottla_protocol::types::{LeaderEpoch, Offset, TopicId};
use ottla_storage::image::{Change, Image, ImageError};
use uuid::Uuid;

use ottla_replica::partition::{Partition, PartitionError};

/// The stamp's key. It cannot collide with a record key; see `coordinators/runtime/state_store.rs`.
const STAMP: &[u8] = &[0];
const VERSION: u8 = 1;
const STAMP_BYTES: usize = 1 + 16 + 4 + 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Stamp {
    topic_id: TopicId,
    /// The leader epoch of the last applied record.
    leader_epoch: LeaderEpoch,
    written_ms: i64,
}

/// The reason why the stored state of a partition cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Mismatch {
    #[error("the stored state has no valid stamp that identifies its log")]
    Stamp,
    #[error("the stored state belongs to a different topic with the same name")]
    OtherTopic,
    #[error(
        "the stored state is at offset {applied_to}, beyond the log end offset {log_end_offset}"
    )]
    Ahead {
        applied_to: Offset,
        log_end_offset: Offset,
    },
    #[error(
        "the stored state is at offset {applied_to}, below the log start offset \
         {log_start_offset}"
    )]
    Behind {
        applied_to: Offset,
        log_start_offset: Offset,
    },
    #[error(
        "the last stored record has leader epoch {image}, but the log has leader epoch {log} at \
         that offset"
    )]
    OtherTail {
        image: LeaderEpoch,
        log: LeaderEpoch,
    },
    #[error(
        "the stored state was last written {age_ms} ms ago, so tombstones may since have been \
         removed from the log"
    )]
    Old { age_ms: i64 },
}

impl Stamp {
    /// Builds the stamp for an image that has applied all records before `applied_to`.
    pub(super) fn of(
        partition: &Partition,
        applied_to: Offset,
        now_ms: i64,
    ) -> Result<Stamp, PartitionError> {
        Ok(Stamp {
            topic_id: partition.topic_id,
            leader_epoch: partition.epoch_at(Offset(applied_to.0 - 1))?,
            written_ms: now_ms,
        })
    }

    pub(super) fn change(&self) -> Change {
        let mut bytes = Vec::with_capacity(STAMP_BYTES);
        bytes.push(VERSION);
        bytes.extend(self.topic_id.0.as_bytes());
        bytes.extend(self.leader_epoch.0.to_be_bytes());
        bytes.extend(self.written_ms.to_be_bytes());
        Change::put(STAMP, bytes)
    }

    fn parse(bytes: &[u8]) -> Option<Stamp> {
        let (version, rest) = bytes.split_first()?;
        let (topic_id, rest) = rest.split_first_chunk::<16>()?;
        let (leader_epoch, rest) = rest.split_first_chunk::<4>()?;
        let written_ms = rest.try_into().ok()?;
        (*version == VERSION).then_some(Stamp {
            topic_id: TopicId(Uuid::from_bytes(*topic_id)),
            leader_epoch: LeaderEpoch(i32::from_be_bytes(*leader_epoch)),
            written_ms: i64::from_be_bytes(written_ms),
        })
    }
}

/// The log's current state, against which a stamp is validated.
#[derive(Clone, Copy, Debug)]
struct Log {
    topic_id: TopicId,
    log_start_offset: Offset,
    log_end_offset: Offset,
    /// The leader epoch of the record before the image's applied offset.
    leader_epoch: LeaderEpoch,
    now_ms: i64,
    delete_retention_ms: i64,
}

/// Returns the reason why the image does not match the partition's log, or `None` if it matches or
/// is new.
pub(super) fn find_mismatch(
    image: &dyn Image,
    partition: &Partition,
    now_ms: i64,
) -> Result<Option<Mismatch>, ImageError> {
    let Some(applied_to) = image.applied_to() else {
        return Ok(None);
    };
    let stamp = image.get(STAMP)?;
    let Some(stamp) = stamp.as_deref().and_then(Stamp::parse) else {
        return Ok(Some(Mismatch::Stamp));
    };
    let epoch = partition.epoch_at(Offset(applied_to.0 - 1));
    // If the log is unavailable, it will not be replayed either, so the image can stay.
    let (Ok(marks), Ok(leader_epoch)) = (partition.marks(), epoch) else {
        return Ok(None);
    };
    let log = Log {
        topic_id: partition.topic_id,
        log_start_offset: marks.log_start_offset,
        log_end_offset: marks.log_end_offset,
        leader_epoch,
        now_ms,
        delete_retention_ms: partition.config().delete_retention_ms,
    };
    Ok(stamp.mismatch_with(applied_to, &log))
}

impl Stamp {
    fn mismatch_with(&self, applied_to: Offset, log: &Log) -> Option<Mismatch> {
        let age_ms = log.now_ms.saturating_sub(self.written_ms);
        // Tombstones stay in the log for at least `delete.retention.ms`. Using half of that leaves
        // a margin for clock adjustments and for a slow rebuild.
        let fresh_ms = 0..=log.delete_retention_ms / 2;
        if self.topic_id != log.topic_id {
            return Some(Mismatch::OtherTopic);
        }
        if applied_to > log.log_end_offset {
            let log_end_offset = log.log_end_offset;
            return Some(Mismatch::Ahead {
                applied_to,
                log_end_offset,
            });
        }
        if applied_to < log.log_start_offset {
            let log_start_offset = log.log_start_offset;
            return Some(Mismatch::Behind {
                applied_to,
                log_start_offset,
            });
        }
        if self.leader_epoch != log.leader_epoch {
            let image = self.leader_epoch;
            let log = log.leader_epoch;
            return Some(Mismatch::OtherTail { image, log });
        }
        let all_seen = applied_to == log.log_end_offset;
        (!all_seen && !fresh_ms.contains(&age_ms)).then_some(Mismatch::Old { age_ms })
    }
}

#[cfg(test)]
impl Stamp {
    pub(super) fn of_topic(self, topic_id: TopicId) -> Stamp {
        Stamp { topic_id, ..self }
    }

    pub(super) fn of_epoch(self, epoch: i32) -> Stamp {
        let leader_epoch = LeaderEpoch(epoch);
        Stamp {
            leader_epoch,
            ..self
        }
    }

    pub(super) fn written_at(self, written_ms: i64) -> Stamp {
        Stamp { written_ms, ..self }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const NOW_MS: i64 = 1_700_000_000_000;
    const TOPIC: TopicId = TopicId(Uuid::from_u128(7));

    fn stamp() -> Stamp {
        Stamp {
            topic_id: TOPIC,
            leader_epoch: LeaderEpoch(3),
            written_ms: NOW_MS - 1_000,
        }
    }

    fn log() -> Log {
        Log {
            topic_id: TOPIC,
            log_start_offset: Offset(10),
            log_end_offset: Offset(50),
            leader_epoch: LeaderEpoch(3),
            now_ms: NOW_MS,
            delete_retention_ms: 86_400_000,
        }
    }

    #[test]
    fn a_stamp_is_read_as_it_was_written() {
        let written = stamp().change().value.unwrap();
        assert_eq!(Stamp::parse(&written), Some(stamp()));
        for len in 0..written.len() {
            assert_eq!(Stamp::parse(&written[..len]), None, "{len} bytes");
        }
        let mut later = written.to_vec();
        later[0] += 1;
        assert_eq!(Stamp::parse(&later), None);
    }

    #[test]
    fn an_image_that_fits_its_log_is_trusted() {
        for applied_to in [10, 11, 49, 50] {
            assert_eq!(stamp().mismatch_with(Offset(applied_to), &log()), None);
        }
    }

    #[test]
    fn an_image_that_does_not_fit_its_log_is_not() {
        let topic_id = TopicId(Uuid::from_u128(8));
        let other_topic = Stamp {
            topic_id,
            ..stamp()
        };
        let told = other_topic.mismatch_with(Offset(50), &log());
        assert_eq!(told, Some(Mismatch::OtherTopic));
        let told = stamp().mismatch_with(Offset(51), &log());
        assert!(matches!(told, Some(Mismatch::Ahead { .. })), "{told:?}");
        let told = stamp().mismatch_with(Offset(9), &log());
        assert!(matches!(told, Some(Mismatch::Behind { .. })), "{told:?}");
        for epoch in [2, 4] {
            let leader_epoch = LeaderEpoch(epoch);
            let log = Log {
                leader_epoch,
                ..log()
            };
            let told = stamp().mismatch_with(Offset(40), &log);
            assert!(matches!(told, Some(Mismatch::OtherTail { .. })), "{told:?}");
        }
    }

    #[test]
    fn deletions_that_an_old_image_has_not_seen_may_be_gone() {
        let half_a_day_ms = 43_200_000;
        let cases = [
            (half_a_day_ms, true),
            (half_a_day_ms + 1, false),
            // The clock was set back.
            (-1, false),
        ];
        for (age_ms, trusted) in cases {
            let written_ms = NOW_MS - age_ms;
            let old = Stamp {
                written_ms,
                ..stamp()
            };
            let told = old.mismatch_with(Offset(40), &log());
            assert_eq!(told.is_none(), trusted, "{age_ms}: {told:?}");
            // The image has applied the whole log, so it cannot have missed a tombstone.
            assert_eq!(old.mismatch_with(Offset(50), &log()), None, "{age_ms}");
        }
        let never = Log {
            delete_retention_ms: 0,
            ..log()
        };
        assert!(stamp().mismatch_with(Offset(40), &never).is_some());
    }
}
