//! The period whose writes are undone, and the records that a replay of it needs.

use ottla_client::error::{Error, Outcome};
use ottla_state::topic::{ResolvedCut, State, window};
use ottla_state::{At, Brokers, Cut, Offsets, StateError, time_text};

/// A period has the records that are committed at `to`, but not yet at `from`.
#[derive(Clone)]
pub struct Period {
    pub from: ResolvedCut,
    pub to: ResolvedCut,
    /// The remarks for a user who may have meant other writes.
    pub(super) warnings: Vec<String>,
}

impl Period {
    /// Fails for a cut that only an archive has, because a replay needs every later record.
    pub fn resolve(
        brokers: &mut dyn Brokers,
        topic: &str,
        from: &At,
        to: &At,
    ) -> Result<Period, StateError> {
        let mut in_window = |at| match ResolvedCut::at(brokers, topic, at) {
            Ok(ResolvedCut {
                is_archived: true, ..
            })
            | Err(StateError::NotArchived { .. }) => Err(StateError::OutsideWindow {
                topic: topic.to_owned(),
                window: window(brokers, topic)?,
            }),
            cut => cut,
        };
        let mut period = Period {
            from: in_window(from)?,
            to: in_window(to)?,
            warnings: Vec::new(),
        };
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
            && let Ok(before) = ResolvedCut::at(brokers, topic, &At::Time(time_ms - 1))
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

    pub(super) fn check_order(&self) -> Outcome {
        let mut bases = self.from.bases().iter().zip(self.to.bases());
        let is_reversed = match self.from.time_ms.zip(self.to.time_ms) {
            Some((from_ms, to_ms)) => from_ms > to_ms,
            None => bases.any(|(from, to)| from.whole_to() > to.end),
        };
        if is_reversed {
            return Err(Error::invalid_input("the period ends before it begins"));
        }
        Ok(())
    }
}

/// Sets of records, each by partition.
pub(super) struct Records {
    /// The latest state, with the keys that have expired since the period began.
    pub(super) latest: State,
    /// The records below these offsets have expired.
    pub(super) log_starts: Vec<i64>,
    pub(super) ends_in_transaction: bool,
    pub(super) of_period: Vec<Offsets>,
    /// The records with which keys entered the period, as far as the keys were written since.
    pub(super) initial: Vec<Offsets>,
    /// The initial records, and all that were committed since.
    pub(super) replayed: Vec<Offsets>,
}

impl Records {
    pub(super) fn find(
        brokers: &mut dyn Brokers,
        period: &Period,
        prefix: &[u8],
    ) -> Outcome<Records> {
        let Period { from, to, .. } = period;
        let before = from.state(brokers, prefix)?;
        let first = before.resume().0;
        let at_end = to.with_starts_of(from).committed(brokers, &first)?;
        let now = ResolvedCut::at(brokers, &from.topic, &At::Latest)?;
        if now.topic_id != from.topic_id {
            return Err(StateError::UnknownTopic(now.topic).into());
        }
        let latest = now.with_starts_of(from).state(brokers, prefix)?;
        let at_latest = latest.cut.committed(brokers, &first)?;
        // This comes last, because it fails if compaction has passed the cut in the meantime.
        let at_start = from.committed(brokers, &first)?;
        let mut records = Records {
            log_starts: now.bases().iter().map(|basis| basis.start).collect(),
            latest,
            ends_in_transaction: at_end.iter().any(|it| !it.undecided.is_empty()),
            of_period: Vec::new(),
            initial: Vec::new(),
            replayed: Vec::new(),
        };
        for (at, committed) in at_latest.into_iter().enumerate() {
            let partition = at as i32;
            let mut since = committed.records;
            let mut initial = Offsets::default();
            // The topic may have gained partitions.
            if let Some(at_start) = at_start.get(at) {
                since = &since - &at_start.records;
                initial = before.offsets(partition) - records.latest.offsets(partition);
                // These may hide a record whose transaction was open when the period began.
                initial |= &(before.offsets(partition) & &at_start.records);
                initial |= &(before.tombstones(partition) & &at_start.records);
            }
            let of_period = at_end.get(at).map(|it| &it.records & &since);
            records.of_period.push(of_period.unwrap_or_default());
            since |= &initial;
            records.replayed.push(since);
            records.initial.push(initial);
        }
        Ok(records)
    }

    /// Returns the records whose transactions are open in the latest state.
    pub(super) fn undecided(&self) -> Vec<Offsets> {
        let partitions = 0..self.log_starts.len() as i32;
        partitions
            .map(|it| self.latest.undecided(it).clone())
            .collect()
    }
}
