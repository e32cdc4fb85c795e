//! The links of one broker. Each has a planner thread, a copier for each broker of the source that
//! leads something it needs, and a steward, which works on one broker of the cluster only.
//!
//! Without links there is no thread. Nothing is remembered on disk: a copy goes on where its log
//! ends. Nobody waits for these threads, so a source that hangs delays no shutdown.

mod copier;
mod planner;
mod steward;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, SystemTime};

use ottla_client::cluster::offsets::At;
use ottla_client::cluster::{ClientOptions, Cluster};
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::values::epoch_ms;
use parking_lot::{Condvar, Mutex};

use crate::definition::{Link, State};
use crate::layout::{Layout, LocalTopic};
use crate::report::{Health, Line, Progress};

/// How long after its time a record may become readable at the source, by this broker's clock.
const SOURCE_LAG_MS: i64 = 250;

/// The broker in which links run.
pub trait Node: Send + Sync {
    fn id(&self) -> i32;
    /// True on one living broker of the cluster.
    fn is_steward(&self) -> bool;
    fn link_names(&self) -> Vec<String>;
    fn link(&self, name: &str) -> Option<Link>;
    /// The topics that have the mark of this link.
    fn copies(&self, link: &str) -> Vec<LocalTopic>;
    fn has_topic(&self, name: &str) -> bool;
    /// Whether a topic can have this setting here.
    fn takes(&self, key: &str, value: &str) -> bool;
    /// To this cluster, with the broker's rights.
    fn connect(&self) -> Outcome<Cluster>;
    fn way_to_source(&self, link: &Link) -> Outcome<ClientOptions>;
}

pub struct Links {
    node: Arc<dyn Node>,
    /// `None` once the broker stops.
    runs: Mutex<Option<BTreeMap<String, Arc<Run>>>>,
}

impl Links {
    pub fn new(node: Arc<dyn Node>) -> Links {
        let runs = Mutex::new(Some(BTreeMap::new()));
        Links { node, runs }
    }

    /// Starts the links that are new, and wakes the others.
    pub fn look_again(&self) {
        let Some(runs) = &mut *self.runs.lock() else {
            return;
        };
        runs.values().for_each(|run| run.ring());
        runs.retain(|_, run| run.stored().is_some());
        for name in self.node.link_names() {
            if let Some(link) = self.node.link(&name) {
                runs.entry(name)
                    .or_insert_with(|| Run::start(&self.node, link));
            }
        }
    }

    pub fn stop(&self) {
        for (_, run) in self.runs.lock().take().into_iter().flatten() {
            run.is_stopped.store(true, Ordering::SeqCst);
            run.ring();
        }
    }

    fn all(&self) -> Vec<Arc<Run>> {
        self.runs
            .lock()
            .iter()
            .flat_map(BTreeMap::values)
            .cloned()
            .collect()
    }

    pub fn report(&self, name: &str) -> Vec<String> {
        let mut lines = vec![Line::Ready];
        if let Some(run) = self.all().into_iter().find(|run| run.name == name) {
            lines.extend((run.writers.load(Ordering::SeqCst) > 0).then_some(Line::Writing));
            lines.extend(run.of_steward.lock().clone());
            lines.extend(run.told().into_iter().map(Line::Partition));
        }
        lines.extend(self.node.copies(name).into_iter().map(|copy| Line::Copy {
            id: copy.id.to_string(),
            name: copy.name,
        }));
        lines.iter().flat_map(serde_json::to_string).collect()
    }

    /// Of a copy that is led here: it has all that its source had at this time.
    pub fn copied_ms(&self, at: &At) -> Option<i64> {
        let of_each = self
            .all()
            .into_iter()
            .filter_map(|run| run.note(at, |one| one.copied_ms));
        let counted_ms = self.counted_ms(at).filter(|ms| *ms > 0)?;
        Some(counted_ms.min(of_each.flatten().max()? - SOURCE_LAG_MS))
    }

    /// See [`Progress::counted_ms`].
    pub fn counted_ms(&self, at: &At) -> Option<i64> {
        let runs = self.all().into_iter();
        runs.filter_map(|run| run.note(at, |one| one.counted_ms)?)
            .max()
    }

    /// Of each link that is not promoted, the partitions led here, in order.
    pub fn progress(&self) -> Vec<(String, Vec<Progress>)> {
        let running = self.all().into_iter().filter(|run| run.link().is_some());
        running.map(|run| (run.name.clone(), run.told())).collect()
    }
}

/// What the threads of one link share. No lock is held while another is taken.
struct Run {
    node: Arc<dyn Node>,
    name: String,
    created_ms: i64,
    is_stopped: AtomicBool,
    writers: AtomicUsize,
    progress: Mutex<BTreeMap<At, Progress>>,
    of_steward: Mutex<Vec<Line>>,
    /// The brokers of the source, as last heard.
    addresses: Mutex<BTreeSet<String>>,
    rings: Mutex<u64>,
    bell: Condvar,
}

impl Run {
    fn start(node: &Arc<dyn Node>, link: Link) -> Arc<Run> {
        let run = Arc::new(Run {
            node: Arc::clone(node),
            name: link.name,
            created_ms: link.created_ms,
            is_stopped: AtomicBool::new(false),
            writers: AtomicUsize::new(0),
            progress: Mutex::default(),
            of_steward: Mutex::default(),
            addresses: Mutex::default(),
            rings: Mutex::new(0),
            bell: Condvar::new(),
        });
        run.spawn("link-planner", planner::run);
        run.spawn("link-steward", |run| steward::run(run));
        run
    }

