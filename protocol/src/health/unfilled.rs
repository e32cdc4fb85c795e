//! Decides what health says about a read-only topic that no link fills.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{COPIES_UNFILLED, Kind, RESTORE_UNFINISHED, TOPICS_READ_ONLY};
use crate::link::{CREATED, PROMOTED, STATE, is_returned};

/// A failback that takes longer was probably interrupted.
const FAILBACK_MAX_MS: i64 = 5 * 60 * 1_000;

/// Returns the problem of a topic whose `ottla.mirror.of` is `mark`, and its cause. A link that
/// follows, is paused or is being promoted reports its topics itself.
pub fn judge<'a>(
    mark: &str,
    topic_created_ms: Option<i64>,
    keys_of_link: impl Fn(&str) -> Option<&'a BTreeMap<Arc<str>, Arc<str>>>,
    now_ms: i64,
) -> Option<(Kind, String)> {
    let is_recent = |ms: Option<i64>| ms > Some(now_ms - FAILBACK_MAX_MS);
    let (writer, rest) = mark.trim().split_once(':')?;
    if writer == "restore" {
        let (kind, cause) = match rest {
            "set-aside" if is_recent(topic_created_ms) => {
                (TOPICS_READ_ONLY, "a failback is setting records aside")
            }
            "set-aside" => (COPIES_UNFILLED, "a failback has not finished writing it"),
            _ => (RESTORE_UNFINISHED, "it is not restored yet"),
        };
        return Some((kind, cause.to_owned()));
    }
    let owner = rest.split(':').next()?;
    let (name, suffix) = owner.split_once('+').unwrap_or((owner, ""));
    let link = keys_of_link(name);
    let value = |key: &str| link?.get(key).map(|value| &**value);
    let cause = match suffix {
        _ if is_returned(mark) => {
            let cause = format!("it was returned to the source of link \"{name}\"");
            return Some((TOPICS_READ_ONLY, cause));
        }
        "new" if is_recent(value(CREATED).and_then(|ms| ms.parse().ok())) => {
            let cause = format!("a failback is handing it to link \"{name}\"");
            return Some((TOPICS_READ_ONLY, cause));
        }
        "new" => "its failback has not finished",
        "" if link.is_none() => "its link is deleted",
        "" if value(STATE) == Some(PROMOTED) => "its link is promoted",
        "" => return None,
        _ => "its link no longer follows it",
    };
    Some((COPIES_UNFILLED, format!("{cause} (link {owner})")))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The topic and the link `l` were created at time 0.
    fn id(mark: &str, state: &str, now_ms: i64) -> Option<&'static str> {
        let keys = BTreeMap::from([(CREATED.into(), "0".into()), (STATE.into(), state.into())]);
        let link = |name: &str| (name == "l").then_some(&keys);
        judge(mark, Some(0), link, now_ms).map(|(kind, _)| kind.id)
    }

    #[test]
    fn a_copy_is_unfilled_unless_its_link_still_answers_for_it() {
        let unfilled = Some(COPIES_UNFILLED.id);
        for state in ["following", "paused", "promoting"] {
            assert_eq!(id("link:l:x", state, 0), None);
            assert_eq!(id("link:l+old:x", state, 0), unfilled);
            assert_eq!(id("link:deleted:x", state, 0), unfilled);
        }
        assert_eq!(id("link:l:x", PROMOTED, 0), unfilled);
        assert_eq!(id("restore:x:1", "", 0), Some(RESTORE_UNFINISHED.id));
        assert_eq!(id("", "", 0), None);
    }

    #[test]
    fn a_return_is_a_remark_and_so_is_a_failback_for_some_time() {
        let (remark, unfilled) = (Some(TOPICS_READ_ONLY.id), Some(COPIES_UNFILLED.id));
        for mark in ["link:l+new:", "restore:set-aside"] {
            assert_eq!(id(mark, "following", 1_000), remark);
            assert_eq!(id(mark, "following", FAILBACK_MAX_MS), unfilled);
        }
        assert_eq!(id("link:deleted+new:", "", 0), unfilled);
        assert_eq!(id("link:deleted+returned:", "", FAILBACK_MAX_MS), remark);
    }
}
