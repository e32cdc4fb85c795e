//! Tells the partitions of a transaction how it ended: a marker in each, written here or by the
//! broker that leads there, again and again until it is committed. Then the coordinator's log says
//! that the transaction is over.
//!
//! Nothing is told before it is certain: the coordinator's own record is committed first. Another
//! broker that takes over finds that record and begins from the start; a partition that has its
//! marker already is told once more.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_coordinator::transactions::{Ending, Generation, Producer};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::types::{BrokerId, Offset};
use ottla_replica::partition::{Epochs, Partition, Promise};
use ottla_replica::purgatory::{LOOK_AGAIN, ProduceWait, Waiter};
use ottla_storage::log::Marker;

use super::participants::{WireMarker, WireMarkerResults, mark};
use super::{Inner, Shard, Transactions};
use crate::broker::Broker;
use crate::coordinators::journal::LogJournal;
use crate::couriers::Errand;
use crate::errors::ToErrorCode;

/// Before a partition that could not be told is told again.
const AGAIN: Duration = Duration::from_millis(50);

/// While transactions end, a round is never further away than this.
pub(super) const SOON: Duration = Duration::from_millis(20);

type Key = (String, i32);

/// One transaction whose end is written down.
pub(super) struct Telling {
    ending: Ending,
    /// The end is certain when the coordinator's log is committed up to there.
    after: Offset,
    is_certain: bool,
    left: BTreeMap<Key, Progress>,
}

enum Progress {
    Due,
    /// Something was in the way.
    Later(Instant),
    Written(Arc<Partition>, Promise),
    /// Another broker was asked to.
    Asked,
}

/// What another broker did.
pub(super) struct Answered {
    shard: i32,
    id: Arc<str>,
    producer: Producer,
    partition: Key,
    error: ErrorCode,
}

/// What a round looks at and leaves behind.
struct Round<'a> {
    broker: &'a Arc<Broker>,
    transactions: &'a Transactions,
    now: Instant,
    now_ms: i64,
    next: Option<Instant>,
}

impl<'a> Round<'a> {
    fn new(broker: &'a Arc<Broker>, now: Instant) -> Round<'a> {
        Round {
            broker,
            transactions: &broker.transactions,
            now,
            now_ms: broker.clock.wall_ms(),
            next: None,
        }
    }

    fn come_back(&mut self, at: Instant) {
        self.next = Some(self.next.map_or(at, |next| next.min(at)));
    }

    /// True when it has come true; otherwise somebody rings.
    fn is_kept(&mut self, partition: &Partition, promise: Promise) -> Result<bool, ErrorCode> {
        let wait = ProduceWait::new(Waiter::new(&self.transactions.news));
        let kept = partition.is_kept(promise);
        if matches!(kept, Ok(false)) && partition.watch_promise(promise, &wait) {
            self.come_back(self.now + LOOK_AGAIN);
            return Ok(false);
        }
        partition
            .is_kept(promise)
            .map_err(|error| error.error_code())
    }
}

impl Transactions {
    /// Goes on with everything that is under way, and aborts what is open for too long; returns
    /// when it wants to be called again, if no news come before.
    pub fn run(&self, broker: &Arc<Broker>, now: Instant) -> Option<Instant> {
        self.news.take();
        let mut answers = std::mem::take(&mut *self.answers.lock());
        let mut round = Round::new(broker, now);
        if std::mem::take(&mut *self.plan.lock()).is_busy {
            round.come_back(now + SOON);
        }
        for shard in self.shards.all() {
            if !shard.answers() {
                round.come_back(now + LOOK_AGAIN);
                continue;
            }
            let mut inner = shard.inner.lock();
            let index = shard.partition.index;
            for answer in answers.extract_if(.., |answer| answer.shard == index) {
                inner.answered(answer, now);
            }
            self.time_passes(&shard, &mut inner, &mut round);
            for (id, telling) in std::mem::take(&mut inner.endings) {
                self.go_on((&shard, &mut inner), id, telling, &mut round);
            }
            if let Some(at_ms) = inner.machine.next_deadline_ms() {
                round.come_back(self.time.instant(at_ms));
            }
        }
        self.plan.lock().next = round.next;
        round.next
    }

