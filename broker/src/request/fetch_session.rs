//! Incremental fetch sessions (KIP-227). A consumer that polls many partitions sends only the
//! partitions that changed, and the response contains only those that changed.
//!
//! This file is the cache of sessions, and `fetch_session/session.rs` is one session. The cache is
//! bounded: a session can be evicted after two idle minutes, or in favour of a more valuable one (a
//! follower's first, then a larger one). The module is deterministic: the caller supplies the time
//! and the random ids. A request of an existing session takes the cache's lock only for a shared
//! lookup, and does all else under the session's own locks.

pub mod implicit;
mod session;
mod stream;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_protocol::error::ErrorCode;
use ottla_protocol::fetch_view::{FetchPartition, FetchRequest};
use ottla_protocol::types::{LeaderEpoch, Offset};
use ottla_security::acl::Acls;
use ottla_security::{Identity, Principal};
use parking_lot::{Mutex, RwLock};

use ottla_replica::metadata::TopicKey;
use ottla_replica::partition::{Follower, Isolation, Partition};
use ottla_replica::purgatory::{FetchWait, ReadyList};
use session::Session;
use stream::Turns;
pub use stream::{Stream, Streamed};

/// The first Fetch version that identifies topics by id.
const TOPIC_ID_FROM: i16 = 13;
/// The session epoch of a request that uses no session or closes its session.
const FINAL_EPOCH: i32 = -1;
/// The session epoch of a request that creates a new session.
const INITIAL_EPOCH: i32 = 0;
/// A session that has been idle this long may be evicted in favour of any other.
const EVICTION_IDLE: Duration = Duration::from_secs(120);

/// One partition that a client wants to fetch.
#[derive(Debug, Clone)]
pub struct Target {
    pub topic: TopicKey,
    pub partition: i32,
    pub offset: Offset,
    pub max_bytes: u32,
    pub current_leader_epoch: LeaderEpoch,
    pub last_fetched_epoch: LeaderEpoch,
    /// The local partition, cached for the lifetime of the session. It is looked up again if it has
    /// been closed.
    pub hosted: Option<Arc<Partition>>,
    /// Set in a replication stream, where `offset` is ahead of what the follower has stored.
    pub streamed: Option<Streamed>,
    /// The number of the session's entry for the partition. Unused without a session.
    slot: u32,
    /// The state last sent to the client, or `None` before the first response.
    told: Option<SentState>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct SentState {
    high_watermark: Offset,
    log_start_offset: Offset,
    error: bool,
}

/// The parts of a partition's fetch response that matter to the session.
#[derive(Debug, Clone, Copy)]
pub struct PartitionState {
    pub has_records: bool,
    /// Whether the response has an error, a diverging epoch or anything else that must be sent even
    /// if unchanged.
    pub must_be_sent: bool,
    pub high_watermark: Offset,
    pub log_start_offset: Offset,
}

impl Target {
    /// Whether an incremental fetch response must include this partition.
    pub fn must_include(&self, said: &PartitionState) -> bool {
        let now = SentState::from(said);
        said.has_records || said.must_be_sent || self.told != Some(now)
    }

    /// Whether the session's client was last told a log start offset below this one.
    pub fn has_missed_start(&self, log_start_offset: Offset) -> bool {
        let is_lower = |told: SentState| !told.error && told.log_start_offset < log_start_offset;
        self.told.is_some_and(is_lower)
    }
}

impl From<&PartitionState> for SentState {
    fn from(said: &PartitionState) -> SentState {
        SentState {
            high_watermark: said.high_watermark,
            log_start_offset: said.log_start_offset,
            error: said.must_be_sent,
        }
    }
}

/// What a request has found in one of its partitions.
#[derive(Debug, Clone, Copy)]
pub struct Visit {
    pub said: PartitionState,
    pub last_stable_offset: Offset,
    /// The partition's leader epoch, if the reader is at the end of what it may read. Another read
    /// would then find the same until the partition changes.
    pub idle_in: Option<LeaderEpoch>,
}

/// Everything outside a partition that decides what a read of it returns. If it differs from that
/// of the previous request, a session visits all its partitions.
#[derive(Clone)]
pub struct Reader {
    pub isolation: Isolation,
    /// Whether a follower may serve this consumer.
    pub allows_follower: bool,
    /// Set if the topics are authorized one by one.
    pub rights: Option<Rights>,
    /// Whether this is a consumer, and the broker's lease has lapsed or a disk is stalled. A
    /// partition may then begin to refuse reads without announcing a change.
    pub may_be_refused: bool,
}

/// The inputs of a fetch's authorization.
#[derive(Clone)]
pub struct Rights {
    pub who: Arc<Identity>,
    pub acls: Arc<Acls>,
    /// Changes when a topic id may have got another name.
    pub topics_version: u64,
}

impl Reader {
    fn follower(&self) -> Option<Follower> {
        match self.isolation {
            Isolation::Follower(follower) => Some(follower),
            _ => None,
        }
    }

