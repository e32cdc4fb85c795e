//! A cut as people write it, on the command line and in HTTP alike: `latest`, a time, an age, or an
//! offset for each partition. What could mean two things is refused.

use std::time::UNIX_EPOCH;

use ottla_state::topic::Moment;
use ottla_state::{At, time_text};

use crate::fault::{Exit, Fault, Outcome};
use crate::values::time_ms;

const FORMS: &str = "write a time (2026-12-18T03:00:00Z, 2026-12-18T04:00+01:00), an age (15m, \
                     2h), an offset for each partition (0:120,1:98), or latest";

pub fn parse(text: &str) -> Outcome<At> {
    read(text.trim()).map_err(|why| {
        Fault::new("E1720", Exit::Usage, format!("\"{text}\" is no cut"))
            .why(why)
            .hint(FORMS)
    })
}

/// Names the same cut again, as `latest` or an age would not.
pub fn name(moment: &Moment) -> String {
    moment
        .time_ms
        .map_or_else(|| moment.cut().to_string(), time_text)
}

fn read(text: &str) -> Result<At, String> {
    let text = text.strip_prefix('@').unwrap_or(text);
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    match (digits, text.as_bytes().get(digits)) {
        _ if ["latest", "now"].contains(&text) => Ok(At::Latest),
        (10 | 13, None) => time(text),
        (1.., None) => Err("a number alone must be seconds or milliseconds since 1970".to_owned()),
        (4, Some(b'-')) | (8, Some(b'T')) => time(&rfc3339(text)?),
        (1.., Some(b':')) if !text.starts_with("0:") && !text.contains(',') => {
            Err("a time needs its date, and offsets begin with partition 0".to_owned())
        }
        (1.., Some(b':')) => text.parse().map(At::Offsets),
        _ => age(text).ok_or_else(|| "it is neither a time, an age nor offsets".to_owned()),
    }
}

fn age(text: &str) -> Option<At> {
    let text = text.strip_prefix('-').unwrap_or(text);
    let age = humantime::parse_duration(text.strip_suffix(" ago").unwrap_or(text)).ok()?;
    i64::try_from(age.as_millis()).ok().map(At::Age)
}

fn time(text: &str) -> Result<At, String> {
    let known = time_ms(text, UNIX_EPOCH).map(At::Time);
    known.map_err(|_| "there is no such date or time of day since 1970".to_owned())
}

/// From the forms that `date`, databases and the names of views have. Without a zone it is UTC.
fn rfc3339(text: &str) -> Result<String, String> {
    let (date, rest) = text.split_once(['T', 't', ' ']).unwrap_or((text, "00:00"));
    let zone = rest.trim_start_matches(|c: char| c.is_ascii_digit() || ":.,".contains(c));
    let mut clock = rest[..rest.len() - zone.len()].replace(',', ".");
    let mut date = date.to_owned();
    if !date.contains('-') && clock.len() >= 6 {
        date = format!("{}-{}-{}", &date[..4], &date[4..6], &date[6..]);
        clock = format!("{}:{}:{}", &clock[..2], &clock[2..4], &clock[4..]);
    }
    let zone = zone.trim_start();
    if ["", "Z", "z", "UTC", "GMT"].contains(&zone) {
        return Ok(format!("{date}T{clock}"));
    }
    // In a query, a `+` that was not encoded arrives as a space.
    let sign = if zone.starts_with('-') { '-' } else { '+' };
    let distance = zone.strip_prefix(sign).unwrap_or(zone).replacen(':', "", 1);
    let (hours, minutes) = match (distance.len(), distance.parse::<u16>()) {
        (2, Ok(hours)) => (hours, 0),
        (4, Ok(both)) => (both / 100, both % 100),
        _ => {
            return Err(format!(
                "a zone is Z or a distance from UTC, not \"{zone}\""
            ));
        }
    };
    Ok(format!("{date}T{clock}{sign}{hours:02}:{minutes:02}"))
}

#[cfg(test)]
mod tests {
    use ottla_state::Cut;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;
    use crate::values::show_time;

    #[test]
    fn one_moment_has_many_spellings() {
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
            ("2026-12-18 03:00 CET", "not \"CET\""),
            ("2026-12-18 03:00 PM", "not \"PM\""),
            ("2026-02-30", "no such date"),
            ("2026-12-18T03:00+25:00", "no such date"),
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
            ms in 0..253_402_300_800_000_i64,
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
