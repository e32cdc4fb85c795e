//! The oracle for groups. Acknowledged commits are never lost, no offset appears that no client
//! sent, and a generation whose assignments were distributed is never reused. In the KIP-848 group
//! a partition has one owner at a time: the owner must have released it, or been removed from the
//! group, before another member gets it. Responses can arrive out of order, so member epochs decide
//! which of two assignments is the later one.
//!
//! The offsets of each group and partition are committed in increasing order, so a rollback is
//! detected by comparing numbers.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ottla_protocol::types::LeaderEpoch;

use crate::model::Violation;

/// A group and a partition.
pub(crate) type Key = (String, i32);

#[derive(Debug, Default)]
pub(crate) struct GroupModel {
    offsets: BTreeMap<Key, Offsets>,
    /// The offsets that had been acknowledged when each leader epoch of the offsets topic began.
    before_epoch: BTreeMap<LeaderEpoch, BTreeMap<Key, i64>>,
    groups: BTreeMap<String, Generations>,
    members: BTreeMap<String, Owner>,
    /// For each partition of the KIP-848 group, the assignment with the highest epoch.
    newest: BTreeMap<i32, Given>,
    /// The number of responses with an assignment so far.
    answers: u64,
    /// The highest epoch that any member of the KIP-848 group has received.
    group_epoch: i32,
    acknowledged: u64,
    joins: u64,
    handovers: u64,
}

/// A member of the KIP-848 group, as far as the coordinator can know its state.
#[derive(Debug, Default)]
struct Owner {
    /// The partitions that the member was assigned and has not reported as released.
    holds: BTreeSet<i32>,
    /// Whether another member was assigned one of its partitions, so it must have been removed from
    /// the group.
    thrown_out: bool,
}

#[derive(Debug)]
struct Given {
    member: String,
    epoch: i32,
    /// The sequence number of the response that carried this assignment.
    answer: u64,
}

/// A snapshot of the model, taken when a request is sent.
#[derive(Debug)]
pub(crate) struct ModelSnapshot {
    thrown_out: bool,
    answers: u64,
    group_epoch: i32,
    member_epoch: i32,
}

/// The highest acknowledged and sent offsets, or -1 if there is none.
#[derive(Debug)]
struct Offsets {
    acknowledged: i64,
    sent: i64,
}

impl Default for Offsets {
    fn default() -> Offsets {
        Offsets {
            acknowledged: -1,
            sent: -1,
        }
    }
}

#[derive(Debug, Default)]
struct Generations {
    /// The highest generation whose assignment any member has received.
    synced: i32,
    /// The owner of each partition in that generation.
    owners: BTreeMap<u8, String>,
}

impl GroupModel {
    /// Returns the number of acknowledged commits.
    pub(crate) fn commits(&self) -> u64 {
        self.acknowledged
    }

    /// Returns the number of successful joins.
    pub(crate) fn joins(&self) -> u64 {
        self.joins
    }

    /// Returns the number of partitions that moved between members of the KIP-848 group.
    pub(crate) fn handovers(&self) -> u64 {
        self.handovers
    }

    pub(crate) fn keys(&self) -> Vec<Key> {
        self.offsets.keys().cloned().collect()
    }

    /// Allocates the next offset to commit.
    pub(crate) fn next(&mut self, key: &Key) -> i64 {
        let known = self.offsets.entry(key.clone()).or_default();
        known.sent += 1;
        known.sent
    }

    pub(crate) fn at_least(&self, key: &Key) -> i64 {
        self.offsets.get(key).map_or(-1, |known| known.acknowledged)
    }

    /// Records that the offsets topic is in leader epoch `epoch`. Only the first call for an epoch
    /// counts.
    pub(crate) fn leader_epoch_began(&mut self, epoch: LeaderEpoch) {
        let offsets = self.offsets.iter();
        let acknowledged = offsets.map(|(key, known)| (key.clone(), known.acknowledged));
        self.before_epoch
            .entry(epoch)
            .or_insert_with(|| acknowledged.collect());
    }

    /// Returns the lowest offset that the coordinator of `epoch` may return if leases are disabled.
    /// A deposed coordinator has the commits of its own and earlier epochs, but no later ones.
    pub(crate) fn at_least_in_epoch(&self, key: &Key, epoch: LeaderEpoch) -> i64 {
        match self.before_epoch.iter().find(|(next, _)| **next > epoch) {
            Some((_, acknowledged)) => acknowledged.get(key).copied().unwrap_or(-1),
            None => self.at_least(key),
        }
    }

    pub(crate) fn acknowledged(&mut self, key: &Key, offset: i64) {
        self.acknowledged += 1;
        let known = self.offsets.entry(key.clone()).or_default();
        known.acknowledged = known.acknowledged.max(offset);
    }

