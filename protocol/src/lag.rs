//! The definition of consumer lag, shared by brokers and clients.

/// Returns the lag of a group that has committed `committed`: the distance to `end` from that
/// offset, or from the log start offset if that is higher. `has_record` reports whether any record
/// exists from an offset on. If none does, the lag is 0, because consuming could never reduce it.
pub fn lag(committed: i64, start: i64, end: i64, has_record: impl FnOnce(i64) -> bool) -> i64 {
    let from = committed.max(start);
    if from < end && has_record(from) {
        end - from
    } else {
        0
    }
}
