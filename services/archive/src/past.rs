//! The states of topics as an archive has them. Here a cut is found and judged; its state is then
//! rebuilt by the code that brokers use, over objects instead of segments.
//!
//! Invariants:
//! - A cut is read from the first backup that reaches it, with the log starts of its own time: what
//!   retention had removed by then is in no state, though the archive still has it.
//! - A state is exact or refused. Only [`Archived::cut`] goes on despite flaws, and names them.

mod backups;
mod cut;
mod log;
mod reading;
mod served;
mod shelf;
mod times;
mod window;

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_protocol::types::TopicId;
use ottla_state::query::Basis;
use ottla_state::topic::{ResolvedCut, Window};
use ottla_state::{At, StateError};

use crate::catalog::{Catalog, Pruned};
use crate::format::Topic;
use cut::Cutter;
pub use reading::Reading;
pub use served::Served;
use shelf::Shelf;

/// Hears which offset the work has reached; false ends it.
type Watch<'a> = &'a dyn Fn(i64) -> bool;

/// An archive up to the backup that was its newest when it was opened.
pub struct Archived {
    shelf: Arc<Shelf>,
    topics: Vec<Topic>,
    pruned: Pruned,
}

/// A topic at a time, whether or not the archive has all of it.
#[derive(Clone, Debug)]
pub struct TopicCut {
    /// As the first backup that reaches the time has it. The cut lies in its objects.
    pub topic: Topic,
    pub bases: Vec<Basis>,
    /// Among Apache Kafka's transactions it may be earlier than the time that was asked for.
    pub time_ms: i64,
    pub by_timestamps: bool,
    pub may_have_expired: bool,
    /// Partitions, and why they may not have their state of that time.
    pub flaws: Vec<(i32, String)>,
}

impl Archived {
    pub fn open(catalog: Catalog) -> Outcome<Archived> {
        Archived::on(Arc::new(Shelf::new(catalog)))
    }

    fn on(shelf: Arc<Shelf>) -> Outcome<Archived> {
        let mut topics = shelf.catalog.newest()?.topics;
        topics.sort_by_key(|topic| topic.since_ms);
        let pruned = shelf.catalog.pruned()?;
        Ok(Archived {
            shelf,
            topics,
            pruned,
        })
    }

    /// The last of that name that was created by then.
    pub fn topic_at(&self, name: &str, time_ms: i64) -> Option<&Topic> {
        let mut all = self.topics.iter();
        all.rfind(|topic| topic.name == name && created_ms(topic) <= time_ms)
    }

    /// `latest` is the topic's last backup, and an age is by this machine's clock. Its questions go
    /// to [`Archived::brokers`].
    pub fn moment(&self, name: &str, at: &At) -> Result<ResolvedCut, StateError> {
        let topic = self.named(name, at).ok_or_else(|| self.no_topic(name))?;
        let cut = Cutter::new(self, topic, &|_| true).exact(at)?;
        Ok(ResolvedCut::archived(reading::layout(topic), cut))
    }

    /// The oldest and the newest exact cut of the last topic of that name.
    pub fn window(&self, name: &str) -> Result<Window, StateError> {
        let topic = self
            .named(name, &At::Latest)
            .ok_or_else(|| self.no_topic(name))?;
        let cutter = Cutter::new(self, topic, &|_| true);
        cutter
            .window()?
            .ok_or_else(|| cutter.refuse("every backup lacks records".to_owned()))
    }

    /// Refused only for a time that is pruned, or outside the topic's life in the archive.
    pub fn cut(&self, topic_id: TopicId, time_ms: i64) -> Result<TopicCut, StateError> {
        let topic = self.topics.iter().find(|topic| topic.id == topic_id);
        let topic = topic.ok_or_else(|| self.no_topic(&topic_id.0.to_string()))?;
        let cutter = Cutter::new(self, topic, &|_| true);
        cutter.check_time(time_ms)?;
        let found = cutter.by_time(time_ms)?;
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

    pub fn cluster_id(&self) -> &str {
        self.shelf.catalog.cluster_id()
    }

    pub fn brokers(&self) -> Reading<'_> {
        Reading::new(&self.shelf)
    }

    /// For a time before all topics of that name, the first of them says why it is refused.
    fn named(&self, name: &str, at: &At) -> Option<&Topic> {
        let then = self.topic_at(name, time_of(at).unwrap_or(i64::MAX));
        then.or_else(|| self.topics.iter().find(|topic| topic.name == name))
    }

    fn no_topic(&self, name: &str) -> StateError {
        let what = format!("{} has no topic \"{name}\"", self.shelf.catalog.url());
        failed(Error::new(
            Reason::UnknownArchivedTopic,
            ErrorKind::NotFound,
            what,
        ))
    }
}

fn created_ms(topic: &Topic) -> i64 {
    // The controller's clock may have been ahead of that of the backup.
    topic.id.created_ms().unwrap_or(0).min(topic.since_ms)
}

fn time_of(at: &At) -> Option<i64> {
    match at {
        At::Time(time_ms) => Some(*time_ms),
        At::Age(age_ms) => {
            let now = SystemTime::now()
                .duration_since(UNIX_EPOCH)
                .unwrap_or_default();
            Some((now.as_millis() as i64).saturating_sub(*age_ms))
        }
        At::Latest | At::Offsets(_) => None,
    }
}

fn failed(fault: Error) -> StateError {
    StateError::Client(Box::new(fault))
}
