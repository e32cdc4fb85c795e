//! The field types and the traits of the generated messages in `newer/`.
//!
//! The guard walks a body before it is decoded here, as it does for kafka-protocol's decoders. It
//! bounds the memory, and refuses a null in a version that does not allow one. Unknown tagged
//! fields are skipped, except in the structs that carry Ottla's private tags.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use kafka_protocol::messages::{BrokerId, GroupId, ProducerId, TopicName, TransactionalId};
use kafka_protocol::protocol::{Message, StrBytes};
use uuid::Uuid;

use crate::error::DecodeError;
use crate::wire::{
    Reader, put_array_len, put_no_tags, put_null_array, put_nullable_string, put_unsigned_varint,
};

pub(super) type Tags = BTreeMap<i32, Bytes>;

/// A value that can be a field of a message.
pub(super) trait Field: Sized {
    fn read(input: &mut Input) -> Result<Self>;
    fn write(&self, output: &mut Output) -> Result<()>;
}

/// A generated struct: a message, or a part of one.
pub(super) trait Struct: Field {}

/// The part of a body that has not been read yet.
pub(super) struct Input {
    rest: Bytes,
    pub(super) version: i16,
    flexible: bool,
}

/// The part of a body that has been written so far.
pub(super) struct Output {
    bytes: BytesMut,
    pub(super) version: i16,
    flexible: bool,
}

pub(super) fn decode<T: Message + Field>(body: Bytes, version: i16, flexible: bool) -> Result<T> {
    check_version::<T>(version)?;
    T::read(&mut Input {
        rest: body,
        version,
        flexible,
    })
}

pub(super) fn encode<T: Message + Field>(
    message: &T,
    version: i16,
    flexible: bool,
) -> Result<BytesMut> {
    check_version::<T>(version)?;
    let mut output = Output {
        bytes: BytesMut::new(),
        version,
        flexible,
    };
    message.write(&mut output)?;
    Ok(output.bytes)
}

fn check_version<T: Message>(version: i16) -> Result<()> {
    let range = T::VERSIONS;
    ensure!(
        (range.min..=range.max).contains(&version),
        "the message supports versions {range}, not {version}"
    );
    Ok(())
}

/// Fails unless `field` has a value that the version being written can represent.
pub(super) fn require(field: &'static str, is_representable: bool) -> Result<()> {
    ensure!(
        is_representable,
        "the value of {field} is not available in this version"
    );
    Ok(())
}

impl Input {
    /// Runs one of [`Reader`]'s parsers on the front of the input.
    fn parse<T>(
        &mut self,
        parse: impl FnOnce(&mut Reader<'_>, bool) -> Result<T, DecodeError>,
    ) -> Result<T> {
        let mut reader = Reader::new(&self.rest);
        let value = parse(&mut reader, self.flexible)?;
        let read_bytes = reader.position();
        self.rest.advance(read_bytes);
        Ok(value)
    }

    fn take(&mut self, needed: usize) -> Result<Bytes> {
        let remaining = self.rest.len();
        ensure!(
            needed <= remaining,
            DecodeError::Truncated { needed, remaining }
        );
        Ok(self.rest.split_to(needed))
    }

    pub(super) fn tags(&mut self) -> Result<Tags> {
        let mut tags = Tags::new();
        if self.flexible {
            self.parse(|reader, _| {
                reader.tagged_fields(|tag, value| {
                    let bytes = value.take(value.remaining())?;
                    tags.insert(tag.cast_signed(), Bytes::copy_from_slice(bytes));
                    Ok(())
                })
            })?;
        }
        Ok(tags)
    }

    pub(super) fn skip_tags(&mut self) -> Result<()> {
        if self.flexible {
            self.parse(|reader, _| reader.skip_tagged_fields())?;
        }
        Ok(())
    }
}

impl Output {
    pub(super) fn tags(&mut self, tags: &Tags) -> Result<()> {
        if self.flexible {
            put_unsigned_varint(&mut self.bytes, tags.len().try_into()?);
            for (tag, value) in tags {
                put_unsigned_varint(&mut self.bytes, tag.cast_unsigned());
                put_unsigned_varint(&mut self.bytes, value.len().try_into()?);
                self.bytes.put_slice(value);
            }
        }
        Ok(())
    }

    pub(super) fn no_tags(&mut self) {
        put_no_tags(&mut self.bytes, self.flexible);
    }

    fn string(&mut self, text: Option<&str>) -> Result<()> {
        let fits = self.flexible || text.is_none_or(|text| text.len() <= i16::MAX as usize);
        ensure!(fits, "a string is too long for this version");
        put_nullable_string(&mut self.bytes, self.flexible, text);
        Ok(())
    }

