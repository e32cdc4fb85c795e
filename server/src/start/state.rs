//! The threads that rebuild states, and the way of a broker to those of the whole cluster.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_client::blocking::{CallError, Client};
use ottla_protocol::types::BrokerId;
use ottla_replica::purgatory::{ConnectionSignal, Waiter};
use ottla_state::question::{Reply, Request, VERSION};
use ottla_state::{Brokers, StateError, TopicLayout};

use super::cores;
use super::followers::connect;
use super::threads::{self, Bell, Crew, LONG};
use ottla_broker::broker::Broker;
use ottla_broker::state::jobs::Lane;
use ottla_broker::state::keeper::{IndexKeeper, SnapshotKeeper};

/// Of each lane. A thread may hold `ottla.state.memory.bytes`.
const THREADS_MAX: usize = 4;
/// Each also holds an object of the archive.
const ARCHIVE_THREADS: usize = 2;
/// Producers may end while passes still wait.
const LOOK_FOR_QUIET: Duration = Duration::from_secs(1);
const ANSWER_MAX: Duration = Duration::from_secs(2);

pub(super) fn crews(broker: &Arc<Broker>) -> io::Result<Vec<Crew>> {
    let mut crews = Vec::new();
    let has_authorizer = broker.config.rights.has_authorizer;
    if has_authorizer {
        let _ = broker
            .states
            .reach
            .set(|broker, watch| Box::new(Inside::new(broker).watched_by(move |_, _| watch(0))));
    }
    for lane in Lane::ALL {
        let mut crew = Crew::new();
        let count = match lane {
            Lane::Cluster if !has_authorizer => 0,
            Lane::Archive if broker.config.archive.url.is_none() => 0,
            Lane::Archive => ARCHIVE_THREADS,
            // Passes last long: they leave a core to producers, if there are any.
            Lane::Pass => (cores() - 1).clamp(1, THREADS_MAX),
            _ => cores().min(THREADS_MAX),
        };
        for _ in 0..count {
            let name = format!("state-{lane:?}").to_lowercase();
            add(&mut crew, &name, broker, move |broker| {
                while broker.states.jobs.run_one(broker, lane) {}
                LONG
            })?;
        }
        crews.push(crew);
    }
    let bells: Vec<_> = crews.iter().map(Crew::bell).collect();
    let spare = spare(broker)?;
    let spare_bell = spare.bell();
    crews.push(spare);
    let (mut of_indexes, mut of_snapshots) = (Crew::new(), Crew::new());
    let keepers = [of_indexes.bell(), of_snapshots.bell()];
    let forgets_jobs = of_snapshots.bell();
    for bell in keepers {
        broker.metadata.subscribe(Arc::clone(&bell.0));
    }
    broker.states.jobs.on_work(move |lane| {
        bells[lane as usize].ring();
        forgets_jobs.ring();
        if lane == Lane::Pass {
            spare_bell.ring();
        }
    });
    let (mut indexes, mut snapshots) = (IndexKeeper::default(), SnapshotKeeper::default());
    add(&mut of_indexes, "state-indexes", broker, move |broker| {
        indexes.run(broker)
    })?;
    add(
        &mut of_snapshots,
        "state-snapshots",
        broker,
        move |broker| snapshots.run(broker),
    )?;
    crews.extend([of_indexes, of_snapshots, tombstones(broker)?]);
    Ok(crews)
}

fn tombstones(broker: &Arc<Broker>) -> io::Result<Crew> {
    let mut crew = Crew::woken_by(broker.replicas.tombstones.serve());
    add(&mut crew, "state-tombstones", broker, |broker| {
        let checks = &broker.states.tombstones;
        checks.run(broker, &mut Inside::new(broker)).unwrap_or(LONG)
    })?;
    Ok(crew)
}

/// Makes passes on the core that is left to producers, while nothing is appended.
fn spare(broker: &Arc<Broker>) -> io::Result<Crew> {
    let mut crew = Crew::new();
    if (2..=THREADS_MAX).contains(&cores()) {
        add(&mut crew, "state-spare", broker, |broker| {
            while is_quiet(broker) && broker.states.jobs.run_one(broker, Lane::Pass) {}
            match broker.states.jobs.count() {
                0 => LONG,
                _ => LOOK_FOR_QUIET,
            }
        })?;
    }
    Ok(crew)
}

fn is_quiet(broker: &Broker) -> bool {
    let mut dirs = broker.replicas.log_dirs.online();
    dirs.all(|dir| dir.dirty.is_quiet())
}

/// It gets what time the other threads leave.
fn add(
    crew: &mut Crew,
    name: &str,
    broker: &Arc<Broker>,
    mut work: impl FnMut(&Broker) -> Duration + Send + 'static,
) -> io::Result<()> {
    let (broker, mut is_new) = (Arc::clone(broker), true);
    crew.add(name, move || {
        if std::mem::take(&mut is_new) {
            threads::lower_priority();
        }
        let pause = work(&broker);
        Some(broker.clock.now() + pause)
    })
}

/// Waits: not for a thread of the network.
pub struct Inside<'a> {
    broker: &'a Broker,
    clients: BTreeMap<BrokerId, Client>,
    watcher: Box<dyn FnMut(u64, u64) -> bool + 'a>,
}

impl<'a> Inside<'a> {
    pub fn new(broker: &'a Broker) -> Inside<'a> {
        Inside {
            broker,
            clients: BTreeMap::new(),
            watcher: Box::new(|_, _| true),
        }
    }

    /// See [`Brokers::progress`].
    #[must_use]
    pub fn watched_by(self, watcher: impl FnMut(u64, u64) -> bool + 'a) -> Inside<'a> {
        Inside {
            watcher: Box::new(watcher),
            ..self
        }
    }

    /// It queues like everybody else.
    fn call_self(&self, Request { work, wait_ms }: Request) -> Reply {
        let (jobs, bell) = (&self.broker.states.jobs, Arc::new(Bell::default()));
        let rung = Arc::clone(&bell);
        let signal = ConnectionSignal::new(move || rung.ring());
        match jobs
            .enter(self.broker, work, Waiter::new(&signal))
            .map(|ticket| jobs.look(ticket))
        {
            Ok(Reply::Working { ticket, .. }) => {
                bell.wait_until(self.now() + Duration::from_millis(wait_ms.into()));
                jobs.look(ticket)
            }
            reply => reply.unwrap_or_else(Reply::Refused),
        }
    }
}

impl Brokers for Inside<'_> {
    fn layout(&mut self, topic: Option<&str>) -> Result<Vec<TopicLayout>, StateError> {
        Ok(ottla_broker::state::layout(self.broker, topic))
    }

    fn call(&mut self, to: BrokerId, request: Request) -> Result<Reply, StateError> {
        if to == self.broker.node_id {
            return Ok(self.call_self(request));
        }
        let lost = |error: CallError| StateError::Unreachable(format!("broker {to}: {error}"));
        let mut client = match self.clients.remove(&to) {
            Some(client) => client,
            None => connect(self.broker, to, "state", ANSWER_MAX).map_err(lost)?,
        };
        let response = client.call(VERSION, &request.to_wire()).map_err(lost)?;
        self.clients.insert(to, client);
        Reply::from_wire(&response)
    }

    fn now(&self) -> Instant {
        self.broker.clock.now()
    }

    fn pause(&mut self, pause: Duration) {
        threads::pause(pause, || false);
    }

    fn progress(&mut self, done: u64, total: u64) -> bool {
        !self.broker.states.is_stopping() && (self.watcher)(done, total)
    }
}
