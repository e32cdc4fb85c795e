//! The broker's threads by what they do, in the order in which they start and end.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_protocol::types::Offset;
use ottla_replica::scope::Scope;
use ottla_replica::task::{Executor, Task};
use tokio::runtime::Runtime;
use tokio::sync::watch;

use super::couriers::CourierThreads;
use super::followers::Followers;
use super::threads::{self, Crew, LONG};
use super::{EndError, SHARE_MIN, StartError, WAKE_INTERVAL, cores};
use ottla_broker::broker::Broker;
use ottla_broker::controller_driver::ControllerDriver;
use ottla_broker::leading;

/// How often it is looked whether followers have fallen behind.
const ISR_ROUND: Duration = Duration::from_millis(500);

/// What looks after all logs does so in each directory for itself.
fn scopes(broker: &Broker, name: &str) -> Vec<(String, Scope)> {
    let dirs = broker.replicas.log_dirs.iter().enumerate();
    match broker.replicas.log_dirs.are_several() {
        true => dirs
            .map(|(n, dir)| (format!("{name}-{n}"), Scope::One(Arc::clone(dir))))
            .collect(),
        false => vec![(name.to_owned(), Scope::All)],
    }
}

struct OnThread(Arc<Broker>);

impl Executor for OnThread {
    fn now(&self) -> Instant {
        self.0.clock.now()
    }

    fn is_stopping(&self) -> bool {
        self.0.states.is_stopping()
    }

    fn sleep(&self, duration: Duration) -> bool {
        threads::pause(duration, || self.is_stopping())
    }
}

/// Runs a task on a new thread of `crew`. The tasks of one crew share their notifier.
fn run_on(
    crew: &mut Crew,
    broker: &Arc<Broker>,
    name: &str,
    mut task: impl Task + 'static,
) -> Result<(), StartError> {
    let executor = OnThread(Arc::clone(broker));
    let mut must_yield = name.starts_with("cleaner") || name.starts_with("scrubber");
    let work = move || {
        if std::mem::take(&mut must_yield) {
            threads::lower_priority();
        }
        Some(task.run(&executor).unwrap_or_else(|| executor.now() + LONG))
    };
    crew.add(name, work).map_err(StartError::Threads)
}

fn crew_of(
    broker: &Arc<Broker>,
    name: &str,
    task: impl Task + 'static,
) -> Result<Crew, StartError> {
    let mut crew = Crew::woken_by(task.notifier().unwrap_or_default());
    run_on(&mut crew, broker, name, task)?;
    Ok(crew)
}

pub(super) struct Crews {
    controller: Crew,
    /// Makes changes of the metadata true here.
    publisher: Crew,
    /// In company: follows leaders, and looks after who follows this broker.
    followers: Option<Followers>,
    /// The same: carries to other brokers what transactions need of them.
    couriers: Option<CourierThreads>,
    isr: Crew,
    elections: Crew,
    /// In a cluster: a thread for each log directory that finds out whether its disk hangs.
    probes: Crew,
    groups: Crew,
    transactions: Crew,
    images: Crew,
    /// One per log directory, and one for what belongs to none.
    flushers: Vec<Crew>,
    openers: Crew,
    schemas: Crew,
    /// One per log directory, with several.
    errands: Vec<Crew>,
    /// One per log directory.
    write_back: Vec<Crew>,
    housekeeper: Crew,
    /// One per log directory.
    cleaners: Vec<Crew>,
    mover: Crew,
    scrubber: Crew,
    states: Vec<Crew>,
    /// With several log directories.
    waker: Crew,
    cold_reads: Crew,
    _fatal: Crew,
}

impl Crews {
    pub(super) fn start(
        broker: &Arc<Broker>,
        driver: ControllerDriver,
        failed: watch::Sender<Option<Arc<EndError>>>,
    ) -> Result<Crews, StartError> {
        let fatal = report_fatal_error(broker, failed.clone())?;
        let flushers = flushers(broker)?;
        let openers = openers(broker)?;
        let write_back = write_back(broker)?;
        let errands = errands(broker)?;
        let publisher = publisher(broker, &driver)?;
        let controller = controller(broker, driver, failed)?;
        Ok(Crews {
            controller,
            publisher,
            followers: None,
            couriers: None,
            isr: Crew::new(),
            elections: Crew::new(),
            probes: Crew::new(),
            groups: Crew::new(),
            transactions: Crew::new(),
            images: Crew::new(),
            flushers,
            openers,
            schemas: schemas(broker)?,
            errands,
            write_back,
            housekeeper: Crew::new(),
            cleaners: Vec::new(),
            mover: Crew::new(),
            scrubber: Crew::new(),
            states: Vec::new(),
            waker: Crew::new(),
            cold_reads: Crew::new(),
            _fatal: fatal,
        })
    }

