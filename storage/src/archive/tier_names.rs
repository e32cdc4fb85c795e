//! The names of the objects that keep records objects from being deleted: the index of a tiered
//! partition, and the claims of the topics that are attached to it. A listing alone shows which
//! offsets each of them needs.

use std::fmt;
use std::ops::Range;

use ottla_protocol::types::TopicId;

use super::SIZE_BYTES_MAX;

/// The folder that has a folder of index objects for each tiered topic id.
pub const TIER_FOLDER: &str = "tier";

pub fn index_folder((topic_id, partition): (TopicId, i32)) -> String {
    format!("{TIER_FOLDER}/{}/{partition}", topic_id.0)
}

pub fn claims_folder((topic_id, partition): (TopicId, i32)) -> String {
    format!("claims/{}/{partition}", topic_id.0)
}

/// The name of a root or a page of a tier's index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IndexName {
    /// The version of the index for which the object was written.
    pub version: u64,
    /// A root needs no records object that ends at or below this offset.
    pub from: i64,
    pub size_bytes: u64,
    pub checksum: u64,
    pub is_root: bool,
}

impl IndexName {
    /// Returns `None` for any text that [`fmt::Display`] would not have produced.
    pub fn parse(text: &str) -> Option<IndexName> {
        let (stem, ending) = text.split_once('.')?;
        let mut fields = stem.split('-');
        let name = IndexName {
            version: fields.next()?.parse().ok()?,
            from: fields.next()?.parse().ok()?,
            size_bytes: fields.next()?.parse().ok()?,
            checksum: u64::from_str_radix(fields.next()?, 16).ok()?,
            is_root: ending == "root",
        };
        let fits = (1..=SIZE_BYTES_MAX).contains(&name.size_bytes);
        (fits && name.to_string() == text).then_some(name)
    }
}

impl fmt::Display for IndexName {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ending = if self.is_root { "root" } else { "page" };
        write!(
            out,
            "{:020}-{:020}-{}-{:016x}.{ending}",
            self.version, self.from, self.size_bytes, self.checksum
        )
    }
}

/// The name of a claim. While it exists, no records object with one of these offsets is deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    pub offsets: Range<i64>,
    /// Identifies who needs the objects. It consists of ASCII letters, digits, `-` and `_`.
    pub holder: String,
}

impl Claim {
    pub fn parse(text: &str) -> Option<Claim> {
        let mut fields = text.strip_suffix(".claim")?.splitn(3, '-');
        let offsets = fields.next()?.parse().ok()?..fields.next()?.parse().ok()?;
        let holder = fields.next()?.to_owned();
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
        let claim = Claim { offsets, holder };
        (claim.holder.chars().all(is_plain) && claim.to_string() == text).then_some(claim)
    }

    pub fn covers(&self, offsets: &Range<i64>) -> bool {
        offsets.start.max(self.offsets.start) < offsets.end.min(self.offsets.end)
    }
}

impl fmt::Display for Claim {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Range { start, end } = self.offsets;
        write!(out, "{start:020}-{end:020}-{}.claim", self.holder)
    }
}
