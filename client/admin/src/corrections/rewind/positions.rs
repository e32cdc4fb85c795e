//! The offsets to which a revert moves its groups.
//!
//! In an input topic, a group goes back to the offset that it had committed. An intermediate topic
//! is one that the application itself writes, and it will write the later records again. The group
//! therefore goes to the end of that topic, and the revert appends the records again that the group
//! had not read yet.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use ottla_client::cluster::offsets::{At as PartitionKey, EARLIEST, LATEST};
use ottla_client::cluster::{Cluster, name_of};
use ottla_client::consumer::reader::{Reader, ReaderOptions, Span};
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::group::refused;
use ottla_client::group::view::GroupView;
use ottla_client::producer::Producer;
use ottla_client::record::Record;
use ottla_protocol::types::TopicId;
use ottla_state::topic::{ResolvedCut, State};
use ottla_state::{At, time_text};

use super::reads::{Reads, is_of};
use crate::past_offsets::{self as past, Committed};
use crate::writer::Writer;

const NON_EMPTY_GROUP: i16 = 68;
const UNKNOWN_TOPIC: i16 = 3;
const TOPIC_AUTHORIZATION_FAILED: i16 = 29;

pub struct Move {
    pub from: Option<i64>,
    pub to: i64,
    /// The metadata of the commit. Kafka Streams keeps its stream time in it.
    metadata: String,
    /// In an intermediate topic, the number of records that are appended again.
    pub repeated: Option<u64>,
}

/// The records of an intermediate topic that were committed, and that its group had not read.
pub(super) struct Pending {
    then: State,
    /// The offsets, by partition.
    offsets: Vec<Range<i64>>,
}

#[derive(Default)]
pub(super) struct Positions {
    pub(super) groups: BTreeMap<String, BTreeMap<PartitionKey, Move>>,
    pending: Vec<Pending>,
    intermediate: BTreeSet<String>,
}

/// The offsets of one group, at the time of the revert and now.
struct Offsets<'a> {
    group: &'a str,
    time_ms: i64,
    then: Committed,
    now: BTreeMap<PartitionKey, i64>,
}

/// A topic as it is now.
struct Topic<'a> {
    name: &'a str,
    id: TopicId,
    /// The log start offset and the high watermark of each partition.
    logs: Vec<Range<i64>>,
}

/// Fails if the group has members or is a share group. A group that was deleted has no members.
pub(super) fn require_empty(cluster: &mut Cluster, group: &str) -> Outcome {
    past::refuse_share_group(cluster, group)?;
    match GroupView::of(cluster, group) {
        Ok(view) if view.members.is_empty() => Ok(()),
        Ok(_) => Err(refused(cluster, group, "a revert", NON_EMPTY_GROUP)),
        Err(error) if error.reason == Reason::UnknownGroup => Ok(()),
        Err(error) => Err(error),
    }
}

impl Positions {
    pub(super) fn find(
        reads: &mut Reads<'_>,
        groups: &BTreeSet<&String>,
        intermediate: &[String],
        time_ms: i64,
    ) -> Outcome<Positions> {
        let mut positions = Positions::default();
        let mut all = Vec::new();
        for &group in groups {
            let cluster = &mut *reads.cluster;
            let cut = past::resolve_cut(cluster, &At::Time(time_ms))?;
            let offsets = Offsets {
                group,
                time_ms,
                then: past::committed(cluster, &cut, group)?,
                now: cluster.committed(group)?,
            };
            let places = offsets.then.keys().chain(offsets.now.keys());
            let names = BTreeSet::from_iter(places.map(|(topic, _)| topic));
            if names.is_empty() {
                return Err(past::nothing(group, &cut));
            }
            for name in names {
                let Some(topic) = Topic::read(reads.cluster, name)? else {
                    reads.cluster.log_notice(&format!(
                        "\"{group}\" is not moved in \"{name}\", which has been deleted"
                    ));
                    continue;
                };
                let is_intermediate =
                    intermediate.contains(name) || is_of(name, group, "-repartition");
                positions.add(reads, &offsets, &topic, is_intermediate)?;
            }
            all.push(offsets);
        }
        positions.add_unread(reads, &all, intermediate)?;
        match intermediate
            .iter()
            .find(|it| !positions.is_intermediate(it))
        {
            Some(topic) => Err(Error::invalid_input(format!(
                "none of the groups reads \"{topic}\""
            ))),
            None => Ok(positions),
        }
    }

