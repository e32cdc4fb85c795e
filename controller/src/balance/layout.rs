//! The placement of replicas that the planner changes step by step, and the steps that are
//! necessary rather than desirable: emptying leaving brokers and separating racks.
//!
//! Brokers, racks, topics and partitions are numbered by their positions.

use std::collections::BTreeMap;

use super::{
    BrokerLoad, LAST_RESORT_PERCENT, Move, Obstacle, PartitionLoad, Role, TARGET_PERCENT, Totals,
};
use ottla_protocol::types::BrokerId;

pub(super) struct Layout<'a> {
    pub(super) brokers: Vec<BrokerLoad>,
    /// The brokers that may get replicas.
    pub(super) open: Vec<usize>,
    rack_of: Vec<usize>,
    pub(super) partitions: &'a [PartitionLoad],
    pub(super) topic_of: Vec<usize>,
    original: Vec<Vec<usize>>,
    pub(super) replicas: Vec<Vec<usize>>,
    pub(super) totals: Vec<Totals>,
    /// For each topic and broker, the partitions that have a replica there.
    pub(super) hosted: Vec<Vec<Vec<usize>>>,
    /// For each topic and broker, the number of partitions whose first replica is there.
    pub(super) leaders: Vec<Vec<usize>>,
}

/// Returns the number of `key`, and gives it the next one if it has none.
fn number_of<K: Ord>(numbers: &mut BTreeMap<K, usize>, key: K) -> usize {
    let next = numbers.len();
    *numbers.entry(key).or_insert(next)
}

