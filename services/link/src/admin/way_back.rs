//! Returns promoted topics to the link's source, which may be an unmodified Apache Kafka. Their
//! committed records get the same offsets there, and their groups the same positions.
//!
//! Appends store no progress. A repeated command compares what the source has gained since the
//! last run with the records here, and continues at its end. Until the topics are recorded as
//! returned, a failure undoes the run's own changes, so the applications can go on here.

mod compare;
mod deleted_keys;
mod groups;
mod plan;
mod scan;
mod tail;

use std::collections::BTreeSet;
use std::time::Duration;

use ottla_client::cluster::offsets::At;
use ottla_client::cluster::transactions::Transactions;
use ottla_client::cluster::{Cluster, name_of};
use ottla_client::configuration::{self, Changed};
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::mirror::MIRROR_OF;
use ottla_client::plain::{log_ends, other_writer};
use ottla_client::topics;
use ottla_protocol::link::RETURNED;
use ottla_protocol::messages::metadata_request::MetadataRequestTopic;
use ottla_protocol::messages::{ListTransactionsRequest, MetadataRequest, Request as _};
use ottla_security::acl::Operation;

pub use plan::{ReturnPlan, TopicPlan, plan_return};

use super::fence::{self, Fences};
use super::quiet::{self, Ends};
use super::{Selection, promote, stored};
use crate::definition::{Link, RETURNING, unproven_mark};
use crate::moved::{Fence, Promoted};

pub struct ReturnOptions {
    pub selection: Selection,
    /// Whether long gaps may get aborted records instead of markers.
    pub has_fillers: bool,
    /// The limit on the wait for open transactions.
    pub wait: Duration,
}

/// What a return has done.
#[derive(Default)]
pub struct Returned {
    pub records: u64,
    pub groups: usize,
    pub notes: Vec<String>,
}

fn transactional_id(link: &str) -> String {
    format!("ottla-return-{link}")
}

fn returned_mark(link: &str) -> String {
    unproven_mark(&format!("{link}{RETURNED}"))
}

fn refused(what: impl Into<String>) -> Error {
    Error::new(Reason::ReturnRefused, ErrorKind::Conflict, what)
}

/// Carries out a plan.
pub fn return_topics(
    here: &mut Cluster,
    source: &mut Cluster,
    plan: &ReturnPlan,
    options: &ReturnOptions,
) -> Outcome<Returned> {
    let name = &plan.link.name;
    if !plan.unpromoted.is_empty() {
        promote::withdraw(here, source, name, &options.selection)?;
    }
    let mut run = Run {
        here,
        source,
        plan,
        options,
        frozen: BTreeSet::new(),
        lifted: Fences::new(),
        checked: plan.checked.clone(),
        is_appending: false,
        token: u64::from_le_bytes(ottla_platform::random_bytes()).to_string(),
        done: Returned::default(),
    };
    if let Err(error) = run.append() {
        return Err(run.undo(error));
    }
    let state = "the source has all records, but may still be fenced; repeat the command";
    run.finish().map_err(|error| with_state(error, state))
}

/// Adds to an error's hint where the applications can write now.
fn with_state(error: Error, state: &str) -> Error {
    let parts = error.hint.as_deref().into_iter().chain([state]);
    let hint = Vec::from_iter(parts).join("; ");
    error.hint(hint)
}

#[derive(PartialEq, Eq)]
enum Stage {
    Equal,
    Appending,
    Returned,
}

struct Run<'a> {
    here: &'a mut Cluster,
    source: &'a mut Cluster,
    plan: &'a ReturnPlan,
    options: &'a ReturnOptions,
    /// The topics that this run has made read-only.
    frozen: BTreeSet<String>,
    /// The fences that this run has lifted.
    lifted: Fences,
    /// The offsets below which both logs are known to be equal.
    checked: Ends,
    is_appending: bool,
    /// See [`Link::returning`].
    token: String,
    done: Returned,
}

