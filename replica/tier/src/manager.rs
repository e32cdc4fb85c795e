//! The task that maintains the tiers of this broker's replicas. Each round looks at every replica
//! without a request to the store, and runs a job for those that have work. A job that has more
//! work goes to the back of the queue, so one partition cannot hold the others up.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_controller::{MetadataImage, Service};
use ottla_protocol::tiering::RepairReply;
use ottla_protocol::topic_name::hidden_id;
use ottla_protocol::types::{LeaderEpoch, Offset};
use ottla_replica::partition::map::HostedTopic;
use ottla_replica::partition::{Partition, TierView};
use ottla_replica::task::{Executor, Notifier, Task};
use ottla_service::{CopyKind, Reporter, pick_owner};
use ottla_store::owner::Standing;

use crate::deleted_topics::Sightings;
use crate::first_check::FirstCheck;
use crate::garbage::Trash;
use crate::jobs::{Jobs, TICK};
use crate::leader::{Leader, Sweep};
use crate::repairs::RepairState;
use crate::status::{Activity, failure};
use crate::{PartitionId, Tier, TierError};

/// The interval of rounds while a disk is low on space or a leader waits for its tier, and of the
/// check for those two cases.
const URGENT_INTERVAL: Duration = Duration::from_secs(1);
/// The intervals of sweeps and of the search for deleted topics, in rounds.
const SWEEP_ROUNDS: u32 = 1_000;
const DELETED_TOPICS_ROUNDS: u32 = 10;
/// An upload counts as stalled after this many rounds and the timeout of a request.
const STALL_ROUNDS: u32 = 10;
/// A sweep pauses while a partition has this many objects waiting for deletion.
const TRASH_MAX: usize = 10_000;

/// What the manager remembers about a replica between jobs.
#[derive(Default)]
struct Upkeep {
    trash: Trash,
    /// The leader epoch for which the sweeps were scheduled.
    led_in: Option<LeaderEpoch>,
    /// Whether the index is known to have the log's outcomes of transactions in that epoch.
    has_outcomes: bool,
    sweep: Option<Sweep>,
    next_sweep: Option<Instant>,
    /// The time after which the requests of the last failed attempt should have ended.
    last_sweep_after: Option<Instant>,
    /// The end of the segments that were due for copying in the last round.
    sealed_to: Offset,
    repair_state: RepairState,
}

enum Ended {
    /// The job of a partition has ended. The flag tells whether it has more to do at once.
    Partition(Arc<Partition>, Box<Upkeep>, bool),
    DeletedTopics(Sightings, Result<(), TierError>),
}

pub struct ManagerTask {
    tier: Arc<Tier>,
    notifier: Arc<Notifier>,
    jobs: Jobs<Ended>,
    /// The value is `None` while the replica's job is queued or running.
    replicas: BTreeMap<PartitionId, Option<Box<Upkeep>>>,
    queued: VecDeque<(Arc<Partition>, Box<Upkeep>)>,
    /// `None` while the job for deleted topics is running.
    sightings: Option<Sightings>,
    /// A reported failure of that job's store makes another broker its owner.
    cleaning: Reporter,
    first_check: FirstCheck,
    next_look: Option<Instant>,
    next_round: Option<Instant>,
    next_cleaning: Option<Instant>,
}

fn is_due(at: Option<Instant>, now: Instant) -> bool {
    at.is_none_or(|at| now >= at)
}

impl ManagerTask {
    pub fn new(tier: &Arc<Tier>) -> ManagerTask {
        let notifier = Arc::default();
        let board = &tier.status.board;
        ManagerTask {
            tier: Arc::clone(tier),
            jobs: Jobs::new(&notifier),
            notifier,
            replicas: BTreeMap::new(),
            queued: VecDeque::new(),
            sightings: Some(Sightings::new()),
            cleaning: board.reporter(CopyKind::Tier, "deleting the tiers of purged topics", ""),
            first_check: FirstCheck::new(tier),
            next_look: None,
            next_round: None,
            next_cleaning: None,
        }
    }