impl<'a> Layout<'a> {
    pub(super) fn new(brokers: &[BrokerLoad], partitions: &'a [PartitionLoad]) -> Layout<'a> {
        let mut brokers = brokers.to_vec();
        let mut positions: BTreeMap<_, _> = brokers.iter().map(|one| one.id).zip(0..).collect();
        let mut position = |id: &BrokerId| {
            *positions.entry(*id).or_insert_with(|| {
                let role = Role::Closed;
                brokers.push(BrokerLoad {
                    id: *id,
                    rack: None,
                    role,
                    capacity_bytes: None,
                });
                brokers.len() - 1
            })
        };
        let replicas = partitions
            .iter()
            .map(|p| p.replicas.iter().map(&mut position).collect());
        let replicas: Vec<Vec<usize>> = replicas.collect();
        let mut racks = BTreeMap::new();
        // A broker without a rack is alone in its own.
        let rack = |one: &BrokerLoad| number_of(&mut racks, one.rack.clone().ok_or(one.id));
        let rack_of = brokers.iter().map(rack).collect();
        let mut topics = BTreeMap::new();
        let topic_of = partitions
            .iter()
            .map(|p| number_of(&mut topics, &p.topic))
            .collect();
        let mut layout = Layout {
            open: (0..brokers.len())
                .filter(|at| brokers[*at].role == Role::Open)
                .collect(),
            rack_of,
            partitions,
            topic_of,
            original: replicas.clone(),
            replicas,
            totals: vec![Totals::default(); brokers.len()],
            hosted: vec![vec![Vec::new(); brokers.len()]; topics.len()],
            leaders: vec![vec![0; brokers.len()]; topics.len()],
            brokers,
        };
        for partition in 0..partitions.len() {
            for slot in 0..layout.replicas[partition].len() {
                layout.count_in(partition, slot);
            }
        }
        layout
    }

    fn count_in(&mut self, partition: usize, slot: usize) {
        let broker = self.replicas[partition][slot];
        let topic = self.topic_of[partition];
        let totals = &mut self.totals[broker];
        totals.replicas += 1;
        totals.bytes += self.partitions[partition].size_bytes;
        totals.leaders += usize::from(slot == 0);
        self.leaders[topic][broker] += usize::from(slot == 0);
        self.hosted[topic][broker].push(partition);
    }

    /// Moves a partition's replica from one broker to another.
    pub(super) fn shift(&mut self, partition: usize, from: usize, to: usize) {
        let Some(slot) = self.replicas[partition].iter().position(|at| *at == from) else {
            return;
        };
        let topic = self.topic_of[partition];
        let totals = &mut self.totals[from];
        totals.replicas -= 1;
        totals.bytes -= self.partitions[partition].size_bytes;
        totals.leaders -= usize::from(slot == 0);
        self.leaders[topic][from] -= usize::from(slot == 0);
        self.hosted[topic][from].retain(|other| *other != partition);
        self.replicas[partition][slot] = to;
        self.count_in(partition, slot);
    }

    /// Makes `broker`, which has a replica of the partition, its preferred leader.
    pub(super) fn prefer(&mut self, partition: usize, broker: usize) {
        let topic = self.topic_of[partition];
        let replicas = &mut self.replicas[partition];
        let Some(slot) = replicas.iter().position(|at| *at == broker) else {
            return;
        };
        self.totals[replicas[0]].leaders -= 1;
        self.leaders[topic][replicas[0]] -= 1;
        replicas.swap(0, slot);
        self.totals[broker].leaders += 1;
        self.leaders[topic][broker] += 1;
    }

    pub(super) fn is_movable(&self, partition: usize) -> bool {
        let partition = &self.partitions[partition];
        partition.has_leader && !partition.is_reassigning
    }

    pub(super) fn size(&self, partition: usize) -> u64 {
        self.partitions[partition].size_bytes
    }

    /// Whether the broker stays within `percent` of its capacity with `more_bytes` added.
    pub(super) fn fits(&self, broker: usize, more_bytes: u64, percent: u64) -> bool {
        let bytes = u128::from(self.totals[broker].bytes) + u128::from(more_bytes);
        let capacity = self.brokers[broker].capacity_bytes;
        // A disk that other files have filled has no room even for an empty replica.
        capacity.is_none_or(|capacity| {
            capacity > 0 && bytes * 100 <= u128::from(capacity) * u128::from(percent)
        })
    }

    /// Counts the partition's replicas in the rack of `broker`, other than the one on `except`.
    fn in_rack_of(&self, partition: usize, broker: usize, except: usize) -> usize {
        let shares = |at: &&usize| **at != except && self.rack_of[**at] == self.rack_of[broker];
        self.replicas[partition].iter().filter(shares).count()
    }

    /// Whether the replica may move without putting more of the partition's replicas in one rack.
    pub(super) fn may_shift(&self, partition: usize, from: usize, to: usize) -> bool {
        self.is_movable(partition)
            && !self.replicas[partition].contains(&to)
            && self.in_rack_of(partition, to, from) <= self.in_rack_of(partition, from, from)
    }

    /// Returns the best broker for a replica that must leave `from`, among those that stay within
    /// `percent` of their capacity.
    pub(super) fn best_target(&self, partition: usize, from: usize, percent: u64) -> Option<usize> {
        let hosted = &self.hosted[self.topic_of[partition]];
        let is_possible = |to: &usize| {
            !self.replicas[partition].contains(to) && self.fits(*to, self.size(partition), percent)
        };
        self.open
            .iter()
            .copied()
            .filter(is_possible)
            .min_by_key(|&to| {
                let Totals {
                    replicas, bytes, ..
                } = self.totals[to];
                let is_crowded = !self.fits(to, self.size(partition), TARGET_PERCENT);
                (
                    self.in_rack_of(partition, to, from),
                    is_crowded,
                    hosted[to].len(),
                    replicas,
                    bytes,
                )
            })
    }

    /// Moves the replicas off the leaving brokers, and returns those that have to stay.
    pub(super) fn empty_leaving_brokers(&mut self) -> Vec<(usize, BrokerId, Obstacle)> {
        let mut stuck = Vec::new();
        for partition in 0..self.replicas.len() {
            for from in self.replicas[partition].clone() {
                if self.brokers[from].role != Role::Leaving {
                    continue;
                }
                let has_all = || {
                    self.open
                        .iter()
                        .all(|at| self.replicas[partition].contains(at))
                };
                let obstacle = match self.best_target(partition, from, LAST_RESORT_PERCENT) {
                    _ if !self.partitions[partition].has_leader => Obstacle::NoLeader,
                    None if has_all() => Obstacle::NoBroker,
                    None => Obstacle::NoSpace,
                    Some(to) => {
                        self.shift(partition, from, to);
                        continue;
                    }
                };
                stuck.push((partition, self.brokers[from].id, obstacle));
            }
        }
        stuck
    }

    /// Moves replicas out of racks that have more of a partition than another rack would.
    pub(super) fn separate_racks(&mut self) -> bool {
        let mut has_changed = false;
        for partition in 0..self.replicas.len() {
            let hosted = &self.hosted[self.topic_of[partition]];
            let neighbours = |at: usize| self.in_rack_of(partition, at, at);
            let replicas = self.replicas[partition].iter().copied();
            let sharing =
                replicas.filter(|at| self.brokers[*at].role == Role::Open && neighbours(*at) > 0);
            let load = |at: &usize| {
                (
                    neighbours(*at),
                    hosted[*at].len(),
                    self.totals[*at].replicas,
                )
            };
            if self.is_movable(partition)
                && let Some(from) = sharing.max_by_key(load)
                && let Some(to) = self.best_target(partition, from, TARGET_PERCENT)
                && self.in_rack_of(partition, to, from) < neighbours(from)
            {
                self.shift(partition, from, to);
                has_changed = true;
            }
        }
        has_changed
    }

    pub(super) fn into_moves(self) -> Vec<Move> {
        let racks = |replicas: &[usize]| {
            let mut racks: Vec<_> = replicas.iter().map(|at| self.rack_of[*at]).collect();
            racks.sort_unstable();
            racks.dedup();
            racks.len()
        };
        let pairs = self.original.iter().zip(&self.replicas).enumerate();
        let changed = pairs.filter(|(_, (old, new))| old != new);
        let moves = changed.map(|(partition, (old, new))| Move {
            partition,
            replicas: new.iter().map(|at| self.brokers[*at].id).collect(),
            loses_a_rack: racks(new) < racks(old),
        });
        moves.collect()
    }

    /// Whether moving this replica costs nothing more, because the plan has put it where it is, or
    /// because it would return to where it was.
    pub(super) fn is_free_to_shift(&self, partition: usize, from: usize, to: usize) -> bool {
        let original = &self.original[partition];
        !original.contains(&from) || original.contains(&to)
    }
}
