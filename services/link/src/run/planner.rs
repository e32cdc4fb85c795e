//! Assigns each partition that this broker leads to the copier for that partition's leader at the
//! source.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ottla_client::cluster::Cluster;
use ottla_client::cluster::offsets::At;
use ottla_platform::{now, wall_ms};
use ottla_service::{Context, Failure, Job, JobHandle, Next};

use super::Run;
use super::copier::{self, Share};
use crate::definition::Link;
use crate::layout::{Layout, stored_stop};
use crate::report::{Progress, failed, retrying};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const STEP_TIME_MAX: Duration = Duration::from_secs(60);

/// The id and the address of a broker of the source.
pub(super) type Remote = (i32, String);

struct Planner {
    run: Arc<Run>,
    source: Option<Cluster>,
}

pub(super) fn start(run: &Arc<Run>) -> JobHandle {
    let planner = Planner {
        run: Arc::clone(run),
        source: None,
    };
    let reporter = run.reporter("finding the source's leaders", &run.name);
    super::start_alone("link-planner", reporter, planner)
}

impl Job for Planner {
    fn step(&mut self, context: &Context) -> Result<Next, Failure> {
        let run = Arc::clone(&self.run);
        run.step(context, STEP_TIME_MAX, |link| {
            self.plan(link).map(|()| POLL_INTERVAL)
        })
    }

    fn retry_delay_max(&self) -> Duration {
        POLL_INTERVAL
    }
}

impl Planner {
    fn plan(&mut self, link: &Link) -> Result<(), Failure> {
        let run = &self.run;
        let led = led_here(run, link);
        if led.is_empty() {
            assign(run, BTreeMap::new());
            return Ok(());
        }
        // After an outage, the copiers may reach the source before this job does. They must then
        // know a retention that the copy got in the meantime.
        for share in run.shares.lock().values_mut() {
            let current = share.keys().filter_map(|at| led.get_key_value(at));
            *share = Share::from_iter(current.map(|(at, it)| (at.clone(), Arc::clone(it))));
        }
        let asked_ms = wall_ms();
        let seen = run.source_metadata(link, self.source.take());
        let (source, layout) = seen
            .map_err(failed)
            .inspect_err(|failure| fail_unassigned(run, link, &led, failure))?;
        note_counts(run, &led, &layout, asked_ms);
        assign(run, shares(run, link, led, &source, &layout));
        self.source = Some(source);
        Ok(())
    }
}

/// Gives the copiers their partitions, and starts or stops copiers as needed.
fn assign(run: &Arc<Run>, shares: BTreeMap<Remote, Share>) {
    let remotes = Vec::from_iter(shares.keys().cloned());
    *run.shares.lock() = shares;
    if let Some(jobs) = &mut *run.jobs.lock() {
        jobs.copiers.retain(|remote, _| remotes.contains(remote));
        for remote in remotes {
            let entry = jobs.copiers.entry(remote);
            entry.or_insert_with_key(|remote| copier::start(run, remote));
        }
    }
}

/// Fails the partitions that have no copier. The copiers may still reach their brokers, and report
/// their own errors.
fn fail_unassigned(run: &Run, link: &Link, led: &Share, failure: &Failure) {
    let shares = run.shares.lock().clone();
    let is_assigned = |at: &At| shares.values().any(|share| share.contains_key(at));
    for (at, topic) in led.iter().filter(|(at, _)| !is_assigned(at)) {
        match link.stopped.get(&topic.id.to_string()) {
            Some(cause) => run.fail(at, &stored_stop(&link.name, cause)),
            None => run.fail(at, failure),
        }
    }
}

/// Returns the link's partitions that this broker leads, and limits the progress report to them.
fn led_here(run: &Run, link: &Link) -> Share {
    let mut led = Share::new();
    for topic in run.node.copies(&link.name).into_iter().map(Arc::new) {
        let own = topic
            .partitions()
            .filter(|(_, leader)| *leader == run.node.id());
        led.extend(own.map(|(at, _)| (at, Arc::clone(&topic))));
    }
    run.progress.lock().retain(|at, _| led.contains_key(at));
    for (at, topic) in &led {
        // The log may not be open yet, so an unknown time is looked up again.
        let created_ms = topic.id.created_ms().unwrap_or(link.created_ms);
        let is_known = |one: &mut Progress| one.as_of_ms.is_some() || one.since_ms != created_ms;
        if run.note(at, is_known) == Some(true) {
            continue;
        }
        let since_ms = run.node.last_append_ms(topic.id, at.1);
        let new = || Progress {
            moved_at: Some(now()),
            ..Progress::unknown(at.clone())
        };
        let mut progress = run.progress.lock();
        progress.entry(at.clone()).or_insert_with(new).since_ms = since_ms.unwrap_or(created_ms);
    }
    led
}

/// Records when each copy was last known to have all of the source's partitions. A transaction may
/// have records in a partition that was just added at the source.
fn note_counts(run: &Run, led: &Share, layout: &Layout, asked_ms: i64) {
    for (at, copy) in led {
        let Some(source) = layout.topics.get(&copy.name) else {
            continue;
        };
        let has_all = source.partitions.len() <= copy.leaders.len();
        run.note(at, |progress| {
            let before_ms = progress.counted_ms.unwrap_or(0);
            progress.counted_ms = Some(if has_all { asked_ms } else { before_ms });
        });
    }
}

fn shares(
    run: &Run,
    link: &Link,
    led: Share,
    source: &Cluster,
    layout: &Layout,
) -> BTreeMap<Remote, Share> {
    let mut shares: BTreeMap<Remote, Share> = BTreeMap::new();
    for (at, topic) in led {
        if let Some(failure) = layout.stops(link, &topic) {
            run.fail(&at, &failure);
        } else if let Some(leader) = layout.leader(&at) {
            run.note(&at, |one| one.source_epoch = Some(leader.epoch));
            let remote = (leader.broker, source.address(leader.broker).to_owned());
            shares.entry(remote).or_default().insert(at, topic);
        } else {
            let cause = "the partition has no leader at the source";
            run.fail(&at, &retrying(cause));
        }
    }
    shares
}
