//! Names and ids of views: `orders@2026-12-18T03:00:00Z`, `orders@20261218T030000Z`,
//! `orders@offsets.0-120.1-98`. A topic name never contains `@`.
//!
//! A view name must identify the same cut at any time and place, so it cannot use `latest` or an
//! age, and its time is in UTC.

use std::time::UNIX_EPOCH;

use ottla_protocol::types::TopicId;
use sha2::{Digest as _, Sha256};

use crate::{At, Cut, time_text};

/// The maximum length of a string on the wire and in the key of a committed offset.
const NAME_BYTES_MAX: usize = i16::MAX as usize;
const OFFSETS: &str = "offsets.";

/// The part of a view name after the `@` is not a fixed cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "a view is named TOPIC@2026-12-18T03:00:00Z, TOPIC@20261218T030000Z or \
     TOPIC@offsets.0-120.1-98, with the time in UTC or an offset for each partition"
)]
pub struct BadViewName;

/// Returns the topic that a view shows, or `None` if `name` is not a view name.
pub fn topic_of(name: &str) -> Option<&str> {
    name.split_once('@').map(|(topic, _)| topic)
}

pub fn cut_of(name: &str) -> Result<At, BadViewName> {
    let parts = name.split_once('@');
    let (_, cut) = parts
        .filter(|_| name.len() <= NAME_BYTES_MAX)
        .ok_or(BadViewName)?;
    let at = match cut.strip_prefix(OFFSETS) {
        Some(offsets) => parse_offsets(offsets).map(At::Offsets),
        None => parse_time(cut).map(At::Time),
    };
    at.ok_or(BadViewName)
}

fn parse_offsets(text: &str) -> Option<Cut> {
    let is_plain = text.bytes().all(|byte| b"0123456789.-".contains(&byte));
    let text = is_plain.then(|| text.replace('.', ",").replace('-', ":"))?;
    text.parse().ok()
}

fn parse_time(text: &str) -> Option<i64> {
    if !text.is_ascii() || !text.ends_with('Z') {
        return None;
    }
    let mut text = text.to_owned();
    if text.find('T') == Some(8) && text.len() > 15 {
        for (at, separator) in [(13, ':'), (11, ':'), (6, '-'), (4, '-')] {
            text.insert(at, separator);
        }
    }
    let time = humantime::parse_rfc3339(&text).ok()?;
    i64::try_from(time.duration_since(UNIX_EPOCH).ok()?.as_millis()).ok()
}

pub fn at_offsets(topic: &str, cut: &Cut) -> String {
    let offsets = cut.to_string().replace(',', ".").replace(':', "-");
    format!("{topic}@{OFFSETS}{offsets}")
}

/// Returns the name of the view at a time. It has no colons, which tools treat as the end of a
/// topic name.
pub fn at_time(topic: &str, time_ms: i64) -> String {
    let time = time_text(time_ms).replace(['-', ':'], "");
    format!("{topic}@{}", time.replace(".000", ""))
}

/// Returns a view's id. It is the same on every broker and after every restart, and changes if the
/// topic is recreated. Clients keep one name per id, so each spelling of a cut has its own id.
pub fn id(topic: TopicId, name: &str) -> TopicId {
    let hash = Sha256::new().chain_update(topic.0).chain_update(name);
    let mut bytes = [0; 16];
    bytes.copy_from_slice(&hash.finalize()[..16]);
    // The id's text form must not start with a minus, which would look like a command line option.
    bytes[0] &= 0x7f;
    // A version 8 UUID, so that it cannot equal a topic's id.
    TopicId(uuid::Builder::from_custom_bytes(bytes).into_uuid())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn a_name_holds_a_fixed_cut_or_is_refused() {
        let time = Ok(At::Time(1_797_562_800_000));
        assert_eq!(cut_of("orders@2026-12-18T03:00:00Z"), time);
        assert_eq!(cut_of("orders@20261218T030000Z"), time);
        let offsets = Ok(At::Offsets(Cut(vec![120, 98])));
        assert_eq!(cut_of("orders@offsets.0-120.1-98"), offsets);
        let bad = "latest 1h 2026-12-18 2026-12-18T03:00:00 2026-12-18T03:00:00+02:00 \
                   20261318T030000Z 20261218TZ offsets. offsets.0--1 offsets.0:1 offsets.0-1.0-2 \
                   offsets.0-1@offsets.0-1 offsets.0-99999999999999999999 offsets.2000000000-1 ";
        for cut in bad.split(' ') {
            assert_eq!(cut_of(&format!("orders@{cut}")), Err(BadViewName), "{cut}");
        }
    }

    /// Committed offsets are stored with this id.
    #[test]
    fn the_id_of_a_view_never_changes() {
        let id = id(TopicId(uuid::Uuid::from_u128(7)), "orders@offsets.0-1");
        assert_eq!(id.0.to_string(), "601aa76c-905a-8d4a-9191-f486a79e6104");
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn names_that_are_made_are_read_and_nothing_else_panics(
            time_ms in 0..253_402_300_800_000i64,
            offsets in proptest::collection::vec(0..i64::MAX, 1..20),
            text in "(offsets\\.|[0-9ä]{8}T|2026-12-18T03:00:00)?[-0-9.:+TZä@]{0,30}Z?",
        ) {
            prop_assert_eq!(cut_of(&at_time("a.b-c", time_ms)), Ok(At::Time(time_ms)));
            let cut = Cut(offsets);
            prop_assert_eq!(cut_of(&at_offsets("a.b-c", &cut)), Ok(At::Offsets(cut)));
            let _ = cut_of(&format!("t@{text}"));
        }
    }
}
