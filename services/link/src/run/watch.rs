//! Watches the source's topics after their promotion, until the link is deleted. One broker does
//! this for the cluster.
//!
//! A record that arrives there is in no copy, so health fails. A marker only hinders a return, so
//! the status names it. A source that does not answer is not reported, because it may have been
//! shut down. Consumers of fenced topics go on at the source until their address changes, so the
//! positions that they commit there are still copied.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ottla_client::cluster::Cluster;
use ottla_client::cluster::offsets::{At, EARLIEST, Found, LATEST};
use ottla_client::error::{Outcome, Reason};
use ottla_client::group::offsets::OffsetKind;
use ottla_platform::{elapsed, now, wall_ms};
use ottla_protocol::link::RETURNED;
use ottla_protocol::types::BrokerId;
use ottla_service::{Context, Failure, FailureKind, Job, JobHandle, Next, pick_owner};

use super::Run;
use crate::admin::stored;
use crate::definition::{Link, State};
use crate::layout::Layout;
use crate::moved::Promoted;

/// The interval during the first hour after a promotion, and the one afterwards.
const EARLY_INTERVAL: Duration = Duration::from_millis(500);
const LATE_INTERVAL: Duration = Duration::from_secs(10);
const EARLY_MS: i64 = 3_600_000;
/// For this long, a position that this broker has never seen counts as newly committed.
const FIRST_SIGHT_MS: i64 = 60_000;

struct Watch {
    run: Arc<Run>,
    source: Option<Cluster>,
    here: Option<Cluster>,
    /// For each partition, the offset below which the source has gained only markers.
    cleared: BTreeMap<At, i64>,
    /// The positions at the source, by group, when they were last copied.
    positions: BTreeMap<String, BTreeMap<At, i64>>,
    /// The partitions with later records, and the range of their offsets.
    late: BTreeMap<At, (i64, i64)>,
    /// The topics in which later markers have used up offsets.
    marked: BTreeSet<String>,
}

pub(super) fn start(run: &Arc<Run>) -> JobHandle {
    let watch = Watch {
        run: Arc::clone(run),
        source: None,
        here: None,
        cleared: BTreeMap::new(),
        positions: BTreeMap::new(),
        late: BTreeMap::new(),
        marked: BTreeSet::new(),
    };
    let reporter = run.reporter("watching the source after the promotion", &run.name);
    super::start_alone("link-watch", reporter, watch)
}

impl Job for Watch {
    fn step(&mut self, context: &Context) -> Result<Next, Failure> {
        let run = Arc::clone(&self.run);
        let is_owner = pick_owner([], &run.node.live_brokers()) == Some(BrokerId(run.node.id()));
        let link = run.stored().filter(|_| is_owner);
        let topics = link
            .as_ref()
            .map(|it| watched(&run, it))
            .unwrap_or_default();
        self.late
            .retain(|at, _| topics.contains_key(&at.0) || !run.node.has_topic(&at.0));
        let (Some(link), Some(newest_ms)) = (link, topics.values().map(|it| it.at_ms).max()) else {
            (self.source, self.here) = (None, None);
            run.late_writes.lock().clear();
            context.reporter.clear();
            return Ok(Next::Idle(EARLY_INTERVAL * if is_owner { 1 } else { 4 }));
        };
        let began = now();
        let interval = match self.look(&link, &topics) {
            Ok(()) if wall_ms() - newest_ms < EARLY_MS => EARLY_INTERVAL,
            Ok(()) => LATE_INTERVAL,
            Err(error) => {
                let cause = error.summary();
                tracing::debug!(link = link.name, cause, "could not watch a link's source");
                LATE_INTERVAL
            }
        };
        let sentences = self.late.iter().map(|((topic, partition), (from, end))| {
            format!(
                "{topic}-{partition} has records at the source that were not copied before the \
                 promotion: offsets {from} to {}",
                end - 1
            )
        });
        let marked = self.marked.iter().filter(|it| topics.contains_key(*it));
        let markers = marked.map(|topic| {
            format!(
                "a transactional producer has added markers to topic \"{topic}\" at the source \
                 since the promotion; no record is missing, but if this cluster uses those \
                 offsets, a return needs the topic deleted at the source"
            )
        });
        *run.late_writes.lock() = sentences.chain(markers).collect();
        match self.late.is_empty() {
            true => Ok(Next::Succeeded(interval.max(elapsed(began) * 2))),
            false => Err(written(&link, self.late.keys())),
        }
    }

    fn retry_delay_max(&self) -> Duration {
        Duration::from_secs(2)
    }
}

/// Returns the topics that are writable here since their promotion.
fn watched(run: &Run, link: &Link) -> BTreeMap<String, Promoted> {
    let read_only = [link.name.clone(), format!("{}{RETURNED}", link.name)];
    let read_only = read_only.iter().flat_map(|it| run.node.copies(it));
    let read_only = BTreeSet::from_iter(read_only.map(|it| it.name));
    let topics = link.promoted.keys().filter(|it| !read_only.contains(*it));
    let all = topics.filter_map(|topic| Some((topic.clone(), Promoted::of(link, topic)?)));
    all.collect()
}

fn written<'a>(link: &Link, partitions: impl Iterator<Item = &'a At>) -> Failure {
    let name = &link.name;
    let topics = BTreeSet::from_iter(partitions.map(|at| at.0.as_str()));
    let has_appended = |topic: &&str| Promoted::of(link, topic).is_some_and(|it| it.has_appended);
    let hint = match topics.iter().any(has_appended) {
        true => format!(
            "an unfinished return may have appended them; `ottla link return {name}` tells whether \
             the source has others"
        ),
        false => format!(
            "`ottla link status {name}` has their offsets; move their producer and send them \
             again; then delete the link, or to keep the way back, delete these topics at the \
             source"
        ),
    };
    let topics = Vec::from_iter(topics).join(", ");
    Failure {
        kind: FailureKind::Permanent,
        id: Reason::SourceWritten.id(),
        cause: format!("the source has records that were not copied, in: {topics:.300}"),
        hint: Some(hint),
    }
}

