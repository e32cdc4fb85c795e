//! Counts what was appended to a topic between times, without reading records.

use super::cutter::Cutter;
use crate::query::CutPoint;
use crate::{Brokers, StateError};

/// Returns the number of offsets that were appended between each two neighbours in `times_ms`,
/// which must be ascending. Offsets include transaction markers and compacted records.
pub fn activity(
    brokers: &mut dyn Brokers,
    topic: &str,
    times_ms: &[i64],
) -> Result<Vec<i64>, StateError> {
    let mut cutter = Cutter::new(brokers, topic)?;
    count_between(times_ms, |time_ms| {
        let positions = cutter.positions(|_| CutPoint::Time(time_ms))?;
        Ok(positions.iter().map(|position| position.offset).sum())
    })
}

/// Bisects the times, so that a quiet period needs no lookups.
fn count_between(
    times_ms: &[i64],
    mut total_at: impl FnMut(i64) -> Result<i64, StateError>,
) -> Result<Vec<i64>, StateError> {
    let [first_ms, .., last_ms] = *times_ms else {
        return Ok(Vec::new());
    };
    let mut counts = vec![0; times_ms.len() - 1];
    let mut ranges = vec![((0, total_at(first_ms)?), (counts.len(), total_at(last_ms)?))];
    while let Some((from @ (first, before), to @ (last, after))) = ranges.pop() {
        if last - first == 1 {
            counts[first] = (after - before).max(0);
        } else if after > before {
            let middle = first.midpoint(last);
            let middle = (middle, total_at(times_ms[middle])?);
            ranges.extend([(from, middle), (middle, to)]);
        }
    }
    Ok(counts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_append_is_counted_in_its_interval_and_quiet_ones_are_not_looked_up() {
        let appends = [0, 5, 10, 11, 635, 640, 641];
        let times = Vec::from_iter((0..=64).map(|step| step * 10));
        let mut lookups = 0;
        let counts = count_between(&times, |time_ms| {
            lookups += 1;
            Ok(appends.iter().filter(|at| **at <= time_ms).count() as i64)
        });
        let mut expected = vec![0; 64];
        (expected[0], expected[1], expected[63]) = (2, 1, 2);
        assert_eq!(counts.ok(), Some(expected));
        assert!(lookups < 16, "{lookups}");
    }
}
