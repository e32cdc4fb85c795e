//! Requests that produce to one topic wait in a line and go to the broker together: while one batch
//! is on its way the next fills, so single records share requests and syncs without a linger.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use ottla_cluster_client::producer::{Fate, Producer};
use ottla_cluster_client::record::Record;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use crate::input::LARGE_BODY_BYTES_MAX;
use crate::problem::{Answer, Problem};
use crate::state::{CLIENT_ID, Node, in_turn};

/// A leader that is silent for so long has usually been replaced.
const ATTEMPT: Duration = Duration::from_secs(3);
/// So many topics are written at once, each by a producer with a thread.
const PRODUCERS_MAX: usize = 16;
/// Requests go on when their clients have gone, so the number of connections does not bound them.
const REQUESTS_MAX: usize = 1024;

struct Waiting {
    records: Vec<Record>,
    answer: oneshot::Sender<Answer<Vec<Fate>>>,
}

pub(crate) struct Producers {
    /// A topic is here for as long as a task serves its line.
    lines: Mutex<BTreeMap<String, VecDeque<Waiting>>>,
    idle: Mutex<Vec<Producer>>,
    places: Arc<Semaphore>,
    requests: Arc<Semaphore>,
}

impl Default for Producers {
    fn default() -> Producers {
        Producers {
            lines: Mutex::default(),
            idle: Mutex::default(),
            places: Arc::new(Semaphore::new(PRODUCERS_MAX)),
            requests: Arc::new(Semaphore::new(REQUESTS_MAX)),
        }
    }
}

impl Producers {
    pub(crate) fn admit(&self) -> Answer<OwnedSemaphorePermit> {
        let place = Arc::clone(&self.requests).try_acquire_owned();
        place.map_err(|_| Problem::busy(format!("{REQUESTS_MAX} requests wait to be stored")))
    }

    pub(crate) fn are_idle(&self) -> bool {
        self.lines.lock().is_empty()
    }

    /// The requests that go together next; with none the line is gone.
    fn next_of(&self, topic: &str) -> Vec<Waiting> {
        let mut lines = self.lines.lock();
        let line = lines.get_mut(topic).expect("only its task removes a line");
        let (mut taken, mut size_bytes) = (Vec::new(), 0);
        while let Some(next) = line.pop_front_if(|_| size_bytes < LARGE_BODY_BYTES_MAX) {
            size_bytes += next.records.iter().map(Record::size_bytes).sum::<usize>();
            taken.push(next);
        }
        if taken.is_empty() {
            lines.remove(topic);
        }
        taken
    }
}

/// The fate of each record. With an error none was sent.
pub(crate) async fn send(node: &Arc<Node>, topic: &str, records: Vec<Record>) -> Answer<Vec<Fate>> {
    node.must_be_ready()?;
    let (answer, answered) = oneshot::channel();
    let waiting = Waiting { records, answer };
    let open_line = || {
        tokio::spawn(serve(Arc::clone(node), topic.into()));
        VecDeque::new()
    };
    node.producers
        .lines
        .lock()
        .entry(topic.to_owned())
        .or_insert_with(open_line)
        .push_back(waiting);
    answered.await.unwrap_or_else(|_| Err(Problem::defect()))
}

async fn serve(node: Arc<Node>, topic: Arc<str>) {
    loop {
        // Requests that have arrived are read first, and go along.
        tokio::task::yield_now().await;
        let mut taken = node.producers.next_of(&topic);
        if taken.is_empty() {
            return;
        }
        let counts: Vec<usize> = taken.iter().map(|one| one.records.len()).collect();
        let records: Vec<Record> = taken
            .iter_mut()
            .flat_map(|one| one.records.drain(..))
            .collect();
        let (shared, topic) = (Arc::clone(&node), Arc::clone(&topic));
        let sent = in_turn(&node.producers.places, move || {
            deliver(&shared, &topic, &records)
        });
        let mut fates = sent.await.map(Vec::into_iter);
        for (waiting, count) in taken.into_iter().zip(counts) {
            let own = fates.as_mut().map(|fates| fates.take(count).collect());
            let _gone = waiting.answer.send(own.map_err(|problem| problem.clone()));
        }
    }
}

fn deliver(node: &Node, topic: &str, records: &[Record]) -> Answer<Vec<Fate>> {
    let idle = node.producers.idle.lock().pop();
    let mut producer = match idle {
        Some(producer) => producer,
        None => Producer::new(node.connect(CLIENT_ID, ATTEMPT)?),
    };
    let fates = producer.send(topic, records);
    node.producers.idle.lock().push(producer);
    Ok(fates?)
}
