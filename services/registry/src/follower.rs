//! Consumes one `_schemas` topic into an index, from its start until the topic is deleted or its
//! log is truncated. One thread fetches, and another asks the leader for the end offset. Callers
//! only wait for those two threads, so no socket blocks them beyond their deadline or a shutdown.
//! The follower writes nothing and joins no group.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use ottla_client::cluster::Cluster;
use ottla_client::cluster::offsets::LATEST;
use ottla_client::consumer::reader::{Reader, ReaderOptions, Span};
use ottla_client::error::{Outcome, Reason};
use ottla_client::retry::Backoff;
use ottla_protocol::error::ErrorCode;
use parking_lot::{Condvar, Mutex};
use uuid::Uuid;

use crate::error::{Code, Error, Result};
use crate::index::Index;
use crate::records::Record;
use crate::{Options, TOPIC};

/// The index of all records before `end`. While a snapshot is held, new records are applied to a
/// copy.
#[derive(Clone, Default)]
pub(crate) struct Snapshot {
    pub index: Arc<Index>,
    pub end: i64,
    /// The topic's id, or `None` if the topic does not exist.
    pub topic_id: Option<Uuid>,
}

pub(crate) struct Follower {
    options: Arc<Options>,
    topic_id: Uuid,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    snapshot: Snapshot,
    /// End offset requests are numbered. One request serves all callers that arrived before it was
    /// sent.
    wanted: u64,
    sent: u64,
    answered: u64,
    leader_end: i64,
    /// The first end offset received. The index is not served until it has reached this offset.
    loaded_at: Option<i64>,
    last_error: Option<String>,
    /// Whether the batch at the end of the snapshot is damaged.
    is_damaged: bool,
    is_retired: bool,
}

impl Follower {
    pub(crate) fn start(options: Arc<Options>, topic_id: Uuid) -> Result<Arc<Follower>> {
        let mut state = State {
            wanted: 1,
            ..State::default()
        };
        state.snapshot.topic_id = Some(topic_id);
        let follower = Arc::new(Follower {
            options,
            topic_id,
            state: Mutex::new(state),
            changed: Condvar::new(),
        });
        follower.spawn("schemas-fetch", Follower::fetch)?;
        follower.spawn("schemas-end", Follower::ask_for_ends)?;
        Ok(follower)
    }

    /// Starts a thread that runs `work`, and restarts it with a new connection after each failure.
    fn spawn(self: &Arc<Self>, name: &str, work: fn(&Follower, Cluster) -> Outcome) -> Result<()> {
        let follower = self.clone();
        let spawned = std::thread::Builder::new()
            .name(name.to_owned())
            .spawn(move || {
                let mut backoff = Backoff::endless();
                while follower.follows((follower.options.topic_id)()) {
                    if let Err(error) =
                        (follower.options.connect)().and_then(|cluster| work(&follower, cluster))
                    {
                        let earlier = follower.state.lock().last_error.replace(error.summary());
                        if earlier.is_none() {
                            backoff = Backoff::endless();
                        }
                        backoff.wait();
                    }
                }
                follower.retire();
            });
        spawned.map(drop).map_err(|error| {
            self.retire();
            Error::new(
                Code::STORE,
                format!("Could not start a thread to read {TOPIC}: {error}"),
            )
        })
    }

    pub(crate) fn follows(&self, topic_id: Option<Uuid>) -> bool {
        topic_id == Some(self.topic_id) && !self.state.lock().is_retired
    }

    pub(crate) fn retire(&self) {
        self.state.lock().is_retired = true;
        self.changed.notify_all();
    }

    pub(crate) fn damage(&self) -> Option<String> {
        let state = self.state.lock();
        let end = state.snapshot.end;
        (state.is_damaged && !state.is_retired)
            .then(|| format!("{TOPIC}-0 is damaged on its leader, at or after offset {end}"))
    }

    pub(crate) fn loaded(&self) -> Option<Snapshot> {
        let state = self.state.lock();
        (state.loaded_at? <= state.snapshot.end).then(|| state.snapshot.clone())
    }

