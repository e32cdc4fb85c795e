//! Faults that leave stale files behind: an operator copies a broker's directories in two passes
//! without deleting, and a topic is deleted and created again shortly before a crash.
//!
//! Both also use a compacted topic of their own, because compaction replaces and removes segments.
//! They draw from their own random numbers, so a seed without them runs as if they did not exist.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::sync::Arc;
use std::time::Duration;

use ottla_controller::Command;
use ottla_controller::command::TopicRef;
use ottla_controller::image::TopicImage;
use ottla_protocol::batch::{BatchBuilder, RecordBatchView};
use ottla_protocol::record::{RecordLimits, Records};
use ottla_protocol::types::{BrokerId, Offset, TopicId};
use ottla_replica::flusher::Job;
use ottla_replica::partition::Partition;
use ottla_storage::checkpoint::{self, ids_file};
use ottla_storage::disk::memory::{Crash, MemoryDisk};
use ottla_storage::disk::{Disk, RecordData, read_file, write_file_atomically};
use ottla_storage::journal::{self, Record};
use ottla_storage::layout::{self, SegmentFile};
use ottla_storage::log::Log;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::faults::fault_interval;
use super::machine::Machine;
use super::operator::copy;
use super::{Defect, World, create};
use crate::model::Violation;

/// The compacted topic. The value of each record is the id of the topic that it was written to.
pub(super) const TOPIC: &str = "recreated";
const KEYS: u8 = 100;

/// The offset of the last record of each key.
type State = BTreeMap<Vec<u8>, Offset>;

/// A copy of one machine's disks that is under way.
struct Copying {
    at: usize,
    first_pass: Vec<MemoryDisk>,
    /// The value of [`losses`] at the first pass.
    losses: u32,
    /// When the broker is stopped for the second pass, or `None` once that has begun.
    stop_at: Option<Duration>,
    is_complete: bool,
    /// The committed state of the compacted topic on this broker when it was stopped.
    before: Option<(TopicId, State)>,
}

/// The state of these faults in one run.
pub(super) struct Leftovers {
    rng: StdRng,
    /// Each kind of fault occurs once in that many steps on average, or never if the value is 0.
    copies: u32,
    recreations: u32,
    copying: Option<Copying>,
    crash_at: Option<Duration>,
    /// The highest log end offset that each replica of the compacted topic has had.
    ends: BTreeMap<(TopicId, BrokerId), Offset>,
}

/// Returns the name of a topic in the history, where two topics must not share one.
pub(super) fn history_name(topic: &TopicImage) -> String {
    match &*topic.name {
        TOPIC => format!("{TOPIC} {}", topic.id),
        name => name.to_owned(),
    }
}

/// Counts the faults that replace a machine's files, after which a first pass is of another log.
fn losses(world: &World) -> u32 {
    world.summary.disks_lost + world.summary.logs_lost + world.summary.disks_restored
}

fn replica(machine: &Machine) -> Option<Arc<Partition>> {
    machine.broker()?.replicas.partitions.get(TOPIC, 0)
}

impl Leftovers {
    pub(super) fn new(world: &World, seed: u64) -> Leftovers {
        let mut rng = StdRng::seed_from_u64(!seed);
        let (copies, recreations) = match world.defect {
            // The files have no identities before the feature level is finalised.
            _ if world.plan.operator_plan.upgrades > 0 => (0, 0),
            None if !world.plan.is_class_memory => {
                (fault_interval(&mut rng, 200), fault_interval(&mut rng, 800))
            }
            Some(Defect::StaleJournalsAreReplayed) => (200, 0),
            Some(Defect::CheckpointsHaveNoTopicIds) => (0, 1_500),
            _ => (0, 0),
        };
        Leftovers {
            rng,
            copies,
            recreations,
            copying: None,
            crash_at: None,
            ends: BTreeMap::new(),
        }
    }

    fn occurs(&mut self, every: u32) -> bool {
        every > 0 && self.rng.random_ratio(1, every)
    }

