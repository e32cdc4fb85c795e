//! The logical type `decimal`: converts between decimal digits and a two's complement integer.
//! Nothing is rounded.

use std::fmt;

use super::parse::count;
use super::{PathError, brief};
use crate::tree::Tree;

/// The maximum number of digits and of bytes, because base conversion takes quadratic time. It
/// equals PostgreSQL's maximum declared precision.
pub(crate) const MAX_LENGTH: usize = 1000;

#[derive(Clone, Copy)]
pub(crate) struct Decimal {
    pub(super) precision: usize,
    pub(super) scale: usize,
    /// The size in bytes, if the underlying type is a `fixed`.
    size: Option<usize>,
}

impl Decimal {
    pub(crate) fn new(precision: usize, scale: usize) -> Decimal {
        Decimal {
            precision,
            scale,
            size: None,
        }
    }

    /// Returns `None` for an invalid decimal, which the specification says to treat as its
    /// underlying type.
    pub(super) fn of(tree: &Tree, size: Option<usize>) -> Option<Decimal> {
        let precision = count(tree, "precision")?;
        let scale = tree
            .get("scale")
            .map_or(Some(0), |_| count(tree, "scale"))?;
        let fits_in_size = size.is_none_or(|size| {
            let digits = (8.0 * size as f64 - 1.0) * std::f64::consts::LOG10_2;
            size <= MAX_LENGTH && precision as f64 <= digits
        });
        let valid = fits_in_size && (1..=MAX_LENGTH).contains(&precision) && scale <= precision;
        valid.then_some(Decimal {
            precision,
            scale,
            size,
        })
    }

    pub(crate) fn text(self, bytes: &[u8]) -> Result<String, PathError> {
        if bytes.len() > MAX_LENGTH {
            return Err(format!("{} bytes are too many for {self}", bytes.len()).into());
        }
        let negative = bytes.first().is_some_and(|first| *first >= 0x80);
        let mut magnitude = bytes.to_vec();
        if negative {
            negate(&mut magnitude);
        }
        let digits = rebase::<256, 10>(magnitude.into_iter(), self.scale + 1);
        let mut text = String::from(if negative { "-" } else { "" });
        text.extend(digits.iter().map(|digit| char::from(b'0' + digit)));
        if self.scale > 0 {
            text.insert(text.len() - self.scale, '.');
        }
        Ok(text)
    }

    /// Encodes `number`, which must be a JSON number.
    pub(crate) fn bytes(self, number: &str) -> Result<Vec<u8>, PathError> {
        let digits = (self.unscaled(number.trim_start_matches('-')))
            .ok_or_else(|| format!("{} has more digits than {self} holds", brief(number)))?;
        let width = self.size.unwrap_or(digits.len() / 2 + 1);
        let mut bytes = rebase::<10, 256>(digits.bytes().map(|digit| digit - b'0'), width);
        if number.starts_with('-') {
            negate(&mut bytes);
        }
        while self.size.is_none()
            && matches!(bytes[..], [0, 0..=0x7f, ..] | [0xff, 0x80..=0xff, ..])
        {
            bytes.remove(0);
        }
        Ok(bytes)
    }

    fn unscaled(self, number: &str) -> Option<String> {
        let (mantissa, exponent) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let all = format!("{whole}{fraction}");
        let digits = all.trim_matches('0');
        if digits.is_empty() {
            return Some(String::new());
        }
        let zeros = (whole.len() + self.scale)
            .checked_add_signed(exponent.parse().ok()?)?
            .checked_sub(all.trim_end_matches('0').len())?;
        (digits.len() + zeros <= self.precision).then(|| format!("{digits}{}", "0".repeat(zeros)))
    }
}

impl fmt::Display for Decimal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "decimal({}, {})", self.precision, self.scale)
    }
}

fn negate(bytes: &mut [u8]) {
    let mut carry = true;
    for byte in bytes.iter_mut().rev() {
        (*byte, carry) = (!*byte).overflowing_add(carry.into());
    }
}

/// Converts digits from one base to another. Both sides have the most significant digit first, and
/// the result is zero-padded to `width`.
fn rebase<const FROM: u32, const TO: u32>(
    digits: impl Iterator<Item = u8>,
    width: usize,
) -> Vec<u8> {
    let mut result: Vec<u8> = Vec::new();
    for digit in digits {
        let mut carry = u32::from(digit);
        for place in &mut result {
            carry += u32::from(*place) * FROM;
            *place = (carry % TO) as u8;
            carry /= TO;
        }
        while carry > 0 {
            result.push((carry % TO) as u8);
            carry /= TO;
        }
    }
    result.resize(result.len().max(width), 0);
    result.reverse();
    result
}
