//! Runs one state query at a random cut, and checks its result or refusal against the reference
//! model.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use ottla_protocol::record::Record;
use ottla_replica::clock::Clock as _;
use ottla_state::query::Query;
use ottla_state::topic::{self, Check, CheckResult, Entry, ResolvedCut, State};
use ottla_state::{At, Cut, Digest, Refusal, StateError};
use rand::RngExt;

use super::{
    KEYS, PARTITIONS, States, TIMESTAMP_ERROR_MS, TOPICS, TopicPartition, topic_partitions, wrong,
};
use crate::model::Violation;

/// The rule that decides whether a transaction is visible at a cut.
enum Rule {
    Stamps(i64),
    /// A transaction is visible if all its markers in the topic with this index are below these
    /// offsets.
    Markers(usize, Cut),
}

struct Answers {
    state: State,
    entries: Vec<Entry>,
    digests: Vec<Digest>,
    key: u8,
    found: Option<Entry>,
    checks: Vec<Check>,
    /// Whether the metadata was unchanged during the query, so that the current leaders gave the
    /// results.
    is_steady: bool,
}

fn key_of(entry: &Entry) -> u8 {
    entry.record.key.as_ref().map_or(u8::MAX, |key| key[0])
}

fn places<'a>(entries: impl IntoIterator<Item = &'a Entry>) -> Vec<(u8, i32, i64)> {
    let place = |one: &Entry| (key_of(one), one.partition, one.record.offset.0);
    entries.into_iter().map(place).collect()
}

impl States {
    /// Runs and checks one query. Returns the error if the query failed transiently.
    pub(super) fn run_query(&mut self) -> Result<Option<StateError>, Violation> {
        self.check_writer_names()?;
        let topic = self.world.rng.random_range(0..TOPICS.len());
        self.asked_ms = self.world.clock.wall_ms();
        self.maintain_snapshots(TOPICS[topic]);
        let at = self.any_cut(topic);
        self.asked_ms = self.world.clock.wall_ms();
        self.has_asked_deposed = false;
        let committed = |tp| (tp, self.reference.of(tp).log.len() as i64);
        let committed: BTreeMap<TopicPartition, i64> = topic_partitions().map(committed).collect();
        let answers = self.ask(TOPICS[topic], &at);
        self.broken.take().map_or(Ok(()), Err)?;
        let judged = match answers {
            Ok(answers) => self.verify(topic, &at, &answers),
            Err(refusal @ StateError::OutsideWindow { .. }) => {
                self.count("refusals", true);
                self.may_refuse(topic, &at, &committed)
                    .then_some(())
                    .ok_or_else(|| format!("{refusal:?}"))
            }
            Err(error) if self.is_transient(&error) => {
                self.count("without an answer", true);
                return Ok(Some(error));
            }
            Err(error) => Err(error.to_string()),
        };
        let name = TOPICS[topic];
        let now_ms = self.world.clock.wall_ms();
        judged
            .map(|()| None)
            .or_else(|why| wrong(format!("{name} at {at:?}, asked at {now_ms}: {why}")))
    }

    fn is_transient(&self, error: &StateError) -> bool {
        match error {
            StateError::Refused { refusal, .. } => match refusal {
                Refusal::Failed(_) => self.world.summary.disk_faults > 0,
                other => matches!(other, Refusal::NotNow(_)),
            },
            StateError::BeyondEnd { .. } => self.has_asked_deposed,
            other => matches!(other, StateError::Unreachable(_) | StateError::GivenUp),
        }
    }

    fn maintain_snapshots(&mut self, topic: &str) {
        match self.world.rng.random_range(0..60) {
            0 => drop(topic::delete_snapshots(self, topic)),
            1..6 => {
                let taken = topic::take_snapshots(self, topic).unwrap_or_default();
                self.count("snapshots", taken.len() as u64);
            }
            _ => {}
        }
    }

    fn any_cut(&mut self, topic: usize) -> At {
        let rng = &mut self.world.rng;
        let age_max_ms = [50, 500, 2_000, 8_000][rng.random_range(0..4)];
        let time_ms = self.world.clock.wall_ms() - rng.random_range(1..age_max_ms);
        match rng.random_range(0..6) {
            0 => At::Latest,
            1..4 => At::Time(time_ms),
            _ => {
                let near =
                    (0..PARTITIONS).map(|index| self.reference.cuts_at((topic, index), time_ms).0);
                At::Offsets(Cut(near
                    .map(|end| (end - rng.random_range(0..12)).max(0))
                    .collect()))
            }
        }
    }

    fn ask(&mut self, topic: &str, at: &At) -> Result<Answers, StateError> {
        let before = self.world.noted;
        let cut = ResolvedCut::at(self, topic, at)?;
        let state = cut.state(self, &[])?;
        let mut pages = state.records().entries();
        let mut entries = Vec::new();
        while let Some(entry) = pages.next(self)? {
            entries.push(entry);
        }
        let key = self.world.rng.random_range(0..KEYS);
        Ok(Answers {
            digests: cut.digest(self)?,
            found: cut.get(self, &[&[key]])?.entry,
            checks: match self.world.rng.random_ratio(1, 4) {
                true => cut.verify(self)?,
                false => Vec::new(),
            },
            is_steady: before == self.world.noted,
            state,
            entries,
            key,
        })
    }

