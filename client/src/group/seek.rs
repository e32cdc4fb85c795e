//! Resets the offsets of a group: computes the plan from the cluster's current offsets, and commits
//! it as a non-member.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use super::offsets::OffsetKind;
use super::plan::{Move, PartitionOffsets, Target};
use super::{not_a_share_group, refused};
use crate::cluster::Cluster;
use crate::cluster::offsets::{At, EARLIEST, LATEST};
use crate::error::{Error, ErrorKind, Outcome, Reason};
use crate::values::time_ms_or;

const GROUP_ID_NOT_FOUND: i16 = 69;

pub fn parse_to(text: &str, now: SystemTime) -> Outcome<Target> {
    match text {
        "start" | "beginning" | "earliest" => return Ok(Target::Start),
        "end" | "latest" => return Ok(Target::End),
        "current" => return Ok(Target::Current),
        _ => {}
    }
    if let Ok(offset) = text.parse::<i64>() {
        return Ok(Target::Offset(offset));
    }
    let others = "start, end, current, an offset";
    time_ms_or(text, now, "not a position to seek to", others).map(Target::TimeMs)
}

pub fn plan(
    cluster: &mut Cluster,
    target: &Target,
    partitions: &BTreeSet<At>,
    current: &BTreeMap<At, i64>,
) -> Outcome<BTreeMap<At, Move>> {
    let topics: BTreeSet<String> = partitions.iter().map(|(topic, _)| topic.clone()).collect();
    let leaders = cluster.leaders(&topics)?;
    let starts = cluster.list_offsets_at(&leaders, partitions, EARLIEST)?;
    let ends = cluster.list_offsets_at(&leaders, partitions, LATEST)?;
    let times = match target {
        Target::TimeMs(time) => cluster.list_offsets_at(&leaders, partitions, *time)?,
        _ => BTreeMap::new(),
    };
    let mut moves = BTreeMap::new();
    for at in partitions {
        let (Some(start), Some(end)) = (starts.get(at), ends.get(at)) else {
            let (topic, partition) = at;
            let what = format!("{topic} partition {partition} has no leader or does not exist");
            return Err(
                Error::new(Reason::UnknownTopicOrPartition, ErrorKind::NotFound, what)
                    .why("no offsets were changed")
                    .hint("use --topic to select only the other partitions"),
            );
        };
        let marks = PartitionOffsets {
            committed: current.get(at).copied(),
            start: *start,
            end: *end,
            at_time: times.get(at).copied().filter(|offset| *offset >= 0),
        };
        let planned = target.of(at, &marks)?;
        if planned.to != planned.wanted {
            cluster.log_notice(&format!(
                "{} partition {}: offset {} is outside the range {start} to {end}; using {} \
                 instead",
                at.0, at.1, planned.wanted, planned.to
            ));
        }
        moves.insert(at.clone(), planned);
    }
    Ok(moves)
}

pub fn commit(
    cluster: &mut Cluster,
    group: &str,
    kind: OffsetKind,
    moves: &BTreeMap<At, Move>,
) -> Outcome {
    let offsets = moves.iter().map(|(at, planned)| (at.clone(), planned.to));
    match kind.write(cluster, group, &offsets.collect())? {
        0 => Ok(()),
        // The request creates a missing group, so this code means a group of another type.
        GROUP_ID_NOT_FOUND if kind == OffsetKind::ShareStart => Err(not_a_share_group(group)),
        code => Err(refused(cluster, group, "resetting offsets", code)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_is_a_word_an_offset_or_a_time() {
        let parse = |text| parse_to(text, SystemTime::UNIX_EPOCH).unwrap();
        assert_eq!(parse("earliest"), Target::Start);
        assert_eq!(parse("end"), Target::End);
        assert_eq!(parse("current"), Target::Current);
        assert_eq!(parse("42"), Target::Offset(42));
        assert_eq!(parse("@1700000000"), Target::TimeMs(1_700_000_000_000));
        assert_eq!(parse("1970-01-02"), Target::TimeMs(86_400_000));
        assert!(parse_to("soon", SystemTime::UNIX_EPOCH).is_err());
    }
}
