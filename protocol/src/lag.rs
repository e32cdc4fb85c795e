//! How lag is counted, by brokers and by their clients alike.

/// The lag of a group that has committed `committed`: what lies between there, or where the log
/// begins now, and its end. Where no record is left (`has_record` looks from an offset on) it is
/// 0: nobody could ever bring it down by reading.
pub fn lag(committed: i64, start: i64, end: i64, has_record: impl FnOnce(i64) -> bool) -> i64 {
    let from = committed.max(start);
    match from < end && has_record(from) {
        true => end - from,
        false => 0,
    }
}
