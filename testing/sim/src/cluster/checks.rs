//! The final checks of a run: all replicas get back in sync without intervention, are
//! byte-identical, and contain everything that was acknowledged to clients. Also the ISR invariants
//! that are checked in every step.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ottla_config::ListenerName;
use ottla_controller::record::ConfigResource;
use ottla_coordinator::command::FetchOffsets;
use ottla_coordinator::{OFFSETS_TOPIC, TRANSACTIONS_TOPIC};
use ottla_protocol::batch::RecordBatchView;
use ottla_protocol::record::{RecordLimits, Records};
use ottla_protocol::types::{BrokerId, LeaderEpoch, TopicPartition};
use ottla_replica::incidents::{Incident, IncidentKind};
use ottla_replica::partition::{Isolation, Partition, PartitionError, ReadFrom};
use ottla_replica::trust::Trust;
use ottla_storage::disk::{Disk, RecordData, read_file};
use ottla_storage::layout;
use ottla_storage::log::AbortedTransaction;

use super::{Role, World, machine_of};
use crate::consumer::Consumer;
use crate::link::Link;
use crate::member;
use crate::model::Violation;
use crate::transactor;

/// The cluster must have recovered fully within this time.
const HEAL_MAX: Duration = Duration::from_secs(120);
/// The timeout for replacing a frozen leader, which allows for one election and one short
/// session timeout.
const FAILOVER_MAX: Duration = Duration::from_secs(5);
const CHECKER: u16 = 9_999;
const LOG_BYTES_MAX: u64 = 1 << 30;

impl World {
    /// Whether all brokers are serving, and all replicas of every partition are in the ISR with
    /// trusted logs.
    pub(super) fn is_in_sync(&self) -> bool {
        let Some(image) = self.newest_image() else {
            return false;
        };
        let is_proven = |machine: &super::Machine| {
            let replicas = machine
                .broker()
                .map(|broker| broker.replicas.partitions.all());
            let is_proven =
                |one: &Arc<Partition>| one.trust() == Trust::Proven && !one.is_offline();
            replicas.is_some_and(|all| all.iter().all(is_proven))
        };
        let mut partitions = image.topics.iter().flat_map(|topic| &topic.partitions);
        self.machines.iter().all(is_proven) && partitions.all(|p| p.isr.len() == p.replicas.len())
    }

    /// Whether all replicas of every partition are in the ISR and fully caught up.
    pub(super) fn is_fully_replicated(&self) -> bool {
        let Some(broker) = self.machines.iter().find_map(|machine| machine.broker()) else {
            return false;
        };
        let image = broker.metadata.image();
        let internal = [OFFSETS_TOPIC, TRANSACTIONS_TOPIC]
            .into_iter()
            .filter(|name| image.topics.by_name(name).is_some());
        let names = self.topics.iter().map(String::as_str);
        let names = names.chain(transactor::TOPICS).chain(internal);
        names.into_iter().all(|name| {
            let topic = image.topics.by_name(name);
            let Some(partition) = topic.and_then(|topic| topic.partition(0)) else {
                return false;
            };
            let marks = |id: &BrokerId| {
                let machine = self.machines.iter().find(|machine| machine.id == *id)?;
                let replica = machine.broker()?.replicas.partitions.get(name, 0)?;
                let marks = replica.marks().ok()?;
                // All open transactions must have ended.
                let ends = [marks.high_watermark, marks.last_stable_offset];
                let has_its_role = replica.is_led_here() == (*id == partition.leader);
                (has_its_role && ends == [marks.log_end_offset; 2]).then_some(marks.log_end_offset)
            };
            let mut ends = partition.replicas.iter().map(marks);
            let first = ends.next().flatten();
            partition.isr.len() == partition.replicas.len()
                && partition.adding.len() + partition.removing.len() == 0
                && first.is_some()
                && ends.all(|end| end == first)
        })
    }

