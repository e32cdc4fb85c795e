//! Rules that are broken on purpose: the simulation is worth something if it notices. The brokers
//! are as they ship; a defect changes what they are configured with, told or asked.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_broker::broker::Broker;
use ottla_controller::Command;
use ottla_controller::command::{AlterPartitions, IsrChange};
use ottla_protocol::types::{BrokerId, LeaderEpoch};
use ottla_replica::assignments::assignment;
use ottla_replica::partition::Assignment;
use ottla_replica::trust::Trust;

use super::seat::Seat;
use super::wires::What;

/// A follower that lags so far is left out.
const SLOW: Duration = Duration::from_millis(100);
/// How a message of raft begins that carries a snapshot: our format, then its first field.
const SNAPSHOT: [u8; 3] = [1, 0x08, 7];

/// A rule that is broken on purpose.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Defect {
    /// A follower asks for more before it has synced what it got: the leader counts it as kept.
    FollowersDoNotWaitForTheirDisk,
    /// Followers do not say what the last record they have belongs to: nobody notices that it is
    /// another history.
    FetchesNameNoEpoch,
    /// A broker that starts again is taken for the process that ran before.
    RestartsGoUnnoticed,
    /// A node with an empty disk takes part in elections at once.
    EmptyDisksVote,
    /// Voters do not notice that the metadata log of another one has gone back.
    RestoredVotersElect,
    /// Producers count on what one replica has.
    OneAckIsEnough,
    /// Writes are acknowledged while only one replica is in sync.
    OneReplicaIsEnough,
    /// A marker does not say that it ends one transaction only, and comes again.
    MarkersHaveNoGeneration,
    /// Consumed offsets are committed beside the transaction.
    OffsetsAreCommittedBeside,
    /// In class `memory` a broker that lost its power is relied on like one that was stopped.
    UncleanStartsAreTrusted,
    /// When nobody is left, all replicas report the same end.
    LogsAreNotCompared,
    /// A broker renews its lease whenever it hears another node.
    LeasesCountFromHearing,
    /// A silent broker keeps its leaderships and its places in the ISRs.
    SilentBrokersAreNotFenced,
    /// Snapshots of the metadata do not name a new member, so raft ignores them.
    SnapshotsMissNewMembers,
    /// A replica outside the ISR and the ELR may be elected.
    AnybodyMayLead,
    /// A follower is taken into the ISR before it has reached the high watermark.
    FollowersJoinEarly,
    /// A leader leaves a slow follower out of the high watermark without asking the controller.
    LeadersShrinkAlone,
    /// A follower that is proposed for the ISR does not hold the high watermark yet.
    ProposedFollowersDoNotCount,
    /// The controller takes a proposal that was made from an earlier ISR.
    StaleProposalsCount,
    /// A replica may lead because its broker's id is in the ISR, whatever became of its log.
    BrokerIdsAreTrusted,
    /// Followers do not know what is committed, and delete it when their leader lacks it.
    FollowersDeleteCommitted,
    /// When the last replica that was relied on has lost its disk, no logs are compared.
    EmptyElrsNeverElect,
    /// The controller does not hear of disks that hang or are full.
    SickDisksKeepLeading,
    /// A reassignment finishes with one replica in sync.
    ReassignmentsIgnoreMinIsr,
    /// Markers on other brokers carry the time of their append.
    MarkersHaveNoStamp,
    /// Followers note when records reached them, not when their leader appended them.
    FollowersKeepTheirOwnTimes,
    /// `ottla.state.window.ms` does not reach the topic.
    CompactionIgnoresTheWindow,
    /// Leaders do not say since when their logs begin where they do.
    WindowsAreNotTold,
    /// Nobody looks for the other markers of a transaction.
    TornTransactionsCount,
    /// A transaction counts at a time if all its markers were appended by then.
    CutsGoByMarkers,
    /// A tombstone expires although its key has an older value in another partition.
    TombstonesExpireAlone,
}

impl Defect {
    pub const ALL: [Defect; 24] = [
        Defect::FollowersDoNotWaitForTheirDisk,
        Defect::FetchesNameNoEpoch,
        Defect::RestartsGoUnnoticed,
        Defect::EmptyDisksVote,
        Defect::RestoredVotersElect,
        Defect::OneAckIsEnough,
        Defect::OneReplicaIsEnough,
        Defect::MarkersHaveNoGeneration,
        Defect::OffsetsAreCommittedBeside,
        Defect::UncleanStartsAreTrusted,
        Defect::LogsAreNotCompared,
        Defect::LeasesCountFromHearing,
        Defect::SilentBrokersAreNotFenced,
        Defect::SnapshotsMissNewMembers,
        Defect::AnybodyMayLead,
        Defect::FollowersJoinEarly,
        Defect::LeadersShrinkAlone,
        Defect::ProposedFollowersDoNotCount,
        Defect::StaleProposalsCount,
        Defect::BrokerIdsAreTrusted,
        Defect::FollowersDeleteCommitted,
        Defect::EmptyElrsNeverElect,
        Defect::SickDisksKeepLeading,
        Defect::ReassignmentsIgnoreMinIsr,
    ];
    /// Those that show in the worlds of [`states`].
    pub const OF_STATES: [Defect; 5] = [
        Defect::MarkersHaveNoStamp,
        Defect::FollowersKeepTheirOwnTimes,
        Defect::CompactionIgnoresTheWindow,
        Defect::WindowsAreNotTold,
        Defect::TornTransactionsCount,
    ];
    /// Those that show in the worlds of [`super::bank`].
    pub const OF_BANKS: [Defect; 2] = [Defect::CutsGoByMarkers, Defect::TombstonesExpireAlone];

