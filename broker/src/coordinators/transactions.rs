//! Hosts the transaction coordinators: one machine per partition of `__transaction_state` that this
//! broker leads, with the partition's log as its journal.
//!
//! A command is carried out under its shard's lock and answered when what it wrote is committed
//! (`command.rs`). Once it is committed how a transaction ends, its partitions are told
//! (`endings.rs`): by the request that waits for it, as far as that can at once, and by
//! [`Transactions::run`], which whoever owns the broker calls whenever
//! [`Transactions::on_news`] rings. Lock order: a shard, then a group's shard, then a partition.

pub mod command;
mod committing;
mod endings;
pub mod participants;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use ottla_coordinator::transactions::{
    Scene, TransactionLimits, TransactionRecord, TransactionValue,
};
use ottla_coordinator::{TRANSACTIONS_TOPIC, TransactionCoordinator};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::types::Offset;
use ottla_replica::clock::Clock;
use ottla_replica::partition::Partition;
use ottla_replica::partition::map::HostedTopic;
use ottla_replica::purgatory::{ConnectionSignal, Waiter};
use ottla_replica::sync::Mutex;

use crate::broker::Broker;
use crate::coordinators::journal::LogJournal;
use crate::coordinators::replay::{Entry, ReplayError, to_log_end};
use crate::coordinators::shards::{self, Hosted, Shards};
use crate::steady_clock::SteadyClock;
use endings::{Answered, Telling};

/// One coordinator and its partition.
pub type Shard = shards::Shard<Inner>;

pub struct Inner {
    machine: TransactionCoordinator,
    /// The end of what the machine has written.
    end: Offset,
    /// False once another broker looks after its ids.
    open: bool,
    /// Transactions whose partitions are being told how they ended.
    endings: BTreeMap<Arc<str>, Telling>,
    /// Requests that wait until an id has nothing open any more.
    waiting: BTreeMap<Arc<str>, Vec<Arc<Waiter>>>,
}

/// When [`Transactions::run`] comes by itself. To wake its thread for each transaction would cost
/// as much as the transaction's markers.
#[derive(Default)]
struct Plan {
    /// `None` while it runs, too.
    next: Option<Instant>,
    /// A transaction has ended since its last round.
    is_busy: bool,
}

type Ring = Box<dyn Fn() + Send + Sync>;

/// The transaction coordinators of this broker.
pub struct Transactions {
    shards: Shards<Inner>,
    news: Arc<ConnectionSignal>,
    on_news: Arc<OnceLock<Ring>>,
    /// What other brokers have said of markers.
    answers: Arc<Mutex<Vec<Answered>>>,
    plan: Mutex<Plan>,
    time: SteadyClock,
}

impl Transactions {
    pub fn new(clock: &dyn Clock) -> Transactions {
        let on_news: Arc<OnceLock<Ring>> = Arc::default();
        let ring = Arc::clone(&on_news);
        Transactions {
            shards: Shards::new(),
            news: ConnectionSignal::new(move || {
                if let Some(ring) = ring.get() {
                    ring();
                }
            }),
            on_news,
            answers: Arc::new(Mutex::new(Vec::new())),
            plan: Mutex::new(Plan::default()),
            time: SteadyClock::new(clock),
        }
    }

    /// `ring` is called when [`Transactions::run`] has something to do; it must not block.
    pub fn on_news(&self, ring: impl Fn() + Send + Sync + 'static) {
        let _ = self.on_news.set(Box::new(ring));
    }

    /// Sees to it that [`Transactions::run`] is called by then.
    fn look_by(&self, at: Instant, has_ended: bool) {
        let mut plan = self.plan.lock();
        plan.is_busy |= has_ended;
        if plan.next.is_none_or(|next| next > at) {
            drop(plan);
            self.news.raise();
        }
    }

    /// Loads the coordinators of partitions that are led here from now on.
    pub fn host(&self, broker: &Arc<Broker>, topic: &HostedTopic) {
        let load = |partition: &Arc<Partition>| Inner::load(broker, partition);
        if self.shards.host(broker, topic, load) {
            self.news.raise();
        }
    }

    fn load(&self, broker: &Broker, partition: &Arc<Partition>) -> Result<Inner, ReplayError> {
        let mut machine = TransactionCoordinator::new();
        let (_, end) = to_log_end(partition, None, &mut |entry| {
            replay(partition, &mut machine, entry)
        })?;
        machine.finish_loading(self.time.ms(broker.clock.now()));
        let endings = machine.endings().into_iter();
        let endings = endings.filter_map(|id| {
            let telling = Telling::new(machine.ending(&id)?, end);
            Some((id, telling))
        });
        Ok(Inner {
            endings: endings.collect(),
            machine,
            end,
            open: true,
            waiting: BTreeMap::new(),
        })
    }

