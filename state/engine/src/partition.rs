//! The replica's side of state queries. It answers from the log, or faster from a snapshot or the
//! key index.
//!
//! Snapshots and indexes are only optimizations. If one is unusable for any reason, the query is
//! answered from the log.

mod covered_range;
mod index;
mod markers;
mod newest;
mod page;
mod position;
mod rebuild;
mod replay;
mod runs;
mod snapshot;
mod source;
mod survey;
mod table;

use std::sync::Arc;

use ottla_protocol::types::TopicId;
use ottla_protocol::writers::Writer;
use ottla_state::Refusal;
use ottla_state::query::{Answer, Basis, Bounds, CutPoint, Query};
use ottla_storage::disk::Disk;

pub use index::Index;
pub use markers::cut_by_stamps;
pub use position::commits;
pub use snapshot::{Expiry, Snapshots};
pub use source::{Source, first_younger};
pub use survey::Limits;

/// Access to one replica for the duration of one query. Every method may block on the disk.
pub trait Replica: Source {
    fn id(&self) -> (TopicId, i32);
    fn bounds(&self) -> Result<Bounds, Refusal>;
    /// Fails unless this replica is the leader and knows its high watermark.
    fn check_leads(&self) -> Result<(), Refusal>;
    fn link_gaps(&self) -> Vec<ottla_protocol::loss::Loss> {
        Vec::new()
    }
    fn epoch_at(&self, offset: i64) -> Result<i32, Refusal>;
    /// Returns the end offset of the records appended up to `time_ms`, and true if record
    /// timestamps had to be used instead of append times.
    fn offset_at(&self, time_ms: i64) -> Result<(i64, bool), Refusal>;
    /// Returns the log start offset as it was at the point in the log's history that the
    /// [`CutPoint`] names.
    fn start_at(&self, _: CutPoint) -> Result<i64, Refusal> {
        Ok(self.bounds()?.log_start)
    }
    /// Keeps retention from deleting the records from `start` on for a while, for this query's
    /// reader.
    fn pin(&self, _start: i64) {}
    /// Returns the append times of `offsets`, which must be in ascending order.
    fn append_times(&self, offsets: &[i64]) -> Result<Vec<Option<i64>>, Refusal>;
    /// Returns the writers of `offsets`, which must be in ascending order. Copies outside the
    /// cluster know none.
    fn writers(&self, offsets: &[i64]) -> Result<Vec<Option<Arc<Writer>>>, Refusal> {
        Ok(vec![None; offsets.len()])
    }
    fn directory(&self) -> (Arc<dyn Disk>, String);
    /// Fails if the disk has no room for `size_bytes`.
    fn admit(&self, size_bytes: u64) -> Result<(), Refusal>;
}

/// A replica together with the snapshots, index and limits that are used to answer its queries.
#[derive(Clone, Copy)]
pub struct QueryContext<'a> {
    pub replica: &'a dyn Replica,
    pub snapshots: &'a Snapshots,
    /// The key index. Set only for queries that use it, because it must not be held during a long
    /// scan.
    pub index: Option<&'a Index>,
    pub limits: Limits,
    pub expiry: Expiry,
}

impl QueryContext<'_> {
    fn surveyor(&self, partition_count: i32) -> survey::Surveyor<'static> {
        survey::Surveyor {
            limits: self.limits,
            prefix: &[],
            partition: self.replica.id().1,
            partition_count,
        }
    }

    pub fn answer(&self, ask: &Query) -> Result<Answer, Refusal> {
        let replica = self.replica;
        let snapshots = self.snapshots;
        Ok(match ask {
            Query::CutPosition(point) => Answer::CutPosition(position::at(replica, *point)?),
            Query::Commits(stamps) => Answer::Commits(position::commits(replica, stamps)?),
            Query::Endings(times_ms) => {
                Answer::Endings(markers::foreign_endings(replica, times_ms)?)
            }
            Query::Committing(_) | Query::Torn(..) | Query::Decided(_) => {
                return Err(Refusal::Failed(
                    "only a transaction coordinator can answer this query".to_owned(),
                ));
            }
            Query::ArchivedCut(_) | Query::KeySearch(_) => return Err(Refusal::NoShortcut),
            Query::State(basis, via, want) => rebuild::answer(self, basis, *via, want)?,
            Query::Snapshots => Answer::Snapshots(snapshots.expire(replica, self.expiry)?),
            Query::TakeSnapshot(basis) => {
                check_reached(&replica.bounds()?, basis)?;
                Answer::Snapshots(Vec::from_iter(snapshots.take(self, basis.partition_count)?))
            }
            Query::DeleteSnapshots => Answer::Snapshots(snapshots.delete(replica)?),
        })
    }
}

/// Checks that the replica has reached the cut. A follower learns the high watermark slightly later
/// than its leader.
fn check_reached(bounds: &Bounds, basis: &Basis) -> Result<(), Refusal> {
    if basis.end <= bounds.high_watermark {
        Ok(())
    } else {
        Err(Refusal::NotNow(
            "the replica has not reached the cut".to_owned(),
        ))
    }
}
