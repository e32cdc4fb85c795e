//! The topology of a Kafka Streams application and sets of its tasks, as requests, replies and
//! records carry them. A task is one partition number of one subtopology.

use std::collections::{BTreeMap, BTreeSet};

/// Pairs of a key and a value, in the order in which the client sent them.
pub type KeyValues = Vec<(String, String)>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Topology {
    pub epoch: i32,
    pub subtopologies: Vec<Subtopology>,
}

/// A part of a topology that is connected to the other parts only through topics.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subtopology {
    pub id: String,
    pub source_topics: Vec<String>,
    /// Patterns for source topics. A heartbeat that has any is refused, as in Kafka.
    pub source_topic_regex: Vec<String>,
    pub changelog_topics: Vec<InternalTopic>,
    pub repartition_sink_topics: Vec<String>,
    pub repartition_source_topics: Vec<InternalTopic>,
    pub copartition_groups: Vec<CopartitionGroup>,
}

/// A changelog topic or a repartition topic, which the broker creates for the application.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InternalTopic {
    pub name: String,
    /// The partition count, or 0 if the coordinator derives it from the source topics.
    pub partitions: i32,
    /// The replication factor, or 0 for the broker's default.
    pub replication_factor: i16,
    pub configs: KeyValues,
}

/// Topics that need equal partition counts, as indexes into the lists of their subtopology.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CopartitionGroup {
    pub source_topics: Vec<i16>,
    pub source_topic_regex: Vec<i16>,
    pub repartition_source_topics: Vec<i16>,
}

impl Subtopology {
    /// Returns the names of the source topics and repartition topics that the tasks read.
    pub fn inputs(&self) -> impl Iterator<Item = &str> {
        let repartitioned = self.repartition_source_topics.iter();
        let names = self.source_topics.iter();
        let names = names.chain(repartitioned.map(|topic| &topic.name));
        names.map(String::as_str)
    }

    /// Returns the names of the inputs and the changelog topics, which must exist before a task
    /// can run.
    pub fn required_topics(&self) -> impl Iterator<Item = &str> {
        let changelogs = self.changelog_topics.iter();
        self.inputs().chain(changelogs.map(|it| it.name.as_str()))
    }
}

/// A set of tasks. It never has a subtopology without a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TaskSet(BTreeMap<String, BTreeSet<i32>>);

/// A subtopology id and a partition.
pub type Task<'a> = (&'a str, i32);

impl TaskSet {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn contains(&self, (id, partition): Task<'_>) -> bool {
        self.0.get(id).is_some_and(|set| set.contains(&partition))
    }

    pub fn iter(&self) -> impl Iterator<Item = Task<'_>> {
        let each = self.by_subtopology();
        each.flat_map(|(id, set)| set.iter().map(move |partition| (id, *partition)))
    }

    pub fn by_subtopology(&self) -> impl ExactSizeIterator<Item = (&str, &BTreeSet<i32>)> {
        self.0.iter().map(|(id, set)| (id.as_str(), set))
    }

    /// Adds tasks of the subtopology `id`.
    pub fn add(&mut self, id: &str, partitions: impl IntoIterator<Item = i32>) {
        if let Some(set) = self.0.get_mut(id) {
            return set.extend(partitions);
        }
        let set = BTreeSet::from_iter(partitions);
        if !set.is_empty() {
            self.0.insert(id.to_owned(), set);
        }
    }

    pub(crate) fn filter(&self, keeps: impl Fn(Task<'_>) -> bool) -> TaskSet {
        self.iter().filter(|task| keeps(*task)).collect()
    }

    fn is_subset(&self, other: &TaskSet) -> bool {
        let has = |id: &str, set: &BTreeSet<i32>| other.0.get(id).is_some_and(|o| set.is_subset(o));
        self.by_subtopology().all(|(id, set)| has(id, set))
    }
}

impl<'a> Extend<Task<'a>> for TaskSet {
    fn extend<I: IntoIterator<Item = Task<'a>>>(&mut self, tasks: I) {
        for (id, partition) in tasks {
            self.add(id, [partition]);
        }
    }
}

impl<'a> FromIterator<Task<'a>> for TaskSet {
    fn from_iter<I: IntoIterator<Item = Task<'a>>>(tasks: I) -> TaskSet {
        let mut set = TaskSet::default();
        set.extend(tasks);
        set
    }
}

/// The tasks of one member, by role.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tasks {
    /// The tasks that the member processes.
    pub active: TaskSet,
    /// The tasks of which the member keeps a copy of the state.
    pub standby: TaskSet,
    /// The protocol has this role, but neither Kafka 4.4 nor this coordinator assigns it.
    pub warmup: TaskSet,
}

impl Tasks {
    pub fn roles(&self) -> [&TaskSet; 3] {
        [&self.active, &self.standby, &self.warmup]
    }

    pub fn is_empty(&self) -> bool {
        self.roles().into_iter().all(TaskSet::is_empty)
    }

    /// Returns true if `other` has each of these tasks in the same role.
    pub(crate) fn is_subset(&self, other: &Tasks) -> bool {
        let mut pairs = self.roles().into_iter().zip(other.roles());
        pairs.all(|(mine, theirs)| mine.is_subset(theirs))
    }

    /// Returns true if `other` has any of these tasks in the same role.
    pub(crate) fn overlaps(&self, other: &Tasks) -> bool {
        let mut pairs = self.roles().into_iter().zip(other.roles());
        pairs.any(|(mine, theirs)| mine.iter().any(|task| theirs.contains(task)))
    }
}

/// A number for each of some tasks, by subtopology id and partition.
pub type ByTask<T> = BTreeMap<String, BTreeMap<i32, T>>;