    /// Ends them in this order. Threads that wait for a disk that hangs are left behind.
    pub(super) fn stop(&mut self, until: Instant) {
        drop(self.followers.take());
        drop(self.couriers.take());
        let flushers = self.flushers.iter_mut().map(|crew| ("flush", crew));
        let write_back = self.write_back.iter_mut().map(|crew| ("write-back", crew));
        let errands = self.errands.iter_mut().map(|crew| ("errands", crew));
        let cleaners = self.cleaners.iter_mut().map(|crew| ("cleaner", crew));
        let first = [
            ("isr", &mut self.isr),
            ("elections", &mut self.elections),
            ("groups", &mut self.groups),
            ("transactions", &mut self.transactions),
            ("controller", &mut self.controller),
            ("publisher", &mut self.publisher),
            ("schemas", &mut self.schemas),
            ("openers", &mut self.openers),
        ];
        let last = [
            ("housekeeper", &mut self.housekeeper),
            ("images", &mut self.images),
            ("mover", &mut self.mover),
            ("scrubber", &mut self.scrubber),
            ("waker", &mut self.waker),
            ("probes", &mut self.probes),
        ];
        let all = first
            .into_iter()
            .chain(errands)
            .chain(write_back)
            .chain(flushers);
        let states = self.states.iter_mut().map(|crew| ("state", crew));
        for (name, crew) in all.chain(last).chain(cleaners).chain(states) {
            if !crew.stop_until(until) {
                tracing::error!(
                    threads = name,
                    "threads were left behind because they did not end: a disk hangs"
                );
            }
        }
    }

    /// Those that work on opened logs.
    pub(super) fn after_recovery(&mut self, broker: &Arc<Broker>) -> Result<(), StartError> {
        self.housekeeper(broker)?;
        self.images(broker)?;
        // Before the cleaners: these guard tombstones.
        self.states = super::state::crews(broker).map_err(StartError::Threads)?;
        self.cleaners(broker)?;
        self.mover(broker)?;
        self.scrubber(broker)?;
        match broker.config.has_company() {
            true => self.replication(broker),
            false => Ok(()),
        }
    }

    fn replication(&mut self, broker: &Arc<Broker>) -> Result<(), StartError> {
        self.followers = Some(Followers::start(broker).map_err(StartError::Threads)?);
        let couriers = CourierThreads::start(broker).map_err(StartError::Threads)?;
        self.couriers = Some(couriers);
        self.probes(broker)?;
        self.isr = Crew::woken_by(broker.replicas.isr_changes.notifier());
        let (leader, mut next_round) = (Arc::clone(broker), broker.clock.now());
        let mut seen = Offset(-1);
        let work = move || {
            let now = leader.clock.now();
            let is_round = now >= next_round;
            if is_round {
                next_round = now + ISR_ROUND;
                for report in leading::reports_of_logs(&leader) {
                    leader.controller.submit(report, Box::new(drop));
                }
            }
            leading::propose_isr(&leader, is_round, now);
            let known = leader.metadata.image().applied;
            if is_round && std::mem::replace(&mut seen, known) != known {
                leading::grow_internal_topics(&leader);
            }
            Some(next_round)
        };
        self.isr.add("isr", work).map_err(StartError::Threads)?;
        let elected = Arc::clone(broker);
        let mut is_first = true;
        let work = move || {
            if !std::mem::take(&mut is_first) {
                leading::elect_preferred(&elected);
            }
            let config = elected.live_config();
            let seconds = config.replication.leader_check_interval_seconds;
            Some(elected.clock.now() + Duration::from_secs(seconds))
        };
        self.elections
            .add("elections", work)
            .map_err(StartError::Threads)
    }

    fn probes(&mut self, broker: &Arc<Broker>) -> Result<(), StartError> {
        for (n, dir) in broker.replicas.log_dirs.iter().enumerate() {
            run_on(
                &mut self.probes,
                broker,
                &format!("probe-{n}"),
                broker.replicas.disk_probe_task(dir),
            )?;
        }
        Ok(())
    }

    /// Nobody waits for it: it works for the next start.
    fn images(&mut self, broker: &Arc<Broker>) -> Result<(), StartError> {
        let task = broker.coordinators.groups.state_store_task();
        self.images
            .add_task("images", task)
            .map_err(StartError::Threads)
    }

    /// The clock of the groups: sessions, rebalances, offsets that expire.
    pub(super) fn groups(&mut self, broker: &Arc<Broker>) -> Result<(), StartError> {
        self.transactions(broker)?;
        let task = broker.coordinators.groups.timer_task();
        self.groups
            .add_task("groups", task)
            .map_err(StartError::Threads)
    }

