//! Extracts the spans that producers reference in the `traceparent` header of their records (W3C
//! Trace Context). This runs on a network thread, so only the start of a batch is inspected.

use ottla_protocol::batch::CheckedBatch;
use ottla_protocol::record::{RecordLimits, Records};

use super::SpanIds;

/// The maximum number of batches inspected per request.
pub(super) const BATCHES_MAX: usize = 4;
/// The maximum number of records inspected per batch.
const RECORDS_MAX: usize = 8;
const LIMITS: RecordLimits = RecordLimits {
    plain_bytes: 256 << 10,
    ratio: 1,
};

pub(super) fn of_batch(batch: CheckedBatch<'_>) -> Vec<SpanIds> {
    let mut links = Vec::new();
    let Ok(mut records) = Records::of(batch, LIMITS) else {
        return links;
    };
    for _ in 0..RECORDS_MAX {
        let Some(Ok(record)) = records.next_ref() else {
            break;
        };
        let header = record.headers().find(|(name, _)| *name == b"traceparent");
        links.extend(header.and_then(|(_, value)| parse(value?)));
    }
    links.dedup();
    links
}

/// Parses a `traceparent` value: version, trace id, span id and flags, in hexadecimal and separated
/// by dashes.
fn parse(header: &[u8]) -> Option<SpanIds> {
    let mut parts = std::str::from_utf8(header).ok()?.split('-');
    let mut next = |digits: usize| {
        let part = parts
            .next()
            .filter(|part| part.len() == digits && !part.starts_with('+'))?;
        u128::from_str_radix(part, 16).ok()
    };
    let _version = next(2)?;
    let trace = next(32)?;
    let span = next(16)? as u64;
    let _flags = next(2)?;
    (trace != 0 && span != 0).then_some(SpanIds { trace, span })
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn a_header_is_read_only_when_it_is_whole() {
        let mut chance = rand::rngs::StdRng::seed_from_u64(1);
        for _ in 0..1000 {
            let (trace, span) = (chance.random(), chance.random());
            let mut header = format!("00-{trace:032x}-{span:016x}-01").into_bytes();
            assert_eq!(parse(&header), Some(SpanIds { trace, span }));
            let at = chance.random_range(0..header.len());
            assert_eq!(parse(&header[..at]), None);
            header[at] = chance.random_range(b'g'..=u8::MAX);
            assert_eq!(parse(&header), None);
        }
    }
}