    /// Adds the intermediate topics in which no group has committed an offset, as when the
    /// application failed at the first record. The name alone is not enough to append to such a
    /// topic, because the topics of the application `app-v2` are also named like those of `app`.
    fn add_unread(
        &mut self,
        reads: &mut Reads<'_>,
        all: &[Offsets<'_>],
        intermediate: &[String],
    ) -> Outcome {
        for found in reads.cluster.metadata(None, false)?.topics {
            let name = name_of(&found);
            let is_named = intermediate.iter().any(|it| it == name);
            let fits = |group| is_of(name, group, "-repartition") || is_named && all.len() == 1;
            let readers = all.iter().filter(|it| fits(it.group));
            let reader = readers.max_by_key(|it| it.group.len());
            let Some(offsets) = reader.filter(|_| !self.reads(name)) else {
                continue;
            };
            let Some(topic) = Topic::read(reads.cluster, name)? else {
                continue;
            };
            if is_named {
                self.add(reads, offsets, &topic, true)?;
            } else if !topic.logs.iter().all(Range::is_empty) {
                reads.cluster.log_notice(&format!(
                    "warning: \"{name}\" is left out, because \"{}\" has no offsets in it. If it \
                     belongs to this application, name it with --intermediate",
                    offsets.group
                ));
            }
        }
        Ok(())
    }

    fn add(
        &mut self,
        reads: &mut Reads<'_>,
        offsets: &Offsets<'_>,
        topic: &Topic<'_>,
        is_intermediate: bool,
    ) -> Outcome {
        let mut moves = offsets.moves_in(reads, topic, is_intermediate)?;
        if is_intermediate {
            if !self.intermediate.insert(topic.name.to_owned()) {
                let what = format!("two groups read the intermediate topic \"{}\"", topic.name);
                return Err(
                    Error::invalid_input(what).why("each would get the records of the other again")
                );
            }
            let ends = reads.settled_state(topic.name)?.cut.offsets().0;
            let pending = Pending::find(reads, topic, &moves, offsets.time_ms)?;
            for (partition, it) in &mut moves {
                it.to = ends[*partition as usize];
                it.repeated = Some(0);
            }
            if let Some(pending) = pending {
                pending.each(reads.cluster.another(), |record| {
                    let it = moves.get_mut(&record.partition);
                    it.into_iter()
                        .for_each(|it| *it.repeated.get_or_insert(0) += 1);
                    Ok(())
                })?;
                self.pending.push(pending);
            }
        }
        let placed = |(partition, it)| ((topic.name.to_owned(), partition), it);
        let of_group = self.groups.entry(offsets.group.to_owned()).or_default();
        of_group.extend(moves.into_iter().map(placed));
        Ok(())
    }

    /// Whether the topic is an input or an intermediate topic of one of the groups.
    pub(super) fn reads(&self, topic: &str) -> bool {
        let mut places = self.groups.values().flat_map(BTreeMap::keys);
        places.any(|(name, _)| name == topic)
    }

    fn is_intermediate(&self, topic: &str) -> bool {
        self.intermediate.contains(topic)
    }

    pub(super) fn pending(&self) -> &[Pending] {
        &self.pending
    }

    /// Adds the offsets to the producer's transaction.
    pub(super) fn commit(&self, producer: &mut Producer) -> Outcome {
        for (group, moves) in &self.groups {
            let offset =
                |(at, it): (&PartitionKey, &Move)| (at.clone(), (it.to, it.metadata.clone()));
            producer.send_offsets_to_transaction(group, &moves.iter().map(offset).collect())?;
        }
        // A coordinator accepts these offsets even if the group has got members. A member that
        // joins from now on waits for the end of the transaction.
        let mut groups = self.groups.keys();
        groups.try_for_each(|group| require_empty(&mut producer.cluster, group))
    }
}

impl<'a> Topic<'a> {
    /// Returns `None` if the topic does not exist.
    fn read(cluster: &mut Cluster, name: &'a str) -> Outcome<Option<Topic<'a>>> {
        let found = cluster
            .metadata(Some(&[name.to_owned()]), false)?
            .topics
            .pop();
        let Some(found) = found.filter(|it| it.error_code != UNKNOWN_TOPIC) else {
            return Ok(None);
        };
        if found.error_code == TOPIC_AUTHORIZATION_FAILED {
            let doing = format!("reading the offsets of \"{name}\"");
            return Err(Error::broker(&doing, found.error_code, None));
        }
        let leaders = cluster.leaders(&[name.to_owned()].into())?;
        let indexes = 0..found.partitions.len() as i32;
        let places = BTreeSet::from_iter(indexes.map(|index| (name.to_owned(), index)));
        let starts = cluster.list_offsets_at(&leaders, &places, EARLIEST)?;
        let ends = cluster.list_offsets_at(&leaders, &places, LATEST)?;
        let log = |at: &PartitionKey| Some(*starts.get(at)?..*ends.get(at)?);
        let logs: Option<Vec<_>> = places.iter().map(log).collect();
        let logs = logs.filter(|logs| !logs.is_empty()).ok_or_else(|| {
            let what = format!("the offsets of \"{name}\" cannot be read");
            Error::new(Reason::StateUnavailable, ErrorKind::Unavailable, what)
        })?;
        let id = TopicId(found.topic_id);
        Ok(Some(Topic { name, id, logs }))
    }

    fn existed_at(&self, time_ms: i64) -> bool {
        self.id.created_ms().is_none_or(|ms| ms <= time_ms)
    }
}

impl Offsets<'_> {
    /// Returns the moves to the group's earlier positions in a topic, by partition.
    fn moves_in(
        &self,
        reads: &mut Reads<'_>,
        topic: &Topic<'_>,
        is_intermediate: bool,
    ) -> Outcome<BTreeMap<i32, Move>> {
        let mut moves = BTreeMap::new();
        let mut ends_then = None;
        for (partition, log) in (0..).zip(&topic.logs) {
            let at = (topic.name.to_owned(), partition);
            let from = self.now.get(&at).copied();
            let (to, metadata) = match self.then.get(&at) {
                Some(value) if value.is_of(topic.id) => (value.offset.0, value.metadata.clone()),
                Some(_) => return Err(self.lost(&at, "the topic has been created again since")),
                // An application reads its own records from the beginning.
                None if is_intermediate || !topic.existed_at(self.time_ms) => (0, String::new()),
                None if from.is_none() => continue,
                None => {
                    if ends_then.is_none() {
                        ends_then = Some(reads.exactly_at(topic.name, self.time_ms)?.offsets().0);
                    }
                    let end = ends_then.iter().flatten().nth(partition as usize);
                    if end.is_some_and(|end| *end > 0) {
                        return Err(self.lost(&at, "the group had committed no offset there"));
                    }
                    (0, String::new())
                }
            };
            if !(log.start..=log.end).contains(&to) {
                let Range { start, end } = log;
                let why = format!("the position was {to}, and the log now has {start} to {end}");
                return Err(self.lost(&at, &why));
            }
            let it = Move {
                from,
                to,
                metadata,
                repeated: None,
            };
            moves.insert(partition, it);
        }
        self.require_uncompacted(reads, topic.name, &moves)?;
        Ok(moves)
    }