    /// Queues the replicas that have work. Between rounds it takes only the urgent ones.
    fn look(&mut self, is_round: bool, now: Instant) {
        let tier = &self.tier;
        self.first_check.update(tier);
        let mut topics = tier.partitions.topics();
        if !is_round {
            let image = tier.metadata.image();
            topics.retain(|topic| may_have_tier(topic, &image));
        }
        let partitions = topics.iter().flat_map(|it| it.partitions.iter().flatten());
        for partition in partitions.cloned() {
            let is_urgent = || {
                let is_low = partition.log_dir().space.state().is_low();
                // A broker that is elected just after its start does not wait for the next round.
                let upkeep = self.replicas.get(&partition.key()).and_then(Option::as_ref);
                let is_first = self.first_check.waits_for(partition.key())
                    && upkeep.is_none_or(|it| it.led_in.is_none());
                let is_asked = tier.running_repair(partition.key()).is_some();
                is_low || is_first || is_asked || partition.is_behind_tier()
            };
            let Some(view) = (is_round || is_urgent()).then(|| partition.tier_view()) else {
                continue;
            };
            let Some(view) = view else { continue };
            let slot = self.replicas.entry(partition.key());
            let slot = slot.or_insert_with(|| Some(Box::default()));
            // This also runs while a job hangs, so that segments roll and the lag is reported.
            let sealed_to = tier.note_due(&partition, &view, now);
            if let Some(mut upkeep) = slot.take() {
                upkeep.sealed_to = sealed_to;
                self.queued.push_back((partition, upkeep));
            }
        }
        let is_hosted = |(id, index): &PartitionId| {
            let topic = tier.partitions.topic_by_id(*id);
            topic.is_some_and(|topic| topic.partition(*index).is_some())
        };
        if is_round {
            self.replicas
                .retain(|id, upkeep| upkeep.is_none() || is_hosted(id));
            tier.repairs.lock().retain(|id, _| is_hosted(id));
            tier.prune_status(now);
        }
    }

    fn clean_deleted_topics(&mut self, now: Instant) {
        let able = self.tier.metadata.image().able_brokers(Service::Tier);
        let is_owner = pick_owner([], &able) == Some(self.tier.node_id);
        // A store that has not been initialized has no tiers.
        let is_initialized = self.tier.config().archive.id.is_some();
        if !is_owner || !is_initialized || !self.tier.standing().may_delete() {
            return self.cleaning.clear();
        }
        let is_wanted = is_due(self.next_cleaning, now);
        let Some(mut seen) = self.sightings.take_if(|_| is_wanted) else {
            return;
        };
        let tier = Arc::clone(&self.tier);
        self.next_cleaning = Some(now + tier.config().tier.task_interval * DELETED_TOPICS_ROUNDS);
        self.jobs.push(Box::pin(async move {
            let result = tier.clean_deleted_topics(&mut seen).await;
            Ended::DeletedTopics(seen, result)
        }));
    }

    fn start_jobs(&mut self) {
        let jobs_max =
            self.tier.config().tier.copier_threads + usize::from(self.sightings.is_none());
        while self.jobs.len() < jobs_max
            && let Some((partition, mut upkeep)) = self.queued.pop_front()
        {
            let tier = Arc::clone(&self.tier);
            self.jobs.push(Box::pin(async move {
                let id = partition.key();
                let repair = tier.running_repair(id);
                let result = tier.maintain(&partition, &mut upkeep).await;
                if let Some(repair) = &repair {
                    let why = match &result {
                        Err(error) => error.to_string(),
                        Ok(_) => "this broker may not change the tier now".to_owned(),
                    };
                    tier.end_repair(repair, RepairReply::Failed(why));
                }
                let now = tier.clock.now();
                tier.status
                    .note(id, Activity::Maintaining, result.as_ref().err(), now);
                Ended::Partition(partition, upkeep, result.unwrap_or(false))
            }));
        }
    }
}

/// Decides by the topic, so that the partitions of other topics are not locked every second.
fn may_have_tier(topic: &HostedTopic, image: &MetadataImage) -> bool {
    let first = topic.partitions.iter().flatten().next();
    let known = image.topics.by_id(topic.id);
    first.is_some_and(|one| one.config().tiering.is_enabled)
        || known.is_none_or(|it| it.partitions.iter().any(|one| one.tier.is_some()))
}

impl Task for ManagerTask {
    fn run(&mut self, executor: &dyn Executor) -> Option<Instant> {
        let now = executor.now();
        if is_due(self.next_look, now) {
            let interval = self.tier.config().tier.task_interval;
            let is_round = is_due(self.next_round, now);
            if is_round {
                self.next_round = Some(now + interval);
                self.clean_deleted_topics(now);
            }
            self.next_look = self.next_round.min(Some(now + URGENT_INTERVAL));
            self.look(is_round, now);
        }
        self.start_jobs();
        let ended = self.jobs.poll();
        let has_ended = !ended.is_empty();
        for one in ended {
            if let Ended::Partition(partition, upkeep, _) = &one
                && upkeep.next_sweep.is_some()
            {
                self.first_check.note_swept(partition.key());
            }
            match one {
                Ended::Partition(partition, upkeep, true) => {
                    self.queued.push_back((partition, upkeep));
                }
                Ended::Partition(partition, upkeep, false) => {
                    self.replicas.insert(partition.key(), Some(upkeep));
                }
                Ended::DeletedTopics(seen, Ok(())) => {
                    self.sightings = Some(seen);
                    self.cleaning.succeeded();
                }
                Ended::DeletedTopics(seen, Err(error)) => {
                    self.sightings = Some(seen);
                    self.cleaning.failed(failure(&error), now);
                    // The next round tries again, so that the problem ends soon after its cause.
                    self.next_cleaning = None;
                }
            }
        }
        if has_ended && !self.queued.is_empty() {
            Some(now)
        } else if self.jobs.len() > 0 {
            self.next_look.min(Some(now + TICK))
        } else {
            self.next_look
        }
    }

