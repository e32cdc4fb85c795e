//! As-of reads: the state of a topic at a cut, read from an archive. This module finds the cut and
//! checks that it is exact. The state is then rebuilt by the same code that brokers use, over
//! objects instead of segments.
//!
//! Invariants:
//! - A cut is read from the first backup that covers it, using the log start offsets of the cut's
//!   own time. Records that retention had removed by then are not part of the state, even if the
//!   archive still has them.
//! - A state is either exact or refused. Only [`Archived::cut`] proceeds despite flaws, and it
//!   reports them.

mod backups;
mod cache;
mod cut;
mod log;
mod preload;
mod reading;
mod served;
mod times;
mod window;

use std::sync::Arc;

use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_protocol::types::TopicId;
use ottla_state::query::Basis;
use ottla_state::topic::{ResolvedCut, Window};
use ottla_state::{At, StateError};

use crate::catalog::{Catalog, Pruned};
use crate::format::{Manifest, Topic};
use crate::names::holders;
use cache::ObjectCache;
use cut::CutFinder;
pub use reading::ArchiveReader;
pub use served::ServedArchive;

/// A progress callback that receives the offset reached. Returning false cancels the work.
type Watch<'a> = &'a dyn Fn(i64) -> bool;

/// A view of an archive up to the backup that was the newest when it was opened.
pub struct Archived {
    cache: Arc<ObjectCache>,
    topics: Vec<Topic>,
    pruned: Pruned,
}

/// The cut of a topic (an end offset for each partition) at a given time, whether or not the
/// archive has all records below it.
#[derive(Clone, Debug)]
pub struct TopicCut {
    /// The topic as recorded by the first backup that covers the time. The cut lies within that
    /// backup's objects.
    pub topic: Topic,
    pub bases: Vec<Basis>,
    /// The time of the cut. With transactions written by Apache Kafka, it may be earlier than the
    /// requested time.
    pub time_ms: i64,
    pub by_timestamps: bool,
    pub may_have_expired: bool,
    /// The partitions whose state at that time may be incomplete, each with the reason.
    pub flaws: Vec<(i32, String)>,
}

/// The objects of a partition that an earlier backup has checked.
pub(crate) struct Checked {
    pub(crate) below: i64,
    /// The highest cut that a compaction of these objects may have. They are checked again if the
    /// log has reached records below it that the backup's state does not include.
    pub(crate) cut: i64,
}

impl Archived {
    pub fn open(catalog: Catalog) -> Outcome<Archived> {
        Archived::on(Arc::new(ObjectCache::new(catalog, cache::CACHE_BYTES)))
    }

    /// Opens the archive as it will be once `manifest` is published.
    pub(crate) fn with_backup(catalog: Catalog, manifest: &Manifest) -> Archived {
        Archived {
            cache: Arc::new(ObjectCache::new(catalog, cache::CACHE_BYTES / 8)),
            topics: manifest.topics.clone(),
            pruned: Pruned::default(),
        }
    }

    /// Returns why a restore would refuse the time of the topic's backup because of compaction.
    /// Lost objects do not count, because a later time would lack them too.
    pub(crate) fn refusal(
        &self,
        topic: &Topic,
        checked: &[Checked],
    ) -> Result<Option<String>, StateError> {
        let mut finder = CutFinder::new(self, topic, &|_| true);
        finder.checked = checked;
        let flaws = finder.by_time(topic.until_ms)?.flaws;
        let flaw = flaws.into_iter().find(|flaw| flaw.is_compacted);
        Ok(flaw.map(|flaw| format!("in partition {}, {}", flaw.partition, flaw.why)))
    }

    fn on(cache: Arc<ObjectCache>) -> Outcome<Archived> {
        let mut topics = cache.catalog.newest()?.topics;
        topics.sort_by_key(|topic| topic.since_ms);
        let pruned = cache.catalog.pruned()?;
        Ok(Archived {
            cache,
            topics,
            pruned,
        })
    }

