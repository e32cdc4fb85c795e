//! Collects the flushes that one request makes due, so that they start one commit of the journal.
//!
//! The first partition of a request would otherwise start a commit that the others miss. The
//! collection belongs to the thread, so it takes in every append below the guard, including those
//! of the coordinators, and no caller has to pass it on. Without a guard, a flush is submitted at
//! once.

use std::cell::RefCell;
use std::marker::PhantomData;
use std::sync::Arc;

use super::DirQueue;
use crate::log_dirs::LogDir;
use crate::partition::Partition;

thread_local! {
    static COLLECTED: RefCell<Collected> = RefCell::default();
}

#[derive(Default)]
struct Collected {
    guards: usize,
    dirs: Vec<DirFlushes>,
}

struct DirFlushes {
    line: Arc<DirQueue>,
    dir: Arc<LogDir>,
    partitions: Vec<Arc<Partition>>,
}

/// While this guard lives, the flushes that its thread passes to
/// [`FlushQueue::arrange`](super::FlushQueue::arrange) wait. Dropping the outermost guard submits
/// them together.
///
/// Write `let _submission = Submission::begin();` before the appends of a request or of a fetch
/// response. The thread must drop the guard before it waits for a flush or for the network.
#[must_use = "the flushes are submitted when the guard is dropped"]
pub struct Submission {
    /// The guard must stay on the thread that has the collection.
    not_send: PhantomData<*const ()>,
}

impl Submission {
    pub fn begin() -> Submission {
        COLLECTED.with_borrow_mut(|collected| collected.guards += 1);
        Submission {
            not_send: PhantomData,
        }
    }
}

impl Drop for Submission {
    fn drop(&mut self) {
        let dirs = COLLECTED.with_borrow_mut(|collected| {
            collected.guards -= 1;
            match collected.guards {
                0 => std::mem::take(&mut collected.dirs),
                _ => Vec::new(),
            }
        });
        for one in dirs {
            one.line.submit(one.dir, one.partitions);
        }
    }
}

/// Submits the partition for the next commit of `dir`, now or when the thread's guard is dropped.
pub(super) fn submit(line: &Arc<DirQueue>, dir: Arc<LogDir>, partition: Arc<Partition>) {
    if COLLECTED.with_borrow(|collected| collected.guards == 0) {
        return line.submit(dir, [partition]);
    }
    COLLECTED.with_borrow_mut(|collected| {
        let dirs = &mut collected.dirs;
        match dirs.iter_mut().find(|one| Arc::ptr_eq(&one.line, line)) {
            Some(one) => one.partitions.push(partition),
            None => dirs.push(DirFlushes {
                line: Arc::clone(line),
                dir,
                partitions: vec![partition],
            }),
        }
    });
}
