//! Runs a job that a node performs once after it has started, as a client of its own cluster, such
//! as applying `ottla.topics.file`.

use std::io;
use std::time::{Duration, Instant};

use ottla_broker::tasks::{Kind, one};
use ottla_client::cluster::{ClientOptions, Cluster};
use ottla_client::error::Error;
use ottla_replica::task;

use crate::executor::TaskGroup;
use crate::start::{Running, access};

const TIMEOUT: Duration = Duration::from_secs(10);
/// The pause between attempts. It lets a concurrent change by another broker reach this one.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long to wait for the other voters, so that they get their share of new partitions.
const VOTERS_WAIT_MAX: Duration = Duration::from_secs(10);
const VOTERS_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Makes one attempt at the job, and returns true if no further attempt is needed. It is called
/// once with an error if the node cannot connect to itself.
pub type StartupJob = Box<dyn FnMut(Result<&mut Cluster, Error>) -> bool + Send>;

/// Starts a task that repeats `job` until it is done. On a single broker, the first attempt has
/// been made when this function returns. A controller-only node does not run the job.
pub(crate) fn start(mut job: StartupJob, running: &Running) -> io::Result<Option<TaskGroup>> {
    let Some(address) = running.inter_broker_address() else {
        return Ok(None);
    };
    let broker = running.broker();
    let options = ClientOptions {
        bootstrap: vec![address.to_string()],
        client_id: "ottla-topics-file".to_owned(),
        timeout: TIMEOUT,
        access: access(broker).with_own_address(address),
        log_notice: |remark| tracing::info!("{remark}"),
    };
    let mut cluster = match Cluster::connect_inside(broker.node_id.0, options) {
        Ok(cluster) => cluster,
        Err(error) => {
            job(Err(error));
            return Ok(None);
        }
    };
    let replication = &broker.config.replication;
    let voters = replication.voters.len().max(replication.bootstrap.len());
    if voters <= 1 && job(Ok(&mut cluster)) {
        return Ok(None);
    }
    // The next attempt is made at `due`, or earlier if it is the first and all voters are online.
    let mut awaits_voters = voters > 1;
    let mut due = Instant::now()
        + if awaits_voters {
            VOTERS_WAIT_MAX
        } else {
            RETRY_INTERVAL
        };
    let mut cluster = Some(cluster);
    let task = task::from_fn(None, move |executor| {
        let connected = cluster.as_mut()?;
        let is_complete =
            awaits_voters && connected.broker_ids().is_ok_and(|ids| ids.len() >= voters);
        if is_complete || executor.now() >= due {
            awaits_voters = false;
            if job(Ok(connected)) {
                cluster = None;
            }
            due = executor.now() + RETRY_INTERVAL;
        }
        Some(if awaits_voters {
            executor.now() + VOTERS_POLL_INTERVAL
        } else {
            due
        })
    });
    TaskGroup::start("startup-job", Kind::External, one(task)).map(Some)
}
