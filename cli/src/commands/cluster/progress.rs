//! Checks and starts the moves of a command, and serves its `--wait`: shows the progress, the time
//! left, and why moves are stalled.

use std::collections::{BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use ottla_admin::placement::{self, Placement, Remaining, Target};
use ottla_admin::stalls::find_stalls;
use ottla_client::cluster::Cluster;
use ottla_client::retry::Backoff;
use ottla_protocol::error::ErrorCode;

use crate::commands::first_of;
use crate::fault::{Exit, Fault, Outcome};
use crate::output::{notice, size_text};

const POLL_INTERVAL: Duration = Duration::from_millis(300);
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// The rate is averaged over this many reports.
const RATE_REPORTS: usize = 6;
/// How long the wait goes on while no broker responds.
const UNREACHABLE_MAX: Duration = Duration::from_secs(60);
/// How long a broker's metadata may lag behind an accepted reassignment.
const STALE_MAX: Duration = Duration::from_secs(5);

pub(crate) fn not_movable(name: &str, why: String) -> Fault {
    Fault::new("E1232", Exit::Conflict, format!("{name} cannot be moved")).why(why)
}

/// Checks that the brokers that would get new replicas are running, and have space for all of them.
pub(crate) fn check_new_replicas(placement: &Placement, targets: &[Target]) -> Outcome {
    let loads = ottla_controller::balance::totals(&placement.brokers, &placement.partitions, &[]);
    // `loads` has the moves in progress, but lacks the topics that are hidden from this user.
    let mut used = Vec::from_iter(placement.brokers.iter().zip(&loads).map(|(broker, load)| {
        let stored = placement
            .usage
            .all_replicas()
            .filter(|(on, _)| *on == broker.id);
        load.bytes.max(stored.map(|(_, size)| size).sum())
    }));
    for Target {
        topic,
        partition: index,
        replicas,
        ..
    } in targets
    {
        let Some(at) = placement.position(topic, *index) else {
            continue;
        };
        let partition = &placement.partitions[at];
        let refusal = |why| Err(not_movable(&format!("{topic}-{index}"), why));
        for id in replicas
            .iter()
            .flatten()
            .filter(|id| !partition.replicas.contains(id))
        {
            let Some(at) = placement.brokers.iter().position(|broker| broker.id == *id) else {
                return Err(Fault::new(
                    "E1231",
                    Exit::NotFound,
                    format!("broker {id} is not registered"),
                )
                .hint("`ottla cluster describe` lists the brokers"));
            };
            if placement.offline.contains(id) {
                return refusal(format!("broker {id} is offline"));
            }
            used[at] += partition.size_bytes;
            if placement.brokers[at]
                .capacity_bytes
                .is_some_and(|bytes| bytes < used[at])
            {
                return refusal(format!("broker {id} does not have enough free disk space"));
            }
        }
    }
    Ok(())
}

/// Starts or cancels reassignments, and fails with the first refusal.
pub(crate) fn reassign(cluster: &mut Cluster, targets: &[Target]) -> Outcome {
    let mut refusals = placement::reassign(cluster, targets)?;
    if refusals.len() > 1 {
        notice!(
            "{} of {} partitions were refused",
            refusals.len(),
            targets.len()
        );
        refusals.truncate(1);
    }
    first_of(refusals, targets.len())
}

/// Repeats `attempt`, which reads the placement and starts moves, while its plan is refused as
/// stale. The new plan then builds on the change that came first.
pub(crate) fn replan_if_stale<T>(mut attempt: impl FnMut() -> Outcome<T>) -> Outcome<T> {
    let mut backoff = Backoff::within(STALE_MAX);
    loop {
        match attempt() {
            Err(fault)
                if fault.code == Some(ErrorCode::REASSIGNMENT_IN_PROGRESS) && backoff.wait() =>
            {
                notice!("the replicas have changed meanwhile, so the moves are planned again");
            }
            outcome => return outcome,
        }
    }
}

/// Polls the cluster until `remaining` returns `None`. The caller has checked that the user may
/// describe the topics that it waits for.
pub(crate) fn wait(
    cluster: &mut Cluster,
    mut remaining: impl FnMut(&Placement) -> Outcome<Option<Remaining>>,
) -> Outcome {
    let mut reports = VecDeque::<(Instant, u64)>::new();
    let mut stalls = BTreeSet::new();
    let mut reached_at = Instant::now();
    loop {
        let began = Instant::now();
        match Placement::read_visible(cluster) {
            Ok(placement) => {
                reached_at = began;
                let Some(left) = remaining(&placement)? else {
                    return Ok(());
                };
                if reports
                    .back()
                    .is_none_or(|(at, _)| began >= *at + REPORT_INTERVAL)
                {
                    notice!("{}", progress_line(left, reports.front().copied(), began));
                    reports.push_back((began, left.bytes));
                    reports.drain(..reports.len().saturating_sub(RATE_REPORTS));
                    let current = find_stalls(cluster, &placement);
                    current
                        .difference(&stalls)
                        .for_each(|why| notice!("stalled: {why}"));
                    stalls = current;
                }
            }
            Err(error) if error.is_unavailable() && reached_at.elapsed() < UNREACHABLE_MAX => {}
            Err(error) => return Err(error.into()),
        }
        // On a large cluster, polling must not become a load of its own.
        std::thread::sleep(POLL_INTERVAL.max(2 * began.elapsed()).min(REPORT_INTERVAL));
    }
}

fn progress_line(left: Remaining, earlier: Option<(Instant, u64)>, now: Instant) -> String {
    let mut line = format!(
        "{} partition(s) and {} left",
        left.partitions,
        size_text(left.bytes)
    );
    if let Some((at, bytes)) = earlier.filter(|(_, bytes)| *bytes > left.bytes) {
        let rate = (bytes - left.bytes) as f64 / (now - at).as_secs_f64();
        let time = match (left.bytes as f64 / rate).ceil() as u64 {
            seconds @ ..120 => format!("{seconds} s"),
            seconds @ ..7_200 => format!("{} min", seconds / 60),
            seconds => format!("{:.1} h", seconds as f64 / 3_600.0),
        };
        line += &format!(", {}/s, about {time}", size_text(rate as u64));
    }
    line
}

/// Waits until the partitions have their target replicas. Fails if a move ends otherwise.
pub(crate) fn wait_for_targets(cluster: &mut Cluster, targets: &[Target]) -> Outcome {
    let began = Instant::now();
    wait(cluster, |placement| {
        let mut left = Remaining::default();
        let mut diverted = None;
        for Target {
            topic,
            partition: index,
            replicas: wanted,
            ..
        } in targets
        {
            let Some(at) = placement.position(topic, *index) else {
                continue;
            };
            let partition = &placement.partitions[at];
            if partition.is_reassigning {
                left.partitions += 1;
                left.bytes += placement.bytes_left(partition, &placement.states[at]);
            } else if wanted
                .as_ref()
                .is_some_and(|wanted| *wanted != partition.replicas)
            {
                diverted = Some(format!("{topic}-{index}"));
            }
        }
        match diverted {
            None if left.partitions == 0 => Ok(None),
            Some(name) if left.partitions == 0 && began.elapsed() > STALE_MAX => {
                let what = format!("the move of {name} was cancelled or replaced");
                Err(Fault::new("E1234", Exit::Conflict, what))
            }
            _ => Ok(Some(left)),
        }
    })
}
