//! The names of the objects in the index of a tiered partition. A listing alone shows which offsets
//! the log needs.

use std::fmt;

use ottla_protocol::types::TopicId;

use super::SIZE_BYTES_MAX;

/// The folder that has a folder of index objects for each tiered topic id.
pub const TIER_FOLDER: &str = "tier";

pub fn index_folder((topic_id, partition): (TopicId, i32)) -> String {
    format!("{TIER_FOLDER}/{}/{partition}", topic_id.0)
}

/// The folder that has a note for each branch whose tiers need not be kept. Its name is the number.
pub const REMOVED_BRANCHES_FOLDER: &str = "forks/removed";
/// With a branch's number, the name of a note that a partition was attached without its records.
pub const LEFT_OUT_PREFIX: &str = "without-";

/// Returns the folder of the notes about a partition's branches. They are apart from the index,
/// because they are needed when that is lost.
pub fn forks_folder((topic_id, partition): (TopicId, i32)) -> String {
    format!("forks/{}/{partition}", topic_id.0)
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
