//! The types that describe the shape of a message in the generated table.
//!
//! One shape covers all versions of a message, and each field has its own version range. A shape
//! does not describe the meaning of a value, only its size on the wire and in memory.

/// One request or response.
pub(super) struct Message {
    pub(super) key: i16,
    pub(super) flexible_from: i16,
    pub(super) fields: &'static [Field],
}

/// One field of a struct.
pub(super) struct Field {
    /// The versions that have the field.
    pub(super) versions: Versions,
    /// The versions in which the field may be null.
    pub(super) nullable: Versions,
    /// The tag number, if this is a tagged field.
    pub(super) tag: Option<u8>,
    pub(super) kind: Kind,
}

/// An inclusive range; empty if the first is greater than the last.
#[derive(Clone, Copy)]
pub(super) struct Versions(pub(super) u8, pub(super) u8);

impl Versions {
    pub(super) const NONE: Versions = Versions(1, 0);

    pub(super) fn contains(self, version: i16) -> bool {
        version >= i16::from(self.0) && version <= i16::from(self.1)
    }
}

/// The wire type of a field.
pub(super) enum Kind {
    /// A value of this many bytes.
    Fixed(u8),
    String,
    /// Bytes or records.
    Bytes,
    Struct(&'static [Field]),
    Array(Array),
}

pub(super) struct Array {
    pub(super) item: Item,
    /// The size of one decoded element, excluding its own heap allocations.
    pub(super) element_memory_bytes: u16,
    /// The minimum encoded size of an element in any version.
    pub(super) element_min_bytes: u16,
}

/// The wire type of an array's elements.
pub(super) enum Item {
    Fixed(u8),
    String,
    Struct(&'static [Field]),
}

/// The shape of one message.
pub(super) const fn message(key: i16, flexible_from: i16, fields: &'static [Field]) -> Message {
    Message {
        key,
        flexible_from,
        fields,
    }
}

/// A field in the given versions.
pub(super) const fn field(first: u8, last: u8, kind: Kind) -> Field {
    Field {
        versions: Versions(first, last),
        nullable: Versions::NONE,
        tag: None,
        kind,
    }
}

impl Field {
    pub(super) const fn nullable(mut self, first: u8, last: u8) -> Field {
        self.nullable = Versions(first, last);
        self
    }

    pub(super) const fn tag(mut self, tag: u8) -> Field {
        self.tag = Some(tag);
        self
    }
}

/// An array whose elements are decoded to `T`.
pub(super) const fn array<T>(element_min_bytes: u16, item: Item) -> Kind {
    let element_memory_bytes = size_of::<T>() as u16;
    assert!(element_memory_bytes as usize == size_of::<T>() && element_min_bytes > 0);
    Kind::Array(Array {
        item,
        element_memory_bytes,
        element_min_bytes,
    })
}
