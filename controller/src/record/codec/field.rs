//! The encoding of the fields of metadata records: numbers, strings, options, lists and structs.

use std::sync::Arc;

use uuid::Uuid;

/// The format of the batches that this release writes and reads.
pub(super) const BATCH_FORMAT: u8 = 1;

/// The reason why bytes cannot be decoded as metadata records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    #[error("metadata batch has format {0}, but this release reads format {BATCH_FORMAT}")]
    UnknownFormat(u8),
    #[error("metadata record of type {record_type} version {version} is not known to this release")]
    UnknownRecord { record_type: u8, version: u8 },
    #[error("metadata record is truncated")]
    Truncated,
    #[error("metadata record has {0} trailing bytes")]
    TrailingBytes(usize),
    #[error("metadata record has an invalid value for {0}")]
    InvalidValue(&'static str),
}

/// A value that is stored as part of a metadata record.
pub(crate) trait Field: Sized {
    fn write_to(&self, out: &mut Vec<u8>);

    fn read_from(r: &mut Reader<'_>) -> Result<Self, RecordError>;
}

/// Writes the values to `$out`, one after the other.
macro_rules! put {
    ($out:expr, $($value:expr),+) => {{
        $($value.write_to($out);)+
    }};
}
pub(super) use put;

/// Implements [`Field`] for structs that are stored as their fields. The listed order is the order
/// on disk, and must never change.
macro_rules! struct_fields {
    ($($name:ident { $($field:tt),+ })+) => {$(
        impl Field for $name {
            fn write_to(&self, out: &mut Vec<u8>) {
                $(self.$field.write_to(out);)+
            }

            fn read_from(r: &mut Reader<'_>) -> Result<Self, RecordError> {
                Ok($name { $($field: r.read()?),+ })
            }
        }
    )+};
}
pub(super) use struct_fields;

macro_rules! number_fields {
    ($($number:ty),+) => {$(
        impl Field for $number {
            fn write_to(&self, out: &mut Vec<u8>) {
                out.extend_from_slice(&self.to_be_bytes());
            }

            fn read_from(r: &mut Reader<'_>) -> Result<Self, RecordError> {
                r.array().map(Self::from_be_bytes)
            }
        }
    )+};
}
number_fields!(u8, u16, i16, u32, i32, u64, i64);

impl Field for bool {
    fn write_to(&self, out: &mut Vec<u8>) {
        out.push(u8::from(*self));
    }

    fn read_from(r: &mut Reader<'_>) -> Result<Self, RecordError> {
        match r.read::<u8>()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(RecordError::InvalidValue("boolean")),
        }
    }
}

impl Field for Uuid {
    fn write_to(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.as_bytes());
    }

    fn read_from(r: &mut Reader<'_>) -> Result<Self, RecordError> {
        r.array().map(Uuid::from_bytes)
    }
}

impl Field for Arc<str> {
    fn write_to(&self, out: &mut Vec<u8>) {
        put_bytes(out, self.as_bytes());
    }

    fn read_from(r: &mut Reader<'_>) -> Result<Self, RecordError> {
        let text = std::str::from_utf8(r.byte_string()?);
        text.map(Arc::from)
            .or(Err(RecordError::InvalidValue("text")))
    }
}

impl<T: Field> Field for Option<T> {
    fn write_to(&self, out: &mut Vec<u8>) {
        self.is_some().write_to(out);
        if let Some(value) = self {
            value.write_to(out);
        }
    }

    fn read_from(r: &mut Reader<'_>) -> Result<Self, RecordError> {
        r.read::<bool>()?.then(|| r.read()).transpose()
    }
}

impl<T: Field> Field for Vec<T> {
    fn write_to(&self, out: &mut Vec<u8>) {
        put_varint(out, self.len() as u64);
        self.iter().for_each(|element| element.write_to(out));
    }

    /// The list grows only as its elements are decoded, so a wrong count allocates nothing.
    fn read_from(r: &mut Reader<'_>) -> Result<Self, RecordError> {
        (0..r.count(1)?).map(|_| r.read()).collect()
    }
}

pub(super) fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push((value as u8) | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// Writes `bytes` with their length before them.
pub(super) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_varint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// A cursor over a byte slice. Every read is bounds-checked.
pub(crate) struct Reader<'a> {
    pub(crate) bytes: &'a [u8],
}

impl<'a> Reader<'a> {
    pub(crate) fn read<T: Field>(&mut self) -> Result<T, RecordError> {
        T::read_from(self)
    }

    /// Reads a length and that many bytes.
    pub(super) fn byte_string(&mut self) -> Result<&'a [u8], RecordError> {
        let length = self.count(1)?;
        self.bytes.split_off(..length).ok_or(RecordError::Truncated)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], RecordError> {
        let (taken, rest) = self
            .bytes
            .split_first_chunk()
            .ok_or(RecordError::Truncated)?;
        self.bytes = rest;
        Ok(*taken)
    }

    fn varint(&mut self) -> Result<u64, RecordError> {
        let mut value = 0u64;
        for shift in (0..64).step_by(7) {
            let byte: u8 = self.read()?;
            // The tenth byte has room for one bit only.
            if shift == 63 && byte > 1 {
                return Err(RecordError::InvalidValue("varint"));
            }
            value |= u64::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(RecordError::InvalidValue("varint"))
    }

    /// Reads a count of elements of at least `size_bytes_min` bytes each. The count is checked
    /// against the remaining bytes, so it is safe to allocate for.
    pub(super) fn count(&mut self, size_bytes_min: usize) -> Result<usize, RecordError> {
        let count = self.varint()?;
        let possible = self.bytes.len() / size_bytes_min;
        match usize::try_from(count) {
            Ok(count) if count <= possible => Ok(count),
            _ => Err(RecordError::Truncated),
        }
    }

    pub(super) fn end(&self) -> Result<(), RecordError> {
        match self.bytes.len() {
            0 => Ok(()),
            left => Err(RecordError::TrailingBytes(left)),
        }
    }
}