    /// Whether both are the same incarnation of a follower, or consumers of the same isolation.
    fn is_same_kind(&self, other: &Reader) -> bool {
        match (self.follower(), other.follower()) {
            (Some(a), Some(b)) => a.id == b.id && a.epoch == b.epoch,
            _ => self.isolation == other.isolation,
        }
    }

    /// Whether a partition that was idle for `previous` is idle for this reader too.
    fn sees_the_same_as(&self, previous: &Reader) -> bool {
        let has_same_rights = match (&self.rights, &previous.rights) {
            (Some(a), Some(b)) => {
                Arc::ptr_eq(&a.acls, &b.acls)
                    && a.topics_version == b.topics_version
                    && a.who == b.who
            }
            (a, b) => a.is_none() && b.is_none(),
        };
        has_same_rights
            && self.is_same_kind(previous)
            && self.allows_follower == previous.allows_follower
            && !self.may_be_refused
    }
}

/// The parts of a request that change its session.
pub struct Asked {
    /// The partitions listed in the request.
    pub targets: Vec<Target>,
    /// The partitions to remove from the session.
    pub forgotten: Vec<(TopicKey, i32)>,
    pub reader: Reader,
}

/// The partitions that a fetch request reads, and the session it belongs to.
#[derive(Debug, Default)]
pub struct Plan {
    /// In a session, only the partitions that are not idle.
    pub targets: Vec<Target>,
    /// The session id, or 0 if there is no session.
    pub session_id: i32,
    /// Whether the response includes only partitions that changed.
    pub incremental: bool,
    /// With an implicit session, the number of partitions of each topic in the response. Otherwise
    /// it is empty.
    pub listed_topics: Vec<usize>,
    session: Option<Arc<CacheEntry>>,
    /// The request's number within its session.
    request: u64,
}

struct CacheEntry {
    session: Mutex<Session>,
    created: Instant,
    /// Whether the session belongs to a follower.
    privileged: bool,
    /// It has a lock of its own, because the holder of the session's lock may wait for a partition.
    usage: Mutex<Usage>,
    turns: Mutex<Turns>,
}

impl CacheEntry {
    fn new(session: Session, privileged: bool, size: usize, now: Instant) -> Arc<CacheEntry> {
        Arc::new(CacheEntry {
            session: Mutex::new(session),
            turns: Mutex::default(),
            created: now,
            privileged,
            usage: Mutex::new(Usage {
                last_used: now,
                size,
                owner: None,
            }),
        })
    }
}

impl std::fmt::Debug for CacheEntry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CacheEntry").finish_non_exhaustive()
    }
}

struct Usage {
    last_used: Instant,
    /// The number of partitions as of the session's last request.
    size: usize,
    /// The principal that owns the session. Set only if an authorizer is configured.
    owner: Option<Principal>,
}

type Slots = BTreeMap<i32, Arc<CacheEntry>>;

/// The fetch session cache of this broker.
pub struct FetchSessions {
    /// A removed session is dropped after the lock is released, because it then visits all its
    /// partitions.
    slots: RwLock<Slots>,
    /// The implicit sessions by connection. They have `slots_max` places of their own, and are not
    /// evicted.
    implicit: RwLock<BTreeMap<u64, Arc<CacheEntry>>>,
    slots_max: usize,
}

impl FetchSessions {
    pub fn new(slots_max: usize) -> FetchSessions {
        FetchSessions {
            slots: RwLock::default(),
            implicit: RwLock::default(),
            slots_max,
        }
    }

