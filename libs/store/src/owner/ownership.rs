//! What a cluster remembers in its metadata about its ownership of one store.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Branch, Claim, Record, Standing};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Ownership {
    /// It rises with each change.
    pub version: u64,
    pub role: Role,
    pub branch: Branch,
    /// The newest record that has this cluster's token.
    pub last: Option<Record>,
    /// The token of a record that may have been written, and is not confirmed. Every attempt uses
    /// it until then, because a request that has failed may still take effect.
    pub intent: Option<u64>,
    /// How many disputes and moves have begun. A request to take over names one, and is void for
    /// later ones.
    pub disputes: u32,
    /// Nothing is deleted before this wall clock time.
    pub delete_from_ms: i64,
    /// If it is not 0, the whole cluster has started at another place, so it may be a clone of one
    /// that is down. Nothing is deleted before this wall clock time or a take-over.
    pub moved_until_ms: i64,
    /// The time of a move that no owner record has yet.
    pub unrecorded_move_ms: Option<i64>,
    pub ignores_conditional_writes: bool,
    /// The brokers that have the store, by id.
    pub members: BTreeMap<i32, Member>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// No broker has reached the store yet.
    #[default]
    Undecided,
    Writer,
    /// The cluster has noticed a rival, and has no branch of its own yet.
    Claiming,
    Stranger,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// A random number of the broker's process.
    pub run: u64,
    /// A hash of the broker's host and log directories.
    pub place: u32,
    /// Whether the place differs from the one at which the broker was last admitted.
    pub has_moved: bool,
    /// Whether the cluster has looked for a rival since this process started.
    pub is_admitted: bool,
}

/// A state that only a take-over ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dispute {
    Stranger,
    Conflict,
}

impl Ownership {
    /// A text that is no ownership counts as none, which allows no write.
    pub fn decode(text: &str) -> Ownership {
        serde_json::from_str(text).unwrap_or_default()
    }

    pub fn encode(&self) -> String {
        serde_json::to_string(self).expect("numbers always serialize to JSON")
    }

    pub fn dispute(&self) -> Option<Dispute> {
        let conflict_ms = self.last.as_ref().and_then(|record| record.conflict_ms);
        match self.role {
            Role::Undecided => None,
            Role::Writer => conflict_ms.map(|_| Dispute::Conflict),
            Role::Claiming => Some(Dispute::Conflict),
            Role::Stranger => Some(Dispute::Stranger),
        }
    }

    /// Returns how this cluster's branch began. The first branch has no claim.
    pub fn claim(&self) -> Option<Claim> {
        let mut claims = self.last.as_ref()?.claims.iter().copied();
        claims.find(|claim| claim.branch == self.branch)
    }

    /// Whether a take-over would end a dispute, or the wait after a move.
    pub fn awaits_take_over(&self) -> bool {
        self.dispute().is_some()
            || self.moved_until_ms != 0
            || self.members.values().any(|member| member.has_moved)
    }

    /// Returns the standing of a broker's process.
    pub fn standing(&self, node_id: i32, run: u64, now_ms: i64) -> Standing {
        match self.role {
            Role::Stranger => Standing::Stranger,
            Role::Writer if self.admits(node_id, run) => {
                let has_conflict = self.dispute().is_some();
                let delete_from_ms = self.delete_from_ms.max(self.moved_until_ms);
                Standing::Owner {
                    branch: self.branch,
                    has_conflict,
                    may_delete: !has_conflict && now_ms >= delete_from_ms,
                }
            }
            _ => Standing::Unknown,
        }
    }

    pub(super) fn admits(&self, node_id: i32, run: u64) -> bool {
        let member = self.members.get(&node_id);
        member.is_some_and(|member| member.run == run && member.is_admitted)
    }

    pub(super) fn token(&self) -> Option<u64> {
        self.last.as_ref()?.token_of(self.branch)
    }
}