    pub(super) fn verify(&mut self) -> Result<(), Violation> {
        for client in &mut self.clients {
            match &mut client.role {
                Role::Producer(producer) => producer.retire(),
                Role::Member(member) => member.retire(),
                Role::Transactor(transactor) => transactor.retire(),
                Role::Consumer(_) => {}
            }
        }
        let give_up_at = self.clock.elapsed() + HEAL_MAX;
        loop {
            let is_done = |client: &super::Client| client.role.is_done();
            if self.summary.steps.is_multiple_of(16)
                && self.clients.iter().all(is_done)
                && self.is_fully_replicated()
            {
                break;
            }
            if self.clock.elapsed() > give_up_at {
                let what = format!("not whole again: {}", self.state());
                return Err(Violation::Stuck { what });
            }
            self.step()?;
        }
        for topic in self.topics.clone() {
            self.check_topic(&topic)?;
        }
        let brokers = self.machines.iter().filter_map(|machine| machine.broker());
        // The elections of a deleted topic are no longer known.
        let incidents = brokers.flat_map(|one| one.replicas.incidents());
        let mut incidents = incidents.filter(|one| &*one.topic != super::leftovers::TOPIC);
        // After an election that it missed, a replica also quarantines uncommitted records.
        let is_explained = |one: &Incident| {
            let image = self.newest_image();
            let topics = image.as_ref().map(|image| &image.topics);
            topics.is_some_and(|topics| {
                let id = topics.by_name(&one.topic).map(|topic| topic.id);
                id.is_some_and(|id| topics.last_unsafe_election(id, one.partition).is_some())
            })
        };
        let is_wrong = |one: &Incident| one.kind == IncidentKind::Quarantined && !is_explained(one);
        if let Some(incident) = incidents.find(is_wrong) {
            let what = format!("committed records left a log: {incident:?}");
            return Err(Violation::Answer { what });
        }
        for topic in transactor::TOPICS {
            self.check_aborted_transactions(topic)?;
        }
        self.check_ledger()?;
        self.check_groups()
    }

    /// Checks two invariants: every ISR member has all records that were ever committed, and so
    /// could lead; and at least two replicas have those records unless a disk was lost.
    pub(super) fn check_isrs(&mut self) -> Result<(), Violation> {
        // A replica may fetch and go down while the checks below are skipped.
        for ((topic_id, id), end) in &mut self.ends {
            let own = machine_of(&self.machines, *id).and_then(|machine| {
                let hosted = machine
                    .broker()?
                    .replicas
                    .partitions
                    .topic_by_id(*topic_id)?;
                hosted.partition(0)?.marks().ok()
            });
            *end = own.map_or(*end, |own| own.log_end_offset);
        }
        // The brokers with the newest metadata may be down.
        let Some(image) = self.newest_image().filter(|one| one.applied >= self.noted) else {
            return Ok(());
        };
        for topic in image.topics.all() {
            // A topic that allows unclean elections has neither guarantee.
            let resource = ConfigResource::Topic(Arc::clone(&topic.name));
            let configs = image.configs.of(&resource);
            if configs.contains_key("unclean.leader.election.enable") {
                continue;
            }
            let partition = &topic.partitions[0];
            let replica = |id: BrokerId| {
                let broker = machine_of(&self.machines, id)?.broker()?;
                let hosted = broker.replicas.partitions.topic_by_id(topic.id)?;
                hosted.partition(0).cloned()
            };
            // Skip a replica whose log may be incomplete: it is about to leave the ISR or to have
            // its log compared.
            let is_proven = |one: &Arc<Partition>| one.trust() == Trust::Proven;
            let marks = |id: BrokerId| replica(id).filter(is_proven)?.marks().ok();
            let committed = self.committed.entry(topic.id).or_default();
            if let Some(leader) = marks(partition.leader) {
                *committed = leader.high_watermark.max(*committed);
            }
            let lacks =
                |id: &&BrokerId| marks(**id).is_some_and(|own| own.log_end_offset < *committed);
            if let Some(id) = partition.isr.iter().find(lacks) {
                let what = format!("{id} is in the ISR of {} below {committed}", topic.name);
                return Err(Violation::Answer { what });
            }
            let mut copies = 0;
            for id in &partition.replicas {
                let end = self.ends.entry((topic.id, *id)).or_insert_with(|| {
                    let own = replica(*id).and_then(|one| one.marks().ok());
                    own.map(|own| own.log_end_offset).unwrap_or_default()
                });
                copies += usize::from(*end >= *committed);
            }
            let is_fully_replicated = !(self.is_copy_missing || self.plan.is_class_memory);
            if is_fully_replicated && copies < partition.replicas.len().min(2) {
                let what = format!("only one replica of {} has all to {committed}", topic.name);
                return Err(Violation::Answer { what });
            }
        }
        Ok(())
    }

