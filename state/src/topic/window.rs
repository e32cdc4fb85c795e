//! The range of cuts that a topic's logs can rebuild exactly, and the validation of a cut against
//! it.

use serde::{Deserialize, Serialize};

use super::cutter::Cutter;
use crate::query::{Basis, Bounds, CutPoint, CutPosition};
use crate::{Brokers, Cut, StateError};

/// The cuts that can be rebuilt exactly, by offsets and by time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Window {
    pub from: Cut,
    pub from_ms: i64,
    pub to: Cut,
    pub to_ms: i64,
    /// Older cuts are looked up in the cluster's archive.
    pub has_archive: bool,
}

impl Window {
    pub(super) fn of(positions: &[CutPosition]) -> Window {
        let all = || positions.iter().map(|position| &position.bounds);
        // Partitions that were added later were empty until then.
        let created_ms = all().map(|one| one.created_ms).min().flatten();
        let removed_ms = all().filter_map(|one| one.kept().window_ms).max();
        let least = |one: &Bounds| one.kept().window_offset;
        Window {
            from: Cut(all().map(least).collect()),
            from_ms: created_ms.max(removed_ms).unwrap_or(0),
            to: Cut(all().map(|one| one.high_watermark).collect()),
            to_ms: all().map(|one| one.now_ms).min().unwrap_or(0),
            has_archive: all().all(|one| one.has_archive),
        }
    }
}

pub fn window(brokers: &mut dyn Brokers, topic: &str) -> Result<Window, StateError> {
    let positions = Cutter::new(brokers, topic)?.positions(|_| CutPoint::Latest)?;
    Ok(Window::of(&positions))
}

pub(super) fn check(
    topic: &str,
    positions: &[CutPosition],
    time_ms: Option<i64>,
    bases: &[Basis],
) -> Result<(), StateError> {
    let window = Window::of(positions);
    let now_ms = window.to_ms;
    if let Some(time_ms) = time_ms.filter(|time_ms| *time_ms >= now_ms) {
        return Err(StateError::Future { time_ms, now_ms });
    }
    let ends = bases.iter().map(|basis| basis.end);
    for (partition, (offset, &end)) in (0..).zip(ends.zip(&window.to.0)) {
        if offset > end {
            return Err(StateError::BeyondEnd {
                partition,
                offset,
                end,
            });
        }
    }
    // A partition that was added later is cut at offset 0, below which nothing can be missing.
    let lacks = |(basis, position): (&Basis, &CutPosition)| {
        let kept = position.bounds.kept();
        basis.end > 0 && (basis.end < kept.window_offset || basis.whole_to() < kept.exact_from)
    };
    let is_too_old = time_ms.is_some_and(|time_ms| time_ms < window.from_ms)
        || bases.iter().zip(positions).any(lacks);
    if is_too_old {
        Err(StateError::OutsideWindow {
            topic: topic.to_owned(),
            window,
        })
    } else {
        Ok(())
    }
}
