//! The consume loop that commands share. It reads records, standalone or as a group member, and
//! passes them to a callback in chunks. A group member commits a chunk after the callback has
//! returned.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};

use ottla_client::cluster::offsets::{At, Leaders};
use ottla_client::cluster::{Cluster, name_of};
use ottla_client::consumer::member::Member;
use ottla_client::consumer::place::ReadPosition;
use ottla_client::consumer::reader::{Reader, ReaderOptions, spans};
use ottla_client::error::Error;
use ottla_client::record::Record;
use ottla_client::retry::Backoff;
use ottla_registry::codec::Decoder;

use super::filter::Filter;
use crate::fault::{Exit, Fault, Outcome};
use crate::output::notice;

#[derive(Default)]
pub(crate) struct Feed {
    pub(crate) topics: Vec<String>,
    /// Empty means all partitions.
    pub(crate) partitions: Vec<i32>,
    pub(crate) start: ReadPosition,
    pub(crate) until: Option<ReadPosition>,
    /// If `until` is past the end of a partition, stop at the end instead of waiting.
    pub(crate) only_existing: bool,
    pub(crate) group: Option<String>,
    pub(crate) read_committed: bool,
    /// The output is an export, and the user has chosen no isolation level.
    pub(crate) warns_of_transactions: bool,
    /// The maximum number of records to deliver, counted after filtering.
    pub(crate) count: Option<u64>,
    pub(crate) filter: Filter,
    /// Records are decoded before filtering, so the filter also matches decoded content.
    pub(crate) decoder: Decoder,
}

pub(crate) enum Step {
    /// The consumer has not joined its group yet.
    Joining,
    /// A fetch is about to be sent.
    Asking,
    /// The fetch returned no records.
    Idle,
    /// The fetched records that passed the filter. May be empty.
    Records(Vec<Record>),
}

/// A feed whose topics are known to exist. Without a group, the start offsets are resolved too.
pub(crate) struct OpenFeed {
    feed: Feed,
    reader: Reader,
    member: Option<Member>,
    /// An error if unreadable partitions were skipped. It is returned after the others have been
    /// read.
    skipped_partitions: Outcome,
}

impl Feed {
    pub(crate) fn open(self, cluster: Cluster) -> Outcome<OpenFeed> {
        let reading = ReaderOptions {
            read_committed: self.read_committed,
            has_end: self.until.is_some(),
            endless: self.until.is_none() && self.count.is_none(),
            lost: self.group.is_some().then_some(self.start),
        };
        let mut reader = Reader::new(cluster, reading);
        let (member, skipped_partitions) = match &self.group {
            None => (None, choose(&self, &mut reader)?),
            Some(group) => {
                reader.cluster.existing_topics(&self.topics)?;
                (
                    Some(Member::new(group, &self.topics, self.start, self.until)),
                    Ok(()),
                )
            }
        };
        Ok(OpenFeed {
            feed: self,
            reader,
            member,
            skipped_partitions,
        })
    }

    fn stop_offsets(
        &self,
        cluster: &mut Cluster,
        leaders: &Leaders,
        partitions: &BTreeSet<At>,
    ) -> Outcome<BTreeMap<At, i64>> {
        match self.until {
            None => Ok(ReadPosition::NEVER.offsets(cluster, leaders, partitions)?),
            Some(ReadPosition::Offset(offset)) if self.only_existing => {
                let ends = ReadPosition::End
                    .offsets(cluster, leaders, partitions)?
                    .into_iter();
                Ok(ends.map(|(at, end)| (at, end.min(offset))).collect())
            }
            Some(until) => Ok(until.offsets(cluster, leaders, partitions)?),
        }
    }
}

impl OpenFeed {
    /// Consumes until `count` records are delivered, the end is reached, or `stopped` is set.
    pub(crate) fn run(
        mut self,
        stopped: &AtomicBool,
        mut take: impl FnMut(Step) -> Outcome,
    ) -> Outcome {
        let read = self.read(stopped, &mut take);
        if self.feed.warns_of_transactions && self.reader.has_read_transactions {
            notice!(
                "warning: the output has records of transactions, which may be open or aborted; \
                 --read-committed exports only the committed ones"
            );
        }
        let Some(member) = &mut self.member else {
            return read.and(self.skipped_partitions);
        };
        let settled = member.settle(&mut self.reader.cluster);
        member.leave(&mut self.reader.cluster);
        read?;
        Ok(settled?)
    }

