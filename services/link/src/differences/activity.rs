//! Compares the ends of the logs, and finds the source's writers and open transactions.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_client::cluster::Cluster;
use ottla_client::cluster::offsets::{At, EARLIEST, LATEST, Leaders};
use ottla_client::error::Outcome;
use ottla_client::mirror::Limits;
use ottla_platform::{sleep, wall_ms};

use super::{Check, Kind, Verdict};

pub(super) type Offsets = BTreeMap<At, i64>;

/// A topic with newer timestamps than this counts as recently written.
const RECENT_MS: i64 = 60_000;
/// How long such topics are watched for a further write.
const WATCH_TIME: Duration = Duration::from_secs(1);
const SAMPLE: Limits = Limits {
    wait: Duration::ZERO,
    partition_bytes: 16 << 10,
    total_bytes: 8 << 20,
};
const SAMPLES_PER_REQUEST: usize = 200;

fn offsets_at(cluster: &mut Cluster, leaders: &Leaders, time: i64) -> Outcome<Offsets> {
    let led = leaders.iter().filter(|(_, leader)| **leader >= 0);
    cluster.list_offsets_at(leaders, &led.map(|(at, _)| at.clone()).collect(), time)
}

impl Check<'_> {
    pub(super) fn source_ends(&mut self) -> Offsets {
        let leaders = self.theirs.leaders();
        let ends = offsets_at(self.source, &leaders, LATEST).unwrap_or_default();
        for (topic, _) in leaders.keys().filter(|at| !ends.contains_key(*at)) {
            let text = format!("the source does not report where topic \"{topic}\" ends");
            (self.list).add(Verdict::Unknown, Kind::Records, Some(topic), &text);
        }
        ends
    }

    pub(super) fn offsets(&mut self, theirs: &Offsets) -> Outcome {
        if self.assessment.is_some() {
            return self.sample(theirs);
        }
        // After a promotion, each log has its own end.
        let is_copying = !self.link.state.has_ended();
        let Some(here) = self.here.as_deref_mut().filter(|_| is_copying) else {
            return Ok(());
        };
        let leaders = here.leaders(&self.copied)?;
        let ours = offsets_at(here, &leaders, LATEST)?;
        for (at, there) in theirs.iter().filter(|it| self.copied.contains(&it.0.0)) {
            let (topic, index) = at;
            let (verdict, here) = match ours.get(at) {
                Some(here) if here >= there => continue,
                Some(here) => (Verdict::Differs, format!("at {here} here")),
                None => (Verdict::Unknown, "has no leader here".to_owned()),
            };
            let text = format!("{topic}-{index} ends at offset {there} at the source, and {here}");
            self.list.add(verdict, Kind::Records, Some(topic), &text);
        }
        Ok(())
    }

    /// Fetches each partition's first records as a link would. This finds a missing right, and
    /// records in a format that Ottla does not store.
    fn sample(&mut self, ends: &Offsets) -> Outcome {
        let leaders = self.theirs.leaders();
        let mut starts = offsets_at(self.source, &leaders, EARLIEST)?;
        starts.retain(|at, _| ends.contains_key(at));
        let mut failed = BTreeSet::new();
        for some in Vec::from_iter(starts).chunks(SAMPLES_PER_REQUEST) {
            let from = some.iter().cloned().collect();
            for ((topic, _), fetched) in self.source.fetch_ranges(&leaders, &from, SAMPLE) {
                if let Err(error) = fetched
                    && failed.insert(topic.clone())
                {
                    let why = error.summary();
                    let text = format!("a link could not read topic \"{topic}\": {why}");
                    (self.list).add(Verdict::Differs, Kind::Records, Some(&topic), &text);
                }
            }
        }
        Ok(())
    }

    pub(super) fn transactions(&mut self, ends: &Offsets) -> Outcome {
        self.source.end_at_open_transactions(true);
        let stable = offsets_at(self.source, &self.theirs.leaders(), LATEST);
        self.source.end_at_open_transactions(false);
        for (at, stable) in stable? {
            if ends.get(&at).is_some_and(|end| stable < *end) {
                let (topic, index) = &at;
                let text = format!(
                    "{topic}-{index} has an open transaction at the source, from offset {stable} on"
                );
                (self.list).add(self.pending(), Kind::Transaction, Some(topic), &text);
            }
        }
        Ok(())
    }

    pub(super) fn unfinished_fences(&mut self) {
        for topic in self.link.unpromoted_fences() {
            let text = format!(
                "a promotion has fenced topic \"{topic}\" and has not finished, so neither cluster \
                 takes its writes"
            );
            (self.list).add(Verdict::Differs, Kind::Fence, Some(topic), &text);
        }
    }

    /// A topic differs only if it grows during the comparison. Earlier writes are copied, and their
    /// producers may have stopped.
    pub(super) fn writers(&mut self, before: &Offsets) -> Outcome {
        let leaders = self.theirs.leaders();
        let mut recent = offsets_at(self.source, &leaders, wall_ms() - RECENT_MS)?;
        recent.retain(|(topic, _), offset| *offset >= 0 && !self.link.fences.contains_key(topic));
        if !recent.is_empty() {
            sleep(WATCH_TIME);
        }
        let mut after = offsets_at(self.source, &leaders, LATEST)?;
        after.retain(|at, end| before.get(at).is_some_and(|before| *before < *end));
        let growing = BTreeSet::from_iter(after.keys().map(|at| &at.0));
        for topic in &growing {
            let text = format!("topic \"{topic}\" is being written at the source");
            (self.list).add(self.pending(), Kind::Writer, Some(topic), &text);
        }
        for (topic, _) in recent.keys().filter(|at| !growing.contains(&at.0)) {
            let text = format!("topic \"{topic}\" has records of the last minute at the source");
            (self.list).add(Verdict::Note, Kind::Writer, Some(topic), &text);
        }
        Ok(())
    }
}
