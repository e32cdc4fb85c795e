//! Tells which offsets of each branch are this log's, from the owner's claims and the partition's
//! notes. A leader that enters a new branch leaves a note with the tier's end.

use std::collections::{BTreeMap, BTreeSet};

use ottla_storage::archive::{LEFT_OUT_PREFIX, Name, forks_folder};
use ottla_store::owner::{self, Branch, Cause, Claim};
use ottla_store::{MarkerKind, StoreError};

use crate::{PartitionId, Tier, TierError};

pub(crate) struct Forks {
    /// The offset at which this log has left each of its branches.
    ends: BTreeMap<Branch, i64>,
    /// The branches in which a clone has written too.
    shared: BTreeSet<Branch>,
    /// The branches that a restore has passed over when it attached the partition.
    left_out: BTreeSet<Branch>,
    /// Whether the store has the note of this cluster's branch.
    pub(crate) has_note: bool,
}

impl Forks {
    fn new(branch: Branch, claims: &[Claim], names: &[String]) -> Forks {
        let mut notes = Vec::from_iter(names.iter().filter_map(|name| parse_note(name)));
        // Of several attempts to enter a branch, the last one has the highest offset.
        notes.sort_unstable();
        let notes: BTreeMap<Branch, i64> = notes.into_iter().collect();
        let mut ends = BTreeMap::from([(branch, i64::MAX)]);
        let mut shared = BTreeSet::new();
        for claim in claims.iter().rev() {
            if let Some(end) = ends.get(&claim.branch).copied() {
                let entered_at = notes.get(&claim.branch).copied().unwrap_or(end);
                ends.insert(claim.parent, entered_at.min(end));
                shared.extend((claim.cause == Cause::Conflict).then_some(claim.parent));
            }
        }
        let left_out = names
            .iter()
            .filter_map(|it| it.strip_prefix(LEFT_OUT_PREFIX));
        Forks {
            ends,
            shared,
            left_out: left_out
                .filter_map(|it| it.parse().ok().map(Branch))
                .collect(),
            has_note: branch.is_first() || notes.contains_key(&branch),
        }
    }

    /// Returns the offset from which a generation has none of this log's records.
    pub(crate) fn end_of(&self, generation: u32) -> i64 {
        let end = self.ends.get(&Branch::of_generation(generation));
        end.copied().unwrap_or(0)
    }

    pub(crate) fn is_shared(&self, generation: u32) -> bool {
        self.shared.contains(&Branch::of_generation(generation))
    }

    /// Whether an object may have records that this log never had.
    pub(crate) fn is_foreign(&self, name: &Name) -> bool {
        let end = self.end_of(name.generation);
        // Without a note, any object of a shared branch may be the clone's.
        let is_in_doubt = end == i64::MAX && self.is_shared(name.generation);
        let is_left_out = self
            .left_out
            .contains(&Branch::of_generation(name.generation));
        name.offsets.end > end || is_in_doubt || is_left_out
    }
}

fn parse_note(name: &str) -> Option<(Branch, i64)> {
    let (branch, offset) = name.split_once('-')?;
    Some((Branch(branch.parse().ok()?), offset.parse().ok()?))
}

impl Tier {
    /// `branch` is this cluster's.
    pub(crate) async fn forks(&self, of: PartitionId, branch: Branch) -> Result<Forks, TierError> {
        let mut claims = Vec::new();
        let mut names = Vec::new();
        if let Some(store) = self.store.as_ref().filter(|_| !branch.is_first()) {
            let job = (store.store).start_job(|store| owner::read(&store, MarkerKind::Archive));
            let answer = async move { job.await.map_err(|error: StoreError| error.to_string()) };
            let what = "read the owner record".to_owned();
            let record = self.call(what, Box::pin(answer)).result().await?;
            claims = record.unwrap_or_default().claims;
            names = self.list(&forks_folder(of), None).await?;
            // A mount that is gone lists no notes.
            self.check_mark().await?;
        }
        Ok(Forks::new(branch, &claims, &names))
    }
}

#[cfg(test)]
mod tests {
    use ottla_storage::archive::Kind;

    use super::*;

    fn claim(branch: u16, parent: u16, cause: Cause) -> Claim {
        Claim {
            branch: Branch(branch),
            parent: Branch(parent),
            time_ms: 0,
            own_until_ms: 0,
            cause,
        }
    }

    fn first(branch: u16) -> u32 {
        Branch(branch).generations().start
    }

    #[test]
    fn an_earlier_branch_counts_only_up_to_the_fork_and_a_rivals_branch_not_at_all() {
        let claims = [(1, 0), (2, 0), (3, 2), (4, 2)];
        let claims = claims.map(|(branch, parent)| claim(branch, parent, Cause::Conflict));
        let notes = ["1-50", "2-100", "3-150", "4-200"].map(String::from);
        let forks = Forks::new(Branch(4), &claims, &notes);
        let ends = [0, 1, 2, 3, 4].map(|branch| forks.end_of(first(branch)));
        assert_eq!(ends, [100, 0, 200, 0, i64::MAX]);
        assert!(forks.is_shared(first(2)) && !forks.is_shared(first(4)));
    }

    #[test]
    fn an_attached_tier_is_not_foreign_but_what_its_log_never_had_is() {
        let claims = [claim(1, 0, Cause::Conflict), claim(2, 1, Cause::TakeOver)];
        let foreign = |notes: &[&str]| {
            let notes = Vec::from_iter(notes.iter().copied().map(String::from));
            let forks = Forks::new(Branch(2), &claims, &notes);
            [(0, 300), (0, 700), (1, 400), (2, 900)].map(|(branch, end)| {
                forks.is_foreign(&Name {
                    generation: first(branch),
                    offsets: 0..end,
                    kind: Kind::Removed,
                })
            })
        };
        assert_eq!(foreign(&["1-300"]), [false, true, false, false]);
        assert_eq!(foreign(&["1-300", "without-1"]), [false, true, true, false]);
        assert_eq!(foreign(&[]), [true, true, false, false]);
    }
}
