//! A journal for the logs of a test, used the way a broker uses it.

use std::io;
use std::sync::Arc;

use ottla_storage::disk::MemoryDisk;
use ottla_storage::journal::{self, Journal, Replayed};
use ottla_storage::log::{FlushWork, Log};

/// With the smallest size a file holds one block, so every commit recycles.
pub(crate) const SIZES_BYTES: [u64; 3] = [8 << 10, 40 << 10, 300 << 10];

#[derive(Clone)]
pub(crate) struct Journaling {
    pub(crate) journal: Arc<Journal>,
    disk: MemoryDisk,
    size_bytes: u64,
}

impl Journaling {
    pub(crate) fn new(disk: &MemoryDisk, size_bytes: u64) -> Journaling {
        let journal = Journal::new(Arc::new(disk.clone()));
        journal.set_salt(disk.operations());
        journal.set_size_bytes(size_bytes);
        Journaling {
            journal: Arc::new(journal),
            disk: disk.clone(),
            size_bytes,
        }
    }

    pub(crate) fn of_seed(disk: &MemoryDisk, seed: u64) -> Journaling {
        Journaling::new(disk, SIZES_BYTES[(seed % 3) as usize])
    }

    pub(crate) fn attach(&self, log: &mut Log) {
        log.use_journal(Arc::clone(&self.journal));
    }

    /// Makes the logs durable, through the journal where possible. Returns how many logs used the
    /// journal.
    pub(crate) fn flush(&self, logs: &mut [&mut Log]) -> io::Result<usize> {
        let begin = |log: &&mut Log| {
            let work = log.begin_journal_flush(u32::MAX);
            work.unwrap_or_else(|| log.begin_flush())
        };
        let mut works: Vec<FlushWork> = logs.iter().map(begin).collect();
        let small = works.iter_mut().filter(|work| work.journal_bytes() > 0);
        let mut small: Vec<_> = small.collect();
        let committed = FlushWork::commit(&self.journal, &mut small)?;
        let taken = works.iter().filter(|work| work.is_journaled()).count();
        for (log, work) in logs.iter_mut().zip(works) {
            let result = if work.is_journaled() {
                Ok(())
            } else {
                work.run()
            };
            let kind = result.as_ref().err().map(io::Error::kind);
            log.finish_flush(work, result);
            kind.map_or(Ok(()), |kind| Err(io::Error::from(kind)))?;
        }
        // A broker may recycle late, in which case the next commit has to wait.
        if committed.sealed && self.disk.operations().is_multiple_of(2) {
            let _ = self.journal.recycle();
        }
        Ok(taken)
    }

    /// Replays the journal, as a broker does at startup before it opens any log.
    pub(crate) fn restart(&mut self) -> io::Result<Replayed> {
        let replayed = journal::replay(&self.disk)?;
        journal::remove_replayed(&self.disk, &replayed)?;
        *self = Journaling::new(&self.disk, self.size_bytes);
        Ok(replayed)
    }
}
