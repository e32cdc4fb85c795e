//! Checks that the source's log has not moved: whatever it has gained since the promotion must be
//! what a return would have appended.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use ottla_client::cluster::Cluster;
use ottla_client::cluster::offsets::At;
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::plain::log_ends;
use ottla_client::record::Record;

use super::plan::ReturnPlan;
use super::scan::Scan;
use crate::admin::quiet::Ends;

pub(super) const MOVED_HINT: &str = "to keep the offsets, save what only the source has and delete \
    that topic there, so that the return creates it again; or choose other --topics";
/// The most keys whose later record is awaited.
const AWAITED_KEYS_MAX: usize = 1_000_000;

/// Which records one log may have although the other lacks them.
#[derive(Clone, Copy)]
struct Excuses {
    /// Whether the source may have records of this cluster, from a return or from before the
    /// promotion. Otherwise nothing is excused.
    may_share: bool,
    is_compacted: bool,
    our_start: i64,
    their_start: i64,
}

/// Compares the logs from `checked` up to the source's ends, and advances `checked`. The offsets
/// that are not used here yet stay unchecked, and so does a partition that has moved.
pub(super) fn extend(
    here: &mut Cluster,
    source: &mut Cluster,
    plan: &ReturnPlan,
    theirs: &Ends,
    checked: &mut Ends,
) -> Outcome {
    let ours = log_ends(
        here,
        &plan.topics.iter().map(|it| it.name.clone()).collect(),
    )?;
    let mut outcome = Ok(());
    for topic in &plan.topics {
        let partitions = theirs.range((topic.name.clone(), 0)..(topic.name.clone(), i32::MAX));
        for (at, &their_end) in partitions {
            let from = checked.get(at).copied().unwrap_or(0);
            let our_end = ours.get(at).map_or(0, |end| end.stable).min(their_end);
            if from >= their_end {
                continue;
            }
            let mut their_scan = Scan::of(source, at, from..their_end)?;
            let mut our_scan = Scan::of(here, at, from.min(our_end)..our_end)?;
            let excuses = Excuses {
                may_share: topic.may_share(),
                is_compacted: topic.is_compacted,
                our_start: our_scan.starts.get(at).copied().unwrap_or(0),
                their_start: their_scan.starts.get(at).copied().unwrap_or(0),
            };
            let found = first_difference(|| our_scan.next(), || their_scan.next(), excuses)?;
            match found {
                Some(why) => outcome = outcome.and_then(|()| Err(moved(at, &why))),
                None => drop(checked.insert(at.clone(), our_end.max(from))),
            }
        }
    }
    outcome
}

fn moved((topic, partition): &At, why: &str) -> Error {
    let what = format!("the source's log of {topic}-{partition} has moved since the promotion");
    Error::new(Reason::LogMoved, ErrorKind::Conflict, what)
        .why(why)
        .hint(MOVED_HINT)
}

/// Both arguments return committed records in the order of their offsets.
fn first_difference(
    mut next_here: impl FnMut() -> Outcome<Option<Record>>,
    mut next_there: impl FnMut() -> Outcome<Option<Record>>,
    excuses: Excuses,
) -> Outcome<Option<String>> {
    let is_compacted = excuses.may_share && excuses.is_compacted;
    let taken = |offset| format!("offset {offset} has a record here, and is used up at the source");
    // The records that the source's compaction may have removed, if it has a later one of the key.
    let mut awaited = BTreeMap::new();
    let (mut ours, mut theirs) = (next_here()?, next_there()?);
    loop {
        let offset_of = |it: &Option<Record>| it.as_ref().map_or(i64::MAX, |it| it.offset);
        let offset = offset_of(&ours).min(offset_of(&theirs));
        match (offset_of(&ours).cmp(&offset_of(&theirs)), &ours, &theirs) {
            (Ordering::Less, Some(only), _) => {
                if is_compacted && only.value.is_none() {
                    awaited.remove(&only.key);
                } else if excuses.may_share && offset < excuses.their_start {
                    // The source's retention has removed it.
                } else if is_compacted && awaited.len() < AWAITED_KEYS_MAX {
                    awaited.entry(only.key.clone()).or_insert(offset);
                } else {
                    return Ok(Some(taken(offset)));
                }
                ours = next_here()?;
            }
            (Ordering::Greater, _, Some(only)) => {
                if !(is_compacted || excuses.may_share && offset < excuses.our_start) {
                    let why =
                        format!("the source has a record at offset {offset} that is not here");
                    return Ok(Some(why));
                }
                if only.value.is_none() {
                    awaited.remove(&only.key);
                }
                theirs = next_there()?;
            }
            (_, Some(a), Some(b)) => {
                if (&a.key, &a.value, &a.headers) != (&b.key, &b.value, &b.headers) {
                    return Ok(Some(format!(
                        "the source has another record at offset {offset}"
                    )));
                }
                awaited.remove(&a.key);
                (ours, theirs) = (next_here()?, next_there()?);
            }
            _ => return Ok(awaited.into_values().min().map(taken)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RESUMED: Excuses = Excuses {
        may_share: true,
        is_compacted: false,
        our_start: 0,
        their_start: 0,
    };
    const FIRST: Excuses = Excuses {
        may_share: false,
        ..RESUMED
    };

    /// Each word is a record: its offset, its key and its value, of one character each.
    fn differs(ours: &str, theirs: &str, excuses: Excuses) -> bool {
        let record = |word: &str| Record {
            offset: word[..1].parse().unwrap(),
            ..Record::new(Some(word[1..2].into()), word.get(2..3).map(Into::into))
        };
        let mut ours = ours.split_whitespace().map(record);
        let mut theirs = theirs.split_whitespace().map(record);
        let found = first_difference(|| Ok(ours.next()), || Ok(theirs.next()), excuses);
        found.unwrap().is_some()
    }

    #[test]
    fn a_foreign_record_or_marker_is_found() {
        assert!(!differs("1ax 3by", "1ax 3by", RESUMED));
        assert!(differs("1ax 3by", "1ax 3bz", RESUMED));
        assert!(differs("1ax", "1ax 2cx", RESUMED));
        assert!(differs("1ax 3by", "1ax", RESUMED), "a marker has offset 3");
    }

    #[test]
    fn retention_and_compaction_excuse_nothing_before_the_first_append() {
        for (ours, theirs, our_start, their_start, is_compacted) in [
            ("3by", "1ax 3by", 2, 0, false),
            ("1ax 3by", "3by", 0, 2, false),
            ("3ay", "1ax 3ay", 0, 0, true),
            ("1ax 3ay", "3ay", 0, 0, true),
            ("1ax 3a", "", 0, 0, true),
        ] {
            let with = |may_share| Excuses {
                may_share,
                is_compacted,
                our_start,
                their_start,
            };
            assert!(!differs(ours, theirs, with(true)), "{ours} / {theirs}");
            assert!(differs(ours, theirs, with(false)), "{ours} / {theirs}");
        }
        assert!(!differs("", "", FIRST));
    }

    #[test]
    fn compaction_does_not_excuse_the_last_value_of_a_key() {
        let compacted = Excuses {
            is_compacted: true,
            ..RESUMED
        };
        assert!(differs("1ax 3by", "3by", compacted));
    }
}
