//! Appends the committed records that the source lacks, each at its own offset. The offsets between
//! them are filled: with the tombstones of deleted keys first, and then with markers.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use ottla_client::cluster::Cluster;
use ottla_client::cluster::offsets::At;
use ottla_client::error::Outcome;
use ottla_client::plain::{GapFiller, PlainWriter, other_writer};
use ottla_client::record::Record;
use ottla_platform::{elapsed, now};

use super::compare::MOVED_HINT;
use super::deleted_keys::Tombstones;
use super::scan::{Ranges, Scan};
use super::{Returned, refused};
use crate::admin::quiet::Ends;

const NOTICE_INTERVAL: Duration = Duration::from_secs(10);
/// Bounds the search for the end of a run of records, which is repeated for each batch.
const RUN_RECORDS_MAX: usize = 20_000;

/// Returns the offsets that each partition of the source lacks.
pub(super) fn ranges(theirs: &Ends, ours: &Ends) -> Outcome<Ranges> {
    let mut ranges = Ranges::new();
    for (at, &end) in ours {
        let Some(&from) = theirs.get(at) else {
            let what = format!(
                "partition {} was added to \"{}\" during the return",
                at.1, at.0
            );
            return Err(refused(what).hint("repeat the command"));
        };
        if from < end {
            ranges.insert(at.clone(), from..end);
        }
    }
    Ok(ranges)
}

/// What remains to be appended to one partition.
#[derive(Default)]
struct Tail {
    /// The end of the source's log.
    next: i64,
    /// The offset below which all records have been read.
    read_to: i64,
    records: VecDeque<Record>,
    tombstones: VecDeque<Record>,
}

#[derive(Debug, PartialEq, Eq)]
enum Step {
    Records(usize),
    Tombstones(usize),
    Gap(Range<i64>),
}

impl Tail {
    fn step(&self) -> Option<Step> {
        let gap = self.next..self.records.front().map_or(self.read_to, |it| it.offset);
        if gap.is_empty() {
            let run = self.records.iter().take(RUN_RECORDS_MAX).zip(self.next..);
            let count = run.take_while(|(it, offset)| it.offset == *offset).count();
            return (count > 0).then_some(Step::Records(count));
        }
        let room = usize::try_from(gap.end - gap.start).unwrap_or(usize::MAX);
        Some(match self.tombstones.len().min(room) {
            0 => Step::Gap(gap),
            count => Step::Tombstones(count),
        })
    }

    /// Returns the queue from which the next step appends.
    fn queue(&mut self) -> &mut VecDeque<Record> {
        match self
            .records
            .front()
            .is_some_and(|it| it.offset == self.next)
        {
            true => &mut self.records,
            false => &mut self.tombstones,
        }
    }
}

pub(super) fn append(
    here: &mut Cluster,
    source: &mut Cluster,
    transactional_id: &str,
    has_fillers: bool,
    ranges: &Ranges,
    mut tombstones: Tombstones,
) -> Outcome<Returned> {
    let mut done = Returned::default();
    if ranges.is_empty() {
        return Ok(done);
    }
    let mut tails = BTreeMap::from_iter(ranges.iter().map(|(at, range)| {
        let tail = Tail {
            next: range.start,
            tombstones: tombstones.remove(at).unwrap_or_default().into(),
            ..Tail::default()
        };
        (at.clone(), tail)
    }));
    let mut scan = Scan::new(here, ranges)?;
    let mut writer = PlainWriter::start(source)?;
    let mut filler = GapFiller::start(source, transactional_id, has_fillers)?;
    let mut told_at = now();
    let mut polled = Some(Vec::<Record>::new());
    while let Some(records) = polled {
        done.records += records.len() as u64;
        for record in records {
            if let Some(tail) = tails.get_mut(&(record.topic.clone(), record.partition)) {
                tail.records.push_back(record);
            }
        }
        for (at, read_to) in scan.reader.next_offsets() {
            tails.entry(at).and_modify(|tail| tail.read_to = read_to);
        }
        writer.compressions.clone_from(&scan.reader.compressions);
        while append_step(source, &mut writer, &mut filler, &mut tails)? {
            if elapsed(told_at) >= NOTICE_INTERVAL {
                let left: i64 = tails.iter().map(|(at, it)| ranges[at].end - it.next).sum();
                source.log_notice(&format!("{left} offsets are left to return"));
                told_at = now();
            }
        }
        polled = scan.poll()?;
    }
    for ((topic, partition), tail) in tails.iter().filter(|(_, it)| !it.tombstones.is_empty()) {
        done.notes.push(format!(
            "{} keys of {topic}-{partition} have a value at the source and none here",
            tail.tombstones.len()
        ));
    }
    Ok(done)
}

/// Does one step in each partition. Returns false if all records that were read are appended.
fn append_step(
    source: &mut Cluster,
    writer: &mut PlainWriter,
    filler: &mut GapFiller,
    tails: &mut BTreeMap<At, Tail>,
) -> Outcome<bool> {
    let mut gaps = Ranges::new();
    let mut runs = BTreeMap::new();
    for (at, tail) in tails.iter_mut() {
        match tail.step() {
            None => {}
            Some(Step::Gap(gap)) => {
                tail.next = gap.end;
                gaps.insert(at.clone(), gap);
            }
            Some(Step::Records(count) | Step::Tombstones(count)) => {
                runs.insert(at.clone(), &tail.queue().make_contiguous()[..count]);
            }
        }
    }
    if gaps.is_empty() && runs.is_empty() {
        return Ok(false);
    }
    for (at, batch) in writer.append_first_batches(source, &runs)? {
        let Some(tail) = tails.get_mut(&at) else {
            continue;
        };
        if batch.base_offset != tail.next {
            let why = format!(
                "{} record(s) from offset {} on were stored from offset {} on, and stay there",
                batch.records, tail.next, batch.base_offset
            );
            let error = other_writer(&at, tail.next, batch.base_offset);
            return Err(error.why(why).hint(MOVED_HINT));
        }
        tail.queue().drain(..batch.records);
        tail.next += batch.records as i64;
    }
    filler.fill(source, gaps)?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gaps_get_the_tombstones_first_and_every_record_keeps_its_offset() {
        let at = |offset| Record {
            offset,
            ..Record::default()
        };
        let mut tail = Tail {
            next: 10,
            read_to: 22,
            records: [11, 12, 16, 19].map(at).into(),
            tombstones: [0, 0, 0].map(at).into(),
        };
        let steps = Vec::from_iter(std::iter::from_fn(|| {
            let step = tail.step()?;
            match &step {
                Step::Gap(gap) => tail.next = gap.end,
                Step::Records(count) | Step::Tombstones(count) => {
                    tail.queue().drain(..*count);
                    tail.next += *count as i64;
                }
            }
            Some(step)
        }));
        let expected = [
            Step::Tombstones(1),
            Step::Records(2),
            Step::Tombstones(2),
            Step::Gap(15..16),
            Step::Records(1),
            Step::Gap(17..19),
            Step::Records(1),
            Step::Gap(20..22),
        ];
        assert_eq!(steps, expected);
    }
}
