//! The branches of an archive. Each has its own backups and its own generations of objects, so no
//! reader or writer can mix the records of two clusters. They share only the objects' folders.

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::cluster::Cluster;
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::owner::ownership;
use ottla_protocol::loss::Loss;
use ottla_protocol::types::TopicId;
use ottla_store::MarkerKind;
use ottla_store::owner::{Branch, Cause, Claim, Record};

use super::Catalog;
use crate::format::PartitionOffsets;

const FOLDER: &str = "branches";

impl Catalog {
    pub fn branch(&self) -> Branch {
        self.branch
    }

    pub fn on_branch(&self, branch: Branch) -> Catalog {
        Catalog {
            branch,
            ..self.clone()
        }
    }

    /// Returns the newest owner record as of the time when the archive was opened.
    pub fn owner(&self) -> Option<&Record> {
        self.owner.as_deref()
    }

    pub fn has_conflict(&self) -> bool {
        self.owner().is_some_and(|it| it.conflict_ms.is_some())
    }

    /// Fails during a conflict. A command cannot tell which side it would change.
    pub(crate) fn check_no_conflict(&self) -> Outcome {
        if !self.has_conflict() {
            return Ok(());
        }
        let what = format!("two clusters have written to {}", self.url());
        Err(
            Error::new(Reason::ArchiveInConflict, ErrorKind::Conflict, what)
                .why("until a take-over, only their brokers write, and nothing is deleted")
                .hint("end the conflict first; `ottla cluster health` says how"),
        )
    }

    /// Fails if the cluster has lost the archive to a take-over. It may have the owner's topic ids,
    /// so its records would pass for the owner's.
    pub(crate) fn check_not_deposed(&self, cluster: &mut Cluster) -> Outcome {
        let Some(record) = self.owner().filter(|it| it.take_overs > 0) else {
            return Ok(());
        };
        let own = ownership(cluster, MarkerKind::Archive)?.unwrap_or_default();
        let is_behind =
            |last: &Record| last.lineage == record.lineage && last.take_overs < record.take_overs;
        let is_own = record.writers.iter().any(|it| Some(it.1) == own.intent);
        if is_own || !own.last.as_ref().is_some_and(is_behind) {
            return Ok(());
        }
        let what = format!("another cluster has taken {} over", self.url());
        Err(
            Error::new(Reason::ForeignArchive, ErrorKind::Conflict, what)
                .hint("give this cluster an archive of its own"),
        )
    }

    /// Returns whether a cluster may still write in this branch.
    pub(crate) fn has_writer(&self) -> bool {
        self.owner().is_none_or(|record| {
            record.owner == self.branch || record.writers.iter().any(|it| it.0 == self.branch)
        })
    }

    /// Returns the path of a file of this branch. Branch 0 has the paths of earlier releases.
    pub(crate) fn own_path(&self, path: &str) -> String {
        match self.branch.is_first() {
            true => path.to_owned(),
            false => format!("{FOLDER}/{}/{path}", self.branch),
        }
    }

    pub(crate) fn first_generation(&self) -> u32 {
        self.branch.generations().start
    }

    /// Returns the offsets of a partition that has no backup in this branch.
    pub(crate) fn no_offsets(&self) -> PartitionOffsets {
        PartitionOffsets {
            generation: self.first_generation(),
            ..PartitionOffsets::default()
        }
    }

    /// Returns all branches, oldest first. The folders count too, because the owner records may be
    /// lost, or older than a branch.
    pub fn branches(&self) -> Outcome<Vec<Catalog>> {
        let names = self.store.list(FOLDER, None)?;
        let stored = names
            .iter()
            .filter_map(|name| name.parse().ok().map(Branch));
        let mut all = BTreeSet::from_iter(stored);
        all.extend([Branch::FIRST, self.branch]);
        all.extend(self.claims().iter().map(|claim| claim.branch));
        Ok(all.into_iter().map(|it| self.on_branch(it)).collect())
    }

    /// Returns the branches that have a backup, oldest first.
    pub fn branches_with_backups(&self) -> Outcome<Vec<Catalog>> {
        let mut found = Vec::new();
        for one in self.branches()? {
            let last = one.times(0..=i64::MAX)?.next_back().transpose()?;
            found.extend(last.map(|_| one));
        }
        Ok(found)
    }

    /// Returns the branch that a user has named.
    pub fn named_branch(&self, number: u16) -> Outcome<Catalog> {
        let mut all = self.branches()?.into_iter();
        all.find(|it| it.branch == Branch(number)).ok_or_else(|| {
            let what = format!("{} has no branch {number}", self.url());
            Error::new(Reason::UnknownBranch, ErrorKind::NotFound, what)
                .hint("`ottla backup list` shows the branches")
        })
    }

    pub(crate) fn claims(&self) -> &[Claim] {
        self.owner()
            .map(|it| it.claims.as_slice())
            .unwrap_or_default()
    }

    /// Returns the claims that lead from branch 0 to this branch.
    pub(crate) fn ancestry(&self) -> Vec<Claim> {
        let mut claims = Vec::new();
        let mut branch = self.branch;
        for claim in self.claims().iter().rev() {
            if claim.branch == branch {
                claims.insert(0, *claim);
                branch = claim.parent;
            }
        }
        claims
    }

