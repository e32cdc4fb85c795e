//! Tracks brokers whose peer connection was just lost. They have probably failed, but the metadata
//! still lists them as leaders. A client that lost its connection at the same moment requests
//! metadata immediately, and if it gets the old leader it retries only after a second. Its response
//! is therefore delayed until the broker is fenced or reconnects. That usually takes milliseconds,
//! and the delay is bounded.
//!
//! For a short time after fencing, Metadata still lists the failed broker's address, as Kafka does
//! for the length of a session. librdkafka drops a broker that is not listed, and then also loses
//! the new leaders of that broker's partitions until it refreshes a second later.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_controller::MetadataImage;
use ottla_protocol::types::BrokerId;
use ottla_replica::purgatory::{ConnectionSignal, Waiter};
use parking_lot::Mutex;

use crate::request::reply::Reply;

/// How long a response waits for a suspected broker to be fenced or to reconnect.
const WAIT_MAX: Duration = Duration::from_millis(300);
/// How long a fenced broker is still listed in Metadata responses.
const STILL_LISTED_FOR: Duration = Duration::from_secs(10);

#[derive(Default)]
struct State {
    nodes: BTreeSet<BrokerId>,
    waiting: Vec<Arc<Waiter>>,
    gone: BTreeMap<BrokerId, Instant>,
}

/// The brokers that are suspected of having failed; see the module documentation.
#[derive(Default)]
pub struct Suspects(Mutex<State>);

impl Suspects {
    pub fn add(&self, node: BrokerId) {
        self.0.lock().nodes.insert(node);
    }

    /// Clears the suspicion, because the broker has reconnected.
    pub fn clear(&self, node: BrokerId) {
        self.settle(|suspect| suspect != node);
    }

    /// Removes the suspects that the metadata shows as no longer alive. `changed` holds the brokers
    /// whose registration changed.
    pub fn judged(&self, image: &MetadataImage, changed: &BTreeSet<BrokerId>, now: Instant) {
        let mut state = self.0.lock();
        for node in changed {
            if image.brokers.get(*node).is_some_and(|broker| broker.fenced) {
                state.gone.insert(*node, now)
            } else {
                state.gone.remove(node)
            };
        }
        drop(state);
        self.settle(|suspect| image.brokers.is_alive(suspect));
    }

    /// Returns the brokers that were fenced recently.
    pub fn just_gone(&self, now: Instant) -> BTreeSet<BrokerId> {
        let mut state = self.0.lock();
        let recently = |since: Instant| now.saturating_duration_since(since) < STILL_LISTED_FOR;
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

    /// Whether any broker that a response would name is suspected.
    pub fn include(&self, named: impl FnOnce() -> BTreeSet<BrokerId>) -> bool {
        let state = self.0.lock();
        !state.nodes.is_empty() && !state.nodes.is_disjoint(&named())
    }

    /// Delays the response built by `answer` until a suspicion is resolved or the wait times out.
    pub fn wait<T: Send + 'static>(
        &self,
        signal: &Arc<ConnectionSignal>,
        now: Instant,
        answer: impl FnOnce() -> T + Send + 'static,
    ) -> Reply<T> {
        let waiter = Waiter::new(signal);
        let mut state = self.0.lock();
        if state.nodes.is_empty() {
            waiter.fire()
        } else {
            state.waiting.push(Arc::clone(&waiter))
        }
        drop(state);
        Reply::parked(waiter, now + WAIT_MAX, |_| Some(())).map(|()| answer())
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

    #[test]
    fn a_response_that_waited_for_the_fencing_still_lists_the_broker() {
        let test = TestBroker::new();
        test.create_topic("t", 1);
        let request = MetadataRequest::default().with_topics(None);
        let suspects = test.broker.controller.suspects();
        suspects.add(BrokerId(1));
        let Reply::Parked(mut parked) = test.begin(12, &request) else {
            panic!("it names a suspect");
        };
        test.fence();
        suspects.judged(
            &test.image(),
            &[BrokerId(1)].into(),
            test.broker.clock.now(),
        );
        let answer = test.resume::<MetadataRequest>(12, &mut *parked);
        assert_eq!(answer.map(|answer| answer.brokers.len()), Some(1));
    }
}
