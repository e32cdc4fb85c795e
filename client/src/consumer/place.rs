//! A position in a topic as the user writes it, for where reading starts or stops.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use crate::cluster::Cluster;
use crate::cluster::offsets::{At, EARLIEST, LATEST, Leaders};
use crate::error::{Error, Outcome};
use crate::values::{epoch_ms, time_ms_or};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ReadPosition {
    #[default]
    Start,
    End,
    Offset(i64),
    /// This many records before the end of each partition.
    Last(i64),
    TimeMs(i64),
}

impl ReadPosition {
    /// The stop position of a read that has no end.
    pub const NEVER: Self = Self::Offset(i64::MAX);

    pub fn parse(text: &str, now: SystemTime) -> Outcome<Self> {
        match text {
            "start" | "beginning" | "earliest" => return Ok(Self::Start),
            "end" | "latest" => return Ok(Self::End),
            _ => {}
        }
        match text.parse::<i64>() {
            Ok(offset) if offset >= 0 => Ok(Self::Offset(offset)),
            Ok(back) => Ok(Self::Last(back.saturating_neg())),
            Err(_) => {
                let others = "start, end, an offset, -10 for the last ten records";
                time_ms_or(text, now, "not a position in a topic", others).map(Self::TimeMs)
            }
        }
    }

    /// Parses a stop position. A time must be in the past.
    pub fn parse_until(text: &str, now: SystemTime) -> Outcome<Self> {
        match Self::parse(text, now)? {
            Self::TimeMs(time) if time > epoch_ms(now) => {
                Err(Error::invalid_input(format!("\"{text}\" is in the future"))
                    .why("future records have no offsets yet")
                    .hint("omit --until to keep reading, and press Ctrl-C to stop"))
            }
            place => Ok(place),
        }
    }

    /// Resolves this position to an offset in each partition that has a leader.
    pub fn offsets(
        self,
        cluster: &mut Cluster,
        leaders: &Leaders,
        partitions: &BTreeSet<At>,
    ) -> Outcome<BTreeMap<At, i64>> {
        let mut at = |timestamp| cluster.list_offsets_at(leaders, partitions, timestamp);
        Ok(match self {
            Self::Start => at(EARLIEST)?,
            Self::End => at(LATEST)?,
            Self::Offset(offset) => partitions.iter().map(|at| (at.clone(), offset)).collect(),
            Self::Last(count) => {
                let starts = at(EARLIEST)?;
                let mut ends = at(LATEST)?;
                for (at, offset) in &mut ends {
                    let start = starts.get(at).copied().unwrap_or(0);
                    *offset = offset.saturating_sub(count).max(start);
                }
                ends
            }
            Self::TimeMs(time) => {
                let mut found = at(time)?;
                let ends = at(LATEST)?;
                // -1 means that no record is that recent, so use the end offset.
                for (at, offset) in found.iter_mut().filter(|(_, offset)| **offset < 0) {
                    *offset = ends.get(at).copied().unwrap_or(0);
                }
                found
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_is_a_word_an_offset_a_distance_or_a_time() {
        let parse = |text| ReadPosition::parse(text, SystemTime::UNIX_EPOCH).unwrap();
        assert_eq!(parse("start"), ReadPosition::Start);
        assert_eq!(parse("end"), ReadPosition::End);
        assert_eq!(parse("42"), ReadPosition::Offset(42));
        assert_eq!(parse("-5"), ReadPosition::Last(5));
        assert_eq!(
            parse("@1700000000"),
            ReadPosition::TimeMs(1_700_000_000_000)
        );
        assert!(ReadPosition::parse("middle", SystemTime::UNIX_EPOCH).is_err());
    }

    #[test]
    fn reading_stops_at_a_time_that_has_passed() {
        let now = SystemTime::now();
        assert!(ReadPosition::parse_until("@-1h", now).is_ok());
        assert!(ReadPosition::parse_until("@2999-01-01", now).is_err());
    }
}
