//! The queue of cold reads: reads that miss the page cache and must not block a network thread.
//!
//! Each log directory has its own queue, numbered like the flush queues ([`crate::flusher`]). With
//! several directories, the last queue is for requests that read from more than one. A queue may
//! occupy only its share of the threads, so a stalled disk cannot block all of them.
//!
//! The queues own no threads. A task calls [`ColdReads::run_one`] once for each notification. Until
//! [`ColdReads::serve`] is called, the caller of a read blocks on the disk itself. A fetch queues
//! one read at a time, so the number of requests in flight bounds the queue.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use crate::sync::Mutex;
use crate::task::{Executor, Notifier, Task};

type Job = Box<dyn FnOnce() + Send>;

pub struct ColdReads {
    queue: Mutex<Queue>,
    is_served: AtomicBool,
    notifier: Arc<Notifier>,
}

struct Queue {
    lines: Vec<DirQueue>,
    /// The maximum number of threads that one directory's queue may occupy.
    share: usize,
    /// The queue to poll first, for round-robin order.
    next: usize,
    /// The number of wake-ups that were used up without starting a read, because every queue with
    /// work was at its thread limit. Each is repeated when a read finishes.
    owed: usize,
}

#[derive(Default)]
struct DirQueue {
    jobs: VecDeque<Job>,
    running: usize,
}

impl Queue {
    fn take(&mut self) -> Option<(usize, Job)> {
        for _ in 0..self.lines.len() {
            let number = self.next;
            self.next = (number + 1) % self.lines.len();
            let line = &mut self.lines[number];
            if line.running < self.share
                && let Some(job) = line.jobs.pop_front()
            {
                line.running += 1;
                return Some((number, job));
            }
        }
        let is_empty = self.lines.iter().all(|line| line.jobs.is_empty());
        self.owed += usize::from(!is_empty);
        None
    }

    /// Marks a read as finished. Returns true if its queue has another job that needs a new
    /// wake-up.
    fn end(&mut self, number: usize) -> bool {
        let line = &mut self.lines[number];
        line.running -= 1;
        let wanted = self.owed > 0 && !line.jobs.is_empty();
        self.owed -= usize::from(wanted);
        wanted
    }
}

/// A guard that counts a read as running until it is dropped, including by a panic.
struct Running<'a>(&'a ColdReads, usize);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        let wanted = self.0.queue.lock().end(self.1);
        if wanted {
            self.0.notifier.notify();
        }
    }
}

impl ColdReads {
    /// Creates `lines` queues, each of which may occupy at most `share` threads.
    pub fn new(lines: usize, share: usize) -> ColdReads {
        ColdReads {
            queue: Mutex::new(Queue {
                lines: (0..lines).map(|_| DirQueue::default()).collect(),
                share,
                next: 0,
                owed: 0,
            }),
            is_served: AtomicBool::new(false),
            notifier: Arc::default(),
        }
    }

    /// Switches to queued reads. The caller must run [`ColdReads::run_one`] each time the returned
    /// notifier is notified.
    pub fn serve(&self) -> Arc<Notifier> {
        self.is_served.store(true, Ordering::Release);
        Arc::clone(&self.notifier)
    }

    /// Whether a runner is registered to execute queued reads.
    pub fn is_served(&self) -> bool {
        self.is_served.load(Ordering::Acquire)
    }

    pub fn push(&self, line: usize, job: impl FnOnce() + Send + 'static) {
        self.queue.lock().lines[line].jobs.push_back(Box::new(job));
        self.notifier.notify();
    }

    /// Executes one queued read. Returns false if no read could start.
    pub fn run_one(&self) -> bool {
        let taken = self.queue.lock().take();
        let Some((line, job)) = taken else {
            return false;
        };
        let _running = Running(self, line);
        job();
        true
    }
}

/// The task that runs queued cold reads, one at a time. Several such tasks may share the queues.
pub struct ColdReadTask {
    pub(crate) cold_reads: Arc<ColdReads>,
    pub(crate) notifier: Arc<Notifier>,
}

impl Task for ColdReadTask {
    fn run(&mut self, executor: &dyn Executor) -> Option<Instant> {
        self.cold_reads.run_one().then(|| executor.now())
    }

    fn notifier(&self) -> Option<Arc<Notifier>> {
        Some(Arc::clone(&self.notifier))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use super::*;
    use crate::sync::explored::explore;

    #[test]
    fn a_line_that_hangs_keeps_no_more_threads_than_its_share() {
        let reads = Arc::new(ColdReads::new(2, 1));
        let notifier = reads.serve();
        let done = Arc::new(AtomicUsize::new(0));
        let other_threads = Arc::clone(&reads);
        let read = |line, number| {
            let done = Arc::clone(&done);
            reads.push(line, move || done.store(number, Ordering::SeqCst));
        };
        let told = Arc::clone(&done);
        reads.push(0, move || {
            assert!(other_threads.run_one(), "the other line goes on");
            assert_eq!(told.load(Ordering::SeqCst), 3);
            assert!(!other_threads.run_one(), "this one has its share");
        });
        read(0, 2);
        read(1, 3);
        assert!(notifier.take());
        assert!(reads.run_one());
        assert_eq!(done.load(Ordering::SeqCst), 3);
        assert!(notifier.take(), "one more for the second");
        assert!(reads.run_one() && !reads.run_one());
        assert_eq!(done.load(Ordering::SeqCst), 2);
        assert!(!notifier.take(), "nothing is owed");
    }

    #[test]
    fn under_any_schedule_every_read_is_carried_out() {
        explore(|| {
            let reads = Arc::new(ColdReads::new(2, 1));
            let notifier = reads.serve();
            // Each notification gets one call on a thread of its own. If one is missing, the
            // dispatcher waits forever, which counts as a deadlock.
            let done = Arc::new(Mutex::new(0));
            let dispatcher = shuttle::thread::spawn({
                let reads = Arc::clone(&reads);
                let done = Arc::clone(&done);
                move || {
                    let mut threads = Vec::new();
                    while *done.lock() < 4 {
                        notifier.wait_until(Instant::now());
                        let reads = Arc::clone(&reads);
                        threads.push(shuttle::thread::spawn(move || reads.run_one()));
                    }
                    for thread in threads {
                        thread.join().unwrap();
                    }
                }
            });
            for line in [0, 0, 1, 0] {
                let done = Arc::clone(&done);
                let notifier = reads.serve();
                reads.push(line, move || {
                    let mut done = done.lock();
                    *done += 1;
                    if *done == 4 {
                        notifier.notify();
                    }
                });
            }
            dispatcher.join().unwrap();
            assert_eq!(*done.lock(), 4);
        });
    }
}
