//! The logical types of Avro, Protobuf, JSON Schema, Kafka Connect and Debezium, and the
//! conversions of their values to primitives.

use jiff::civil::{Date, DateTime};
use jiff::tz::Offset;
use jiff::{SignedDuration, Timestamp};

use super::{Cell, Member, Primitive, Shape, Tolerance, Values};
use crate::avro::decimal::{Decimal, MAX_LENGTH};
use crate::avro::{PathError, brief};
use crate::tree::Quoted;

pub(crate) const CONNECT_DECIMAL: &str = "org.apache.kafka.connect.data.Decimal";
pub(crate) const CONNECT_PRECISION: &str = "connect.decimal.precision";
const MAX_PRECISION: u8 = 38;
const DAY_MICROS: i64 = 86_400_000_000;
/// Debezium sends infinite dates and timestamps as numbers that are further from 1970 than this.
const FINITE_DAYS: i64 = 100_000_000;

/// A primitive, and the form that its values have in a record.
#[derive(Clone, Copy)]
pub(crate) struct Leaf {
    pub(crate) of: Primitive,
    form: Form,
}

#[derive(Clone, Copy, PartialEq)]
enum Form {
    Plain,
    Millis,
    Nanos,
    /// A decimal with this scale, which is too wide for a column and becomes a string.
    Digits(i64),
}

impl From<Primitive> for Leaf {
    fn from(of: Primitive) -> Leaf {
        let form = Form::Plain;
        Leaf { of, form }
    }
}

impl Leaf {
    pub(crate) fn shape(self) -> Shape {
        Shape::Primitive(self.of)
    }

    /// Returns the leaf for an integer with the logical type `name`, or else `plain`.
    pub(crate) fn of_integer(name: Option<&str>, plain: Primitive) -> Leaf {
        let name = name.unwrap_or_default();
        let connect = name.strip_prefix("org.apache.kafka.connect.data.");
        let debezium = name.strip_prefix("io.debezium.time.");
        let (of, form) = match (name, connect, debezium) {
            ("date", ..) | (_, Some("Date"), _) | (.., Some("Date")) => {
                (Primitive::Date, Form::Plain)
            }
            ("time-millis", ..) | (_, Some("Time"), _) | (.., Some("Time")) => {
                (Primitive::Time, Form::Millis)
            }
            ("time-micros", ..) | (.., Some("MicroTime")) => (Primitive::Time, Form::Plain),
            (.., Some("NanoTime")) => (Primitive::Time, Form::Nanos),
            ("timestamp-millis", ..) | (_, Some("Timestamp"), _) => {
                (Primitive::TimestampTz, Form::Millis)
            }
            ("timestamp-micros", ..) => (Primitive::TimestampTz, Form::Plain),
            ("timestamp-nanos", ..) => (Primitive::TimestampTz, Form::Nanos),
            ("local-timestamp-millis", ..) | (.., Some("Timestamp")) => {
                (Primitive::Timestamp, Form::Millis)
            }
            ("local-timestamp-micros", ..) | (.., Some("MicroTimestamp")) => {
                (Primitive::Timestamp, Form::Plain)
            }
            ("local-timestamp-nanos", ..) | (.., Some("NanoTimestamp")) => {
                (Primitive::Timestamp, Form::Nanos)
            }
            _ => (plain, Form::Plain),
        };
        Leaf { of, form }
    }

    /// Returns the leaf for a string with the Connect type `name`.
    pub(crate) fn of_string(name: Option<&str>) -> Leaf {
        match name {
            Some("io.debezium.time.ZonedTimestamp") => Primitive::TimestampTz.into(),
            _ => Primitive::String.into(),
        }
    }

    /// Returns the leaf for a decimal. Connect's decimals need not state a precision.
    pub(crate) fn of_decimal(precision: Option<i64>, scale: i64) -> Leaf {
        let precision = precision.map_or(Ok(MAX_PRECISION), u8::try_from);
        match (precision, u8::try_from(scale)) {
            (Ok(precision @ 1..=MAX_PRECISION), Ok(scale)) if scale <= precision => {
                Primitive::Decimal(precision, scale).into()
            }
            _ => Leaf {
                of: Primitive::String,
                form: Form::Digits(scale),
            },
        }
    }

    pub(crate) fn is_decimal(self) -> bool {
        matches!(self.of, Primitive::Decimal(..)) || matches!(self.form, Form::Digits(_))
    }