    pub(super) fn settings(self) -> &'static [(&'static str, &'static str)] {
        match self {
            Defect::OneReplicaIsEnough => &[
                ("min.insync.replicas", "1"),
                ("transaction.state.log.min.isr", "1"),
            ],
            Defect::SilentBrokersAreNotFenced => &[("broker.session.timeout.ms", "3600000")],
            Defect::AnybodyMayLead => &[("unclean.leader.election.enable", "true")],
            _ => &[],
        }
    }

    /// What the defect does to the partitions that a broker leads, in each of its turns.
    pub(super) fn mislead(self, broker: &Arc<Broker>, is_round: bool, now: Instant) {
        let image = broker.metadata.image();
        let epoch_of = |id| Some((id, image.brokers.get(id)?.epoch));
        for replica in broker.replicas.partitions.all() {
            let topic = image.topics.by_id(replica.topic_id);
            let known = topic.and_then(|topic| topic.partition(replica.index));
            let Some(known) = known.filter(|known| known.leader == broker.node_id) else {
                continue;
            };
            match self {
                Defect::ProposedFollowersDoNotCount => replica.isr_refused(known.partition_epoch),
                Defect::LeadersShrinkAlone => {
                    let mut role = assignment(&broker.replicas, known);
                    for (follower, lag) in replica.lags(now) {
                        role.isr.retain(|id| *id != follower || lag < SLOW);
                    }
                    replica.assign(role, now);
                }
                Defect::FollowersJoinEarly if is_round => {
                    let replicas = known.replicas.iter().copied();
                    let alive = replicas.filter(|id| image.brokers.is_alive(*id));
                    let change = IsrChange {
                        topic_id: replica.topic_id,
                        partition: replica.index,
                        leader_epoch: known.leader_epoch,
                        partition_epoch: known.partition_epoch,
                        isr: alive.filter_map(epoch_of).collect(),
                    };
                    if let Some((broker_id, broker_epoch)) = epoch_of(known.leader)
                        && change.isr.len() > known.isr.len()
                    {
                        let command = Command::AlterPartitions(AlterPartitions {
                            broker_id,
                            broker_epoch,
                            partitions: vec![change],
                        });
                        broker.controller.submit(command, Box::new(drop));
                    }
                }
                _ => {}
            }
        }
    }

    /// What the defect makes of a broker's report on its logs.
    pub(super) fn spoil_report(self, broker: &Broker, report: &mut Command) {
        let Command::ElectLongest { partitions } = report else {
            return;
        };
        if self == Defect::LogsAreNotCompared {
            let replicas = partitions.iter_mut().flat_map(|one| &mut one.replicas);
            for log in replicas.filter_map(|replica| replica.log.as_mut()) {
                (log.last_epoch, log.end_offset) = (LeaderEpoch::NONE, log.start_offset);
            }
        } else if self == Defect::EmptyElrsNeverElect {
            let image = broker.metadata.image();
            partitions.retain(|ends| {
                let topic = image.topics.by_id(ends.topic_id);
                let is_last = topic.is_some_and(|one| one.partitions[0].elr == [broker.node_id]);
                !is_last || ends.replicas[0].log.is_none_or(|log| log.end_offset.0 > 0)
            });
        }
    }

    /// What the defect makes of a letter before `receiver` reads it; false: as good as lost.
    pub(super) fn falsify(self, what: &mut What, receiver: &Seat) -> bool {
        match (self, what) {
            (Defect::SnapshotsMissNewMembers, What::Raft(message)) => {
                !message.starts_with(&SNAPSHOT)
            }
            (Defect::StaleProposalsCount, What::Command { command, .. }) => {
                let image = receiver.broker().map(|broker| broker.metadata.image());
                if let (Command::AlterPartitions(asked), Some(image)) = (command, image) {
                    for change in &mut asked.partitions {
                        let topic = image.topics.by_id(change.topic_id);
                        if let Some(now) = topic.and_then(|one| one.partition(change.partition)) {
                            change.partition_epoch = now.partition_epoch;
                        }
                    }
                }
                true
            }
            _ => true,
        }
    }
}

/// A replica forgets its doubts when it sees itself outside ISR and ELR: so it is shown that.
pub(super) fn trust_all(broker: &Broker) {
    let (image, now) = (broker.metadata.image(), broker.clock.now());
    for replica in broker.replicas.partitions.all() {
        let topic = image.topics.by_id(replica.topic_id);
        if let Some(topic) = topic.filter(|_| replica.trust() != Trust::Proven) {
            let role = assignment(&broker.replicas, &topic.partitions[0]);
            let outside = Assignment {
                leader: BrokerId::NONE,
                isr: Vec::new(),
                elr: Vec::new(),
                ..role.clone()
            };
            replica.assign(outside, now);
            replica.assign(role, now);
        }
    }
}
