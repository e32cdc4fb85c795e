//! How much of each log a copy needs, so that every cut up to now can be made from it alone.

use std::collections::BTreeMap;

use ottla_protocol::types::{BrokerId, TopicId};

use super::moment::of_each;
use super::torn::{TRANSACTIONS_TOPIC, await_markers};
use crate::brokers::Leaders;
use crate::question::{Ask, Bounds, Edge, Stand};
use crate::{Brokers, Refusal, StateError, TopicLayout};

/// So long the slowest clock is given to reach the fastest.
const SKEW_MAX_MS: i64 = 500;

#[derive(Default)]
pub struct Horizon {
    /// `None` without topics: only partitions tell the time.
    pub time_ms: Option<i64>,
    /// Below the high watermarks lies all that was appended by that time, and each marker of a
    /// commit that had one by then.
    pub topics: Vec<(TopicLayout, Vec<Bounds>)>,
    /// Those that gave no answer.
    pub left_out: BTreeMap<TopicId, (String, StateError)>,
}

impl Horizon {
    pub fn now(
        brokers: &mut dyn Brokers,
        wanted: &dyn Fn(&TopicLayout) -> bool,
    ) -> Result<Horizon, StateError> {
        loop {
            match Horizon::attempt(brokers, wanted) {
                // It was deleted meanwhile.
                Err(StateError::UnknownTopic(_)) => {}
                done => return done,
            }
        }
    }

    fn attempt(
        brokers: &mut dyn Brokers,
        wanted: &dyn Fn(&TopicLayout) -> bool,
    ) -> Result<Horizon, StateError> {
        let leaders = Leaders::of(brokers, None)?;
        let (all, mut horizon) = (leaders.topics(), Horizon::default());
        for topic in all.iter().filter(|topic| wanted(topic)) {
            match topic
                .partitions
                .iter()
                .position(|one| one.leader == BrokerId::NONE)
            {
                Some(at) => horizon.refused(topic, at, Refusal::NotNow("it has no leader".into())),
                None => horizon.topics.push((topic.clone(), Vec::new())),
            }
        }
        horizon.look(brokers, &leaders, Edge::Latest)?;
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
        horizon.look(brokers, &leaders, Edge::Time(time_ms))?;
        if let Some(coordinators) = all.iter().find(|one| one.name == TRANSACTIONS_TOPIC) {
            for (topic, bounds) in &horizon.topics {
                if bounds.iter().any(|one| one.last_stable < one.log_end)
                    && let Err(error) = await_markers(brokers, &leaders, coordinators, &topic.name)
                {
                    horizon
                        .left_out
                        .insert(topic.id, (topic.name.clone(), error));
                }
            }
            horizon.look(brokers, &leaders, Edge::Latest)?;
        }
        Ok(horizon)
    }

    fn look(
        &mut self,
        brokers: &mut dyn Brokers,
        leaders: &Leaders,
        edge: Edge,
    ) -> Result<(), StateError> {
        let topics = std::mem::take(&mut self.topics);
        let questions = topics
            .iter()
            .flat_map(|(topic, _)| of_each(topic, |_| Ask::Stand(edge)));
        let mut answers = leaders
            .ask_each::<Stand>(brokers, &Vec::from_iter(questions))?
            .into_iter();
        for (topic, _) in topics {
            let mut bounds = Vec::new();
            for (at, answer) in answers.by_ref().take(topic.partitions.len()).enumerate() {
                match answer {
                    Ok(stand) => bounds.push(stand.bounds),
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
        let error = StateError::Refused {
            topic: topic.name.clone(),
            partition: partition as i32,
            refusal,
        };
        self.left_out.insert(topic.id, (topic.name.clone(), error));
    }
}
