//! Determines how much of each log a copy must contain, so that every cut up to now can be rebuilt
//! from the copy alone.

use std::collections::BTreeMap;

use ottla_protocol::loss::Loss;
use ottla_protocol::types::{BrokerId, TopicId};

use super::cutter::{CATCH_UP, is_following};
use super::decided::{TRANSACTIONS_TOPIC, await_markers};
use super::resolved_cut::of_each;
use crate::brokers::{Backoff, Leaders};
use crate::query::{Bounds, CutPoint, CutPosition, Query};
use crate::{Brokers, Refusal, StateError, TopicLayout};

/// The maximum time to wait for the slowest clock to reach the time of the fastest.
const SKEW_MAX_MS: i64 = 500;

#[derive(Default)]
pub struct Horizon {
    /// The time up to which the logs are complete. `None` if there are no topics, because the time
    /// comes from the partitions' leaders.
    pub time_ms: Option<i64>,
    /// The bounds of each topic's partitions. All records appended up to `time_ms`, and all markers
    /// of commits decided by then, are below the high watermarks.
    pub topics: Vec<(TopicLayout, Vec<Bounds>)>,
    /// The high watermarks from just before `time_ms`, by topic and partition.
    pub earlier_ends: BTreeMap<(TopicId, i32), i64>,
    /// What links have missed, by topic and partition.
    pub link_gaps: BTreeMap<(TopicId, i32), Vec<Loss>>,
    /// The topics that did not answer, with their errors.
    pub left_out: BTreeMap<TopicId, (String, StateError)>,
}

impl Horizon {
    pub fn now(
        brokers: &mut dyn Brokers,
        wanted: &dyn Fn(&TopicLayout) -> bool,
    ) -> Result<Horizon, StateError> {
        loop {
            match Horizon::attempt(brokers, wanted) {
                // A topic was deleted meanwhile, so retry.
                Err(StateError::UnknownTopic(_)) => {}
                done => return done,
            }
        }
    }

    /// Returns the present bounds of the topics that answer, without waiting for a common time.
    pub fn latest_bounds(
        brokers: &mut dyn Brokers,
        wanted: &dyn Fn(&TopicLayout) -> bool,
    ) -> Result<Vec<(TopicLayout, Vec<Bounds>)>, StateError> {
        let leaders = Leaders::of(brokers, None)?;
        Ok(Horizon::first_look(brokers, &leaders, wanted)?.topics)
    }

    fn first_look(
        brokers: &mut dyn Brokers,
        leaders: &Leaders,
        wanted: &dyn Fn(&TopicLayout) -> bool,
    ) -> Result<Horizon, StateError> {
        let all = leaders.topics();
        let mut horizon = Horizon::default();
        for topic in all.iter().filter(|topic| wanted(topic)) {
            match topic
                .partitions
                .iter()
                .position(|one| one.leader == BrokerId::NONE)
            {
                Some(at) => horizon.refused(
                    topic,
                    at,
                    Refusal::NotNow("the partition has no leader".into()),
                ),
                None => horizon.topics.push((topic.clone(), Vec::new())),
            }
        }
        horizon.look(brokers, leaders, CutPoint::Latest)?;
        Ok(horizon)
    }

