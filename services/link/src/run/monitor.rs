//! Reports a link to its broker's board: a pause, and topics that fail or stall.
//!
//! This job sends no requests, so it also reports while the link's other jobs hang.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ottla_platform::now;
use ottla_service::{Context, Failure, FailureKind, Job, JobHandle, Next, Reporter};

use super::Run;
use crate::definition::State;
use crate::report::Progress;

const INTERVAL: Duration = Duration::from_secs(1);
/// A partition is overdue if it has neither caught up nor made progress for this long.
const STALL_MAX: Duration = Duration::from_secs(60);

struct Monitor {
    run: Arc<Run>,
    /// The topics of which this broker leads a partition.
    topics: BTreeMap<String, Reporter>,
}

pub(super) fn start(run: &Arc<Run>) -> JobHandle {
    let monitor = Monitor {
        run: Arc::clone(run),
        topics: BTreeMap::new(),
    };
    let reporter = run.reporter("following the source", &run.name);
    super::start_alone("link-monitor", reporter, monitor)
}

impl Job for Monitor {
    fn step(&mut self, context: &Context) -> Result<Next, Failure> {
        let Some(link) = self.run.stored() else {
            return Ok(Next::Idle(INTERVAL));
        };
        match link.state {
            State::Following => self.report_topics(),
            State::Paused => self.expect_no_progress(),
            State::Promoting | State::Promoted => {
                self.topics.clear();
                self.run.stop_jobs();
            }
        }
        context.reporter.set_paused(link.state == State::Paused);
        Ok(Next::Idle(INTERVAL))
    }
}

impl Monitor {
    fn report_topics(&mut self) {
        let run = &self.run;
        let mut before = std::mem::take(&mut self.topics);
        for partitions in run.reported().chunk_by(|one, next| one.at.0 == next.at.0) {
            let topic = &partitions[0].at.0;
            let new = || run.reporter("copying a topic", &format!("{}/{topic}", run.name));
            let reporter = before.remove(topic).unwrap_or_else(new);
            let moved_at = partitions.iter().filter_map(|one| one.moved_at).min();
            reporter.set_deadline(moved_at.map(|at| at + STALL_MAX));
            let failures = partitions.iter().filter_map(Progress::current_failure);
            match failures.min_by_key(|failure| failure.kind != FailureKind::Permanent) {
                Some(failure) => {
                    reporter.failed(failure.clone(), now());
                }
                None => reporter.succeeded(),
            }
            self.topics.insert(topic.clone(), reporter);
        }
    }

    fn expect_no_progress(&mut self) {
        self.topics.clear();
        self.run.for_each_job(|job| job.reporter().clear());
        for progress in self.run.progress.lock().values_mut() {
            progress.moved_at = Some(now());
        }
    }
}
