//! Computes the new offset of each partition for a seek, from the committed, start and end offsets,
//! without I/O. Also parses plans in two CSV formats: Ottla's with a header line, and Kafka's
//! without one (`topic,partition,offset`, preceded by the group if there are several groups).

use std::collections::BTreeMap;

use crate::cluster::offsets::At;
use crate::csv;
use crate::error::{Error, ErrorKind, Outcome, Reason};

/// The position to seek to.
#[derive(Clone, Debug, PartialEq)]
pub enum Target {
    Start,
    End,
    Current,
    Offset(i64),
    TimeMs(i64),
    /// Shift the committed offset by this many records.
    Shift(i64),
    /// An offset per partition, from a file or an earlier state.
    Each(BTreeMap<At, i64>),
}

/// The current offsets of one partition.
#[derive(Clone, Copy, Debug, Default)]
pub struct PartitionOffsets {
    pub committed: Option<i64>,
    pub start: i64,
    pub end: i64,
    /// For [`Target::TimeMs`]: the first record at or after that time.
    pub at_time: Option<i64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Move {
    pub from: Option<i64>,
    pub to: i64,
    /// The requested offset. It differs from `to` if it is out of range.
    pub wanted: i64,
}

impl Target {
    pub fn of(&self, at: &At, current: &PartitionOffsets) -> Outcome<Move> {
        let (topic, partition) = at;
        let wanted = match self {
            Target::Start => current.start,
            Target::End => current.end,
            Target::Current => current.committed.unwrap_or(current.end),
            Target::Offset(offset) => *offset,
            Target::TimeMs(_) => current.at_time.unwrap_or(current.end),
            Target::Shift(by) => match current.committed {
                Some(committed) => committed.saturating_add(*by),
                None => {
                    let what = format!("no offset is committed for {topic} partition {partition}");
                    return Err(
                        Error::new(Reason::NoCommittedOffset, ErrorKind::Other, what)
                            .why("a shift is relative to the committed offset")
                            .hint("omit the partition, or use --to"),
                    );
                }
            },
            Target::Each(offsets) => offsets.get(at).copied().unwrap_or(current.end),
        };
        Ok(Move {
            from: current.committed,
            to: wanted.clamp(current.start, current.end.max(current.start)),
            wanted,
        })
    }
}

/// Parses a plan for `group`. Rows of other groups are skipped.
pub fn from_csv(text: &str, group: &str) -> Outcome<BTreeMap<At, i64>> {
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let lines = (1..)
        .zip(text.lines())
        .filter(|(_, line)| !line.trim().is_empty());
    let separator = csv::separator_of(text.trim_start().as_bytes());
    let mut columns = None;
    let mut offsets = BTreeMap::new();
    for (number, line) in lines {
        let fields = fields(line, separator);
        if columns.is_none() {
            let (found, is_header) = Columns::of(&fields).ok_or_else(|| bad_line(number, line))?;
            columns = Some(found);
            if is_header {
                continue;
            }
        }
        let read = columns.as_ref().and_then(|columns| columns.read(&fields));
        let (of_group, at, offset) = read.ok_or_else(|| bad_line(number, line))?;
        if of_group.is_none_or(|name| name == group) {
            offsets.insert(at, offset);
        }
    }
    Ok(offsets)
}

fn bad_line(number: usize, line: &str) -> Error {
    Error::invalid_input(format!("line {number} of the plan is invalid: {line}")).hint(
        "each line must be topic,partition,offset; the output of --dry-run -o csv is accepted too",
    )
}

/// The index of each field in a row.
struct Columns {
    group: Option<usize>,
    topic: usize,
    partition: usize,
    offset: usize,
}

impl Columns {
    /// Determines the columns from the first row, and returns whether that row is a header.
    fn of(first: &[String]) -> Option<(Columns, bool)> {
        let is = |field: &str, name| field.trim().replace('-', "_").eq_ignore_ascii_case(name);
        let named = |name| first.iter().position(|field| is(field, name));
        if let (Some(topic), Some(partition)) = (named("topic"), named("partition")) {
            let columns = Columns {
                group: named("group"),
                topic,
                partition,
                offset: named("new_offset").or_else(|| named("offset"))?,
            };
            return Some((columns, true));
        }
        let behind_group = usize::from(first.len() == 4);
        let columns = Columns {
            group: (behind_group == 1).then_some(0),
            topic: behind_group,
            partition: behind_group + 1,
            offset: behind_group + 2,
        };
        (first.len() == 3 + behind_group).then_some((columns, false))
    }

