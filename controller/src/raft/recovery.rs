//! Recovers from the permanent loss of a majority of the voters, by making one stopped node the
//! only voter.
//!
//! The lost voters may have committed entries that the survivor lacks. The recovery therefore
//! skips far ahead in everything that those entries may have handed out: leader epochs, partition
//! epochs, producer ids, and log positions, which are also the broker epochs.
//!
//! The high bits of a log position are its *generation*, and a recovery starts a new one. Every
//! node announces its log end, so nodes recognise a peer from before a recovery without any new
//! message or record. Such a peer is ignored, and it stops when it learns of the recovery. It must
//! not simply receive a snapshot, because it would then delete the topics that only it knows.

use std::sync::Arc;

use ottla_protocol::types::{BrokerId, ProducerId};
use ottla_storage::disk::Disk;
use prost::Message as _;
use raft::Storage as _;
use raft::eraftpb::{
    ConfChangeType, ConfChangeV2, ConfState, EntryType, HardState, SnapshotMetadata,
};
use rand::Rng;

use super::examine::{copy_files, copy_to_memory};
use super::state::{DIRECTORY, StoredSnapshot, VOTER_POSITIONS};
use super::store::Store;
use super::wire::{broker_id, raft_id};
use super::{Controller, ControllerError, LogEnd, decode_entry, log, position, versions};
use crate::decide::random_step;
use crate::image::{MetadataImage, PartitionImage};
use crate::record::{MetadataRecord, NodeState, PartitionEpoch, encode_batch};

const GENERATION_SHIFT: u32 = 40;
/// The lost entries are assumed to have raised no leader epoch, partition epoch or term by more.
const EPOCH_JUMP: u16 = 10_000;
/// The lost entries are assumed to have allocated fewer producer ids.
const PRODUCER_ID_JUMP: i64 = 1_000_000_000;

/// How a peer's metadata log relates to this node's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerHistory {
    /// The peer has the same history, or no metadata yet.
    Shared,
    /// The peer is from before a recovery, or has not shown that it is not.
    Obsolete,
    /// The peer has been through a recovery that this node has missed.
    Recovered,
}

impl Controller {
    /// Compares the log end that a peer has announced with this node's.
    pub fn history_of_peer(&self, peer: Option<LogEnd>, is_joining: bool) -> PeerHistory {
        let own = self.log_end().index;
        let peer = peer
            .map(|log| log.index)
            .or_else(|| is_joining.then_some(0));
        if own == 0 || peer == Some(0) {
            return PeerHistory::Shared;
        }
        match (peer.unwrap_or(0) >> GENERATION_SHIFT).cmp(&(own >> GENERATION_SHIFT)) {
            std::cmp::Ordering::Equal => PeerHistory::Shared,
            std::cmp::Ordering::Less => PeerHistory::Obsolete,
            std::cmp::Ordering::Greater => PeerHistory::Recovered,
        }
    }
}

/// A planned recovery. The caller must hold the lock of the log directory.
#[derive(Debug)]
pub struct Recovery {
    node: BrokerId,
    /// The voters that the node last knew.
    pub voters: Vec<BrokerId>,
    /// The metadata with every entry of the node's log, including those not known to be committed.
    pub image: MetadataImage,
    term: u64,
}

impl Recovery {
    /// Reads the metadata of node `node`, without modifying the disk.
    pub fn plan(disk: &dyn Disk, node: BrokerId) -> Result<Recovery, ControllerError> {
        if !Controller::has_metadata(disk)? {
            return Err(ControllerError::NoSnapshot);
        }
        let (copy, _) = copy_to_memory(disk)?;
        let (store, mut image) = Store::open(Arc::new(copy), None)?;
        let mut voters = store.members().voters.clone();
        let indexes = store.snapshot_index() + 1..=store.last_index();
        for entry in indexes.filter_map(|index| store.entry(index)) {
            versions::check_supported(&image)?;
            decode_entry(entry)?
                .iter()
                .for_each(|record| image.apply(record));
            if entry.entry_type == EntryType::EntryConfChangeV2 as i32 {
                let changes = ConfChangeV2::decode(&entry.data[..]).unwrap_or_default();
                for change in changes.changes {
                    voters.retain(|id| *id != change.node_id);
                    let is_added = change.change_type == ConfChangeType::AddNode as i32;
                    voters.extend(is_added.then_some(change.node_id));
                }
            }
        }
        versions::check_supported(&image)?;
        let (index, term) = store.last();
        image.applied = position(index);
        image.term = term;
        voters.sort_unstable();
        let raft_state = store.initial_state().map_err(ControllerError::Consensus)?;
        Ok(Recovery {
            node,
            voters: voters.into_iter().filter_map(broker_id).collect(),
            image,
            term: raft_state.hard_state.term,
        })
    }

