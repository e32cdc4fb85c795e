//! Parsers for the values that users type: `7d`, `128MiB`, `key=value` and points in time.
//!
//! All functions are pure; the current time is an argument.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::error::{Error, Outcome};
use crate::time::{self, FORMS, When};

/// Splits `key=value`. An empty value is allowed, an empty key is not.
pub fn key_value(text: &str) -> Outcome<(String, String)> {
    match text.split_once('=') {
        Some((key, value)) if !key.trim().is_empty() => {
            Ok((key.trim().to_owned(), value.to_owned()))
        }
        _ => Err(Error::invalid_input(format!(
            "\"{text}\" is not of the form key=value"
        ))),
    }
}

/// Parses a duration, which must not be zero.
pub fn duration(text: &str) -> Result<Duration, String> {
    match humantime::parse_duration(text) {
        Ok(Duration::ZERO) => Err("the duration must be greater than zero".to_owned()),
        Ok(duration) => Ok(duration),
        Err(error) => Err(format!("{error}; use for example 500ms, 10s or 2m")),
    }
}

/// Converts a configuration value to the unit that Kafka expects: `retention.ms=7d` to
/// milliseconds, and `segment.bytes=128MiB` to bytes. Plain numbers and the values of other keys
/// are returned unchanged.
pub fn config_value(key: &str, value: &str) -> Outcome<String> {
    if value.parse::<i64>().is_ok() {
        return Ok(value.to_owned());
    }
    if key.ends_with(".ms") {
        let duration = humantime::parse_duration(value).map_err(|error| {
            Error::invalid_input(format!("{key}: \"{value}\" is not a duration"))
                .why(error.to_string())
                .hint("use milliseconds, or a duration such as 90s, 12h, 7d")
        })?;
        return Ok(duration.as_millis().to_string());
    }
    if key.ends_with(".bytes") {
        return size_bytes(value)
            .map(|bytes| bytes.to_string())
            .ok_or_else(|| {
                Error::invalid_input(format!("{key}: \"{value}\" is not a size"))
                    .hint("use a number of bytes, or a size such as 64KiB, 128MiB, 1GiB")
            });
    }
    Ok(value.to_owned())
}

/// Parses a number with a unit, such as 64KiB.
pub fn size_bytes(text: &str) -> Option<u64> {
    let digits = text.find(|c: char| !c.is_ascii_digit())?;
    let (number, unit) = text.split_at(digits);
    let factor: u64 = match unit.trim().to_ascii_lowercase().as_str() {
        "b" => 1,
        "k" | "kb" | "kib" => 1 << 10,
        "m" | "mb" | "mib" => 1 << 20,
        "g" | "gb" | "gib" => 1 << 30,
        "t" | "tb" | "tib" => 1 << 40,
        _ => return None,
    };
    number.parse::<u64>().ok()?.checked_mul(factor)
}

/// Milliseconds since the epoch.
pub fn epoch_ms(time: SystemTime) -> i64 {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}

/// Parses a point in time in any supported form, to milliseconds since the epoch. An age counts
/// back from `now`.
pub fn time_ms(text: &str, now: SystemTime) -> Outcome<i64> {
    match time::read(text, now) {
        Ok(When::Time(time_ms)) => Ok(time_ms),
        Ok(When::Age(age_ms)) => Ok(epoch_ms(now).saturating_sub(age_ms).max(0)),
        Err(why) => Err(
            Error::invalid_input(format!("\"{text}\" is not a point in time"))
                .why(why)
                .hint(format!("use {FORMS}")),
        ),
    }
}

/// Like `time_ms`, for an argument that also accepts the keywords in `others`. `what` completes the
/// error message if `text` is not a time.
pub fn time_ms_or(text: &str, now: SystemTime, what: &str, others: &str) -> Outcome<i64> {
    time_ms(text, now).map_err(|fault| {
        let what = format!("\"{text}\" is {what}");
        Error { what, ..fault }.hint(format!("use {others}, or {FORMS}"))
    })
}

/// Milliseconds since the epoch as RFC 3339 in UTC; `-` where a record has no time.
pub fn show_time(timestamp_ms: i64) -> String {
    match u64::try_from(timestamp_ms) {
        // RFC 3339 cannot represent years after 9999.
        Ok(ms) if ms < 253_402_300_800_000 => {
            humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(ms)).to_string()
        }
        _ => "-".to_owned(),
    }
}

/// Quotes `word` for a shell, if necessary.
pub fn shell_word(word: &str) -> String {
    let is_plain = |letter: char| letter.is_alphanumeric() || "/._-+~".contains(letter);
    if word.chars().all(is_plain) {
        word.to_owned()
    } else {
        format!("'{}'", word.replace('\'', "'\\''"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_and_sizes_are_translated_only_where_the_key_has_that_unit() {
        let value = |key, value| config_value(key, value).unwrap();
        assert_eq!(value("retention.ms", "7d"), "604800000");
        assert_eq!(value("retention.ms", "-1"), "-1");
        assert_eq!(value("segment.bytes", "128MiB"), "134217728");
        assert_eq!(value("cleanup.policy", "compact"), "compact");
        assert!(config_value("retention.ms", "soon").is_err());
        assert!(config_value("segment.bytes", "99999999999999TiB").is_err());
    }

    #[test]
    fn times_may_be_numbers_stamps_dates_or_relative() {
        let now = UNIX_EPOCH + Duration::from_secs(1_000_000);
        let ms = |text| time_ms(text, now).unwrap();
        assert_eq!(ms("1700000000"), 1_700_000_000_000);
        assert_eq!(ms("1700000000123"), 1_700_000_000_123);
        assert_eq!(ms("1970-01-02"), 86_400_000);
        assert_eq!(ms("1970-01-01 00:01"), 60_000);
        assert_eq!(ms("1970-01-01T00:01:02Z"), 62_000);
        assert_eq!(ms("1970-01-01T02:01:02+02:00"), 62_000);
        assert_eq!(ms("1970-01-01 00:00-00:30"), 1_800_000);
        assert!(time_ms("1970-01-02T00:00+25:00", now).is_err());
        assert_eq!(ms("-1h"), 1_000_000_000 - 3_600_000);
        assert!(time_ms("tomorrow", now).is_err());
    }

    #[test]
    fn a_record_without_time_shows_a_dash() {
        assert_eq!(show_time(-1), "-");
        assert_eq!(show_time(i64::MAX), "-");
        assert_eq!(show_time(1_000), "1970-01-01T00:00:01.000Z");
    }
}
