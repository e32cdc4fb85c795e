//! Views. A view is the state of a topic at a fixed cut, which any Kafka client can read as a topic
//! with a name such as `orders@20261218T030000Z`. It has the partitions and leaders of its topic.
//!
//! A view is not stored and is not part of the metadata: everything is derived from its name. This
//! module caches recently used view names, so that their ids can be resolved, and is the only place
//! that maps a view to its topic ([`Named`]). Slow operations are handed as [`Work`] to threads
//! that may block (`server/src/tasks/views.rs`).

mod build;
mod page;
mod view;

use ottla_replica::task::Notifier;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use ottla_controller::MetadataImage;
use ottla_controller::image::TopicImage;
use ottla_protocol::types::TopicId;
use ottla_replica::metadata::TopicKey;
use ottla_replica::purgatory::{ConnectionSignal, Waiter};
use ottla_state::topic::State;
use ottla_state::view_name;
use parking_lot::Mutex;

use crate::coordinators::groups::{ResolvedTopic, TopicResolver};
use crate::request::reply::Reply;
pub(crate) use page::Page;
pub use view::{NOT_YET, REFUSED, View};

/// The size of each of the two generations of the name cache. Each holds a few thousand names.
const GENERATION_BYTES: usize = 2 << 20;
const CHECKS_WAITING_MAX: usize = 4096;
const CHECKERS_MAX: usize = 4;
/// The maximum number of view states being built or kept at once. Readers of further views get
/// empty responses until a slot is free.
const STATES_MAX: usize = 32;
/// How long a request waits for a view's cut to be resolved.
const CHECK_WAIT: Duration = Duration::from_secs(3);

/// The topic, or view of a topic, that a client's name or id refers to.
pub struct Named<'a> {
    /// The topic whose partitions, leaders and ACLs apply.
    pub topic: &'a TopicImage,
    pub view: Option<Arc<View>>,
}

impl<'a> Named<'a> {
    pub fn topic(topic: &'a Arc<TopicImage>) -> Named<'a> {
        Named { topic, view: None }
    }

    pub fn name(&self) -> &str {
        self.view.as_ref().map_or(&self.topic.name, |v| &v.name)
    }

    pub fn id(&self) -> TopicId {
        self.view.as_ref().map_or(self.topic.id, |view| view.id)
    }

    fn resolved(self) -> ResolvedTopic<'a> {
        ResolvedTopic {
            id: self.id(),
            name: match self.view {
                Some(view) => view.name.to_string().into(),
                None => (&*self.topic.name).into(),
            },
            topic: self.topic,
        }
    }
}

/// A blocking operation on views, which needs its own thread.
pub enum Work {
    /// Resolves the cuts of views until none is left to check.
    Check(Checker),
    /// Builds a view's state and keeps it while it is being read.
    Keep(StatePermit),
}

#[derive(Default)]
pub struct Views {
    /// Whether the name of a view is an invalid topic name, as it is in Kafka.
    pub is_disabled: bool,
    cache: Mutex<ViewCache>,
    busy: Arc<Mutex<Busy>>,
    /// The work that waits for a thread. Its size is bounded by the counters in `busy`.
    pub pending: Mutex<Vec<Work>>,
    pub notifier: Arc<Notifier>,
}

/// A two-generation LRU cache of views, bounded in bytes.
#[derive(Default)]
struct ViewCache {
    young: BTreeMap<TopicId, Arc<View>>,
    old: BTreeMap<TopicId, Arc<View>>,
    young_bytes: usize,
}

impl ViewCache {
    fn get(&mut self, id: TopicId) -> Option<Arc<View>> {
        let young = self.young.get(&id).cloned();
        young.or_else(|| self.old.remove(&id).map(|view| self.add(view)))
    }

    fn add(&mut self, view: Arc<View>) -> Arc<View> {
        if self.young_bytes >= GENERATION_BYTES {
            self.old = std::mem::take(&mut self.young);
            self.young_bytes = 0;
        }
        self.young_bytes += view.size_bytes;
        self.young.insert(view.id, Arc::clone(&view));
        view
    }
}

#[derive(Default)]
struct Busy {
    to_check: VecDeque<Weak<View>>,
    checkers: usize,
    state_permits: usize,
}

impl Views {
    pub fn new(is_disabled: bool) -> Views {
        Views {
            is_disabled,
            ..Views::default()
        }
    }

