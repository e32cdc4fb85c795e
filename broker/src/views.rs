//! Views: the state of a topic at a fixed cut, which any Kafka client reads as a topic by the name
//! `orders@20261218T030000Z`. A view has the partitions and leaders of its topic.
//!
//! Nothing of a view is stored or in the metadata: all follows from its name. This file remembers
//! the names that were heard lately, so that their ids are understood, and is the one place where a
//! view becomes its topic ([`Named`]). What takes time is handed as [`Work`] to threads that
//! may wait (`server/src/tasks/views.rs`).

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
use crate::reply::Reply;
pub(crate) use page::Page;
pub use view::{NOT_YET, REFUSED, View};

/// Names are remembered in two generations of this size: some thousands each.
const GENERATION_BYTES: usize = 2 << 20;
const CHECKS_WAITING_MAX: usize = 4096;
const CHECKERS_MAX: usize = 4;
/// States that are built or kept at once. Readers of further views get empty answers until then.
const STATES_MAX: usize = 32;
/// How long an answer waits for the cut of a view.
const CHECK_WAIT: Duration = Duration::from_secs(3);

/// What a client means by a name or an id: a topic, or a view of it.
pub struct Named<'a> {
    /// Whose partitions, leaders and rights it has.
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

/// For a thread of its own.
pub enum Work {
    /// Finds the cuts of views as long as there are any to check.
    Check(Checker),
    /// Builds the state of a view, and keeps it while it is read.
    Keep(Keeper),
}

#[derive(Default)]
pub struct Views {
    heard: Mutex<Heard>,
    busy: Arc<Mutex<Busy>>,
    /// The work that waits for a thread. Its size is bounded by the counters in `busy`.
    pub pending: Mutex<Vec<Work>>,
    pub notifier: Arc<Notifier>,
}

/// What is asked for again becomes young; when the young are too many, the old are forgotten.
#[derive(Default)]
struct Heard {
    young: BTreeMap<TopicId, Arc<View>>,
    old: BTreeMap<TopicId, Arc<View>>,
    young_bytes: usize,
}

impl Heard {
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
    keepers: usize,
}

impl Views {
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
        let topic = image.topics.by_name(topic)?;
        let at = view_name::cut_of(name).ok()?;
        let id = view_name::id(topic.id, name);
        let mut heard = self.heard.lock();
        let known = heard.get(id);
        let view = known.or_else(|| Some(heard.add(View::new(name, id, topic, at))));
        Some(Named { topic, view })
    }

    pub fn by_id<'a>(&self, image: &'a MetadataImage, id: TopicId) -> Option<Named<'a>> {
        image.topics.by_id(id).map(Named::topic).or_else(|| {
            let view = self.heard.lock().get(id)?;
            Some(Named {
                topic: image.topics.by_id(view.topic_id)?,
                view: Some(view),
            })
        })
    }

    /// Has the other brokers told the name, and the cut found and held against the window, unless
    /// that was done a moment ago.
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

    /// Ready when the cut of each view is known or refused, or that takes too long.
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

    /// `None` while it is built, or waits for its turn.
    pub fn state(&self, view: &Arc<View>, now: Instant) -> Option<Arc<State>> {
        let state = view.ask_for_state(now);
        let mut busy = self.busy.lock();
        if busy.keepers < STATES_MAX && view.begin_keeping() {
            busy.keepers += 1;
            drop(busy);
            let (view, busy) = (Arc::clone(view), Arc::clone(&self.busy));
            self.begin(Work::Keep(Keeper { view, busy }));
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

/// One of the places of those who check; it is given back with the last view, or when dropped.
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

/// One of the places for a state; the state goes when it is dropped.
pub struct Keeper {
    pub view: Arc<View>,
    busy: Arc<Mutex<Busy>>,
}

impl Keeper {
    /// Readers of other views may be waiting for this place.
    pub fn is_crowded(&self) -> bool {
        self.busy.lock().keepers == STATES_MAX
    }
}

impl Drop for Keeper {
    fn drop(&mut self) {
        self.busy.lock().keepers -= 1;
        self.view.end_keeping();
    }
}

#[cfg(test)]
mod tests;
