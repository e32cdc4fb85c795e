//! Decides whether the source still has the history that the copy has.
//!
//! After a failure or in a new leader epoch, a truncated log may have grown again. A copy has
//! leader epochs of its own, so its batches are the first evidence, and the source's epochs the
//! second.

use ottla_client::mirror::BatchRange;
use ottla_protocol::continuity::{self, Comparison, Continuity, Epochs, Evidence, Position};
use ottla_protocol::loss::LossCause;
use ottla_protocol::types::{LeaderEpoch, Offset};

use super::saved::saved_check;
use super::{Action, Decided, Pass, Question, Step, Verdict, ask};
use crate::definition::TRUNCATED_PREFIX;

/// What earlier checks have found.
struct Earlier {
    /// The result of this broker's last check.
    known: Option<Position>,
    /// The result in the metadata, if there is no other and it counts.
    saved: Option<Position>,
    /// Either result, even if it does not count. A first epoch that is only assumed is left out.
    stored: Option<Position>,
    was_truncated: bool,
}

impl Earlier {
    fn position(&self) -> Option<Position> {
        self.known.or(self.saved)
    }
}

/// Whether more evidence could still show a truncation.
fn is_open(answer: &Continuity) -> bool {
    matches!(answer, Continuity::Gap(_) | Continuity::Unknown)
}

