//! A store in memory for simulations and tests. A request may take time, and may meet a [`Fault`].
//!
//! The fake has no thread. A request without a delay is answered at once, and any other by
//! [`Fake::step`], on the caller's clock. The same seed and the same requests give the same run.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::backend::{Answer, Backend};
use crate::pending::Pending;
use crate::pool::Pool;
use crate::{Operation, Request, Response, Store, StoreError, StoreErrorKind};

pub type Objects = BTreeMap<String, Bytes>;
pub type Apply = Box<dyn FnMut(&mut Objects, &Request) -> Response + Send>;
type Script = Box<dyn FnMut(&Request) -> Option<Fault> + Send>;
type Event = Box<dyn FnOnce(&mut State) + Send>;

/// What is late happens within twice the store's timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    Fails,
    /// The request has no effect and gets no answer.
    Hangs,
    FailsAfterApplying,
    AnswersLate,
    /// The request fails, and takes effect afterwards.
    AppliesLate,
    /// The request takes effect again after its answer. A `create` also finds its own object.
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

/// How the store behaves. By default it answers at once and never fails.
#[derive(Clone, Debug)]
pub struct Faults {
    pub delay_ms: RangeInclusive<u64>,
    /// One in this many requests meets a random fault; 0 disables that.
    pub fault_every: u32,
    /// The fault of every request whose description starts with this text.
    pub outage: Option<(&'static str, Fault)>,
    /// Each handle uses a directory of its own instead of the store, as it does when a mount is
    /// gone. That directory is empty at first.
    pub is_unmounted: bool,
    /// The store refuses to replace an object.
    pub is_write_once: bool,
}

impl Default for Faults {
    fn default() -> Faults {
        Faults {
            delay_ms: 0..=0,
            fault_every: 0,
            outage: None,
            is_unmounted: false,
            is_write_once: false,
        }
    }
}

pub struct State {
    pub objects: Objects,
    pub faults: Faults,
    /// For the handles with these names, these faults replace `faults`.
    pub faults_of: BTreeMap<String, Faults>,
    /// The description of every request so far, such as `put PATH`.
    pub requests: Vec<String>,
    /// How often each random fault has occurred.
    pub counts: BTreeMap<&'static str, u64>,
    /// Gives a request its effect. A simulation wraps [`apply`] to watch it or to plant a defect.
    pub apply: Apply,
    /// What each handle has written while it was unmounted.
    below_mounts: BTreeMap<String, Objects>,
    events: BTreeMap<(Duration, u64), Event>,
    scheduled: u64,
    rng: StdRng,
}

/// The store itself. Clones share it.
#[derive(Clone)]
pub struct Fake {
    url: Arc<str>,
    timeout: Duration,
    clock: Arc<dyn Fn() -> Duration + Send + Sync>,
    state: Arc<Mutex<State>>,
}

impl Fake {
    /// `timeout` is the deadline of calls that block. `clock` returns the time since any origin.
    pub fn new(
        url: &str,
        seed: u64,
        timeout: Duration,
        clock: impl Fn() -> Duration + Send + Sync + 'static,
    ) -> Fake {
        Fake {
            url: url.into(),
            timeout,
            clock: Arc::new(clock),
            state: Arc::new(Mutex::new(State {
                objects: Objects::new(),
                faults: Faults::default(),
                faults_of: BTreeMap::new(),
                requests: Vec::new(),
                counts: BTreeMap::new(),
                apply: Box::new(apply),
                below_mounts: BTreeMap::new(),
                events: BTreeMap::new(),
                scheduled: 0,
                rng: StdRng::seed_from_u64(seed),
            })),
        }
    }

    /// Returns a fake whose clock stands still, for tests that need no delays.
    pub fn immediate(url: &str) -> Fake {
        Fake::new(url, 0, Duration::from_secs(600), || Duration::ZERO)
    }

    /// Returns a new handle, as a process gets from opening the store. `name` is its key in
    /// [`State::faults_of`].
    pub fn store(&self, name: &str) -> Store {
        self.scripted_store(name, |_| None)
    }

    /// Like [`Fake::store`], but `script` runs before each request and may choose its fault. The
    /// script may use other handles.
    pub fn scripted_store(
        &self,
        name: &str,
        script: impl FnMut(&Request) -> Option<Fault> + Send + 'static,
    ) -> Store {
        let handle = Handle {
            fake: self.clone(),
            name: name.to_owned(),
            script: Mutex::new(Box::new(script)),
        };
        Store::new(&self.url, Arc::new(handle), self.timeout)
    }