    pub fn named<'a>(&self, image: &'a MetadataImage, key: &TopicKey) -> Option<Named<'a>> {
        match key {
            TopicKey::Name(name) => self.by_name(image, name),
            TopicKey::Id(id) => self.by_id(image, *id),
        }
    }

    pub fn by_name<'a>(&self, image: &'a MetadataImage, name: &str) -> Option<Named<'a>> {
        let Some(topic) = view_name::topic_of(name) else {
            return image.topics.by_name(name).map(Named::topic);
        };
        let topic = image.topics.by_name(topic).filter(|_| !self.is_disabled)?;
        let at = view_name::cut_of(name).ok()?;
        let id = view_name::id(topic.id, name);
        let mut cache = self.cache.lock();
        let known = cache.get(id);
        let view = known.or_else(|| Some(cache.add(View::new(name, id, topic, at))));
        Some(Named { topic, view })
    }

    pub fn by_id<'a>(&self, image: &'a MetadataImage, id: TopicId) -> Option<Named<'a>> {
        image
            .topics
            .visible_by_id(id)
            .map(Named::topic)
            .or_else(|| {
                let view = self.cache.lock().get(id)?;
                Some(Named {
                    topic: image.topics.visible_by_id(view.topic_id)?,
                    view: Some(view),
                })
            })
    }

    /// Schedules a check of the view, unless one ran recently. The check announces the name to the
    /// other brokers, resolves the cut and verifies that it is still within the topic's state
    /// window.
    pub fn check(&self, view: &Arc<View>, now: Instant) {
        let mut busy = self.busy.lock();
        if busy.to_check.len() < CHECKS_WAITING_MAX && view.begin_check(now) {
            busy.to_check.push_back(Arc::downgrade(view));
        }
        if busy.checkers < CHECKERS_MAX && !busy.to_check.is_empty() {
            busy.checkers += 1;
            drop(busy);
            self.begin(Work::Check(Checker(Some(Arc::clone(&self.busy)))));
        }
    }

    /// Completes when the cut of each view is resolved or rejected, or on timeout.
    pub fn when_checked(
        &self,
        views: Vec<Arc<View>>,
        signal: &Arc<ConnectionSignal>,
        now: Instant,
    ) -> Reply<()> {
        if views.is_empty() {
            return Reply::Now(());
        }
        let waiter = Waiter::new(signal);
        for view in &views {
            self.check(view, now);
            view.watch(&waiter);
        }
        Reply::when(waiter, now + CHECK_WAIT, move |is_late| {
            (is_late || !views.iter().any(|view| view.is_undecided())).then_some(())
        })
    }

    /// Returns the view's state, or `None` while it is being built or waiting for a free slot.
    pub fn state(&self, view: &Arc<View>, now: Instant) -> Option<Arc<State>> {
        let state = view.ask_for_state(now);
        let mut busy = self.busy.lock();
        if busy.state_permits < STATES_MAX && view.begin_keeping() {
            busy.state_permits += 1;
            drop(busy);
            let view = Arc::clone(view);
            let busy = Arc::clone(&self.busy);
            self.begin(Work::Keep(StatePermit { view, busy }));
        }
        state
    }

    fn begin(&self, work: Work) {
        self.pending.lock().push(work);
        self.notifier.notify();
    }
}

impl TopicResolver for Views {
    fn resolve_name<'a>(&self, image: &'a MetadataImage, name: &str) -> Option<ResolvedTopic<'a>> {
        self.by_name(image, name).map(Named::resolved)
    }

    fn resolve_id<'a>(&self, image: &'a MetadataImage, id: TopicId) -> Option<ResolvedTopic<'a>> {
        self.by_id(image, id).map(Named::resolved)
    }
}

/// A permit for one checker thread, which yields the views to check. It is released after the last
/// view or on drop.
pub struct Checker(Option<Arc<Mutex<Busy>>>);

impl Iterator for Checker {
    type Item = Arc<View>;

    fn next(&mut self) -> Option<Arc<View>> {
        let mut busy = self.0.as_ref()?.lock();
        let next = std::iter::from_fn(|| busy.to_check.pop_front()).find_map(|view| view.upgrade());
        if next.is_none() {
            busy.checkers -= 1;
            drop(busy);
            self.0 = None;
        }
        next
    }
}

impl Drop for Checker {
    fn drop(&mut self) {
        if let Some(busy) = &self.0 {
            busy.lock().checkers -= 1;
        }
    }
}

/// A permit to keep one view's state in memory. Dropping it discards the state.
pub struct StatePermit {
    pub view: Arc<View>,
    busy: Arc<Mutex<Busy>>,
}

impl StatePermit {
    /// Whether all slots are in use, so that readers of other views may be waiting for this one.
    pub fn is_crowded(&self) -> bool {
        self.busy.lock().state_permits == STATES_MAX
    }
}

impl Drop for StatePermit {
    fn drop(&mut self) {
        self.busy.lock().state_permits -= 1;
        self.view.end_keeping();
    }
}

#[cfg(test)]
mod tests;
