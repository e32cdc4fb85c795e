//! HTTP consumers. Each is an ordinary member of its group. It has a thread that keeps the
//! membership alive between requests and executes the requests one at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender, TrySendError};
use std::time::{Duration, Instant};

use axum::http::StatusCode;
use ottla_broker::panics;
use ottla_client::consumer::member::Member;
use ottla_client::consumer::place::ReadPosition;
use ottla_client::consumer::reader::{Reader, ReaderOptions};
use ottla_security::Identity;
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};

use crate::permits::Permits;
use crate::problem::{Answer, Problem};
use crate::session::UserSession;
use crate::state::TIMEOUT;

pub(crate) const MEMBERS_MAX: usize = 128;
/// The session timeout: how long a group waits for the members of a broker that crashed.
const SESSION_MS: i32 = 10_000;
/// How often an idle member checks whether a heartbeat is due.
const STEP: Duration = Duration::from_millis(200);
const WAITING_MAX: usize = 64;

/// The topics that a consumer reads, and its options.
pub(crate) struct Subscription {
    pub(crate) topics: BTreeSet<String>,
    pub(crate) start: ReadPosition,
    pub(crate) read_committed: bool,
    /// The consumer leaves its group after this long without a request.
    pub(crate) idle_max: Duration,
}

/// The state of a consumer while it is a member of its group.
pub(crate) struct ConsumerState {
    pub(crate) member: Member,
    pub(crate) reader: Reader,
}

type Job = Box<dyn FnOnce(&mut ConsumerState) + Send>;

/// A handle to a consumer's thread.
pub(crate) struct Consumer {
    pub(crate) group: String,
    pub(crate) id: String,
    pub(crate) subscription: Subscription,
    owner: Option<Identity>,
    jobs: SyncSender<Job>,
    /// The reason why the consumer ended, once it has.
    ended: watch::Sender<Option<Problem>>,
}

/// Group, consumer id and owner. A consumer reads with the permissions of the principal and host
/// that created it.
type Name = (String, String, Option<Identity>);

#[derive(Default)]
pub(crate) struct Members {
    /// A consumer that is removed from this map leaves its group.
    consumers: Mutex<BTreeMap<Name, Arc<Consumer>>>,
    permits: Permits<MEMBERS_MAX>,
}

impl Members {
    pub(crate) fn are_gone(&self) -> bool {
        self.permits.are_all_free()
    }

    pub(crate) fn of_group(&self, session: &UserSession, group: &str) -> Vec<Arc<Consumer>> {
        let consumers = self.consumers.lock();
        consumers
            .values()
            .filter(|one| one.group == group && one.owner == session.user)
            .cloned()
            .collect()
    }

    pub(crate) fn get(
        &self,
        session: &UserSession,
        group: &str,
        id: &str,
    ) -> Answer<Arc<Consumer>> {
        let found = self
            .consumers
            .lock()
            .get(&(group.to_owned(), id.to_owned(), session.user.clone()))
            .cloned();
        found.ok_or_else(|| absent(group, id))
    }

    /// Makes the consumer leave its group, unless it has already been replaced.
    pub(crate) fn remove(&self, consumer: &Arc<Consumer>) {
        self.consumers
            .lock()
            .retain(|_, one| !Arc::ptr_eq(one, consumer));
    }

    fn holds(&self, session: &UserSession, consumer: &Arc<Consumer>) -> bool {
        let now = self.get(session, &consumer.group, &consumer.id);
        now.is_ok_and(|now| Arc::ptr_eq(&now, consumer))
    }
}

/// Starts a consumer, replacing any consumer of the same name.
pub(crate) fn start_consumer(
    members: &Arc<Members>,
    node: &UserSession,
    group: &str,
    id: &str,
    subscription: Subscription,
) -> Answer<Arc<Consumer>> {
    let busy = || format!("this broker has reached its limit of {MEMBERS_MAX} HTTP consumers");
    let permit = members.permits.try_take(busy)?;
    let (jobs, waiting) = mpsc::sync_channel(WAITING_MAX);
    let consumer = Arc::new(Consumer {
        group: group.to_owned(),
        id: id.to_owned(),
        subscription,
        owner: node.user.clone(),
        jobs,
        ended: watch::Sender::new(None),
    });
    let name = (group.to_owned(), id.to_owned(), node.user.clone());
    members.consumers.lock().insert(name, Arc::clone(&consumer));
    let members = Arc::clone(members);
    let node = node.clone();
    let running = Arc::clone(&consumer);
    tokio::task::spawn_blocking(move || {
        let ended = panics::catch(|| running.run_thread(&members, &node, &waiting).err());
        let failure = ended.unwrap_or_else(|| Some(Problem::internal()));
        members.remove(&running);
        drop(permit);
        let why = failure.unwrap_or_else(|| absent(&running.group, &running.id));
        running.ended.send_replace(Some(why));
    });
    Ok(consumer)
}

