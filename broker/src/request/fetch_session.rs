//! Incremental fetch sessions (KIP-227). A consumer that polls many partitions sends only the
//! partitions that changed, and the response contains only those that changed.
//!
//! A session is an ordered list of partitions with the state last sent to the client. Partitions
//! that returned records move to the end, so that all are served in turn even with a small response
//! limit. The cache is bounded: a session can be evicted after two idle minutes, or in favour of a
//! more valuable one (a follower's first, then a larger one). The module is deterministic: the
//! caller supplies the time and the random ids. The global lock covers lookups, and a session's own
//! lock covers its updates.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_protocol::error::ErrorCode;
use ottla_protocol::fetch_view::FetchRequest;
use ottla_protocol::types::{LeaderEpoch, Offset};
use ottla_security::Principal;
use parking_lot::Mutex;

use ottla_replica::metadata::TopicKey;
use ottla_replica::partition::Partition;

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
    /// The position in the session's partition order. Unused without a session.
    place: u64,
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

/// A client's fetch session.
#[derive(Debug, Default)]
struct Session {
    /// The session epoch that the next request must carry.
    next_epoch: i32,
    uses_topic_ids: bool,
    /// The partitions keyed by position, which is the order in which they are served.
    partitions: BTreeMap<u64, Target>,
    places: BTreeMap<(TopicKey, i32), u64>,
    places_made: u64,
}

/// The partitions that a fetch request reads, and the session it belongs to.
#[derive(Debug, Default)]
pub struct Plan {
    pub targets: Vec<Target>,
    /// The session id, or 0 if there is no session.
    pub session_id: i32,
    /// Whether the response includes only partitions that changed.
    pub incremental: bool,
    session: Option<SharedSession>,
}

type SharedSession = Arc<Mutex<Session>>;

struct CacheEntry {
    session: SharedSession,
    created: Instant,
    last_used: Instant,
    /// Whether the session belongs to a follower.
    privileged: bool,
    /// The number of partitions as of the session's last request.
    size: usize,
    /// The principal that owns the session. Set only if an authorizer is configured.
    owner: Option<Principal>,
}

/// The fetch session cache of this broker.
pub struct FetchSessions {
    slots: Mutex<BTreeMap<i32, CacheEntry>>,
    slots_max: usize,
}

impl FetchSessions {
    pub fn new(slots_max: usize) -> FetchSessions {
        FetchSessions {
            slots: Mutex::new(BTreeMap::new()),
            slots_max,
        }
    }

    pub fn len(&self) -> usize {
        self.slots.lock().len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Binds the session to the first principal that claims it. Returns false if it belongs to a
    /// different principal.
    pub(crate) fn claim(&self, id: i32, who: &Principal) -> bool {
        let mut slots = self.slots.lock();
        slots
            .get_mut(&id)
            .is_none_or(|slot| slot.owner.get_or_insert_with(|| who.clone()) == who)
    }

    /// Determines which partitions a request reads. `asked` holds the partitions listed in the
    /// request, `forgotten` those to remove from its session, and `random` generates session ids.
    /// An error applies to the whole request.
    pub fn plan(
        &self,
        request: &FetchRequest,
        version: i16,
        asked: Vec<Target>,
        forgotten: &[(TopicKey, i32)],
        now: Instant,
        random: impl FnMut() -> i32,
    ) -> Result<Plan, ErrorCode> {
        match request.session_epoch {
            INITIAL_EPOCH | FINAL_EPOCH => {
                if request.session_id != 0 {
                    self.slots.lock().remove(&request.session_id);
                }
                if request.session_epoch == FINAL_EPOCH || asked.is_empty() {
                    return Ok(Plan {
                        targets: asked,
                        ..Plan::default()
                    });
                }
                let privileged = request.replica_id.0 >= 0;
                Ok(self.create(asked, version >= TOPIC_ID_FROM, privileged, now, random))
            }
            epoch => {
                let id = request.session_id;
                self.continue_session(id, epoch, version, asked, forgotten, now)
            }
        }
    }

    fn create(
        &self,
        targets: Vec<Target>,
        uses_topic_ids: bool,
        privileged: bool,
        now: Instant,
        mut random: impl FnMut() -> i32,
    ) -> Plan {
        let mut slots = self.slots.lock();
        if slots.len() >= self.slots_max && !evict(&mut slots, privileged, targets.len(), now) {
            return Plan {
                targets,
                ..Plan::default()
            };
        }
        let mut session = Session {
            next_epoch: 1,
            uses_topic_ids,
            ..Session::default()
        };
        for target in targets {
            session.put(target);
        }
        let id = std::iter::repeat_with(|| random().unsigned_abs() as i32 & i32::MAX)
            .find(|id| *id != 0 && !slots.contains_key(id))
            .unwrap_or(0);
        let targets = session.targets();
        let size = targets.len();
        let session = Arc::new(Mutex::new(session));
        let shared = Arc::clone(&session);
        slots.insert(
            id,
            CacheEntry {
                session,
                created: now,
                last_used: now,
                privileged,
                size,
                owner: None,
            },
        );
        Plan {
            targets,
            session_id: id,
            incremental: false,
            session: Some(shared),
        }
    }

    fn continue_session(
        &self,
        id: i32,
        epoch: i32,
        version: i16,
        asked: Vec<Target>,
        forgotten: &[(TopicKey, i32)],
        now: Instant,
    ) -> Result<Plan, ErrorCode> {
        let shared = {
            let mut slots = self.slots.lock();
            let slot = slots
                .get_mut(&id)
                .ok_or(ErrorCode::FETCH_SESSION_ID_NOT_FOUND)?;
            slot.last_used = now;
            Arc::clone(&slot.session)
        };
        let mut session = shared.lock();
        if session.uses_topic_ids != (version >= TOPIC_ID_FROM) {
            return Err(ErrorCode::FETCH_SESSION_TOPIC_ID_ERROR);
        }
        if epoch != session.next_epoch {
            return Err(ErrorCode::INVALID_FETCH_SESSION_EPOCH);
        }
        for target in asked {
            session.put(target);
        }
        for key in forgotten {
            session.forget(key);
        }
        session.next_epoch = if epoch == i32::MAX { 1 } else { epoch + 1 };
        let targets = session.targets();
        drop(session);
        let mut slots = self.slots.lock();
        if targets.is_empty() {
            slots.remove(&id);
            return Ok(Plan::default());
        }
        if let Some(slot) = slots.get_mut(&id) {
            slot.size = targets.len();
        }
        Ok(Plan {
            targets,
            session_id: id,
            incremental: true,
            session: Some(shared),
        })
    }
}

impl Plan {
    /// Records the state sent to the client for the target at `index`, and moves the target to the
    /// end of the order if it returned records.
    pub fn told(&self, index: usize, said: &PartitionState) {
        let (Some(session), Some(target)) = (&self.session, self.targets.get(index)) else {
            return;
        };
        session.lock().told(target, said);
    }