    /// Tells partitions how transactions ended, and ends those that are open for too long.
    fn transactions(&mut self, broker: &Arc<Broker>) -> Result<(), StartError> {
        let task = broker.coordinators.transactions.timer_task();
        self.transactions
            .add_task("transactions", task)
            .map_err(StartError::Threads)
    }

    fn cleaners(&mut self, broker: &Arc<Broker>) -> Result<(), StartError> {
        for (name, scope) in scopes(broker, "cleaner") {
            self.cleaners
                .push(crew_of(broker, &name, broker.replicas.cleaner_task(scope))?);
        }
        Ok(())
    }

    /// A network thread that takes one event from the system and then waits for its disk does not
    /// tell the others that one of them must watch the sockets now. So one of those that sleep is
    /// woken now and then; before it sleeps again it watches.
    pub(super) fn keep_awake(
        &mut self,
        broker: &Broker,
        runtime: &Runtime,
    ) -> Result<(), StartError> {
        if !broker.replicas.log_dirs.are_several() {
            return Ok(());
        }
        let (clock, handle) = (Arc::clone(&broker.clock), runtime.handle().clone());
        let work = move || {
            drop(handle.spawn(std::future::ready(())));
            Some(clock.now() + WAKE_INTERVAL)
        };
        self.waker.add("waker", work).map_err(StartError::Threads)
    }

    fn mover(&mut self, broker: &Arc<Broker>) -> Result<(), StartError> {
        if broker.replicas.log_dirs.are_several() {
            self.mover = crew_of(broker, "mover", broker.replicas.mover_task())?;
        }
        Ok(())
    }

    fn scrubber(&mut self, broker: &Arc<Broker>) -> Result<(), StartError> {
        for (name, scope) in scopes(broker, "scrubber") {
            run_on(
                &mut self.scrubber,
                broker,
                &name,
                broker.replicas.scrubber_task(scope),
            )?;
        }
        Ok(())
    }

    fn housekeeper(&mut self, broker: &Arc<Broker>) -> Result<(), StartError> {
        for (n, dir) in broker.replicas.log_dirs.iter().enumerate() {
            let task = broker
                .replicas
                .housekeeper_task(Scope::One(Arc::clone(dir)));
            if n == 0 {
                self.housekeeper = Crew::woken_by(task.notifier().unwrap_or_default());
            }
            run_on(
                &mut self.housekeeper,
                broker,
                &format!("housekeeper-{n}"),
                task,
            )?;
        }
        Ok(())
    }

    /// Hands each cold read to the runtime's pool of threads that may block.
    pub(super) fn serve_cold_reads(
        &mut self,
        broker: &Arc<Broker>,
        runtime: &Runtime,
    ) -> Result<(), StartError> {
        let broker = Arc::clone(broker);
        let handle = runtime.handle().clone();
        self.cold_reads = Crew::woken_by(broker.replicas.cold_reads.serve());
        let work = move || {
            let mut task = broker.replicas.cold_read_task();
            let executor = OnThread(Arc::clone(&broker));
            #[allow(clippy::disallowed_methods)] // reads that block have a pool of their own
            handle.spawn_blocking(move || ottla_broker::panics::catch(|| task.run(&executor)));
            Some(broker.clock.now() + LONG)
        };
        self.cold_reads
            .add("cold-reads", work)
            .map_err(StartError::Threads)
    }
}

fn report_fatal_error(
    broker: &Broker,
    failed: watch::Sender<Option<Arc<EndError>>>,
) -> Result<Crew, StartError> {
    let fatal = Arc::clone(&broker.replicas.fatal);
    let clock = Arc::clone(&broker.clock);
    let mut crew = Crew::woken_by(fatal.notifier());
    let work = move || {
        let Some(why) = fatal.get() else {
            return Some(clock.now() + LONG);
        };
        tracing::error!("the broker ends: {why}");
        failed.send_replace(Some(Arc::new(EndError::LogDirs(why.to_owned()))));
        None
    };
    crew.add("fatal", work).map_err(StartError::Threads)?;
    Ok(crew)
}

/// Logs are opened and coordinators loaded here: elections do not wait for that.
fn publisher(broker: &Arc<Broker>, driver: &ControllerDriver) -> Result<Crew, StartError> {
    let mut crew = Crew::new();
    let (bell, mailbox) = (crew.bell(), Arc::clone(driver.mailbox()));
    mailbox.publisher.on_step(move || bell.ring());
    let broker = Arc::clone(broker);
    let work = move || {
        let now = broker.clock.now();
        mailbox.publisher.run(&broker, now);
        Some(now + LONG)
    };
    crew.add("metadata", work).map_err(StartError::Threads)?;
    Ok(crew)
}

