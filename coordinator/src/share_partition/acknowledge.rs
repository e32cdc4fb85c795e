//! Applies the acknowledgements of one member for one partition, wholly or not at all.

use std::ops::Range;

use ottla_protocol::error::ErrorCode;
use ottla_protocol::types::Offset;

use super::{DeadLetterCause, InFlight, ShareLimits, State};
use crate::command::Refusal;

const GAP: i8 = 0;
const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;
const REJECT: i8 = 3;
const RENEW: i8 = 4;

/// The acknowledgement of consecutive offsets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Acknowledgement {
    pub first_offset: Offset,
    pub last_offset: Offset,
    /// Kafka's acknowledge types: one for all offsets, or one for each.
    pub types: Vec<i8>,
}

impl Acknowledgement {
    /// Splits the offsets into runs of one type.
    fn runs(&self) -> impl Iterator<Item = (Range<Offset>, i8)> {
        let mut first = self.first_offset;
        self.types.chunk_by(i8::eq).map(move |run| {
            let end = match self.types.len() {
                1 => self.last_offset.next(),
                _ => Offset(first.0.saturating_add(run.len() as i64)),
            };
            (std::mem::replace(&mut first, end)..end, run[0])
        })
    }
}

/// Checks the form of a partition's acknowledgements. `may_renew` says whether the request has the
/// flag that renewals need.
pub fn check_acknowledgements(all: &[Acknowledgement], may_renew: bool) -> Result<(), ErrorCode> {
    let last_type = if may_renew { RENEW } else { REJECT };
    let mut previous = Offset(-1);
    for one in all {
        let size = i128::from(one.last_offset.0) - i128::from(one.first_offset.0) + 1;
        let is_valid = size > 0
            && one.first_offset >= previous
            && (one.types.len() == 1 || one.types.len() as i128 == size)
            && one.types.iter().all(|it| (GAP..=last_type).contains(it));
        if !is_valid {
            return Err(ErrorCode::INVALID_REQUEST);
        }
        previous = one.last_offset;
    }
    Ok(())
}

fn wrong_state(message: &str) -> Refusal {
    Refusal::new(ErrorCode::INVALID_RECORD_STATE, message)
}

impl InFlight {
    /// Applies acknowledgements that have passed [`check_acknowledgements`]. Offsets below the
    /// start offset are ignored.
    pub fn acknowledge(
        &mut self,
        member: &str,
        all: &[Acknowledgement],
        limits: &ShareLimits,
        now_ms: i64,
    ) -> Result<(), Refusal> {
        let mut previous = None;
        for one in all.iter().filter(|one| one.last_offset >= self.start) {
            if previous.replace(one.last_offset) == Some(one.first_offset) {
                return Err(wrong_state("The request acknowledges a record twice."));
            }
            self.check_held(member, one)?;
            if !limits.allows_renew && one.types.contains(&RENEW) {
                return Err(wrong_state("The group does not allow renewing a lock."));
            }
        }
        let mut counts = self.counts;
        for (offsets, kind) in all.iter().flat_map(Acknowledgement::runs) {
            self.update(offsets, |delivery, size| {
                let size = size as u64;
                match kind {
                    ACCEPT => {
                        counts.accepted += size;
                        delivery.set(State::Acknowledged);
                    }
                    RELEASE => {
                        counts.released += size;
                        counts.limit_reached += size * u64::from(delivery.release(limits, now_ms));
                    }
                    REJECT => {
                        counts.rejected += size;
                        delivery.give_up(DeadLetterCause::Rejected, limits);
                    }
                    RENEW => {
                        counts.renewed += size;
                        if let State::Acquired { until_ms, .. } = &mut delivery.state {
                            *until_ms = now_ms.saturating_add(limits.lock_duration_ms.into());
                        }
                    }
                    _ => delivery.set(State::Archived),
                }
            });
        }
        self.counts = counts;
        Ok(())
    }

    fn check_held(&self, member: &str, one: &Acknowledgement) -> Result<(), Refusal> {
        if self.ranges.is_empty() {
            return Err(wrong_state("No record of the partition is in flight."));
        }
        if one.last_offset >= self.end_offset() {
            let message = "The request acknowledges records that were not handed out.";
            return Err(Refusal::new(ErrorCode::INVALID_REQUEST, message));
        }
        let ranges = self.ranges_from(one.first_offset);
        for (_, delivery) in ranges.take_while(|(offsets, _)| offsets.start <= one.last_offset) {
            match &delivery.state {
                state if state.is_held_by(member) => {}
                State::Acquired { .. } => {
                    return Err(wrong_state("Another member holds the record."));
                }
                _ => {
                    return Err(wrong_state(
                        "The record is not acquired. Its lock has expired, or it was \
                         acknowledged before.",
                    ));
                }
            }
        }
        Ok(())
    }
}