    #[inline]
    pub(crate) fn integer(self, number: i64, values: &mut Values) -> Result<Cell, PathError> {
        let converted = match self.form {
            Form::Millis => number.checked_mul(1_000),
            Form::Nanos => {
                if number % 1_000 != 0 {
                    values.leave(None, number.to_string());
                }
                Some(number.div_euclid(1_000))
            }
            _ => Some(number),
        };
        let is_portable = values.tolerance == Tolerance::Portable;
        let fits = |number: &i64| match self.of {
            Primitive::Date if is_portable => (-FINITE_DAYS..FINITE_DAYS).contains(number),
            Primitive::Timestamp | Primitive::TimestampTz if is_portable => {
                number.unsigned_abs() < (FINITE_DAYS * DAY_MICROS) as u64
            }
            Primitive::Time if is_portable => true,
            Primitive::Int | Primitive::Date => i32::try_from(*number).is_ok(),
            Primitive::Time => (0..DAY_MICROS).contains(number),
            _ => true,
        };
        match converted.filter(fits) {
            Some(number) => Ok(Cell::Integer(number)),
            // No encoder writes this, so the bytes are not of this schema.
            None if self.of == Primitive::Int => Err(self.out_of_range(&number.to_string())),
            None => self.unfit(number.to_string(), values),
        }
    }

    #[cold]
    fn unfit(self, json: String, values: &mut Values) -> Result<Cell, PathError> {
        let error = self.out_of_range(&json);
        values.unfit(json, error)
    }

    #[cold]
    pub(crate) fn out_of_range(self, number: &str) -> PathError {
        let name = format!("{:?}", self.of).to_lowercase();
        format!("{} does not fit the type {name}", brief(number)).into()
    }

    /// Converts binary data. For a decimal it is a big-endian two's complement integer.
    #[inline]
    pub(crate) fn bytes(self, bytes: &[u8], values: &mut Values) -> Result<Cell, PathError> {
        match (self.of, self.form) {
            (_, Form::Digits(scale)) => Ok(values.put(digits(bytes, scale)?.as_bytes())),
            (Primitive::Decimal(precision, scale), _) => {
                let fits = |number: &i128| number.unsigned_abs() < 10_u128.pow(precision.into());
                match signed(bytes).filter(fits) {
                    Some(unscaled) => Ok(values.put_decimal(unscaled)),
                    None => self.unfit(digits(bytes, scale.into())?, values),
                }
            }
            _ => Ok(values.put(bytes)),
        }
    }

    /// Converts a JSON number to an integer or a decimal, without rounding.
    pub(crate) fn exact(self, number: &str, values: &mut Values) -> Result<Cell, PathError> {
        let unscaled = |precision: u8, scale: u8| {
            let bytes = Decimal::new(precision.into(), scale.into()).bytes(number);
            signed(&bytes.ok()?)
        };
        let cell = match self.of {
            Primitive::String => Some(values.put(number.as_bytes())),
            Primitive::Decimal(precision, scale) => {
                unscaled(precision, scale).map(|unscaled| values.put_decimal(unscaled))
            }
            _ => (number.parse().ok())
                .or_else(|| unscaled(19, 0)?.try_into().ok())
                .map(|number| self.integer(number, values))
                .transpose()?,
        };
        cell.map_or_else(|| self.unfit(number.to_owned(), values), Ok)
    }

    /// Converts a string. Dates and times are in the form of RFC 3339.
    #[inline]
    pub(crate) fn text(self, text: &str, values: &mut Values) -> Result<Cell, PathError> {
        match self.of {
            Primitive::String => Ok(values.put(text.as_bytes())),
            _ => self
                .time(text, values)
                .or_else(|error| values.unfit(Quoted(text).to_string(), error)),
        }
    }

    fn time(self, text: &str, values: &mut Values) -> Result<Cell, PathError> {
        let wrong = || self.out_of_range(&Quoted(text).to_string());
        let nanos = match self.of {
            Primitive::Date if text.len() == "1970-01-01".len() => {
                return Ok(days(text.parse().map_err(|_| wrong())?));
            }
            Primitive::Time => instant(&format!("1970-01-01T{text}"))
                .map(|nanos| nanos.rem_euclid(i128::from(DAY_MICROS) * 1_000)),
            Primitive::TimestampTz => instant(text),
            _ => None,
        };
        let nanos = nanos.ok_or_else(wrong)?;
        if nanos % 1_000 != 0 {
            values.leave(None, Quoted(text).to_string());
        }
        Ok(Cell::Integer(nanos.div_euclid(1_000) as i64))
    }
}

/// Returns nanoseconds since 1970. A time without a zone is in UTC.
fn instant(text: &str) -> Option<i128> {
    if let Ok(instant) = text.parse::<Timestamp>() {
        return Some(instant.as_nanosecond());
    }
    // `Timestamp` ends a day before the year 9999 does, and databases use that day for "never".
    let (local, offset) = match text.strip_suffix(['Z', 'z']) {
        Some(local) => (local, Offset::UTC),
        None => {
            let pieces = jiff::fmt::temporal::Pieces::parse(text).ok()?;
            let has_zone_name = pieces.time_zone_annotation().is_some();
            let plain = (!has_zone_name).then_some(Offset::UTC);
            (text, pieces.to_numeric_offset().or(plain)?)
        }
    };
    let epoch = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);
    let since = local.parse::<DateTime>().ok()?.duration_since(epoch);
    Some((since - SignedDuration::from_secs(offset.seconds().into())).as_nanos())
}

