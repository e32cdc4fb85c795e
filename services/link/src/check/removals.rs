//! Finds the records that the source's retention or compaction has removed before they were copied.

use ottla_client::mirror::BatchRange;
use ottla_protocol::loss::LossCause;

use super::{Action, Decided, Pass, Question, ask};
use crate::definition::FIRST_FETCH_PREFIX;
use crate::gaps;

/// A link that has had no response from the source for this long counts as interrupted.
const INTERRUPTION_MS: i64 = 10_000;

/// Why a copy may lack tombstones.
struct Suspicion {
    why: &'static str,
    /// Whether the source has had the time to remove them. Any restart can cause a mere doubt.
    is_sure: bool,
}

impl Pass<'_> {
    /// Records that were gone before the link began to copy the topic are no loss.
    pub(super) fn check_retention(&mut self, range: &BatchRange) -> Decided {
        if !range.is_lost {
            return Ok(());
        }
        let facts = self.facts;
        let began = facts.link.began.get(&facts.topic.name);
        let from = match range.from {
            0 => began.and_then(|began| gaps::first_due(began, facts.at.1)),
            from => Some(from),
        };
        match from.filter(|from| *from < range.end) {
            Some(from) if !self.are_purged(range, range.end)? => {
                self.lose(LossCause::Removed, from..range.end)
            }
            _ => Ok(()),
        }
    }

    /// Checks whether the source has removed a tombstone or a transaction marker that the copy
    /// needs.
    pub(super) fn check_compaction(&mut self, range: &BatchRange) -> Decided {
        let facts = self.facts;
        let from = range.from;
        // The source's log starts at or after the end of the copy, so none of the copy's existing
        // records remain.
        if from <= range.log_start_offset {
            self.note_first_fetch(range);
            return Ok(());
        }
        let mut excused_below = facts.progress.compacted_below;
        let mut fresh_ms = facts.progress.fresh_ms;
        let first_fetch = facts.link.first_fetches.get(&self.key());
        if let Some((below, ms)) = first_fetch.and_then(|value| value.split_once(',')) {
            excused_below = excused_below.max(below.parse().unwrap_or(0));
            fresh_ms = fresh_ms.max(ms.parse().ok());
        }
        let purged_below = range.compaction().map(|(_, purged_below)| purged_below);
        let suspicion = match (purged_below, facts.topic.delete_retention_ms()) {
            _ if range.is_dense() => None,
            (Some(below), _) => (below > from.max(excused_below)).then_some(Suspicion {
                why: "the source removed some before they were copied",
                is_sure: true,
            }),
            (None, Some(retention_ms)) => self.suspicion_on_kafka(fresh_ms, retention_ms)?,
            (None, None) => None,
        };
        let Some(Suspicion { why, is_sure }) = suspicion else {
            return Ok(());
        };
        let (topic, index) = facts.at;
        let why = format!("from offset {from} on: {why}");
        if is_sure {
            // If a transaction is open and its abort marker was lost, the producer's next commit
            // marker would commit it.
            if self.first_open()?.is_some() {
                return self.stop(format!(
                    "partition {index} may lack a transaction's marker {why}; delete the topic \
                     here to have it copied again"
                ));
            }
            let end = purged_below.unwrap_or(range.high_watermark);
            self.lose(LossCause::Compacted, from..end)?;
        }
        let note = format!("{topic}-{index} may lack tombstones {why}");
        self.actions.push(Action::NoteTombstones(note));
        let compacted_below = purged_below.unwrap_or(0);
        self.actions.push(Action::NoteFresh { compacted_below });
        Ok(())
    }

    /// An empty copy needs no tombstone that is gone by now. A restart must not forget that.
    fn note_first_fetch(&mut self, range: &BatchRange) {
        let facts = self.facts;
        let compacted_below = range.compaction().map(|(below, _)| below);
        let ends_early = match compacted_below {
            Some(below) => range.end < below,
            None => facts.topic.delete_retention_ms().is_some() && range.end < range.high_watermark,
        };
        let compacted_below = compacted_below.unwrap_or(0);
        let key = self.key();
        if ends_early && !range.batches.is_empty() && !facts.link.first_fetches.contains_key(&key) {
            let value = format!("{compacted_below},{}", facts.now_ms);
            let key = format!("{FIRST_FETCH_PREFIX}{key}");
            self.actions.push(Action::StoreKey(key, Some(value)));
        }
        self.actions.push(Action::NoteFresh { compacted_below });
    }

    /// Apache Kafka does not report what compaction has removed. It keeps a tombstone or marker for
    /// `delete.retention.ms`, which can be relied on only while the link has been observing that
    /// setting.
    fn suspicion_on_kafka(
        &self,
        fresh_ms: Option<i64>,
        retention_ms: i64,
    ) -> Decided<Option<Suspicion>> {
        let (known, now_ms) = (&self.facts.progress, self.facts.now_ms);
        let in_time = now_ms.saturating_sub(retention_ms)..=now_ms;
        let is_in_time = |since_ms: Option<i64>| since_ms.is_some_and(|ms| in_time.contains(&ms));
        // After a restart, only the timestamp of the copy's last record shows how long the copy has
        // been behind.
        if !is_in_time(known.as_of_ms.max(fresh_ms))
            && !is_in_time(*ask(
                &self.evidence.last_timestamp,
                Question::LastTimestamp,
            )?)
        {
            return Ok(Some(Suspicion {
                why: "the copy was behind for longer than delete.retention.ms",
                is_sure: true,
            }));
        }
        let is_heard = known
            .heard_ms
            .is_none_or(|ms| now_ms - ms < INTERRUPTION_MS);
        Ok((!known.is_watched || !is_heard).then_some(Suspicion {
            why: "the source was compacted while the link was interrupted and could not observe \
                  delete.retention.ms",
            is_sure: false,
        }))
    }
}
