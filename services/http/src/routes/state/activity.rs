//! The write activity of a topic over time, for a timeline of its states.

use axum::Json;
use ottla_state::topic::{self, window};
use ottla_state::{Brokers, StateError};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::input::{Path, Query, within};
use crate::problem::Answer;
use crate::rebuilds::{Rebuild, Step};

const INTERVALS_MAX: u32 = 200;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Period {
    /// The start, in milliseconds since 1970. It is limited to the topic's window, which is also
    /// the default.
    from_ms: Option<i64>,
    /// The end, likewise.
    to_ms: Option<i64>,
    /// The number of equal intervals into which the period is divided. The default is 60.
    #[schemars(range(min = 1, max = 200))]
    intervals: Option<u32>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Activity {
    from_ms: i64,
    to_ms: i64,
    /// The time of the oldest cut that the brokers' logs can rebuild.
    oldest_ms: i64,
    /// The time of the newest cut.
    newest_ms: i64,
    /// Whether older cuts are looked up in the archive.
    has_archive: bool,
    /// The number of offsets that were appended in each interval. It includes transaction markers,
    /// and records that were aborted or have been compacted.
    appended: Vec<i64>,
}

pub(crate) async fn activity(
    Path(topic): Path<String>,
    Query(period): Query<Period>,
    mut rebuild: Rebuild,
) -> Answer<Json<Activity>> {
    let intervals = i64::from(within(
        "intervals",
        period.intervals.unwrap_or(60),
        1..=INTERVALS_MAX,
    )?);
    let work = rebuild.step(Step::Key, move |brokers| {
        let window = window(brokers, &topic)?;
        // A cut at the brokers' current time is not complete yet.
        let newest_ms = window.to_ms - 1;
        let oldest_ms = match window.from_ms {
            // A link's copy does not know when its source was created.
            0 => before_first_append(brokers, &topic, newest_ms)?,
            from_ms => from_ms.min(newest_ms),
        };
        let to_ms = period
            .to_ms
            .unwrap_or(newest_ms)
            .clamp(oldest_ms, newest_ms);
        let from_ms = period.from_ms.unwrap_or(oldest_ms).clamp(oldest_ms, to_ms);
        let time_ms = |step| from_ms + (to_ms - from_ms) * step / intervals;
        let mut times_ms = Vec::from_iter((0..=intervals).map(time_ms));
        // The first interval includes its start.
        times_ms[0] -= 1;
        let appended = topic::activity(brokers, &topic, &times_ms)?;
        Ok(Json(Activity {
            from_ms,
            to_ms,
            oldest_ms,
            newest_ms,
            has_archive: window.has_archive,
            appended,
        }))
    });
    work.await
}

/// Returns a time up to a second before the topic's first record, or before `newest_ms`.
fn before_first_append(
    brokers: &mut dyn Brokers,
    topic: &str,
    newest_ms: i64,
) -> Result<i64, StateError> {
    let mut before_ms = 0;
    let mut after_ms = newest_ms;
    while after_ms - before_ms > 1_000 {
        let middle_ms = before_ms.midpoint(after_ms);
        match topic::activity(brokers, topic, &[before_ms, middle_ms])?[..] {
            [0] => before_ms = middle_ms,
            _ => after_ms = middle_ms,
        }
    }
    Ok(before_ms)
}