impl Run<'_> {
    /// Gives the source all records and positions.
    fn append(&mut self) -> Outcome {
        let (plan, wait) = (self.plan, self.options.wait);
        let link = &plan.link;
        let topics = BTreeSet::from_iter(plan.topics.iter().map(|it| it.name.clone()));
        if topics.is_empty() {
            return Ok(());
        }
        let claim = (RETURNING.to_owned(), Some(self.token.clone()));
        stored::change(self.here, &link.name, [claim])?;
        self.create_partitions()?;
        self.abort_own_transaction()?;
        // The source is checked before the producers here are stopped, and again afterwards.
        let theirs = quiet::ends(self.source, &topics, wait)?;
        compare::extend(self.here, self.source, plan, &theirs, &mut self.checked)?;
        self.record(|_| Stage::Equal)?;
        self.freeze(&topics)?;
        let ours = quiet::ends(self.here, &topics, wait)?;
        let tombstones = deleted_keys::find(self.here, self.source, plan, &theirs, &ours)?;
        let is_behind = |(at, end): &(&At, &i64)| theirs.get(*at) < Some(*end);
        let written = BTreeSet::from_iter(ours.iter().filter(is_behind).map(|it| it.0.0.clone()));
        self.let_writer_pass(&written)?;
        let theirs = log_ends(self.source, &topics)?;
        let theirs = Ends::from_iter(theirs.into_iter().map(|(at, end)| (at, end.log)));
        compare::extend(self.here, self.source, plan, &theirs, &mut self.checked)?;
        self.record(|topic| match written.contains(topic) {
            true => Stage::Appending,
            false => Stage::Equal,
        })?;
        self.check_is_last()?;
        self.is_appending = true;
        let id = transactional_id(&link.name);
        let ranges = tail::ranges(&theirs, &ours)?;
        let has_fillers = self.options.has_fillers;
        self.done = tail::append(
            self.here,
            self.source,
            &id,
            has_fillers,
            &ranges,
            tombstones,
        )?;
        for (at, end) in log_ends(self.source, &topics)? {
            let expected = ours.get(&at).max(theirs.get(&at)).copied().unwrap_or(0);
            if end.log != expected {
                return Err(other_writer(&at, expected, end.log));
            }
        }
        let now = log_ends(self.here, &topics)?;
        if let Some((at, end)) = now.iter().find(|(at, end)| ours.get(*at) != Some(&end.log)) {
            return Err(other_writer(
                at,
                ours.get(at).copied().unwrap_or(0),
                end.log,
            ));
        }
        self.checked = ours;
        self.done.groups = groups::set(self.here, self.source, &topics)?;
        Ok(())
    }

    /// Records the topics as returned, and lifts their fences.
    fn finish(mut self) -> Outcome<Returned> {
        self.record(|_| Stage::Returned)?;
        let (here, source, plan, mut done) = (self.here, self.source, self.plan, self.done);
        let name = &plan.link.name;
        let link = stored::existing(here, name)?;
        let planned = plan.topics.iter().map(|topic| topic.name.clone());
        let all = BTreeSet::from_iter(planned.chain(plan.returned.iter().cloned()));
        let fences = fence::recorded(&link, all.iter().chain(&plan.deleted));
        fence::lift(source, &fences)?;
        stored::change_many(here, name, fences.keys().map(|it| Fence::key(it, None)))?;
        if plan.topics.is_empty() {
            // Consumers that were still running here may have committed since the first run.
            done.groups = groups::advance(here, source, &all)?;
        }
        done.notes.extend(groups::still_active(here, &all)?);
        Ok(done)
    }

    /// A run that begins after this check waits until the source's logs stand still.
    fn check_is_last(&mut self) -> Outcome {
        match stored::existing(self.here, &self.plan.link.name)?.returning == self.token {
            true => Ok(()),
            false => Err(refused(
                "another `link return` has begun, and continues this one",
            )),
        }
    }

    fn create_partitions(&mut self) -> Outcome {
        for topic in &self.plan.topics {
            match &topic.new {
                Some(new) => topics::create(self.source, new.clone(), false)?,
                None if topic.added_partitions > 0 => {
                    topics::add_partitions(self.source, &topic.name, topic.partitions, false)?;
                }
                None => {}
            }
        }
        Ok(())
    }

    /// The transaction of a killed run would get its markers at its timeout, at any offset.
    fn abort_own_transaction(&mut self) -> Outcome {
        let id = transactional_id(&self.plan.link.name);
        let is_listed = self.source.serves(ListTransactionsRequest::KEY);
        let open = quiet::open_transactions(self.source)?;
        let has_appended = self.plan.topics.iter().any(|it| it.promoted.has_appended);
        if open.iter().any(|it| it.id == id) || !is_listed && has_appended {
            Transactions::start(self.source, &id, 60_000)?;
        }
        Ok(())
    }

    /// Records up to where the logs are equal, and how far the return of each topic is.
    fn record(&mut self, stage_of: impl Fn(&str) -> Stage) -> Outcome {
        let theirs = fence::layout_of(self.source, &self.plan.link)?;
        let keys = self.plan.topics.iter().map(|topic| {
            let name = &topic.name;
            let end_of = |index| self.checked.get(&(name.clone(), index)).copied();
            let ends = (0..topic.partitions).map(|index| end_of(index).unwrap_or(0));
            let source_id = theirs.topics.get(name).map(|it| it.id.to_string());
            let promoted = Promoted {
                source_id: source_id.unwrap_or_default(),
                ends: Some(ends.collect()),
                has_aborts: false,
                has_appended: stage_of(name) == Stage::Appending,
                is_returned: stage_of(name) == Stage::Returned,
                ..topic.promoted.clone()
            };
            Promoted::key(name, Some(&promoted))
        });
        stored::change_many(self.here, &self.plan.link.name, keys)
    }

    /// After a failure, records what was appended, so that the link reports only other records.
    fn record_appended(&mut self) -> Outcome {
        let topics = self.plan.topics.iter().map(|it| it.name.clone()).collect();
        let theirs = log_ends(self.source, &topics)?.into_iter();
        let mut theirs = Ends::from_iter(theirs.map(|(at, end)| (at, end.stable)));
        // A partition that has moved stays unchecked.
        let _ = compare::extend(
            self.here,
            self.source,
            self.plan,
            &theirs,
            &mut self.checked,
        );
        theirs.retain(|at, end| self.checked.get(at).unwrap_or(&0) < end);
        self.record(|topic| match theirs.keys().any(|at| at.0 == topic) {
            true => Stage::Appending,
            false => Stage::Equal,
        })
    }

    fn freeze(&mut self, topics: &BTreeSet<String>) -> Outcome {
        let mark = returned_mark(&self.plan.link.name);
        let names = Vec::from_iter(topics.iter().cloned());
        let marked = stored::marks(self.here, &names)?;
        self.frozen = topics.clone();
        self.frozen.retain(|topic| !marked.contains_key(topic));
        let marking = Changed::from([(MIRROR_OF.to_owned(), Some(mark.clone()))]);
        let changes = self.frozen.iter().map(|it| (it.as_str(), marking.clone()));
        configuration::change_topics(&Vec::from_iter(changes), false, self.here)?;
        fence::await_each_leader(self.here, topics, |here, broker| {
            let marks = here.topics_config_on(broker, &names, MIRROR_OF)?;
            Ok(names.iter().all(|topic| marks.get(topic) == Some(&mark)))
        })
    }

    /// Lifts the parts of the topics' fences that would stop this writer too.
    fn let_writer_pass(&mut self, topics: &BTreeSet<String>) -> Outcome {
        let writable = writable(self.source, topics)?;
        self.lifted = fence::recorded(&self.plan.link, topics);
        for (topic, fence) in &mut self.lifted {
            fence.has_acl &= !writable.contains(topic);
        }
        fence::lift(self.source, &self.lifted)
    }

    /// Lets the applications continue here. The records that the source has got do no harm.
    fn undo(&mut self, error: Error) -> Error {
        if self
            .check_is_last()
            .is_err_and(|it| it.reason == Reason::ReturnRefused)
        {
            // Either another run has taken over, or this one could not store its claim.
            return match self.frozen.is_empty() {
                true => with_state(error, "this run has stopped no producer"),
                false => error,
            };
        }
        // After an earlier run, the applications may be at the source already.
        self.lifted.retain(|topic, _| self.frozen.contains(topic));
        let existing = self.source.leaders(&self.lifted.keys().cloned().collect());
        if let Ok(existing) = existing {
            self.lifted
                .retain(|topic, _| existing.contains_key(&(topic.clone(), 0)));
        }
        if let Err(cause) = fence::set(self.source, &self.lifted) {
            let cause = cause.summary();
            self.here.log_notice(&format!(
                "the source's fence could not be set again: {cause}"
            ));
        }
        let link = &self.plan.link;
        let state = match self.here.release_all(&self.frozen) {
            Ok(()) if !is_any_frozen(self.here, link) => "the topics are writable here".to_owned(),
            _ => format!(
                "topics are read-only here until the return is repeated, or until `ottla link \
                 promote {}{RETURNED} --now`",
                link.name
            ),
        };
        if self.is_appending
            && let Err(cause) = self.record_appended()
        {
            self.here.log_notice(&format!(
                "health will report the appended records as written at the source: {}",
                cause.summary()
            ));
        }
        with_state(error, &state)
    }
}