    fn null_array(&mut self) -> Result<()> {
        put_null_array(&mut self.bytes, self.flexible);
        Ok(())
    }
}

macro_rules! numbers {
    ($($type:ty: $get:ident $put:ident,)*) => {$(
        impl Field for $type {
            fn read(input: &mut Input) -> Result<Self> {
                Ok(input.rest.$get()?)
            }

            fn write(&self, output: &mut Output) -> Result<()> {
                output.bytes.$put(*self);
                Ok(())
            }
        }
    )*};
}
numbers! {
    i8: try_get_i8 put_i8,
    i16: try_get_i16 put_i16,
    u16: try_get_u16 put_u16,
    i32: try_get_i32 put_i32,
    i64: try_get_i64 put_i64,
}

macro_rules! newtypes {
    ($($type:ident),*) => {$(
        impl Field for $type {
            fn read(input: &mut Input) -> Result<Self> {
                Field::read(input).map($type)
            }

            fn write(&self, output: &mut Output) -> Result<()> {
                self.0.write(output)
            }
        }
    )*};
}
newtypes!(BrokerId, GroupId, ProducerId, TopicName, TransactionalId);

impl Field for bool {
    fn read(input: &mut Input) -> Result<Self> {
        Ok(i8::read(input)? != 0)
    }

    fn write(&self, output: &mut Output) -> Result<()> {
        i8::from(*self).write(output)
    }
}

impl Field for Uuid {
    fn read(input: &mut Input) -> Result<Self> {
        Ok(Uuid::from_u128(input.rest.try_get_u128()?))
    }

    fn write(&self, output: &mut Output) -> Result<()> {
        output.bytes.put_slice(self.as_bytes());
        Ok(())
    }
}

fn read_non_null<T>(input: &mut Input) -> Result<T>
where
    Option<T>: Field,
{
    Ok(Option::<T>::read(input)?.ok_or(DecodeError::NullNotAllowed)?)
}

impl Field for Option<StrBytes> {
    fn read(input: &mut Input) -> Result<Self> {
        let len = input.parse(|reader, flexible| reader.string_len(flexible))?;
        len.map(|len| Ok(StrBytes::from_utf8(input.take(len)?)?))
            .transpose()
    }

    fn write(&self, output: &mut Output) -> Result<()> {
        output.string(self.as_deref())
    }
}

impl Field for StrBytes {
    fn read(input: &mut Input) -> Result<Self> {
        read_non_null::<Self>(input)
    }

    fn write(&self, output: &mut Output) -> Result<()> {
        output.string(Some(self))
    }
}

macro_rules! nullable_names {
    ($($type:ident),*) => {$(
        impl Field for Option<$type> {
            fn read(input: &mut Input) -> Result<Self> {
                Ok(Option::<StrBytes>::read(input)?.map($type))
            }

            fn write(&self, output: &mut Output) -> Result<()> {
                output.string(self.as_ref().map(|name| name.as_str()))
            }
        }
    )*};
}
nullable_names!(GroupId, TopicName, TransactionalId);

impl Field for Option<Bytes> {
    fn read(input: &mut Input) -> Result<Self> {
        let len = input.parse(|reader, flexible| reader.bytes_len(flexible))?;
        len.map(|len| input.take(len)).transpose()
    }

    fn write(&self, output: &mut Output) -> Result<()> {
        match self {
            Some(bytes) => bytes.write(output),
            None => output.null_array(),
        }
    }
}

impl Field for Bytes {
    fn read(input: &mut Input) -> Result<Self> {
        read_non_null::<Self>(input)
    }

    fn write(&self, output: &mut Output) -> Result<()> {
        put_array_len(&mut output.bytes, output.flexible, self.len());
        output.bytes.put_slice(self);
        Ok(())
    }
}

impl<T: Field> Field for Option<Vec<T>> {
    fn read(input: &mut Input) -> Result<Self> {
        let Some(count) = input.parse(|reader, flexible| reader.bytes_len(flexible))? else {
            return Ok(None);
        };
        // Every element has at least one byte. The guard has applied a stricter limit.
        ensure!(
            count <= input.rest.len(),
            DecodeError::CountBeyondBody { count }
        );
        let mut elements = Vec::with_capacity(count);
        for _ in 0..count {
            elements.push(T::read(input)?);
        }
        Ok(Some(elements))
    }

    fn write(&self, output: &mut Output) -> Result<()> {
        match self {
            Some(elements) => elements.write(output),
            None => output.null_array(),
        }
    }
}

impl<T: Field> Field for Vec<T> {
    fn read(input: &mut Input) -> Result<Self> {
        read_non_null::<Self>(input)
    }

    fn write(&self, output: &mut Output) -> Result<()> {
        put_array_len(&mut output.bytes, output.flexible, self.len());
        self.iter().try_for_each(|element| element.write(output))
    }
}

/// A nullable struct begins with one byte: 1 if it is present, and -1 if it is null.
impl<T: Struct> Field for Option<T> {
    fn read(input: &mut Input) -> Result<Self> {
        (i8::read(input)? == 1).then(|| T::read(input)).transpose()
    }

    fn write(&self, output: &mut Output) -> Result<()> {
        output.bytes.put_i8(if self.is_some() { 1 } else { -1 });
        self.iter().try_for_each(|value| value.write(output))
    }
}
