//! One replica's side: answers from its log, and more quickly from a snapshot or the index of keys.
//!
//! Snapshots and indexes are never needed. Whatever is wrong with one, the log answers instead.

mod footing;
mod index;
mod markers;
mod newest;
mod page;
mod rebuild;
mod replay;
mod snapshot;
mod source;
mod stand;
mod survey;
mod table;

use std::sync::Arc;

use ottla_protocol::types::TopicId;
use ottla_state::Refusal;
use ottla_state::question::{Answer, Ask, Basis, Bounds, Edge};
use ottla_storage::disk::Disk;

pub use index::Index;
pub use markers::cut_by_stamps;
pub use snapshot::{Expiry, Snapshots};
pub use source::{Source, first_younger};
pub use stand::commits;
pub use survey::Limits;

/// One replica, for the time of one question. Everything may wait for the disk.
pub trait Replica: Source {
    fn id(&self) -> (TopicId, i32);
    fn bounds(&self) -> Result<Bounds, Refusal>;
    /// Refuses unless this replica leads, and knows where its committed records end.
    fn check_leads(&self) -> Result<(), Refusal>;
    fn epoch_at(&self, offset: i64) -> Result<i32, Refusal>;
    /// The end of what was appended by then; true if timestamps had to serve.
    fn offset_at(&self, time_ms: i64) -> Result<(i64, bool), Refusal>;
    /// Where the log began at that edge.
    fn start_at(&self, _: Edge) -> Result<i64, Refusal> {
        Ok(self.bounds()?.log_start)
    }
    /// Retention leaves the records from `start` on to the reader of this question for a while.
    fn pin(&self, _start: i64) {}
    /// Of ascending offsets.
    fn append_times(&self, offsets: &[i64]) -> Result<Vec<Option<i64>>, Refusal>;
    fn directory(&self) -> (Arc<dyn Disk>, String);
    /// Refuses when the disk has no room for so much.
    fn admit(&self, size_bytes: u64) -> Result<(), Refusal>;
}

/// A replica with all that helps to answer for it.
#[derive(Clone, Copy)]
pub struct Desk<'a> {
    pub replica: &'a dyn Replica,
    pub snapshots: &'a Snapshots,
    /// Only for questions that name it: it is not to be held during a long pass.
    pub index: Option<&'a Index>,
    pub limits: Limits,
    pub expiry: Expiry,
}

impl Desk<'_> {
    fn surveyor(&self, partition_count: i32) -> survey::Surveyor<'static> {
        survey::Surveyor {
            limits: self.limits,
            prefix: &[],
            partition: self.replica.id().1,
            partition_count,
        }
    }

    pub fn answer(&self, ask: &Ask) -> Result<Answer, Refusal> {
        let (replica, snapshots) = (self.replica, self.snapshots);
        Ok(match ask {
            Ask::Stand(edge) => Answer::Stand(stand::at(replica, *edge)?),
            Ask::Commits(stamps) => Answer::Commits(stand::commits(replica, stamps)?),
            Ask::Endings(times_ms) => Answer::Endings(markers::foreign_endings(replica, times_ms)?),
            Ask::Committing(_) | Ask::Torn(..) | Ask::Decided(_) => {
                return Err(Refusal::Failed("only a coordinator knows that".to_owned()));
            }
            Ask::ArchivedCut(_) => return Err(Refusal::NoShortcut),
            Ask::State(basis, via, want) => rebuild::answer(self, basis, *via, want)?,
            Ask::Snapshots => Answer::Snapshots(snapshots.expire(replica, self.expiry)?),
            Ask::TakeSnapshot(basis) => {
                check_reached(&replica.bounds()?, basis)?;
                Answer::Snapshots(Vec::from_iter(snapshots.take(self, basis.partition_count)?))
            }
            Ask::DeleteSnapshots => Answer::Snapshots(snapshots.delete(replica)?),
        })
    }
}

/// A follower hears of the high watermark a little later than its leader.
fn check_reached(bounds: &Bounds, basis: &Basis) -> Result<(), Refusal> {
    match basis.end <= bounds.high_watermark {
        true => Ok(()),
        false => Err(Refusal::NotNow(
            "the replica has not reached the cut".to_owned(),
        )),
    }
}
