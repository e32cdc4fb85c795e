//! Parses points in time, with the same syntax in every command and in HTTP. A time without a zone
//! is UTC, and ambiguous input is rejected.

use std::time::SystemTime;

use jiff::civil::{Date, DateTime, Time};
use jiff::tz::{Offset, TimeZone};
use jiff::{Timestamp, ToSpan as _};

use crate::values::epoch_ms;

pub(crate) const FORMS: &str = "a time (2026-12-18T03:00:00Z, '2026-12-18 04:00 Europe/Berlin', \
                                'yesterday 14:00'), an age (15m), @1797562800";
const NO_SUCH_TIME: &str = "the date or time of day is invalid, or before 1970";
const MONTHS: [&str; 12] = [
    "january",
    "february",
    "march",
    "april",
    "may",
    "june",
    "july",
    "august",
    "september",
    "october",
    "november",
    "december",
];
const WEEKDAYS: [&str; 7] = [
    "monday",
    "tuesday",
    "wednesday",
    "thursday",
    "friday",
    "saturday",
    "sunday",
];
/// Time zone abbreviations, by their offset from UTC in minutes. CST and IST are omitted, because
/// each names several zones.
const ABBREVIATIONS: [(i32, &[&str]); 17] = [
    (-600, &["HST"]),
    (-480, &["PST"]),
    (-420, &["PDT", "MST"]),
    (-360, &["MDT"]),
    (-300, &["EST", "CDT"]),
    (-240, &["EDT"]),
    (0, &["Z", "UT", "UTC", "GMT", "WET"]),
    (60, &["CET", "BST", "WEST"]),
    (120, &["CEST", "EET", "SAST"]),
    (180, &["EEST", "MSK"]),
    (480, &["HKT", "SGT", "AWST"]),
    (540, &["JST", "KST"]),
    (570, &["ACST"]),
    (600, &["AEST"]),
    (660, &["AEDT"]),
    (720, &["NZST"]),
    (780, &["NZDT"]),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum When {
    Time(i64),
    Age(i64),
}

/// The components of a date and a time of day, which may be given in any order.
#[derive(Default)]
struct Words<'a> {
    date: Option<Date>,
    days_ago: Option<i8>,
    year: Option<i16>,
    month: Option<i8>,
    day: Option<i8>,
    clock: Option<Time>,
    is_pm: Option<bool>,
    offset: Option<Offset>,
    zone: Option<&'a str>,
}

pub(crate) fn read(text: &str, now: SystemTime) -> Result<When, String> {
    read_in(text, now, None)
}

/// Like `read`, but a time without a zone is in `zone`.
pub(crate) fn read_in(text: &str, now: SystemTime, zone: Option<&str>) -> Result<When, String> {
    let text = text.trim().trim_start_matches('@');
    if let Ok(number @ 0..) = text.parse::<i64>() {
        // Ten digits are seconds until the year 2286; thirteen are milliseconds.
        let is_seconds = number < 100_000_000_000;
        return Ok(When::Time(if is_seconds { number * 1000 } else { number }));
    }
    let ago = text.strip_prefix('-').unwrap_or(text);
    let age = humantime::parse_duration(ago.strip_suffix(" ago").unwrap_or(ago));
    match age.ok().and_then(|age| i64::try_from(age.as_millis()).ok()) {
        Some(age_ms) => Ok(When::Age(age_ms)),
        None if text == "now" => Ok(When::Age(0)),
        None => {
            let mut words = Words::default();
            let all = text.split([' ', '\u{a0}', '\u{202f}', '\t', '[', ']']);
            for word in all
                .map(|word| word.trim_end_matches(','))
                .filter(|word| !word.is_empty())
            {
                words.add(word)?;
            }
            words.zone = words.zone.or(zone);
            words.time_ms(epoch_ms(now)).map(When::Time)
        }
    }
}

fn once<T>(place: &mut Option<T>, value: T, word: &str) -> Result<(), String> {
    match place.replace(value) {
        None => Ok(()),
        Some(_) => Err(format!(
            "\"{word}\" repeats a part of the time that is already given"
        )),
    }
}

