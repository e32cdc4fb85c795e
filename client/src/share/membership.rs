//! Membership in a share group: a thread that sends heartbeats on connections of its own, and
//! publishes the assignment. It rejoins after it was fenced, and follows a coordinator that moves.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages as api;
use ottla_protocol::types::TopicId;

use super::PartitionId;
use crate::cluster::{Cluster, error_text, group_id, str_bytes, topic_name};
use crate::error::{Error, ErrorKind, Outcome, Reason};
use crate::retry::Backoff;

const JOIN_EPOCH: i32 = 0;
const LEAVE_EPOCH: i32 = -1;
/// The shortest interval that a broker can make this member use.
const INTERVAL_MIN: Duration = Duration::from_millis(50);
/// A new group has no assignment until its state is initialised. For this long, a member without
/// partitions asks again sooner than the interval demands.
const EAGER_PERIOD: Duration = Duration::from_secs(10);

#[derive(Default)]
struct Status {
    assigned: BTreeSet<PartitionId>,
    /// Why the last heartbeat failed, unless a retry may succeed.
    failure: Option<Error>,
}

#[derive(Default)]
struct Shared {
    status: Mutex<Status>,
    changed: Condvar,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Status> {
        self.status.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(super) struct Membership {
    member_id: String,
    shared: Arc<Shared>,
    /// The thread leaves the group when this is dropped.
    stay: Sender<()>,
    thread: JoinHandle<Outcome>,
}

impl Membership {
    /// Joins the group, and starts the thread.
    pub(super) fn join(cluster: Cluster, group: &str, topics: &[String]) -> Outcome<Self> {
        // Some brokers accept only the text form of a UUID.
        let random = [0, 1].map(|part| RandomState::new().hash_one(part).to_be_bytes());
        let member_id = URL_SAFE_NO_PAD.encode(random.as_flattened());
        let backoff = Backoff::within(cluster.timeout());
        let mut heartbeats = Heartbeats {
            cluster,
            group: group.to_owned(),
            member_id: member_id.clone(),
            topics: topics.iter().map(|name| topic_name(name)).collect(),
            epoch: JOIN_EPOCH,
            interval: INTERVAL_MIN,
            shared: Arc::default(),
        };
        backoff.retry(Error::is_unavailable, || heartbeats.send())?;
        let shared = Arc::clone(&heartbeats.shared);
        let (stay, stopped) = mpsc::channel();
        let thread = std::thread::Builder::new().name("share-heartbeat".to_owned());
        let thread = thread.spawn(move || heartbeats.run(&stopped));
        let thread = thread.map_err(|error| {
            let what = "cannot start the thread that sends heartbeats";
            Error::new(Reason::BrokerError, ErrorKind::Unavailable, what).why(error.to_string())
        })?;
        Ok(Self {
            member_id,
            shared,
            stay,
            thread,
        })
    }

    pub(super) fn member_id(&self) -> &str {
        &self.member_id
    }

    /// Returns the assigned partitions. While there are none, it waits for up to `wait`.
    pub(super) fn assignment(&self, wait: Duration) -> Outcome<BTreeSet<PartitionId>> {
        let is_idle = |status: &mut Status| status.assigned.is_empty() && status.failure.is_none();
        let shared = &self.shared;
        let waited = shared
            .changed
            .wait_timeout_while(shared.lock(), wait, is_idle);
        let (status, _) = waited.unwrap_or_else(PoisonError::into_inner);
        match &status.failure {
            Some(failure) => Err(failure.clone()),
            None => Ok(status.assigned.clone()),
        }
    }

    pub(super) fn leave(self) -> Outcome {
        drop(self.stay);
        let left = self.thread.join();
        left.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

struct Heartbeats {
    cluster: Cluster,
    group: String,
    member_id: String,
    topics: Vec<api::TopicName>,
    epoch: i32,
    interval: Duration,
    shared: Arc<Shared>,
}

impl Heartbeats {
    fn run(mut self, stopped: &Receiver<()>) -> Outcome {
        let mut eager = Backoff::within(EAGER_PERIOD);
        let mut retries = None;
        loop {
            let delay = match &mut retries {
                Some(retries) => Backoff::next_delay(retries),
                None if !eager.is_expired() && self.shared.lock().assigned.is_empty() => {
                    eager.next_delay()
                }
                None => self.interval,
            };
            if stopped.recv_timeout(delay) != Err(RecvTimeoutError::Timeout) {
                break;
            }
            let failure = self.send().err();
            if failure.as_ref().is_some_and(Error::is_retriable) {
                retries.get_or_insert_with(Backoff::endless);
                continue;
            }
            retries = None;
            self.shared.lock().failure = failure;
            self.shared.changed.notify_all();
        }
        self.epoch = LEAVE_EPOCH;
        // The connections may have been lost since the last heartbeat.
        self.send().or_else(|_| {
            self.cluster.close_connections();
            self.send()
        })
    }

    fn send(&mut self) -> Outcome {
        // A heartbeat that names the topics is always answered with the assignment, so a lost
        // response does no harm.
        let topics = (self.epoch != LEAVE_EPOCH).then(|| self.topics.clone());
        let request = api::ShareGroupHeartbeatRequest::default()
            .with_group_id(group_id(&self.group))
            .with_member_id(str_bytes(&self.member_id))
            .with_member_epoch(self.epoch)
            .with_subscribed_topic_names(topics);
        let error = |response: &api::ShareGroupHeartbeatResponse| response.error_code;
        let build = |_version| request.clone();
        let cluster = &mut self.cluster;
        let response = cluster.on_coordinator(&self.group, i16::MAX, build, error)?;
        let code = ErrorCode(response.error_code);
        let is_out = matches!(
            code,
            ErrorCode::FENCED_MEMBER_EPOCH
                | ErrorCode::UNKNOWN_MEMBER_ID
                | ErrorCode::GROUP_ID_NOT_FOUND
        );
        match self.epoch {
            LEAVE_EPOCH if is_out || code.is_ok() => return Ok(()),
            1.. if is_out => {
                self.epoch = JOIN_EPOCH;
                return self.send();
            }
            _ if code.is_ok() => {}
            _ => return Err(self.refused(code, error_text(response.error_message.as_ref()))),
        }
        self.epoch = response.member_epoch.max(JOIN_EPOCH);
        let interval_ms = u64::try_from(response.heartbeat_interval_ms).unwrap_or(0);
        self.interval = Duration::from_millis(interval_ms).max(INTERVAL_MIN);
        if let Some(assignment) = response.assignment {
            let assigned = assignment.topic_partitions.iter().flat_map(|topic| {
                let partitions = topic.partitions.iter();
                partitions.map(|index| (TopicId(topic.topic_id), *index))
            });
            self.shared.lock().assigned = assigned.collect();
        }
        Ok(())
    }

    fn refused(&self, code: ErrorCode, message: Option<&str>) -> Error {
        let group = &self.group;
        match code {
            ErrorCode::GROUP_ID_NOT_FOUND => crate::group::not_a_share_group(group),
            ErrorCode::UNSUPPORTED_VERSION => {
                let what = "share groups are not enabled in this cluster";
                Error::new(Reason::UnsupportedApi, ErrorKind::Other, what)
                    .why("they need the feature share.version")
                    .hint("after an upgrade of Ottla, `ottla cluster upgrade` shows what is left")
                    .code(code)
            }
            _ => {
                let doing = format!("sending a heartbeat in group \"{group}\"");
                Error::broker(&doing, code.0, message)
            }
        }
    }
}
