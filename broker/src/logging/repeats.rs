//! The rate limit on repeated warnings. Each call site may log a few warnings or errors per time
//! window. Suppressed lines are counted, and the count is reported with the next line that is
//! written.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tracing::{Event, Level, Metadata};
use tracing_subscriber::layer::{Context, Filter};

const WINDOW: Duration = Duration::from_secs(10);
const LINES_PER_WINDOW: u32 = 10;

/// A call site, as file and line.
type CallSite = (&'static str, u32);

#[derive(Debug)]
struct Window {
    since: Instant,
    said: u32,
    left_out: u64,
    /// Lines suppressed in earlier windows that have not been reported yet.
    untold: u64,
}

/// The recent warning count of each call site. Its size is bounded by the number of call sites.
#[derive(Debug, Default)]
pub(super) struct Repeats {
    windows: Mutex<BTreeMap<CallSite, Window>>,
}

impl Repeats {
    /// Whether a line from this call site may be written now.
    fn admit(&self, place: CallSite, now: Instant) -> bool {
        let mut windows = self.windows.lock();
        let fresh = Window {
            since: now,
            said: 0,
            left_out: 0,
            untold: 0,
        };
        let window = windows.entry(place).or_insert(fresh);
        if now.saturating_duration_since(window.since) >= WINDOW {
            let untold = window.untold + window.left_out;
            *window = Window {
                since: now,
                said: 0,
                left_out: 0,
                untold,
            };
        }
        if window.said < LINES_PER_WINDOW {
            window.said += 1;
            return true;
        }
        window.left_out += 1;
        false
    }

    /// Returns and resets the number of unreported suppressed lines for this call site.
    pub(super) fn take_suppressed(&self, metadata: &Metadata<'_>) -> u64 {
        let Some(place) = place_of(metadata) else {
            return 0;
        };
        let mut windows = self.windows.lock();
        windows
            .get_mut(&place)
            .map_or(0, |window| std::mem::take(&mut window.untold))
    }
}

/// Returns the call site of a warning or error. Other levels are not rate limited, because the
/// operator chooses whether to enable them.
fn place_of(metadata: &Metadata<'_>) -> Option<CallSite> {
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
        match place_of(event.metadata()) {
            Some(place) => self.0.admit(place, Instant::now()),
            None => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
        assert!(!repeats.admit(("a.rs", 1), start + WINDOW / 2));
        assert!(repeats.admit(("a.rs", 1), start + WINDOW));
        assert_eq!(repeats.windows.lock()[&("a.rs", 1)].untold, 91);
    }
}
