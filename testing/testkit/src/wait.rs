//! Polling helpers that wait for another process or thread.
//!
//! The single timeout only ends a test that would otherwise hang. It is not an assertion about
//! speed. Tests do not call `thread::sleep`: they poll, or use [`pace`] or [`let_pass`].

use anyhow::{Result, ensure};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

pub const TIMEOUT: Duration = Duration::from_secs(120);

/// Retries until the result is `Some` or the timeout expires. The pause grows to 100 ms, because
/// many attempts start a process.
fn poll<T>(mut attempt: impl FnMut() -> Option<T>) -> Option<T> {
    let (began, mut pause) = (Instant::now(), Duration::from_millis(5));
    loop {
        let found = attempt();
        if found.is_some() || began.elapsed() > TIMEOUT {
            return found;
        }
        std::thread::sleep(pause);
        pause = (pause * 3 / 2).min(Duration::from_millis(100));
    }
}

/// Polls `look` until it returns `Some`. Panics on timeout.
#[track_caller]
pub fn until_some<T>(look: impl FnMut() -> Option<T>) -> T {
    poll(look).expect("the test waited in vain")
}

/// Polls until the condition holds. Panics on timeout.
#[track_caller]
pub fn until(mut holds: impl FnMut() -> bool) {
    until_some(|| holds().then_some(()));
}

/// Polls until the condition holds. Fails on timeout or on the condition's first error.
pub fn until_true(what: &str, mut holds: impl FnMut() -> Result<bool>) -> Result<()> {
    let outcome = poll(|| Some(holds()).filter(|outcome| !matches!(outcome, Ok(false))));
    ensure!(outcome.transpose()?.is_some(), "waited in vain: {what}");
    Ok(())
}

/// Retries `attempt` until it succeeds. Returns its last error on timeout.
pub fn eventually<T>(mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    poll(|| attempt().ok()).map_or_else(attempt, Ok)
}

/// Pauses between two steps of a load or two measurements. No check may depend on the pause.
pub fn pace(pause: Duration) {
    std::thread::sleep(pause);
}

/// Lets at least `time` pass where time itself is the subject: two timestamps must differ, a fault
/// has a duration, or a kill comes at a seeded moment. It shows nothing about other processes.
pub fn let_pass(time: Duration) {
    std::thread::sleep(time);
}

/// Sets a flag when it is dropped. A scope waits for its threads even after a panic, so a failed
/// test would hang if only its last line told them to stop.
#[derive(Debug)]
pub struct SetOnDrop<'a>(pub &'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}