    /// Fails if compaction may have removed records that the group has to read again.
    fn require_uncompacted(
        &self,
        reads: &mut Reads<'_>,
        topic: &str,
        moves: &BTreeMap<i32, Move>,
    ) -> Outcome {
        // A view does not change, and has no cuts of its own.
        if topic.contains('@') {
            return Ok(());
        }
        let now = ResolvedCut::at(reads.brokers, topic, &At::Latest)?;
        let cut_positions = now.positions(reads.brokers, &now.offsets().0)?;
        for (partition, cut_position) in (0..).zip(cut_positions) {
            let end = cut_position.bounds.compacted_to;
            if let Some(Move { to, .. }) = moves.get(&partition).filter(|it| it.to < end) {
                let why = format!("the position was {to}, and compaction has reached offset {end}");
                return Err(self.lost(&(topic.to_owned(), partition), &why));
            }
        }
        Ok(())
    }

    fn lost(&self, (topic, partition): &PartitionKey, why: &str) -> Error {
        let group = self.group;
        let time = time_text(self.time_ms);
        let what =
            format!("\"{group}\" cannot go back to {time} in \"{topic}\" partition {partition}");
        Error::new(Reason::PositionLost, ErrorKind::NotFound, what).why(why)
    }
}

impl Pending {
    /// Returns `None` if the topic is newer than the time.
    fn find(
        reads: &mut Reads<'_>,
        topic: &Topic<'_>,
        moves: &BTreeMap<i32, Move>,
        time_ms: i64,
    ) -> Outcome<Option<Pending>> {
        if !topic.existed_at(time_ms) {
            return Ok(None);
        }
        let cut = reads.exactly_at(topic.name, time_ms)?;
        let unread = |(it, end): (&Move, i64)| it.to..end.max(it.to);
        Ok(Some(Pending {
            offsets: moves.values().zip(cut.offsets().0).map(unread).collect(),
            then: cut.state(reads.brokers, b"")?,
        }))
    }

    pub(super) fn topic(&self) -> &str {
        &self.then.cut.topic
    }

    /// Appends the records again, with their partitions and timestamps.
    pub(super) fn repeat(&self, writer: &mut Writer<'_>) -> Outcome {
        self.each(writer.producer.cluster.another(), |record| {
            writer.add(record)
        })?;
        writer.flush()
    }

    fn each(&self, cluster: Cluster, mut take: impl FnMut(Record) -> Outcome) -> Outcome {
        let reading = ReaderOptions {
            read_committed: true,
            has_end: true,
            endless: false,
            lost: None,
        };
        let mut reader = Reader::new(cluster, reading);
        let spans = self.offsets.iter().map(|offsets| Span {
            next_offset: offsets.start,
            stop_offset: offsets.end,
        });
        reader.assign_topic(self.topic(), spans)?;
        while !reader.reached_end() {
            for record in reader.poll()? {
                // The application writes the records of a later commit again.
                if !self
                    .then
                    .undecided(record.partition)
                    .contains(record.offset)
                {
                    take(record)?;
                }
            }
        }
        Ok(())
    }
}
