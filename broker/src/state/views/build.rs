//! The blocking work for views: resolving a cut, and building the state at that cut.

use std::time::Duration;

use ottla_protocol::messages::ListOffsetsRequest;
use ottla_protocol::messages::list_offsets_request::ListOffsetsTopic;
use ottla_protocol::messages::{StrBytes, TopicName};
use ottla_replica::task::Executor;
use ottla_state::StateError;
use ottla_state::topic::ResolvedCut;

use super::{StatePermit, View, Work};
use crate::cluster::inter_broker::Channel;
use crate::state::States;
use crate::state::client::ClusterClient;

/// A view's state is dropped after this long without a request, if it is still being built or
/// readers of other views are waiting for its slot.
const UNASKED: Duration = Duration::from_secs(5);
/// In all other cases the state is kept this long, for a reader that is still processing its last
/// response.
const UNREAD: Duration = Duration::from_secs(60);
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_millis(100);

impl Work {
    /// Blocks until the work is done. `Work::Keep` is done when no client reads the view's state
    /// any more.
    pub fn run(self, states: &States, executor: &dyn Executor) {
        match self {
            Work::Check(checker) => checker.for_each(|view| check(states, &view, executor)),
            Work::Keep(permit) => keep(states, &permit, executor),
        }
    }
}

fn check(states: &States, view: &View, executor: &dyn Executor) {
    announce(states, view, executor);
    let cut = ResolvedCut::at(
        &mut ClusterClient::new(states, executor),
        &view.topic,
        &view.at,
    );
    view.end_check(cut.map(|cut| cut.offsets()), executor.now());
}

/// Announces the view's name to the other brokers. A client uses the view's id with leaders and
/// coordinators, which can resolve it only if they have seen the name, so each gets a ListOffsets
/// request for the view without partitions. A broker that misses it returns UNKNOWN_TOPIC_ID. The
/// client then requests metadata by name, which announces the name again.
fn announce(states: &States, view: &View, executor: &dyn Executor) {
    let name = TopicName(StrBytes::from_string(view.name.to_string()));
    let topic = ListOffsetsTopic::default().with_name(name);
    let request = ListOffsetsRequest::default().with_topics(vec![topic]);
    let image = states.metadata.image();
    for other in image
        .brokers
        .alive()
        .filter(|other| other.id != states.node_id)
    {
        // The transport logs a failure.
        let _ = states
            .inter_broker
            .call(other.id, Channel::Views, &request, executor);
    }
}

fn keep(states: &States, permit: &StatePermit, executor: &dyn Executor) {
    let view = &permit.view;
    if let Err(error) = build(states, view, executor) {
        view.fail(&error, executor.now());
    }
    let is_wanted = || {
        let within = if permit.is_crowded() { UNASKED } else { UNREAD };
        view.has_state() && view.is_wanted(within, executor.now())
    };
    while is_wanted() && executor.sleep(EXPIRY_CHECK_INTERVAL) {}
}

fn build(states: &States, view: &View, executor: &dyn Executor) -> Result<(), StateError> {
    let is_wanted = || view.is_wanted(UNASKED, executor.now());
    let client = &mut ClusterClient::new(states, executor).while_wanted(is_wanted);
    let cut = ResolvedCut::at(client, &view.topic, &view.at)?;
    view.built(cut.state(client, &[])?);
    Ok(())
}
