//! The simulated object store. Every request takes time, and may meet one of the [`Fault`]s.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_protocol::types::TopicId;
use ottla_tier::store::{Completion, ObjectStore};
use parking_lot::{Mutex, MutexGuard};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::{Counts, Defect};
use crate::clock::SimClock;

/// The value of `ottla.tier.request.timeout.ms`. A request takes effect within twice this time.
pub(super) const TIMEOUT_MS: u64 = 3_000;

pub(super) type Objects = BTreeMap<String, Bytes>;
type Event = Box<dyn FnOnce(&mut Objects) + Send>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Fails,
    /// The request has no effect and gets no answer.
    Hangs,
    FailsAfterApplying,
    AnswersLate,
    /// The request fails, and takes effect afterwards.
    AppliesLate,
    AppliesTwice,
}

const FAULTS: [(Fault, &str); 6] = [
    (Fault::Fails, "requests that fail"),
    (Fault::Hangs, "requests that hang"),
    (Fault::FailsAfterApplying, "requests that apply and fail"),
    (Fault::AnswersLate, "requests that are answered late"),
    (Fault::AppliesLate, "requests that apply late"),
    (Fault::AppliesTwice, "requests that apply twice"),
];

pub(super) struct State {
    pub(super) objects: Objects,
    pub(super) delay_ms: RangeInclusive<u64>,
    /// One in this many requests meets a random fault; 0 disables that.
    pub(super) fault_every: u32,
    /// The fault of every request whose description starts with this text.
    pub(super) outage: Option<(&'static str, Fault)>,
    /// The description of every request so far, such as `put PATH`.
    pub(super) requests: Vec<String>,
    pub(super) counts: Counts,
    events: BTreeMap<(Duration, u64), Event>,
    scheduled: u64,
    rng: StdRng,
}

pub(super) struct Store {
    clock: Arc<SimClock>,
    defect: Option<Defect>,
    state: Mutex<State>,
}

impl Store {
    pub(super) fn new(clock: &Arc<SimClock>, seed: u64, defect: Option<Defect>) -> Arc<Store> {
        Arc::new(Store {
            clock: Arc::clone(clock),
            defect,
            state: Mutex::new(State {
                objects: Objects::new(),
                delay_ms: 1..=10,
                fault_every: 0,
                outage: None,
                requests: Vec::new(),
                counts: Counts::new(),
                events: BTreeMap::new(),
                scheduled: 0,
                rng: StdRng::seed_from_u64(seed),
            }),
        })
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Applies and answers the requests that are due.
    pub(super) fn step(&self) {
        let (state, now) = (&mut *self.lock(), self.clock.elapsed());
        while let Some(event) = state.events.first_entry().filter(|it| it.key().0 <= now) {
            event.remove()(&mut state.objects);
        }
    }

    /// Schedules the effects and the answer of a request. It keeps `body` until it has ended.
    fn submit<T: Send + 'static>(
        &self,
        what: String,
        body: Vec<Bytes>,
        done: Completion<T>,
        apply: impl Fn(&mut Objects) -> T + Clone + Send + 'static,
    ) {
        let (state, now) = (&mut *self.lock(), self.clock.elapsed());
        let fault = state.choose_fault(&what);
        tracing::trace!(ms = now.as_millis(), ?fault, "{what}");
        let soon = state.rng.random_range(state.delay_ms.clone());
        let late = state.rng.random_range(soon..=soon.max(2 * TIMEOUT_MS));
        let (effects, answer) = match fault {
            None | Some(Fault::FailsAfterApplying) => (vec![soon], soon),
            Some(Fault::Fails) => (vec![], soon),
            Some(Fault::Hangs) => (vec![], TIMEOUT_MS),
            Some(Fault::AnswersLate) => (vec![soon], late),
            Some(Fault::AppliesLate) => (vec![late], soon),
            Some(Fault::AppliesTwice) => (vec![soon, late], soon),
        };
        let result = Arc::new(Mutex::new(None));
        for ms in effects {
            let apply = apply.clone();
            let result = Arc::clone(&result);
            let effect = move |objects: &mut Objects| *result.lock() = Some(apply(objects));
            state.schedule(now + Duration::from_millis(ms), Box::new(effect));
        }
        let error = format!("the store has refused to {what}");
        let end = move |_: &mut Objects| {
            drop(body);
            let result = result.lock().take();
            match fault {
                Some(Fault::Hangs) => {}
                Some(Fault::FailsAfterApplying) => done.complete(Err(error)),
                _ => done.complete(result.ok_or(error)),
            }
        };
        state.schedule(now + Duration::from_millis(answer), Box::new(end));
        state.requests.push(what);
    }
}

impl State {
    fn choose_fault(&mut self, what: &str) -> Option<Fault> {
        if let Some((_, fault)) = self.outage.filter(|(start, _)| what.starts_with(*start)) {
            return Some(fault);
        }
        if self.fault_every == 0 || !self.rng.random_ratio(1, self.fault_every) {
            return None;
        }
        let (fault, name) = FAULTS[self.rng.random_range(0..FAULTS.len())];
        *self.counts.entry(name).or_default() += 1;
        Some(fault)
    }

