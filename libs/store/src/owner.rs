//! Which cluster may write to a store and delete from it.
//!
//! The store has a sequence of owner [`Record`]s, each written by a conditional write. A cluster
//! remembers its last record in its metadata, so it notices a record of any other cluster, also of
//! an exact clone of itself.

mod checker;
mod ownership;
mod record;

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub use checker::{Checker, Markers, Metadata};
pub use ownership::{Dispute, Member, Ownership, Role};
pub use record::{Cause, Claim, Move, Record, read};

/// One line of writers. The first owner, and an archive without owner records, have branch 0.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Branch(pub u16);

const GENERATIONS_PER_BRANCH: u32 = 100_000;
/// The generations of all later branches have ten digits, and those of branch 0 are written with a
/// leading zero. The names of objects therefore sort by generation.
const LATER_GENERATIONS: u32 = 1_000_000_000;

impl Branch {
    pub const FIRST: Branch = Branch(0);
    pub const LAST: Branch = Branch(30_000);

    pub fn is_first(&self) -> bool {
        *self == Branch::FIRST
    }

    /// Returns the generations of a partition that only this branch writes.
    pub fn generations(self) -> Range<u32> {
        let start = match self.min(Branch::LAST).0 {
            0 => 0,
            number => LATER_GENERATIONS + u32::from(number) * GENERATIONS_PER_BRANCH,
        };
        start..start + GENERATIONS_PER_BRANCH
    }

    pub fn of_generation(generation: u32) -> Branch {
        let number = generation.saturating_sub(LATER_GENERATIONS) / GENERATIONS_PER_BRANCH;
        Branch(u16::try_from(number).unwrap_or(u16::MAX))
    }
}

impl fmt::Display for Branch {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(out)
    }
}

/// What a broker may do with a store at this moment. It may always read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Standing {
    /// The cluster is below feature level 2. It writes and deletes, as branch 0.
    #[default]
    Unowned,
    /// The cluster has just started, or is about to claim a branch.
    Unknown,
    /// The store belongs to another cluster.
    Stranger,
    Owner {
        branch: Branch,
        /// Another cluster writes to the store too, in a branch of its own.
        has_conflict: bool,
        /// It is false during a conflict, and for some time after a start.
        may_delete: bool,
    },
}

/// Returns the current standing without blocking.
pub type StandingSource = Arc<dyn Fn() -> Standing + Send + Sync>;

impl Standing {
    /// Returns the branch in which the broker writes, or `None` if it may not write.
    pub fn branch(self) -> Option<Branch> {
        match self {
            Standing::Unowned => Some(Branch::FIRST),
            Standing::Unknown | Standing::Stranger => None,
            Standing::Owner { branch, .. } => Some(branch),
        }
    }

    pub fn may_write(self) -> bool {
        self.branch().is_some()
    }

    pub fn may_delete(self) -> bool {
        match self {
            Standing::Unowned => true,
            Standing::Unknown | Standing::Stranger => false,
            Standing::Owner { may_delete, .. } => may_delete,
        }
    }

    pub fn has_conflict(self) -> bool {
        matches!(self, Standing::Owner { has_conflict, .. } if has_conflict)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_names_of_objects_sort_by_branch_and_generation() {
        let mut names = Vec::new();
        for branch in [0, 1, 2, 9, 10, 9_999, Branch::LAST.0].map(Branch) {
            let generations = branch.generations();
            for generation in [generations.start, generations.end - 1] {
                assert_eq!(Branch::of_generation(generation), branch);
                names.push(format!("{generation:06}-"));
            }
        }
        assert!(names.is_sorted(), "{names:?}");
    }
}