    fn spawn(self: &Arc<Run>, name: &str, work: impl FnOnce(&Arc<Run>) + Send + 'static) {
        let run = Arc::clone(self);
        let thread = std::thread::Builder::new().name(name.to_owned());
        if let Err(error) = thread.spawn(move || work(&run)) {
            tracing::error!(link = self.name, %error, "a link gets no thread; restart the broker");
        }
    }

    fn stored(&self) -> Option<Link> {
        self.node
            .link(&self.name)
            .filter(|link| link.created_ms == self.created_ms)
    }

    /// `None` when its threads are to end.
    fn link(&self) -> Option<Link> {
        let is_stopped = self.is_stopped.load(Ordering::SeqCst);
        self.stored()
            .filter(|link| !is_stopped && !link.state.has_ended())
    }

    /// Every change of this cluster goes through here. A writer is counted before it reads the
    /// state: a broker that reports another state and no writer will write nothing more.
    fn write<T>(&self, change: impl FnOnce() -> Outcome<T>) -> Outcome<T> {
        self.writers.fetch_add(1, Ordering::SeqCst);
        let outcome = match self.link().map(|link| link.state) {
            Some(State::Following) => change(),
            _ => Err(Error::new(
                Reason::LinkNotFollowing,
                ErrorKind::Conflict,
                "the link does not follow any more",
            )),
        };
        self.writers.fetch_sub(1, Ordering::SeqCst);
        outcome
    }

    fn ring(&self) {
        *self.rings.lock() += 1;
        self.bell.notify_all();
    }

    /// Calls `step` until the link ends or it says `None`, after each pause that it asks for or as
    /// soon as a configuration changes.
    fn repeat(&self, mut step: impl FnMut(&Link) -> Option<Duration>) {
        loop {
            let heard = *self.rings.lock();
            let Some(pause) = self.link().and_then(|link| step(&link)) else {
                return;
            };
            if !pause.is_zero() {
                self.bell
                    .wait_while_for(&mut self.rings.lock(), |rings| *rings == heard, pause);
            }
        }
    }

    fn note<T>(&self, at: &At, change: impl FnOnce(&mut Progress) -> T) -> Option<T> {
        self.progress.lock().get_mut(at).map(change)
    }

    fn fail(&self, at: &At, health: Health, cause: &str) {
        let is_news = self.note(at, |progress| progress.fail(health, cause, now_ms()));
        if is_news == Some(true) && health == Health::Stopped {
            let (link, (topic, partition)) = (&self.name, at);
            tracing::warn!(
                link,
                topic,
                partition,
                cause,
                "a linked partition is stopped"
            );
        }
    }

    fn told(&self) -> Vec<Progress> {
        let (all, now_ms) = (self.progress.lock(), now_ms());
        all.values().map(|one| one.told(now_ms)).collect()
    }

    /// All topics of the source. A connection that has died does not mean that the source has.
    fn look(&self, link: &Link, kept: Option<Cluster>) -> Outcome<(Cluster, Layout)> {
        let (source, layout) = match kept.map(with_layout) {
            Some(Ok(seen)) if seen.1.stranger(link).is_none() => seen,
            _ => self.search(link)?,
        };
        if layout.stranger(link).is_none() {
            self.addresses.lock().clone_from(&layout.addresses);
        }
        Ok((source, layout))
    }

    /// Asks all known brokers at once: a site that has gone silent costs one timeout, not one each.
    fn search(&self, link: &Link) -> Outcome<(Cluster, Layout)> {
        let options = self.node.way_to_source(link)?;
        let mut addresses = self.addresses.lock().clone();
        addresses.extend(options.bootstrap.iter().cloned());
        let (tell, answers) = std::sync::mpsc::channel();
        for address in addresses {
            let (tell, bootstrap) = (tell.clone(), vec![address]);
            let options = ClientOptions {
                bootstrap,
                ..options.clone()
            };
            let ask = move || drop(tell.send(Cluster::connect(options).and_then(with_layout)));
            // One that gets no thread gives no answer.
            let _ = std::thread::Builder::new().spawn(ask);
        }
        drop(tell);
        let mut others = Vec::new();
        for answer in answers {
            match answer {
                Ok(seen) if seen.1.stranger(link).is_none() => return Ok(seen),
                other => others.push(other),
            }
        }
        // A refusal says more than silence, and the same cause is not logged again.
        let most_telling = others.into_iter().min_by_key(|answer| {
            let fault = answer.as_ref().err()?;
            Some((fault.is_unavailable(), fault.what.clone()))
        });
        most_telling.unwrap_or_else(|| {
            Err(Error::new(
                Reason::LinkSourceUnreachable,
                ErrorKind::Other,
                "no thread is left",
            ))
        })
    }
}

fn with_layout(mut source: Cluster) -> Outcome<(Cluster, Layout)> {
    let layout = source.metadata(None, false)?.into();
    Ok((source, layout))
}

fn now_ms() -> i64 {
    epoch_ms(SystemTime::now())
}
