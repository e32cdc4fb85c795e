//! Produce requests for one topic are queued and sent to the broker together. While one batch is in
//! flight the next one fills, so single records share Produce requests and fsyncs without a linger
//! time.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use ottla_client::producer::{DeliveryResult, Producer};
use ottla_client::record::Record;
use ottla_security::Identity;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use crate::limits::LARGE_BODY_BYTES_MAX;
use crate::permits::Permits;
use crate::problem::{Answer, Problem};
use crate::session::UserSession;
use crate::state::{CLIENT_ID, run_blocking};

/// The timeout of one attempt. A leader that does not respond for this long has usually been
/// replaced.
const ATTEMPT: Duration = Duration::from_secs(3);
/// The number of topics that are written concurrently, each by a producer with its own thread.
const PRODUCERS_MAX: usize = 16;
/// Requests continue after their clients disconnect, so the connection limit does not bound their
/// number.
const REQUESTS_MAX: usize = 1024;

struct Waiting {
    records: Vec<Record>,
    answer: oneshot::Sender<Answer<Vec<DeliveryResult>>>,
}

/// The key of a queue: a topic and a user. Users do not share batches.
type QueueKey = (String, Option<Identity>);

#[derive(Default)]
pub(crate) struct Producers {
    /// A queue is in this map for as long as a task serves it.
    queues: Mutex<BTreeMap<QueueKey, VecDeque<Waiting>>>,
    /// The idle producers, most recently used first, each with the user on whose behalf its
    /// connections act.
    idle: Mutex<VecDeque<(Option<Identity>, Producer)>>,
    permits: Permits<PRODUCERS_MAX>,
    requests: Permits<REQUESTS_MAX>,
}

impl Producers {
    pub(crate) fn admit(&self) -> Answer<OwnedSemaphorePermit> {
        let busy = || format!("{REQUESTS_MAX} produce requests are already in progress");
        self.requests.try_take(busy)
    }

    pub(crate) fn are_idle(&self) -> bool {
        self.queues.lock().is_empty()
    }

    /// Takes the requests to send together next. If there are none, removes the queue.
    fn next_of(&self, key: &QueueKey) -> Vec<Waiting> {
        let mut queues = self.queues.lock();
        let queue = queues
            .get_mut(key)
            .expect("a queue is removed only by its own task");
        let mut taken = Vec::new();
        let mut size_bytes = 0;
        while let Some(next) = queue.pop_front_if(|_| size_bytes < LARGE_BODY_BYTES_MAX) {
            size_bytes += next.records.iter().map(Record::size_bytes).sum::<usize>();
            taken.push(next);
        }
        if taken.is_empty() {
            queues.remove(key);
        }
        taken
    }
}

/// Produces the records and returns the delivery result of each. An error means that none was sent.
pub(crate) async fn send(
    producers: &Arc<Producers>,
    node: &UserSession,
    topic: &str,
    records: Vec<Record>,
) -> Answer<Vec<DeliveryResult>> {
    node.must_be_ready()?;
    let (answer, answered) = oneshot::channel();
    let waiting = Waiting { records, answer };
    let open_queue = || {
        tokio::spawn(serve(Arc::clone(producers), node.clone(), topic.into()));
        VecDeque::new()
    };
    producers
        .queues
        .lock()
        .entry((topic.to_owned(), node.user.clone()))
        .or_insert_with(open_queue)
        .push_back(waiting);
    answered.await.unwrap_or_else(|_| Err(Problem::internal()))
}

async fn serve(producers: Arc<Producers>, node: UserSession, topic: Arc<str>) {
    let queue = (topic.to_string(), node.user.clone());
    loop {
        // Yield first, so that requests which have already arrived are read and join this batch.
        tokio::task::yield_now().await;
        let mut taken = producers.next_of(&queue);
        if taken.is_empty() {
            return;
        }
        let counts: Vec<usize> = taken.iter().map(|one| one.records.len()).collect();
        let records: Vec<Record> = taken
            .iter_mut()
            .flat_map(|one| one.records.drain(..))
            .collect();
        let pool = Arc::clone(&producers);
        let shared = node.clone();
        let topic = Arc::clone(&topic);
        let sent = run_blocking(&producers.permits, move || {
            deliver(&pool, &shared, &topic, &records)
        });
        let mut results = sent.await.map(Vec::into_iter);
        for (waiting, count) in taken.into_iter().zip(counts) {
            let own = results
                .as_mut()
                .map(|results| results.take(count).collect());
            let _gone = waiting.answer.send(own.map_err(|problem| problem.clone()));
        }
    }
}

fn deliver(
    producers: &Producers,
    node: &UserSession,
    topic: &str,
    records: &[Record],
) -> Answer<Vec<DeliveryResult>> {
    let mut idle = producers.idle.lock();
    let own = idle.iter().position(|(user, _)| *user == node.user);
    let own = own.and_then(|at| idle.remove(at));
    drop(idle);
    let mut producer = match own {
        Some((_, producer)) => producer,
        None => Producer::new(node.connect(CLIENT_ID, ATTEMPT)?),
    };
    let results = producer.send(topic, records);
    let mut idle = producers.idle.lock();
    idle.truncate(PRODUCERS_MAX - 1);
    idle.push_front((node.user.clone(), producer));
    Ok(results?)
}
