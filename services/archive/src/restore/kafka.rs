//! Restores into a cluster that is not Ottla, with ordinary Produce requests.
//!
//! The committed records of a partition are appended to an empty log, so the n-th of them gets the
//! offset n. That translates the positions of groups, and reveals the write of another producer.
//! Until the restore is complete, its topics have settings with which Kafka keeps every record as
//! it is. Their marks are stored in the progress group.

mod committed;
mod fill;
mod plan;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};

use ottla_client::cluster::committed::NON_MEMBER;
use ottla_client::cluster::offsets::{At, EARLIEST};
use ottla_client::cluster::{ClientOptions, Cluster};
use ottla_client::configuration::{self, Changed, Resource};
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::group::offsets::OffsetKind;
use ottla_client::plain::log_ends;
use ottla_client::retry::Backoff;
use ottla_client::topics;

use super::copy::Job;
use super::plan::{GroupPlan, Plan, Stage, TopicPlan};
use super::target::{BEGUN_PREFIX, PROGRESS_GROUP_PREFIX};
use super::{Event, RestoreRequest, steps};
use crate::catalog::Catalog;
use crate::parallel::on_threads;
use crate::settings::Configs;
use fill::Filled;
pub(super) use plan::{admit_empty_topics, fit};

const RETENTION_BYTES: &str = "retention.bytes";

/// What a plan for Kafka has in addition.
#[derive(Debug)]
pub(super) struct IntoKafka {
    /// The settings that the topics have while they are filled.
    interim: Configs,
    /// The topics that exist, but have never had a record.
    empty: BTreeSet<String>,
}

impl IntoKafka {
    fn interim_configs(&self, topic: &TopicPlan) -> Configs {
        let mut configs = topic.configs.clone();
        configs.extend(self.interim.clone());
        configs
    }
}

pub(super) fn execute(
    plan: &Plan,
    kafka: &IntoKafka,
    catalog: &Catalog,
    options: &ClientOptions,
    request: &RestoreRequest,
    notify: &(dyn Fn(Event) + Sync),
) -> Outcome {
    let connect = || Cluster::connect(options.clone());
    let progress_group = format!("{PROGRESS_GROUP_PREFIX}{}", plan.time_ms);
    let mark = |cluster: &mut Cluster, topics: &[&TopicPlan], prefix: &str| {
        let mark = |it: &&TopicPlan| ((it.name.clone(), 0), (0, format!("{prefix}{}", it.mark)));
        let marks = GroupPlan {
            kind: OffsetKind::Committed,
            positions: topics.iter().map(mark).collect(),
        };
        // The coordinator may not know a new topic yet.
        Backoff::within(cluster.timeout()).retry(Error::is_retriable, || match topics {
            [] => Ok(()),
            _ => steps::set_positions(cluster, &progress_group, &marks, notify),
        })
    };
    let unfilled = Vec::from_iter(plan.topics.iter().filter(|it| it.stage != Stage::Filled));
    let mut cluster = connect()?;
    create(&mut cluster, kafka, &unfilled)?;
    mark(&mut cluster, &unfilled, BEGUN_PREFIX)?;
    let names = BTreeSet::from_iter(unfilled.iter().map(|topic| topic.name.clone()));
    let ends = log_ends(&mut cluster, &names)?;

    let is_aborted = &AtomicBool::new(false);
    let mut jobs = Vec::new();
    for topic in &plan.topics {
        for (partition, log) in (0..).zip(&topic.source.logs) {
            let job = Job {
                catalog,
                archived_name: &topic.source.name,
                log,
                at: (topic.name.clone(), partition),
                allow_missing: request.allow_missing,
                attached_to: 0,
                notify,
                is_aborted,
            };
            match topic.stage {
                Stage::Filled => job.report_damage(&log.parts)?,
                _ => jobs.push(job),
            }
        }
    }
    jobs.sort_by_cached_key(|job| std::cmp::Reverse(job.log.size_bytes()));
    let run = |cluster: &mut Cluster, job: &Job<'_>| {
        let groups = plan.groups.values();
        let positions = groups.filter_map(|group| Some(group.positions.get(&job.at)?.0));
        let end = ends.get(&job.at).map_or(0, |end| end.log);
        let filled = fill::partition(cluster, job, end, positions.collect());
        let filled = filled.inspect_err(|_| is_aborted.store(true, Ordering::Relaxed))?;
        Ok((job.at.clone(), filled))
    };
    let filled = BTreeMap::from_iter(on_threads(&jobs, request.parallel, connect, run)?);

    // The first connection may have been closed as idle.
    let cluster = &mut connect()?;
    check_logs(cluster, &names, &filled)?;
    for (group, planned) in &plan.groups {
        let mut translated = GroupPlan {
            kind: planned.kind,
            positions: planned.positions.clone(),
        };
        for (at, (offset, _)) in &mut translated.positions {
            *offset = filled[at].positions[&*offset];
        }
        steps::set_positions(cluster, group, &translated, notify)?;
    }
    // The mark keeps another run from comparing a log that Kafka may have compacted by then.
    mark(cluster, &unfilled, "")?;
    for topic in &plan.topics {
        let value = |key: &String| (key.clone(), topic.configs.get(key).cloned());
        let mut changed = Changed::from_iter(kafka.interim.keys().map(value));
        if !request.keep_retention {
            keep_size_unlimited(cluster, topic, &filled, &mut changed);
        }
        configuration::change(&Resource::Topic(&topic.name), &changed, false, cluster)?;
    }
    let without_topics = Plan {
        group_configs: plan.group_configs.clone(),
        settings: plan.settings.clone(),
        ..Plan::default()
    };
    steps::finish(cluster, &without_topics, notify)?;
    if !plan.topics.is_empty() {
        remove_marks(cluster, &progress_group, plan);
    }
    Ok(())
}

