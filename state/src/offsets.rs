//! A set of offsets of one partition. It takes at most one bit per offset between the first and the
//! last.

use std::ops::{BitAnd, BitOrAssign, Range, Sub};

use roaring::RoaringTreemap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Offsets(RoaringTreemap);

impl Offsets {
    /// Builds a set from ascending offsets, which is faster than `collect`.
    pub fn ascending(offsets: impl Iterator<Item = i64>) -> Offsets {
        let set = RoaringTreemap::from_sorted_iter(offsets.map(|offset| offset as u64));
        Offsets(set.expect("the offsets must be in ascending order"))
    }

    pub fn len(&self) -> u64 {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn contains(&self, offset: i64) -> bool {
        self.0.contains(offset as u64)
    }

    pub fn first(&self) -> Option<i64> {
        self.0.min().map(|offset| offset as i64)
    }

    pub fn last(&self) -> Option<i64> {
        self.0.max().map(|offset| offset as i64)
    }

    pub fn iter_from(&self, first: i64) -> impl Iterator<Item = i64> + '_ {
        let mut offsets = self.0.iter();
        offsets.advance_to(first.max(0) as u64);
        offsets.map(|offset| offset as i64)
    }

    /// Returns the number of members below `offset`.
    pub fn rank(&self, offset: i64) -> u64 {
        if offset > 0 {
            self.0.rank(offset as u64 - 1)
        } else {
            0
        }
    }

    pub fn count_in(&self, range: Range<i64>) -> u64 {
        self.0
            .range_cardinality(range.start as u64..range.end as u64)
    }

    /// Returns the approximate size in memory and on the wire.
    pub fn size_bytes(&self) -> usize {
        self.0.serialized_size()
    }

    #[inline]
    pub fn insert(&mut self, offset: i64) {
        self.0.insert(offset as u64);
    }

    pub fn insert_range(&mut self, range: Range<i64>) {
        self.0.insert_range(range.start as u64..range.end as u64);
    }

    /// Stores consecutive offsets as ranges wherever that is smaller.
    pub fn compressed(mut self) -> Offsets {
        self.0.optimize();
        self
    }

    pub fn of_range(range: Range<i64>) -> Offsets {
        let mut offsets = Offsets::default();
        offsets.insert_range(range);
        offsets
    }

    /// Keeps only the offsets below `end`.
    pub fn below(mut self, end: i64) -> Offsets {
        self.0.remove_range(end.max(0) as u64..);
        self
    }

    /// Keeps only the offsets from `first` on.
    pub fn from(mut self, first: i64) -> Offsets {
        self.0.remove_range(..first.max(0) as u64);
        self
    }
}

impl FromIterator<i64> for Offsets {
    fn from_iter<I: IntoIterator<Item = i64>>(offsets: I) -> Offsets {
        Offsets(offsets.into_iter().map(|offset| offset as u64).collect())
    }
}

impl Sub for &Offsets {
    type Output = Offsets;

    fn sub(self, other: &Offsets) -> Offsets {
        Offsets(&self.0 - &other.0)
    }
}

impl BitAnd for &Offsets {
    type Output = Offsets;

    fn bitand(self, other: &Offsets) -> Offsets {
        Offsets(&self.0 & &other.0)
    }
}

impl BitOrAssign<&Offsets> for Offsets {
    fn bitor_assign(&mut self, other: &Offsets) {
        self.0 |= &other.0;
    }
}

impl Serialize for Offsets {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut bytes = Vec::with_capacity(self.size_bytes());
        self.0
            .serialize_into(&mut bytes)
            .map_err(serde::ser::Error::custom)?;
        serializer.serialize_bytes(&bytes)
    }
}

impl<'de> Deserialize<'de> for Offsets {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Offsets, D::Error> {
        let bytes = <&[u8]>::deserialize(deserializer)?;
        let set = RoaringTreemap::deserialize_from(bytes).map_err(serde::de::Error::custom)?;
        if set.max() < Some(i64::MAX as u64) {
            Ok(Offsets(set))
        } else {
            Err(serde::de::Error::custom("an offset is out of range"))
        }
    }
}