    /// Freezes a leader in the recovered cluster, and checks that it is soon fenced and thereby
    /// removed from every ISR.
    pub(super) fn check_failover(&mut self) -> Result<(), Violation> {
        let leader = self.known[&self.topics[0]][0].leader;
        let give_up_at = self.clock.elapsed() + FAILOVER_MAX + self.added_session;
        self.machines[leader.0 as usize - 1].frozen_until = give_up_at;
        self.note(format!("broker {leader} freezes in the end"));
        while self.clock.elapsed() < give_up_at {
            self.step()?;
            let image = self.newest_image();
            if let Some(image) = image.filter(|image| !image.brokers.is_alive(leader)) {
                let mut partitions = image.topics.iter().flat_map(|topic| &topic.partitions);
                match partitions.any(|one| one.isr.contains(&leader) && one.isr.len() > 1) {
                    true => break,
                    false => return Ok(()),
                }
            }
        }
        let what = format!("broker {leader} is not replaced: {}", self.state());
        Err(Violation::Stuck { what })
    }

    /// Checks that the replicas know the same aborted transactions. Each has its own index of them.
    fn check_aborted_transactions(&self, topic: &str) -> Result<(), Violation> {
        let aborted_on = |id: &BrokerId| {
            let broker = machine_of(&self.machines, *id)?.broker()?;
            let replica = broker.replicas.partitions.get(topic, 0)?;
            let marks = replica.marks().ok()?;
            let (start, end) = (marks.log_start_offset, marks.log_end_offset);
            let aborted = replica.with_log(|log| log.aborted_transactions(start, end))?;
            let offsets = |one: &AbortedTransaction| (one.first_offset.0, one.last_offset.0);
            Some(Vec::from_iter(aborted.ok()?.iter().map(offsets)))
        };
        let replicas = &self.known[topic][0].replicas;
        let lists = Vec::from_iter(replicas.iter().map(aborted_on));
        if lists.iter().all(|list| list.is_some() && *list == lists[0]) {
            return Ok(());
        }
        let what = format!("{topic} has the aborted transactions {lists:?} on {replicas:?}");
        Err(Violation::Answer { what })
    }

    /// Checks the records of committed transactions, and the offset that was committed with the
    /// last one.
    fn check_ledger(&self) -> Result<(), Violation> {
        let leader_of = |topic: &str| {
            let partition = self.known.get(topic)?.first()?;
            machine_of(&self.machines, partition.leader)?.broker()
        };
        let contents = transactor::TOPICS.map(|topic| {
            let partition = leader_of(topic)?.replicas.partitions.get(topic, 0)?;
            committed_numbers(&partition).ok()
        });
        let stuck = |what: &str| Violation::Stuck {
            what: format!("the ledger cannot be read: {what}"),
        };
        let [Some(one), Some(other)] = &contents else {
            return Err(stuck("its topics"));
        };
        let asked = FetchOffsets {
            group: transactor::GROUP.to_owned(),
            member_epoch: -1,
            partitions: Some(vec![(transactor::TOPICS[0].to_owned(), 0)]),
            ..FetchOffsets::default()
        };
        let Some(broker) = leader_of(OFFSETS_TOPIC) else {
            return self.ledger.verify([one, other], None);
        };
        let shard = broker.coordinators.groups.shard_for(&asked.group);
        let shard = shard.map_err(|error| stuck(error.name()))?;
        let fetched = broker.coordinators.groups.fetch_offsets(&shard, &asked);
        let fetched = fetched.result.map_err(|error| stuck(error.name()))?;
        let committed = fetched.first().and_then(|one| one.committed.as_ref());
        let offset = committed.map(|committed| committed.offset.0);
        self.ledger.verify([one, other], offset)
    }