    /// Returns the time up to which appended records may have caused compaction to remove others,
    /// or preceded a deletion.
    fn horizon_ms(&self, tp: TopicPartition) -> i64 {
        let compacted_ms = self.compacted_ms - self.windows_ms[tp.0];
        compacted_ms.max(self.reference.of(tp).deleted_ms) + self.reference.skew_ms
    }

    fn counts(&self, transaction: Option<usize>, rule: &Rule) -> bool {
        let Some(transaction) = transaction.map(|number| &self.reference.transactions[number])
        else {
            return true;
        };
        match rule {
            Rule::Stamps(time_ms) => transaction.stamp_ms().is_some_and(|ms| ms <= *time_ms),
            Rule::Markers(topic, Cut(ends)) => {
                let mut own = transaction.commits.iter().filter(|(tp, _)| tp.0 == *topic);
                own.all(|(tp, marker)| marker.is_some_and(|marker| marker < ends[tp.1]))
            }
        }
    }

    /// Whether the query may be refused because its cut is older than the states that can still be
    /// rebuilt. `committed` has the high watermarks at the start of the query.
    fn may_refuse(&self, topic: usize, at: &At, committed: &BTreeMap<TopicPartition, i64>) -> bool {
        let mut own = topic_partitions().filter(|tp| tp.0 == topic);
        let (rule, ends) = match at {
            At::Time(time_ms) => {
                let horizons = (0..PARTITIONS).map(|index| self.horizon_ms((topic, index)));
                if *time_ms <= horizons.fold(self.created_ms + self.reference.skew_ms, i64::max) {
                    return true;
                }
                // A crash may have lost the append times.
                let least = |index| {
                    self.reference
                        .cuts_at((topic, index), time_ms - TIMESTAMP_ERROR_MS)
                        .0
                };
                let has_crashed = self.world.machines.iter().any(|machine| machine.number > 1);
                let end = |index| {
                    if has_crashed {
                        least(index)
                    } else {
                        self.reference.cuts_at((topic, index), *time_ms).0
                    }
                };
                (
                    Rule::Stamps(*time_ms),
                    Vec::from_iter((0..PARTITIONS).map(end)),
                )
            }
            At::Offsets(cut) => (Rule::Markers(topic, cut.clone()), cut.0.clone()),
            // The latest cut is as old as the first record that was still uncommitted. Only a
            // removal during the query can invalidate it.
            At::Latest | At::Age(_) => {
                return own.any(|tp| {
                    let horizon_ms = self.horizon_ms(tp);
                    horizon_ms > self.asked_ms
                        || committed[&tp] < self.reference.cuts_at(tp, horizon_ms).1
                });
            }
        };
        own.any(|tp| {
            let old_end = self.reference.cuts_at(tp, self.horizon_ms(tp)).1;
            // A refusal is also allowed if a transaction has superseded records here and the cut
            // excludes that transaction.
            let mut old = self.reference.of(tp).log[..old_end as usize].iter();
            self.reference.of(tp).deleted_ms > self.asked_ms
                || ends[tp.1] < old_end
                || old.any(|one| one.record.is_none() && !self.counts(one.transaction, &rule))
        })
    }

    /// Checks the cut, and returns each partition's offset range for non-transactional records.
    fn check_cut(&self, topic: usize, at: &At, state: &State) -> Result<Vec<Range<usize>>, String> {
        let resolved = &state.cut;
        let cut = state.cut.offsets();
        if matches!(at, At::Offsets(asked) if *asked != cut) {
            return Err(format!("the cut is {cut}"));
        }
        if resolved.by_timestamps
            && self
                .world
                .machines
                .iter()
                .all(|machine| machine.number == 1)
        {
            return Err("append times are lost, and no broker has started again".to_owned());
        }
        let start_of = |index: usize| {
            let Query::State(basis, ..) = state.query(index as i32, 0, 1).ask else {
                return Err("a page has no basis".to_owned());
            };
            let since_ms = match basis.start {
                0 => Some(&self.reference.began_ms),
                start => self.reference.of((topic, index)).starts.get(&start),
            };
            let since_ms = since_ms.ok_or_else(|| format!("no leader began at {}", basis.start))?;
            let end = basis.plain_end.unwrap_or(basis.end);
            if let Some(time_ms) = resolved.time_ms {
                let (least, most) = self.reference.cuts_at((topic, index), time_ms);
                if time_ms + self.reference.skew_ms < *since_ms {
                    return Err(format!(
                        "answered, but partition {index} begins at {since_ms}"
                    ));
                }
                if !resolved.by_timestamps && !(least..=most).contains(&end) {
                    return Err(format!("the cut is {cut}, not {index}:{least}"));
                }
            }
            Ok(basis.start as usize..end as usize)
        };
        (0..PARTITIONS).map(start_of).collect()
    }