    /// Checks what the world's last step has left, and then injects these faults.
    pub(super) fn step(&mut self, world: &mut World) -> Result<(), Violation> {
        if self.copies + self.recreations == 0 {
            return Ok(());
        }
        self.check_high_watermarks(world)?;
        self.advance_copy(world)?;
        self.use_topic(world);
        self.recreate_topic(world);
        Ok(())
    }

    /// Creates the topic if it is missing, and writes to it and compacts it now and then.
    fn use_topic(&mut self, world: &World) {
        let is_missing = || {
            world
                .newest_image()
                .is_some_and(|it| it.topics.by_name(TOPIC).is_none())
        };
        if self.occurs(50) && is_missing() {
            create_topic(world);
        }
        if self.occurs(12) {
            self.append(world);
        }
        if self.occurs(150) {
            let machine = &world.machines[self.rng.random_range(0..world.machines.len())];
            if let Some(broker) = machine.broker() {
                // The broker may have no replica of the topic.
                let _ = broker.replicas.cleaner.compact_topic(TOPIC);
            }
        }
    }

    /// Appends a record on every broker that regards itself as the leader.
    fn append(&mut self, world: &World) {
        for machine in world.machines.iter().filter(|one| !one.is_frozen()) {
            let (Some(broker), Some(replica)) = (machine.broker(), replica(machine)) else {
                continue;
            };
            let times = broker.clock.times();
            let key = [self.rng.random_range(0..KEYS)];
            let mut batch = BatchBuilder::new();
            batch.append(
                times.now_ms,
                Some(&key),
                Some(replica.topic_id.0.as_bytes()),
                &[],
            );
            let batch = batch.build().expect("the batch is small");
            if let Ok(appended) = replica.append(batch, times, None) {
                let flush = &broker.replicas.flush;
                flush.arrange(&replica, appended.flush);
                if appended.rolled {
                    flush.push(Job::Checkpoint(replica));
                }
            }
        }
    }

    fn recreate_topic(&mut self, world: &mut World) {
        let now = world.clock.elapsed();
        if self.occurs(self.recreations) && world.controller().is_some() {
            let topics = vec![TopicRef::Name(TOPIC.into())];
            world.command(Command::DeleteTopics { topics });
            create_topic(world);
            self.crash_at = Some(now + Duration::from_millis(self.rng.random_range(50..1_500)));
            world.summary.topics_recreated += 1;
            world.note(format!("{TOPIC} is to be deleted and created again"));
        }
        if self.crash_at.take_if(|at| *at <= now).is_none() {
            return;
        }
        // The leader's log ends with a record that is not committed.
        self.append(world);
        let one = self.rng.random_range(0..world.machines.len());
        let all = self.rng.random();
        for at in (0..world.machines.len()).filter(|at| all || *at == one) {
            world.crash(at, Crash::Process);
            if world.defect == Some(Defect::CheckpointsHaveNoTopicIds) {
                for disk in world.machines[at].disks() {
                    let _ = disk.remove(&ids_file(checkpoint::HIGH_WATERMARKS));
                }
            }
        }
    }

    /// Checks that no replica counts a record as committed that no other replica has ever had, as
    /// the high watermark of an earlier topic would make it do.
    fn check_high_watermarks(&mut self, world: &World) -> Result<(), Violation> {
        let mut committed = Vec::new();
        for machine in &world.machines {
            if let Some(replica) = replica(machine)
                && let Ok(marks) = replica.marks()
            {
                let end = self.ends.entry((replica.topic_id, machine.id)).or_default();
                *end = marks.log_end_offset.max(*end);
                committed.push((replica.topic_id, machine.id, marks.high_watermark));
            }
        }
        for (topic_id, id, high_watermark) in committed {
            let others = world.machines.iter().filter(|other| other.id != id);
            let ends = others.filter_map(|other| self.ends.get(&(topic_id, other.id)));
            if high_watermark > ends.copied().max().unwrap_or_default() {
                let what = format!("only {id} has {TOPIC} to its high watermark {high_watermark}");
                return Err(Violation::Answer { what });
            }
        }
        Ok(())
    }

