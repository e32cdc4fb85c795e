//! Parses a cut (a point in a topic's history) for the command line and for HTTP: `latest`, a time,
//! an age, or an offset for each partition. Ambiguous input is rejected.

use std::time::SystemTime;

use ottla_state::topic::ResolvedCut;
use ottla_state::{At, time_text};

use crate::error::{Error, ErrorKind, Outcome, Reason};
use crate::time::{self, FORMS, When};

pub fn parse(text: &str) -> Outcome<At> {
    parse_in(text, None)
}

/// Like [`parse`], but a time without a zone is in `zone`, such as `Europe/Berlin`.
pub fn parse_in(text: &str, zone: Option<&str>) -> Outcome<At> {
    read_in(text.trim(), zone).map_err(|why| {
        let what = format!("\"{text}\" is not a valid cut");
        let hint = format!("use {FORMS}, an offset for each partition (0:120,1:98), or latest");
        Error::new(Reason::InvalidCut, ErrorKind::InvalidInput, what)
            .why(why)
            .hint(hint)
    })
}

/// Returns text that identifies the same cut later, unlike `latest` or an age.
pub fn name(cut: &ResolvedCut) -> String {
    cut.time_ms
        .map_or_else(|| cut.offsets().to_string(), time_text)
}

fn read_in(text: &str, zone: Option<&str>) -> Result<At, String> {
    let time = |text| time(text, zone);
    let text = text.strip_prefix('@').unwrap_or(text);
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    match (digits, text.as_bytes().get(digits)) {
        _ if ["latest", "now"].contains(&text) => Ok(At::Latest),
        (10 | 13, None) => time(text),
        (1.., None) => Err("a number alone must be seconds or milliseconds since 1970".to_owned()),
        (1.., Some(b':')) if text.contains(char::is_alphabetic) => time(text),
        (1.., Some(b':')) if !text.starts_with("0:") && !text.contains(',') => Err(
            "a time needs its date, and a list of offsets must begin with partition 0".to_owned(),
        ),
        (1.., Some(b':')) => text.parse().map(At::Offsets),
        _ => time(text),
    }
}

fn time(text: &str, zone: Option<&str>) -> Result<At, String> {
    Ok(match time::read_in(text, SystemTime::now(), zone)? {
        When::Time(time_ms) => At::Time(time_ms),
        When::Age(age_ms) => At::Age(age_ms),
    })
}

#[cfg(test)]
mod tests {
    use ottla_state::Cut;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;
    use crate::values::show_time;

    fn read(text: &str) -> Result<At, String> {
        read_in(text, None)
    }

    #[test]
    fn one_cut_has_many_spellings() {
        for text in [
            "2026-12-18T03:00:00Z",
            "2026-12-18T03:00Z",
            "2026-12-18 03:00",
            "2026-12-18 03:00:00 UTC",
            "2026-12-18T04:00:00+01:00",
            "2026-12-18T04:00:00 01:00",
            "2026-12-18 08:30:00 +0530",
            "2026-12-17 22:00:00-05",
            "2026-12-18T03:00:00,000000000+00:00",
            "20261218T030000Z",
            "@1797562800",
            "1797562800000",
        ] {
            assert_eq!(read(text), Ok(At::Time(1_797_562_800_000)), "{text}");
        }
        for text in ["90m", "-1h30m", "1h 30m ago"] {
            assert_eq!(read(text), Ok(At::Age(5_400_000)), "{text}");
        }
    }

    #[test]
    fn what_could_be_misread_is_refused_with_its_reason() {
        for (text, reason) in [
            ("120", "a number alone"),
            ("20261218", "a number alone"),
            ("00:30", "needs its date"),
            ("2026-02-30", "day is invalid"),
            ("2026-12-18T03:00+25:00", "UTC offset"),
            ("12/18/2026", "neither"),
            ("", "neither"),
        ] {
            assert!(read(text).unwrap_err().contains(reason), "{text}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn what_is_shown_is_read_back_and_nothing_panics(
            ms in 0..253_402_000_000_000_i64,
            offsets in prop::collection::vec(0..i64::MAX, 1..5),
            noise in "(2026-12-18|20261218T|0:|)[0-9:.,TZhé +-]{0,16}",
        ) {
            prop_assert_eq!(read(&show_time(ms)), Ok(At::Time(ms)));
            let cut = Cut(offsets);
            prop_assert_eq!(read(&cut.to_string()), Ok(At::Offsets(cut)));
            let _either = read(&noise);
        }
    }
}