    /// Whether the request has a fetch session.
    pub fn has_session(&self) -> bool {
        self.session.is_some()
    }
}

impl Session {
    /// Adds a partition at the end of the order, or updates the fetch parameters of an existing
    /// one.
    fn put(&mut self, target: Target) {
        let key = (target.topic.clone(), target.partition);
        if let Some(known) = self
            .places
            .get(&key)
            .and_then(|place| self.partitions.get_mut(place))
        {
            known.offset = target.offset;
            known.max_bytes = target.max_bytes;
            known.current_leader_epoch = target.current_leader_epoch;
            known.last_fetched_epoch = target.last_fetched_epoch;

            known.hosted = target.hosted.or_else(|| known.hosted.take());
            return;
        }
        let place = self.next_place();
        self.places.insert(key, place);
        self.partitions.insert(place, Target { place, ..target });
    }

    fn next_place(&mut self) -> u64 {
        self.places_made += 1;
        self.places_made
    }

    fn forget(&mut self, key: &(TopicKey, i32)) {
        if let Some(place) = self.places.remove(key) {
            self.partitions.remove(&place);
        }
    }

    fn targets(&self) -> Vec<Target> {
        self.partitions.values().cloned().collect()
    }

    fn told(&mut self, target: &Target, said: &PartitionState) {
        let key = (target.topic.clone(), target.partition);
        let Some(&place) = self.places.get(&key) else {
            return;
        };
        let Some(mut known) = self.partitions.remove(&place) else {
            return;
        };
        known.told = Some(SentState::from(said));
        known.hosted = target.hosted.clone();
        if said.has_records {
            known.place = self.next_place();
            self.places.insert(key, known.place);
        }
        self.partitions.insert(known.place, known);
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
            place: 0,
            told: None,
        }
    }
}

/// Evicts a session to make room for one with the given privilege and size. Returns false if every
/// existing session is more valuable.
fn evict(
    slots: &mut BTreeMap<i32, CacheEntry>,
    privileged: bool,
    size: usize,
    now: Instant,
) -> bool {
    let idle = |slot: &CacheEntry| now.saturating_duration_since(slot.last_used) > EVICTION_IDLE;
    let old = |slot: &CacheEntry| now.saturating_duration_since(slot.created) > EVICTION_IDLE;
    let stale = slots
        .iter()
        .filter(|(_, slot)| idle(slot))
        .min_by_key(|(_, slot)| slot.last_used);
    let victim = stale.map(|(id, _)| *id).or_else(|| {
        let least = slots
            .iter()
            .filter(|(_, slot)| old(slot) || (privileged && !slot.privileged))
            .min_by_key(|(id, slot)| (slot.privileged, slot.size, **id));
        let (id, slot) = least?;
        ((slot.privileged, slot.size) <= (privileged, size)).then_some(*id)
    });
    victim.is_some_and(|id| slots.remove(&id).is_some())
}

#[cfg(test)]
mod tests;
