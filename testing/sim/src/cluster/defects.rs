//! Injected defects, which prove that the simulation detects broken rules. The brokers run
//! production code; a defect changes their configuration or the messages that they receive.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_broker::broker::Broker;
use ottla_controller::Command;
use ottla_controller::command::{AlterPartitions, IsrChange};
use ottla_controller::image::PartitionImage;
use ottla_protocol::types::{BrokerId, LeaderEpoch};
use ottla_replica::assignments::assignment;
use ottla_replica::partition::{Assignment, Partition};
use ottla_replica::trust::Trust;
use ottla_store::fake::{Objects, apply};
use ottla_store::{Operation, Request, Response};

use super::machine::Machine;
use super::network::Payload;

/// The lag at which `LeadersShrinkAlone` drops a follower from the ISR.
const SLOW: Duration = Duration::from_millis(100);
/// The lag at which `SlowFollowersLeaveTheIsr` does so.
const LAG_MAX: Duration = Duration::from_secs(2);
/// The prefix of a Raft message that carries a snapshot: our format byte, then the message's first
/// field.
const SNAPSHOT: [u8; 3] = [1, 0x08, 7];

/// A rule that is broken on purpose.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Defect {
    /// A follower reports records as durable before it has synced them.
    FollowersDoNotWaitForTheirDisk,
    /// Followers omit the last fetched epoch, so log divergence goes undetected.
    FetchesNameNoEpoch,
    /// A restarted broker is mistaken for its previous incarnation.
    RestartsGoUnnoticed,
    /// A node with an empty disk votes in elections immediately.
    EmptyDisksVote,
    /// A node with an empty disk that names only itself forms a cluster without listening first.
    FoundersDoNotListen,
    /// A node that has formed a second cluster does not learn that its quorum has it as a voter.
    SecondClustersKeepRunning,
    /// Voters do not notice that another voter's metadata log has lost entries.
    RestoredVotersElect,
    /// Producers use `acks=1` but expect the guarantees of `acks=all`.
    OneAckIsEnough,
    /// Writes are acknowledged while only one replica is in sync.
    OneReplicaIsEnough,
    /// A transaction marker does not identify the one transaction that it ends, and is delivered
    /// twice.
    MarkersHaveNoGeneration,
    /// Consumed offsets are committed outside the transaction.
    OffsetsAreCommittedBeside,
    /// In durability class `memory`, a broker that lost power is trusted as if it had shut down
    /// cleanly.
    UncleanStartsAreTrusted,
    /// When no eligible leader is left, all replicas report the same log end.
    LogsAreNotCompared,
    /// A broker renews its lease on any heartbeat that it receives from another node.
    LeasesCountFromHearing,
    /// A broker that stops sending heartbeats keeps its leaderships and stays in the ISRs.
    SilentBrokersAreNotFenced,
    /// Metadata snapshots do not list a new member, so Raft ignores them.
    SnapshotsMissNewMembers,
    /// A replica outside the ISR and the ELR may be elected.
    AnybodyMayLead,
    /// A follower is added to the ISR before it has reached the high watermark.
    FollowersJoinEarly,
    /// A leader advances the high watermark past a slow follower without having the controller
    /// shrink the ISR.
    LeadersShrinkAlone,
    /// A follower that is proposed for the ISR does not yet hold back the high watermark.
    ProposedFollowersDoNotCount,
    /// The controller accepts an ISR change that is based on a stale ISR.
    StaleProposalsCount,
    /// A replica may lead because its broker ID is in the ISR, even if its log was lost.
    BrokerIdsAreTrusted,
    /// Followers do not know the high watermark, and truncate committed records that their leader
    /// lacks.
    FollowersDeleteCommitted,
    /// When the last ELR member has lost its disk, the logs are not compared to elect a leader.
    EmptyElrsNeverElect,
    /// A journal that a copy in two passes has left is replayed over the newer segments.
    StaleJournalsAreReplayed,
    /// The checkpointed high watermark of a deleted topic applies to the next topic of its name.
    CheckpointsHaveNoTopicIds,
    /// Stalled or full disks are not reported to the controller.
    SickDisksKeepLeading,
    /// A reassignment finishes with one replica in sync.
    ReassignmentsIgnoreMinIsr,
    /// A restarted replica leaves the ISR without staying eligible, although no leader has
    /// confirmed that.
    RestartedReplicasAreNotEligible,
    /// The metadata does not record DeleteRecords.
    DeletionsAreNotRecorded,
    /// A follower that lags for two seconds leaves the ISR, even if `min.insync.replicas` needs it.
    SlowFollowersLeaveTheIsr,
    /// A broker is fenced after 1.5 seconds of silence, although nobody has configured that.
    SilenceFencesEarly,
    /// A leader refuses `acks=1` as soon as its lease has ended.
    LeasesHaveNoGrace,
    /// A restarted broker counts as reachable before its name resolves.
    UnreachableBrokersLead,
    /// A new cluster issues the id that a producer of the lost cluster still has.
    ProducerIdsAreIssuedAgain,
    /// Transaction markers on other brokers carry their append time instead of the commit
    /// timestamp.
    MarkersHaveNoStamp,
    /// Followers record the time at which they received records instead of the leader's append
    /// time.
    FollowersKeepTheirOwnTimes,
    /// The topic is created without `ottla.state.window.ms`, so compaction removes records that
    /// past states still need.
    CompactionIgnoresTheWindow,
    /// Leaders do not report since when their log start offsets apply.
    WindowsAreNotTold,
    /// State queries do not look for a transaction's markers in its other partitions.
    TornTransactionsCount,
    /// A transaction is visible at a given time if all its markers were appended by that time.
    CutsGoByMarkers,
    /// A tombstone expires although its key has an older value in another partition.
    TombstonesExpireAlone,
    /// The share coordinator does not store which records above the start offset are finished.
    FinishedRangesAreNotStored,
    /// The share coordinator does not store the delivery counts of released records.
    ReleasesAreNotStored,
    /// A share group that should start at the earliest offset starts at the latest.
    GroupsStartAtTheEnd,
    /// A share group ignores `read_committed`.
    AbortedRecordsAreDelivered,
    /// A share group archives records without writing their dead letters.
    DeadLettersAreNotWritten,
    /// The dead-letter topic takes no dead letters, so the start offset stays behind for ever.
    DeadLettersAreRefused,
    /// A released record is available again at once, although the group has a pause.
    PausesAreSkipped,
    /// Acquisition locks last half as long as the group's setting says.
    LocksEndEarly,
    /// A leader reads the state of a share partition without the leader epochs of its log.
    SharesAreNotRewound,
    /// The object store acknowledges deletions without deleting.
    ObjectsAreNotDeleted,
    /// The deletion of an object also deletes the one after it.
    DeletionsTakeTheNextObject,
    /// A fetch from the tier lists no aborted transactions.
    TheTierListsNoAborts,
    /// DeleteRecords deletes less than it was asked to.
    DeletedRecordsStay,
    /// A search by time begins at a later time than the one asked for.
    SearchesRunLate,
    /// Retention keeps half of what the topic's setting says.
    RetentionEndsEarly,
    /// Replicas keep the segments that the tier has.
    SegmentsAreNotReleased,
    /// The tier may use a hundred times its memory budget.
    TheBudgetIsIgnored,
    /// After a truncation, the archive's holds stay at their old end offsets.
    HoldsIgnoreTruncations,
    /// After a truncation, a table's holds stay at their old end offsets.
    TableHoldsIgnoreTruncations,
    /// A link applies its source's log start offset without waiting for the copy's holds.
    LinksDeleteWithoutWaiting,
    /// A link skips records that its source still has, and reports them as a gap.
    LinksSkipRecords,
    /// A link stops for a transaction's marker although no transaction is open.
    LinksStopWithoutNeed,
    /// A backup does not notice that the log was truncated while it was copied.
    BackupsAreNotConfirmed,
    /// The manifests keep a truncated log in its first generation of objects.
    TruncationsAreForgotten,
    /// A log whose start has moved back stays in its first generation of objects.
    EarlierStartsAreIgnored,
    /// The brokers' health reports list no losses.
    HealthOmitsLosses,
    /// A log table does not store the offsets that it has missed.
    TablesForgetLosses,
    /// The verification of a table does not see the offsets that the table has missed.
    VerifyOverlooksLosses,
    /// A fetch from a copy lists no aborted transactions.
    CopiesListNoAborts,
    /// The brokers never learn how far the archive has come.
    HoldsAreNeverReleased,
    /// A broker reports a failure of its backups that has ended long ago.
    HealthNeverRecovers,
    /// A thread of a link outlives the link.
    ThreadsAreNotEnded,
    /// An archive does not remember its owner, so any cluster with the same id writes to it.
    OwnersAreForgotten,
}