    /// Returns the folder, relative to the log directory, that keeps the former metadata files.
    pub fn backup_folder(&self) -> String {
        format!("{DIRECTORY}/before-recovery-{}", self.image.applied)
    }

    /// Copies the metadata files, and replaces them. The new snapshot is the single step that takes
    /// effect, so after a crash the metadata is either recovered or unchanged.
    pub fn execute(&self, disk: Arc<dyn Disk>, rng: &mut impl Rng) -> Result<(), ControllerError> {
        let backup = self.backup_folder();
        copy_files(&*disk, DIRECTORY, &*disk, &backup)?;
        copy_files(&*disk, log::DIRECTORY, &*disk, &format!("{backup}/log"))?;
        for folder in [&backup, DIRECTORY] {
            disk.sync_dir(folder).map_err(ControllerError::io(folder))?;
        }
        let (mut store, _) = Store::open(Arc::clone(&disk), None)?;
        // Recoveries on two different nodes get different generations, so one of them stops.
        let skipped = 1 + u64::from(self.node.0.unsigned_abs() % 256);
        let index = ((store.last_index() >> GENERATION_SHIFT) + skipped) << GENERATION_SHIFT;
        let term = self.term + u64::from(EPOCH_JUMP);
        store.save_hard_state(&HardState {
            term,
            vote: 0,
            commit: store.snapshot_index(),
        })?;
        let metadata = SnapshotMetadata {
            conf_state: Some(ConfState {
                voters: vec![raft_id(self.node)],
                ..ConfState::default()
            }),
            index,
            term,
        };
        let data = encode_batch(&self.recovered_records(rng));
        store.install(&StoredSnapshot { metadata, data }.into_raft())?;
        let io = || ControllerError::io(VOTER_POSITIONS);
        if disk.exists(VOTER_POSITIONS).map_err(io())? {
            disk.remove(VOTER_POSITIONS).map_err(io())?;
        }
        Ok(())
    }

    /// Returns the snapshot of the recovered metadata, in which every broker is fenced and no
    /// partition has a leader.
    fn recovered_records(&self, rng: &mut impl Rng) -> Vec<MetadataRecord> {
        let mut image = self.image.clone();
        for broker in self.image.brokers.iter() {
            image.apply(&MetadataRecord::BrokerFencing {
                broker_id: broker.id,
                fenced: true,
            });
        }
        for topic in self.image.topics.all() {
            for (index, p) in (0i32..).zip(&topic.partitions) {
                image.apply(&without_leader(p).into_record(topic.id, index));
            }
        }
        for (node_id, state) in self.image.nodes.iter() {
            let mut state = NodeState {
                controller_address: None,
                ..state.clone()
            };
            if node_id == self.node {
                state = NodeState::default();
            }
            image.apply(&MetadataRecord::Node { node_id, state });
        }
        // The random step also separates two recoveries from the same metadata.
        let past_lost_ids = ProducerId(image.next_producer_id.0.saturating_add(PRODUCER_ID_JUMP));
        image.next_producer_id = random_step(past_lost_ids, rng);
        versions::snapshot_records(&image)
    }
}

/// Returns the partition in a state in which its replicas compare their logs to elect a leader,
/// because the lost entries may have changed the ISR.
fn without_leader(p: &PartitionImage) -> PartitionImage {
    let mut next = PartitionImage {
        leader: BrokerId::NONE,
        leader_epoch: p.leader_epoch.advanced_by(EPOCH_JUMP),
        partition_epoch: PartitionEpoch(p.partition_epoch.0.saturating_add(EPOCH_JUMP.into())),
        ..p.clone()
    };
    if p.replicas.len() > 1 {
        next.elr.append(&mut next.isr);
    }
    next
}
