//! The oracle's final check, which compares each record's history with the dead letters. It also
//! counts the outcomes, so that a test can tell which of them a run has reached.

use std::collections::BTreeMap;

use ottla_protocol::record::Record;

use super::{History, Oracle, Partition, violation};
use crate::model::Violation;

impl Oracle {
    /// Checks what has become of every record, after the lag has reached 0.
    pub(in crate::cluster::queue) fn check_outcomes(&mut self) -> Result<(), Violation> {
        let settings = self.settings;
        let mut letters = BTreeMap::new();
        for letter in self.letters.entries.iter().flat_map(|entry| &entry.record) {
            let source = ["__dlq.errors.topic", "__dlq.errors.offset"].map(|it| header(letter, it));
            letters.insert(source, letter);
        }
        for Partition { log, histories, .. } in self.partitions.values() {
            // With `latest`, the first delivery is the only sign of where the group began.
            let has_not_begun = |it: &&History| settings.starts_at_end && it.count == 0;
            let first = histories.iter().take_while(has_not_begun).count();
            for (offset, (entry, history)) in log.entries.iter().zip(histories).enumerate() {
                let letter = letters.remove(&[log.name.clone(), offset.to_string()]);
                let is_visible = entry.is_committed || !settings.is_read_committed;
                let record = entry.record.as_ref().filter(|_| is_visible);
                let is_given_up = history.rejects > 0
                    || history.count + history.unanswered >= settings.delivery_limit;
                let outcome = match (record, letter) {
                    (None, Some(_)) => Err("has a dead letter and no record to deliver"),
                    (_, Some(_)) if history.is_accepted || !is_given_up => {
                        Err("has a dead letter without a reason")
                    }
                    (Some(record), Some(letter)) if settings.copies_records => {
                        match (&record.key, &record.value) == (&letter.key, &letter.value) {
                            true => Ok("records with a copy in a dead letter"),
                            false => Err("differs from its dead letter"),
                        }
                    }
                    (_, Some(_)) => Ok("records with a dead letter of headers"),
                    _ if offset < first => Ok("offsets before the group began"),
                    _ if !is_visible => Ok("aborted records that were not delivered"),
                    (None, _) => Ok("transaction markers"),
                    _ if history.accepts > 0 => Ok("accepted records"),
                    _ if !is_given_up => Err("was skipped"),
                    _ if settings.has_dead_letters => Err("was archived without its dead letter"),
                    _ if history.rejects > 0 => Ok("records archived after a rejection"),
                    _ if history.count == settings.delivery_limit => {
                        Ok("records archived at the limit")
                    }
                    _ => Ok("records archived after unanswered fetches"),
                };
                let what = outcome.map_err(|what| violation(log, offset as i64, what, history))?;
                *self.counts.entry(what).or_default() += 1;
            }
        }
        match letters.pop_first() {
            Some((source, letter)) => {
                let offset = letter.offset.0;
                Err(violation(&self.letters, offset, "names no record", source))
            }
            None => Ok(()),
        }
    }
}

fn header(record: &Record, name: &str) -> String {
    let found = record
        .headers
        .iter()
        .find(|(key, _)| key == name.as_bytes());
    let value = found.and_then(|(_, value)| value.as_deref());
    String::from_utf8_lossy(value.unwrap_or_default()).into_owned()
}
