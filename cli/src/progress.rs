//! A progress line on standard error, shown only if that is a terminal.

use std::io::{self, IsTerminal as _, Write as _};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_millis(250);
const BAR_WIDTH: usize = 25;

static IS_SHOWN: AtomicBool = AtomicBool::new(false);

/// A progress bar. Dropping it erases the line.
pub(crate) struct Meter {
    /// When the line was last drawn. `None` if standard error is not a terminal.
    shown: Option<Mutex<Instant>>,
}

impl Meter {
    pub(crate) fn new() -> Meter {
        Meter {
            shown: io::stderr().is_terminal().then(|| Instant::now().into()),
        }
    }

    pub(crate) fn show(&self, doing: &str, done: u64, total: u64) {
        let shown = self.shown.as_ref().and_then(|shown| shown.lock().ok());
        let Some(mut shown) = shown.filter(|shown| shown.elapsed() >= INTERVAL) else {
            return;
        };
        *shown = Instant::now();
        let percent = (done.saturating_mul(100) / total.max(1)).min(100) as usize;
        let bar = "#".repeat(percent * BAR_WIDTH / 100);
        let line = format!("\r\x1b[K[{bar:BAR_WIDTH$}] {percent:3}% {doing}\r");
        let mut terminal = io::stderr().lock();
        IS_SHOWN.store(true, Ordering::Relaxed);
        let _write_error = terminal.write_all(line.as_bytes());
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        clear_progress();
    }
}

/// Erases the progress line. Call it before writing anything else to the terminal.
pub(crate) fn clear_progress() {
    if IS_SHOWN.swap(false, Ordering::Relaxed) {
        let _write_error = io::stderr().write_all(b"\r\x1b[K");
    }
}
