//! `type`, `enum`, `const`, `pattern` and `multipleOf`.

use serde_json::{Number, Value};

use super::{At, Case, Comparison, Reasons, Types, clipped};

pub(super) fn types(case: &Case<'_>, reader: At<'_>) -> Reasons {
    let written = case.types;
    let read = reader.checks().types;
    if written.without(read).is_empty() {
        return Reasons::NONE;
    }
    let rule = if written.meets(read) {
        "TYPE_NARROWED"
    } else {
        "TYPE_CHANGED"
    };
    Reasons::new(
        rule,
        format!("the writer allows {written}, the reader {read}"),
    )
}

impl<'a> Comparison<'a> {
    pub(super) fn scalars(&self, case: &Case<'a>, reader: At<'a>) -> Reasons {
        [
            values(case, reader),
            self.pattern(case, reader),
            step(case, reader),
        ]
        .into_iter()
        .flatten()
        .collect()
    }

    fn pattern(&self, case: &Case<'a>, reader: At<'a>) -> Option<Reasons> {
        let wanted = reader
            .checks()
            .pattern
            .as_deref()
            .filter(|_| case.types.meets(Types::STRING))?;
        let written: Vec<_> = case
            .all
            .iter()
            .filter_map(|one| one.checks().pattern.as_deref())
            .collect();
        let matching = |value: &Value| {
            value.as_str().and_then(|text| self.matches(wanted, text)) == Some(true)
        };
        if written.contains(&wanted)
            || case
                .listed(Types::STRING)
                .is_some_and(|mut all| all.all(matching))
        {
            return None;
        }
        let what = format!("the reader has the pattern {}, the writer", clipped(wanted));
        Some(match written.first() {
            Some(other) => {
                Reasons::undecided("PATTERN_CHANGED", format!("{what} {}", clipped(other)))
            }
            None => Reasons::new("PATTERN_ADDED", format!("{what} none")),
        })
    }
}

fn values(case: &Case<'_>, reader: At<'_>) -> Option<Reasons> {
    let allowed = reader.checks().values.as_ref()?;
    let Some(written) = &case.values else {
        return Some(Reasons::new(
            "ENUM_ARRAY_NARROWED",
            "the reader accepts only the values that it lists, and the writer lists none",
        ));
    };
    let lost: Vec<_> = written
        .iter()
        .map(|one| one.0)
        .filter(|text| !allowed.contains_key(*text))
        .collect();
    let nothing_new = written.len() - lost.len() == allowed.len();
    let rule = if nothing_new {
        "ENUM_ARRAY_NARROWED"
    } else {
        "ENUM_ARRAY_CHANGED"
    };
    (!lost.is_empty()).then(|| {
        Reasons::new(
            rule,
            format!(
                "the reader lacks the writer's {}",
                clipped(&lost.join(", "))
            ),
        )
    })
}

fn step(case: &Case<'_>, reader: At<'_>) -> Option<Reasons> {
    let wanted = reader
        .checks()
        .numbers
        .get("multipleOf")
        .filter(|_| case.types.meets(Types::NUMBER))?;
    let written: Vec<_> = case
        .all
        .iter()
        .filter_map(|one| one.checks().numbers.get("multipleOf"))
        .collect();
    let multiple = |number: &Number| divides(wanted, number);
    if written.iter().copied().any(multiple)
        || (!case.types.meets(Types::FRACTION) && multiple(&1.into()))
        || case
            .listed(Types::NUMBER)
            .is_some_and(|all| all.filter_map(Value::as_number).all(multiple))
    {
        return None;
    }
    let (rule, written) = match written.first() {
        Some(step) if divides(step, wanted) => ("MULTIPLE_OF_EXPANDED", step.to_string()),
        Some(step) => ("MULTIPLE_OF_CHANGED", step.to_string()),
        None => ("MULTIPLE_OF_ADDED", "none".to_owned()),
    };
    Some(Reasons::new(
        rule,
        format!("the reader has multipleOf {wanted}, the writer {written}"),
    ))
}

/// Returns whether `step` divides `number`. Computed in decimal, as the numbers were written,
/// because in binary 0.1 does not divide 0.3.
fn divides(step: &Number, number: &Number) -> bool {
    let (Some((step @ 1.., low)), Some((number, high))) = (decimal(step), decimal(number)) else {
        return false;
    };
    number == 0 || (low <= high && (low..high).fold(number % step, |rest, _| rest * 10 % step) == 0)
}

/// Returns the digits, without sign or trailing zeros, and their power of ten.
fn decimal(number: &Number) -> Option<(u128, i32)> {
    let text = match number.as_i128() {
        Some(whole) => format!("{:e}", whole.abs()),
        None => format!("{:e}", number.as_f64()?.abs()),
    };
    let (digits, power) = text.split_once('e')?;
    let digits = digits.replace('.', "");
    Some((
        digits.parse().ok()?,
        power.parse::<i32>().ok()? + 1 - digits.len() as i32,
    ))
}
