//! One simulated broker: the real cores on a simulated disk, without a thread.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use ottla_broker::boot::{self, Home};
use ottla_broker::broker::Broker;
use ottla_broker::controller_driver::ControllerDriver;
use ottla_config::Config;
use ottla_metrics::Metrics;
use ottla_replica::clock::Clock;
use ottla_replica::housekeeper::Housekeeper;
use ottla_replica::recovery::Recovery;
use ottla_replica::scope::Scope;
use ottla_replica::shutdown;
use ottla_replica::task::{Executor, Task as _};
use ottla_storage::disk::Disk;
use ottla_storage::image::ImageHome;
use ottla_storage::layout;
use rand::Rng;
use rand::rngs::StdRng;

use crate::clock::SimClock;

pub(crate) struct Node {
    pub(crate) broker: Arc<Broker>,
    driver: ControllerDriver,
    housekeeper: Housekeeper,
    next_housekeeping: Instant,
}

/// Runs tasks at a virtual time, without throttling.
pub(crate) struct At(pub(crate) Instant);

impl Executor for At {
    fn now(&self) -> Instant {
        self.0
    }

    fn is_stopping(&self) -> bool {
        false
    }

    fn sleep(&self, _: Duration) -> bool {
        true
    }
}

/// What a broker is put on.
pub(crate) struct Seams {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) images: Arc<dyn ImageHome>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) zeros_from_bytes: u32,
}

/// The `ottla.journal.bytes` of a seed: mostly a journal that is recycled all the time, or seldom.
pub(crate) fn journal_bytes(seed: u64) -> &'static str {
    ["20000", "100000", "0", "1000000", "50000"][(seed % 5) as usize]
}

impl Node {
    /// Starts a broker on what is on the disk. The text says why it did not start.
    pub(crate) fn boot(
        config: &Arc<Config>,
        seams: Seams,
        clock: &Arc<SimClock>,
        rng: &mut StdRng,
    ) -> Result<Node, String> {
        let clock = Arc::clone(clock) as Arc<dyn Clock>;
        let (wanted, new) = (boot::wanted(config), boot::new_ids(rng));
        let (identity, _) =
            layout::prepare(&*seams.disk, &wanted, &new).map_err(|error| error.to_string())?;
        let home = Home {
            images: Some(seams.images),
            ..Home::single("simulated", seams.disk, &identity)
        };
        let (broker, driver) = boot::boot(
            config,
            &home,
            boot::Environment {
                clock,
                metrics: seams.metrics,
                certificates: Arc::default(),
                services: Default::default(),
            },
            rng,
            |listener| listener.port,
            None,
        )
        .map_err(|error| error.to_string())?;
        Node::open(broker, driver, seams.zeros_from_bytes)
    }

    /// Opens the logs of a broker that is registered.
    pub(crate) fn open(
        broker: Arc<Broker>,
        driver: ControllerDriver,
        zeros_from_bytes: u32,
    ) -> Result<Node, String> {
        let from_bytes = &broker.replicas.zeros_from_bytes;
        from_bytes.store(zeros_from_bytes, Ordering::Relaxed);
        let image = broker.metadata.image();
        // The world carries them out in its turns.
        broker.replicas.cold_reads.serve();
        let recovery = Recovery::begin(
            &broker.replicas,
            broker.partition_listener(),
            &image,
            Arc::default(),
        )
        .map_err(|error| error.to_string())?;
        while recovery.open_next() {}
        recovery.finish();
        let now = broker.clock.now();
        let housekeeper = broker.replicas.housekeeper_task(Scope::All);
        Ok(Node {
            broker,
            driver,
            housekeeper,
            next_housekeeping: now,
        })
    }

    /// Lets the controller work. An error means that this broker has ended.
    pub(crate) fn run_controller(&mut self) -> Result<(), String> {
        if let Some(why) = self.broker.replicas.fatal.get() {
            return Err(why.to_owned());
        }
        let (now, now_ms) = (self.broker.clock.now(), self.broker.clock.wall_ms());
        self.driver
            .run_once(&self.broker, now, now_ms)
            .map_err(|error| error.to_string())
    }

    /// Carries out one queued piece of disk work, if there is any.
    pub(crate) fn run_flusher(&mut self, rng: &mut StdRng) {
        // Flusher threads race: now and then the second job is done before the first.
        match self.broker.replicas.flush.take() {
            Some(first) if rng.random_bool(0.2) => {
                if let Some(second) = self.broker.replicas.flush.take() {
                    self.broker.replicas.flush.run(second);
                }
                self.broker.replicas.flush.run(first);
            }
            Some(job) => self.broker.replicas.flush.run(job),
            None => {}
        }
    }

    /// Carries out one read that waits for the disk, if there is any.
    pub(crate) fn run_cold_read(&self) {
        self.broker.replicas.cold_reads.run_one();
    }

    /// Timers and housekeeping that are due.
    pub(crate) fn tick(&mut self) {
        let now = self.broker.clock.now();
        self.broker.replicas.flush.ring_timers(now);
        self.broker.coordinators.groups.run_timers(now);
        self.broker.coordinators.transactions.run_timers(now);
        self.broker.coordinators.groups.update_state_store(now);
        if now >= self.next_housekeeping {
            self.next_housekeeping = self.housekeeper.run(&At(now)).unwrap_or(now);
        }
    }

    /// Ends as an operator would end it; false when the disk did not let it.
    pub(crate) fn stop(mut self) -> bool {
        self.driver.stop();
        while let Some(job) = self.broker.replicas.flush.take() {
            self.broker.replicas.flush.run(job);
        }
        self.broker.coordinators.groups.close_state_store();
        let partitions = self.broker.replicas.partitions.all();
        let failed = partitions
            .iter()
            .filter(|partition| partition.close().is_err())
            .count();
        shutdown::finish(&self.broker.replicas, failed).is_ok()
    }
}
