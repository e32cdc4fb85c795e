//! The group members that HTTP clients use: consumers and workers. Each is an ordinary member of
//! its group. It has a thread that keeps the membership alive between requests and executes the
//! requests one at a time.

pub(crate) mod consumer;
pub(crate) mod worker;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender, TrySendError};
use std::time::{Duration, Instant};

use ottla_broker::observe::panics;
use ottla_config::memory::Memory;
use ottla_security::Identity;
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};

use crate::login::KeptLogin;
use crate::permits::Permits;
use crate::problem::{Answer, Problem};
use crate::session::UserSession;

/// The limit on the members of each kind.
pub(crate) const MEMBERS_MAX: usize = 128;
/// How often an idle member checks whether a heartbeat is due.
const STEP: Duration = Duration::from_millis(200);
const WAITING_MAX: usize = 64;
/// A member does not leave for idleness this soon after a request has looked it up.
const LOOKUP_GRACE: Duration = Duration::from_millis(500);

/// What one kind of member subscribes to, and how it takes part in its group. The functions run on
/// the member's thread.
pub(crate) trait Membership: Send + Sync + 'static {
    /// What error messages call a member of this kind.
    const NOUN: &'static str;

    type State: 'static;

    fn join(&self, node: &UserSession, group: &str, id: &str) -> Answer<Self::State>;

    /// Does the work between requests. Returns false while the member cannot serve them.
    fn maintain(state: &mut Self::State) -> Answer<bool>;

    /// Whether the member should leave, when it has had no request for `idle`.
    fn is_abandoned(&self, state: &Self::State, idle: Duration) -> bool;

    fn leave(state: Self::State);

    /// The error for a request that names a member which does not exist.
    fn absent(group: &str, id: &str) -> Problem;
}

type Job<M> = Box<dyn FnOnce(&mut <M as Membership>::State) + Send>;

/// A handle to a member's thread.
pub(crate) struct Member<M: Membership> {
    pub(crate) group: String,
    pub(crate) id: String,
    pub(crate) subscription: M,
    owner: Option<Identity>,
    login: Option<Arc<KeptLogin>>,
    jobs: SyncSender<Job<M>>,
    looked_up: Mutex<Instant>,
    /// The reason why the member ended, once it has.
    ended: watch::Sender<Option<Problem>>,
}

/// Group, member name and owner. A member reads with the permissions of the principal and host that
/// created it.
type Name = (String, String, Option<Identity>);

pub(crate) struct Members<M: Membership> {
    /// A member that is removed from this map leaves its group.
    by_name: Mutex<BTreeMap<Name, Arc<Member<M>>>>,
    permits: Permits<MEMBERS_MAX>,
}

impl<M: Membership> Members<M> {
    pub(crate) fn new(memory: Memory) -> Self {
        Members {
            by_name: Mutex::default(),
            permits: Permits::for_readers(memory),
        }
    }

    pub(crate) fn are_gone(&self) -> bool {
        self.permits.are_all_free()
    }

    pub(crate) fn of_group(&self, session: &UserSession, group: &str) -> Vec<Arc<Member<M>>> {
        let by_name = self.by_name.lock();
        by_name
            .values()
            .filter(|one| one.group == group && one.owner == session.user)
            .inspect(|one| one.adopt_login(session))
            .cloned()
            .collect()
    }

    pub(crate) fn get(
        &self,
        session: &UserSession,
        group: &str,
        id: &str,
    ) -> Answer<Arc<Member<M>>> {
        let by_name = self.by_name.lock();
        let found = by_name.get(&(group.to_owned(), id.to_owned(), session.user.clone()));
        let found = found.ok_or_else(|| M::absent(group, id))?;
        *found.looked_up.lock() = Instant::now();
        found.adopt_login(session);
        Ok(Arc::clone(found))
    }

    /// Makes the member leave its group, unless it has already been replaced.
    pub(crate) fn remove(&self, member: &Arc<Member<M>>) {
        let mut by_name = self.by_name.lock();
        by_name.retain(|_, one| !Arc::ptr_eq(one, member));
    }

    /// Like `remove`, unless a request has just looked the member up and is about to use it.
    fn remove_abandoned(&self, member: &Arc<Member<M>>) {
        let mut by_name = self.by_name.lock();
        if member.looked_up.lock().elapsed() >= LOOKUP_GRACE {
            by_name.retain(|_, one| !Arc::ptr_eq(one, member));
        }
    }