    /// The reference replay: returns the last visible record of each key in each partition.
    fn replay(&mut self, topic: usize, plain: &[Range<usize>], rule: &Rule) -> Vec<Entry> {
        let mut lasts = BTreeMap::new();
        let mut is_torn = false;
        for (index, plain) in plain.iter().enumerate() {
            let log = self.reference.of((topic, index)).log.iter().enumerate();
            for (offset, written) in log.skip(plain.start) {
                let counts = self.counts(written.transaction, rule);
                match &written.record {
                    Some(record)
                        if counts && (offset < plain.end || written.transaction.is_some()) =>
                    {
                        lasts.insert((record.key.as_deref(), index), record);
                    }
                    Some(_) => {}
                    None => {
                        is_torn |= written.transaction.is_some() && counts != (offset < plain.end)
                    }
                }
            }
        }
        let entry = |((_, index), record): ((_, usize), &Record)| Entry {
            partition: index as i32,
            record: record.clone(),
        };
        let entries = lasts.into_iter().map(entry).collect();
        self.count("cuts that tear a transaction", is_torn);
        entries
    }

    /// Picks the latest of a key's last records in different partitions. Returns `None` if the
    /// append times do not decide it with certainty.
    fn latest<'a>(&self, topic: usize, rivals: &'a [Entry], is_steady: bool) -> Option<&'a Entry> {
        let [one, other] = rivals else {
            return rivals.first();
        };
        let time_of = |entry: &Entry| {
            let tp = (topic, entry.partition as usize);
            let offset = entry.record.offset;
            self.world
                .leader_replica(tp)?
                .append_times(&[offset])
                .ok()?[0]?;
            self.reference.of(tp).log[offset.0 as usize].time_ms
        };
        let lead_ms = time_of(one)? - time_of(other)?;
        let latest = if lead_ms > 0 { one } else { other };
        (is_steady && lead_ms.abs() > self.reference.skew_ms).then_some(latest)
    }

    fn verify(&mut self, topic: usize, at: &At, got: &Answers) -> Result<(), String> {
        let cut = &got.state.cut;
        let plain = self.check_cut(topic, at, &got.state)?;
        self.count("cuts of deposed leaders", self.has_asked_deposed);
        let rule = cut
            .time_ms
            .map_or_else(|| Rule::Markers(topic, cut.offsets()), Rule::Stamps);
        let lasts = self.replay(topic, &plain, &rule);
        let mut unsure = BTreeSet::new();
        let mut wanted = Vec::new();
        for rivals in lasts.chunk_by(|one, next| key_of(one) == key_of(next)) {
            match self.latest(topic, rivals, got.is_steady) {
                Some(entry) => wanted.extend(entry.record.value.is_some().then_some(entry)),
                None => drop(unsure.insert(key_of(&rivals[0]))),
            }
        }
        let is_sure = |entry: &&Entry| !unsure.contains(&key_of(entry));
        wanted.retain(is_sure);
        wanted.sort_by_key(|entry| (entry.partition, entry.record.offset));
        let entries = Vec::from_iter(got.entries.iter().filter(is_sure));
        if entries != wanted {
            let extra = places(entries.iter().copied().filter(|one| !wanted.contains(one)));
            let missing = places(wanted.iter().copied().filter(|one| !entries.contains(one)));
            return Err(format!(
                "{plain:?} at {:?}: has {extra:?}, lacks {missing:?}",
                cut.time_ms
            ));
        }
        if got.is_steady || unsure.is_empty() {
            got.agree()?;
        }
        self.count("states", true);
        self.count("states by timestamps", cut.by_timestamps);
        self.count("keys compared", wanted.len() as u64);
        self.count("keys left open", unsure.len() as u64);
        Ok(())
    }
}

impl Answers {
    /// Checks that the single-key lookup, the digests and all replicas agree with the full state.
    fn agree(&self) -> Result<(), String> {
        let wanted = self.entries.iter().find(|entry| key_of(entry) == self.key);
        if self.found.as_ref() != wanted {
            return Err(format!(
                "one key is {:?}, not {:?}",
                places(&self.found),
                places(wanted)
            ));
        }
        let mut digests = vec![Digest::default(); PARTITIONS];
        for entry @ Entry { partition, record } in &self.entries {
            let headers = record
                .headers
                .iter()
                .map(|(name, value)| (&name[..], value.as_deref()));
            let value = record.value.as_deref().unwrap_or_default();
            digests[*partition as usize].add(&[key_of(entry)], value, headers);
        }
        if digests != self.digests {
            return Err(format!(
                "the digests are {:?}, not {digests:?}",
                self.digests
            ));
        }
        match self
            .checks
            .iter()
            .find(|check| matches!(check.verdict, CheckResult::Differs(_)))
        {
            Some(check) => Err(format!("{check:?}")),
            None => Ok(()),
        }
    }
}