impl Pass<'_> {
    /// A log that ends before the copy was truncated, unless its leader has a successor. A broker
    /// that is cut off from its controller still calls itself the leader. An epoch below the
    /// checked one does not prove that, because a source that is put back to a snapshot has one
    /// too, so the other brokers decide.
    pub(super) fn check_short_log(&mut self) -> Decided {
        let facts = self.facts;
        let saved = || saved_check(facts.link, facts.at, facts.topic);
        let copy = facts.progress.checked.or_else(saved);
        let own = facts.leader.epoch;
        let is_older = own >= 0 && Some(LeaderEpoch(own)) < copy.and_then(|copy| copy.checked_in);
        let mut epochs = ask(&self.evidence.broker_epochs, Question::BrokerEpochs)?.iter();
        if epochs.any(|known| known.map_or(is_older, |epoch| epoch > own)) {
            let cause = "the leader at the source may have been replaced";
            return Err(Step::End(Verdict::Wait(cause.to_owned())));
        }
        self.stop_truncated("ends")
    }

    pub(super) fn check_history(&mut self, range: &BatchRange) -> Decided {
        let end = self.facts.offsets.end;
        let earlier = self.earlier(range);
        let mut answer = self.compare_logs(&earlier, range)?;
        let mut is_truncated = earlier.was_truncated;
        if let Some(copy) = earlier.position()
            && !is_truncated
            && (answer == Continuity::Continues || is_open(&answer))
        {
            match self.compare_removed(copy, range)? {
                Comparison::Same => answer = Continuity::Continues,
                Comparison::Different if range.log_start_offset > end => {
                    answer = Continuity::Gap(Offset(0)..Offset(range.log_start_offset));
                    is_truncated = true;
                }
                // No record is left that could mix with the copy's, so copying goes on.
                Comparison::Different => {
                    answer = Continuity::Unknown;
                    is_truncated = true;
                }
                Comparison::NotCompared => {}
            }
        }
        let in_doubt_from = match answer {
            Continuity::Continues => end,
            Continuity::LeaderBehind => {
                let cause =
                    format!("the source has not yet committed all records below offset {end}");
                return Err(Step::End(Verdict::Wait(cause)));
            }
            Continuity::Diverged { .. } => return self.stop_truncated("has different records"),
            // The offsets from the copy's end on are left to `check_retention`.
            Continuity::Gap(offsets) => offsets.start.0,
            Continuity::Unknown => {
                is_truncated = is_truncated || self.has_other_epoch(earlier.stored, range)?;
                match is_truncated {
                    // The copy's archive and table lack the new records even if those have expired.
                    // The new leader may have ended below the old one's log start offset.
                    true => 0,
                    false => self.unproven_from(&earlier, range)?,
                }
            }
        };
        // Copying goes on, because retention and compaction also remove the evidence from logs that
        // were never truncated.
        if in_doubt_from < end && (is_truncated || !self.are_purged(range, end)?) {
            self.lose(LossCause::Truncated, in_doubt_from..end)?;
        }
        if earlier.was_truncated {
            let key = format!("{TRUNCATED_PREFIX}{}", self.key());
            self.actions.push(Action::StoreKey(key, None));
        }
        let epoch = self.facts.leader.epoch;
        self.actions.push(Action::NoteChecked(Position {
            start: Offset(range.log_start_offset),
            end: Offset(range.end),
            last_epoch: earlier.stored.and_then(|one| one.last_epoch),
            checked_in: (epoch >= 0).then_some(LeaderEpoch(epoch)),
        }));
        Ok(())
    }

    fn earlier(&self, range: &BatchRange) -> Earlier {
        let facts = self.facts;
        let (link, topic, end) = (facts.link, facts.topic, facts.offsets.end);
        let known = facts.progress.checked.filter(|known| known.end.0 >= end);
        let saved = known.is_none().then(|| saved_check(link, facts.at, topic));
        let saved = saved.flatten();
        Earlier {
            known,
            // A source that is put back to a snapshot reuses its epochs, so the saved one counts
            // only where the source may have removed the copy's last batch first.
            saved: saved.filter(|_| {
                range.log_start_offset >= end
                    || topic.delete_retention_ms().is_some()
                    || topic.has_own_retention(link)
            }),
            stored: known.or_else(|| saved.filter(|_| link.checked.contains_key(&self.key()))),
            was_truncated: !link.truncated.is_empty() && link.truncated.contains_key(&self.key()),
        }
    }

    /// Compares the last batch, then an older one, and then the epochs, until one of them decides.
    fn compare_logs(&self, earlier: &Earlier, range: &BatchRange) -> Decided<Continuity> {
        let (facts, evidence) = (self.facts, self.evidence);
        let (start, end) = (range.log_start_offset, facts.offsets.end);
        let mut copy = Position {
            end: Offset(end),
            // A saved epoch may be outdated, so it must not stop the topic.
            last_epoch: None,
            ..earlier.position().unwrap_or_default()
        };
        // A partition in its first epoch has had no other leader.
        if facts.is_checked || earlier.known.is_none() && facts.leader.epoch == 0 {
            copy.checked_in = Some(LeaderEpoch(facts.leader.epoch));
        }
        if facts.is_checked || end == 0 || range.high_watermark < end {
            return Ok(self.judge(&copy, range, Epochs::Unknown));
        }
        let &(_, own_start) = ask(&evidence.last_batch, Question::LastBatch)?;
        if earlier.was_truncated {
            copy.start = Offset(0);
        } else if start <= end {
            // Expired offsets alone are no reason for a gap, but an actual gap names them too.
            copy.start = copy.start.max(Offset(own_start));
        }
        let answer = self.judge(&copy, range, evidence.end_of_epoch.unwrap_or_default());
        if is_open(&answer) {
            ask(&evidence.newest_batch, Question::NewestBatch(start..end))?;
            ask(&evidence.end_of_epoch, Question::EndOfEpoch(copy))?;
        }
        let trusts_epochs = match answer {
            // The copy may have got records in a later epoch than the saved one.
            Continuity::Diverged { .. } => earlier.saved.is_none(),
            // The source may have reused its epochs, so only a batch refutes a known truncation.
            _ => !earlier.was_truncated,
        };
        if trusts_epochs {
            return Ok(answer);
        }
        copy.checked_in = copy.checked_in.filter(|_| !earlier.was_truncated);
        Ok(self.judge(&copy, range, Epochs::Unknown))
    }

    /// Judges the source's log by the batches that have been compared, and by `epochs`.
    fn judge(&self, copy: &Position, range: &BatchRange, epochs: Epochs) -> Continuity {
        let last_batch = match self.evidence.newest_batch {
            // An older batch can show a truncation, but it cannot rule one out.
            Some(Comparison::Different) => Comparison::Different,
            _ => self.evidence.last_batch.unwrap_or_default().0,
        };
        let log = Evidence {
            start: Offset(range.log_start_offset),
            high_watermark: Offset(range.high_watermark),
            // The source has not refused the fetch offset as beyond its end.
            end: Offset(range.high_watermark).max(copy.end),
            leader_epoch: Some(LeaderEpoch(self.facts.leader.epoch)),
            epochs,
            last_batch,
            ..Evidence::default()
        };
        continuity::check(copy, &log)
    }

    /// Compares the copy's last record by its leader epoch, if the source has had an election and
    /// has removed that record. Only Ottla remembers the epoch of a removed record, and its unsafe
    /// elections. A log that was empty at the last check may have been truncated too.
    fn compare_removed(&self, earlier: Position, range: &BatchRange) -> Decided<Comparison> {
        let end = self.facts.offsets.end;
        let has_had_election = !self.facts.is_checked
            && earlier.checked_in != Some(LeaderEpoch(self.facts.leader.epoch));
        if end == 0 || range.log_start_offset < end || !has_had_election {
            return Ok(Comparison::NotCompared);
        }
        let Some(bounds) = ask(&self.evidence.bounds, Question::Bounds)? else {
            return Ok(Comparison::NotCompared);
        };
        let copy = Position {
            start: Offset(0),
            end: Offset(end),
            ..earlier
        };
        let checked_in = copy.checked_in;
        let is_hidden = checked_in.is_some_and(|epoch| bounds.hides_truncation_after(epoch));
        Ok(match continuity::check(&copy, &bounds.evidence(copy.end)) {
            Continuity::Continues if range.log_start_offset == end => Comparison::Same,
            // Without its own epoch, the copy may have got records after the saved check.
            Continuity::Diverged { .. } if copy.last_epoch.is_some() => Comparison::Different,
            _ if is_hidden => Comparison::Different,
            _ => Comparison::NotCompared,
        })
    }

    /// Whether the source's record before the copy's end has another leader epoch than the one that
    /// was copied. The copy may have removed that record since, so the `stored` epochs decide.
    fn has_other_epoch(&self, stored: Option<Position>, range: &BatchRange) -> Decided<bool> {
        let Some(mut copy) = stored else {
            return Ok(false);
        };
        let end = self.facts.offsets.end;
        copy.end = Offset(end);
        let question = Question::EndOfStoredEpoch(copy);
        let epochs = *ask(&self.evidence.end_of_stored_epoch, question)?;
        if matches!(epochs, Epochs::EndOf { end, .. } if end < copy.end) {
            return Ok(true);
        }
        let theirs = ask(&self.evidence.source_batch, Question::SourceBatch)?;
        // The next check takes the evidence for a removed record.
        if theirs.is_lost && range.log_start_offset < end {
            let (topic, index) = self.facts.at;
            return Err(Step::End(Verdict::Repeat(format!(
                "the source has removed offset {} of {topic}-{index} during its comparison",
                end - 1
            ))));
        }
        let is_other = |epoch: LeaderEpoch| match copy.last_epoch {
            Some(copied) => epoch != copied,
            None => copy.checked_in.is_some_and(|checked_in| epoch > checked_in),
        };
        let mut headers = theirs.headers();
        Ok(headers
            .any(|it| it.record_count > 0 && it.base_offset.0 < end && is_other(it.leader_epoch)))
    }

    /// Returns the first offset at which a truncation would matter, if nothing rules one out. The
    /// source may then have newer records at offsets that have expired in the copy.
    fn unproven_from(&self, earlier: &Earlier, range: &BatchRange) -> Decided<i64> {
        let facts = self.facts;
        let start = range.log_start_offset;
        let checked_from = earlier.position().map_or(0, |one| one.start.0.min(start));
        let mut retained_from = facts.offsets.start;
        if retained_from > start {
            let since_ms = facts.topic.retention_ms().map_or(0, |ms| facts.now_ms - ms);
            let question = Question::FirstSince(since_ms.max(0));
            let first = *ask(&self.evidence.first_since, question)?;
            if first >= 0 {
                retained_from = retained_from.min(first);
            }
        }
        Ok(checked_from.max(retained_from))
    }

    /// Also stores the truncation under a key that a resume keeps, because its evidence may have
    /// expired by then.
    fn stop_truncated(&mut self, how: &str) -> Decided {
        let index = self.facts.at.1;
        let end = self.facts.offsets.end;
        let key = format!("{TRUNCATED_PREFIX}{}", self.key());
        self.actions
            .push(Action::StoreKey(key, Some(end.to_string())));
        self.stop(format!(
            "the source was truncated: partition {index} {how} below offset {end}"
        ))
    }
}