    /// The topic is deleted.
    pub fn unhost(&self, topic: &str) {
        self.shards.unhost(topic);
    }

    /// The coordinator of an id, when it is here.
    pub fn of(&self, broker: &Broker, id: &str) -> Result<Arc<Shard>, ErrorCode> {
        self.shards.of(id, broker.coordinators.are_loading())
    }

    /// Looks at every id of the coordinators here; some may still be loaded.
    pub fn for_each(&self, mut look: impl FnMut(&str, &TransactionValue)) {
        for shard in self.shards.all() {
            let inner = shard.inner.lock();
            inner.machine.list().for_each(|(id, value)| look(id, value));
        }
    }

    /// What is known of an id.
    pub fn describe(&self, broker: &Broker, id: &str) -> Result<TransactionValue, ErrorCode> {
        let topics = &broker.metadata.image().topics;
        if topics.by_name(TRANSACTIONS_TOPIC).is_none() {
            return Err(ErrorCode::TRANSACTIONAL_ID_NOT_FOUND);
        }
        let shard = self.of(broker, id)?;
        let inner = shard.inner.lock();
        let known = inner.machine.describe(id).cloned();
        known.ok_or(ErrorCode::TRANSACTIONAL_ID_NOT_FOUND)
    }

    pub fn now_ms(&self, now: Instant) -> i64 {
        self.time.ms(now)
    }

    /// Runs one command on a locked shard's machine; answers wait for what it writes.
    fn turn<T>(
        &self,
        broker: &Broker,
        shard: &Shard,
        inner: &mut Inner,
        now: Instant,
        command: impl FnOnce(&mut TransactionCoordinator, &mut Scene<'_>) -> T,
    ) -> T {
        let mut journal = LogJournal::new(broker, shard, now);
        let result = self.in_scene(broker, &mut journal, now, |scene| {
            command(&mut inner.machine, scene)
        });
        inner.end = journal.end().unwrap_or(inner.end);
        result
    }

    fn in_scene<T>(
        &self,
        broker: &Broker,
        journal: &mut LogJournal<'_>,
        now: Instant,
        act: impl FnOnce(&mut Scene<'_>) -> T,
    ) -> T {
        let config = broker.live_config();
        act(&mut Scene {
            now_ms: self.time.ms(now),
            // Read under the lock: whoever has looked for open commits sees no earlier stamp later.
            wall_ms: broker.clock.wall_ms(),
            limits: TransactionLimits {
                max_timeout_ms: config.transactions.max_timeout_ms,
                id_expiration_ms: config.transactions.id_expiration_ms,
            },
            journal,
            new_producer_id: &mut || broker.producer_ids.take(),
        })
    }
}

fn replay(partition: &Arc<Partition>, machine: &mut TransactionCoordinator, entry: Entry<'_>) {
    let Entry::Record { key, value, .. } = entry else {
        return;
    };
    match TransactionRecord::decode(key, value) {
        Ok(Some(record)) => machine.replay(record),
        Ok(None) => tracing::debug!(?partition, "passed over a record of another kind"),
        Err(error) => {
            tracing::warn!(?partition, %error, "a record of a transaction was passed over");
        }
    }
}

impl Hosted for Inner {
    const TOPIC: &str = TRANSACTIONS_TOPIC;

    fn close(&mut self) -> Box<dyn FnOnce()> {
        self.open = false;
        let waiting = std::mem::take(&mut self.waiting);
        Box::new(move || waiting.values().flatten().for_each(|waiter| waiter.fire()))
    }

    fn load(broker: &Broker, partition: &Arc<Partition>) -> Option<Inner> {
        let failed = |error| tracing::error!(?partition, %error, "transactions cannot be loaded");
        let loaded = broker.transactions.load(broker, partition);
        loaded.map_err(failed).ok()
    }

    fn wake_timers(broker: &Broker) {
        broker.transactions.news.raise();
    }
}

impl Inner {
    fn wait(&mut self, id: &Arc<str>, waiter: &Arc<Waiter>) {
        let waiting = self.waiting.entry(Arc::clone(id)).or_default();
        waiting.push(Arc::clone(waiter));
    }

    /// How a transaction ends is written down: its partitions are told once that is committed.
    fn note_ending(&mut self, id: &str) -> bool {
        let Some(ending) = self.machine.ending(id) else {
            return false;
        };
        if self.endings.contains_key(id) {
            return false;
        }
        let telling = Telling::new(ending, self.end);
        self.endings.insert(Arc::from(id), telling);
        true
    }
}
