//! A value that has its type with it, so that it can be stored, and be converted to another shape.
//! It allocates, and is therefore used only where a [`Cell`] cannot be passed on as it is.

use serde::{Deserialize, Serialize};

use super::{Cell, Identity, Member, Primitive, Shape, Values};

const DAY_MICROS: i64 = 86_400_000_000;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Datum {
    #[default]
    Null,
    Boolean(bool),
    /// An exact number: its unscaled value and its scale.
    Number(i128, u8),
    /// The bits of a double. JSON has no NaN.
    Real(u64),
    Date(i64),
    Time(i64),
    Timestamp(i64),
    Text(String),
    Uuid(Vec<u8>),
    Binary(Vec<u8>),
    Struct(Vec<(String, Datum)>),
    List(Vec<Datum>),
    Map(Vec<(Datum, Datum)>),
}

impl Datum {
    pub fn of(shape: &Shape, cell: Cell, values: &Values) -> Datum {
        let at = |shape: &Shape, slot: usize| Datum::of(shape, values.get(slot), values);
        match (shape, cell) {
            (_, Cell::Null) => Datum::Null,
            (Shape::Struct(members), _) => {
                let all = members.iter().enumerate().map(|(index, member)| {
                    let datum = Datum::of(&member.shape, values.member(cell, index), values);
                    (member.name.clone(), datum)
                });
                Datum::Struct(all.collect())
            }
            (Shape::List(item), _) => {
                Datum::List(values.items(cell).map(|slot| at(item, slot)).collect())
            }
            (Shape::Map(key, value), _) => {
                let entry = |slot| (at(&Shape::Primitive(*key), slot), at(value, slot + 1));
                Datum::Map(values.items(cell).map(entry).collect())
            }
            (_, Cell::False | Cell::True) => Datum::Boolean(cell == Cell::True),
            (_, Cell::Real(bits)) => Datum::Real(bits),
            (Shape::Primitive(of), Cell::Integer(number)) => Datum::of_integer(*of, number.into()),
            (Shape::Primitive(of), Cell::Decimal(at)) => Datum::of_integer(*of, values.decimal(at)),
            (Shape::Primitive(of), _) => Datum::of_bytes(*of, values.bytes(cell)),
        }
    }

    pub fn of_integer(of: Primitive, number: i128) -> Datum {
        match of {
            Primitive::Date => Datum::Date(number as i64),
            Primitive::Time => Datum::Time(number as i64),
            Primitive::Timestamp | Primitive::TimestampTz => Datum::Timestamp(number as i64),
            Primitive::Decimal(_, scale) => Datum::Number(number, scale),
            _ => Datum::Number(number, 0),
        }
    }

    pub fn of_bytes(of: Primitive, bytes: &[u8]) -> Datum {
        match of {
            Primitive::Binary => Datum::Binary(bytes.to_vec()),
            Primitive::Uuid => Datum::Uuid(bytes.to_vec()),
            _ => Datum::Text(String::from_utf8_lossy(bytes).into_owned()),
        }
    }

    pub fn is_null(&self) -> bool {
        *self == Datum::Null
    }

    /// Returns a member of a struct, if it has one of this name.
    pub fn member(&self, name: &str) -> Option<&Datum> {
        let Datum::Struct(members) = self else {
            return None;
        };
        members.iter().find(|it| it.0 == name).map(|it| &it.1)
    }

    fn value_for(&self, member: &Member) -> Option<&Datum> {
        let by_alias = |alias: &Identity| match alias {
            Identity::Name(name) => self.member(name),
            _ => None,
        };
        (self.member(&member.name)).or_else(|| member.aliases.iter().find_map(by_alias))
    }

    /// Converts the value as SQL's `CAST` does, or returns `None` if the shape cannot hold it.
    /// Members that a struct lacks get their defaults.
    pub fn put(&self, shape: &Shape, values: &mut Values) -> Option<Cell> {
        let mut items = Cell::NO_ITEMS;
        let set = |slot: usize, datum: &Datum, shape: &Shape, values: &mut Values| {
            datum.put(shape, values).map(|cell| values.set(slot, cell))
        };
        match (self, shape) {
            (Datum::Null, _) => return Some(Cell::Null),
            (_, Shape::Primitive(to)) => return self.put_primitive(*to, values),
            (Datum::Struct(_), Shape::Struct(members)) => {
                let first = values.reserve(members.len());
                for (slot, member) in (first..).zip(members) {
                    let datum = self.value_for(member).unwrap_or(&member.default);
                    set(slot, datum, &member.shape, values)?;
                }
                return Some(Cell::Struct(first));
            }
            (Datum::List(all), Shape::List(shape)) => {
                for item in all {
                    set(values.append(&mut items, 1), item, shape, values)?;
                }
            }
            (Datum::Map(entries), Shape::Map(of_key, shape)) => {
                for (key, value) in entries {
                    let slot = values.append(&mut items, 2);
                    set(slot, key, &Shape::Primitive(*of_key), values)?;
                    set(slot + 1, value, shape, values)?;
                }
            }
            _ => return None,
        }
        Some(items)
    }