    fn notifier(&self) -> Option<Arc<Notifier>> {
        Some(Arc::clone(&self.notifier))
    }
}

impl Tier {
    /// Rolls a replica's segment if that is due, and returns the end of the segments that are due
    /// for copying.
    fn note_due(&self, partition: &Partition, view: &TierView, now: Instant) -> Offset {
        let object_bytes = self.config().tier.object_bytes;
        let is_active = view.config.tiering.copies() && hidden_id(&partition.topic).is_none();
        let rolled = is_active.then(|| partition.roll_for_tier(object_bytes, self.clock.wall_ms()));
        let sealed_to = rolled.and_then(Result::ok).unwrap_or_default();
        let from = view.copy_from();
        let left_bytes = view.uncopied.about_bytes;
        let due_to = Leader::next_copy(view, from, left_bytes, sealed_to, object_bytes);
        let due_to = due_to.filter(|_| view.is_leader && is_active);
        let config = self.config();
        let stall_max = config.tier.task_interval * STALL_ROUNDS + config.tier.request_timeout;
        let due = due_to.map(|due_to| from..due_to);
        self.status.note_due(partition.key(), due, stall_max, now);
        sealed_to
    }

    /// Does one step of each kind of work that a replica has. Returns true if there is more.
    async fn maintain(
        &self,
        partition: &Arc<Partition>,
        upkeep: &mut Upkeep,
    ) -> Result<bool, TierError> {
        let Some(view) = partition.tier_view() else {
            return Ok(false);
        };
        // A deleted topic's tier stays as it is until the topic is purged or undeleted. A low disk
        // does not purge it, and gets space from the segments that the tier has.
        if hidden_id(&partition.topic).is_some() && !view.is_behind {
            return match partition.log_dir().space.state().is_low() {
                true => self.follow(partition, view, upkeep).await,
                false => Ok(false),
            };
        }
        let of = partition.key();
        // The steps are independent: a store that refuses writes must still free space.
        let led = match view.is_leader {
            true => self.lead(partition, view, upkeep).await,
            false => self.follow(partition, view, upkeep).await,
        };
        self.review_damage(partition).await;
        let is_trash_due =
            |trash: &Trash| trash.is_due(self.clock.now()) && self.standing().may_delete();
        if is_trash_due(&upkeep.trash) {
            let is_archived = self.hold.is_archived(&partition.topic);
            self.empty_trash(of, &mut upkeep.trash, is_archived).await?;
        }
        Ok(led? || is_trash_due(&upkeep.trash))
    }

    async fn follow(
        &self,
        partition: &Arc<Partition>,
        view: TierView,
        upkeep: &mut Upkeep,
    ) -> Result<bool, TierError> {
        upkeep.led_in = None;
        let now = self.clock.now();
        self.status
            .note(partition.key(), Activity::Checking, None, now);
        self.status.note_gaps(partition, &[]);
        match self
            .release(partition, &view.state.unwrap_or_default())
            .await?
        {
            Some(lack) => Err(lack.error),
            None => Ok(false),
        }
    }

    async fn lead(
        &self,
        partition: &Arc<Partition>,
        view: TierView,
        upkeep: &mut Upkeep,
    ) -> Result<bool, TierError> {
        if !self.standing().may_write() && !Leader::must_drop(&view) {
            return self.wait_for_standing(partition, view, upkeep).await;
        }
        let timeout = self.config().tier.request_timeout;
        let epoch = Some(view.marks.leader_epoch);
        let is_new = std::mem::replace(&mut upkeep.led_in, epoch) != epoch;
        if is_new {
            upkeep.has_outcomes = false;
            upkeep.repair_state = RepairState::default();
            upkeep.sweep = None;
            upkeep.next_sweep = None;
            // The requests of the previous leader may still be under way.
            upkeep.last_sweep_after = Some(self.clock.now() + timeout * 2);
        }
        let mut trash = std::mem::take(&mut upkeep.trash);
        let mut leader = Leader::new(self, partition, view.clone(), &mut trash);
        let result = self.lead_steps(partition, &view, &mut leader, upkeep).await;
        if leader.has_written {
            upkeep.last_sweep_after = Some(self.clock.now() + timeout * 2);
        }
        upkeep.trash = trash;
        result
    }