    /// Waits until the index has reached the current end of the log. Returns `None` if the follower
    /// was retired in the meantime.
    pub(crate) fn catch_up(&self, deadline: Instant) -> Result<Option<Snapshot>> {
        let mut state = self.state.lock();
        let request = state.sent + 1;
        let mut end = None;
        state.wanted = request;
        self.changed.notify_all();
        while !state.is_retired {
            if state.answered >= request
                && state.snapshot.end >= *end.get_or_insert(state.leader_end)
            {
                return Ok(Some(state.snapshot.clone()));
            }
            if Instant::now() >= deadline {
                let slow = if end.is_some() {
                    "the topic is still being read"
                } else {
                    "the leader does not respond"
                };
                let why = state.last_error.as_deref().unwrap_or(slow);
                let message =
                    format!("Topic {TOPIC} was not read to its end in time ({why}); try again");
                return Err(Error::new(Code::TIMEOUT, message));
            }
            self.changed.wait_until(&mut state, deadline);
        }
        Ok(None)
    }

    fn fetch(&self, cluster: Cluster) -> Outcome {
        let reading = ReaderOptions {
            read_committed: true,
            has_end: false,
            endless: false,
            lost: None,
        };
        let mut reader = Reader::new(cluster, reading);
        let span = Span {
            next_offset: self.state.lock().snapshot.end,
            stop_offset: i64::MAX,
        };
        reader.assign_topic(TOPIC, [span].into_iter())?;
        loop {
            let fetched = reader.poll().inspect_err(|error| {
                if error.code == Some(ErrorCode::OFFSET_OUT_OF_RANGE) {
                    self.retire();
                }
                if error.reason == Reason::CorruptBatch
                    && !std::mem::replace(&mut self.state.lock().is_damaged, true)
                {
                    let why = error.summary();
                    tracing::error!(why, "the schema registry cannot read {TOPIC} to its end");
                }
            })?;
            if !self.follows((self.options.topic_id)()) {
                return Ok(());
            }
            let records: Vec<Record> = fetched.iter().filter_map(decode_or_skip).collect();
            let mut state = self.state.lock();
            for record in records {
                Arc::make_mut(&mut state.snapshot.index).apply(record);
            }
            // The reader also advances past transaction markers and gaps, which yield no records.
            if let Some(end) = reader
                .next_offsets()
                .into_values()
                .find(|end| *end > state.snapshot.end)
            {
                state.snapshot.end = end;
                state.last_error = None;
                state.is_damaged = false;
                self.changed.notify_all();
            }
        }
    }

    fn ask_for_ends(&self, mut cluster: Cluster) -> Outcome {
        cluster.end_at_open_transactions(true);
        let topics = BTreeSet::from([TOPIC.to_owned()]);
        let partitions = BTreeSet::from([(TOPIC.to_owned(), 0)]);
        let mut backoff = Backoff::endless();
        loop {
            let mut state = self.state.lock();
            self.changed.wait_while(&mut state, |state| {
                state.answered >= state.wanted && !state.is_retired
            });
            if state.is_retired {
                return Ok(());
            }
            state.sent += 1;
            let read_before = state.snapshot.end;
            drop(state);
            let leaders = cluster.leaders(&topics)?;
            let end = cluster
                .list_offsets_at(&leaders, &partitions, LATEST)?
                .into_values()
                .next();
            let Some(end) = end else {
                self.state.lock().last_error = Some("the partition has no leader".to_owned());
                backoff.wait();
                continue;
            };
            backoff = Backoff::endless();
            let mut state = self.state.lock();
            state.answered = state.sent;
            state.leader_end = end;
            state.loaded_at.get_or_insert(end);
            // An unclean leader election has truncated records that the index contains.
            state.is_retired |= end < read_before;
            self.changed.notify_all();
        }
    }
}

fn decode_or_skip(record: &ottla_client::record::Record) -> Option<Record> {
    let key = record.key.as_deref().unwrap_or_default();
    Record::decode(key, record.value.as_deref()).unwrap_or_else(|error| {
        let why = format!("{:.200}", error.to_string());
        tracing::warn!(
            offset = record.offset,
            why,
            "skipping an unreadable record of {TOPIC}"
        );
        None
    })
}