    pub fn len(&self) -> usize {
        self.slots.read().len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn get(&self, id: i32) -> Option<Arc<CacheEntry>> {
        self.slots.read().get(&id).cloned()
    }

    fn close(&self, id: i32) {
        let closed = self.slots.write().remove(&id);
        drop(closed);
    }

    /// Binds the session to the first principal that claims it. Returns false if it belongs to a
    /// different principal.
    pub(crate) fn claim(&self, id: i32, who: &Principal) -> bool {
        let Some(entry) = self.get(id) else {
            return true;
        };
        let mut usage = entry.usage.lock();
        usage.owner.get_or_insert_with(|| who.clone()) == who
    }

    /// Determines which partitions a request reads. `random` generates session ids. An error
    /// applies to the whole request.
    pub fn plan(
        &self,
        request: &FetchRequest,
        version: i16,
        asked: Asked,
        now: Instant,
        random: impl FnMut() -> i32,
    ) -> Result<Plan, ErrorCode> {
        let uses_topic_ids = version >= TOPIC_ID_FROM;
        match request.session_epoch {
            INITIAL_EPOCH | FINAL_EPOCH => {
                if request.session_id != 0 {
                    self.close(request.session_id);
                }
                if request.session_epoch == FINAL_EPOCH || asked.targets.is_empty() {
                    return Ok(Plan::without_session(asked.targets));
                }
                let privileged = request.replica_id.0 >= 0;
                Ok(self.create(asked, uses_topic_ids, privileged, now, random))
            }
            epoch => self.continue_session(request.session_id, epoch, uses_topic_ids, asked, now),
        }
    }

    fn create(
        &self,
        mut asked: Asked,
        uses_topic_ids: bool,
        privileged: bool,
        now: Instant,
        mut random: impl FnMut() -> i32,
    ) -> Plan {
        let size = asked.targets.len();
        let mut session = Session::new(uses_topic_ids, asked.reader.clone());
        session.is_stream = asked.targets.iter().any(|it| it.streamed.is_some());
        let entry = CacheEntry::new(session, privileged, size, now);
        let mut slots = self.slots.write();
        let is_full = slots.len() >= self.slots_max;
        let evicted = is_full.then(|| evict(&mut slots, privileged, size, now));
        if matches!(evicted, Some(None)) {
            return Plan::without_session(asked.targets);
        }
        let id = std::iter::repeat_with(|| random().unsigned_abs() as i32 & i32::MAX)
            .find(|id| *id != 0 && !slots.contains_key(id))
            .unwrap_or(0);
        slots.insert(id, Arc::clone(&entry));
        drop(slots);
        drop(evicted);
        // A full fetch has nothing to forget.
        asked.forgotten.clear();
        let (request, targets) = entry.session.lock().begin(asked);
        entry.usage.lock().size = targets.len();
        Plan {
            targets,
            session_id: id,
            incremental: false,
            listed_topics: Vec::new(),
            session: Some(entry),
            request,
        }
    }

    fn continue_session(
        &self,
        id: i32,
        epoch: i32,
        uses_topic_ids: bool,
        asked: Asked,
        now: Instant,
    ) -> Result<Plan, ErrorCode> {
        let entry = self.get(id).ok_or(ErrorCode::FETCH_SESSION_ID_NOT_FOUND)?;
        entry.usage.lock().last_used = now;
        let mut session = entry.session.lock();
        if session.uses_topic_ids != uses_topic_ids {
            return Err(ErrorCode::FETCH_SESSION_TOPIC_ID_ERROR);
        }
        if epoch != session.next_epoch || session.is_stream {
            return Err(ErrorCode::INVALID_FETCH_SESSION_EPOCH);
        }
        session.next_epoch = if epoch == i32::MAX { 1 } else { epoch + 1 };
        let (request, targets) = session.begin(asked);
        let size = session.size();
        drop(session);
        if size == 0 {
            self.close(id);
            return Ok(Plan::default());
        }
        entry.usage.lock().size = size;
        Ok(Plan {
            targets,
            session_id: id,
            incremental: true,
            listed_topics: Vec::new(),
            session: Some(entry),
            request,
        })
    }
}

impl Plan {
    fn without_session(mut targets: Vec<Target>) -> Plan {
        for target in &mut targets {
            target.streamed = None;
        }
        Plan {
            targets,
            ..Plan::default()
        }
    }

