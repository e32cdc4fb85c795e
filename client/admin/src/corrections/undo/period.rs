//! The period whose writes are undone.

use ottla_client::error::{Error, Outcome};
use ottla_state::topic::{ResolvedCut, window};
use ottla_state::{At, Brokers, Cut, StateError, time_text};

use super::choice::Choice;

/// A period has the records that are committed at `to`, but not yet at `from`.
#[derive(Clone)]
pub struct Period {
    pub from: ResolvedCut,
    pub to: ResolvedCut,
    /// The period ends at the present, so another run would also cover its open transactions.
    pub(super) is_open_ended: bool,
    /// The remarks for a user who may have meant other writes.
    pub(super) warnings: Vec<String>,
}

impl Period {
    /// Resolves the period in each topic.
    pub fn resolve(
        brokers: &mut dyn Brokers,
        topics: &[String],
        [from, to]: [&At; 2],
        choice: &Choice,
    ) -> Result<Vec<Period>, StateError> {
        let is_open_ended = *to == At::Latest && choice.names_writer();
        let mut cuts = [from.clone(), to.clone()];
        // All topics get the same times, so that the period has each transaction in all or none.
        if let [first, _, ..] = topics {
            let now_ms = window(brokers, first)?.to_ms;
            cuts = cuts.map(|at| match at {
                At::Latest => At::Time(now_ms),
                At::Age(age_ms) => At::Time(now_ms.saturating_sub(age_ms)),
                at => at,
            });
        }
        let [from, to] = &cuts;
        let resolve = |topic: &String| {
            Ok(Period {
                is_open_ended,
                ..Period::in_topic(brokers, topic, from, to, choice)?
            })
        };
        topics.iter().map(resolve).collect()
    }

    fn in_topic(
        brokers: &mut dyn Brokers,
        topic: &str,
        from: &At,
        to: &At,
        choice: &Choice,
    ) -> Result<Period, StateError> {
        let start = ResolvedCut::partial_at(brokers, topic, from)?;
        let resolve_end = match start.is_archived {
            true => ResolvedCut::partial_at,
            false => ResolvedCut::in_logs,
        };
        let mut period = Period {
            from: start,
            to: resolve_end(brokers, topic, to)?,
            is_open_ended: false,
            warnings: Vec::new(),
        };
        // A mistyped date must not delete every key.
        if !choice.names_writer() && period.begins_before_topic(brokers)? {
            return Err(StateError::OutsideWindow {
                topic: topic.to_owned(),
                window: window(brokers, topic)?,
            });
        }
        // Elsewhere an omitted partition counts as empty, which would undo its whole history.
        let count = period.from.bases().len();
        if let At::Offsets(Cut(named)) = from
            && named.len() < count
        {
            let named = named.len();
            return Err(StateError::Partitions { named, count });
        }
        if period.from.by_timestamps || period.to.by_timestamps {
            let warning = "append times are not known, so the period is based on timestamps";
            period.warnings.push(warning.to_owned());
        }
        // A user who copies the time of a faulty write expects that write to be undone.
        if let At::Time(time_ms) = *from
            && let Ok(before) = ResolvedCut::partial_at(brokers, topic, &At::Time(time_ms - 1))
            && before.is_archived == period.from.is_archived
            && before.is_partial() == period.from.is_partial()
            && before != period.from
        {
            period.warnings.push(format!(
                "the writes at exactly {} are not undone; a period from {} includes them",
                time_text(time_ms),
                time_text(time_ms - 1)
            ));
        }
        Ok(period)
    }

    fn begins_before_topic(&self, brokers: &mut dyn Brokers) -> Result<bool, StateError> {
        let Some(time_ms) = self.from.time_ms.filter(|_| self.from.is_partial()) else {
            return Ok(false);
        };
        let positions = self.from.positions(brokers, &self.from.offsets().0)?;
        let mut created = positions.iter().map(|it| it.bounds.created_ms);
        Ok(created.all(|created_ms| created_ms > Some(time_ms)))
    }

    /// Whether the logs have every record that an undo of this period can need.
    pub(super) fn is_in_window(&self) -> bool {
        !self.from.is_archived && !self.from.is_partial()
    }
}

/// Refuses a period that ends before it begins.
pub(crate) fn check_order(from: &ResolvedCut, to: &ResolvedCut) -> Outcome {
    let mut bases = from.bases().iter().zip(to.bases());
    let is_reversed = match from.time_ms.zip(to.time_ms) {
        Some((from_ms, to_ms)) => from_ms > to_ms,
        None => bases.any(|(from, to)| from.whole_to() > to.end),
    };
    if is_reversed {
        return Err(Error::invalid_input("the period ends before it begins"));
    }
    Ok(())
}