impl Consumer {
    /// Runs `work` on the consumer's thread once it has joined its group. Returns `None` if the
    /// work did not start within `timeout`. If the request has been dropped in the meantime, `undo`
    /// receives the result.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        timeout: Duration,
        work: impl FnOnce(&mut ConsumerState) -> T + Send + 'static,
        undo: impl FnOnce(&mut ConsumerState, T) + Send + 'static,
    ) -> Answer<Option<T>> {
        let (begin, mut begun) = oneshot::channel();
        let (answer, answered) = oneshot::channel();
        let job = move |state: &mut ConsumerState| {
            if begin.send(()).is_ok()
                && let Err(done) = answer.send(work(state))
            {
                undo(state, done);
            }
        };
        if let Err(TrySendError::Full(_)) = self.jobs.try_send(Box::new(job)) {
            return Err(Problem::busy(format!(
                "{WAITING_MAX} requests are already waiting for this consumer"
            )));
        }
        if tokio::time::timeout(timeout, &mut begun).await.is_err() {
            // After this the work can no longer start. If it has just started, its result must not
            // be lost.
            begun.close();
            if begun.try_recv().is_err() {
                return Ok(None);
            }
        }
        let why = |_| {
            self.ended
                .borrow()
                .clone()
                .unwrap_or_else(Problem::internal)
        };
        answered.await.map(Some).map_err(why)
    }

    /// Resolves when the consumer has left its group.
    pub(crate) async fn left(&self) {
        let _ = self.ended.subscribe().wait_for(Option::is_some).await;
    }

    fn run_thread(
        self: &Arc<Self>,
        members: &Members,
        node: &UserSession,
        waiting: &Receiver<Job>,
    ) -> Answer<()> {
        let Subscription {
            start,
            read_committed,
            ..
        } = self.subscription;
        let topics = Vec::from_iter(self.subscription.topics.iter().cloned());
        let reading = ReaderOptions {
            read_committed,
            has_end: false,
            endless: false,
            lost: Some(start),
        };
        let limits = &node.config.group_limits;
        let session_ms = SESSION_MS
            .max(limits.min_session_timeout_ms)
            .min(limits.max_session_timeout_ms);
        let session = Duration::from_millis(session_ms.unsigned_abs().into());
        let mut state = ConsumerState {
            member: Member::new(&self.group, &topics, start, None).with_session(session),
            reader: Reader::new(node.connect(&self.id, TIMEOUT)?, reading),
        };
        let served = self.serve(members, node, &mut state, waiting);
        state.member.leave(&mut state.reader.cluster);
        served
    }

    fn serve(
        self: &Arc<Self>,
        members: &Members,
        node: &UserSession,
        state: &mut ConsumerState,
        waiting: &Receiver<Job>,
    ) -> Answer<()> {
        let mut asked = Instant::now();
        while members.holds(node, self) {
            node.must_be_ready()?;
            if !state.member.maintain_membership(&mut state.reader)? {
                continue;
            }
            match waiting.recv_timeout(STEP) {
                Ok(job) => {
                    job(state);
                    asked = Instant::now();
                }
                Err(RecvTimeoutError::Timeout) if asked.elapsed() < self.subscription.idle_max => {}
                Err(_) => break,
            }
        }
        Ok(())
    }
}

fn absent(group: &str, id: &str) -> Problem {
    Problem::new(
        StatusCode::NOT_FOUND,
        "E1606",
        format!("consumer \"{id}\" never joined group \"{group}\" on this broker, or has left"),
        "join with POST /consumers/{group}, and send all of a consumer's requests to one broker",
    )
}
