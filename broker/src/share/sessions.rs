//! Share sessions: the partitions that one member of one group fetches from this broker, and the
//! epoch that ShareFetch and ShareAcknowledge count together. When a session ends, by request or
//! with its connection, the member's records are released.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use ottla_protocol::error::ErrorCode;
use ottla_protocol::types::TopicId;
use parking_lot::Mutex;

use super::partition::SharePartition;

/// The epoch of a request that opens a session.
pub(crate) const OPENING_EPOCH: i32 = 0;
/// The epoch of a request that closes its session.
pub(crate) const FINAL_EPOCH: i32 = -1;

/// A group id and a member id.
pub(crate) type MemberKey = (Arc<str>, Arc<str>);
pub(crate) type PartitionId = (TopicId, i32);

#[derive(Default)]
pub(crate) struct Session {
    /// The partitions that the member fetches. The flag is set if the last response had an error
    /// for the partition, so that the next one must list it too.
    pub(crate) partitions: BTreeMap<PartitionId, bool>,
    /// The share partitions that the member has joined, including those that it has forgotten.
    pub(crate) joined: BTreeMap<PartitionId, Arc<SharePartition>>,
    pub(crate) is_closed: bool,
}

impl Session {
    /// Leaves every share partition. Records of forgotten partitions stay locked, as in Kafka.
    pub(crate) fn close(&mut self, member: &str, now: Instant) {
        self.is_closed = true;
        for (id, share) in std::mem::take(&mut self.joined) {
            share.leave(member, self.partitions.contains_key(&id), now);
        }
    }
}

struct Entry {
    next_epoch: i32,
    connection: u64,
    session: Arc<Mutex<Session>>,
}

#[derive(Default)]
struct Table {
    by_member: BTreeMap<MemberKey, Entry>,
    by_connection: BTreeMap<u64, BTreeSet<MemberKey>>,
}

impl Table {
    fn remove(&mut self, key: &MemberKey) -> Option<Arc<Mutex<Session>>> {
        let entry = self.by_member.remove(key)?;
        if let Some(keys) = self.by_connection.get_mut(&entry.connection) {
            keys.remove(key);
        }
        Some(entry.session)
    }
}

#[derive(Default)]
pub(crate) struct Sessions {
    table: Mutex<Table>,
}

impl Sessions {
    /// Opens a session. If the member has one, it is returned instead and belongs to `connection`
    /// from now on, so the member keeps its records.
    pub(crate) fn open(
        &self,
        key: &MemberKey,
        connection: u64,
        count_max: usize,
    ) -> Result<Arc<Mutex<Session>>, ErrorCode> {
        let mut table = self.table.lock();
        let session = match table.remove(key) {
            Some(session) => session,
            None if table.by_member.len() < count_max => Arc::default(),
            None => return Err(ErrorCode::SHARE_SESSION_LIMIT_REACHED),
        };
        let entry = Entry {
            next_epoch: 1,
            connection,
            session: Arc::clone(&session),
        };
        table.by_member.insert(key.clone(), entry);
        let keys = table.by_connection.entry(connection).or_default();
        keys.insert(key.clone());
        Ok(session)
    }

    /// Returns the session of a later request and counts its epoch. With [`FINAL_EPOCH`] the
    /// session is removed, and the caller must close it.
    pub(crate) fn resume(
        &self,
        key: &MemberKey,
        epoch: i32,
    ) -> Result<Arc<Mutex<Session>>, ErrorCode> {
        let mut table = self.table.lock();
        if epoch == OPENING_EPOCH {
            return Err(ErrorCode::INVALID_SHARE_SESSION_EPOCH);
        }
        if epoch == FINAL_EPOCH {
            return table.remove(key).ok_or(ErrorCode::SHARE_SESSION_NOT_FOUND);
        }
        let entry = table.by_member.get_mut(key);
        let entry = entry.ok_or(ErrorCode::SHARE_SESSION_NOT_FOUND)?;
        if epoch != entry.next_epoch {
            return Err(ErrorCode::INVALID_SHARE_SESSION_EPOCH);
        }
        entry.next_epoch = epoch.checked_add(1).unwrap_or(1);
        Ok(Arc::clone(&entry.session))
    }

    pub(crate) fn count(&self) -> usize {
        self.table.lock().by_member.len()
    }

    /// Closes the sessions that were opened on a connection which has ended.
    pub(crate) fn disconnected(&self, connection: u64, now: Instant) {
        let mut table = self.table.lock();
        for key in table.by_connection.remove(&connection).unwrap_or_default() {
            // The table stays locked, so that the member cannot open its next session meanwhile.
            if let Some(session) = table.remove(&key) {
                session.lock().close(&key.1, now);
            }
        }
    }
}
