//! Converts between append times and offsets, using the heads of a partition's objects.

use std::ops::Range;
use std::sync::Arc;

use ottla_state::Refusal;
use ottla_state_engine::partition::{Source, first_younger};
use ottla_storage::log::Span;

use super::backups::try_partition_point;
use super::cache::Summary;
use super::log::{Log, among};
use crate::catalog::Part;

impl Log<'_> {
    /// Returns the part's summary, or `None` if the part is a hole or is damaged.
    pub(super) fn summary(&self, part: &Part) -> Result<Option<Arc<Summary>>, Refusal> {
        self.reached(part.offsets().start)?;
        match part {
            Part::Object(object) => self
                .cache
                .summary(object)
                .map_err(|error| self.refusal(error)),
            Part::Hole(_) => Ok(None),
        }
    }

    fn spans(&self, part: &Part) -> Result<Vec<Span>, Refusal> {
        match (part, self.summary(part)?) {
            (Part::Object(one), Some(_)) => self.cache.spans(one).map_err(|why| self.refusal(why)),
            _ => Ok(Vec::new()),
        }
    }

    fn first_span(&self, parts: &[Part]) -> Result<Option<Span>, Refusal> {
        for part in parts {
            if let Some(span) = self.summary(part)?.and_then(|summary| summary.first) {
                return Ok(Some(span));
            }
        }
        Ok(None)
    }

    /// Returns the range of offsets whose position relative to `time_ms` is unknown. Records before
    /// the range were appended by `time_ms`, and records after it were appended later.
    pub(super) fn untimed_at(&self, time_ms: i64) -> Result<Range<i64>, Refusal> {
        let parts = self.parts()?;
        let is_before = |span: &Span| span.time_ms <= time_ms;
        let begun = try_partition_point(parts.len(), |at| {
            Ok(self
                .first_span(&parts[at..])?
                .as_ref()
                .is_some_and(is_before))
        })?;
        let spans = parts[..begun].last().map(|part| self.spans(part));
        let spans = spans.transpose()?.unwrap_or_default();
        let (before, after) = spans.split_at(spans.partition_point(is_before));
        let next = match after.first() {
            Some(next) => Some(*next),
            None => self.first_span(&parts[begun..])?,
        };
        let most = next.map_or(self.marks.end, |next| next.from.0.min(self.marks.end));
        let least = before.last().map_or(0, |last| last.end.0);
        // Each recorded deletion or compaction also shows the log end offset at the time when it
        // happened.
        let mut bounds = vec![self.marks.deletion];
        for part in among(&parts, &(least..most)) {
            match self.summary(part)? {
                Some(summary) => bounds.extend(summary.compacted.iter().map(|(_, bound)| *bound)),
                None => self.skip_part(part),
            }
        }
        bounds.retain(|bound| bound.time_ms.is_some_and(|at| at <= time_ms));
        Ok(bounds
            .iter()
            .map(|bound| bound.cut.0)
            .fold(least, i64::max)
            .min(most)..most)
    }

    /// Chooses the cut within `untimed`. The flag is true if record timestamps had to be used. At
    /// the backup's own time all of these records existed, whatever their timestamps say.
    pub(super) fn choose(
        &self,
        time_ms: i64,
        untimed: &Range<i64>,
    ) -> Result<(i64, bool), Refusal> {
        if untimed.is_empty() || time_ms >= self.until_ms {
            Ok((untimed.end, false))
        } else {
            Ok((first_younger(self, untimed, time_ms)?, true))
        }
    }

    /// Returns the append times of `offsets`, which must be ascending.
    pub(super) fn times_of(&self, offsets: &[i64]) -> Result<Vec<Option<i64>>, Refusal> {
        let parts = self.parts()?;
        let mut times = Vec::with_capacity(offsets.len());
        let place = |offset: &i64| parts.partition_point(|part| part.offsets().end <= *offset);
        for near in offsets.chunk_by(|one, next| place(one) == place(next)) {
            let spans = parts.get(place(&near[0])).map(|part| self.spans(part));
            let spans = spans.transpose()?.unwrap_or_default();
            times.extend(near.iter().map(|offset| {
                let span = spans.get(spans.partition_point(|span| span.end.0 <= *offset))?;
                (span.from.0 <= *offset).then_some(span.time_ms)
            }));
        }
        Ok(times)
    }
}
