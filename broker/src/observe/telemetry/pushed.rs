//! Parses the gauges and sums of a telemetry push, which is an OTLP `MetricsData` message.
//!
//! The protobuf is parsed in place, because decoding it into structs could turn two bytes from a
//! client into a hundred bytes of memory.

use prost::encoding::{WireType, decode_key, decode_varint};

use crate::observe::clients::ClientMetric;

/// The size limit for the metrics kept from one push. Further metrics are dropped.
const KEPT_BYTES_MAX: usize = 64 << 10;
/// A metric whose name, including its labels, is longer than this is dropped.
const NAME_BYTES_MAX: usize = 512;

// OTLP field numbers, from the outermost message to the innermost.
const RESOURCE_METRICS: u32 = 1;
const SCOPE_METRICS: u32 = 2;
const METRICS: u32 = 2;
const NAME: u32 = 1;
const GAUGE: u32 = 5;
const SUM: u32 = 7;
const DATA_POINTS: u32 = 1;
const AS_DOUBLE: u32 = 4;
const AS_INT: u32 = 6;
const ATTRIBUTES: u32 = 7;
const KEY: u32 = 1;
const VALUE: u32 = 2;
const STRING_VALUE: u32 = 1;
const INT_VALUE: u32 = 3;

/// Returns the metrics sorted by name, with the labels appended as `name{key=value}`. Returns
/// `None` if the push is not valid protobuf.
pub(crate) fn read(push: &[u8]) -> Option<Vec<ClientMetric>> {
    let mut metrics = Vec::new();
    let mut bytes = 0;
    each(
        push,
        &[RESOURCE_METRICS, SCOPE_METRICS, METRICS],
        &mut |metric| {
            let name = last(metric, &[NAME])?;
            if name.len() > NAME_BYTES_MAX {
                return Some(());
            }
            let mut keep = |point| {
                if bytes < KEPT_BYTES_MAX
                    && let Some(metric) = of_point(name, point)
                {
                    bytes += metric.size_bytes();
                    metrics.extend((metric.name.len() <= NAME_BYTES_MAX).then_some(metric));
                }
                Some(())
            };
            each(metric, &[GAUGE, DATA_POINTS], &mut keep)?;
            each(metric, &[SUM, DATA_POINTS], &mut keep)
        },
    )?;
    metrics.sort_by(|one, other| one.name.cmp(&other.name));
    Some(metrics)
}

/// Converts one data point. Returns `None` if it has no finite value, such as an average of no
/// samples.
fn of_point(name: &[u8], point: &[u8]) -> Option<ClientMetric> {
    let eight = |field| <[u8; 8]>::try_from(last(point, &[field])?).ok();
    let integer = || Some(i64::from_le_bytes(eight(AS_INT)?) as f64);
    let value = eight(AS_DOUBLE).map(f64::from_le_bytes).or_else(integer);
    let value = value.filter(|value| value.is_finite())?;
    let mut labels = Vec::new();
    each(point, &[ATTRIBUTES], &mut |attribute| {
        labels.push(if labels.is_empty() { b'{' } else { b',' });
        labels.extend(last(attribute, &[KEY])?);
        labels.push(b'=');
        labels.extend(last(attribute, &[VALUE, STRING_VALUE])?);
        each(attribute, &[VALUE, INT_VALUE], &mut |mut number| {
            labels.extend(
                (decode_varint(&mut number).ok()? as i64)
                    .to_string()
                    .bytes(),
            );
            Some(())
        })
    })?;
    labels.extend((!labels.is_empty()).then_some(b'}'));
    let name = String::from_utf8_lossy(&[name, &labels].concat()).into_owned();
    Some(ClientMetric { name, value })
}

/// Returns the bytes of a singular field, or an empty slice if it is absent.
fn last<'a>(message: &'a [u8], path: &[u32]) -> Option<&'a [u8]> {
    let mut found: &[u8] = &[];
    each(message, path, &mut |field| {
        found = field;
        Some(())
    })?;
    Some(found)
}

/// Visits the bytes of every field found by following a path of field numbers.
fn each<'a>(
    mut message: &'a [u8],
    path: &[u32],
    visit: &mut dyn FnMut(&'a [u8]) -> Option<()>,
) -> Option<()> {
    let Some((wanted, below)) = path.split_first() else {
        return visit(message);
    };
    while !message.is_empty() {
        let (number, wire_type) = decode_key(&mut message).ok()?;
        let len = match wire_type {
            WireType::Varint => message.iter().position(|byte| *byte < 0x80)? + 1,
            WireType::ThirtyTwoBit => 4,
            WireType::SixtyFourBit => 8,
            WireType::LengthDelimited => decode_varint(&mut message).ok()?.try_into().ok()?,
            WireType::StartGroup | WireType::EndGroup => return None,
        };
        let field = message.split_off(..len)?;
        if number == *wanted {
            each(field, below, visit)?;
        }
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn nested(path: &[u32], inner: &[u8]) -> Vec<u8> {
        path.iter().rfold(inner.to_vec(), |inner, number| {
            let mut outer = Vec::new();
            prost::encoding::bytes::encode(*number, &inner, &mut outer);
            outer
        })
    }

    fn push(value: f64) -> Vec<u8> {
        let label = [
            nested(&[KEY], b"topic"),
            nested(&[VALUE, STRING_VALUE], b"t"),
        ];
        let mut point = nested(&[ATTRIBUTES], &label.concat());
        prost::encoding::double::encode(AS_DOUBLE, &value, &mut point);
        let metric = [
            nested(&[NAME], b"rate"),
            nested(&[GAUGE, DATA_POINTS], &point),
        ];
        nested(
            &[RESOURCE_METRICS, SCOPE_METRICS, METRICS],
            &metric.concat(),
        )
    }

    #[test]
    fn a_push_is_read_whole_refused_when_cut_and_survived_when_damaged() {
        let mut chance = rand::rngs::StdRng::seed_from_u64(714);
        for _ in 0..20_000 {
            let (name, value) = ("rate{topic=t}".to_owned(), chance.random());
            let mut bytes = push(value);
            assert_eq!(read(&bytes), Some(vec![ClientMetric { name, value }]));
            let at = chance.random_range(1..bytes.len());
            assert_eq!(read(&bytes[..at]), None);
            bytes[at] = chance.random();
            assert!(read(&bytes).unwrap_or_default().len() <= 1);
        }
    }

    #[test]
    fn only_numbers_are_kept_and_only_so_many() {
        assert_eq!(read(&push(f64::NAN)), Some(Vec::new()));
        let kept = read(&push(1.0).repeat(20_000)).unwrap();
        assert_eq!(kept.len(), KEPT_BYTES_MAX.div_ceil(kept[0].size_bytes()));
    }
}