    fn advance_copy(&mut self, world: &mut World) -> Result<(), Violation> {
        let now = world.clock.elapsed();
        let Some(mut copying) = self.copying.take() else {
            if self.occurs(self.copies) {
                let at = self.rng.random_range(0..world.machines.len());
                let pause = Duration::from_millis(self.rng.random_range(500..8_000));
                self.copying = Some(Copying {
                    at,
                    first_pass: Vec::from_iter(world.machines[at].disks().map(|it| copy(it, 0))),
                    losses: losses(world),
                    stop_at: Some(now + pause),
                    is_complete: false,
                    before: None,
                });
                world.note(format!("broker {} is copied a first time", at + 1));
            }
            return Ok(());
        };
        let at = copying.at;
        if copying.losses != losses(world) {
            return Ok(());
        }
        if copying.stop_at.take_if(|due| *due <= now).is_some() {
            copying.before = committed_state(&world.machines[at])?;
            match (self.rng.random_ratio(2, 3), world.machines[at].up_mut()) {
                (true, Some(up)) => up.leave(),
                _ => world.crash(at, Crash::Process),
            }
        }
        let machine = &world.machines[at];
        if copying.is_complete && machine.up().is_some() {
            return check_state(world, &copying);
        }
        let is_due = copying.stop_at.is_none() && !copying.is_complete;
        if is_due && machine.is_down() && machine.full_until.is_none() {
            second_pass(machine, &copying.first_pass, world.defect).expect("the disks work");
            copying.is_complete = true;
            world.summary.two_pass_copies += 1;
            world.note(format!(
                "broker {} gets the files of its first copy",
                at + 1
            ));
        }
        self.copying = Some(copying);
        Ok(())
    }
}

fn create_topic(world: &World) {
    let mut wanted = create(&[TOPIC.to_owned()]);
    for (key, value) in [("cleanup.policy", "compact"), ("segment.ms", "1000")] {
        wanted.topics[0].configs.insert(key.into(), value.into());
    }
    world.command(Command::CreateTopics(wanted));
}

/// Returns the state of the records that a machine's replica has on disk and knows as committed.
fn committed_state(machine: &Machine) -> Result<Option<(TopicId, State)>, Violation> {
    let Some(replica) = replica(machine) else {
        return Ok(None);
    };
    let Ok(marks) = replica.marks() else {
        return Ok(None);
    };
    let id = replica.topic_id;
    let state = replica.with_log(|log| {
        let end = marks.high_watermark.min(log.recovery_point());
        state_of(log, id, end)
    });
    let state = state.transpose()?;
    Ok(state.map(|state| (replica.topic_id, state)))
}

/// Checks that no key of the compacted topic has gone back on the broker that started on the copy.
fn check_state(world: &World, copying: &Copying) -> Result<(), Violation> {
    let (Some((id, before)), Some(replica)) =
        (&copying.before, replica(&world.machines[copying.at]))
    else {
        return Ok(());
    };
    // An unsafe election may give up committed records, and a replica that was down may be empty.
    let image = world.newest_image();
    let is_safe = image.is_some_and(|it| it.topics.last_unsafe_election(*id, 0).is_none());
    let after = replica.with_log(|log| state_of(log, replica.topic_id, log.log_end_offset()));
    let Some(after) = after
        .transpose()?
        .filter(|_| is_safe && replica.topic_id == *id)
    else {
        return Ok(());
    };
    match before
        .iter()
        .find(|(key, offset)| after.get(*key) < Some(offset))
    {
        Some((key, offset)) => {
            let now = after.get(key);
            let what = format!("on the copy, key {key:?} went back from {offset} to {now:?}");
            Err(Violation::Answer { what })
        }
        None => Ok(()),
    }
}

