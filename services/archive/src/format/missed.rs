//! The records that an archive has missed, as its manifests list them.

use ottla_protocol::loss::{Loss, LossCause};
use ottla_protocol::types::TopicId;

use super::Manifest;

/// A manifest lists at most this many ranges of a partition. The lowest ones are joined.
const RANGES_MAX: usize = 16;

fn group(loss: &Loss) -> (TopicId, i32, LossCause) {
    (loss.topic_id, loss.partition, loss.cause)
}

/// Returns what a loss means for an archive.
pub fn describe_loss(loss: &Loss) -> String {
    let first = loss.offsets.start;
    let last = loss.offsets.end - 1;
    let cause = match loss.cause {
        LossCause::Truncated => {
            "removed, and a truncation may have replaced their archived records before that"
        }
        LossCause::Removed => "removed before they were archived",
        LossCause::Compacted => "compacted before they were archived",
        LossCause::Link => "missed, wholly or in part, by the link that copied the topic",
        LossCause::Undecided => {
            "archived, but the outcome of a transaction among them may have been missed"
        }
    };
    format!("offsets {first} to {last} were {cause}")
}

impl Manifest {
    /// Adds losses, and joins those that touch. Returns whether the list has changed.
    pub(crate) fn add_missed(&mut self, more: impl IntoIterator<Item = Loss>) -> bool {
        let mut all = self.missed.clone();
        all.extend(more.into_iter().filter(|it| !it.offsets.is_empty()));
        all.sort_by_key(|it| (group(it), it.offsets.start));
        all.dedup_by(|next, kept| {
            let touches = group(next) == group(kept) && next.offsets.start <= kept.offsets.end;
            if touches {
                kept.join(next);
            }
            touches
        });
        let mut joined = Vec::new();
        for same in all.chunk_by(|a, b| group(a) == group(b)) {
            let (lowest, rest) = same.split_at(same.len().saturating_sub(RANGES_MAX));
            let first = joined.len();
            joined.extend_from_slice(rest);
            lowest.iter().for_each(|one| joined[first].join(one));
        }
        std::mem::replace(&mut self.missed, joined) != self.missed
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    fn missed(partition: i32, offsets: Range<i64>) -> Loss {
        Loss {
            topic: "t".to_owned(),
            topic_id: TopicId::default(),
            partition,
            found_ms: offsets.end,
            is_merged: false,
            offsets,
            cause: LossCause::Removed,
        }
    }

    #[test]
    fn a_loss_is_stored_as_earlier_releases_store_it() {
        let stored = concat!(
            r#"{"topic":"t","topic_id":"00000000-0000-0000-0000-000000000000","#,
            r#""partition":1,"offsets":{"start":5,"end":9},"cause":"removed","time_ms":9}"#
        );
        assert_eq!(serde_json::to_string(&missed(1, 5..9)).unwrap(), stored);
        assert_eq!(
            serde_json::from_str::<Loss>(stored).unwrap(),
            missed(1, 5..9)
        );
    }

    #[test]
    fn the_list_is_bounded_and_keeps_every_missed_offset() {
        let mut manifest = Manifest::default();
        assert!(manifest.add_missed([missed(1, 5..9), missed(1, 2..5), missed(1, 20..20)]));
        assert_eq!(manifest.missed, [missed(1, 2..9)]);

        let many = || (0..20).map(|at| missed(0, at * 10..at * 10 + 1));
        assert!(manifest.add_missed(many()));
        assert_eq!(manifest.missed.len(), RANGES_MAX + 1);
        assert_eq!(manifest.missed[..2], [missed(0, 0..41), missed(0, 50..51)]);
        assert!(!manifest.add_missed(many()));
    }
}