    fn read<'a>(&self, fields: &'a [String]) -> Option<(Option<&'a str>, At, i64)> {
        let group = match self.group {
            Some(index) => Some(fields.get(index)?.as_str()),
            None => None,
        };
        let partition = fields.get(self.partition)?.trim().parse().ok()?;
        let offset: i64 = fields.get(self.offset)?.trim().parse().ok()?;
        let topic = fields.get(self.topic)?.trim().to_owned();
        (offset >= 0 && !topic.is_empty()).then_some((group, (topic, partition), offset))
    }
}

fn fields(line: &str, separator: u8) -> Vec<String> {
    let rows = csv::Reader::new(separator).read(format!("{line}\n").as_bytes());
    let cells = rows.into_iter().flatten().map(Option::unwrap_or_default);
    cells
        .map(|cell| csv::without_apostrophe(&String::from_utf8_lossy(&cell)).to_owned())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(partition: i32) -> At {
        ("t".to_owned(), partition)
    }

    #[test]
    fn every_target_ends_inside_the_partition() {
        let current = PartitionOffsets {
            committed: Some(5),
            start: 2,
            end: 9,
            at_time: Some(7),
        };
        let to = |target: Target| {
            let moved = target.of(&at(0), &current).unwrap();
            (moved.to, moved.wanted)
        };
        assert_eq!(to(Target::Start), (2, 2));
        assert_eq!(to(Target::End), (9, 9));
        assert_eq!(to(Target::Current), (5, 5));
        assert_eq!(to(Target::Offset(99)), (9, 99));
        assert_eq!(to(Target::TimeMs(0)), (7, 7));
        assert_eq!(to(Target::Shift(-100)), (2, -95));
        assert_eq!(to(Target::Shift(2)), (7, 7));
        assert_eq!(to(Target::Each(BTreeMap::from([(at(0), 3)]))), (3, 3));
    }

    #[test]
    fn without_a_commit_there_is_nothing_to_shift_and_current_is_the_end() {
        let current = PartitionOffsets {
            end: 9,
            ..PartitionOffsets::default()
        };
        assert_eq!(Target::Current.of(&at(0), &current).unwrap().to, 9);
        assert_eq!(Target::TimeMs(1).of(&at(0), &current).unwrap().to, 9);
        assert!(Target::Shift(1).of(&at(0), &current).is_err());
    }

    #[test]
    fn a_plan_is_read_in_kafkas_forms_and_in_ours() {
        let expected = BTreeMap::from([(at(0), 3), (at(1), 4)]);
        let read = |text| from_csv(text, "g,1").unwrap();
        assert_eq!(read("t,0,3\nt,1,4\n"), expected);
        assert_eq!(read("t;0;3\nt;1;4\n"), expected);
        assert_eq!(read("t\t0\t3\rt\t1\t4\r"), expected);
        assert_eq!(read("Topic,Partition,Offset\nt, 0, 3\nt, 1, 4"), expected);
        assert_eq!(from_csv("'=g,t,0,3\n'=g,t,1,4", "=g").unwrap(), expected);
        assert_eq!(read("\"g,1\",t,0,3\n\"g,1\",t,1,4\nother,t,2,5"), expected);
        let ours = "group,topic,partition,current_offset,new_offset\r\n\
                    \"g,1\",t,0,-,3\r\n\"g,1\",t,1,9,4\r\n";
        assert_eq!(read(ours), expected);
        for bad in ["t,0", "t,x,3", "t,0,-3", "topic,partition\nt,0"] {
            assert!(from_csv(bad, "g").is_err(), "{bad}");
        }
    }
}
