//! Collects the flushes that one request makes due, so that they start one commit of the journal.
//!
//! The first partition of a request would otherwise start a commit that the others miss. The
//! collection belongs to the thread, so it takes in every append below the guard, including those
//! of the coordinators, and no caller has to pass it on. Without a guard, a flush is submitted at
//! once.

use std::cell::RefCell;
use std::sync::Arc;

use super::DirQueue;
use super::journal::DueFlush;
use crate::log_dirs::LogDir;
use crate::purgatory::HeldWakeUps;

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
    flushes: Vec<DueFlush>,
}

/// While this guard lives, the flushes that its thread passes to
/// [`FlushQueue::arrange`](super::FlushQueue::arrange) start no commit. Dropping the outermost
/// guard submits them together, and then wakes the fetches that wait for the changed partitions.
///
/// Write `let _submission = Submission::begin();` before the appends of a request or of a fetch
/// response. The thread must drop the guard before it waits for a flush or for the network.
#[must_use = "the flushes are submitted when the guard is dropped"]
pub struct Submission {
    /// It also keeps the guard on the thread that has the collection.
    _wake_ups: HeldWakeUps,
}

impl Submission {
    pub fn begin() -> Submission {
        COLLECTED.with_borrow_mut(|collected| collected.guards += 1);
        Submission {
            _wake_ups: HeldWakeUps::begin(),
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
            one.line.submit(one.dir, one.flushes, None);
        }
    }
}

/// Keeps the flush until the thread's guard is dropped. Without a guard, returns the flush.
///
/// With several directories, the thread may block on another disk for ever before it drops the
/// guard. The flush then joins its directory's list at once, where the
/// [`JournalTask`](super::JournalTask) finds it, and only the start of the commit is left to the
/// guard.
pub(super) fn collect(
    line: &Arc<DirQueue>,
    dir: &Arc<LogDir>,
    flush: DueFlush,
    has_other_dirs: bool,
) -> Option<DueFlush> {
    if COLLECTED.with_borrow(|collected| collected.guards == 0) {
        return Some(flush);
    }
    let kept = if has_other_dirs {
        line.enlist(flush);
        None
    } else {
        Some(flush)
    };
    COLLECTED.with_borrow_mut(|collected| {
        let dirs = &mut collected.dirs;
        match dirs.iter_mut().find(|one| Arc::ptr_eq(&one.line, line)) {
            Some(one) => one.flushes.extend(kept),
            None => dirs.push(DirFlushes {
                line: Arc::clone(line),
                dir: Arc::clone(dir),
                flushes: Vec::from_iter(kept),
            }),
        }
    });
    None
}
