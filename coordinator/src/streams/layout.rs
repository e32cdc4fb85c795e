//! Applies a topology to the topics that exist: derives the partition counts of the internal topics
//! and the number of tasks of each subtopology, and finds the topics that are missing or have the
//! wrong count.
//!
//! The work is proportional to the size of the topology, whatever its partition counts and cycles.

use std::collections::{BTreeMap, BTreeSet};

use crate::command::{InternalTopic, Refusal, Status, StatusCode, Subtopology, Task, Topology};
use crate::streams::validate::invalid_topology;
use crate::topics::Topics;

/// The maximum number of partitions that a topology's tasks may read. It bounds the number of tasks
/// and with it the work of one assignment.
const INPUT_PARTITIONS_MAX: i64 = 100_000;
/// The number of topics that a status names.
const NAMED_MAX: usize = 3;

type Counts<'a> = BTreeMap<&'a str, i32>;

#[derive(Debug, Default)]
pub(super) struct Layout {
    /// The tasks by subtopology id. It is empty if the partition counts cannot be derived.
    pub(super) parts: BTreeMap<String, Part>,
    /// Why no task can be assigned, if that is so.
    pub(super) problem: Option<Status>,
    /// The internal topics that do not exist, with their partition counts.
    pub(super) missing: Vec<InternalTopic>,
    /// The partition counts of the internal topics.
    pub(super) counts: BTreeMap<String, i32>,
}

/// The tasks of one subtopology.
#[derive(Debug)]
pub(super) struct Part {
    pub(super) tasks: i32,
    pub(super) is_stateful: bool,
    /// The partition counts of the topics that the tasks read.
    pub(super) inputs: BTreeMap<String, i32>,
}

impl Layout {
    /// Fails if the topology cannot run with any topics.
    pub(super) fn of(topology: &Topology, topics: &dyn Topics) -> Result<Layout, Refusal> {
        let parts = &topology.subtopologies;
        let names = parts.iter().flat_map(Subtopology::required_topics);
        let existing = names.filter_map(|name| Some((name, topics.by_name(name)?.partitions)));
        let existing: Counts<'_> = existing.collect();
        let derived = repartition_counts(parts, &existing)?;
        Ok(
            Layout::check(parts, &existing, derived).unwrap_or_else(|problem| Layout {
                problem: Some(problem),
                ..Layout::default()
            }),
        )
    }

    pub(super) fn has_task(&self, (id, partition): Task<'_>) -> bool {
        let part = self.parts.get(id);
        part.is_some_and(|part| (0..part.tasks).contains(&partition))
    }

    fn check<'a>(
        parts: &'a [Subtopology],
        existing: &Counts<'a>,
        mut derived: Counts<'a>,
    ) -> Result<Layout, Status> {
        let sources = parts.iter().flat_map(|part| &part.source_topics);
        let absent = sources.filter(|name| !existing.contains_key(name.as_str()));
        let absent: BTreeSet<&str> = absent.map(String::as_str).collect();
        if !absent.is_empty() {
            let detail = format!("Source topics {} are missing.", some_of(absent));
            let code = StatusCode::MissingSourceTopics;
            return Err(Status { code, detail });
        }
        for part in parts {
            copartition(part, existing, &mut derived)?;
        }
        let mut layout = Layout::default();
        let mut internal: BTreeMap<&str, (&InternalTopic, i32)> = BTreeMap::new();
        for part in parts {
            let count = |name: &str| count_of(name, existing, &derived);
            let inputs = part.inputs().map(|name| (name.to_owned(), count(name)));
            let inputs: BTreeMap<String, i32> = inputs.collect();
            let tasks = inputs.values().copied().max().unwrap_or(0);
            for topic in &part.repartition_source_topics {
                let count = derived.get(topic.name.as_str()).copied().unwrap_or(0);
                internal.insert(&topic.name, (topic, count));
            }
            for topic in &part.changelog_topics {
                internal.insert(&topic.name, (topic, tasks));
            }
            let laid_out = Part {
                tasks,
                is_stateful: !part.changelog_topics.is_empty(),
                inputs,
            };
            layout.parts.insert(part.id.clone(), laid_out);
        }
        let inputs = layout.parts.values().flat_map(|part| part.inputs.values());
        let total: i64 = inputs.map(|count| i64::from(*count)).sum();
        if total > INPUT_PARTITIONS_MAX {
            return Err(wrong_counts(format!(
                "The topology reads {total} partitions, but at most {INPUT_PARTITIONS_MAX} are \
                 allowed"
            )));
        }
        for (name, (topic, partitions)) in internal {
            match existing.get(name) {
                Some(found) if *found != partitions => {
                    return Err(wrong_counts(format!(
                        "Internal topic {name} has {found} partitions, but needs {partitions}"
                    )));
                }
                Some(_) => {}
                None => layout.missing.push(InternalTopic {
                    partitions,
                    ..topic.clone()
                }),
            }
            layout.counts.insert(name.to_owned(), partitions);
        }
        if !layout.missing.is_empty() {
            let names = some_of(layout.missing.iter().map(|topic| topic.name.as_str()));
            layout.problem = Some(Status {
                code: StatusCode::MissingInternalTopics,
                detail: format!("Internal topics are missing: {names}"),
            });
        }
        Ok(layout)
    }
}

