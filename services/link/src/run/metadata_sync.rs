//! The metadata sync, which one broker runs for the whole link. It creates new topics and
//! partitions, and copies settings, groups, ACLs and quotas.
//!
//! Each round compares both clusters from scratch, so another broker can take over at any time. A
//! failure for one topic or group does not block the others.

mod access;
mod groups;
mod replicas;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_client::cluster::offsets::{EARLIEST, Leaders};
use ottla_client::cluster::{Cluster, accepted};
use ottla_client::configuration::{self, Resource};
use ottla_client::error::{Outcome, Reason};
use ottla_client::mirror::MIRROR_OF;
use ottla_client::topics;
use ottla_platform::{elapsed, now};
use ottla_protocol::link::{BY_LINK, FOLLOWED_PREFIX, KEPT_PREFIX, OWN_KEYS, is_kept};
use ottla_protocol::messages::create_topics_request::CreatableTopic;
use ottla_protocol::messages::describe_configs_response::DescribeConfigsResult;
use ottla_protocol::types::{BrokerId, TopicId};
use ottla_service::{Context, Failure, FailureKind, Job, JobHandle, Next, pick_owner};

use super::Run;
use crate::admin::stored;
use crate::definition::{
    BEGAN_PREFIX, CHECKED_PREFIX, FENCE_MESSAGE_BYTES, FIRST_FETCH_PREFIX, Keys, Link, State,
    TRUNCATED_PREFIX, mark,
};
use crate::layout::{Layout, LocalTopic, Topic, replication_factors};
use crate::report::{Line, Round, failed};
use crate::{follow, gaps};
use groups::CommittedByLink;

const TOPICS_PER_REQUEST: usize = 50;
const RECORDS_PER_REQUEST: usize = 500;
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// A round sends several requests for each of the source's groups.
const ROUND_TIME_MAX: Duration = Duration::from_secs(600);
/// `link create` asks for this round once it has handed the existing topics to the link.
const ROUND_AFTER_FAILBACK: i64 = 2;
/// How long names may be taken before that round. The command may have been interrupted.
const FAILBACK_GRACE: Duration = Duration::from_secs(60);

struct MetadataSync<'a> {
    run: &'a Run,
    link: &'a Link,
    source: Cluster,
    here: Cluster,
    notes: Vec<String>,
    /// The source's topics that are left out because other topics here have their names.
    taken: Vec<String>,
    first_failure: Option<Failure>,
    /// The pending updates to the link's metadata keys from this round.
    records: Vec<(String, Option<String>)>,
    /// The replication factor of this round's new copies, by that of their source.
    factors: BTreeMap<usize, i16>,
}

struct SyncJob {
    run: Arc<Run>,
    source: Option<Cluster>,
    here: Option<Cluster>,
    put: CommittedByLink,
    /// As long as the last round took, so that thousands of groups are not queried continuously.
    pause: Duration,
    /// When a round first found a taken name.
    taken_since: Option<Instant>,
}

pub(super) fn start(run: &Arc<Run>) -> JobHandle {
    let job = SyncJob {
        run: Arc::clone(run),
        source: None,
        here: None,
        put: CommittedByLink::new(),
        pause: PAUSE_MIN,
        taken_since: None,
    };
    let reporter = run.reporter("copying topics, settings and groups", &run.name);
    super::start_alone("link-metadata", reporter, job)
}

impl Job for SyncJob {
    fn step(&mut self, context: &Context) -> Result<Next, Failure> {
        let run = Arc::clone(&self.run);
        run.step(context, ROUND_TIME_MAX, |link| {
            self.pause = PAUSE_MIN;
            let owner = pick_owner([], &run.node.live_brokers());
            let is_owner = owner == Some(BrokerId(run.node.id()));
            if !is_owner || link.state != State::Following {
                let mut lines = run.sync_report.lock();
                lines.retain(|line| is_owner && matches!(line, Line::Note(_)));
                return Ok(PAUSE_MIN);
            }
            let mut round = Round {
                number: link.round,
                ..Round::default()
            };
            let mut notes = Vec::new();
            let outcome = self.sync(link, &mut round, &mut notes);
            if run.link().is_none_or(|link| link.state != State::Following) {
                return Ok(PAUSE_MIN);
            }
            round.last_error = outcome.as_ref().err().map(|it| it.cause.clone());
            report(&run, round, notes);
            // A taken name is no failure of the round, because it must not prevent a promotion.
            let taken = outcome?;
            if taken.is_empty() {
                return Ok(self.pause);
            }
            let since = *self.taken_since.get_or_insert_with(now);
            match awaits_failback(link.round, elapsed(since)) {
                true => Ok(self.pause),
                false => Err(names_taken(&taken)),
            }
        })
    }

