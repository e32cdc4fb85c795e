//! Brokers whose connection was just lost: probably dead, and still leaders by the metadata. A
//! client that lost its connection at the same moment asks at once who leads now; told the old
//! leader, it asks again only after a second. So its answer waits for the verdict, which takes some
//! milliseconds, but never long.
//!
//! For a moment after the verdict Metadata still names the address of the dead one, as Kafka does
//! for the length of a session: librdkafka lets go of a broker that is not named, and loses the new
//! leader of its partitions with it until it asks again a second later.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_controller::MetadataImage;
use ottla_protocol::types::BrokerId;
use ottla_replica::purgatory::{ConnectionSignal, Waiter};
use parking_lot::Mutex;

use crate::reply::{Parked, Reply};

/// How long an answer waits for a verdict.
const WAIT_MAX: Duration = Duration::from_millis(300);
/// How long the dead are still named.
const NAMED: Duration = Duration::from_secs(10);

#[derive(Default)]
struct State {
    nodes: BTreeSet<BrokerId>,
    waiting: Vec<Arc<Waiter>>,
    gone: BTreeMap<BrokerId, Instant>,
}

/// See the module documentation.
#[derive(Default)]
pub struct Suspects(Mutex<State>);

impl Suspects {
    pub fn add(&self, node: BrokerId) {
        self.0.lock().nodes.insert(node);
    }

    /// It is there after all.
    pub fn clear(&self, node: BrokerId) {
        self.settle(|suspect| suspect != node);
    }

    /// Whoever is known to be dead is not suspected any more. `changed` are the brokers of which
    /// there is news.
    pub fn judged(&self, image: &MetadataImage, changed: &BTreeSet<BrokerId>, now: Instant) {
        let mut state = self.0.lock();
        for node in changed {
            match image.brokers.get(*node).is_some_and(|broker| broker.fenced) {
                true => state.gone.insert(*node, now),
                false => state.gone.remove(node),
            };
        }
        drop(state);
        self.settle(|suspect| image.brokers.is_alive(suspect));
    }

    /// Those that died a moment ago.
    pub fn just_gone(&self, now: Instant) -> BTreeSet<BrokerId> {
        let mut state = self.0.lock();
        let recently = |since: Instant| now.saturating_duration_since(since) < NAMED;
        state.gone.retain(|_, since| recently(*since));
        state.gone.keys().copied().collect()
    }

    fn settle(&self, stays: impl Fn(BrokerId) -> bool) {
        let mut state = self.0.lock();
        if state.nodes.is_empty() {
            return;
        }
        state.nodes.retain(|node| stays(*node));
        let waiting = std::mem::take(&mut state.waiting);
        drop(state);
        waiting.iter().for_each(|waiter| waiter.fire());
    }

    /// Whether one of those that an answer would name is suspected.
    pub fn include(&self, named: impl FnOnce() -> BTreeSet<BrokerId>) -> bool {
        let state = self.0.lock();
        !state.nodes.is_empty() && !state.nodes.is_disjoint(&named())
    }

    /// Answers with what `answer` makes when there is a verdict.
    pub fn wait<T: Send + 'static>(
        &self,
        signal: &Arc<ConnectionSignal>,
        now: Instant,
        answer: impl FnOnce() -> T + Send + 'static,
    ) -> Reply<T> {
        let waiter = Waiter::new(signal);
        let mut state = self.0.lock();
        match state.nodes.is_empty() {
            true => waiter.fire(),
            false => state.waiting.push(Arc::clone(&waiter)),
        }
        drop(state);
        Reply::Parked(Box::new(AwaitVerdict {
            waiter,
            deadline: now + WAIT_MAX,
            answer: Some(answer),
        }))
    }
}

struct AwaitVerdict<F> {
    waiter: Arc<Waiter>,
    deadline: Instant,
    answer: Option<F>,
}

impl<T, F: FnOnce() -> T + Send> Parked<T> for AwaitVerdict<F> {
    fn waiter(&self) -> &Arc<Waiter> {
        &self.waiter
    }

    fn deadline(&self) -> Option<Instant> {
        Some(self.deadline)
    }

    fn resume(&mut self, _now: Instant) -> Option<T> {
        Some(self.answer.take()?())
    }
}

#[cfg(test)]
mod tests {
    use ottla_protocol::messages::MetadataRequest;

    use super::*;
    use crate::handlers::testing::TestBroker;

    #[test]
    fn metadata_that_names_a_suspect_waits_for_the_verdict() {
        let test = TestBroker::new();
        test.create_topic("t", 1);
        let request = MetadataRequest::default().with_topics(None);
        let suspects = test.broker.controller.suspects();
        suspects.add(BrokerId(2));
        assert!(matches!(test.begin(12, &request), Reply::Now(_)));
        suspects.add(BrokerId(1));
        let Reply::Parked(mut parked) = test.begin(12, &request) else {
            panic!("it names a suspect");
        };
        assert!(!parked.waiter().fired());
        suspects.clear(BrokerId(1));
        let answer = test.resume::<MetadataRequest>(12, &mut *parked);
        assert_eq!(answer.map(|answer| answer.topics.len()), Some(1));
        assert!(matches!(test.begin(12, &request), Reply::Now(_)));
    }
}
