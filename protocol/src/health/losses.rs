//! The records that copies have missed, and how an operator acknowledges them.
//!
//! An acknowledgement is the configuration of a private resource, which stands for one copy of one
//! partition and has a key for each range of offsets. AlterConfigs replaces these keys, and
//! DescribeConfigs returns them. A resource is named by the topic's id, so it never applies to
//! another topic. It outlasts its topic, as the topic's backups do.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::{COPY_KINDS, Kind, LOSSES_ACKNOWLEDGED, Problem};
use crate::types::TopicId;

/// The resource type of acknowledgements, which follows that of links.
pub const RESOURCE_TYPE: i8 = 65;
/// The maximum number of ranges that a problem names for one partition.
const RANGES_NAMED_MAX: usize = 3;

/// Offsets that a copy lacks for good.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissedRecords {
    /// The id of the problem that reports them until they are acknowledged. It names the copy.
    pub problem: String,
    pub topic: String,
    pub topic_id: TopicId,
    pub partition: i32,
    pub offsets: Range<i64>,
    pub is_acknowledged: bool,
}

impl MissedRecords {
    pub fn resource_name(&self) -> String {
        format!("{}/{}/{}", self.problem, self.topic_id, self.partition)
    }

    /// Returns the first and the last offset, as in "5-8".
    pub fn key(&self) -> String {
        format!("{}-{}", self.offsets.start, self.offsets.end - 1)
    }

    /// Whether the acknowledgement with this key includes all the offsets.
    pub fn is_within(&self, key: &str) -> bool {
        let Range { start, end } = self.offsets;
        offsets_of(key).is_some_and(|all| all.start <= start && end <= all.end)
    }

    fn group(&self) -> (&str, TopicId, i32, bool) {
        let problem = self.problem.as_str();
        (problem, self.topic_id, self.partition, self.is_acknowledged)
    }
}

/// Returns the topic of a resource, or `None` if the name is malformed.
pub fn topic_of(resource_name: &str) -> Option<TopicId> {
    let (problem, rest) = resource_name.split_once('/')?;
    let (topic_id, partition) = rest.split_once('/')?;
    let is_known = COPY_KINDS.iter().any(|kind| kind.id == problem);
    TopicId::parse(topic_id).filter(|_| is_known && partition.parse::<u32>().is_ok())
}

/// Parses a [`MissedRecords::key`].
pub fn offsets_of(key: &str) -> Option<Range<i64>> {
    let (first, last) = key.split_once('-')?;
    let offsets = first.parse::<i64>().ok()?..last.parse::<i64>().ok()?.checked_add(1)?;
    (!offsets.is_empty()).then_some(offsets)
}

/// Sorts the losses, and joins those of a copy that touch or overlap.
pub fn merged(mut losses: Vec<MissedRecords>) -> Vec<MissedRecords> {
    losses.retain(|loss| !loss.offsets.is_empty());
    losses.sort_by(|a, b| (a.group(), a.offsets.start).cmp(&(b.group(), b.offsets.start)));
    losses.dedup_by(|next, kept| {
        let touches = next.group() == kept.group() && next.offsets.start <= kept.offsets.end;
        if touches {
            kept.offsets.end = kept.offsets.end.max(next.offsets.end);
        }
        touches
    });
    losses
}

/// Returns a problem for each copy that has missed records, and a remark for the acknowledged ones.
pub fn problems(losses: &[MissedRecords]) -> Vec<Problem> {
    let losses = merged(losses.to_vec());
    let of_kind = |kind: &Kind| {
        let partitions = losses.chunk_by(|a, b| a.group() == b.group());
        let wanted = partitions.filter(|all| match all[0].is_acknowledged {
            true => *kind == LOSSES_ACKNOWLEDGED,
            false => kind.id == all[0].problem,
        });
        kind.of(wanted.map(describe))
    };
    COPY_KINDS.iter().filter_map(of_kind).collect()
}

/// Describes the losses of one copy of one partition.
fn describe(losses: &[MissedRecords]) -> String {
    let first = &losses[0];
    let named = losses.iter().take(RANGES_NAMED_MAX).map(MissedRecords::key);
    let named = Vec::from_iter(named).join(" and ");
    let mut text = format!("{}-{} at offsets {named}", first.topic, first.partition);
    if losses.len() > RANGES_NAMED_MAX {
        text += &format!(" and in {} more places", losses.len() - RANGES_NAMED_MAX);
    }
    if first.is_acknowledged {
        text = format!("{}: {text}", first.problem);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::{ARCHIVE_MISSED_RECORDS, LINK_MISSED_RECORDS};

    fn missed(kind: Kind, partition: i32, offsets: Range<i64>) -> MissedRecords {
        MissedRecords {
            problem: kind.id.to_owned(),
            topic: "t".to_owned(),
            topic_id: TopicId::default(),
            partition,
            offsets,
            is_acknowledged: false,
        }
    }

    #[test]
    fn a_loss_that_several_brokers_report_is_named_once_and_hides_no_other() {
        let acknowledged = MissedRecords {
            is_acknowledged: true,
            ..missed(LINK_MISSED_RECORDS, 0, 0..5)
        };
        let found = problems(&[
            missed(LINK_MISSED_RECORDS, 0, 20..21),
            missed(LINK_MISSED_RECORDS, 0, 5..12),
            missed(LINK_MISSED_RECORDS, 1, 5..9),
            missed(LINK_MISSED_RECORDS, 0, 5..9),
            missed(LINK_MISSED_RECORDS, 2, 7..7),
            missed(ARCHIVE_MISSED_RECORDS, 0, 5..9),
            acknowledged,
        ]);
        let found = found.iter().map(|it| format!("{}: {}", it.id, it.names(9)));
        let expected = [
            "archive_missed_records: t-0 at offsets 5-8",
            "link_missed_records: t-0 at offsets 5-11 and 20-20, t-1 at offsets 5-8",
            "losses_acknowledged: link_missed_records: t-0 at offsets 0-4",
        ];
        assert_eq!(Vec::from_iter(found), expected);
    }

    #[test]
    fn an_acknowledgement_covers_a_loss_that_shrinks_but_none_that_grows() {
        let loss = |offsets| missed(LINK_MISSED_RECORDS, 0, offsets);
        let key = loss(5..9).key();
        assert!(loss(5..9).is_within(&key) && loss(7..9).is_within(&key));
        assert!(!loss(5..10).is_within(&key) && !loss(4..9).is_within(&key));
        let name = loss(5..9).resource_name();
        assert_eq!(topic_of(&name), Some(TopicId::default()));
        assert_eq!(topic_of(&format!("{name}/0")), None);
        for key in ["", "5", "9-5", "-1-5", "0-9223372036854775807"] {
            assert_eq!(offsets_of(key), None, "{key}");
        }
    }
}