    /// Returns the losses of the kept backups in the earlier branches of this branch's cluster. Its
    /// own manifests do not list them, because a branch begins without backups.
    pub(crate) fn earlier_losses(&self) -> Outcome<Vec<Loss>> {
        let mut losses = Vec::new();
        let claims = self.ancestry().into_iter().rev();
        for claim in claims.take_while(|it| it.cause != Cause::TakeOver) {
            losses.extend(self.on_branch(claim.parent).last_intact(i64::MAX)?.missed);
        }
        Ok(losses)
    }

    /// Returns the furthest backup of each partition in the earlier branches of this branch's
    /// cluster. The last backup of a branch may be that of a rival whose logs are shorter.
    pub(crate) fn earlier_offsets(&self) -> Outcome<BTreeMap<(TopicId, i32), PartitionOffsets>> {
        let mut furthest: BTreeMap<(TopicId, i32), PartitionOffsets> = BTreeMap::new();
        let claims = self.ancestry().into_iter().rev();
        for claim in claims.take_while(|it| it.cause != Cause::TakeOver) {
            let parent = self.on_branch(claim.parent);
            for by_ms in [i64::MAX, claim.own_until_ms.max(0)] {
                for (of, offsets) in parent.last_intact(by_ms)?.partition_offsets() {
                    let kept = furthest.entry(of).or_insert(offsets);
                    if offsets.released_end() > kept.released_end() {
                        *kept = offsets;
                    }
                }
            }
        }
        Ok(furthest)
    }

    /// Returns whether the last backups of the claim's parent are those of the claim's cluster. A
    /// side of a conflict that has not claimed a branch of its own has stayed in the parent.
    pub(crate) fn continues_parent(&self, claim: &Claim) -> bool {
        let is_other_side = |it: &Claim| {
            (it.parent, it.cause) == (claim.parent, Cause::Conflict) && it.branch != claim.branch
        };
        match claim.cause {
            Cause::Conflict => self.claims().iter().any(is_other_side),
            Cause::TakeOver => false,
            Cause::Return => true,
        }
    }

    /// Returns the time up to which the backups of `branch` are certainly of this branch's line. If
    /// the line did not pass through the conflict that ended `branch`, it may follow either side.
    pub(crate) fn undisputed_until_ms(&self, branch: Branch) -> i64 {
        let is_side = |it: &&Claim| (it.parent, it.cause) == (branch, Cause::Conflict);
        let own = self.ancestry().iter().find(is_side).copied();
        let sides = self.claims().iter().filter(is_side);
        let side = own.or_else(|| sides.copied().min_by_key(|it| it.own_until_ms));
        side.map_or(i64::MAX, |it| it.own_until_ms)
    }

    /// Returns whether the cluster that wrote this branch is known to have this id.
    pub fn is_of_cluster(&self, cluster_id: Option<&str>) -> bool {
        let origin = |of: &Catalog| {
            let mut claims = of.ancestry().into_iter();
            claims.rfind(|it| it.cause == Cause::TakeOver)
        };
        match (origin(self), self.owner()) {
            (Some(claim), Some(record)) => {
                origin(&self.on_branch(record.owner)) == Some(claim)
                    && cluster_id == Some(record.cluster_id.as_str())
            }
            _ => cluster_id == Some(self.cluster_id()),
        }
    }

    /// Returns the branch whose states are read if the user names none: the owner's, or the lost
    /// cluster's while the new owner has no backup.
    pub fn default_branch(&self) -> Outcome<Catalog> {
        if self.claims().is_empty() {
            return Ok(self.clone());
        }
        let all = self.branches_with_backups()?;
        let had_conflict = self.claims().iter().any(|it| it.cause == Cause::Conflict);
        let has_backup = all.iter().any(|it| it.branch == self.branch);
        match all.as_slice() {
            [] => Ok(self.clone()),
            _ if has_backup && !self.has_conflict() => Ok(self.clone()),
            [only] if !had_conflict => Ok(only.clone()),
            _ => {
                let what = format!("{} has the backups of several clusters", self.url());
                let why = Vec::from_iter(all.iter().map(Catalog::origin));
                Err(
                    Error::new(Reason::AmbiguousBranch, ErrorKind::Conflict, what)
                        .why(why.join("\n"))
                        .hint("choose one with --branch"),
                )
            }
        }
    }

    /// Returns the branch of this archive that the cluster has last written, if it says so.
    pub(crate) fn branch_of(&self, cluster: &mut Cluster) -> Option<Branch> {
        let lineage = self.owner()?.lineage;
        let own = ownership(cluster, MarkerKind::Archive).ok()??;
        (own.last?.lineage == lineage).then_some(own.branch)
    }

    /// Says how this branch began, and whether it is the owner's.
    pub fn origin(&self) -> String {
        let claim = self.claims().iter().find(|it| it.branch == self.branch);
        let began = claim.map(|claim| {
            let how = match claim.cause {
                Cause::Conflict => "began in a conflict over",
                Cause::TakeOver => "took over from",
                Cause::Return => "continues",
            };
            let time = ottla_state::time_text(claim.time_ms);
            format!("{how} branch {} at {time}", claim.parent)
        });
        let began = began.unwrap_or_else(|| match self.branch.is_first() {
            true => "began with the archive".to_owned(),
            false => "has no owner record".to_owned(),
        });
        let is_owner = !self.has_conflict() && self.owner().map(|it| it.owner) == Some(self.branch);
        let owner = if is_owner { " (the owner)" } else { "" };
        format!("branch {}{owner} {began}", self.branch)
    }
}
