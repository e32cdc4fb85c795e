//! Decodes Avro's binary encoding to JSON. Every value adds to the output, so a single limit on the
//! output bounds both memory and time, even for a billion nulls that take no input bytes.

use std::fmt::{self, Write};

use super::decimal::{Decimal, MAX_LENGTH};
use super::typed::of_connect_decimal;
use super::{Avro, Id, Kind, Logical, MAX_DEPTH, PathError, Record, Shape, Type, Union, too_deep};
use crate::Invalid;
use crate::tree::Quoted;

impl Avro {
    pub(crate) fn decode(&self, payload: &[u8]) -> Result<String, Invalid> {
        self.decode_as(payload, false)
    }

    /// With `is_for_computing`, Connect's `Decimal` is a number also without a `logicalType`.
    pub(crate) fn decode_as(
        &self,
        payload: &[u8],
        is_for_computing: bool,
    ) -> Result<String, Invalid> {
        let mut decoder = Decoder::new(&self.types, payload);
        decoder.is_for_computing = is_for_computing;
        match &self.types[self.root] {
            // Confluent's serializers write no length when the whole schema is `bytes`.
            root @ Type {
                kind: Kind::Bytes, ..
            } => decoder.bytes(root, payload.len())?,
            _ => decoder.value(self.root, 0)?,
        }
        decoder.check_end(payload).map(|()| decoder.text)
    }
}

const TRUNCATED: &str = "the bytes end before the value does";

fn utf8(bytes: &[u8]) -> Result<&str, PathError> {
    str::from_utf8(bytes).map_err(|_| "a string is not UTF-8".into())
}

pub(super) struct Decoder<'a> {
    pub(super) types: &'a [Type],
    rest: &'a [u8],
    text: String,
    max_text: usize,
    is_for_computing: bool,
}

