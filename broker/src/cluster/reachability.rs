//! Checks whether this broker reaches the others at their advertised addresses.
//!
//! A broker that restarts on a new address can fetch and send heartbeats before its name resolves
//! to that address. It is then in sync, but nobody could fetch from it. Each broker therefore sends
//! ApiVersions to every other one until it gets an answer, once for each registration. The result
//! travels in the heartbeats, because a dedicated controller may be unable to connect to brokers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_controller::MetadataImage;
use ottla_controller::image::BrokerImage;
use ottla_controller::record::BrokerEpoch;
use ottla_protocol::messages::{ApiVersionsRequest, StrBytes};
use ottla_protocol::types::BrokerId;
use ottla_replica::task::{self, Notifier, Task};
use parking_lot::Mutex;

use crate::broker::Broker;
use crate::cluster::controller_driver::ControllerQueue;
use crate::cluster::inter_broker::{Channel, InterBroker};
use crate::cluster::peers::heartbeats::Reach;

/// The shortest time between two probes of one broker.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// The state of the probes of one broker.
#[derive(Default)]
struct Probe {
    /// The registration in which the broker last answered.
    reached: Option<BrokerEpoch>,
    is_in_flight: bool,
    sent_at: Option<Instant>,
}

struct Prober {
    inter_broker: Arc<InterBroker>,
    notifier: Arc<Notifier>,
    probes: BTreeMap<BrokerId, Arc<Mutex<Probe>>>,
}

pub(crate) fn probe_task(broker: &Broker, controller: Arc<ControllerQueue>) -> impl Task + use<> {
    let mut prober = Prober::new(broker);
    let metadata = Arc::clone(&broker.metadata);
    metadata.subscribe(Arc::clone(&prober.notifier));
    task::from_fn(Some(Arc::clone(&prober.notifier)), move |executor| {
        let now = executor.now();
        let image = metadata.image();
        let reach = prober.probe(&image, now);
        let must_retry = reach.unreached.iter().any(|id| image.brokers.is_alive(*id));
        controller.heartbeats.set_reach(reach);
        must_retry.then(|| now + RETRY_INTERVAL)
    })
}

impl Prober {
    fn new(broker: &Broker) -> Prober {
        Prober {
            inter_broker: Arc::clone(&broker.inter_broker),
            notifier: Arc::default(),
            probes: BTreeMap::new(),
        }
    }

    /// Sends the probes that are due, and returns the results so far.
    fn probe(&mut self, image: &MetadataImage, now: Instant) -> Reach {
        self.probes.retain(|id, _| image.brokers.get(*id).is_some());
        let own = self.inter_broker.node_id;
        let mut unreached = Vec::new();
        for other in image.brokers.iter().filter(|other| other.id != own) {
            let shared = Arc::clone(self.probes.entry(other.id).or_default());
            let mut probe = shared.lock();
            if probe.reached == Some(other.epoch) {
                continue;
            }
            unreached.push(other.id);
            let is_due = probe.sent_at.is_none_or(|at| now >= at + RETRY_INTERVAL);
            if is_due && !probe.is_in_flight && !other.fenced {
                probe.is_in_flight = true;
                probe.sent_at = Some(now);
                drop(probe);
                self.send(image, other, shared);
            }
        }
        Reach {
            newest_epoch: image.brokers.iter().map(|broker| broker.epoch).max(),
            unreached,
        }
    }

    fn send(&self, image: &MetadataImage, to: &BrokerImage, probe: Arc<Mutex<Probe>>) {
        let request = ApiVersionsRequest::default()
            .with_client_software_name(StrBytes::from_static_str("ottla"))
            .with_client_software_version(StrBytes::from_static_str(env!("CARGO_PKG_VERSION")))
            // Another broker that has taken over the old address answers these with an error.
            .with_cluster_id(Some(StrBytes::from_string(image.cluster_id.to_string())))
            .with_node_id(to.id.0);
        let epoch = to.epoch;
        let notifier = Arc::clone(&self.notifier);
        self.inter_broker
            .send(to.id, Channel::Balancer, &request, move |response| {
                let mut probe = probe.lock();
                probe.is_in_flight = false;
                if response.is_ok_and(|response| response.error_code == 0) {
                    probe.reached = Some(epoch);
                    notifier.notify();
                }
            });
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use ottla_protocol::error::ErrorCode;
    use ottla_protocol::messages::{ApiVersionsResponse, encode_response};

    use super::*;
    use crate::handlers::testing::TestBroker;

    #[test]
    fn a_broker_is_probed_until_it_answers_and_again_after_a_restart() {
        let test = TestBroker::new();
        let mut prober = Prober::new(&test.broker);
        // Probes broker 2, which has registered with `epoch`, after some retry intervals.
        let mut has_reached = |epoch, intervals: u32| {
            let mut image = MetadataImage::clone(&test.image());
            image.apply(&test.registration(2, epoch, false));
            let reach = prober.probe(&image, test.now + RETRY_INTERVAL * intervals);
            reach.includes(image.brokers.get(BrokerId(2)).unwrap())
        };
        let sent = || test.broker.inter_broker.take(|_, _| true);
        let answer = |error: ErrorCode| {
            let response = ApiVersionsResponse::default().with_error_code(error.0);
            let frame = encode_response(0, 5, &response).unwrap();
            sent().unwrap().complete(Ok(frame.slice(4..)));
        };
        assert!(!has_reached(7, 0) && !has_reached(7, 1));
        assert!(sent().unwrap().is_probe);
        assert!(sent().is_none(), "only one probe is in flight");
        assert!(!has_reached(7, 2));
        answer(ErrorCode::REBOOTSTRAP_REQUIRED);
        assert!(!has_reached(7, 2) && sent().is_none());
        assert!(!has_reached(7, 3));
        answer(ErrorCode::NONE);
        assert!(has_reached(7, 4) && sent().is_none());
        assert!(!has_reached(8, 5) && sent().is_some());
    }
}