    /// Returns the last topic of that name that had been created by `time_ms`.
    pub fn topic_at(&self, name: &str, time_ms: i64) -> Option<&Topic> {
        let mut all = self.topics.iter();
        all.rfind(|topic| topic.name == name && topic.created_ms() <= time_ms)
    }

    pub(crate) fn is_last_of_its_name(&self, topic: &Topic) -> bool {
        let mut all = self.topics.iter();
        !all.any(|other| other.name == topic.name && other.until_ms > topic.until_ms)
    }

    /// Resolves a cut. `latest` means the topic's last backup, and an age is measured on this
    /// machine's clock. Queries about the result must be sent to [`Archived::brokers`].
    pub fn resolve_cut(&self, name: &str, at: &At) -> Result<ResolvedCut, StateError> {
        let topic = self.named(name, at)?.ok_or_else(|| self.no_topic(name))?;
        let cut = CutFinder::new(self, topic, &|_| true).exact(at)?;
        Ok(ResolvedCut::archived(reading::layout(topic), cut))
    }

    /// Returns the earliest and the latest point (cut) at which the archive can rebuild the topic's
    /// state with no records missing. If several topics had this name, it uses the last one.
    pub fn window(&self, name: &str) -> Result<Window, StateError> {
        let topic = self
            .named(name, &At::Latest)?
            .ok_or_else(|| self.no_topic(name))?;
        let finder = CutFinder::new(self, topic, &|_| true);
        finder
            .window()?
            .ok_or_else(|| finder.refuse("every backup of the topic is missing records".to_owned()))
    }

    /// Finds the cut at `time_ms`, even if the archive lacks some of its records. Fails only if the
    /// time is pruned or outside the topic's lifetime in the archive.
    pub fn cut(&self, topic_id: TopicId, time_ms: i64) -> Result<TopicCut, StateError> {
        let topic = self.topics.iter().find(|topic| topic.id == topic_id);
        let topic = topic.ok_or_else(|| self.no_topic(&topic_id.0.to_string()))?;
        let finder = CutFinder::new(self, topic, &|_| true);
        finder.check_time(time_ms)?;
        let found = finder.by_time(time_ms)?;
        Ok(TopicCut {
            topic: found.topic,
            bases: found.cut.bases,
            time_ms: found.cut.time_ms.unwrap_or(time_ms),
            by_timestamps: found.cut.by_timestamps,
            may_have_expired: found.cut.may_have_expired,
            flaws: found
                .flaws
                .into_iter()
                .map(|flaw| (flaw.partition, flaw.why))
                .collect(),
        })
    }

    pub fn is_of_cluster(&self, cluster_id: Option<&str>) -> bool {
        self.cache.catalog.is_of_cluster(cluster_id)
    }

    pub fn brokers(&self) -> ArchiveReader<'_> {
        ArchiveReader::new(&self.cache)
    }

    /// Returns the topic that had this name at the cut. For a time before all topics of that name,
    /// returns the first of them, which then provides the reason for the refusal.
    fn named(&self, name: &str, at: &At) -> Result<Option<&Topic>, StateError> {
        let namesakes = || self.topics.iter().filter(|topic| topic.name == name);
        let time_ms = time_of(at).unwrap_or(i64::MAX);
        let mut then = holders(&self.cache.catalog, namesakes(), time_ms).map_err(failed)?;
        Ok(then.pop().or_else(|| namesakes().next()))
    }

    fn no_topic(&self, name: &str) -> StateError {
        let what = format!("{} has no topic \"{name}\"", self.cache.catalog.url());
        failed(Error::new(
            Reason::UnknownArchivedTopic,
            ErrorKind::NotFound,
            what,
        ))
    }
}

fn time_of(at: &At) -> Option<i64> {
    match at {
        At::Time(time_ms) => Some(*time_ms),
        At::Age(age_ms) => Some(ottla_platform::wall_ms().saturating_sub(*age_ms)),
        At::Latest | At::Offsets(_) => None,
    }
}

fn failed(error: Error) -> StateError {
    StateError::Client(Box::new(error))
}
