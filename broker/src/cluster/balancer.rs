//! The balancer: moves the replicas off nodes that are being decommissioned, and then removes those
//! nodes. With `ottla.balance=continuous` it also reacts to brokers that join, stay offline or run
//! out of disk space.
//!
//! It runs on the live broker with the lowest id, so that a large plan never delays the controller.
//! Each round starts from the metadata and from the brokers' current disk usage, so another broker
//! can take over at any time. A move takes effect only if its partition has not changed since.

mod round;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_controller::command::NodeChange;
use ottla_controller::version::Level;
use ottla_controller::{Command, CommandReply, MetadataImage};
use ottla_protocol::disk_usage::DiskUsage;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::DescribeLogDirsRequest;
use ottla_protocol::types::{BrokerId, Offset};
use ottla_replica::live_config::LiveConfig;
use ottla_replica::metadata::MetadataCache;
use ottla_replica::task::{Executor, Notifier, Task};
use parking_lot::Mutex;

use crate::broker::Broker;
use crate::cluster::controller_handle::ControllerHandle;
use crate::cluster::inter_broker::{Channel, InterBroker};
use crate::cluster::isr_and_elections::misplaced;
use crate::cluster::owner::owns_cluster_tasks;
use round::Round;

/// The shortest time between two rounds, and the time after which one runs although the metadata
/// has not changed.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
const INTERVAL_MAX: Duration = Duration::from_secs(10);

/// The responses to one round's DescribeLogDirs requests.
#[derive(Default)]
struct Survey {
    usage: DiskUsage,
    failures: Vec<String>,
    pending: usize,
}

pub(crate) struct Balancer {
    node_id: BrokerId,
    live_config: Arc<LiveConfig>,
    metadata: Arc<MetadataCache>,
    controller: Arc<dyn ControllerHandle>,
    inter_broker: Arc<InterBroker>,
    obstacles: Arc<Mutex<Vec<String>>>,
    notifier: Arc<Notifier>,
    survey: Option<Arc<Mutex<Survey>>>,
    /// The time and the metadata position of the last round.
    last_round: Option<(Instant, Offset)>,
    offline_since: BTreeMap<BrokerId, Instant>,
    /// Whether an imbalance was found that has not been evened out completely.
    is_balancing: bool,
    /// Why the controller last refused to remove a node.
    refusals: Arc<Mutex<BTreeMap<BrokerId, String>>>,
}

impl Balancer {
    pub(crate) fn new(broker: &Broker) -> Balancer {
        let notifier = Arc::<Notifier>::default();
        broker.metadata.subscribe(Arc::clone(&notifier));
        Balancer {
            node_id: broker.node_id,
            live_config: Arc::clone(&broker.replicas.live_config),
            metadata: Arc::clone(&broker.metadata),
            controller: Arc::clone(&broker.controller),
            inter_broker: Arc::clone(&broker.inter_broker),
            obstacles: Arc::clone(&broker.balancer_obstacles),
            notifier,
            survey: None,
            last_round: None,
            offline_since: BTreeMap::new(),
            is_balancing: false,
            refusals: Arc::default(),
        }
    }

    fn has_work(&self, image: &MetadataImage) -> bool {
        let balances =
            || self.live_config.get().replication.balances && image.brokers.iter().count() > 1;
        owns_cluster_tasks(image, self.node_id)
            && Level::of(image) >= Level::OPERATIONS
            && (image
                .nodes
                .iter()
                .any(|(_, state)| state.is_decommissioning)
                || balances())
    }

    fn begin_survey(&mut self, image: &MetadataImage) {
        let survey = Arc::new(Mutex::new(Survey {
            pending: image.brokers.alive().count(),
            ..Survey::default()
        }));
        let request = DescribeLogDirsRequest::default().with_topics(None);
        for id in image.brokers.alive().map(|broker| broker.id) {
            let survey = Arc::clone(&survey);
            let notifier = Arc::clone(&self.notifier);
            self.inter_broker
                .send(id, Channel::Balancer, &request, move |response| {
                    let survey = &mut *survey.lock();
                    let failure =
                        |why: &str| format!("broker {id} does not report its disks: {why}");
                    match response {
                        Ok(response) if response.error_code == 0 => survey.usage.add(id, &response),
                        Ok(refused) => survey
                            .failures
                            .push(failure(ErrorCode(refused.error_code).name())),
                        Err(error) => survey.failures.push(failure(&error.0)),
                    }
                    survey.pending -= 1;
                    notifier.notify();
                });
        }
        self.survey = Some(survey);
    }