impl Watch {
    fn look(&mut self, link: &Link, topics: &BTreeMap<String, Promoted>) -> Outcome {
        let (mut source, layout) = self.run.source_metadata(link, self.source.take())?;
        if layout.wrong_cluster(link).is_some() {
            return Ok(());
        }
        self.find_records(link, topics, &mut source, &layout)?;
        let mut fenced = topics.clone();
        fenced.retain(|topic, _| link.fences.contains_key(topic));
        if !fenced.is_empty() {
            let mut here = self
                .here
                .take()
                .map_or_else(|| self.run.node.connect(), Ok)?;
            self.follow_groups(&fenced, &mut source, &mut here)?;
            self.here = Some(here);
        }
        self.source = Some(source);
        Ok(())
    }

    fn find_records(
        &mut self,
        link: &Link,
        topics: &BTreeMap<String, Promoted>,
        source: &mut Cluster,
        layout: &Layout,
    ) -> Outcome {
        let copied_to = |(name, partition): &At| match topics.get(name) {
            Some(it) if it.source_id == layout.topics[name].id.to_string() => it.end(*partition),
            Some(_) => Some(0),
            None if link.promoted.contains_key(name) => None,
            // A producer may have created a topic that the link would have copied.
            None if link.state == State::Promoted && link.matches(name) => {
                (!self.run.node.has_topic(name)).then_some(0)
            }
            None => None,
        };
        let mut leaders = layout.leaders();
        leaders.retain(|at, leader| *leader >= 0 && copied_to(at).is_some());
        let ends = source.list_offsets_at(&leaders, &leaders.keys().cloned().collect(), LATEST)?;
        // A topic may have been deleted at the source, and created again.
        self.cleared.retain(|at, cleared| {
            layout.topics.contains_key(&at.0) && ends.get(at).is_none_or(|end| end >= cleared)
        });
        let mut grown = BTreeMap::new();
        for (at, end) in &ends {
            let from = copied_to(at)
                .max(self.cleared.get(at).copied())
                .unwrap_or(0);
            match *end > from {
                true => grown.insert(at.clone(), from),
                false => self.late.remove(at).map(|it| it.0),
            };
        }
        // After a failback, the source's topic is a copy of the one here.
        let names = Vec::from_iter(BTreeSet::from_iter(grown.keys().map(|at| at.0.clone())));
        let copies = stored::marks(source, &names)?;
        grown.retain(|at, _| !copies.contains_key(&at.0));
        self.late
            .retain(|at, _| layout.topics.contains_key(&at.0) && !copies.contains_key(&at.0));
        self.cleared.retain(|at, _| !copies.contains_key(&at.0));
        let starts =
            source.list_offsets_at(&leaders, &grown.keys().cloned().collect(), EARLIEST)?;
        let found = source.first_records(&leaders, &grown)?;
        for (at, from) in grown {
            match found.get(&at) {
                Some(Found::NoneBefore(next)) => drop(self.cleared.insert(at, *next)),
                None if starts.get(&at) <= Some(&from) => {}
                // If retention has removed the offsets, they may have been records.
                Some(Found::At(_)) | None => drop(self.late.insert(at.clone(), (from, ends[&at]))),
            }
        }
        let has_markers = |(at, cleared): &(&At, &i64)| {
            // An unfinished return writes markers itself.
            topics.get(&at.0).is_some_and(|it| !it.has_appended) && copied_to(at) < Some(**cleared)
        };
        let marked = self.cleared.iter().filter(has_markers);
        self.marked = marked.map(|(at, _)| at.0.clone()).collect();
        Ok(())
    }

    /// Moves a group forward when its position at the source changes. A position that has not
    /// changed is not copied again, because an operator may have moved the group back here.
    fn follow_groups(
        &mut self,
        topics: &BTreeMap<String, Promoted>,
        source: &mut Cluster,
        here: &mut Cluster,
    ) -> Outcome {
        let listed = source.list_groups(&[], &[])?;
        self.positions
            .retain(|group, _| listed.iter().any(|it| it.group == *group));
        for one in listed {
            let group = &one.group;
            let kind = OffsetKind::of_type(one.kind.as_deref());
            let mut theirs = match kind.read_with_metadata(source, group) {
                Err(error) if !error.is_retriable() => continue,
                theirs => theirs?,
            };
            theirs.retain(|at, (offset, _)| {
                let end = topics.get(&at.0).and_then(|it| it.end(at.1));
                end.map(|end| *offset = end.min(*offset)).is_some()
            });
            let seen = theirs.iter().map(|(at, it)| (at.clone(), it.0)).collect();
            let copied = self.run.copied_positions.lock().get(group).cloned();
            let before = self.positions.get(group);
            let last_of = |at: &At| {
                before
                    .iter()
                    .copied()
                    .chain(&copied)
                    .find_map(|it| it.get(at))
            };
            theirs.retain(|at, (offset, _)| match last_of(at) {
                Some(before) => before != offset,
                None => before.is_some() || wall_ms() - topics[&at.0].at_ms < FIRST_SIGHT_MS,
            });
            if !theirs.is_empty() {
                let ours = kind.read(here, group)?;
                theirs.retain(|at, (offset, _)| ours.get(at) < Some(offset));
            }
            if !theirs.is_empty() {
                // The coordinator refuses this once the group has members here.
                kind.write_with_metadata(here, group, &theirs)?;
            }
            self.positions.insert(group.clone(), seen);
        }
        Ok(())
    }
}