impl<'a> Words<'a> {
    fn add(&mut self, word: &'a str) -> Result<(), String> {
        let lower = word.to_ascii_lowercase();
        let is_short_for = |name: &&str| lower.len() >= 3 && name.starts_with(&lower);
        let digits = word.bytes().take_while(u8::is_ascii_digit).count();
        let no_such = |_| NO_SUCH_TIME.to_owned();
        match (digits, lower.as_bytes().get(digits)) {
            (4, Some(b'-')) | (8, Some(b't')) => {
                let (date, clock) = word.split_once(['T', 't']).unwrap_or((word, ""));
                once(&mut self.date, date.parse().map_err(no_such)?, word)?;
                self.add_clock(clock)
            }
            // In a URL query, an unencoded `+` arrives as a space.
            (2 | 4, None | Some(b':')) if self.clock.is_some() && self.date.is_some() => {
                self.add_offset(word)
            }
            (1 | 2, Some(b':')) => self.add_clock(word),
            (1 | 2, None) => once(&mut self.day, word.parse().unwrap_or(0), word),
            (4, None) => once(&mut self.year, word.parse().unwrap_or(0), word),
            (0, Some(b'+' | b'-')) => self.add_offset(word),
            (0, _) if lower == "today" || lower == "yesterday" => {
                once(&mut self.days_ago, i8::from(lower != "today"), word)
            }
            (0, _) if lower == "am" || lower == "pm" => once(&mut self.is_pm, lower == "pm", word),
            (0, _) if WEEKDAYS.iter().any(is_short_for) => Ok(()),
            (0, _) => match MONTHS.iter().position(is_short_for) {
                Some(at) => once(&mut self.month, at as i8 + 1, word),
                None => once(&mut self.zone, word, word),
            },
            _ => {
                Err("the text is neither a time nor an age; write a date as 2026-12-18".to_owned())
            }
        }
    }

    /// Parses a time of day, which a zone may follow without a space.
    fn add_clock(&mut self, word: &'a str) -> Result<(), String> {
        let rest = word.trim_start_matches(|c: char| c.is_ascii_digit() || ":.,".contains(c));
        let clock = &word[..word.len() - rest.len()];
        if !clock.is_empty() {
            let zero = if clock.find(':') == Some(1) { "0" } else { "" };
            let time = format!("{zero}{clock}").parse().map_err(|_| NO_SUCH_TIME)?;
            once(&mut self.clock, time, word)?;
        }
        if rest.is_empty() {
            Ok(())
        } else {
            self.add(rest)
        }
    }

    fn add_offset(&mut self, word: &str) -> Result<(), String> {
        let distance = word.trim_start_matches(['+', '-']).replacen(':', "", 1);
        let minutes = match (distance.len(), distance.parse::<u16>()) {
            (1 | 2, Ok(hours @ ..24)) => hours * 60,
            (4, Ok(both @ ..2400)) if both % 100 < 60 => both / 100 * 60 + both % 100,
            _ => return Err(format!("\"{word}\" is not a valid UTC offset")),
        };
        let sign = if word.starts_with('-') { -60 } else { 60 };
        let offset = Offset::from_seconds(sign * i32::from(minutes)).map_err(|_| NO_SUCH_TIME)?;
        once(&mut self.offset, offset, word)
    }

    fn time_ms(&self, now_ms: i64) -> Result<i64, String> {
        let now = Timestamp::from_millisecond(now_ms).map_err(|_| NO_SUCH_TIME)?;
        let zone = match (self.offset, self.zone) {
            (Some(offset), _) => TimeZone::fixed(offset),
            (None, Some(name)) if self.has_date() => {
                zone(name, self.local(now, &TimeZone::system())?)?
            }
            _ => TimeZone::UTC,
        };
        let local = self.local(now, &zone)?;
        let ambiguous = zone.to_ambiguous_timestamp(local);
        if ambiguous.is_ambiguous() {
            return Err(format!(
                "{local} is ambiguous or skipped, because the clocks in that zone were changed; \
                 add the UTC offset, as in +01:00"
            ));
        }
        let time = ambiguous.compatible().ok().filter(|_| local.year() >= 1970);
        Ok(time.ok_or(NO_SUCH_TIME)?.as_millisecond().max(0))
    }

    fn has_date(&self) -> bool {
        self.date.is_some() || self.days_ago.is_some() || self.month.is_some()
    }

