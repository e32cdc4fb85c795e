//! The rate limit on repeated warnings. Each call site may log a few warnings or errors per time
//! window. Suppressed lines are counted, and the count is reported with the next line that is
//! written.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use tracing::{Event, Level, Metadata};
use tracing_subscriber::layer::{Context, Filter};

use crate::observe::log_rate_limiter::Window;

const LINES_PER_WINDOW: u32 = 10;

/// A call site, as file and line.
type CallSite = (&'static str, u32);

/// The recent warning count of each call site. Its size is bounded by the number of call sites.
#[derive(Debug, Default)]
pub(super) struct Repeats {
    windows: Mutex<BTreeMap<CallSite, Window>>,
}

impl Repeats {
    /// Whether a line from this call site may be written now.
    fn admit(&self, call_site: CallSite, now: Instant) -> bool {
        let mut windows = self.windows.lock();
        let window = windows.entry(call_site).or_default();
        window.admit(now, LINES_PER_WINDOW)
    }

    /// Returns and resets the number of unreported suppressed lines for this call site.
    pub(super) fn take_suppressed(&self, metadata: &Metadata<'_>) -> u64 {
        let Some(call_site) = call_site_of(metadata) else {
            return 0;
        };
        let mut windows = self.windows.lock();
        windows
            .get_mut(&call_site)
            .map_or(0, Window::take_suppressed)
    }
}

/// Returns the call site of a warning or error. Other levels are not rate limited, because the
/// operator chooses whether to enable them.
fn call_site_of(metadata: &Metadata<'_>) -> Option<CallSite> {
    if *metadata.level() > Level::WARN {
        return None;
    }
    // The callsite's metadata is static, so its file name is too.
    let file = metadata.callsite().0.metadata().file()?;
    Some((file, metadata.line()?))
}

/// The subscriber's filter that applies the rate limit.
pub(super) struct Limit(pub(super) Arc<Repeats>);

impl<S> Filter<S> for Limit {
    fn enabled(&self, _: &Metadata<'_>, _: &Context<'_, S>) -> bool {
        true
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "log rate limiting uses real time"
    )]
    fn event_enabled(&self, event: &Event<'_>, _: &Context<'_, S>) -> bool {
        match call_site_of(event.metadata()) {
            Some(call_site) => self.0.admit(call_site, Instant::now()),
            None => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observe::log_rate_limiter::INTERVAL;

    #[test]
    fn a_place_says_a_few_lines_per_window_and_counts_the_rest() {
        let repeats = Repeats::default();
        let start = Instant::now();
        let admitted = (0..100)
            .filter(|_| repeats.admit(("a.rs", 1), start))
            .count();
        assert_eq!(admitted, LINES_PER_WINDOW as usize);
        assert!(
            repeats.admit(("a.rs", 2), start),
            "another place is not concerned"
        );
        assert!(!repeats.admit(("a.rs", 1), start + INTERVAL / 2));
        assert!(repeats.admit(("a.rs", 1), start + INTERVAL));
        let mut windows = repeats.windows.lock();
        assert_eq!(windows.get_mut(&("a.rs", 1)).unwrap().take_suppressed(), 91);
    }
}
