//! Fills the cache with many requests at a time. A cut and a state read one object after another,
//! which would otherwise take one round trip for each backup that has added an object.

use ottla_client::error::Outcome;

use super::Archived;
use super::backups::Backups;
use super::log::among;
use crate::catalog::{Object, Part, unless_damaged};
use crate::format::Topic;
use crate::parallel::{SMALL_READS, on_threads};

/// These limits keep a topic well within its shares of the cache.
const HEADS_MAX: usize = 20_000;
const RECORDS_BYTES_MAX: u64 = 64 << 20;

impl Archived {
    /// Returns the topic as recorded by the backup from which a cut at `time_ms` is read.
    pub(crate) fn covering(&self, last: &Topic, time_ms: i64) -> Outcome<Topic> {
        if time_ms == last.until_ms {
            return Ok(last.clone());
        }
        let catalog = &self.cache.catalog;
        Ok(Backups { catalog, last }.reaching(time_ms)?.0)
    }

    /// Loads the listings and heads that a cut at `time_ms` needs, and `with_records` the objects
    /// too. Fails only if the store is unavailable, because the cut reports anything else.
    pub(crate) fn preload(&self, last: &Topic, time_ms: i64, with_records: bool) -> Outcome {
        let topic = self.covering(last, time_ms);
        match topic.and_then(|topic| self.load(&topic, with_records)) {
            Err(error) if error.is_unavailable() => Err(error),
            _ => Ok(()),
        }
    }

    fn load(&self, topic: &Topic, with_records: bool) -> Outcome {
        let list = |_: &mut (), &partition: &i32| -> Outcome<Vec<Object>> {
            let marks = topic.offsets(partition);
            let parts = self.cache.parts((topic.id, partition), &marks)?;
            let parts = among(&parts, &(marks.start..marks.end)).iter();
            let objects = parts.filter_map(|part| match part {
                Part::Object(object) => Some(object.clone()),
                Part::Hole(_) => None,
            });
            Ok(objects.take(HEADS_MAX).collect())
        };
        let mut partitions = Vec::from_iter(0..topic.partitions.len() as i32);
        partitions.retain(|partition| topic.offsets(*partition).end > 0);
        let objects = on_threads(&partitions, SMALL_READS, || Ok(()), list)?.concat();
        let mut size_bytes = 0;
        let reads = Vec::from_iter(objects.iter().take(HEADS_MAX).map(|object| {
            size_bytes += object.size_bytes;
            (object, with_records && size_bytes <= RECORDS_BYTES_MAX)
        }));
        let read = |_: &mut (), &(object, is_whole): &(&Object, bool)| -> Outcome {
            if self.cache.summary(object)?.is_some() && is_whole {
                unless_damaged(self.cache.pieces(object))?;
            }
            Ok(())
        };
        on_threads(&reads, SMALL_READS, || Ok(()), read).map(drop)
    }
}
