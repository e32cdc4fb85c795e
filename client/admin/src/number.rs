//! JSON numbers that are compared and added without rounding.

use std::cmp::Ordering;

/// A sum has at most about this many digits on each side of the decimal point. Every 64-bit float
/// fits.
const PLACES_MAX: i64 = 1_000;

/// The number `digits` × 10^`exponent`.
#[derive(Clone, Debug)]
pub(crate) struct Number {
    is_negative: bool,
    /// The digits, from 0 to 9, without leading zeros. Zero has none.
    digits: Vec<u8>,
    exponent: i64,
}

impl Number {
    /// Parses a number as JSON writes it, so that `007` and `inf` are not numbers.
    pub(crate) fn parse(text: &str) -> Option<Number> {
        let unsigned = text.strip_prefix('-').unwrap_or(text);
        let (mantissa, exponent) = match unsigned.split_once(['e', 'E']) {
            Some((mantissa, exponent)) => (mantissa, exponent.parse::<i32>().ok()?),
            None => (unsigned, 0),
        };
        let are_digits = |text: &str| !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
        let (whole, fraction) = match mantissa.split_once('.') {
            Some((whole, fraction)) => are_digits(fraction).then_some((whole, fraction))?,
            None => (mantissa, ""),
        };
        if !are_digits(whole) || (whole.len() > 1 && whole.starts_with('0')) {
            return None;
        }
        let digits = whole.bytes().chain(fraction.bytes()).map(|b| b - b'0');
        Some(Number {
            is_negative: unsigned.len() < text.len(),
            digits: digits.skip_while(|digit| *digit == 0).collect(),
            exponent: i64::from(exponent) - fraction.len() as i64,
        })
    }

    pub(crate) fn negated(self) -> Number {
        Number {
            is_negative: !self.is_negative,
            ..self
        }
    }

    pub(crate) fn compare(&self, other: &Number) -> Ordering {
        let by_size = || self.magnitude().cmp(&other.magnitude());
        match (self.sign(), other.sign()) {
            (1, 1) => by_size(),
            (-1, -1) => by_size().reverse(),
            (one, other) => one.cmp(&other),
        }
    }

    fn sign(&self) -> i64 {
        match (self.digits.is_empty(), self.is_negative) {
            (true, _) => 0,
            (false, true) => -1,
            (false, false) => 1,
        }
    }

    /// Returns the position of the first digit, and the digits without trailing zeros.
    fn magnitude(&self) -> (i64, &[u8]) {
        let last = self.digits.iter().rposition(|digit| *digit != 0);
        let significant = &self.digits[..last.map_or(0, |last| last + 1)];
        (self.digits.len() as i64 + self.exponent, significant)
    }
}

/// An exact sum. It has as many decimal places as the term with the most.
#[derive(Default)]
pub(crate) struct Sum {
    /// The total of the terms' digits at each place, lowest place first. Carries are applied only
    /// when the sum is printed, and a column cannot overflow with fewer than 10^18 terms.
    columns: Vec<i64>,
    decimals: usize,
}

impl Sum {
    pub(crate) fn add(&mut self, term: &Number) -> Result<(), String> {
        let top = term.digits.len() as i64 + term.exponent;
        if term.exponent < -PLACES_MAX || top > PLACES_MAX {
            return Err(format!(
                "has more than {PLACES_MAX} digits before or after the decimal point"
            ));
        }
        let decimals = self.decimals.max((-term.exponent).max(0) as usize);
        let added = std::iter::repeat_n(0, decimals - self.decimals);
        self.columns.splice(..0, added);
        self.decimals = decimals;
        let lowest = (term.exponent + decimals as i64) as usize;
        let length = self.columns.len().max(lowest + term.digits.len());
        self.columns.resize(length, 0);
        let sign = term.sign();
        for (column, digit) in self.columns[lowest..]
            .iter_mut()
            .zip(term.digits.iter().rev())
        {
            *column += sign * i64::from(*digit);
        }
        Ok(())
    }

    pub(crate) fn size_bytes(&self) -> usize {
        self.columns.capacity() * size_of::<i64>()
    }

    pub(crate) fn text(&self) -> String {
        let (sign, mut digits) = match self.digits_times(1) {
            Some(digits) => ("", digits),
            None => ("-", self.digits_times(-1).unwrap_or_default()),
        };
        while digits.pop_if(|digit| *digit == '0').is_some() {}
        digits.resize(digits.len().max(self.decimals + 1), '0');
        if self.decimals > 0 {
            digits.insert(self.decimals, '.');
        }
        sign.chars().chain(digits.into_iter().rev()).collect()
    }

    /// Returns the digits of the sum times `sign`, lowest first, or `None` if that is negative.
    fn digits_times(&self, sign: i64) -> Option<Vec<char>> {
        let mut digits = Vec::new();
        let mut carry = 0;
        let mut columns = self.columns.iter();
        while let Some(column) = columns.next().or_else(|| (carry > 0).then_some(&0)) {
            let total = carry + sign * column;
            digits.push(char::from(b'0' + total.rem_euclid(10) as u8));
            carry = total.div_euclid(10);
        }
        (carry == 0).then_some(digits)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn sum(terms: &str) -> Result<String, String> {
        let mut sum = Sum::default();
        for term in terms.split(' ') {
            sum.add(&Number::parse(term).unwrap())?;
        }
        Ok(sum.text())
    }

    #[test]
    fn sums_keep_every_digit() {
        for (terms, expected) in [
            ("0.1 0.2", "0.3"),
            ("1.10 2.20 -3.3", "0.00"),
            ("-0", "0"),
            ("0.05 -1", "-0.95"),
            ("9223372036854775807 1", "9223372036854775808"),
            ("1e21 1E-3 2.5e+1", "1000000000000000000025.001"),
        ] {
            assert_eq!(sum(terms).unwrap(), expected);
        }
        assert!(sum("1.7e308 5e-324").is_ok());
        assert!(sum("1e1000").is_err() && sum("0e-2000000000").is_err());
    }

    #[test]
    fn sums_and_comparisons_agree_with_integers() {
        let chance = &mut StdRng::seed_from_u64(1);
        let mut term = || {
            let digits = chance.random_range(0..13);
            let scale = chance.random_range(0..4);
            let units = chance.random_range(-(10_i128.pow(digits))..=10_i128.pow(digits));
            let number = Number::parse(&format!("{units}e-{scale}")).unwrap();
            (units * 10_i128.pow(3 - scale), number)
        };
        for _ in 0..3_000 {
            let terms = [term(), term(), term()];
            assert_eq!(terms[0].1.compare(&terms[1].1), terms[0].0.cmp(&terms[1].0));
            let mut sum = Sum::default();
            terms.iter().for_each(|term| sum.add(&term.1).unwrap());
            let text = sum.text();
            let (whole, fraction) = text.split_once('.').unwrap_or((&text, ""));
            let expected: i128 = terms.iter().map(|term| term.0).sum();
            assert_eq!(format!("{whole}{fraction:0<3}").parse(), Ok(expected));
        }
    }

    #[test]
    fn exactly_the_numbers_of_json_are_parsed() {
        let chance = &mut StdRng::seed_from_u64(2);
        let pieces = ["-", "+", "0", "7", ".", "e", "E", "é"];
        for _ in 0..20_000 {
            let length = chance.random_range(0..7);
            let text: String = (0..length)
                .map(|_| pieces[chance.random_range(0..pieces.len())])
                .collect();
            let is_json = serde_json::from_str::<&serde_json::value::RawValue>(&text).is_ok();
            assert_eq!(Number::parse(&text).is_some(), is_json, "{text}");
        }
    }
}