    /// Checks that no committed offset has moved backwards.
    fn check_groups(&mut self) -> Result<(), Violation> {
        let broker = self.machines.iter().find_map(|machine| machine.broker());
        let image = broker.map(|broker| broker.metadata.image());
        let topic = image
            .as_ref()
            .and_then(|image| image.topics.by_name(OFFSETS_TOPIC));
        let Some(leader) = topic.and_then(|topic| topic.partition(0)).map(|p| p.leader) else {
            return Ok(());
        };
        let Some(coordinator) =
            machine_of(&self.machines, leader).and_then(|machine| machine.broker())
        else {
            return Ok(());
        };
        let mut link = Link::open(coordinator, CHECKER, ListenerName::new("PLAINTEXT"));
        for key in self.groups.keys() {
            let at_least = self.groups.at_least(&key);
            link.send(&member::encode_fetch(&key));
            link.deliver(usize::MAX, coordinator.clock.now());
            let frame = link.receive().ok_or_else(|| Violation::Stuck {
                what: "the coordinator does not answer".into(),
            })?;
            member::fetched(frame, &key, at_least, &mut self.groups)?;
        }
        Ok(())
    }

    fn check_topic(&mut self, name: &str) -> Result<(), Violation> {
        let broken = |what: &str| Violation::Stuck {
            what: format!("{name}: {what}"),
        };
        let image = self.machines.iter().find_map(|machine| machine.broker());
        let image = image.ok_or_else(|| broken("no broker"))?.metadata.image();
        let topic = image.topics.by_name(name);
        let partition = topic.and_then(|topic| topic.partition(0));
        let partition = partition.ok_or_else(|| broken("unknown"))?;
        self.summary.leaderships += partition.leader_epoch.0.unsigned_abs() as u64;
        let mut first: Option<Vec<u8>> = None;
        for id in &partition.replicas {
            let machine = machine_of(&self.machines, *id).ok_or_else(|| broken("no replica"))?;
            let replica = machine
                .broker()
                .and_then(|one| one.replicas.partitions.get(name, 0));
            let dir = replica.ok_or_else(|| broken("no log"))?.log_dir();
            let bytes = log_bytes(&*dir.disk, name).map_err(|error| broken(&error.to_string()))?;
            let before = first.get_or_insert_with(|| bytes.clone());
            if *before != bytes {
                let (one, other) = first_difference(before, &bytes);
                return Err(Violation::Answer {
                    what: format!("{name} has {one} on its first replica, {other} on {id}"),
                });
            }
        }
        let leader =
            machine_of(&self.machines, partition.leader).and_then(|machine| machine.broker());
        let leader = leader.ok_or_else(|| broken("no leader"))?;
        let replica = leader.replicas.partitions.get(name, 0);
        let marks = replica.and_then(|replica| replica.marks().ok());
        let end = marks.ok_or_else(|| broken("offline"))?.high_watermark.0;
        let mut reader = Consumer::default();
        let key = (name.to_owned(), 0);
        reader.positions.insert(key.clone(), 0);
        let mut link = Link::open(leader, CHECKER, ListenerName::new("PLAINTEXT"));
        let mut looks = 0;
        while reader.positions.get(&key).is_some_and(|at| *at < end) {
            looks += 1;
            if looks > 100_000 {
                return Err(broken("cannot be read to its end"));
            }
            reader.pump(&mut link, &mut self.rng);
            self.clock.advance(Duration::from_millis(10));
            link.deliver(usize::MAX, leader.clock.now());
            leader.replicas.cold_reads.run_one();
            while let Some(frame) = link.receive() {
                reader.receive(frame, &mut self.model)?;
            }
        }
        self.model.finish(name, 0, reader.contents(name, 0))
    }
}