    fn holds(&self, member: &Arc<Member<M>>) -> bool {
        let by_name = self.by_name.lock();
        let current = by_name.get(&member.name());
        current.is_some_and(|current| Arc::ptr_eq(current, member))
    }
}

/// Starts a member, replacing any member of the same name.
pub(crate) fn start_member<M: Membership>(
    members: &Arc<Members<M>>,
    node: &UserSession,
    group: &str,
    id: &str,
    subscription: M,
) -> Answer<Arc<Member<M>>> {
    let noun = M::NOUN;
    let limit = members.permits.count;
    let busy = || format!("this broker has reached its limit of {limit} HTTP {noun}s");
    let permit = members.permits.try_take(busy)?;
    let (jobs, waiting) = mpsc::sync_channel(WAITING_MAX);
    let member = Arc::new(Member {
        group: group.to_owned(),
        id: id.to_owned(),
        subscription,
        owner: node.user.clone(),
        login: node.login.clone(),
        jobs,
        looked_up: Mutex::new(Instant::now()),
        ended: watch::Sender::new(None),
    });
    let running = Arc::clone(&member);
    members
        .by_name
        .lock()
        .insert(member.name(), Arc::clone(&member));
    let members = Arc::clone(members);
    let node = node.clone();
    tokio::task::spawn_blocking(move || {
        let ended = panics::catch(|| running.run_thread(&members, &node, &waiting).err());
        let failure = ended.unwrap_or_else(|| Some(Problem::internal()));
        members.remove(&running);
        drop(permit);
        let why = failure.unwrap_or_else(|| M::absent(&running.group, &running.id));
        running.ended.send_replace(Some(why));
    });
    Ok(member)
}

impl<M: Membership> Member<M> {
    fn name(&self) -> Name {
        (self.group.clone(), self.id.clone(), self.owner.clone())
    }

    /// A member that is used with a new password outlasts the old one.
    fn adopt_login(&self, session: &UserSession) {
        if let Some((own, later)) = self.login.as_ref().zip(session.login.as_ref()) {
            own.adopt(later);
        }
    }

    /// Runs `work` on the member's thread once it has joined its group. Returns `None` if the
    /// work did not start within `timeout`. If the request has been dropped in the meantime, `undo`
    /// receives the result.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        timeout: Duration,
        work: impl FnOnce(&mut M::State) -> T + Send + 'static,
        undo: impl FnOnce(&mut M::State, T) + Send + 'static,
    ) -> Answer<Option<T>> {
        let (begin, mut begun) = oneshot::channel();
        let (answer, answered) = oneshot::channel();
        let job = move |state: &mut M::State| {
            if begin.send(()).is_ok()
                && let Err(done) = answer.send(work(state))
            {
                undo(state, done);
            }
        };
        if let Err(TrySendError::Full(_)) = self.jobs.try_send(Box::new(job)) {
            return Err(Problem::busy(format!(
                "{WAITING_MAX} requests are already waiting for this {}",
                M::NOUN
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

    /// Resolves when the member has left its group.
    pub(crate) async fn left(&self) {
        let _ = self.ended.subscribe().wait_for(Option::is_some).await;
    }

    fn run_thread(
        self: &Arc<Self>,
        members: &Members<M>,
        node: &UserSession,
        waiting: &Receiver<Job<M>>,
    ) -> Answer<()> {
        let mut state = self.subscription.join(node, &self.group, &self.id)?;
        let served = self.serve(members, node, &mut state, waiting);
        M::leave(state);
        served
    }

    fn serve(
        self: &Arc<Self>,
        members: &Members<M>,
        node: &UserSession,
        state: &mut M::State,
        waiting: &Receiver<Job<M>>,
    ) -> Answer<()> {
        let mut asked = Instant::now();
        while members.holds(self) {
            node.must_last()?;
            if !M::maintain(state)? {
                continue;
            }
            match waiting.recv_timeout(STEP) {
                Ok(job) => {
                    job(state);
                    asked = Instant::now();
                }
                Err(RecvTimeoutError::Timeout) => {
                    if self.subscription.is_abandoned(state, asked.elapsed()) {
                        members.remove_abandoned(self);
                    }
                }
                Err(RecvTimeoutError::Disconnected) => break,
            }
        }
        Ok(())
    }
}