    /// What a round would do for one id.
    pub(super) fn tell_now(
        &self,
        broker: &Arc<Broker>,
        (shard, inner): (&Shard, &mut Inner),
        id: &str,
        now: Instant,
    ) {
        if let Some((id, telling)) = inner.endings.remove_entry(id) {
            let mut round = Round::new(broker, now);
            self.go_on((shard, inner), id, telling, &mut round);
            if let Some(at) = round.next {
                self.look_by(at, false);
            }
        }
    }

    fn go_on(
        &self,
        (shard, inner): (&Shard, &mut Inner),
        id: Arc<str>,
        mut telling: Telling,
        round: &mut Round<'_>,
    ) {
        telling.go_on(shard, &id, round);
        if !telling.is_over() || !self.end(shard, inner, &id, &telling, round) {
            inner.endings.insert(id, telling);
        }
    }

    fn time_passes(&self, shard: &Shard, inner: &mut Inner, round: &mut Round<'_>) {
        let due = inner.machine.next_deadline_ms();
        if due.is_none_or(|at_ms| at_ms > self.time.ms(round.now)) {
            return;
        }
        let aborted = self.turn(round.broker, shard, inner, round.now, |machine, scene| {
            machine.tick(scene)
        });
        for id in aborted {
            tracing::info!(%id, "a transaction was aborted because it was open for too long");
            inner.note_ending(&id);
        }
    }

    /// All partitions know: the log says so, and who waits goes on. Nobody waits for that record:
    /// were it lost, the partitions would only be told once more.
    fn end(
        &self,
        shard: &Shard,
        inner: &mut Inner,
        id: &Arc<str>,
        telling: &Telling,
        round: &mut Round<'_>,
    ) -> bool {
        let producer = telling.ending.producer;
        let mut journal = LogJournal::new(round.broker, shard, round.now).unhurried();
        let ended = self.in_scene(round.broker, &mut journal, round.now, |scene| {
            inner.machine.ended(scene, id, producer)
        });
        if ended.is_err() {
            round.come_back(round.now + AGAIN);
            return false;
        }
        if let Some(at_ms) = inner.machine.next_deadline_ms() {
            round.come_back(self.time.instant(at_ms));
        }
        let waiting = inner.waiting.remove(id).unwrap_or_default();
        waiting.iter().for_each(|waiter| waiter.fire());
        true
    }
}

impl Inner {
    fn answered(&mut self, answer: Answered, now: Instant) {
        let telling = self.endings.get_mut(&answer.id);
        let Some(telling) = telling.filter(|one| one.ending.producer == answer.producer) else {
            return;
        };
        telling.told(answer.partition, answer.error, now);
    }
}

impl Telling {
    pub(super) fn new(ending: Ending, after: Offset) -> Telling {
        let partitions = ending.partitions.iter();
        let left = partitions.map(|(topic, index)| ((topic.to_owned(), index), Progress::Due));
        Telling {
            left: left.collect(),
            ending,
            after,
            is_certain: false,
        }
    }

    fn is_over(&self) -> bool {
        self.is_certain && self.left.is_empty()
    }

    fn told(&mut self, partition: Key, error: ErrorCode, now: Instant) {
        match error {
            // A newer epoch is there: whoever wrote that has ended this transaction, too.
            ErrorCode::NONE
            | ErrorCode::INVALID_PRODUCER_EPOCH
            | ErrorCode::TRANSACTION_COORDINATOR_FENCED => {
                self.left.remove(&partition);
            }
            _ => {
                self.left.insert(partition, Progress::Later(now + AGAIN));
            }
        }
    }