    /// Whether the request has a fetch session.
    pub fn has_session(&self) -> bool {
        self.session.is_some()
    }

    /// Sets the local partition of the target at `index`, which must not have been read yet, and
    /// registers the session with it.
    pub fn set_hosted(&mut self, index: usize, partition: &Arc<Partition>) {
        let target = &mut self.targets[index];
        target.hosted = Some(Arc::clone(partition));
        if let Some(entry) = &self.session {
            let mut session = entry.session.lock();
            session.set_hosted(self.request, target.slot, partition);
        }
    }

    /// Adds the session's idle partitions that have changed to the end of the targets, and returns
    /// the indexes of the other targets that have changed. Returns `None` if there is no session,
    /// or if it has received a later request.
    pub fn take_changed(&mut self) -> Option<Vec<usize>> {
        let mut session = self.session.as_ref()?.session.lock();
        session.take_changed(self.request, &mut self.targets)
    }

    /// Makes changes of the session's partitions wake this fetch, until the caller unparks it from
    /// the returned list. Returns `None` if there is no session.
    pub fn park(&self, wait: &Arc<FetchWait>) -> Option<Arc<ReadyList>> {
        let session = self.session.as_ref()?.session.lock();
        Some(session.park(self.request, wait))
    }

    /// Records what the response says, given one visit for each target.
    pub fn finish(&self, visits: impl Iterator<Item = Visit>) {
        if let Some(entry) = &self.session {
            let mut session = entry.session.lock();
            session.finish(self.request, self.targets.iter().zip(visits));
        }
    }
}

impl Target {
    pub fn new(topic: TopicKey, partition: i32, offset: Offset, max_bytes: u32) -> Target {
        Target {
            topic,
            partition,
            offset,
            max_bytes,
            current_leader_epoch: LeaderEpoch::NONE,
            last_fetched_epoch: LeaderEpoch::NONE,
            hosted: None,
            streamed: None,
            slot: 0,
            told: None,
        }
    }

    /// Creates the target for a partition of a request.
    pub fn asked(topic: TopicKey, asked: &FetchPartition) -> Target {
        let (max_bytes, current_leader_epoch) = normalized(asked);
        Target {
            current_leader_epoch,
            last_fetched_epoch: asked.last_fetched_epoch,
            ..Target::new(topic, asked.partition, asked.fetch_offset, max_bytes)
        }
    }

    /// Whether [`Target::asked`] would give the same parameters.
    fn is_asked_as(&self, asked: &FetchPartition) -> bool {
        self.offset == asked.fetch_offset
            && (self.max_bytes, self.current_leader_epoch) == normalized(asked)
            && self.last_fetched_epoch == asked.last_fetched_epoch
    }
}

/// Returns the byte limit and the leader epoch. Kafka treats a negative limit as 0, and every
/// negative epoch as absent.
fn normalized(asked: &FetchPartition) -> (u32, LeaderEpoch) {
    let max_bytes = u32::try_from(asked.partition_max_bytes).unwrap_or(0);
    (max_bytes, asked.current_leader_epoch.max(LeaderEpoch::NONE))
}

/// Evicts a session to make room for one with the given privilege and size, and returns it. Returns
/// `None` if every existing session is more valuable.
fn evict(
    slots: &mut Slots,
    privileged: bool,
    size: usize,
    now: Instant,
) -> Option<Arc<CacheEntry>> {
    let is_old = |at: Instant| now.saturating_duration_since(at) > EVICTION_IDLE;
    let stalest = slots
        .iter()
        .map(|(id, slot)| (slot.usage.lock().last_used, *id))
        .min();
    let stale = stalest.filter(|(last_used, _)| is_old(*last_used));
    let victim = stale.map(|(_, id)| id).or_else(|| {
        let (is_privileged, its_size, id) = slots
            .iter()
            .filter(|(_, slot)| is_old(slot.created) || (privileged && !slot.privileged))
            .map(|(id, slot)| (slot.privileged, slot.usage.lock().size, *id))
            .min()?;
        ((is_privileged, its_size) <= (privileged, size)).then_some(id)
    });
    slots.remove(&victim?)
}

#[cfg(test)]
mod tests;