/// Reads a log batch by batch, so that each read looks its segment up, as a consumer's does. The
/// id comes from the metadata, because a log whose `partition.metadata` was torn does not know it.
fn state_of(log: &Log, topic_id: TopicId, end: Offset) -> Result<State, Violation> {
    let wrong = |what: String| Violation::Answer {
        what: format!("a replica of {TOPIC} {what}"),
    };
    let mut state = State::new();
    let mut offset = log.local_log_start_offset();
    while offset < end {
        let read = log.read(offset, 1, end, true);
        let read = read.map_err(|error| wrong(format!("cannot be read: {error}")))?;
        for data in read.data {
            let bytes = match data {
                RecordData::Bytes(bytes) => bytes,
                RecordData::File(range) => range.read().unwrap_or_default(),
            };
            let mut rest = &bytes[..];
            while let Ok(view) = RecordBatchView::parse(rest) {
                rest = &rest[view.size_bytes()..];
                let at = view.header().base_offset;
                let records = Records::open(view, RecordLimits::default());
                for record in records.into_iter().flatten().flatten() {
                    if record.value.as_deref() != Some(&topic_id.0.as_bytes()[..]) {
                        return Err(wrong(format!("has a record of another topic at {at}")));
                    }
                    state.insert(record.key.unwrap_or_default().to_vec(), at);
                }
            }
        }
        offset = read.next_offset.max(offset.next());
    }
    Ok(state)
}

/// Leaves the disks as a second pass over the first would: with the files that only the first has.
fn second_pass(machine: &Machine, first: &[MemoryDisk], defect: Option<Defect>) -> io::Result<()> {
    machine.disks().for_each(MemoryDisk::clear_injections);
    let has = |disk: &MemoryDisk, path: &str| disk.exists(path).unwrap_or(false);
    let is_closed = machine
        .disks()
        .all(|disk| has(disk, layout::CLEAN_SHUTDOWN));
    for (from, to) in first.iter().zip(machine.disks()) {
        for entry in from.list("")? {
            // Without a clean shutdown, a partition with two folders waits for an operator.
            let is_elsewhere = machine.disks().any(|disk| has(disk, &entry.name));
            // The files of an earlier topic are then recognised by their times, which these disks
            // do not keep.
            let id = |disk: &MemoryDisk| layout::read_partition_metadata(disk, &entry.name).ok();
            if entry.is_dir && !is_closed && is_elsewhere && id(from) != id(to) {
                continue;
            }
            let is_journal = journal::FILES.contains(&entry.name.as_str());
            if is_journal
                && defect == Some(Defect::StaleJournalsAreReplayed)
                && !has(to, &entry.name)
            {
                replay_blindly(from, &entry.name, to)?;
            }
            add_missing(from, to, &entry.name, entry.is_dir)?;
        }
        to.sync_dir("")?;
    }
    Ok(())
}

fn add_missing(from: &MemoryDisk, to: &MemoryDisk, path: &str, is_dir: bool) -> io::Result<()> {
    if !is_dir {
        return match to.exists(path)? {
            true => Ok(()),
            false => write_file_atomically(to, path, &read_file(from, path, u64::MAX)?),
        };
    }
    to.create_dir(path)?;
    for entry in from.list(path)? {
        add_missing(from, to, &format!("{path}/{}", entry.name), entry.is_dir)?;
    }
    to.sync_dir(path)
}

/// Writes the batches of a journal file to their segments, whatever has happened to those since.
fn replay_blindly(from: &MemoryDisk, file: &str, to: &MemoryDisk) -> io::Result<()> {
    let mut appends = Vec::new();
    journal::records(from, file, &mut |_, record| {
        match record {
            Record::Append { place, batches } => {
                let segment = (place.folder.to_owned(), place.base_offset);
                appends.push((segment, u64::from(place.position), batches.to_vec()));
            }
            Record::Release { folder, below } => {
                appends.retain(|((of, base), ..)| of != folder || *base >= below);
            }
        }
        Ok(())
    })?;
    for ((folder, base), position, batches) in appends {
        let segment = to.open(&format!("{folder}/{}", SegmentFile::Log.name(base)));
        if let Ok(segment) = segment
            && segment.len_bytes()? >= position
        {
            segment.write_at(position, &[IoSlice::new(&batches)])?;
            segment.sync_data()?;
        }
    }
    Ok(())
}
