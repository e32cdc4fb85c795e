//! The object names in a partition's folder. A listing alone shows which offsets the archive has.

use std::fmt;
use std::ops::Range;

use super::SIZE_BYTES_MAX;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Name {
    pub generation: u32,
    pub offsets: Range<i64>,
    pub kind: Kind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Records(Seal),
    /// A note that the object with this seal failed verification.
    Damaged(Seal),
    /// A note that the cluster had removed these offsets before they were copied.
    Removed,
    /// A note that the objects of this generation of an earlier branch have these offsets.
    Inherited(u32),
}

/// Binds a name to exactly one content: the checksum covers the head, which contains the checksums
/// of the batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Seal {
    pub head_bytes: u64,
    pub size_bytes: u64,
    pub checksum: u64,
}

impl Name {
    /// Returns `None` for any text that [`fmt::Display`] would not have produced.
    pub fn parse(text: &str) -> Option<Name> {
        let (stem, ending) = text.split_once('.')?;
        let mut fields = stem.split('-');
        let generation = fields.next()?.parse().ok()?;
        let end = fields.next()?.parse().ok()?;
        let from = fields.next()?.parse().ok()?;
        let mut seal = || {
            let seal = Seal {
                head_bytes: fields.next()?.parse().ok()?,
                size_bytes: fields.next()?.parse().ok()?,
                checksum: u64::from_str_radix(fields.next()?, 16).ok()?,
            };
            let fits = (1..=seal.size_bytes).contains(&seal.head_bytes);
            (fits && seal.size_bytes <= SIZE_BYTES_MAX).then_some(seal)
        };
        let kind = match ending {
            "records" => Kind::Records(seal()?),
            "damaged" => Kind::Damaged(seal()?),
            "inherited" => {
                let source = fields.next()?.parse().ok();
                Kind::Inherited(source.filter(|source| *source < generation)?)
            }
            _ => Kind::Removed,
        };
        let name = Name {
            generation,
            offsets: from..end,
            kind,
        };
        (from < end && name.to_string() == text).then_some(name)
    }

    /// Returns the object's size, or `None` for a note.
    pub fn size_bytes(&self) -> Option<u64> {
        match self.kind {
            Kind::Records(seal) => Some(seal.size_bytes),
            _ => None,
        }
    }

    /// For a damage note, returns the checksum of the damaged object.
    pub fn damaged_checksum(&self) -> Option<u64> {
        match self.kind {
            Kind::Damaged(seal) => Some(seal.checksum),
            _ => None,
        }
    }

    /// For a note of inheritance, returns the generation that has the objects.
    pub fn source(&self) -> Option<u32> {
        match self.kind {
            Kind::Inherited(source) => Some(source),
            _ => None,
        }
    }

    /// Returns whether this is a note of inheritance that refers to `other`, which is an object or
    /// the note of its damage.
    pub fn inherits(&self, other: &Name) -> bool {
        self.source() == Some(other.generation)
            && matches!(other.kind, Kind::Records(_) | Kind::Damaged(_))
            && other.offsets.start < self.offsets.end
            && self.offsets.start < other.offsets.end
    }

    /// Returns a key that sorts after all names ending at or before `end`, and before all names
    /// that extend further.
    pub fn behind(generation: u32, end: i64) -> String {
        format!("{generation:06}-{end:020}z")
    }
}

impl fmt::Display for Name {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Range { start, end } = self.offsets;
        write!(out, "{:06}-{end:020}-{start:020}", self.generation)?;
        let (seal, ending) = match self.kind {
            Kind::Records(seal) => (seal, "records"),
            Kind::Damaged(seal) => (seal, "damaged"),
            Kind::Removed => return out.write_str(".removed"),
            Kind::Inherited(source) => return write!(out, "-{source}.inherited"),
        };
        write!(
            out,
            "-{}-{}-{:016x}.{ending}",
            seal.head_bytes, seal.size_bytes, seal.checksum
        )
    }
}