fn count_of(name: &str, existing: &Counts<'_>, derived: &Counts<'_>) -> i32 {
    let count = existing.get(name).or_else(|| derived.get(name));
    count.copied().unwrap_or(0)
}

fn wrong_counts(detail: String) -> Status {
    let code = StatusCode::IncorrectlyPartitionedTopics;
    Status { code, detail }
}

/// Lists the first few of `names`.
fn some_of<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    let mut names = names.into_iter();
    let first = Vec::from_iter(names.by_ref().take(NAMED_MAX)).join(", ");
    match names.count() {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}

/// Returns the partition count of each repartition topic: its fixed count, or else the largest
/// count among the inputs of the subtopology that writes it.
///
/// Each subtopology is visited once, as soon as the count of one of its inputs is known. Kafka
/// Streams numbers writers before their readers, so visiting the lowest id first sees all inputs
/// except those that close a cycle.
fn repartition_counts<'a>(
    parts: &'a [Subtopology],
    existing: &Counts<'a>,
) -> Result<Counts<'a>, Refusal> {
    let mut parts: Vec<&Subtopology> = parts.iter().collect();
    parts.sort_by_key(|part| (part.id.len(), &part.id));
    let mut counts = Counts::new();
    let mut readers: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    for (at, part) in parts.iter().enumerate() {
        for topic in &part.repartition_source_topics {
            readers.entry(&topic.name).or_default().push(at);
            if topic.partitions != 0 {
                counts.insert(&topic.name, topic.partitions);
            }
        }
    }
    let fixed = counts.keys().filter_map(|name| readers.get(name)).flatten();
    let mut ready: BTreeSet<usize> = fixed.copied().collect();
    ready.extend((0..parts.len()).filter(|at| !parts[*at].source_topics.is_empty()));
    let mut is_visited = vec![false; parts.len()];
    while let Some(at) = ready.pop_first() {
        is_visited[at] = true;
        let part = parts[at];
        let sources = part.source_topics.iter();
        let sources = sources.filter_map(|name| existing.get(name.as_str()));
        let repartitioned = part.repartition_source_topics.iter();
        let repartitioned = repartitioned.filter_map(|topic| counts.get(topic.name.as_str()));
        // The placeholder for missing source topics lets the rest of the topology be checked.
        let largest = sources.chain(repartitioned).copied().max().unwrap_or(1);
        for sink in &part.repartition_sink_topics {
            if !counts.contains_key(sink.as_str()) {
                counts.insert(sink, largest);
                let waiting = readers.get(sink.as_str()).into_iter().flatten();
                ready.extend(waiting.filter(|at| !is_visited[**at]));
            }
        }
    }
    match readers.keys().find(|name| !counts.contains_key(*name)) {
        None => Ok(counts),
        Some(name) => Err(invalid_topology(format!(
            "The partition count of repartition topic {name} cannot be derived, because no source \
             topic leads to it."
        ))),
    }
}

/// Gives the repartition topics of each copartition group the count of the group's source topics
/// and fixed repartition topics, which must agree. Without those, they get their largest count.
fn copartition<'a>(
    part: &'a Subtopology,
    existing: &Counts<'a>,
    derived: &mut Counts<'a>,
) -> Result<(), Status> {
    fn chosen<'a, T>(list: &'a [T], indexes: &'a [i16]) -> impl Iterator<Item = &'a T> {
        let indexes = indexes.iter();
        indexes.filter_map(move |index| list.get(usize::try_from(*index).ok()?))
    }
    for group in &part.copartition_groups {
        let internal = chosen(
            &part.repartition_source_topics,
            &group.repartition_source_topics,
        );
        let (fixed, flexible): (Vec<_>, Vec<_>) = internal.partition(|it| it.partitions != 0);
        let given = chosen(&part.source_topics, &group.source_topics);
        let given = given.chain(fixed.into_iter().map(|topic| &topic.name));
        let count = |name: &str| count_of(name, existing, derived);
        let mut given = given.map(|name| (name, count(name)));
        let agreed = match given.next() {
            None => flexible.iter().map(|topic| count(&topic.name)).max(),
            Some((first, partitions)) => {
                if let Some((other, differing)) = given.find(|(_, count)| *count != partitions) {
                    return Err(wrong_counts(format!(
                        "Topics {first} and {other} need the same partition count, but have \
                         {partitions} and {differing}"
                    )));
                }
                Some(partitions)
            }
        };
        for topic in flexible {
            derived.insert(&topic.name, agreed.unwrap_or(0));
        }
    }
    Ok(())
}
