//! The threads that carry errands to other brokers ([`ottla_broker::couriers`]): one for each broker and
//! kind of errand, with a connection that it keeps. An errand that fails is answered as lost; who
//! sent it sends it again.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_client::blocking::{CallError, Client};

use super::followers::connect;
use super::threads::{Crew, LONG};
use ottla_broker::broker::Broker;
use ottla_broker::couriers::{Batch, JOIN_VERSION, Line, MARK_VERSION};

/// How long another broker may take; markers wait there until they are committed.
const ANSWER_MAX: Duration = Duration::from_secs(10);

/// See the module documentation. They end when this is dropped.
pub(super) struct CourierThreads {
    _supervisor: Crew,
}

impl CourierThreads {
    pub(super) fn start(broker: &Arc<Broker>) -> io::Result<CourierThreads> {
        let mut supervisor = Crew::new();
        let bell = supervisor.bell();
        broker.couriers.on_send(move || bell.ring());
        let broker = Arc::clone(broker);
        let mut lines = BTreeMap::<Line, Crew>::new();
        let work = move || {
            for line in broker.couriers.lines() {
                if let Some(crew) = lines.get(&line) {
                    crew.bell().ring();
                    continue;
                }
                match carry(&broker, line) {
                    Ok(crew) => drop(lines.insert(line, crew)),
                    Err(error) => {
                        tracing::error!(broker = %line.0, %error, "errands cannot be carried");
                        // Dropped, so that each is answered.
                        drop(broker.couriers.take(line));
                    }
                }
            }
            Some(broker.clock.now() + LONG)
        };
        supervisor.add("couriers", work)?;
        Ok(CourierThreads {
            _supervisor: supervisor,
        })
    }
}

fn carry(broker: &Arc<Broker>, line: Line) -> io::Result<Crew> {
    let mut crew = Crew::new();
    let (broker, mut client) = (Arc::clone(broker), None);
    let work = move || -> Option<Instant> {
        while let Some(batch) = broker.couriers.take(line) {
            if let Err(error) = deliver(&broker, line, &mut client, batch) {
                tracing::debug!(broker = %line.0, %error, "an errand to another broker failed");
                client = None;
            }
        }
        Some(broker.clock.now() + LONG)
    };
    crew.add(&format!("courier-{}", line.0), work)?;
    Ok(crew)
}

fn deliver(
    broker: &Broker,
    line: Line,
    client: &mut Option<Client>,
    batch: Batch,
) -> Result<(), CallError> {
    let client = match client {
        Some(client) => client,
        None => client.insert(connect(broker, line.0, "courier", ANSWER_MAX)?),
    };
    match batch {
        Batch::Join(request, answers) => answers.joined(client.call(JOIN_VERSION, &request)?),
        Batch::Mark(request, answers) => answers.marked(client.call(MARK_VERSION, &request)?),
    }
    Ok(())
}
