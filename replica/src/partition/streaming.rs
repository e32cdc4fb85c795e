//! Credits a follower with the offset that it has stored durably. In a replication stream, that
//! offset is behind the one from which the leader reads, and arrives in reports of its own.

use ottla_protocol::fetch_stream::DurableOffset;
use ottla_protocol::types::{BrokerId, LeaderEpoch, Offset};

use super::reading::diverging;
use super::{Effects, Follower, Inner, Isolation, Partition, Progress, ReadFrom};

impl Partition {
    /// Applies a follower's report. Returns false, and credits nothing, unless this replica leads
    /// in the report's epoch and the follower's log is a prefix of this one.
    pub fn note_durable(&self, follower: &Follower, report: &DurableOffset) -> bool {
        let follower = Follower {
            progress: Progress::Durable(report.offset),
            ..*follower
        };
        let from = ReadFrom {
            offset: report.offset,
            max_bytes: 0,
            at_least_one: false,
            isolation: Isolation::Follower(follower),
            current_leader_epoch: report.leader_epoch,
            last_fetched_epoch: report.last_epoch,
            allows_follower: false,
        };
        let noted = self.with_lock_timeout(|inner, effects| {
            inner.check_leads()?;
            let log = inner.log()?;
            let log_end = log.log_end_offset();
            if report.leader_epoch != inner.state.leader_epoch()
                || report.offset > log_end
                || diverging(log, &from).is_some()
            {
                return Ok(false);
            }
            self.credit_follower(inner, effects, &follower, report.offset, log_end);
            Ok(true)
        });
        noted.unwrap_or(false)
    }

    /// Returns this leader's epoch and the offset with which it has credited the follower.
    pub fn credited_to(&self, follower: BrokerId) -> Option<(LeaderEpoch, Offset)> {
        let credited = self.with_lock_timeout(|inner, _| {
            let end = inner.state.insync.end_of(follower);
            Ok(end.map(|end| (inner.state.leader_epoch(), end)))
        });
        credited.ok().flatten()
    }

    /// Records the progress of a follower that reads from `offset`, and advances the high
    /// watermark.
    pub(super) fn credit_follower(
        &self,
        inner: &mut Inner,
        effects: &mut Effects,
        follower: &Follower,
        offset: Offset,
        log_end: Offset,
    ) {
        let end = match follower.progress {
            Progress::FetchOffset => offset,
            Progress::Durable(durable) => durable,
            Progress::Unknown => return,
        };
        let insync = &mut inner.state.insync;
        let had_clock = insync.clock_of(follower.id).is_some();
        insync.update_follower_state(follower, end, log_end);
        if had_clock && insync.clock_of(follower.id).is_none() {
            self.follower_fetches.lock().mark_sessions();
        }
        let readable = inner.state.followers_moved();
        self.became_readable(inner, readable, effects);
    }
}