impl Defect {
    pub const ALL: [Defect; 35] = [
        Defect::FollowersDoNotWaitForTheirDisk,
        Defect::FetchesNameNoEpoch,
        Defect::RestartsGoUnnoticed,
        Defect::EmptyDisksVote,
        Defect::FoundersDoNotListen,
        Defect::SecondClustersKeepRunning,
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
        Defect::StaleJournalsAreReplayed,
        Defect::CheckpointsHaveNoTopicIds,
        Defect::SickDisksKeepLeading,
        Defect::ReassignmentsIgnoreMinIsr,
        Defect::RestartedReplicasAreNotEligible,
        Defect::DeletionsAreNotRecorded,
        Defect::SlowFollowersLeaveTheIsr,
        Defect::SilenceFencesEarly,
        Defect::LeasesHaveNoGrace,
        Defect::UnreachableBrokersLead,
        Defect::ProducerIdsAreIssuedAgain,
    ];
    /// The defects that the [`states`] simulation detects.
    pub const FOR_STATES: [Defect; 5] = [
        Defect::MarkersHaveNoStamp,
        Defect::FollowersKeepTheirOwnTimes,
        Defect::CompactionIgnoresTheWindow,
        Defect::WindowsAreNotTold,
        Defect::TornTransactionsCount,
    ];
    /// The defects that the [`super::bank`] simulation detects.
    pub const FOR_BANK: [Defect; 2] = [Defect::CutsGoByMarkers, Defect::TombstonesExpireAlone];
    /// The defects that the [`super::queue`] simulation detects.
    pub const FOR_QUEUE: [Defect; 9] = [
        Defect::FinishedRangesAreNotStored,
        Defect::ReleasesAreNotStored,
        Defect::GroupsStartAtTheEnd,
        Defect::AbortedRecordsAreDelivered,
        Defect::DeadLettersAreNotWritten,
        Defect::DeadLettersAreRefused,
        Defect::PausesAreSkipped,
        Defect::LocksEndEarly,
        Defect::SharesAreNotRewound,
    ];
    /// The defects that the [`super::tier`] simulation detects.
    pub const FOR_TIER: [Defect; 8] = [
        Defect::ObjectsAreNotDeleted,
        Defect::DeletionsTakeTheNextObject,
        Defect::TheTierListsNoAborts,
        Defect::DeletedRecordsStay,
        Defect::SearchesRunLate,
        Defect::RetentionEndsEarly,
        Defect::SegmentsAreNotReleased,
        Defect::TheBudgetIsIgnored,
    ];
    /// The defects that the [`super::copies`] simulation detects.
    pub const FOR_COPIES: [Defect; 18] = [
        Defect::HoldsIgnoreTruncations,
        Defect::TableHoldsIgnoreTruncations,
        Defect::LinksDeleteWithoutWaiting,
        Defect::LinksSkipRecords,
        Defect::LinksStopWithoutNeed,
        Defect::BackupsAreNotConfirmed,
        Defect::TruncationsAreForgotten,
        Defect::EarlierStartsAreIgnored,
        Defect::HealthOmitsLosses,
        Defect::TablesForgetLosses,
        Defect::VerifyOverlooksLosses,
        Defect::CopiesListNoAborts,
        Defect::HoldsAreNeverReleased,
        Defect::HealthNeverRecovers,
        Defect::ThreadsAreNotEnded,
        Defect::OwnersAreForgotten,
        Defect::ObjectsAreNotDeleted,
        Defect::DeletionsTakeTheNextObject,
    ];