/// The thread of the metadata: its failure is the end of the process, except where the disk can
/// still be read.
fn controller(
    broker: &Arc<Broker>,
    mut driver: ControllerDriver,
    failed: watch::Sender<Option<Arc<EndError>>>,
) -> Result<Crew, StartError> {
    let mut controller = Crew::new();
    let bell = controller.bell();
    driver.mailbox().on_post(move || bell.ring());
    let served = Arc::clone(broker);
    let work = move || {
        let (now, now_ms) = (served.clock.now(), served.clock.wall_ms());
        match driver.turn(now, now_ms) {
            Ok(()) => Some(driver.next_tick()),
            // Readers are served as long as the disk can be read; it takes no writes again
            // before it was repaired, and then the broker is started anew.
            Err(error) if error.is_of_a_read_only_disk() => {
                tracing::error!(
                    %error,
                    "the disk of the metadata log is read-only: until the broker is started \
                     again with a disk that takes writes, nothing can be changed"
                );
                None
            }
            Err(error) => {
                tracing::error!(%error, "the controller has stopped");
                failed.send_replace(Some(Arc::new(error.into())));
                None
            }
        }
    };
    controller
        .add("controller", work)
        .map_err(StartError::Threads)?;
    Ok(controller)
}

/// The threads of each directory that may wait for its disk, for flushes and again for reads.
pub(super) fn io_share(broker: &Broker) -> usize {
    let most = broker.config.io_threads.max(1);
    let dirs = broker.replicas.log_dirs.iter().len();
    most.div_ceil(dirs).max(SHARE_MIN).min(most)
}

/// A crew for each log directory, which shares nothing with the others, and a thread for what
/// belongs to none.
fn flushers(broker: &Arc<Broker>) -> Result<Vec<Crew>, StartError> {
    let dirs = broker.replicas.log_dirs.iter().len();
    let threads = io_share(broker);
    broker.replicas.flush.shared_by(threads);
    (0..broker.replicas.flush.lines())
        .map(|line| match line < dirs {
            true => line_of_flushers(broker, line, threads),
            false => line_of_flushers(broker, line, 1),
        })
        .collect()
}

fn line_of_flushers(broker: &Arc<Broker>, line: usize, threads: usize) -> Result<Crew, StartError> {
    let task = || broker.replicas.flush_task(line);
    let mut crew = Crew::woken_by(task().notifier().unwrap_or_default());
    for n in 0..threads {
        run_on(&mut crew, broker, &format!("flush-{line}-{n}"), task())?;
    }
    Ok(crew)
}

/// As many as there are cores: codecs need nothing else.
fn openers(broker: &Arc<Broker>) -> Result<Crew, StartError> {
    let mut openers = Crew::new();
    let bell = openers.bell();
    broker.openers.on_push(move || bell.ring());
    for n in 0..cores() {
        let broker = Arc::clone(broker);
        let work = move || {
            while broker.openers.run_one() {}
            Some(broker.clock.now() + LONG)
        };
        openers
            .add(&format!("open-{n}"), work)
            .map_err(StartError::Threads)?;
    }
    Ok(openers)
}

fn schemas(broker: &Arc<Broker>) -> Result<Crew, StartError> {
    let (mut crew, broker) = (Crew::new(), Arc::clone(broker));
    let bell = crew.bell();
    broker.schemas.on_doubt(move || bell.ring());
    let work = move || {
        broker.schemas.settle_doubts();
        Some(broker.clock.now() + LONG)
    };
    crew.add("schema-ids", work).map_err(StartError::Threads)?;
    Ok(crew)
}

/// One per directory: it waits for the disk most of the time, and a disk needs no more to be busy.
fn write_back(broker: &Arc<Broker>) -> Result<Vec<Crew>, StartError> {
    let dirs = broker.replicas.log_dirs.iter().enumerate();
    dirs.map(|(n, dir)| {
        crew_of(
            broker,
            &format!("write-back-{n}"),
            broker.replicas.write_back_task(dir),
        )
    })
    .collect()
}

/// One per directory, for what the controller's thread wants of its disk; with one directory that
/// thread does it itself.
fn errands(broker: &Arc<Broker>) -> Result<Vec<Crew>, StartError> {
    let dirs = broker.replicas.log_dirs.iter().enumerate();
    let dirs = dirs.filter(|_| broker.replicas.log_dirs.are_several());
    dirs.map(|(n, dir)| {
        crew_of(
            broker,
            &format!("errands-{n}"),
            broker.replicas.disk_queue_task(dir),
        )
    })
    .collect()
}
