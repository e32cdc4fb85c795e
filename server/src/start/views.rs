//! The threads of [`ottla_broker::views`]. Each lasts as long as its work, so a broker without readers of
//! views has none.

use std::sync::Arc;
use std::time::Duration;

use ottla_protocol::messages::ListOffsetsRequest;
use ottla_protocol::messages::list_offsets_request::ListOffsetsTopic;
use ottla_state::StateError;
use ottla_state::topic::Moment;

use super::followers::connect;
use super::state::Inside;
use super::threads::{lower_priority, pause};
use ottla_broker::broker::Broker;
use ottla_broker::handlers::wire::wire_name;
use ottla_broker::views::{Keeper, View, Work};

/// A state that nobody asks for is given up after so long while it is built, or while readers of
/// other views wait for its place.
const UNASKED: Duration = Duration::from_secs(5);
/// Otherwise it waits so long for a reader who is busy with what he has.
const UNREAD: Duration = Duration::from_secs(60);
const TELLING_MAX: Duration = Duration::from_secs(1);
const LIST_OFFSETS_VERSION: i16 = 1;

pub(super) fn serve(broker: &Arc<Broker>) {
    let weak = Arc::downgrade(broker);
    broker.views.work_by(move |work| {
        let Some(broker) = weak.upgrade() else { return };
        let run = move || match work {
            Work::Check(checker) => checker.for_each(|view| check(&broker, &view)),
            Work::Keep(keeper) => keep(broker, &keeper),
        };
        let thread = std::thread::Builder::new().name("view".to_owned());
        if let Err(error) = thread.spawn(run) {
            tracing::warn!(%error, "a view has to wait: no thread can be started for it");
        }
    });
}

fn check(broker: &Broker, view: &View) {
    tell_others(broker, view);
    let moment = Moment::at(&mut Inside::new(broker), &view.topic, &view.at);
    view.end_check(moment.map(|moment| moment.cut()), broker.clock.now());
}

/// A client takes the id that it gets here to leaders and coordinators, who must have heard the
/// name: they are asked for the offsets of none of its partitions. One that misses this answers
/// UNKNOWN_TOPIC_ID, the client asks for metadata by name, and it is told again.
fn tell_others(broker: &Broker, view: &View) {
    let topic = ListOffsetsTopic::default().with_name(wire_name(&view.name));
    let request = ListOffsetsRequest::default().with_topics(vec![topic]);
    let image = broker.metadata.image();
    let others = image.brokers.alive().map(|other| other.id);
    for other in others.filter(|other| *other != broker.node_id) {
        let client = connect(broker, other, "views", TELLING_MAX);
        if let Err(error) = client.and_then(|mut to| to.call(LIST_OFFSETS_VERSION, &request)) {
            tracing::debug!(broker = %other, %error, "a broker was not told the name of a view");
        }
    }
}

fn keep(broker: Arc<Broker>, keeper: &Keeper) {
    lower_priority();
    let (view, clock) = (&keeper.view, Arc::clone(&broker.clock));
    if let Err(error) = build(&broker, view) {
        view.fail(&error, clock.now());
    }
    // A broker that stops does not wait for this thread.
    drop(broker);
    pause(Duration::MAX, || {
        let within = if keeper.is_crowded() { UNASKED } else { UNREAD };
        !view.has_state() || !view.is_wanted(within, clock.now())
    });
}

fn build(broker: &Broker, view: &View) -> Result<(), StateError> {
    let go_on = |_, _| view.is_wanted(UNASKED, broker.clock.now());
    let brokers = &mut Inside::new(broker).watched_by(go_on);
    let moment = Moment::at(brokers, &view.topic, &view.at)?;
    view.built(moment.state(brokers, &[])?);
    Ok(())
}
