//! Stores the gaps that a link finds, and reads them for its report and for the board.

use std::sync::Arc;
use std::time::Duration;

use ottla_client::cluster::Cluster;
use ottla_client::error::Outcome;
use ottla_platform::wall_ms;
use ottla_protocol::link::LOSSES;
use ottla_protocol::loss::Loss;
use ottla_service::{Context, CopyKind, Failure, Job, JobHandle, Next, Reporter};

use super::Node;
use crate::admin::stored;
use crate::definition::{Link, link_of};
use crate::gaps::{self, Gap};

const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Stores a gap, and forgets those of purged topics. Returns false if the gap was known.
pub(super) fn store(node: &dyn Node, here: &mut Cluster, new: &Loss) -> Outcome<bool> {
    let (known, mut others): (Vec<_>, Vec<_>) = gaps::parse(&node.losses())
        .into_iter()
        .partition(|gap| gap.is_of_same_partition(new) && gap.cause == new.cause);
    let Some(wanted) = gaps::add(&known, new) else {
        return Ok(false);
    };
    others.retain(|gap| node.is_purged(gap.topic_id));
    let is_replaced = |gap: &&Loss| wanted.iter().all(|one| gaps::key(one) != gaps::key(gap));
    let removed = known.iter().filter(is_replaced).chain(&others);
    let removed = removed.map(|gap| (gaps::key(gap), None));
    let added = wanted.iter().filter(|gap| !known.contains(gap));
    let added = added.map(|gap| {
        (
            gaps::key(gap),
            serde_json::to_string(&Gap(gap.clone())).ok(),
        )
    });
    stored::change(here, LOSSES, removed.chain(added))?;
    Ok(true)
}

/// Returns the gaps of a link's copies, and of the topics that its promotion has released.
pub(super) fn of_link(node: &dyn Node, name: &str) -> Vec<Gap> {
    let all = gaps::parse(&node.losses());
    let link = all.first().and_then(|_| node.link(name));
    let has_promoted = |link: &Link, topic: &str| {
        link.promoted.contains_key(topic) || link.state.has_ended() && link.matches(topic)
    };
    let is_of_link = |gaps: &&[Loss]| {
        node.topic(gaps[0].topic_id)
            .is_some_and(|topic| match link_of(topic.mark()) {
                Some(link) => link == name,
                None => link.iter().any(|link| has_promoted(link, &topic.name)),
            })
    };
    let topics = all.chunk_by(|one, next| one.topic_id == next.topic_id);
    topics
        .filter(is_of_link)
        .flatten()
        .cloned()
        .map(Gap)
        .collect()
}

/// Starts the job that reports the gaps to the board, if there are any.
pub(super) fn start(node: &Arc<dyn Node>) -> Option<JobHandle> {
    (!node.losses().is_empty()).then(|| {
        let board = node.board();
        let job = Reporting {
            node: Arc::clone(node),
            first_check: Some(board.first_check(CopyKind::Link, "reading the links' gaps", "")),
        };
        let reporter = board.reporter(CopyKind::Link, "copying", "");
        super::start_alone("link-losses", reporter, job)
    })
}

struct Reporting {
    node: Arc<dyn Node>,
    first_check: Option<Reporter>,
}

impl Job for Reporting {
    fn step(&mut self, context: &Context) -> Result<Next, Failure> {
        let all = gaps::parse(&self.node.losses());
        let partitions = all.chunk_by(Loss::is_of_same_partition);
        let losses = partitions.filter_map(|gaps| lasting(&*self.node, gaps));
        context.reporter.set_losses(losses.flatten().collect());
        drop(self.first_check.take());
        Ok(Next::Idle(REPORT_INTERVAL))
    }
}

/// Returns the losses of one partition, if this broker has a replica of it. Followers report them
/// too, so that a change of leader hides none.
fn lasting(node: &dyn Node, gaps: &[Loss]) -> Option<Vec<Loss>> {
    let start = node.log_start_offset(gaps[0].topic_id, gaps[0].partition)?;
    let retention_ms = node.topic(gaps[0].topic_id)?.retention_ms();
    let losses = gaps::lasting(gaps, start, retention_ms, wall_ms());
    Some(losses.cloned().collect())
}
