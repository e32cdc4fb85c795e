//! Two scenarios for the recovered cluster, each on a topic of its own: all brokers crash and one
//! stays away, and a leader fails right after it has acknowledged DeleteRecords.

use std::sync::Arc;
use std::time::Duration;

use ottla_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use ottla_protocol::messages::{DeleteRecordsRequest, DeleteRecordsResponse, StrBytes, TopicName};
use ottla_protocol::types::{BrokerId, Offset};
use ottla_replica::partition::Watermarks;
use ottla_storage::disk::Disk as _;
use ottla_storage::disk::memory::Crash;
use rand::RngExt as _;

use super::clients::Role;
use super::operator::remove_folder;
use super::requests::{Progress, Sent};
use super::{World, create, machine_of};
use crate::model::Violation;
use crate::producer::{Producer, decode, encode};

const TOPIC: &str = "scenario";
const PRODUCER: u32 = 100;
const DELETE_RECORDS_VERSION: i16 = 2;
/// Voters wait five seconds for an absent one. Then a fencing and a log comparison follow.
const ELECTION_MAX: Duration = Duration::from_secs(20);

fn index_of(id: BrokerId) -> usize {
    id.0 as usize - 1
}

impl World {
    /// Creates the topic and a producer, and runs until all replicas have some records.
    fn begin_topic(&mut self, min_isr: &str) -> Result<(), Violation> {
        self.found()?;
        self.run_until("full ISRs", World::is_in_sync)?;
        let mut wanted = create(&[TOPIC.to_owned()]);
        let configs = &mut wanted.topics[0].configs;
        configs.insert("min.insync.replicas".into(), min_isr.into());
        self.create_topics(wanted)?;
        let mut producer = Producer::new(PRODUCER, -1);
        producer.topic_created(TOPIC, 1);
        self.add_client(Role::Producer(Box::new(producer)));
        // The scenarios leave records with fewer than two copies.
        self.is_copy_missing = true;
        self.run_until("records", |world| {
            let marks = world.leader_marks();
            marks.is_some_and(|marks| marks.high_watermark.0 >= 20) && world.is_in_sync()
        })
    }

    /// Returns the offsets of the topic's leader, if it serves.
    fn leader_marks(&self) -> Option<Watermarks> {
        let known = self.known.get(TOPIC)?.first()?;
        let broker = machine_of(&self.machines, known.leader)?.broker()?;
        let replica = broker.replicas.partitions.get(TOPIC, 0)?;
        replica.offsets_at_epoch(known.leader_epoch).ok()
    }

    /// All machines fail at once, and one replica does not return. The other two were in the ISR
    /// and have synced every record, so one of them must lead.
    pub(super) fn lose_all_and_keep_one_away(&mut self) -> Result<(), Violation> {
        self.begin_topic("1")?;
        self.topics.push(TOPIC.to_owned());
        let away = index_of(self.known[TOPIC][0].replicas[self.rng.random_range(0..3)]);
        for at in 0..self.machines.len() {
            // The topic of class `memory` needs the page cache.
            let seed = self.rng.random();
            let crash = match self.plan.is_class_memory {
                true => Crash::Process,
                false => Crash::PowerLoss { seed },
            };
            self.note(format!("broker {}: {crash:?}", at + 1));
            self.end_process(at, false);
            for disk in self.machines[at].disks() {
                // A file system stores the new topic's folder within seconds. A replica without it
                // cannot prove that its journal has the whole log, and rightly waits for the third.
                let _ = disk.sync_dir("");
                disk.crash(crash);
            }
        }
        let down = Arc::new(());
        self.machines[away].kept_down = Arc::downgrade(&down);
        for at in (0..self.machines.len()).filter(|at| *at != away) {
            self.start(at);
        }
        let give_up_at = self.clock.elapsed() + ELECTION_MAX + self.added_session;
        while self.leader_marks().is_none() {
            self.step()?;
            if self.clock.elapsed() > give_up_at {
                let what = format!("{TOPIC} waits for broker {}: {}", away + 1, self.state());
                return Err(Violation::Stuck { what });
            }
        }
        self.summary.machines_kept_away += 1;
        self.run_for(Duration::from_secs(1))?;
        drop(down);
        self.found()?;
        self.verify()
    }

    /// The leader deletes records and fails at once. Or one replica is away during the deletion,
    /// and then has the only log. No later leader may start below the deletion.
    pub(super) fn fail_after_deleting_records(&mut self) -> Result<(), Violation> {
        // A replica that leaves the ISR stays eligible.
        self.begin_topic("3")?;
        self.verify()?;
        let known = self.known[TOPIC][0].clone();
        let follower = known.replicas.iter().find(|id| **id != known.leader);
        let away = follower.copied().filter(|_| self.rng.random_ratio(2, 3));
        let down = Arc::new(());
        if let Some(away) = away {
            self.run_for(Duration::from_secs(1))?;
            self.machines[index_of(away)].kept_down = Arc::downgrade(&down);
            self.crash(index_of(away), Crash::Process);
        }
        let before = Offset(self.rng.random_range(1..=20));
        self.delete_records(before)?;
        match away {
            None => self.crash(index_of(self.known[TOPIC][0].leader), Crash::Process),
            Some(away) => {
                (0..self.machines.len()).for_each(|at| self.crash(at, Crash::Process));
                for id in known.replicas.iter().filter(|id| **id != away) {
                    for disk in self.machines[index_of(*id)].disks() {
                        remove_folder(disk, &format!("{TOPIC}-0"));
                    }
                }
            }
        }
        drop(down);
        self.run_until("leader", |world| world.leader_marks().is_some())?;
        let start = self.leader_marks().map(|marks| marks.log_start_offset);
        if start != Some(before) {
            let what = format!("{TOPIC} was deleted before {before}, and starts at {start:?}");
            return Err(Violation::Answer { what });
        }
        self.summary.failovers_after_deletions += 1;
        self.found()?;
        self.run_until("full ISRs", World::is_in_sync)?;
        self.verify()
    }

    /// Repeats DeleteRecords until it is acknowledged.
    fn delete_records(&mut self, before: Offset) -> Result<(), Violation> {
        let topic = DeleteRecordsTopic::default()
            .with_name(TopicName(StrBytes::from_static_str(TOPIC)))
            .with_partitions(vec![
                DeleteRecordsPartition::default().with_offset(before.0),
            ]);
        let request = DeleteRecordsRequest::default().with_topics(vec![topic]);
        let frame = encode(1, DELETE_RECORDS_VERSION, &request);
        let give_up_at = self.clock.elapsed() + ELECTION_MAX + self.added_session;
        let mut sent = None;
        while self.clock.elapsed() < give_up_at {
            self.step()?;
            sent = sent.or_else(|| Sent::to(self, self.known[TOPIC][0].leader, &frame));
            match sent.as_mut().map(|sent| sent.poll(self)) {
                None | Some(Progress::Waiting) => continue,
                Some(Progress::Lost) => {}
                Some(Progress::Answered(frame)) => {
                    let (_, response) =
                        decode::<DeleteRecordsResponse>(frame, DELETE_RECORDS_VERSION)?;
                    if response.topics[0].partitions[0].error_code == 0 {
                        return Ok(());
                    }
                }
            }
            sent = None;
        }
        let what = format!("DeleteRecords is not acknowledged: {}", self.state());
        Err(Violation::Stuck { what })
    }
}
