//! Waiting for something that another process or thread does.
//!
//! The one time limit only ends a test that would hang. It says nothing about speed.

use anyhow::{Result, ensure};
use std::time::{Duration, Instant};

pub const PATIENCE: Duration = Duration::from_secs(120);

/// Tries until the result is `Some` or the patience is over. The pauses grow to 100 ms, because
/// many attempts start a process.
fn poll<T>(mut attempt: impl FnMut() -> Option<T>) -> Option<T> {
    let (began, mut pause) = (Instant::now(), Duration::from_millis(5));
    loop {
        let found = attempt();
        if found.is_some() || began.elapsed() > PATIENCE {
            return found;
        }
        std::thread::sleep(pause);
        pause = (pause * 3 / 2).min(Duration::from_millis(100));
    }
}

/// Panics if `look` never finds anything.
#[track_caller]
pub fn until_some<T>(look: impl FnMut() -> Option<T>) -> T {
    poll(look).expect("the test waited in vain")
}

/// Panics if the condition never holds.
#[track_caller]
pub fn until(mut holds: impl FnMut() -> bool) {
    until_some(|| holds().then_some(()));
}

/// Fails if the condition never holds, or at its first error.
pub fn until_true(what: &str, mut holds: impl FnMut() -> Result<bool>) -> Result<()> {
    let outcome = poll(|| Some(holds()).filter(|outcome| !matches!(outcome, Ok(false))));
    ensure!(outcome.transpose()?.is_some(), "waited in vain: {what}");
    Ok(())
}

/// The first success of `attempt`, or its last error.
pub fn eventually<T>(mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    poll(|| attempt().ok()).map_or_else(attempt, Ok)
}