    /// Checks an OffsetFetch result of `offset`, for a request sent when `at_least` had been
    /// acknowledged.
    pub(crate) fn observed(
        &mut self,
        key: &Key,
        offset: i64,
        at_least: i64,
    ) -> Result<(), Violation> {
        let known = self.offsets.entry(key.clone()).or_default();
        let at = format!("the offset of {}-{}", key.0, key.1);
        if offset < at_least {
            let from = at_least;
            let to = offset;
            let what = "a committed offset";
            return Err(Violation::WentBack { at, what, from, to });
        }
        if offset > known.sent {
            let what = format!("{at} is {offset}, and {} was sent last", known.sent);
            return Err(Violation::Answer { what });
        }
        // An offset that a client has read counts as acknowledged.
        known.acknowledged = known.acknowledged.max(offset);
        Ok(())
    }

    /// Returns the group's highest generation whose assignment any member has received.
    pub(crate) fn synced(&self, group: &str) -> i32 {
        self.groups.get(group).map_or(0, |known| known.synced)
    }

    /// Checks a join into `generation`, for a request sent when generation `synced` was known.
    pub(crate) fn joined(
        &mut self,
        group: &str,
        generation: i32,
        synced: i32,
    ) -> Result<(), Violation> {
        self.joins += 1;
        if generation >= synced {
            return Ok(());
        }
        Err(Violation::WentBack {
            at: format!("group {group}"),
            what: "a generation",
            from: synced.into(),
            to: generation.into(),
        })
    }

    /// Records a member's assignment in a generation, and checks that no partition has two owners.
    pub(crate) fn assigned(
        &mut self,
        group: &str,
        generation: i32,
        member: &str,
        assignment: &Bytes,
    ) -> Result<(), Violation> {
        let known = self.groups.entry(group.to_owned()).or_default();
        if generation > known.synced {
            known.synced = generation;
            known.owners.clear();
        }
        if generation < known.synced {
            return Ok(());
        }
        for partition in assignment {
            let owner = known.owners.entry(*partition);
            let owner = owner.or_insert_with(|| member.to_owned());
            if owner != member {
                let what = format!("{group}-{partition} has two owners in {generation}");
                return Err(Violation::Answer { what });
            }
        }
        Ok(())
    }

    /// Records a heartbeat that reports `owned`. Omitted partitions are free from now on, whenever
    /// the heartbeat arrives. A rejoin, which reports no partitions, is valid whether or not the
    /// member was removed.
    pub(crate) fn heartbeat_sent(
        &mut self,
        member: &str,
        member_epoch: i32,
        owned: &BTreeSet<i32>,
    ) -> ModelSnapshot {
        let known = self.members.entry(member.to_owned()).or_default();
        known.holds.retain(|partition| owned.contains(partition));
        if member_epoch <= 0 {
            known.thrown_out = false;
        }
        ModelSnapshot {
            thrown_out: known.thrown_out,
            answers: self.answers,
            group_epoch: self.group_epoch,
            member_epoch,
        }
    }

    pub(crate) fn heard_by_now(&self, member: &str) -> ModelSnapshot {
        ModelSnapshot {
            thrown_out: self
                .members
                .get(member)
                .is_some_and(|known| known.thrown_out),
            answers: self.answers,
            group_epoch: self.group_epoch,
            member_epoch: 0,
        }
    }

    /// Checks that a member whose request the coordinator accepted is not one that should have been
    /// removed from the group.
    pub(crate) fn is_a_member(&self, member: &str, heard: &ModelSnapshot) -> Result<(), Violation> {
        if !heard.thrown_out {
            return Ok(());
        }
        let what = format!("{member} is still a member, and another one has what it owns");
        Err(Violation::Answer { what })
    }

    /// Checks the member epoch in a heartbeat response.
    pub(crate) fn member_epoch(
        &mut self,
        member: &str,
        epoch: i32,
        heard: &ModelSnapshot,
    ) -> Result<(), Violation> {
        self.is_a_member(member, heard)?;
        let least = match heard.member_epoch {
            // A joining member must get at least the newest known epoch.
            0 => heard.group_epoch,
            epoch => epoch,
        };
        if epoch < least {
            return Err(Violation::WentBack {
                at: member.to_owned(),
                what: "a member epoch",
                from: least.into(),
                to: epoch.into(),
            });
        }
        self.group_epoch = self.group_epoch.max(epoch);
        Ok(())
    }

    /// Records the assignment that a member received in `epoch`.
    pub(crate) fn given(
        &mut self,
        member: &str,
        epoch: i32,
        given: &BTreeSet<i32>,
        heard: &ModelSnapshot,
    ) -> Result<(), Violation> {
        if self.overtaken(member, epoch, given, heard)? {
            // Another member got one of these partitions later, before this response arrived, so
            // this member must have been removed.
            let known = self.members.entry(member.to_owned()).or_default();
            known.thrown_out = true;
            known.holds.clear();
            return Ok(());
        }
        self.answers += 1;
        for partition in given {
            let newest = Given {
                member: member.to_owned(),
                epoch,
                answer: self.answers,
            };
            self.newest.insert(*partition, newest);
        }
        for (other, known) in &mut self.members {
            if other != member && !known.holds.is_disjoint(given) {
                known.thrown_out = true;
                known.holds.clear();
            }
        }
        let known = self.members.entry(member.to_owned()).or_default();
        self.handovers += given.difference(&known.holds).count() as u64;
        known.holds.extend(given);
        Ok(())
    }

