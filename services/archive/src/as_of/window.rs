//! Finds the oldest and the newest exact cut of an archived topic. Each is found by trying a time
//! and stepping past its flaws, so a reported cut can always be read. Cuts between the two may
//! still be inexact.

use ottla_state::topic::Window;
use ottla_state::{Cut, StateError};

use super::backups::deletion;
use super::cut::{CutFinder, Flaw};
use super::failed;
use crate::format::Topic;

impl CutFinder<'_> {
    pub(super) fn window(&self) -> Result<Option<Window>, StateError> {
        let topic = self.backups.last;
        let Some((from_ms, from)) = self.seek(self.oldest_ms(), 1)? else {
            return Ok(None);
        };
        let (to_ms, to) = self
            .seek(topic.until_ms, -1)?
            .unwrap_or_else(|| (from_ms, from.clone()));
        Ok(Some(Window {
            from,
            from_ms,
            to,
            to_ms,
            has_archive: false,
        }))
    }

    /// Searches for an exact cut starting at `time_ms`: forwards if `step_ms` is 1, backwards if it
    /// is -1.
    fn seek(&self, mut time_ms: i64, mut step_ms: i64) -> Result<Option<(i64, Cut)>, StateError> {
        let life = self.oldest_ms()..=self.backups.last.until_ms;
        while life.contains(&time_ms) {
            let found = self.by_time(time_ms)?;
            let past_ms = match found.flaws.first() {
                None => {
                    let ends = found.cut.bases.iter().map(|basis| basis.end);
                    return Ok(Some((time_ms, Cut(ends.collect()))));
                }
                Some(Flaw {
                    between_ms: Some((last_ms, next_ms)),
                    ..
                }) => *if step_ms > 0 { next_ms } else { last_ms },
                Some(flaw) if flaw.offsets.is_empty() => time_ms,
                Some(flaw) if step_ms > 0 => self.after(&found.topic, flaw)?.max(time_ms),
                Some(flaw) => self.before(&found.topic, flaw)?.min(time_ms),
            };
            if past_ms == time_ms {
                // A commit is in progress and its duration is unknown, so take exponentially
                // growing steps.
                time_ms = time_ms.saturating_add(step_ms);
                step_ms = step_ms.saturating_mul(2);
            } else {
                time_ms = past_ms;
            }
        }
        Ok(None)
    }

    /// Returns the time from which cuts no longer need the records of `flaw`: when retention
    /// removes them, or the partition is copied again in a new generation.
    fn after(&self, topic: &Topic, flaw: &Flaw) -> Result<i64, StateError> {
        let generation = |one: &Topic| one.offsets(flaw.partition).generation;
        let sides = self.backups.split(|one| {
            generation(one) <= generation(topic)
                && deletion(one, flaw.partition).below.0 < flaw.offsets.end
        });
        let ended_ms = match sides.map_err(failed)? {
            [Some(last), Some(next)] if generation(&next) > generation(topic) => {
                Some(last.until_ms + 1)
            }
            [_, next] => next.and_then(|next| deletion(&next, flaw.partition).time_ms),
        };
        Ok(ended_ms
            .into_iter()
            .chain(flaw.until_ms)
            .min()
            .unwrap_or(i64::MAX))
    }

    /// Returns a time before the flaw: the last backup without it, or just before the append of the
    /// last record that precedes it.
    fn before(&self, topic: &Topic, flaw: &Flaw) -> Result<i64, StateError> {
        let partition = flaw.partition;
        let first = flaw.offsets.start;
        let reach = |one: &Topic| {
            (
                one.offsets(partition).generation,
                one.offsets(partition).end,
            )
        };
        let sides = self
            .backups
            .split(|one| reach(one) <= (reach(topic).0, first));
        let [last, _] = sides.map_err(failed)?;
        let times = self.in_log(topic, partition, |log| log.times_of(&[first - 1]))?;
        let times = times.into_iter().flatten().map(|time_ms| time_ms - 1);
        Ok(times
            .chain(last.map(|last| last.until_ms))
            .max()
            .unwrap_or(i64::MIN))
    }
}