    fn run_round(&mut self, image: &MetadataImage, survey: Survey, now: Instant) {
        let config = &self.live_config.get().replication;
        let offline_max = Duration::from_millis(config.balance_offline_ms);
        let gone = self
            .offline_since
            .iter()
            .filter(|(_, since)| now.saturating_duration_since(**since) >= offline_max);
        let gone: Vec<_> = gone
            .map(|(id, _)| *id)
            .filter(|_| config.balances)
            .collect();
        let round = Round::plan(
            image,
            &survey.usage,
            &gone,
            config.balances,
            self.is_balancing,
        );
        self.is_balancing = round.is_balancing;
        if !round.moves.is_empty() {
            tracing::info!(
                partitions = round.moves.len(),
                cause = round.cause,
                "the balancer is moving partitions"
            );
            let command = Command::Reassign {
                partitions: round.moves,
                may_change_factor: true,
                is_limited: true,
            };
            self.controller.submit(command, Box::new(drop));
        }
        let misplaced = round.wants_elections.then(|| misplaced(image));
        if let Some(partitions) = misplaced.filter(|partitions| !partitions.is_empty()) {
            self.controller
                .submit(Command::elect_preferred(partitions), Box::new(drop));
        }
        self.refusals
            .lock()
            .retain(|id, _| round.emptied.contains(id));
        round.emptied.iter().for_each(|id| self.remove_node(*id));
        let mut obstacles = round.obstacles;
        obstacles.extend(self.refusals.lock().values().cloned());
        // A broker that does not respond gets no replicas, which matters only if it may be needed.
        if !obstacles.is_empty() || survey.usage.space_of(self.node_id).is_none() {
            obstacles.splice(0..0, survey.failures);
        }
        let was_stalled =
            !std::mem::replace(&mut *self.obstacles.lock(), obstacles.clone()).is_empty();
        if let Some(first) = obstacles.first().filter(|_| !was_stalled) {
            tracing::warn!(
                obstacles = obstacles.len(),
                "the balancer cannot continue: {first}"
            );
        }
    }

    /// Takes the next step to remove a node that has no replicas left.
    fn remove_node(&self, node_id: BrokerId) {
        let voters = self.controller.quorum().voters;
        let change = if voters.iter().any(|voter| voter.id == node_id) {
            NodeChange::RemoveVoter
        } else {
            NodeChange::FinishDecommission
        };
        let refusals = Arc::clone(&self.refusals);
        let done = move |reply| match reply {
            CommandReply::NodeChanged(Err(error)) if change == NodeChange::RemoveVoter => {
                refusals.lock().insert(node_id, error.to_string());
            }
            _ => drop(refusals.lock().remove(&node_id)),
        };
        self.controller
            .submit(Command::ChangeNode { node_id, change }, Box::new(done));
    }
}

impl Task for Balancer {
    fn run(&mut self, executor: &dyn Executor) -> Option<Instant> {
        let now = executor.now();
        let image = self.metadata.image();
        let fenced = image.brokers.iter().filter(|broker| broker.fenced);
        let since = |id| self.offline_since.get(&id).copied().unwrap_or(now);
        self.offline_since = fenced.map(|broker| (broker.id, since(broker.id))).collect();
        if !self.has_work(&image) {
            self.obstacles.lock().clear();
            self.survey = None;
            self.is_balancing = false;
            return None;
        }
        if let Some(survey) = self.survey.take_if(|survey| survey.lock().pending == 0) {
            let survey = std::mem::take(&mut *survey.lock());
            self.run_round(&image, survey, now);
            self.last_round = Some((now, image.applied));
        }
        if self.survey.is_some() {
            return None;
        }
        let due = self.last_round.map_or(now, |(at, applied)| {
            let is_busy = applied != image.applied
                || image
                    .nodes
                    .iter()
                    .any(|(_, state)| state.is_decommissioning);
            at + if is_busy { INTERVAL_MIN } else { INTERVAL_MAX }
        });
        if now < due {
            return Some(due);
        }
        self.begin_survey(&image);
        None
    }

    fn notifier(&self) -> Option<Arc<Notifier>> {
        Some(Arc::clone(&self.notifier))
    }
}
