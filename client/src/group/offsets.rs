//! The two ways in which a group keeps its position in a partition, behind one interface.

use std::collections::BTreeMap;

use crate::cluster::Cluster;
use crate::cluster::committed::NON_MEMBER;
use crate::cluster::offsets::At;
use crate::error::Outcome;

/// Offsets with the metadata of their commits.
pub type Positions = BTreeMap<At, (i64, String)>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetKind {
    /// The committed offsets of a classic, consumer or streams group.
    Committed,
    /// The start offsets of a share group.
    ShareStart,
}

impl OffsetKind {
    /// Returns the kind for a group type as ListGroups reports it.
    pub fn of_type(group_type: Option<&str>) -> Self {
        match group_type {
            Some(name) if name.eq_ignore_ascii_case("share") => Self::ShareStart,
            _ => Self::Committed,
        }
    }

    /// Returns the offset of each partition in which the group has one.
    pub fn read(self, cluster: &mut Cluster, group: &str) -> Outcome<BTreeMap<At, i64>> {
        let all = self.read_all(cluster, group)?.into_iter();
        Ok(all.filter_map(|(at, offset)| Some((at, offset?))).collect())
    }

    /// Like `read`, and with the partitions for which a share group has no start offset yet.
    pub fn read_all(
        self,
        cluster: &mut Cluster,
        group: &str,
    ) -> Outcome<BTreeMap<At, Option<i64>>> {
        Ok(match self {
            Self::Committed => {
                let all = cluster.committed(group)?.into_iter();
                all.map(|(at, offset)| (at, Some(offset))).collect()
            }
            Self::ShareStart => {
                let all = cluster.share_offsets(group)?.into_iter();
                all.map(|(at, one)| (at, one.start_offset)).collect()
            }
        })
    }

    /// Like `read`, with the metadata of each offset. A share group has none.
    pub fn read_with_metadata(self, cluster: &mut Cluster, group: &str) -> Outcome<Positions> {
        if self == Self::Committed {
            return cluster.committed_with_metadata(group);
        }
        let all = self.read(cluster, group)?.into_iter();
        Ok(all.map(|(at, it)| (at, (it, String::new()))).collect())
    }

    /// Like `write`, with the metadata of each offset.
    pub fn write_with_metadata(
        self,
        cluster: &mut Cluster,
        group: &str,
        positions: &Positions,
    ) -> Outcome<i16> {
        if self == Self::Committed {
            return cluster.commit_with_metadata(group, NON_MEMBER, positions);
        }
        let offsets = positions.iter().map(|(at, it)| (at.clone(), it.0));
        self.write(cluster, group, &offsets.collect())
    }

    /// Sets offsets of a group without members. Returns the first error code, or 0.
    pub fn write(
        self,
        cluster: &mut Cluster,
        group: &str,
        offsets: &BTreeMap<At, i64>,
    ) -> Outcome<i16> {
        match self {
            Self::Committed => cluster.commit(group, NON_MEMBER, offsets),
            Self::ShareStart => cluster.alter_share_offsets(group, offsets),
        }
    }
}
