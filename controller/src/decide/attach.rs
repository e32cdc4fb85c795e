//! Creates a topic on the objects of a lost one. The objects name their topic id, so the topic gets
//! that id again. Its leaders then find a tier that is ahead of their empty logs, and catch up.

use ottla_protocol::tiering::AttachedTier;
use ottla_protocol::types::{LeaderEpoch, Offset};
use rand::Rng;

use super::topics::create_with_id;
use super::{Decision, Fitness, Limits};
use crate::command::{AttachTopic, CommandReply, CreateTopicError};
use crate::image::MetadataImage;
use crate::record::MetadataRecord;
use crate::tier::{TierIndex, TierState};

pub(super) fn attach(
    fitness: Fitness<'_>,
    limits: &Limits,
    request: &AttachTopic,
    rng: &mut impl Rng,
) -> Decision {
    let AttachTopic {
        topic, attachment, ..
    } = request;
    let topic_id = attachment.topic_id;
    let mut records = Vec::new();
    let result = check(fitness.image, request).and_then(|epoch| {
        create_with_id(fitness, limits, topic, topic_id, epoch, rng, &mut records)
    });
    for (partition, tier) in (0..).zip(&attachment.tiers) {
        records.push(MetadataRecord::Tier {
            topic_id,
            partition,
            state: state_of(tier),
        });
    }
    if result.is_err() || request.validate_only {
        records.clear();
    }
    Decision {
        records,
        reply: CommandReply::TopicsCreated(vec![(topic.name.clone(), result)]),
    }
}

/// Returns the first leader epoch of the topic: that of a mirror, above all of the lost topic.
fn check(image: &MetadataImage, request: &AttachTopic) -> Result<LeaderEpoch, CreateTopicError> {
    let AttachTopic {
        topic, attachment, ..
    } = request;
    let refused = |why: &str| CreateTopicError::NotAttached { why: why.into() };
    let id = attachment.topic_id;
    if image.topics.by_id(id).is_some() {
        return Err(refused(
            "a topic of this cluster, which may be a deleted one, uses them",
        ));
    }
    // The brokers take a recorded deletion as proof that they may delete logs and objects.
    if image.removals.is_deleted(id) {
        return Err(refused("this cluster has purged a topic that used them"));
    }
    let is_mirror = super::mirrors::first_epoch(&topic.name, &topic.configs).is_of_mirror();
    let has_all_tiers = usize::try_from(topic.partitions) == Ok(attachment.tiers.len());
    if id.is_zero() || !is_mirror || !has_all_tiers {
        return Err(refused("the request is not that of a restore"));
    }
    let epochs = attachment.tiers.iter().filter_map(|it| it.last_epoch);
    let last = epochs.fold(attachment.last_epoch, Ord::max);
    let mut later = std::iter::successors(last.of_other_kind(), |it| it.of_other_kind());
    let epoch = later.find(|it| it.is_of_mirror() && it.of_other_kind().is_some());
    epoch.ok_or_else(|| refused("their leader epochs are too high"))
}

fn state_of(tier: &AttachedTier) -> TierState {
    TierState {
        start: tier.start,
        index: TierIndex {
            version: tier.version,
            root: tier.root.as_deref().map(Into::into),
            end: tier.end,
            last_epoch: tier.last_epoch,
            size_bytes: tier.size_bytes,
            objects: tier.objects,
            oldest_ms: tier.oldest_ms,
            oldest_bytes: tier.oldest_bytes,
            dropped_to: Offset::ZERO,
            swept_to: tier.end,
        },
    }
}