    fn schedule(&mut self, at: Duration, event: Event) {
        self.scheduled += 1;
        self.events.insert((at, self.scheduled), event);
    }
}

/// Returns the objects below a folder, by their paths within it.
pub(super) fn within<'a>(objects: &'a Objects, folder: &str) -> Vec<(&'a str, &'a Bytes)> {
    let start = format!("{folder}/");
    let later = objects.range(start.clone()..);
    let inside = later.map_while(|(path, bytes)| Some((path.strip_prefix(&start)?, bytes)));
    inside.collect()
}

impl ObjectStore for Store {
    fn get(&self, path: &str, range: Range<u64>, done: Completion<Option<Bytes>>) {
        let what = format!("get {path} {range:?}");
        let path = path.to_owned();
        self.submit(what, Vec::new(), done, move |objects| {
            let bytes = objects.get(&path)?;
            let clamp = |at: u64| bytes.len().min(at as usize);
            Some(bytes.slice(clamp(range.start)..clamp(range.end)))
        });
    }

    fn put(&self, path: &str, chunks: Vec<Bytes>, done: Completion<()>) {
        let path = path.to_owned();
        let bytes = Bytes::from(chunks.concat());
        self.submit(format!("put {path}"), chunks, done, move |objects| {
            objects.insert(path.clone(), bytes.clone());
        });
    }

    fn delete(&self, path: &str, done: Completion<()>) {
        let path = path.to_owned();
        let defect = self.defect;
        let what = format!("delete {path}");
        self.submit(what, Vec::new(), done, move |objects| match defect {
            Some(Defect::ObjectsAreNotDeleted) => {}
            Some(Defect::DeletionsTakeTheNextObject) => {
                let two = objects.range(path.clone()..).take(2);
                for path in Vec::from_iter(two.map(|(path, _)| path.clone())) {
                    objects.remove(&path);
                }
            }
            _ => drop(objects.remove(&path)),
        });
    }

    fn list(&self, folder: &str, after: Option<(&str, usize)>, done: Completion<Vec<String>>) {
        let (after, limit) = after.unwrap_or(("", usize::MAX));
        let folder = folder.to_owned();
        let after = after.to_owned();
        let what = format!("list {folder} {after}");
        self.submit(what, Vec::new(), done, move |objects| {
            let paths = within(objects, &folder).into_iter();
            let names = BTreeSet::from_iter(paths.filter_map(|(path, _)| path.split('/').next()));
            let later = names.into_iter().filter(|name| *name > after.as_str());
            later.take(limit).map(str::to_owned).collect()
        });
    }

    fn has_backup(&self, _: TopicId, done: Completion<bool>) {
        self.submit("find a backup".to_owned(), Vec::new(), done, |_| false);
    }
}
