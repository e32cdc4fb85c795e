//! The blocking work for views: resolving a cut, and building the state at that cut.

use std::time::Duration;

use ottla_protocol::messages::ListOffsetsRequest;
use ottla_protocol::messages::list_offsets_request::ListOffsetsTopic;
use ottla_protocol::messages::{StrBytes, TopicName};
use ottla_replica::task::Executor;
use ottla_state::StateError;
use ottla_state::topic::Moment;

use super::{Keeper, View, Work};
use crate::inter_broker::Channel;
use crate::state::States;
use crate::state::client::ClusterClient;

/// A state that nobody asks for is given up after so long while it is built, or while readers of
/// other views wait for its place.
const UNASKED: Duration = Duration::from_secs(5);
/// Otherwise it waits so long for a reader who is busy with what he has.
const UNREAD: Duration = Duration::from_secs(60);
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_millis(100);

impl Work {
    /// Blocks until the work is done. For a state, that is when no client reads it any more.
    pub fn run(self, states: &States, executor: &dyn Executor) {
        match self {
            Work::Check(checker) => checker.for_each(|view| check(states, &view, executor)),
            Work::Keep(keeper) => keep(states, &keeper, executor),
        }
    }
}

fn check(states: &States, view: &View, executor: &dyn Executor) {
    announce(states, view, executor);
    let moment = Moment::at(
        &mut ClusterClient::new(states, executor),
        &view.topic,
        &view.at,
    );
    view.end_check(moment.map(|moment| moment.cut()), executor.now());
}

/// A client takes the id that it gets here to leaders and coordinators, who must have heard the
/// name: they are asked for the offsets of none of its partitions. One that misses this answers
/// UNKNOWN_TOPIC_ID, the client asks for metadata by name, and it is told again.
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

fn keep(states: &States, keeper: &Keeper, executor: &dyn Executor) {
    let view = &keeper.view;
    if let Err(error) = build(states, view, executor) {
        view.fail(&error, executor.now());
    }
    let is_wanted = || {
        let within = if keeper.is_crowded() { UNASKED } else { UNREAD };
        view.has_state() && view.is_wanted(within, executor.now())
    };
    while is_wanted() && executor.sleep(EXPIRY_CHECK_INTERVAL) {}
}

fn build(states: &States, view: &View, executor: &dyn Executor) -> Result<(), StateError> {
    let is_wanted = || view.is_wanted(UNASKED, executor.now());
    let client = &mut ClusterClient::new(states, executor).while_wanted(is_wanted);
    let moment = Moment::at(client, &view.topic, &view.at)?;
    view.built(moment.state(client, &[])?);
    Ok(())
}