    /// Does the work of a leader that may not write: it changes only the metadata.
    async fn wait_for_standing(
        &self,
        partition: &Arc<Partition>,
        view: TierView,
        upkeep: &mut Upkeep,
    ) -> Result<bool, TierError> {
        let copies = view.config.tiering.copies();
        if !view.is_behind && Leader::has_new_start(&view) {
            let mut leader = Leader::new(self, partition, view, &mut upkeep.trash);
            leader.commit_start().await?;
        }
        // The cause may be a store that is down, which the tier reports too.
        if copies && self.standing() == Standing::Unknown {
            self.check_mark().await?;
        }
        Ok(false)
    }

    async fn lead_steps(
        &self,
        partition: &Arc<Partition>,
        view: &TierView,
        leader: &mut Leader<'_>,
        upkeep: &mut Upkeep,
    ) -> Result<bool, TierError> {
        let has_index = leader.state().index.root.is_some();
        if Leader::must_drop(view) {
            leader.drop_tier().await?;
            upkeep.sweep = None;
            upkeep.next_sweep = None;
            return Ok(true);
        }
        if let Some(offset) = view.truncate_to {
            return leader.truncate(offset).await.map(|()| true);
        }
        let is_first_sweep = upkeep.next_sweep.is_none() && has_index;
        if Leader::is_ahead_of_metadata(view) || is_first_sweep && leader.lacks_root().await {
            leader.adopt_newest_index().await?;
        }
        if view.is_behind {
            return leader.catch_up().await.map(|()| false);
        }
        if Leader::has_new_start(view) {
            leader.commit_start().await?;
        }
        if leader.state().index.root.is_none() && view.config.tiering.copies() {
            leader.create_index().await?;
        }
        let of = partition.key();
        if self
            .repair_if_due(of, leader, &mut upkeep.repair_state)
            .await?
        {
            upkeep.sweep = None;
            upkeep.next_sweep = upkeep.next_sweep.map(|_| self.clock.now());
        }
        let expired = leader.expire().await;
        let copied = async {
            upkeep.has_outcomes = upkeep.has_outcomes || leader.correct_outcomes().await?;
            leader.copy(upkeep.sealed_to).await
        };
        let copied = copied.await;
        // A damaged index is replaced once its records have been deleted.
        let is_damaged = |it: &Result<bool, TierError>| matches!(it, Err(TierError::Damaged(_)));
        if (is_damaged(&expired) || is_damaged(&copied))
            && !leader.state().has_records()
            && !Leader::is_ahead_of_metadata(view)
        {
            leader.drop_tier().await?;
            upkeep.sweep = None;
            upkeep.next_sweep = None;
            return Ok(true);
        }
        let mut merged = Ok(());
        if copied == Ok(true) {
            merged = leader.merge().await;
        }
        if let Some(lack) = self.release(partition, &Arc::clone(leader.state())).await?
            && !leader.repair(lack.offsets).await?
        {
            return Err(lack.error);
        }
        let has_more = expired? | copied?;
        let is_sweeping = self.sweep_if_due(partition, leader, upkeep).await?;
        merged.map(|()| has_more || is_sweeping)
    }

    /// Sweeps one page if a sweep is due. Returns true if the sweep has more pages.
    async fn sweep_if_due(
        &self,
        partition: &Partition,
        leader: &mut Leader<'_>,
        upkeep: &mut Upkeep,
    ) -> Result<bool, TierError> {
        let now = self.clock.now();
        if upkeep.sweep.is_none() {
            let has_ended = upkeep.last_sweep_after.take_if(|at| now >= *at).is_some();
            if has_ended || is_due(upkeep.next_sweep, now) {
                upkeep.sweep = Some(Sweep::default());
            }
        }
        // A partition that was never tiered has no objects of ours.
        let may_sweep = leader.state().index.version > 0 && leader.trash_len() < TRASH_MAX;
        let Some(sweep) = upkeep.sweep.as_mut().filter(|_| may_sweep) else {
            return Ok(false);
        };
        if !leader.sweep(sweep).await? {
            return Ok(true);
        }
        let now = self.clock.now();
        let loss = sweep.loss.as_ref();
        self.status
            .note(partition.key(), Activity::Checking, loss, now);
        self.status.note_gaps(partition, &sweep.gaps);
        // After a loss, sweep again soon, so that the problem clears once it has been repaired.
        upkeep.repair_state.has_loss = loss.is_some() || !sweep.gaps.is_empty();
        let rounds = match upkeep.repair_state.has_loss {
            true => DELETED_TOPICS_ROUNDS,
            false => SWEEP_ROUNDS,
        };
        upkeep.next_sweep = Some(now + self.config().tier.task_interval * rounds);
        upkeep.sweep = None;
        Ok(false)
    }
}