    fn retry_delay_max(&self) -> Duration {
        self.pause
    }
}

impl SyncJob {
    /// Runs one round. Returns the names that are taken, or the first failure.
    fn sync(
        &mut self,
        link: &Link,
        round: &mut Round,
        notes: &mut Vec<String>,
    ) -> Result<Vec<String>, Failure> {
        let run = &*self.run;
        let here = self.here.take().map_or_else(|| run.node.connect(), Ok);
        let seen = run.source_metadata(link, self.source.take());
        round.is_source_gone = seen.as_ref().is_err_and(|error| error.is_unavailable());
        let (source, layout) = seen.map_err(failed)?;
        if let Some(failure) = layout.wrong_cluster(link) {
            round.is_source_gone = true;
            return Err(failure);
        }
        let mut sync = MetadataSync {
            run,
            link,
            source,
            here: here.map_err(failed)?,
            notes: Vec::new(),
            taken: Vec::new(),
            first_failure: None,
            records: Vec::new(),
            factors: BTreeMap::new(),
        };
        round.has_reached_source = true;
        let began = now();
        if link.copies_acls {
            let outcome = sync.follow_acls();
            sync.record_failure(outcome);
        }
        if link.copies_quotas {
            let outcome = sync.follow_quotas();
            sync.record_failure(outcome);
        }
        let outcome = sync.round(&layout, &mut self.put);
        run.copied_positions.lock().clone_from(&self.put);
        sync.record_failure(outcome);
        self.pause = elapsed(began).clamp(PAUSE_MIN, PAUSE_MAX);
        self.source = Some(sync.source);
        self.here = Some(sync.here);
        *notes = sync.notes;
        sync.first_failure.map_or(Ok(sync.taken), Err)
    }
}

/// Whether the command that has created the link may still hand it the topics with taken names.
fn awaits_failback(round: i64, taken_for: Duration) -> bool {
    round < ROUND_AFTER_FAILBACK && taken_for < FAILBACK_GRACE
}

/// The failure is transient, because a long failback may still take over such topics.
fn names_taken(names: &[String]) -> Failure {
    let names = names.join(", ");
    Failure {
        kind: FailureKind::Transient,
        id: Reason::LinkTopicInUse.id(),
        cause: format!("topics are left out, because their names are taken: {names:.300}"),
        hint: Some(stored::NAME_TAKEN_HINT.to_owned()),
    }
}

fn report(run: &Run, round: Round, notes: Vec<String>) {
    let mut lines = run.sync_report.lock();
    // If the source was not reached, keep the earlier notes: what was left out is still left out.
    lines.retain(|line| !round.has_reached_source && matches!(line, Line::Note(_)));
    lines.extend(
        notes
            .into_iter()
            .map(Line::Note)
            .chain([Line::Round(round)]),
    );
}