    fn read(&mut self, stopped: &AtomicBool, take: &mut dyn FnMut(Step) -> Outcome) -> Outcome {
        let reader = &mut self.reader;
        let mut left = self.feed.count.unwrap_or(u64::MAX);
        while left > 0 && !stopped.load(Ordering::Relaxed) {
            if let Some(member) = &mut self.member
                && !member.maintain_membership(reader)?
            {
                take(Step::Joining)?;
                continue;
            }
            if reader.reached_end() {
                break;
            }
            take(Step::Asking)?;
            let records = reader.poll()?;
            let is_idle = records.is_empty();
            let mut records = records.into_iter();
            let wanted = self
                .feed
                .decoder
                .portion(&mut records)
                .filter(|record| self.feed.filter.passes(record));
            let wanted: Vec<Record> = wanted
                .take(usize::try_from(left).unwrap_or(usize::MAX))
                .collect();
            // Rewind to the first fetched record that was not processed, so that it is fetched
            // again.
            reader.put_back(records.as_slice());
            let next = reader.next_offsets();
            left -= wanted.len() as u64;
            take(if is_idle {
                Step::Idle
            } else {
                Step::Records(wanted)
            })?;
            if let Some(member) = &mut self.member {
                member.commit(&mut reader.cluster, next)?;
            }
        }
        Ok(())
    }
}

/// Assigns the partitions of `feed` to `reader`. Partitions that are currently unreadable are
/// reported and skipped; the inner result is the error to return for them at the end.
fn choose(feed: &Feed, reader: &mut Reader) -> Outcome<Outcome> {
    let cluster = &mut reader.cluster;
    let mut partitions: BTreeSet<At> = BTreeSet::new();
    for topic in cluster.existing_topics(&feed.topics)? {
        let name = name_of(&topic).to_owned();
        let known: BTreeSet<i32> = topic.partitions.iter().map(|p| p.partition_index).collect();
        if let Some(missing) = feed.partitions.iter().find(|index| !known.contains(index)) {
            return Err(Error::no_partition(&name, *missing, known.len()).into());
        }
        let wanted = |index: &i32| feed.partitions.is_empty() || feed.partitions.contains(index);
        let wanted = known.into_iter().filter(wanted);
        partitions.extend(wanted.map(|index| (name.clone(), index)));
    }
    let topics = feed.topics.iter().cloned().collect();
    let mut backoff = Backoff::within(cluster.timeout());
    let (spans, leaders) = loop {
        let mut look_up = || {
            let leaders = cluster.leaders(&topics)?;
            let next = feed.start.offsets(cluster, &leaders, &partitions)?;
            let stop = feed.stop_offsets(cluster, &leaders, &partitions)?;
            Ok::<_, Fault>((spans(&partitions, &leaders, &next, &stop), leaders))
        };
        let (spans, leaders) = match look_up() {
            // The metadata names a leader that has just failed until it is replaced.
            Err(fault) if fault.exit == Exit::Unreachable && backoff.wait() => continue,
            found => found?,
        };
        // A broker that has just started may not lead all of its partitions yet.
        if spans.len() == partitions.len() || !backoff.wait() {
            break (spans, leaders);
        }
    };
    partitions.retain(|at| !spans.contains_key(at));
    for (topic, index) in &partitions {
        notice!("skipping partition {index} of \"{topic}\": it cannot be read now");
    }
    if spans.is_empty() {
        let what = "no partition can be read now";
        return Err(Fault::new("E1301", Exit::Unreachable, what));
    }
    reader.assign(spans, leaders);
    Ok(if partitions.is_empty() {
        Ok(())
    } else {
        let what = "not all partitions were read";
        Err(Fault::new("E1301", Exit::Partial, what)
            .why("the leaders of the skipped partitions are unavailable"))
    })
}