/// Whether a topic is read-only for a return that has not finished.
fn is_any_frozen(here: &mut Cluster, link: &Link) -> bool {
    let is_returned = |topic| Promoted::of(link, topic).is_some_and(|it| it.is_returned);
    match stored::copies(here, &format!("{}{RETURNED}", link.name)) {
        Ok(marked) => marked.keys().any(|topic| !is_returned(topic)),
        Err(_) => true,
    }
}

/// Returns the topics to which this user may write now.
fn writable(source: &mut Cluster, topics: &BTreeSet<String>) -> Outcome<BTreeSet<String>> {
    /// The first version of Metadata that reports authorized operations.
    const OPERATIONS_FROM: i16 = 8;
    let asked = topics.iter().map(|topic| {
        MetadataRequestTopic::default().with_name(Some(ottla_client::cluster::topic_name(topic)))
    });
    let request = |version| {
        MetadataRequest::default()
            .with_topics(Some(asked.collect()))
            .with_allow_auto_topic_creation(false)
            .with_include_topic_authorized_operations(version >= OPERATIONS_FROM)
    };
    let described = source.any(request)?.topics;
    let may_write =
        |operations: i32| operations > 0 && operations & (1 << Operation::Write as i32) != 0;
    let allowed = described
        .iter()
        .filter(|it| may_write(it.topic_authorized_operations));
    Ok(allowed.map(|it| name_of(it).to_owned()).collect())
}
