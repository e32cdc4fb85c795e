//! A delayed fetch that waits for `min_bytes`. It waits on its session's ready list or, without a
//! session, registers with every partition it reads. Each partition reports how many bytes became
//! readable, and the sum determines when the fetch is retried. While one of its reads is waiting
//! for the disk, the fetch has no timeout, just like a blocking read.

use std::sync::Arc;
use std::time::Instant;

use ottla_replica::clock::deadline_after_ms;
use ottla_replica::partition::Partition;
use ottla_replica::purgatory::{FetchWait, ReadyList, Waiter, WatchKey};

use super::answer::Writer;
use super::pass::FetchState;
use super::prefetch::{self, ColdTarget, Prefetch};
use crate::request::context::RequestContext;
use crate::request::reply::{Answer, Parked, Reply};

pub(super) fn park(
    ctx: &RequestContext<'_>,
    pass: FetchState,
    cold: Option<ColdTarget>,
    writer: Writer,
    min_bytes: u64,
    max_wait_ms: i32,
) -> Reply<Answer> {
    let deadline = deadline_after_ms(ctx.now, max_wait_ms);
    let mut poll = LongPoll::new(&Waiter::new(ctx.signal), writer, min_bytes, deadline);
    poll.wait.expect(missing(&pass, min_bytes));
    match cold {
        Some(cold) => poll.warm(cold),
        None => poll.watch(&pass),
    }
    poll.pass = Some(pass);
    Reply::Parked(Box::new(poll))
}

fn missing(pass: &FetchState, min_bytes: u64) -> i64 {
    i64::try_from(min_bytes.saturating_sub(pass.size_bytes())).unwrap_or(i64::MAX)
}

pub(super) struct LongPoll {
    /// `None` once the response has been built.
    pass: Option<FetchState>,
    writer: Writer,
    wait: Arc<FetchWait>,
    /// The session's ready list. `None` until every target has been read once.
    ready: Option<Arc<ReadyList>>,
    /// Without a session, the registrations with the partitions. Empty until the same time.
    watches: Vec<(Arc<Partition>, WatchKey)>,
    is_follower: bool,
    /// The read that is waiting for the disk because its data is not in memory, if any.
    cold: Option<Arc<Prefetch>>,
    min_bytes: u64,
    deadline: Instant,
}

impl LongPoll {
    /// Creates a fetch that has nothing to read yet.
    pub(super) fn new(
        waiter: &Arc<Waiter>,
        writer: Writer,
        min_bytes: u64,
        deadline: Instant,
    ) -> LongPoll {
        LongPoll {
            pass: None,
            writer,
            wait: FetchWait::new(Arc::clone(waiter), 0),
            ready: None,
            watches: Vec::new(),
            is_follower: false,
            cold: None,
            min_bytes,
            deadline,
        }
    }

    /// Whether the session has had a newer request, and no read is waiting for the disk.
    pub(super) fn is_outdated(&self) -> bool {
        self.cold.is_none()
            && self
                .pass
                .as_ref()
                .is_some_and(|pass| pass.plan.is_outdated())
    }

    /// Replaces what was read so far by an unread pass of the same session. The caller then resumes
    /// the fetch. The deadline can only become earlier.
    pub(super) fn restart(&mut self, pass: FetchState, deadline: Instant) {
        self.deadline = self.deadline.min(deadline);
        self.wait.expect(missing(&pass, self.min_bytes));
        self.ready = None;
        self.watch(&pass);
        self.pass = Some(pass);
    }

    fn warm(&mut self, cold: ColdTarget) {
        let broker = self.writer.broker();
        self.cold = Some(prefetch::begin(broker, self.wait.waiter(), cold));
    }

    fn watch(&mut self, pass: &FetchState) {
        for awaited in &pass.awaited {
            awaited.watch(self.wait.waiter());
        }
        if self.ready.is_none() {
            self.ready = pass.plan.park(&self.wait);
        }
        if self.ready.is_none() && self.watches.is_empty() {
            self.is_follower = pass.follower().is_some();
            let watch = |(partition, seen): (&Arc<Partition>, u64)| {
                let key = if self.is_follower {
                    partition.watch_appends(&self.wait, seen)
                } else {
                    partition.watch(&self.wait, seen)
                };
                (Arc::clone(partition), key)
            };
            self.watches = pass.watched().map(watch).collect();
        }
    }
}

impl Parked<Answer> for LongPoll {
    fn waiter(&self) -> &Arc<Waiter> {
        self.wait.waiter()
    }

    fn deadline(&self) -> Option<Instant> {
        self.cold.is_none().then_some(self.deadline)
    }

    fn resume(&mut self, now: Instant) -> Option<Answer> {
        self.wait.waiter().rearm();
        let cold_result = match &self.cold {
            Some(cold) => Some(cold.take()?),
            None => None,
        };
        self.cold = None;
        let mut pass = self.pass.take()?;
        let broker = Arc::clone(self.writer.broker());
        let logs = broker.logs();
        let warmed = cold_result.is_some();
        let mut changed = match cold_result {
            Some(cold_result) => {
                pass.cold_result(cold_result);
                true
            }
            None => pass.discard_changed(),
        };
        // Bytes that become readable between a read and the call to `expect` would be counted
        // against the previous number of missing bytes. The fetch may therefore wait again only
        // after a check finds that no partition has changed since the last read.
        loop {
            if let Some(cold) = pass.read_unread(&logs) {
                self.warm(cold);
                break;
            }
            if warmed && pass.refresh_marks() {
                continue;
            }
            if let Some(wait) = pass.throttle.as_ref().and_then(|throttle| throttle.wait) {
                self.deadline = self.deadline.min(now + wait);
            }
            if now >= self.deadline || pass.is_complete(self.min_bytes) {
                return Some(self.writer.write(pass));
            }
            if !changed {
                break;
            }
            self.wait.expect(missing(&pass, self.min_bytes));
            self.watch(&pass);
            changed = pass.discard_changed();
        }
        self.pass = Some(pass);
        None
    }
}

impl Drop for LongPoll {
    fn drop(&mut self) {
        if let Some(ready) = &self.ready {
            ready.unpark(&self.wait);
        }
        for (partition, key) in self.watches.drain(..) {
            if self.is_follower {
                partition.unwatch_appends(key)
            } else {
                partition.unwatch(key)
            }
        }
    }
}