    fn go_on(&mut self, shard: &Shard, id: &Arc<str>, round: &mut Round<'_>) {
        if !self.is_certain {
            match round.is_kept(&shard.partition, shard.promise(self.after)) {
                Ok(true) => self.is_certain = true,
                Ok(false) => return,
                // Another broker leads there, or will.
                Err(_) => return round.come_back(round.now + LOOK_AGAIN),
            }
        }
        let marker = self.marker(shard);
        let mut elsewhere: BTreeMap<BrokerId, Vec<Key>> = BTreeMap::new();
        let keys: Vec<Key> = self.left.keys().cloned().collect();
        for key in keys {
            let is_due = match self.left.get(&key) {
                Some(Progress::Due) => true,
                Some(Progress::Later(at)) if *at > round.now => {
                    round.come_back(*at);
                    false
                }
                Some(Progress::Later(_)) => true,
                Some(Progress::Written(..) | Progress::Asked) | None => false,
            };
            if is_due {
                self.tell(&key, marker, round, &mut elsewhere);
            }
            self.look_at(&key, round);
        }
        for (leader, partitions) in elsewhere {
            self.ask(shard, id, (leader, partitions), round);
        }
    }

    fn marker(&self, shard: &Shard) -> (Marker, Epochs) {
        let marker = Marker {
            producer_id: self.ending.producer.id,
            producer_epoch: self.ending.producer.epoch,
            committed: self.ending.committed,
            coordinator_epoch: shard.leader_epoch.0,
            stamp_ms: Some(self.ending.stamp_ms),
        };
        let epochs = match self.ending.generation {
            Generation::Explicit => Epochs::Shared(Some(self.after.0)),
            Generation::Implicit => Epochs::OneEach,
        };
        (marker, epochs)
    }

    /// Writes the marker, or finds out who has to.
    fn tell(
        &mut self,
        key: &Key,
        (marker, epochs): (Marker, Epochs),
        round: &mut Round<'_>,
        elsewhere: &mut BTreeMap<BrokerId, Vec<Key>>,
    ) {
        let image = round.broker.metadata.image();
        let topic = image.topics.by_name(&key.0);
        let Some(partition) = topic.and_then(|topic| topic.partition(key.1)) else {
            // It is deleted, and with it what the transaction wrote there.
            self.left.remove(key);
            return;
        };
        if partition.leader != round.broker.node_id {
            if partition.leader == BrokerId::NONE {
                self.told(key.clone(), ErrorCode::LEADER_NOT_AVAILABLE, round.now);
                return round.come_back(round.now + AGAIN);
            }
            let there = elsewhere.entry(partition.leader).or_default();
            return there.push(key.clone());
        }
        let times = (round.now, round.now_ms);
        match mark(round.broker, (&key.0, key.1), (&marker, epochs), times) {
            Ok((partition, promise)) => {
                let written = Progress::Written(partition, promise);
                self.left.insert(key.clone(), written);
            }
            Err(error) => {
                self.told(key.clone(), error, round.now);
                round.come_back(round.now + AGAIN);
            }
        }
    }

    /// Whether a marker that was written here is committed.
    fn look_at(&mut self, key: &Key, round: &mut Round<'_>) {
        let Some(Progress::Written(partition, promise)) = self.left.get(key) else {
            return;
        };
        match round.is_kept(&Arc::clone(partition), *promise) {
            Ok(true) => {
                self.left.remove(key);
            }
            Ok(false) => {}
            Err(error) => {
                self.told(key.clone(), error, round.now);
                round.come_back(round.now + AGAIN);
            }
        }
    }

    fn ask(
        &mut self,
        shard: &Shard,
        id: &Arc<str>,
        (leader, partitions): (BrokerId, Vec<Key>),
        round: &Round<'_>,
    ) {
        let (marker, epochs) = self.marker(shard);
        for partition in &partitions {
            self.left.insert(partition.clone(), Progress::Asked);
        }
        let marker = WireMarker::new(&marker, epochs, &partitions);
        let (index, id, producer) = (shard.partition.index, Arc::clone(id), self.ending.producer);
        let (answers, news) = (
            Arc::clone(&round.transactions.answers),
            Arc::clone(&round.transactions.news),
        );
        let done = move |told: WireMarkerResults| {
            let told = partitions.into_iter().map(|partition| Answered {
                shard: index,
                id: Arc::clone(&id),
                producer,
                error: told.of(&partition),
                partition,
            });
            answers.lock().extend(told);
            news.raise();
        };
        let errand = Errand::Mark(
            marker.0,
            Box::new(move |result| done(WireMarkerResults(result))),
        );
        round.broker.couriers.send(leader, errand);
    }
}
