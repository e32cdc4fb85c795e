//! Runs reads and commands on a shard: first the operation under the shard's lock, then its effects
//! without the lock.

use std::time::Instant;

use ottla_protocol::types::Offset;

use super::shard::ShardState;
use super::writer::Flush;
use super::{Coordinator, CoordinatorRuntime, LogWriter, Shard};

/// The result of an operation. A client may see it once the shard is committed up to `end`.
pub struct CoordinatorResult<T> {
    pub result: T,
    pub end: Offset,
}

/// A locked shard, and the effects to apply when the lock is released.
pub struct Operation<'a, C: Coordinator> {
    pub(crate) runtime: &'a CoordinatorRuntime<C>,
    pub(crate) shard: &'a Shard<C>,
    pub(crate) state: &'a mut ShardState<C>,
    pub(crate) now: Instant,
    pub(crate) effects: C::Effects,
    /// The next deadline of the state machine, if the timer task has to be rescheduled for it.
    pub(super) deadline_ms: Option<i64>,
    has_appended: bool,
}

impl<C: Coordinator> Operation<'_, C> {
    /// Runs a command on the state machine. All later responses of the shard wait until the
    /// command's records are committed.
    pub(crate) fn execute<T>(
        &mut self,
        command: impl FnOnce(&mut C::Machine, &mut C::Context<'_>) -> T,
    ) -> T {
        self.execute_with(Flush::Now, command)
    }

    /// Runs a command whose records may be lost. No response waits for them, and they are synced
    /// together with the next records.
    pub(crate) fn execute_lazily<T>(
        &mut self,
        command: impl FnOnce(&mut C::Machine, &mut C::Context<'_>) -> T,
    ) -> T {
        self.execute_with(Flush::Later, command)
    }

    fn execute_with<T>(
        &mut self,
        flush: Flush,
        command: impl FnOnce(&mut C::Machine, &mut C::Context<'_>) -> T,
    ) -> T {
        C::prepare(self);
        let mut writer = LogWriter::new(&self.runtime.resources, self.shard, self.now, flush);
        let result = C::run_command(self, &mut writer, command);
        match writer.end() {
            Some(end) if flush == Flush::Now => self.appended(end),
            Some(_) => self.has_appended = true,
            None => {}
        }
        self.deadline_ms = C::next_deadline_ms(&self.state.machine);
        result
    }

    /// Records that the log now ends at `end`.
    pub(crate) fn appended(&mut self, end: Offset) {
        self.state.end = end;
        self.has_appended = true;
    }
}

impl<C: Coordinator> CoordinatorRuntime<C> {
    /// Runs one command on the state machine of `shard`.
    pub fn write<T>(
        &self,
        shard: &Shard<C>,
        now: Instant,
        command: impl FnOnce(&mut C::Machine, &mut C::Context<'_>) -> T,
    ) -> CoordinatorResult<T> {
        self.with_shard(shard, now, |operation| operation.execute(command))
    }

    /// Reads the state machine of `shard`.
    pub fn read<T>(
        &self,
        shard: &Shard<C>,
        read: impl FnOnce(&C::Machine) -> T,
    ) -> CoordinatorResult<T> {
        self.with_shard(shard, self.resources.clock.now(), |operation| {
            C::prepare(operation);
            read(&operation.state.machine)
        })
    }

    /// Runs `body` under the lock of `shard`, and applies its effects after releasing the lock.
    pub(crate) fn with_shard<T>(
        &self,
        shard: &Shard<C>,
        now: Instant,
        body: impl FnOnce(&mut Operation<'_, C>) -> T,
    ) -> CoordinatorResult<T> {
        let mut state = shard.lock();
        let mut operation = Operation {
            runtime: self,
            shard,
            state: &mut state,
            now,
            effects: C::Effects::default(),
            deadline_ms: None,
            has_appended: false,
        };
        let result = body(&mut operation);
        let Operation {
            effects,
            deadline_ms,
            has_appended,
            ..
        } = operation;
        let end = state.end;
        drop(state);
        C::apply_effects(self, shard, effects);
        if has_appended {
            self.state_store.changed();
        }
        if let Some(deadline_ms) = deadline_ms {
            self.timer.schedule(self.time.instant(deadline_ms));
        }
        CoordinatorResult { result, end }
    }
}