    /// Whether another member got one of the partitions in a later epoch and received its response
    /// first.
    fn overtaken(
        &self,
        member: &str,
        epoch: i32,
        given: &BTreeSet<i32>,
        heard: &ModelSnapshot,
    ) -> Result<bool, Violation> {
        let mut overtaken = false;
        for (partition, newest) in given.iter().filter_map(|at| self.newest.get_key_value(at)) {
            if newest.member == member || newest.epoch < epoch {
                continue;
            }
            if newest.epoch == epoch || newest.answer <= heard.answers {
                let other = &newest.member;
                let later = newest.epoch;
                let what = format!(
                    "{member} was given {partition} in epoch {epoch}, {other} had it in {later}"
                );
                return Err(Violation::Answer { what });
            }
            overtaken = true;
        }
        Ok(overtaken)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(partitions: &[i32]) -> BTreeSet<i32> {
        partitions.iter().copied().collect()
    }

    /// Sends a heartbeat in epoch `asked`, and immediately records an assignment in `epoch`.
    fn give(model: &mut GroupModel, member: &str, asked: i32, epoch: i32, given: &[i32]) {
        let heard = model.heartbeat_sent(member, asked, &set(&[]));
        assert!(model.given(member, epoch, &set(given), &heard).is_ok());
    }

    #[test]
    fn an_owner_that_did_not_give_up_must_have_been_thrown_out() {
        let mut model = GroupModel::default();
        give(&mut model, "a", 0, 3, &[0, 1]);
        let before = model.heartbeat_sent("a", 3, &set(&[0, 1]));
        give(&mut model, "b", 0, 4, &[1]);
        assert!(model.member_epoch("a", 3, &before).is_ok(), "asked before");
        let after = model.heartbeat_sent("a", 3, &set(&[0, 1]));
        assert!(model.member_epoch("a", 3, &after).is_err());
        assert!(model.is_a_member("a", &model.heard_by_now("a")).is_err());
        let again = model.heartbeat_sent("a", 0, &set(&[]));
        assert!(model.member_epoch("a", 4, &again).is_ok());
    }

    #[test]
    fn an_owner_that_gave_up_stays_a_member() {
        let mut model = GroupModel::default();
        give(&mut model, "a", 0, 3, &[0, 1]);
        let told = model.heartbeat_sent("a", 3, &set(&[0]));
        give(&mut model, "b", 0, 4, &[1]);
        assert!(model.member_epoch("a", 3, &told).is_ok());
        assert!(model.is_a_member("a", &model.heard_by_now("a")).is_ok());
    }

    #[test]
    fn an_answer_that_was_overtaken_throws_out_who_got_it_and_nobody_else() {
        let mut model = GroupModel::default();
        let slow = model.heartbeat_sent("a", 0, &set(&[]));
        give(&mut model, "b", 0, 4, &[1]);
        assert!(model.given("a", 3, &set(&[1]), &slow).is_ok());
        assert!(model.is_a_member("b", &model.heard_by_now("b")).is_ok());
        assert!(model.is_a_member("a", &model.heard_by_now("a")).is_err());
    }

    #[test]
    fn nothing_is_given_in_an_older_epoch_or_to_two_in_one() {
        let mut model = GroupModel::default();
        let slow = model.heartbeat_sent("a", 0, &set(&[]));
        give(&mut model, "b", 0, 4, &[1]);
        assert!(
            model.given("a", 4, &set(&[1]), &slow).is_err(),
            "two in one"
        );
        let asked_later = model.heartbeat_sent("a", 3, &set(&[]));
        assert!(model.given("a", 3, &set(&[1]), &asked_later).is_err());
    }

    #[test]
    fn a_deposed_coordinator_may_lack_only_the_commits_of_later_epochs() {
        let mut model = GroupModel::default();
        let key = ("group".to_owned(), 0);
        model.leader_epoch_began(LeaderEpoch(0));
        model.acknowledged(&key, 3);
        model.leader_epoch_began(LeaderEpoch(1));
        model.acknowledged(&key, 9);
        model.leader_epoch_began(LeaderEpoch(1));
        assert_eq!(model.at_least_in_epoch(&key, LeaderEpoch(0)), 3);
        assert_eq!(model.at_least_in_epoch(&key, LeaderEpoch(1)), 9);
    }

    #[test]
    fn epochs_do_not_go_back() {
        let mut model = GroupModel::default();
        let first = model.heartbeat_sent("a", 0, &set(&[]));
        assert!(model.member_epoch("a", 5, &first).is_ok());
        let joins = model.heartbeat_sent("b", 0, &set(&[]));
        assert!(model.member_epoch("b", 4, &joins).is_err());
        let stays = model.heartbeat_sent("a", 5, &set(&[]));
        assert!(model.member_epoch("a", 4, &stays).is_err());
    }
}
