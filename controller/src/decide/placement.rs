//! Replica placement. Leaders are assigned round-robin from a random start, which balances
//! leadership. A partition's other replicas follow on the same ring of brokers, at a distance that
//! grows with every round, so that the load of a failed broker spreads over all the others. Racks
//! that the partition does not use yet are preferred. Unfit brokers, such as fenced ones, get
//! replicas only if there are too few others, so that topics can be created while a broker
//! restarts. Cordoned brokers get none. A drained broker follows, but leads only if no other can.
//!
//! [`FactorChange`] adds replicas to existing partitions or removes some. It takes plain values
//! instead of an image, so that the command line can use it with the Metadata response of any Kafka
//! cluster.

use std::collections::{BTreeMap, BTreeSet};

use ottla_protocol::types::BrokerId;
use rand::{Rng, RngExt};

use crate::decide::{Fitness, Unfitness, Work};

/// A broker on the ring, with the index of its rack. A broker without a rack gets an index of its
/// own.
type RackedBroker = (BrokerId, usize);

/// The brokers that may receive replicas, ordered so that adjacent brokers are in different racks
/// where possible.
pub(super) struct BrokerRing {
    slots: Vec<RackedBroker>,
    racks: usize,
    /// The positions in `slots` of the brokers that get leaderships.
    leaders: Vec<usize>,
    /// The brokers that get replicas only if `slots` has too few.
    spares: Vec<(Option<Unfitness>, BrokerId)>,
}

impl BrokerRing {
    pub(super) fn new(fitness: Fitness<'_>) -> BrokerRing {
        let brokers = fitness.image.brokers.iter();
        let judged = brokers.map(|it| (fitness.unfitness(it.id, Work::NewReplica), it));
        let open = judged.filter(|(unfitness, _)| *unfitness != Some(Unfitness::Cordoned));
        let open = Vec::from_iter(open);
        // If no broker is fit, the least unfit of the live ones form the ring.
        let best = open.iter().map(|(unfitness, _)| *unfitness).min().flatten();
        let (on_ring, spares): (Vec<_>, Vec<_>) = open
            .into_iter()
            .partition(|(unfitness, broker)| *unfitness == best && !broker.fenced);
        let mut by_rack = BTreeMap::<_, Vec<BrokerId>>::new();
        for (_, broker) in on_ring {
            let own = broker.rack.is_none().then_some(broker.id);
            by_rack
                .entry((broker.rack.clone(), own))
                .or_default()
                .push(broker.id);
        }
        let racks: Vec<Vec<BrokerId>> = by_rack.into_values().collect();
        let depth = racks.iter().map(Vec::len).max().unwrap_or(0);
        let mut slots = Vec::new();
        for turn in 0..depth {
            for (rack, brokers) in racks.iter().enumerate() {
                slots.extend(brokers.get(turn).map(|broker| (*broker, rack)));
            }
        }
        let as_leader = |at: &usize| fitness.unfitness(slots[*at].0, Work::NewLeader);
        let mut leaders = Vec::from_iter(0..slots.len());
        let best = leaders.iter().map(as_leader).min().flatten();
        leaders.retain(|at| as_leader(at) == best);
        let spares = spares.into_iter().map(|(unfitness, it)| (unfitness, it.id));
        BrokerRing {
            slots,
            racks: racks.len(),
            leaders,
            spares: spares.collect(),
        }
    }

    /// Returns the maximum replication factor, which is 0 if there is no live broker to be the
    /// leader.
    pub(super) fn len(&self) -> usize {
        match self.slots.len() {
            0 => 0,
            live => live + self.spares.len(),
        }
    }

    /// Places the replicas of `partitions` partitions, starting at partition `first`. Panics unless
    /// `replication_factor` is between 1 and the number of brokers.
    pub(super) fn place(
        &self,
        first: usize,
        partitions: usize,
        replication_factor: usize,
        rng: &mut impl Rng,
    ) -> Vec<Vec<BrokerId>> {
        let n = self.slots.len();
        assert!(
            (1..=self.len()).contains(&replication_factor),
            "{replication_factor} replicas on {n} live brokers"
        );
        let leaders = self.leaders.len();
        let start = rng.random_range(0..leaders as u64) as usize;
        (first..first + partitions)
            .map(|partition| {
                let shift = if n > 1 {
                    (partition / leaders) % (n - 1)
                } else {
                    0
                };
                let leader = self.leaders[(start + partition) % leaders];
                let mut replicas = self.replicas(leader, shift, replication_factor);
                // Equally unfit brokers take turns.
                let mut spares = self.spares.clone();
                spares.rotate_left(partition.checked_rem(self.spares.len()).unwrap_or(0));
                spares.sort_by_key(|(unfitness, _)| *unfitness);
                let missing = replication_factor - replicas.len();
                replicas.extend(spares.iter().take(missing).map(|(_, id)| *id));
                replicas
            })
            .collect()
    }