    /// Whether the brokers behave like this below feature level 2. Such a defect is planted by
    /// never finalising a level.
    pub(super) fn is_rule_of_earlier_levels(self) -> bool {
        matches!(
            self,
            Defect::RestartedReplicasAreNotEligible | Defect::DeletionsAreNotRecorded
        )
    }

    /// Whether the defect shows only in the seeds of `slowness.rs`.
    pub(super) fn needs_mild_faults(self) -> bool {
        matches!(
            self,
            Defect::SlowFollowersLeaveTheIsr
                | Defect::SilenceFencesEarly
                | Defect::LeasesHaveNoGrace
                | Defect::UnreachableBrokersLead
                | Defect::ProducerIdsAreIssuedAgain
        )
    }

    /// Whether the defect shows only, or more readily, in a cluster of three brokers.
    pub(super) fn needs_three_brokers(self) -> bool {
        matches!(
            self,
            Defect::RestoredVotersElect | Defect::ReassignmentsIgnoreMinIsr
        )
    }

    pub(super) fn settings(self) -> &'static [(&'static str, &'static str)] {
        match self {
            Defect::OneReplicaIsEnough => &[
                ("min.insync.replicas", "1"),
                ("transaction.state.log.min.isr", "1"),
            ],
            Defect::SilentBrokersAreNotFenced => &[("broker.session.timeout.ms", "3600000")],
            // The ISR must change again while an earlier proposal is under way.
            Defect::StaleProposalsCount => &[("replica.lag.time.max.ms", "700")],
            Defect::AnybodyMayLead => &[("unclean.leader.election.enable", "true")],
            _ => &[],
        }
    }

    /// Applies the defect to the partitions that `broker` leads. Called in each of the broker's
    /// steps.
    pub(super) fn apply_to_broker(self, broker: &Arc<Broker>, is_round: bool, now: Instant) {
        let image = broker.metadata.image();
        if self == Defect::LeasesHaveNoGrace {
            broker.replicas.lease.set_grace(Duration::ZERO);
        }
        for replica in broker.replicas.partitions.all() {
            let topic = image.topics.by_id(replica.topic_id);
            let known = topic.and_then(|topic| topic.partition(replica.index));
            let Some(known) = known.filter(|known| known.leader == broker.node_id) else {
                continue;
            };
            match self {
                Defect::ProposedFollowersDoNotCount => replica.isr_refused(known.partition_epoch),
                Defect::LeadersShrinkAlone => {
                    let mut role = assignment(broker.replicas.node_id, known);
                    for (follower, lag) in replica.lags(now) {
                        let isr = role.isr.iter().copied();
                        role.isr = isr.filter(|id| *id != follower || lag < SLOW).collect();
                    }
                    replica.assign(role, now);
                }
                Defect::FollowersJoinEarly if is_round => {
                    let replicas = known.replicas.iter().copied();
                    let isr = Vec::from_iter(replicas.filter(|id| image.brokers.is_alive(*id)));
                    if isr.len() > known.isr.len() {
                        propose_isr(broker, &replica, known, &isr);
                    }
                }
                Defect::SlowFollowersLeaveTheIsr if is_round => {
                    let mut isr = known.isr.clone();
                    for (follower, lag) in replica.lags(now) {
                        isr.retain(|id| *id != follower || lag < LAG_MAX);
                    }
                    if isr.len() < known.isr.len() {
                        propose_isr(broker, &replica, known, &isr);
                    }
                }
                _ => {}
            }
        }
    }

    /// Applies the defect to a broker's report of its log ends.
    pub(super) fn corrupt_report(self, broker: &Broker, report: &mut Command) {
        let Command::ElectLongest { partitions } = report else {
            return;
        };
        if self == Defect::LogsAreNotCompared {
            let replicas = partitions.iter_mut().flat_map(|one| &mut one.replicas);
            for log in replicas.filter_map(|replica| replica.log.as_mut()) {
                log.last_epoch = LeaderEpoch::NONE;
                log.end_offset = log.start_offset;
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

    /// Applies the defect to a message before `receiver` reads it. Returns false to drop the
    /// message.
    pub(super) fn corrupt_message(self, what: &mut Payload, receiver: &Machine) -> bool {
        match (self, what) {
            (Defect::SnapshotsMissNewMembers, Payload::Raft(message)) => {
                !message.starts_with(&SNAPSHOT)
            }
            (Defect::StaleProposalsCount, Payload::Command { command, .. }) => {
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

/// Asks the controller for an ISR that the leader itself has not chosen.
fn propose_isr(broker: &Broker, replica: &Partition, known: &PartitionImage, isr: &[BrokerId]) {
    let image = broker.metadata.image();
    let epoch_of = |id: &BrokerId| Some((*id, image.brokers.get(*id)?.epoch));
    let Some((broker_id, broker_epoch)) = epoch_of(&known.leader) else {
        return;
    };
    let change = IsrChange {
        topic_id: replica.topic_id,
        partition: replica.index,
        leader_epoch: known.leader_epoch,
        partition_epoch: known.partition_epoch,
        isr: isr.iter().filter_map(epoch_of).collect(),
    };
    let command = Command::AlterPartitions(AlterPartitions {
        broker_id,
        broker_epoch,
        partitions: vec![change],
    });
    broker.controller.submit(command, Box::new(drop));
}

/// Does what an object store with this defect does with a request.
pub(super) fn apply_to_store(
    defect: Option<Defect>,
    objects: &mut Objects,
    request: &Request,
) -> Response {
    match (&request.operation, defect) {
        (Operation::Delete, Some(Defect::ObjectsAreNotDeleted)) => Response::Done,
        (Operation::Delete, Some(Defect::DeletionsTakeTheNextObject)) => {
            let two = objects.range(request.path.clone()..).take(2);
            for path in Vec::from_iter(two.map(|(path, _)| path.clone())) {
                objects.remove(&path);
            }
            Response::Done
        }
        _ => apply(objects, request),
    }
}

/// Makes the broker trust all its logs. A replica stops doubting its log when it is outside both
/// the ISR and the ELR, so each one briefly gets such an assignment.
pub(super) fn trust_all(broker: &Broker) {
    let image = broker.metadata.image();
    let now = broker.clock.now();
    for replica in broker.replicas.partitions.all() {
        let topic = image.topics.by_id(replica.topic_id);
        if let Some(topic) = topic.filter(|_| replica.trust() != Trust::Proven) {
            let role = assignment(broker.replicas.node_id, &topic.partitions[0]);
            let outside = Assignment {
                leader: BrokerId::NONE,
                isr: Vec::new().into(),
                elr: Vec::new(),
                ..role.clone()
            };
            replica.assign(outside, now);
            replica.assign(role, now);
        }
    }
}
