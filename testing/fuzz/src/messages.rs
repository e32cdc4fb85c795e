//! Fuzzes the message bodies of all served APIs (`apis.txt`): the codec must decode every body that
//! the guard, which checks sizes before decoding, accepts. The first three bytes select the API,
//! request or response, and the version. `OTTLA_FUZZ_API=Metadata` restricts the run to one API.

use std::sync::OnceLock;

use bytes::Bytes;
use ottla_protocol::DecodeError;
use ottla_protocol::api::{self, ApiFacts};
use ottla_protocol::fetch_view::FetchRequest;
use ottla_protocol::guard::{Budget, check_request};
use ottla_protocol::produce_view::ProduceView;

#[path = "../../../protocol/tests/wire/any.rs"]
#[allow(dead_code, reason = "the tests of the protocol use the rest")]
mod any;

fn chosen() -> &'static [&'static ApiFacts] {
    static CHOSEN: OnceLock<Vec<&'static ApiFacts>> = OnceLock::new();
    CHOSEN.get_or_init(|| {
        let only = std::env::var("OTTLA_FUZZ_API").ok();
        let wanted = |facts: &&ApiFacts| only.as_deref().is_none_or(|only| only == facts.name);
        let served = include_str!("../apis.txt").lines().skip(1);
        let key = |line: &str| line.split(' ').next()?.parse().ok();
        let chosen: Vec<_> = served
            .map(|line| key(line).and_then(api::facts).expect("a known key"))
            .filter(wanted)
            .collect();
        assert!(!chosen.is_empty(), "OTTLA_FUZZ_API names no API");
        chosen
    })
}

pub(crate) fn run(data: &[u8]) {
    let [choice, side, version, body @ ..] = data else {
        return;
    };
    let facts = chosen()[usize::from(*choice) % chosen().len()];
    let version = facts.min + i16::from(*version) % (facts.max - facts.min + 1);
    let budget = Budget::default();
    let bytes = Bytes::copy_from_slice(body);
    let decoded = match side % 2 {
        0 => any::decode_any_request(facts.key, version, bytes, &budget),
        _ => any::decode_any_response(facts.key, version, bytes, &budget),
    };
    assert!(
        !matches!(decoded, Err(DecodeError::Codec)),
        "the guard accepted {body:02x?}"
    );
    if side % 2 == 0 && facts.key <= 1 {
        let guarded = check_request(facts.key, version, body, &budget).is_ok();
        let ours = match facts.key {
            0 => ProduceView::parse(body, version).is_ok(),
            _ => FetchRequest::parse(body, version).is_ok(),
        };
        // The guard and our parser account for memory differently, so they may disagree, but only
        // on large bodies.
        assert!(guarded == ours || body.len() > 1024, "{body:02x?}");
    }
}

/// Returns an empty request of each API.
pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let choices = (0u8..).take(chosen().len());
    choices
        .map(|choice| [&[choice][..], &[0; 16]].concat())
        .collect()
}