    fn local(&self, now: Timestamp, zone: &TimeZone) -> Result<DateTime, String> {
        let date = match (self.date, self.days_ago, (self.year, self.month, self.day)) {
            (Some(date), None, (None, None, None)) => Ok(date),
            (None, Some(days), (None, None, None)) => {
                zone.to_datetime(now).date().checked_sub(days.days())
            }
            (None, None, (Some(year), Some(month), Some(day))) => Date::new(year, month, day),
            _ if self.clock.is_some() || self.has_date() => {
                return Err("a time needs its date, with the year".to_owned());
            }
            _ => return Err("the text is neither a time nor an age".to_owned()),
        };
        let clock = self.clock.unwrap_or_default();
        let hour = match (self.is_pm, clock.hour()) {
            (None, hour) => hour,
            (Some(is_pm), hour @ 1..=12) => hour % 12 + 12 * i8::from(is_pm),
            (Some(_), _) => return Err(NO_SUCH_TIME.to_owned()),
        };
        let both = date.ok().zip(clock.with().hour(hour).build().ok());
        both.map(|(date, clock)| date.to_datetime(clock))
            .ok_or_else(|| NO_SUCH_TIME.to_owned())
    }
}

/// Resolves a zone name. An abbreviation is first matched against this machine's zone at that time,
/// as `date` prints it.
fn zone(name: &str, local: DateTime) -> Result<TimeZone, String> {
    let own = TimeZone::system();
    let upper = name.to_ascii_uppercase();
    let times = || own.to_ambiguous_timestamp(local);
    for time in [times().earlier(), times().later()].into_iter().flatten() {
        let info = own.to_offset_info(time);
        if info.abbreviation() == upper {
            return Ok(TimeZone::fixed(info.offset()));
        }
    }
    let known = ABBREVIATIONS
        .iter()
        .find(|(_, names)| names.contains(&upper.as_str()));
    let fixed = known.and_then(|(minutes, _)| Offset::from_seconds(minutes * 60).ok());
    let named = || TimeZone::get(name).ok().filter(|_| name.contains('/'));
    fixed.map(TimeZone::fixed).or_else(named).ok_or_else(|| {
        format!(
            "\"{name}\" is an unknown or ambiguous time zone; use a name such as \
             Asia/Kolkata, or an offset such as +05:30"
        )
    })
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    /// 2026-12-18T03:00:00Z
    const THEN_MS: i64 = 1_797_562_800_000;

    fn a_day_later(text: &str) -> Result<When, String> {
        read(
            text,
            UNIX_EPOCH + Duration::from_millis(THEN_MS as u64 + 86_400_000),
        )
    }

    #[test]
    fn one_instant_has_many_spellings() {
        for text in [
            "2026-12-18 04:00 Europe/Berlin",
            "2026-12-18T04:00:00+01:00[Europe/Berlin]",
            "2026-12-18 04:00 CET",
            "2026-12-17 10:00 PM america/new_york",
            "2026-12-18 3:00",
            "Fri Dec 18 03:00:00 UTC 2026",
            "Thu Dec 17 07:00:00 PM PST 2026",
            "Fri 18 Dec 2026 04:00:00 AM CET",
            "Fri Dec 18 07:00:00 +04 2026",
            "Fri, 18 Dec 2026 08:30:00 +0530",
            "December 18, 2026 3:00am",
            "yesterday 03:00",
            "yesterday 22:00 America/New_York",
            "1797562800",
            "@1797562800000",
        ] {
            assert_eq!(a_day_later(text), Ok(When::Time(THEN_MS)), "{text}");
        }
        for text in ["1h", "-1h", "@-1h", "60m ago"] {
            assert_eq!(a_day_later(text), Ok(When::Age(3_600_000)), "{text}");
        }
    }

    #[test]
    fn what_could_be_misread_is_refused_with_its_reason() {
        for (text, reason) in [
            ("2026-10-25 02:30 Europe/Berlin", "ambiguous or skipped"),
            ("2026-03-29 02:30 Europe/Berlin", "ambiguous or skipped"),
            ("2026-12-18 03:00 Berlin", "unknown or ambiguous time zone"),
            ("2026-12-18 13:00 PM", "day is invalid"),
            ("1969-12-31", "day is invalid"),
            ("Dec 18 03:00", "with the year"),
            ("2026-12-18 yesterday", "needs its date"),
            ("tomorrow", "neither"),
        ] {
            assert!(a_day_later(text).unwrap_err().contains(reason), "{text}");
        }
    }
}
