//! Assigns each partition that this broker leads to the copier for that partition's leader at the
//! source.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ottla_client::cluster::Cluster;
use parking_lot::Mutex;

use super::copier::{self, Share};
use super::{Run, now_ms};
use crate::definition::Link;
use crate::layout::Layout;
use crate::report::{Health, Progress, sentence};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The id and the address of a broker of the source.
pub(super) type Remote = (i32, String);

pub(super) fn run(run: &Arc<Run>) {
    let mut kept = None;
    // A copier thread exits when its set of partitions is removed from this map.
    let mut copiers: BTreeMap<Remote, Arc<Mutex<Share>>> = BTreeMap::new();
    run.repeat(|link| {
        let led = led_here(run, link);
        if led.is_empty() {
            copiers.clear();
            return Some(POLL_INTERVAL);
        }
        let asked_ms = now_ms();
        match run.source_metadata(link, kept.take()) {
            Ok((source, layout)) => {
                note_counts(run, &led, &layout, asked_ms);
                let shares = shares(run, link, led, &source, &layout);
                copiers.retain(|remote, _| shares.contains_key(remote));
                for (remote, share) in shares {
                    let shared = copiers.entry(remote.clone()).or_default();
                    *shared.lock() = share;
                    if Arc::weak_count(shared) == 0 {
                        let share = Arc::downgrade(shared);
                        run.spawn("link-copier", move |run| copier::run(run, &remote, &share));
                    }
                }
                kept = Some(source);
            }
            // Existing copiers may still reach their brokers, and report their own errors.
            Err(error) => {
                let is_given = |at| copiers.values().any(|share| share.lock().contains_key(at));
                for (at, topic) in led.iter().filter(|(at, _)| !is_given(*at)) {
                    match link.stopped.get(&topic.id.to_string()) {
                        Some(cause) => run.fail(at, Health::Stopped, cause),
                        None => run.fail(at, Health::Retrying, &sentence(&error)),
                    }
                }
            }
        }
        Some(POLL_INTERVAL)
    });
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
    let mut progress = run.progress.lock();
    progress.retain(|at, _| led.contains_key(at));
    for at in led.keys() {
        let new = || Progress {
            led_since_ms: now_ms(),
            ..Progress::unknown(at.clone())
        };
        progress.entry(at.clone()).or_insert_with(new);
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
        if let Some(cause) = layout.stops(link, &topic) {
            run.fail(&at, Health::Stopped, &cause);
        } else if let Some(leader) = layout.leader(&at) {
            let remote = (leader.broker, source.address(leader.broker).to_owned());
            shares.entry(remote).or_default().insert(at, topic);
        } else {
            run.fail(
                &at,
                Health::Retrying,
                "the partition has no leader at the source",
            );
        }
    }
    shares
}
