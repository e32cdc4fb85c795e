//! Presents an archive as a cluster with a single broker that leads every partition and responds
//! synchronously.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ottla_protocol::types::{BrokerId, TopicId};
use ottla_state::query::{Answer, PartitionQuery, Reply, Request, Work};
use ottla_state::{Brokers, Refusal, Replicas, StateError, TopicLayout};
use ottla_state_engine::partition::Limits;

use super::cache::ObjectCache;
use super::log::{self, Log};
use crate::format::Topic;

/// The broker id of the archive. No real broker has this id.
const ARCHIVE: BrokerId = BrokerId(i32::MIN);
/// The memory limit for the keys that one scan of a log collects. It equals a broker's default.
const MEMORY_BYTES: usize = 256 << 20;

pub struct ArchiveReader<'a> {
    cache: &'a ObjectCache,
    cluster: Option<&'a mut dyn Brokers>,
    watcher: Box<dyn FnMut(u64, u64) -> bool + 'a>,
    /// The topics that are searched for the markers of transactions that the cut splits.
    pub(super) topics: BTreeMap<TopicId, &'a Topic>,
    /// Set when the search for markers skipped a lost object.
    pub(super) met_damage: bool,
}

pub(super) fn layout(topic: &Topic) -> TopicLayout {
    let replicas = Replicas {
        leader: ARCHIVE,
        all: vec![ARCHIVE],
        in_sync: vec![ARCHIVE],
    };
    TopicLayout {
        name: topic.name.clone(),
        id: topic.id,
        partitions: vec![replicas; topic.partitions.len()],
    }
}

impl<'a> ArchiveReader<'a> {
    pub(super) fn new(cache: &'a ObjectCache) -> ArchiveReader<'a> {
        ArchiveReader {
            cache,
            cluster: None,
            watcher: Box::new(|_, _| true),
            topics: BTreeMap::new(),
            met_damage: false,
        }
    }

    /// See [`Brokers::progress`].
    #[must_use]
    pub fn watched_by(self, watcher: impl FnMut(u64, u64) -> bool + 'a) -> ArchiveReader<'a> {
        ArchiveReader {
            watcher: Box::new(watcher),
            ..self
        }
    }

    /// Forwards everything except queries about this archive's cuts to `cluster`, so that an
    /// archived state can be compared with a live one.
    #[must_use]
    pub fn beside(self, cluster: &'a mut dyn Brokers) -> ArchiveReader<'a> {
        ArchiveReader {
            cluster: Some(cluster),
            ..self
        }
    }

    /// Answers a query. `index` is its index among `count` queries, for progress reports.
    fn answer(
        &mut self,
        query: &PartitionQuery,
        index: u64,
        count: u64,
    ) -> Result<Result<Answer, Refusal>, StateError> {
        let watcher = RefCell::new(&mut self.watcher);
        let watch = |offset| {
            watcher.borrow_mut()(index * 1000 + query.ask.thousandths(offset), count * 1000)
        };
        let random = || u64::from_le_bytes(ottla_platform::random_bytes());
        let limits = Limits {
            memory_bytes: MEMORY_BYTES,
            hash_key: (random(), random()),
        };
        let Some(topic) = self.topics.get(&query.topic_id) else {
            return log::state(self.cache, query, limits, &watch);
        };
        let log = Log::new(self.cache, topic, query.partition, &watch);
        let answer = log.answer(&query.ask, limits);
        self.met_damage |= log.met_damage.get();
        answer
    }
}

impl Brokers for ArchiveReader<'_> {
    fn layout(&mut self, name: Option<&str>) -> Result<Vec<TopicLayout>, StateError> {
        if let Some(cluster) = &mut self.cluster {
            return cluster.layout(name);
        }
        let all = self.topics.values().copied();
        Ok(all
            .filter(|one| name.is_none_or(|name| one.name == name))
            .map(layout)
            .collect())
    }

    fn call(&mut self, broker: BrokerId, request: Request) -> Result<Reply, StateError> {
        match (&mut self.cluster, &request.work) {
            (_, Work::New(all)) if broker == ARCHIVE => {
                let count = all.len() as u64;
                let answers = (0..)
                    .zip(all)
                    .map(|(index, one)| self.answer(one, index, count));
                answers.collect::<Result<_, _>>().map(Reply::Done)
            }
            (Some(cluster), _) => cluster.call(broker, request),
            (None, _) => Err(StateError::NotServed),
        }
    }

    fn may_hide_topics(&self) -> bool {
        self.cluster
            .as_ref()
            .is_some_and(|cluster| cluster.may_hide_topics())
    }

    fn now(&self) -> Instant {
        ottla_platform::now()
    }

    fn pause(&mut self, pause: Duration) {
        ottla_platform::sleep(pause);
    }

    fn progress(&mut self, done: u64, total: u64) -> bool {
        (self.watcher)(done, total)
    }
}