    pub fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Applies and answers the requests that are due.
    pub fn step(&self) {
        self.lock().run_events((self.clock)());
    }
}

struct Handle {
    fake: Fake,
    name: String,
    script: Mutex<Script>,
}

impl Backend for Handle {
    fn start(&self, mut request: Request, _: &Pool) -> Pending<Answer> {
        let scripted = (self.script.lock())(&request);
        let now = (self.fake.clock)();
        let timeout_ms = self.fake.timeout.as_millis() as u64;
        let what = request.to_string();
        let state = &mut *self.fake.lock();
        let faults = state.faults_for(&self.name).clone();
        let is_denied = faults.is_write_once
            && matches!(request.operation, Operation::Put(_))
            && state.objects.contains_key(&request.path);
        let scripted = is_denied.then_some(Fault::Fails).or(scripted);
        let fault = scripted.or_else(|| state.choose_fault(&faults, &what));
        tracing::trace!(ms = now.as_millis(), handle = self.name, ?fault, "{what}");
        let soon = state.rng.random_range(faults.delay_ms);
        let least = soon.max(1);
        let late = state.rng.random_range(least..=least.max(2 * timeout_ms));
        let is_create = matches!(request.operation, Operation::Create(_));
        let (effects, answered) = match fault {
            None | Some(Fault::FailsAfterApplying) => (vec![soon], soon),
            Some(Fault::Fails) => (vec![], soon),
            Some(Fault::Hangs) => (vec![], timeout_ms),
            Some(Fault::AnswersLate) => (vec![soon], late),
            Some(Fault::AppliesLate) => (vec![late], soon),
            Some(Fault::AppliesTwice) if is_create => (vec![soon, soon, late], soon),
            Some(Fault::AppliesTwice) => (vec![soon, late], soon),
        };
        // A real store holds the caller's buffers until the request ends, and no longer.
        let mut buffers = Vec::new();
        if let Operation::Put(chunks) | Operation::Create(chunks) = &mut request.operation {
            let copy = Bytes::from(chunks.concat());
            buffers = std::mem::replace(chunks, vec![copy]);
        }
        let request = Arc::new(request);
        let response = Arc::new(Mutex::new(None));
        for ms in effects {
            let name = self.name.clone();
            let request = Arc::clone(&request);
            let response = Arc::clone(&response);
            let effect = move |state: &mut State| {
                *response.lock() = Some(state.apply_for(name, &request));
            };
            state.schedule(now + Duration::from_millis(ms), Box::new(effect));
        }
        let why = format!("the store has refused to {what}");
        let kind = match is_denied {
            true => StoreErrorKind::Denied,
            false => StoreErrorKind::Unavailable,
        };
        let error = StoreError::new(kind, why);
        let pending = Pending::<Answer>::default();
        let done = pending.completion();
        let end = move |_: &mut State| {
            drop(buffers);
            let response = response.lock().take();
            match fault {
                Some(Fault::Hangs) => {}
                Some(Fault::FailsAfterApplying | Fault::AppliesLate) => done.complete(Err(error)),
                _ => done.complete(response.ok_or(error)),
            }
        };
        state.schedule(now + Duration::from_millis(answered), Box::new(end));
        state.requests.push(what);
        if soon == 0 {
            state.run_events(now);
        }
        pending
    }

    fn reusing_memory(self: Arc<Self>) -> Arc<dyn Backend> {
        self
    }
}

impl State {
    fn faults_for(&self, name: &str) -> &Faults {
        self.faults_of.get(name).unwrap_or(&self.faults)
    }

    fn choose_fault(&mut self, faults: &Faults, what: &str) -> Option<Fault> {
        if let Some((_, fault)) = faults.outage.filter(|(start, _)| what.starts_with(*start)) {
            return Some(fault);
        }
        if faults.fault_every == 0 || !self.rng.random_ratio(1, faults.fault_every) {
            return None;
        }
        let (fault, name) = FAULTS[self.rng.random_range(0..FAULTS.len())];
        *self.counts.entry(name).or_default() += 1;
        Some(fault)
    }

    fn apply_for(&mut self, name: String, request: &Request) -> Response {
        match self.faults_for(&name).is_unmounted {
            true => apply(self.below_mounts.entry(name).or_default(), request),
            false => (self.apply)(&mut self.objects, request),
        }
    }

    fn schedule(&mut self, at: Duration, event: Event) {
        self.scheduled += 1;
        self.events.insert((at, self.scheduled), event);
    }

    fn run_events(&mut self, now: Duration) {
        while let Some(entry) = self.events.first_entry().filter(|it| it.key().0 <= now) {
            let event = entry.remove();
            event(self);
        }
    }
}

/// Does what a correct store does with a request.
pub fn apply(objects: &mut Objects, request: &Request) -> Response {
    let path = &request.path;
    match &request.operation {
        Operation::Get(range) => Response::Object(objects.get(path).map(|bytes| {
            let clamp = |at: u64| at.min(bytes.len() as u64) as usize;
            bytes.slice(clamp(range.start)..clamp(range.end))
        })),
        Operation::Create(_) if objects.contains_key(path) => Response::Exists,
        Operation::Put(chunks) | Operation::Create(chunks) => {
            objects.insert(path.clone(), Bytes::from(chunks.concat()));
            Response::Done
        }
        Operation::Delete => {
            objects.remove(path);
            Response::Done
        }
        Operation::List { .. } => {
            let paths = within(objects, path).into_iter();
            let names = BTreeSet::from_iter(paths.filter_map(|(path, _)| path.split('/').next()));
            Response::Names(names.into_iter().map(str::to_owned).collect())
        }
        Operation::Prepare => Response::Done,
    }
}

/// Returns the objects below a folder, by their paths within it.
pub fn within<'a>(objects: &'a Objects, folder: &str) -> Vec<(&'a str, &'a Bytes)> {
    let start = match folder {
        "" => String::new(),
        _ => format!("{folder}/"),
    };
    let later = objects.range(start.clone()..);
    let inside = later.map_while(|(path, bytes)| Some((path.strip_prefix(&start)?, bytes)));
    inside.collect()
}