impl<'a> Decoder<'a> {
    pub(super) fn new(types: &'a [Type], payload: &'a [u8]) -> Decoder<'a> {
        Decoder {
            types,
            rest: payload,
            text: String::new(),
            max_text: payload.len().saturating_mul(256).clamp(1 << 20, 64 << 20),
            is_for_computing: false,
        }
    }

    pub(super) fn check_end(&self, payload: &[u8]) -> Result<(), Invalid> {
        match self.rest.len() {
            0 => Ok(()),
            left => Err(Invalid(format!(
                "the value ends at byte {} of {}",
                payload.len() - left,
                payload.len()
            ))),
        }
    }

    /// Returns the next value alone as JSON.
    pub(super) fn json(&mut self, id: Id) -> Result<&str, PathError> {
        self.text.clear();
        self.value(id, 0).map(|()| self.text.as_str())
    }

    fn put(&mut self, piece: impl fmt::Display) -> Result<(), PathError> {
        match write!(self.text, "{piece}") {
            Ok(()) if self.text.len() <= self.max_text => Ok(()),
            _ => Err(format!("the record is more than {} bytes as JSON", self.max_text).into()),
        }
    }

    #[inline]
    pub(super) fn take(&mut self, length: usize) -> Result<&'a [u8], PathError> {
        Ok(self.rest.split_off(..length).ok_or(TRUNCATED)?)
    }

    #[inline]
    pub(super) fn chunk<const N: usize>(&mut self) -> Result<[u8; N], PathError> {
        Ok(*self.take(N)?.first_chunk().ok_or(TRUNCATED)?)
    }

    #[inline]
    pub(super) fn boolean(&mut self) -> Result<bool, PathError> {
        match self.chunk()? {
            [byte @ (0 | 1)] => Ok(byte == 1),
            [byte] => Err(format!("{byte} is not a boolean").into()),
        }
    }

    /// Most numbers are lengths and indexes, which have one byte.
    #[inline(always)]
    pub(super) fn long(&mut self) -> Result<i64, PathError> {
        let [byte @ ..0x80, rest @ ..] = self.rest else {
            return self.wide_long();
        };
        self.rest = rest;
        Ok(i64::from(byte >> 1) ^ -i64::from(byte & 1))
    }

    fn wide_long(&mut self) -> Result<i64, PathError> {
        let mut zigzag = 0_u64;
        for shift in (0..64).step_by(7) {
            let [byte] = self.chunk()?;
            zigzag |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 && (shift < 63 || byte <= 1) {
                return Ok((zigzag >> 1) as i64 ^ -((zigzag & 1) as i64));
            }
        }
        Err("a number has more than 64 bits".into())
    }

    #[inline]
    pub(super) fn length(&mut self) -> Result<usize, PathError> {
        self.long()?
            .try_into()
            .map_err(|_| "a length is negative".into())
    }

    #[inline]
    pub(super) fn string(&mut self) -> Result<&'a str, PathError> {
        let length = self.length()?;
        utf8(self.take(length)?)
    }

    /// Like `string`, but faster for short ASCII text.
    #[inline(always)]
    pub(super) fn string_bytes(&mut self) -> Result<&'a [u8], PathError> {
        let length = self.length()?;
        let bytes = self.take(length)?;
        if !bytes.is_ascii() {
            utf8(bytes)?;
        }
        Ok(bytes)
    }

    #[inline]
    pub(super) fn choice<T>(&mut self, what: &str, all: &'a [T]) -> Result<&'a T, PathError> {
        let index = self.long()?;
        let chosen = usize::try_from(index).ok().and_then(|index| all.get(index));
        chosen.ok_or_else(|| format!("there is no {what} with the index {index}").into())
    }

    fn value(&mut self, id: Id, depth: usize) -> Result<(), PathError> {
        if depth == MAX_DEPTH {
            return Err(too_deep());
        }
        let one = &self.types[id];
        match &one.kind {
            Kind::Null => self.put("null"),
            Kind::Boolean => self.boolean().and_then(|value| self.put(value)),
            Kind::Int => match i32::try_from(self.long()?) {
                Ok(int) => self.put(int),
                Err(_) => Err("an int has more than 32 bits".into()),
            },
            Kind::Long => self.long().and_then(|long| self.put(long)),
            Kind::Float => self
                .chunk()
                .and_then(|bytes| self.float(f32::from_le_bytes(bytes))),
            Kind::Double => self
                .chunk()
                .and_then(|bytes| self.float(f64::from_le_bytes(bytes))),
            Kind::String => self.string().and_then(|text| self.put(Quoted(text))),
            Kind::Bytes => self.length().and_then(|length| self.bytes(one, length)),
            Kind::Fixed(size) => self.bytes(one, *size),
            Kind::Enum(of) => self
                .choice("symbol", &of.symbols)
                .and_then(|s| self.put(Quoted(s))),
            Kind::Array(items) => self.blocks(['[', ']'], |decoder, index| {
                decoder
                    .value(*items, depth + 1)
                    .map_err(|e| e.within(&index.to_string()))
            }),
            Kind::Map(values) => self.blocks(['{', '}'], |decoder, _| {
                decoder
                    .string()
                    .and_then(|key| decoder.entry(key, *values, depth))
            }),
            Kind::Record(record) => self.record(record, depth),
            Kind::Union(union) => self.union(union, depth),
        }
    }

    fn float(&mut self, number: impl Into<f64> + Copy + fmt::Debug) -> Result<(), PathError> {
        match number.into() {
            f64::INFINITY => self.put(Quoted("Infinity")),
            f64::NEG_INFINITY => self.put(Quoted("-Infinity")),
            wide if wide.is_nan() => self.put(Quoted("NaN")),
            _ => self.put(format_args!("{number:?}")),
        }
    }

    fn bytes(&mut self, one: &Type, length: usize) -> Result<(), PathError> {
        if let Some(Logical::Uuid) = one.logical {
            let uuid = uuid::Uuid::from_bytes(self.chunk()?);
            return self.put(format_args!("\"{uuid}\""));
        }
        let bytes = self.take(length)?;
        if let Some(Logical::Decimal(decimal)) = one.logical {
            return self.put(decimal.text(bytes)?);
        }
        if self.is_for_computing
            && let Some(scale) = of_connect_decimal(one, "scale")
        {
            let text = |places| Decimal::new(MAX_LENGTH, places).text(bytes);
            return match usize::try_from(scale) {
                Ok(places @ ..=MAX_LENGTH) => self.put(text(places)?),
                _ => self.put(format_args!("{}e{}", text(0)?, scale.saturating_neg())),
            };
        }
        // Escape everything except printable ASCII, because a terminal would interpret some of the
        // other characters.
        self.put('"')?;
        for byte in bytes {
            match char::from(*byte) {
                mark @ ('"' | '\\') => self.put(format_args!("\\{mark}")),
                plain @ ' '..='~' => self.put(plain),
                _ => self.put(format_args!("\\u{byte:04X}")),
            }?;
        }
        self.put('"')
    }

    fn entry(&mut self, key: &str, id: Id, depth: usize) -> Result<(), PathError> {
        self.put(format_args!("{}:", Quoted(key)))?;
        self.value(id, depth + 1).map_err(|e| e.within(key))
    }

    fn record(&mut self, record: &Record, depth: usize) -> Result<(), PathError> {
        self.put('{')?;
        for (place, field) in record.fields.iter().enumerate() {
            self.put(if place == 0 { "" } else { "," })?;
            self.entry(&field.name, field.of, depth)?;
        }
        self.put('}')
    }

    /// Reads the item count of a block. A negative count is followed by the block's size, for
    /// readers that skip blocks.
    pub(super) fn block(&mut self) -> Result<u64, PathError> {
        let count = self.long()?;
        if count < 0 {
            self.length()?;
        }
        Ok(count.unsigned_abs())
    }

    fn blocks(
        &mut self,
        [open, close]: [char; 2],
        item: impl Fn(&mut Self, usize) -> Result<(), PathError>,
    ) -> Result<(), PathError> {
        self.put(open)?;
        let mut index = 0;
        while let count @ 1.. = self.block()? {
            for _ in 0..count {
                self.put(if index == 0 { "" } else { "," })?;
                item(self, index)?;
                index += 1;
            }
        }
        self.put(close)
    }

    fn union(&mut self, union: &'a Union, depth: usize) -> Result<(), PathError> {
        let id = *self.choice("branch", &union.branches)?;
        let branch = &self.types[id];
        let start = self.rest;
        let needs_name = self.needs_name(union, branch)?;
        self.rest = start;
        if !needs_name {
            return self.value(id, depth + 1);
        }
        self.put(format_args!("{{{}:", Quoted(&branch.name.to_string())))?;
        self.value(id, depth + 1)?;
        self.put('}')
    }

    /// Returns whether the bare value could be mistaken for another branch, or for
    /// `{"branch": value}`. Reads ahead to decide.
    fn needs_name(&mut self, union: &Union, branch: &Type) -> Result<bool, PathError> {
        let has_strings = !union.shaped(Shape::String).is_empty();
        Ok(match &branch.kind {
            _ if union.shaped(branch.shape()).len() > 1 => true,
            Kind::Float if has_strings => !f32::from_le_bytes(self.chunk()?).is_finite(),
            Kind::Double if has_strings => !f64::from_le_bytes(self.chunk()?).is_finite(),
            Kind::Map(_) => self.block()? == 1 && union.index_of(self.string()?).is_some(),
            Kind::Record(record) => {
                matches!(&record.fields[..], [only] if union.index_of(&only.name).is_some())
            }
            _ => false,
        })
    }
}