impl MetadataSync<'_> {
    fn record_failure<T>(&mut self, outcome: Outcome<T>) -> Option<T> {
        if let Err(error) = &outcome {
            self.first_failure
                .get_or_insert_with(|| failed(error.clone()));
        }
        outcome.ok()
    }

    fn round(&mut self, layout: &Layout, put: &mut CommittedByLink) -> Outcome {
        let link = self.link;
        let node = &self.run.node;
        let matches = self.link.matcher()?;
        let copies = node.copies(&link.name).into_iter();
        let copies = BTreeMap::from_iter(copies.map(|copy| (copy.name.clone(), copy)));
        let mut names = Vec::new();
        let mut leaders = Leaders::new();
        for name in layout.topics.keys() {
            match copies.get(name) {
                Some(copy) if layout.stops(link, copy).is_some() => {}
                None if !matches(name) => {}
                None if node.has_topic(name) => {
                    self.notes
                        .push(format!("topic \"{name}\" is left out: its name is taken"));
                    self.taken.push(name.clone());
                }
                copy => {
                    leaders.extend(copy.into_iter().flat_map(LocalTopic::partitions));
                    names.push(name.clone());
                }
            }
        }
        let described = stored::describe_topics(&mut self.source, &names, None)?;
        // Check the topic ids again: the short retention of a topic that was just recreated must
        // not be applied to the copy of the old topic.
        let after = self.source.metadata(Some(&names), false)?;
        // A copy has its own number of replicas, and a new one gets that of its source.
        let mut replicas = BTreeMap::new();
        if link.is_whole {
            if names.iter().any(|name| !copies.contains_key(name)) {
                replicas = replication_factors(&mut self.source, &after);
            }
            let ours = Vec::from_iter(copies.keys().cloned());
            let ours = self.here.metadata(Some(&ours), false)?;
            replicas.extend(replication_factors(&mut self.here, &ours));
        }
        let after = Layout::from(after);
        self.record_starts(&after, &copies);
        let mut new = Vec::new();
        for settings in described {
            let name = settings.resource_name.as_str();
            if let Some((before, topic)) = layout.topics.get(name).zip(after.topics.get(name))
                && before.id == topic.id
            {
                let outcome = self.follow_topic(
                    topic,
                    &settings,
                    copies.get(name),
                    replicas.get(name).copied(),
                );
                new.extend(self.record_failure(outcome).flatten());
            }
        }
        let is_gone =
            |name: &&String| !copies.contains_key(*name) && !layout.topics.contains_key(*name);
        // This key also reserves a name, which is wrong for a topic that the link does not copy.
        let is_left = |name: &&String| !copies.contains_key(*name) && !matches(name);
        let unfollowed = link.followed.keys().filter(|it| is_gone(it) || is_left(it));
        let unfollowed = unfollowed.map(|name| format!("{FOLLOWED_PREFIX}{name}"));
        let gone = link.began.keys().filter(is_gone);
        let gone = gone.map(|name| format!("{BEGAN_PREFIX}{name}"));
        self.records
            .extend(unfollowed.chain(gone).map(|key| (key, None)));
        let is_purged = |key: &&String| {
            let id = key.split('.').next().and_then(TopicId::parse);
            id.is_some_and(|id| self.run.node.is_purged(id))
        };
        let mut purged = Vec::new();
        for (prefix, keys) in [
            (CHECKED_PREFIX, &link.checked),
            (crate::definition::COMPLETE_PREFIX, &link.complete),
            (FIRST_FETCH_PREFIX, &link.first_fetches),
            (TRUNCATED_PREFIX, &link.truncated),
        ] {
            let gone = keys.keys().filter(is_purged);
            purged.extend(gone.map(|key| (format!("{prefix}{key}"), None)));
        }
        self.records.extend(purged);
        for some in std::mem::take(&mut self.records).chunks(RECORDS_PER_REQUEST) {
            let change = || stored::change(&mut self.here, &link.name, some.to_vec());
            self.run.write(change)?;
        }
        self.create(&new)?;
        self.follow_groups(&leaders, put)
    }

    /// Records where the source's logs start, for the topics that the link begins to copy. A copy
    /// that is still empty could not tell otherwise whether it has missed records. If the source
    /// does not answer for a topic, the next round asks again.
    fn record_starts(&mut self, source: &Layout, copies: &BTreeMap<String, LocalTopic>) {
        let began = &self.link.began;
        let is_new = |name: &String| !copies.contains_key(name) || !began.contains_key(name);
        let mut leaders = source.leaders();
        leaders.retain(|at, leader| *leader >= 0 && is_new(&at.0));
        let asked = leaders.keys().cloned().collect();
        let starts = self.source.list_offsets_at(&leaders, &asked, EARLIEST);
        let starts = starts.unwrap_or_default();
        for (name, topic) in source.topics.iter().filter(|(name, _)| is_new(name)) {
            // The link is due all records of a newer topic, also if it was paused at its creation.
            let is_due_whole =
                !began.contains_key(name) && topic.id.created_ms() > Some(self.link.created_ms);
            let start_of = |index| match is_due_whole {
                true => Some(0),
                false => starts.get(&(name.clone(), index)).copied(),
            };
            let record = gaps::began((0..topic.count()).map(start_of));
            if began.get(name) != record.as_ref() {
                self.records.push((format!("{BEGAN_PREFIX}{name}"), record));
            }
        }
    }

    fn wanted(
        &mut self,
        described: &DescribeConfigsResult,
        copy: Option<&LocalTopic>,
    ) -> Outcome<Keys> {
        let name = described.resource_name.as_str();
        let doing = format!("reading the settings of topic \"{name}\" at the source");
        accepted(
            &doing,
            described.error_code,
            described.error_message.clone(),
        )?;
        let node = &self.run.node;
        let mut all = described.configs.iter();
        let is_tiered = all
            .any(|one| one.name.as_str() == follow::TIERED && one.value.as_deref() == Some("true"));
        // Without a list of own keys, these settings could not be told from a user's.
        let follows_tier = is_tiered && node.has_tier() && node.lists_own_keys();
        let mut wanted = follow::source_settings(&described.configs, self.link.is_whole);
        for one in &described.configs {
            let key = one.name.as_str();
            let value = match one.value.as_deref() {
                Some(value) if follows_tier && follow::TIERING.contains(&key) => Some(value),
                // The copy keeps the limit that the source had before its fence.
                Some(FENCE_MESSAGE_BYTES) if key == follow::MESSAGE_BYTES => copy
                    .and_then(|copy| copy.settings.get(key))
                    .map(String::as_str),
                _ => None,
            };
            wanted.extend(value.map(|value| (key.to_owned(), value.to_owned())));
        }
        wanted.retain(|key, value| {
            let is_accepted = node.accepts_config(key, value);
            if !is_accepted {
                self.notes.push(format!(
                    "{key:.100}={value:.100} of topic \"{name}\" is left out: it cannot be set here"
                ));
            }
            is_accepted
        });
        Ok(wanted)
    }

    /// Syncs the partitions and settings of one topic. Returns the topic to create if there is no
    /// copy yet. A whole link passes the `replicas` of the copy, or else those of the source.
    fn follow_topic(
        &mut self,
        topic: &Topic,
        settings: &DescribeConfigsResult,
        copy: Option<&LocalTopic>,
        mut replicas: Option<usize>,
    ) -> Outcome<Option<CreatableTopic>> {
        let mut wanted = self.wanted(settings, copy)?;
        let name = settings.resource_name.as_str();
        let mut factor = -1;
        if let Some(theirs) = replicas.filter(|_| copy.is_none()) {
            factor = self.factor_for(name, theirs)?;
            replicas = usize::try_from(factor).ok();
        }
        follow::fit_min_isr(&mut wanted, replicas.unwrap_or(0));
        let run = self.run;
        let here = &mut self.here;
        let record = follow::record(&wanted);
        let last = self.link.followed.get(name);
        let news = (last != Some(&record))
            .then(|| (format!("{FOLLOWED_PREFIX}{name}"), Some(record.clone())));
        let Some(copy) = copy else {
            self.records.extend(news);
            // The old topic may have been set aside since this round has read the link.
            let kept = run.stored().and_then(|mut link| link.kept.remove(name));
            let kept = kept.and_then(|json| serde_json::from_str::<Keys>(&json).ok());
            let kept = kept.unwrap_or_default();
            let own = follow::own(&kept, "");
            let mut first = follow::first_settings(&wanted, kept, &own);
            if run.node.lists_own_keys() {
                first.insert(OWN_KEYS.to_owned(), own);
            }
            first.insert(MIRROR_OF.to_owned(), mark(&self.link.name, topic.id));
            let new = topics::new_topic(name, topic.count(), factor, &Vec::from_iter(first));
            return Ok(Some(new));
        };
        if self.link.kept.contains_key(name) {
            self.records.push((format!("{KEPT_PREFIX}{name}"), None));
        }
        if copy.leaders.len() < topic.partitions.len() {
            run.write(|| topics::add_partitions(here, name, topic.count(), false))?;
        }
        let own = follow::own(&copy.settings, last.unwrap_or(&record));
        let shorter = follow::shorter_retention(name, &copy.settings, &wanted, &own);
        self.notes.extend(shorter);
        let mut changed = follow::changes(&copy.settings, &wanted, &own);
        let is_followed = replicas.is_some() && !is_kept(&own, follow::MIN_ISR);
        let has_min_isr = |settings: &Keys| settings.contains_key(follow::MIN_ISR);
        if is_followed && has_min_isr(&copy.settings) && !has_min_isr(&wanted) {
            changed.insert(follow::MIN_ISR.to_owned(), None);
        }
        if run.node.lists_own_keys() && !copy.settings.contains_key(OWN_KEYS) {
            changed.insert(OWN_KEYS.to_owned(), Some(own));
        }
        if !changed.is_empty() {
            changed.insert(BY_LINK.to_owned(), None);
            run.write(|| configuration::change(&Resource::Topic(name), &changed, false, here))?;
        }
        self.records.extend(news);
        Ok(None)
    }

    fn create(&mut self, new: &[CreatableTopic]) -> Outcome {
        for some in new.chunks(TOPICS_PER_REQUEST) {
            let create = || topics::create_all(&mut self.here, some.to_vec(), false);
            for one in self.run.write(create)?.topics {
                self.record_failure(topics::created(&one));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_taken_name_is_a_failure_once_the_failback_has_ended_or_is_late() {
        assert!(awaits_failback(0, Duration::ZERO) && awaits_failback(1, PAUSE_MAX));
        assert!(!awaits_failback(2, Duration::ZERO));
        assert!(!awaits_failback(1, FAILBACK_GRACE));
    }
}