    fn put_primitive(&self, to: Primitive, values: &mut Values) -> Option<Cell> {
        use Primitive as To;
        Some(match (self, to) {
            (Datum::Boolean(value), To::Boolean) => Cell::boolean(*value),
            (Datum::Text(text), To::String | To::Json) => values.put(text.as_bytes()),
            (Datum::Binary(bytes), To::Binary) | (Datum::Uuid(bytes), To::Uuid) => {
                values.put(bytes)
            }
            (_, To::String) => values.put(self.text()?.as_bytes()),
            (_, To::Int) => Cell::Integer(i32::try_from(self.unscaled(0)?).ok()?.into()),
            (_, To::Long) => Cell::Integer(self.unscaled(0)?.try_into().ok()?),
            (_, To::Decimal(precision, scale)) => {
                let fits = |it: &i128| it.unsigned_abs() < 10_u128.pow(precision.into());
                values.put_decimal(self.unscaled(scale).filter(fits)?)
            }
            (_, To::Double) => Cell::real(self.real()?),
            (_, To::Float) => Cell::real((self.real()? as f32).into()),
            (Datum::Date(number), To::Date)
            | (Datum::Time(number), To::Time)
            | (Datum::Timestamp(number), To::Timestamp | To::TimestampTz) => Cell::Integer(*number),
            (Datum::Date(days), To::Timestamp | To::TimestampTz) => {
                Cell::Integer(days.checked_mul(DAY_MICROS)?)
            }
            (Datum::Timestamp(micros), To::Date) => Cell::Integer(micros.div_euclid(DAY_MICROS)),
            _ => return None,
        })
    }

    /// Rounds half away from zero, as databases do.
    fn unscaled(&self, to: u8) -> Option<i128> {
        let (number, scale) = match self {
            Datum::Number(number, scale) => (*number, *scale),
            Datum::Text(text) => {
                let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
                (
                    [whole, fraction].concat().parse().ok()?,
                    fraction.len().try_into().ok()?,
                )
            }
            _ => return None,
        };
        let factor = 10_i128.checked_pow(to.abs_diff(scale).into())?;
        match to >= scale {
            true => number.checked_mul(factor),
            false => Some(number.checked_add(factor / 2 * number.signum())? / factor),
        }
    }

    fn real(&self) -> Option<f64> {
        match self {
            Datum::Real(bits) => Some(f64::from_bits(*bits)),
            _ => self.text()?.parse().ok(),
        }
    }

    /// Returns the value as text, unless databases disagree about its form.
    pub fn text(&self) -> Option<String> {
        Some(match self {
            Datum::Boolean(value) => value.to_string(),
            Datum::Text(text) => text.clone(),
            Datum::Real(bits) => f64::from_bits(*bits).to_string(),
            Datum::Number(unscaled, scale) => {
                let sign = if *unscaled < 0 { "-" } else { "" };
                let scale = usize::from(*scale);
                let mut text = format!("{sign}{:01$}", unscaled.unsigned_abs(), scale + 1);
                if scale > 0 {
                    text.insert(text.len() - scale, '.');
                }
                text
            }
            Datum::Time(micros) => {
                let sign = if *micros < 0 { "-" } else { "" };
                let fraction = micros.unsigned_abs() % 1_000_000;
                let total = micros.unsigned_abs() / 1_000_000;
                let [hours, minutes, seconds] = [total / 3_600, total / 60 % 60, total % 60];
                format!("{sign}{hours:02}:{minutes:02}:{seconds:02}.{fraction:06}")
            }
            Datum::Uuid(bytes) => {
                let mut text = format!("{:032x}", u128::from_be_bytes(*bytes.first_chunk()?));
                for at in [20, 16, 12, 8] {
                    text.insert(at, '-');
                }
                text
            }
            _ => return None,
        })
    }
}