    fn replicas(&self, leader: usize, shift: usize, replication_factor: usize) -> Vec<BrokerId> {
        let n = self.slots.len();
        let mut chosen = vec![self.slots[leader].0];
        let mut racks = BTreeSet::from([self.slots[leader].1]);
        let followers = || (0..n - 1).map(|i| self.slots[(leader + 1 + (shift + i) % (n - 1)) % n]);
        while chosen.len() < replication_factor {
            let free = |slot: &RackedBroker| !chosen.contains(&slot.0);
            let fresh_rack =
                |slot: &RackedBroker| racks.len() == self.racks || !racks.contains(&slot.1);
            let next = followers().find(|slot| free(slot) && fresh_rack(slot));
            let Some((broker, rack)) = next.or_else(|| followers().find(free)) else {
                break;
            };
            chosen.push(broker);
            racks.insert(rack);
        }
        chosen
    }
}

/// Chooses the replicas of one topic's partitions when its replication factor changes.
#[derive(Debug)]
pub struct FactorChange<'a> {
    /// The live brokers, with their racks.
    racks: BTreeMap<BrokerId, Option<&'a str>>,
    loads: BTreeMap<BrokerId, Load>,
}

/// The number of replicas on one broker. Balancing the topic takes priority over balancing the
/// cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Load {
    of_topic: usize,
    of_cluster: usize,
}

impl<'a> FactorChange<'a> {
    /// `of_topic` and `of_cluster` yield a broker once per replica that it hosts: of this topic,
    /// and of all topics including this one.
    pub fn new(
        live_brokers: impl Iterator<Item = (BrokerId, Option<&'a str>)>,
        of_topic: impl Iterator<Item = BrokerId>,
        of_cluster: impl Iterator<Item = BrokerId>,
    ) -> FactorChange<'a> {
        let mut loads = BTreeMap::<BrokerId, Load>::new();
        of_topic.for_each(|id| loads.entry(id).or_default().of_topic += 1);
        of_cluster.for_each(|id| loads.entry(id).or_default().of_cluster += 1);
        let racks = live_brokers.collect();
        FactorChange { racks, loads }
    }

    /// The new replicas of one partition: `factor` of them, or fewer if too few brokers are alive.
    /// The replicas that stay keep their order.
    pub fn place(
        &mut self,
        mut replicas: Vec<BrokerId>,
        isr: &[BrokerId],
        leader: BrokerId,
        factor: usize,
    ) -> Vec<BrokerId> {
        while replicas.len() > factor
            && let Some(removed) = self.next_to_remove(&replicas, isr, leader)
        {
            replicas.retain(|id| *id != removed);
            let load = self.loads.entry(removed).or_default();
            load.of_topic = load.of_topic.saturating_sub(1);
            load.of_cluster = load.of_cluster.saturating_sub(1);
        }
        while replicas.len() < factor
            && let Some(added) = self.next_to_add(&replicas)
        {
            replicas.push(added);
            let load = self.loads.entry(added).or_default();
            load.of_topic += 1;
            load.of_cluster += 1;
        }
        replicas
    }

    /// Chooses the replica to remove. The criteria are listed in order of priority.
    fn next_to_remove(
        &self,
        replicas: &[BrokerId],
        isr: &[BrokerId],
        leader: BrokerId,
    ) -> Option<BrokerId> {
        replicas.iter().copied().max_by_key(|id| {
            (
                !isr.contains(id),
                !self.racks.contains_key(id),
                *id != leader,
                self.others_in_rack(*id, replicas),
                Some(id) != replicas.first(),
                self.load(*id),
            )
        })
    }

    /// Chooses the broker to add. Ties go to the next broker after the last replica, so that
    /// partitions with different leaders get different followers.
    fn next_to_add(&self, replicas: &[BrokerId]) -> Option<BrokerId> {
        let free = self.racks.keys().filter(|id| !replicas.contains(id));
        free.copied().min_by_key(|id| {
            let wraps_around = Some(id) < replicas.last();
            (
                self.others_in_rack(*id, replicas),
                self.load(*id),
                wraps_around,
            )
        })
    }

    /// Counts the other replicas in the broker's rack. A broker without a rack counts as alone.
    fn others_in_rack(&self, broker: BrokerId, replicas: &[BrokerId]) -> usize {
        let rack = |id: BrokerId| self.racks.get(&id).copied().flatten();
        let shares = |id: BrokerId| id != broker && rack(id).is_some() && rack(id) == rack(broker);
        replicas.iter().filter(|id| shares(**id)).count()
    }

    fn load(&self, broker: BrokerId) -> Load {
        self.loads.get(&broker).copied().unwrap_or_default()
    }
}