    fn attempt(
        brokers: &mut dyn Brokers,
        wanted: &dyn Fn(&TopicLayout) -> bool,
    ) -> Result<Horizon, StateError> {
        let leaders = Leaders::of(brokers, None)?;
        let all = leaders.topics();
        let mut horizon = Horizon::first_look(brokers, &leaders, wanted)?;
        let clocks = || {
            horizon
                .topics
                .iter()
                .flat_map(|(_, all)| all)
                .map(|one| one.now_ms)
        };
        let Some((slowest, fastest)) = clocks().min().zip(clocks().max()) else {
            return Ok(horizon);
        };
        let time_ms = fastest.min(slowest.saturating_add(SKEW_MAX_MS));
        horizon.time_ms = Some(time_ms);
        for (topic, all) in &horizon.topics {
            for (partition, bounds) in (0..).zip(all) {
                let of = (topic.id, partition);
                horizon.earlier_ends.insert(of, bounds.high_watermark);
            }
        }
        horizon.look(brokers, &leaders, CutPoint::Time(time_ms))?;
        horizon.await_links(brokers, &leaders)?;
        if let Some(coordinators) = all.iter().find(|one| one.name == TRANSACTIONS_TOPIC) {
            horizon.await_clocks(brokers, &leaders, coordinators)?;
            for (topic, bounds) in &horizon.topics {
                if bounds.iter().any(|one| one.last_stable < one.log_end)
                    && let Err(error) =
                        await_markers(brokers, &leaders, coordinators, &topic.name, i64::MAX)
                {
                    horizon
                        .left_out
                        .insert(topic.id, (topic.name.clone(), error));
                }
            }
            horizon.look(brokers, &leaders, CutPoint::Latest)?;
        }
        Ok(horizon)
    }

    /// Waits for the links to reach the horizon's time. Links copy each partition independently, so
    /// only a time that all partitions have reached is consistent.
    fn await_links(
        &mut self,
        brokers: &mut dyn Brokers,
        leaders: &Leaders,
    ) -> Result<(), StateError> {
        let until = brokers.now() + CATCH_UP;
        let mut backoff = Backoff::default();
        let time_ms = self.time_ms;
        let lags = |one: &Bounds| is_following(one) && one.copied_ms < time_ms;
        while self.topics.iter().flat_map(|(_, all)| all).any(lags) && brokers.now() < until {
            backoff.wait(brokers)?;
            self.look(brokers, leaders, CutPoint::Latest)?;
        }
        Ok(())
    }

    /// Waits for the coordinators' clocks to pass the horizon's time. A coordinator whose clock is
    /// behind could still decide transactions of that time.
    fn await_clocks(
        &mut self,
        brokers: &mut dyn Brokers,
        leaders: &Leaders,
        coordinators: &TopicLayout,
    ) -> Result<(), StateError> {
        let mut all = self.topics.iter().flat_map(|(_, bounds)| bounds);
        let has_markers = all.any(Bounds::has_transactions);
        let Some(time_ms) = self.time_ms.filter(|_| has_markers) else {
            return Ok(());
        };
        let mut queries = of_each(coordinators, |_| {
            Query::CutPosition(CutPoint::Time(time_ms))
        });
        let mut replicas = coordinators.partitions.iter();
        queries.retain(|_| {
            replicas
                .next()
                .is_some_and(|one| one.leader != BrokerId::NONE)
        });
        leaders.ask_each::<CutPosition>(brokers, &queries)?;
        self.look(brokers, leaders, CutPoint::Latest)
    }

    fn look(
        &mut self,
        brokers: &mut dyn Brokers,
        leaders: &Leaders,
        point: CutPoint,
    ) -> Result<(), StateError> {
        let topics = std::mem::take(&mut self.topics);
        let queries = topics
            .iter()
            .flat_map(|(topic, _)| of_each(topic, |_| Query::CutPosition(point)));
        let mut answers = leaders
            .ask_each::<CutPosition>(brokers, &Vec::from_iter(queries))?
            .into_iter();
        for (topic, _) in topics {
            let mut bounds = Vec::new();
            for (at, answer) in answers.by_ref().take(topic.partitions.len()).enumerate() {
                match answer {
                    Ok(position) => {
                        bounds.push(position.bounds);
                        if !position.link_gaps.is_empty() {
                            self.link_gaps
                                .insert((topic.id, at as i32), position.link_gaps);
                        }
                    }
                    Err(refusal) => self.refused(&topic, at, refusal),
                }
            }
            if !self.left_out.contains_key(&topic.id) {
                self.topics.push((topic, bounds));
            }
        }
        Ok(())
    }

    fn refused(&mut self, topic: &TopicLayout, partition: usize, refusal: Refusal) {
        let error = topic.refused(partition, refusal);
        self.left_out.insert(topic.id, (topic.name.clone(), error));
    }
}