/// Deletes the progress group, unless an unfinished restore of the same time has its marks there.
/// The restore is complete by now, so a failure does not matter.
fn remove_marks(cluster: &mut Cluster, progress_group: &str, plan: &Plan) {
    let own = BTreeMap::from_iter(plan.topics.iter().map(|it| ((it.name.clone(), 0), 0)));
    let marks = cluster.committed_with_metadata(progress_group);
    let is_shared = marks.is_ok_and(|all| {
        let mut others = all.iter().filter(|(at, _)| !own.contains_key(*at));
        others.any(|(_, (_, mark))| !mark.is_empty())
    });
    if is_shared {
        cluster.commit(progress_group, NON_MEMBER, &own).ok();
    } else {
        steps::delete_progress_group(cluster, progress_group);
    }
}

/// Creates the new topics, and gives the existing empty ones their settings.
fn create(cluster: &mut Cluster, kafka: &IntoKafka, all: &[&TopicPlan]) -> Outcome {
    let new = Vec::from_iter(all.iter().filter(|topic| topic.stage == Stage::New));
    for topic in &new {
        let configs = kafka.interim_configs(topic);
        if kafka.empty.contains(&topic.name) {
            let changed = Changed::from_iter(configs.into_iter().map(|it| (it.0, Some(it.1))));
            configuration::change(&Resource::Topic(&topic.name), &changed, false, cluster)?;
        } else {
            topics::create(cluster, plan::creatable(topic, configs), false)?;
        }
    }
    // Kafka confirms a change before its brokers have it.
    let mut backoff = Backoff::within(cluster.timeout());
    for topic in new.iter().filter(|it| kafka.empty.contains(&it.name)) {
        for (key, value) in &kafka.interim {
            while (cluster.topic_config(&topic.name, key)).is_some_and(|its| its != *value)
                && backoff.wait()
            {}
        }
    }
    Ok(())
}

/// Checks that each log has all restored records, and no others.
fn check_logs(
    cluster: &mut Cluster,
    topics: &BTreeSet<String>,
    filled: &BTreeMap<At, Filled>,
) -> Outcome {
    let all = BTreeSet::from_iter(filled.keys().cloned());
    let ends = log_ends(cluster, topics)?;
    let starts = log_starts(cluster, &all)?;
    for (at, Filled { count, .. }) in filled {
        if starts[at] > 0 {
            return Err(changed(at, "its first records have been deleted"));
        }
        let end = ends.get(at).map_or(0, |end| end.log);
        if end != *count {
            let why = format!("it ends at offset {end}, and not at {count}");
            return Err(changed(at, &why));
        }
    }
    Ok(())
}

fn log_starts(cluster: &mut Cluster, all: &BTreeSet<At>) -> Outcome<BTreeMap<At, i64>> {
    let mut backoff = Backoff::within(cluster.timeout());
    loop {
        let leaders = cluster.leaders(&all.iter().map(|at| at.0.clone()).collect())?;
        let starts = cluster.list_offsets_at(&leaders, all, EARLIEST)?;
        if starts.len() == all.len() {
            return Ok(starts);
        }
        if !backoff.wait() {
            return Err(Error::leader_not_available("reading the log start offsets"));
        }
    }
}

/// The plan knows only the archived sizes, and the records may need more room in their new batches.
fn keep_size_unlimited(
    cluster: &Cluster,
    topic: &TopicPlan,
    filled: &BTreeMap<At, Filled>,
    changed: &mut Changed,
) {
    let name = &topic.name;
    let is_lifted = (topic.configs.get(RETENTION_BYTES)).is_some_and(|it| it == "-1");
    let Some(limit) = topic.source.settings.limit(RETENTION_BYTES) else {
        return;
    };
    let own = filled.range((name.clone(), 0)..=(name.clone(), i32::MAX));
    // The size is unknown if an earlier run has filled the topic.
    let largest = own.map(|(_, it)| it.size_bytes).max();
    if !is_lifted && largest.is_none_or(|size_bytes| size_bytes > limit as u64) {
        changed.remove(RETENTION_BYTES);
        cluster.log_notice(&format!(
            "\"{name}\" gets {RETENTION_BYTES}=-1, or restored records could soon be deleted; \
             `ottla topic config {name} --set {RETENTION_BYTES}={limit}` puts the limit back"
        ));
    }
}

fn changed((topic, partition): &At, why: &str) -> Error {
    let what = format!("\"{topic}\" partition {partition} was changed during the restore");
    Error::new(Reason::RestoreTopicChanged, ErrorKind::Conflict, what)
        .why(why)
        .hint("stop the topic's producers, save their records, delete it, and restore it again")
}