/// Returns the values that a `read_committed` consumer gets, without those of aborted transactions.
fn committed_numbers(partition: &Arc<Partition>) -> Result<Vec<i64>, PartitionError> {
    let mut numbers = Vec::new();
    let mut offset = partition.marks()?.log_start_offset;
    loop {
        let read = partition.read(&ReadFrom {
            offset,
            max_bytes: 1 << 20,
            at_least_one: true,
            isolation: Isolation::ReadCommitted,
            current_leader_epoch: LeaderEpoch::NONE,
            last_fetched_epoch: LeaderEpoch::NONE,
            allows_follower: false,
        })?;
        if read.next_offset <= offset {
            return Ok(numbers);
        }
        let mut aborted: Vec<_> = read.aborted.iter().rev().collect();
        let mut dropped = BTreeSet::new();
        for data in read.data {
            let bytes = match data {
                RecordData::Bytes(bytes) => bytes,
                RecordData::File(range) => range.read().unwrap_or_default(),
            };
            let mut rest = &bytes[..];
            while let Ok(view) = RecordBatchView::parse(rest) {
                rest = &rest[view.size_bytes()..];
                let header = view.header();
                let begins =
                    |one: &mut &AbortedTransaction| one.first_offset <= header.last_offset();
                while let Some(one) = aborted.pop_if(begins) {
                    dropped.insert(one.producer_id.0);
                }
                if header.is_control() {
                    dropped.remove(&header.producer_id.0);
                } else if !dropped.contains(&header.producer_id.0)
                    && let Ok(mut records) = Records::open(view, RecordLimits::default())
                {
                    while let Some(Ok(record)) = records.next_ref() {
                        let number = record.value().and_then(|value| value.try_into().ok());
                        numbers.extend(number.map(i64::from_be_bytes));
                    }
                }
            }
        }
        offset = read.next_offset;
    }
}

/// Returns all segments concatenated, without the preallocated space at the end.
fn log_bytes(disk: &dyn Disk, topic: &str) -> std::io::Result<Vec<u8>> {
    let dir = layout::partition_dir(&TopicPartition::new(topic, 0));
    let mut names: Vec<String> = disk.list(&dir)?.into_iter().map(|one| one.name).collect();
    names.retain(|name| name.ends_with(".log"));
    names.sort();
    let mut bytes = Vec::new();
    for name in names {
        bytes.extend(read_file(disk, &format!("{dir}/{name}"), LOG_BYTES_MAX)?);
        let end = bytes.iter().rposition(|byte| *byte != 0);
        bytes.truncate(end.map_or(0, |last| last + 1));
    }
    Ok(bytes)
}

/// Describes the headers of the first pair of batches that differ.
fn first_difference(mut one: &[u8], mut other: &[u8]) -> (String, String) {
    loop {
        let batches = (RecordBatchView::parse(one), RecordBatchView::parse(other));
        let shown = |batch: &Result<RecordBatchView<'_>, _>| match batch {
            Ok(batch) => format!("{:?}", batch.header()),
            Err(_) => "nothing".to_owned(),
        };
        match &batches {
            (Ok(first), Ok(second))
                if one[..first.size_bytes()] == other[..second.size_bytes().min(other.len())] =>
            {
                one = &one[first.size_bytes()..];
                other = &other[second.size_bytes()..];
            }
            (first, second) => return (shown(first), shown(second)),
        }
    }
}
