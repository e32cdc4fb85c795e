//! The owner records in a store. The newest one describes all branches.

use serde::{Deserialize, Serialize};

use super::Branch;
use crate::{MarkerKind, Store, StoreResult};

const SIZE_BYTES_MAX: u64 = 4 << 20;
/// How many records a reader tries, from the newest back, before it gives up on damaged ones.
const READ_RECORDS_MAX: usize = 8;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    pub sequence: u64,
    /// The token of the store's first record.
    pub lineage: u64,
    /// The id of the cluster that wrote this record. After a take-over, it may differ from the id
    /// under which the archive began.
    #[serde(default)]
    pub cluster_id: String,
    pub time_ms: i64,
    /// How often the writer of this record looks for the next one.
    pub period_ms: u64,
    /// The branch of the owner. During a conflict, it is the branch from before the conflict.
    pub owner: Branch,
    /// The conflict mark: when a cluster noticed a rival. Only a take-over removes it.
    pub conflict_ms: Option<i64>,
    pub take_overs: u32,
    /// How each branch except branch 0 began, oldest first.
    pub claims: Vec<Claim>,
    /// The branches that may write, each with the random token of its last record.
    pub writers: Vec<(Branch, u64)>,
    /// The last moves that no take-over has confirmed, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub moves: Vec<Move>,
}

/// The writer of a branch has started on other hosts or directories, so it may be a clone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    pub branch: Branch,
    /// The writer had started by this time, and had written no backup yet.
    pub time_ms: i64,
}

impl Move {
    /// How long a cluster that has moved deletes nothing. It may be a clone of a cluster that is
    /// down, which may last for a long weekend.
    pub const WAIT_MS: i64 = 4 * 24 * 3_600_000;
}

impl Record {
    /// Returns the branches of the other sides of the conflict in which `branch` began. A side that
    /// has claimed no branch has stayed in the parent.
    pub fn rivals_of(&self, branch: Branch) -> Vec<Branch> {
        let sides = || self.claims.iter().filter(|it| it.cause == Cause::Conflict);
        let Some(own) = sides().find(|it| it.branch == branch) else {
            return Vec::new();
        };
        let others = sides().filter(|it| it.parent == own.parent && it.branch != branch);
        let mut rivals = Vec::from_iter(others.map(|it| it.branch));
        if rivals.is_empty() {
            rivals.push(own.parent);
        }
        rivals
    }

    pub(super) fn token_of(&self, branch: Branch) -> Option<u64> {
        let writer = self.writers.iter().find(|(of, _)| *of == branch);
        writer.map(|(_, token)| *token)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    pub branch: Branch,
    pub parent: Branch,
    pub time_ms: i64,
    pub cause: Cause,
    /// The time of the cluster's last record before the claim. In a conflict, the parent's later
    /// backups may be the rival's.
    #[serde(default)]
    pub own_until_ms: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// Two clusters wrote as the parent, and this is one of them. If it later ends the conflict
    /// with a take-over, it keeps this branch.
    Conflict,
    /// A cluster that had never written to the store took it over. The parent is the owner before.
    TakeOver,
    /// A cluster that had lost the store to a take-over took it back. The parent is its own former
    /// branch.
    Return,
}

pub(super) fn folder(kind: MarkerKind) -> &'static str {
    match kind {
        MarkerKind::Archive => "owner",
        MarkerKind::Tables => ".ottla/owner",
    }
}

fn name(sequence: u64) -> String {
    format!("{sequence:020}.json")
}

pub(super) fn path(folder: &str, sequence: u64) -> String {
    format!("{folder}/{}", name(sequence))
}

/// Returns the sequence numbers of the store's records, in ascending order.
pub(super) fn sequences(store: &Store, folder: &str, after: Option<u64>) -> StoreResult<Vec<u64>> {
    let names = store.list(folder, after.map(name).as_deref())?;
    let stems = names.iter().filter_map(|name| name.strip_suffix(".json"));
    let stems = stems.filter(|stem| stem.len() == 20);
    Ok(stems.filter_map(|stem| stem.parse().ok()).collect())
}

/// Returns the newest of these records that is intact.
pub(super) fn newest(store: &Store, folder: &str, of: &[u64]) -> StoreResult<Option<Record>> {
    for sequence in of.iter().rev().take(READ_RECORDS_MAX) {
        let bytes = store.get(&path(folder, *sequence), SIZE_BYTES_MAX)?;
        let record = serde_json::from_slice::<Record>(&bytes.unwrap_or_default()).ok();
        if let Some(record) = record.filter(|record| record.sequence == *sequence) {
            return Ok(Some(record));
        }
    }
    Ok(None)
}

/// Returns the newest owner record of an archive, or `None` if it has no owner. The records of
/// tables are in a folder for each cluster id, which only that cluster reads.
pub fn read(store: &Store, kind: MarkerKind) -> StoreResult<Option<Record>> {
    newest(store, folder(kind), &sequences(store, folder(kind), None)?)
}
