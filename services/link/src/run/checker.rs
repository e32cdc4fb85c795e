//! Compares the clusters with the link's credentials when a command asks for it. One broker does
//! so, in every state of the link, and keeps the last result in memory.

use std::sync::Arc;

use ottla_client::error::Outcome;
use ottla_protocol::types::BrokerId;
use ottla_service::{Context, Failure, Job, JobHandle, Next, pick_owner};

use super::{IDLE_INTERVAL, Run};
use crate::definition::Link;
use crate::differences::{self, Difference};
use crate::report::CheckLine;

struct Checker {
    run: Arc<Run>,
    /// The last request that this broker has answered.
    answered: i64,
}

pub(super) fn start(run: &Arc<Run>) -> JobHandle {
    let checker = Checker {
        run: Arc::clone(run),
        answered: 0,
    };
    let reporter = run.reporter("comparing the clusters", &run.name);
    super::start_alone("link-checker", reporter, checker)
}

impl Job for Checker {
    fn step(&mut self, _: &Context) -> Result<Next, Failure> {
        let node = &self.run.node;
        if let Some(link) = self.run.stored().filter(|link| link.check > self.answered)
            && pick_owner([], &node.live_brokers()) == Some(BrokerId(node.id()))
        {
            let found = self.compare(&link);
            let found =
                found.unwrap_or_else(|error| vec![Difference::not_compared(&error.summary())]);
            let lines = found.into_iter().map(CheckLine::Difference);
            let lines = lines.chain([CheckLine::Answers(link.check)]);
            *self.run.check_report.lock() = lines.collect();
            self.answered = link.check;
        }
        Ok(Next::Idle(IDLE_INTERVAL))
    }
}

impl Checker {
    fn compare(&self, link: &Link) -> Outcome<Vec<Difference>> {
        let (mut source, _) = self.run.source_metadata(link, None)?;
        differences::compare(&mut source, &mut self.run.node.connect()?, link)
    }
}