fn days(date: Date) -> Cell {
    Cell::Integer(date.duration_since(Date::constant(1970, 1, 1)).as_hours() / 24)
}

#[inline]
fn signed(bytes: &[u8]) -> Option<i128> {
    let sign = -i128::from(bytes.first().is_some_and(|first| *first >= 0x80));
    let shift_in = |number: i128, byte: &u8| Some(number.checked_mul(256)? | i128::from(*byte));
    bytes.iter().try_fold(sign, shift_in)
}

fn digits(bytes: &[u8], scale: i64) -> Result<String, PathError> {
    let places = scale.unsigned_abs() as usize;
    if places > MAX_LENGTH {
        return Err(format!("the scale {scale} is out of range").into());
    }
    let text = Decimal::new(MAX_LENGTH, if scale < 0 { 0 } else { places }).text(bytes)?;
    let zeros = if scale < 0 && text != "0" { places } else { 0 };
    Ok(text + &"0".repeat(zeros))
}

/// A struct that stands for one primitive.
#[derive(Clone, Copy)]
pub(crate) enum Compound {
    Wrapper(Primitive),
    Timestamp,
    Date,
    Time,
    /// The places of the unscaled value and of the scale.
    Decimal(usize, usize, Leaf),
}

impl Compound {
    /// Recognizes a struct by its full name and its members. `decimal` is the type that the field
    /// declares for a decimal.
    pub(crate) fn of(name: &str, members: &[Member], decimal: Option<Leaf>) -> Option<Compound> {
        use Primitive::{Binary, Int, Long};
        let primitive = |member: &Member| match member.shape {
            Shape::Primitive(primitive) => Some(primitive),
            _ => None,
        };
        let types: Vec<_> = members.iter().map(primitive).collect::<Option<_>>()?;
        let decimal = decimal.unwrap_or_else(|| Primitive::String.into());
        let is_wrapper = name.starts_with("google.protobuf.") && name.ends_with("Value");
        let is_variable = name.ends_with("VariableScaleDecimal");
        Some(match (name, &types[..]) {
            ("google.protobuf.Timestamp", [Long, Int]) => Compound::Timestamp,
            ("google.type.Date", [Int, Int, Int]) => Compound::Date,
            ("google.type.TimeOfDay", [Int, Int, Int, Int]) => Compound::Time,
            ("confluent.type.Decimal", [Binary, Long, Int]) => Compound::Decimal(0, 2, decimal),
            (_, [Int, Binary]) if is_variable => Compound::Decimal(1, 0, decimal),
            (_, [only]) if is_wrapper => Compound::Wrapper(*only),
            _ => return None,
        })
    }

    pub(crate) fn shape(self) -> Shape {
        Shape::Primitive(match self {
            Compound::Wrapper(primitive) => primitive,
            Compound::Timestamp => Primitive::TimestampTz,
            Compound::Date => Primitive::Date,
            Compound::Time => Primitive::Time,
            Compound::Decimal(.., leaf) => leaf.of,
        })
    }

    pub(crate) fn convert(self, of: Cell, values: &mut Values) -> Result<Cell, PathError> {
        let number = |index| match values.member(of, index) {
            Cell::Integer(number) => i128::from(number),
            _ => 0,
        };
        let (primitive, nanos) = match self {
            Compound::Wrapper(_) => return Ok(values.member(of, 0)),
            Compound::Decimal(value, scale, leaf) => {
                let text = digits(values.bytes(values.member(of, value)), number(scale) as i64)?;
                return leaf.exact(&text, values);
            }
            Compound::Date => {
                let [year, month, day] = [0, 1, 2].map(number);
                let date = || {
                    let month = month.try_into().ok()?;
                    let day = day.try_into().ok()?;
                    Date::new(year.try_into().ok()?, month, day).ok()
                };
                let unfit = || {
                    let text = format!("{year}-{month}-{day}");
                    values.unfit(
                        format!("\"{text}\""),
                        format!("{text} is not a date").into(),
                    )
                };
                return date().map(days).map_or_else(unfit, Ok);
            }
            Compound::Timestamp => {
                let nanos = number(0) * 1_000_000_000 + number(1);
                (Primitive::TimestampTz, nanos)
            }
            Compound::Time => {
                let seconds = number(0) * 3_600 + number(1) * 60 + number(2);
                (Primitive::Time, seconds * 1_000_000_000 + number(3))
            }
        };
        if nanos % 1_000 != 0 {
            values.leave(None, nanos.to_string());
        }
        let leaf = Leaf::from(primitive);
        match i64::try_from(nanos.div_euclid(1_000)) {
            Ok(micros) => leaf.integer(micros, values),
            Err(_) => values.unfit(nanos.to_string(), leaf.out_of_range(&format!("{nanos} ns"))),
        }
    }
}
