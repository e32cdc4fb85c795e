//! The searches and the plans for all keys of a request in one topic.

use std::borrow::Cow;
use std::collections::BTreeSet;

use ottla_client::cluster::Cluster;
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::producer::Producer;
use ottla_protocol::mirror::MIRROR_OF;
use ottla_state::key_search::{KeyNumber, MANY_KEYS_LEVEL, Search};

use super::keys::{batches, search_for};
use super::{Key, Plan, Survey, wrong_form};

pub struct Erasure {
    pub topic: String,
    /// There is usually one batch.
    pub batches: Vec<Batch>,
    /// The source of the topic, if it is a copy.
    pub mirror_of: Option<String>,
}

/// The keys that share one search.
pub struct Batch {
    pub survey: Survey,
    pub plan: Plan,
    search: Search,
    /// The position of each key in the request.
    positions: Vec<usize>,
}

impl Erasure {
    /// Searches for the keys. `empty` has the topic and the options, and no keys. It fails if the
    /// topic may have one of the keys in another form.
    pub fn plan(cluster: &mut Cluster, empty: &Search, keys: &[Key]) -> Outcome<Erasure> {
        let level = cluster.feature_level()?;
        let mut keys = Cow::Borrowed(keys);
        while keys.iter().any(|key| key.is_windowed)
            && add_windows(cluster, empty, keys.to_mut(), level)?
        {}
        let mut all = Vec::new();
        for positions in batches(&keys, level) {
            let keys = Vec::from_iter(positions.iter().map(|at| &keys[*at]));
            let search = search_for(&keys, empty.clone());
            let survey = Survey::of(cluster, &search)?;
            let found = survey.keys_with_values();
            for (number, key) in keys.iter().enumerate() {
                if !found.contains(&number) {
                    wrong_form::check(&empty.topic, key, number, &survey.observations)?;
                }
            }
            all.push(Batch {
                plan: Plan::of(&survey),
                survey,
                search,
                positions,
            });
        }
        let mirror_of = cluster.topic_config(&empty.topic, MIRROR_OF);
        Ok(Erasure {
            topic: empty.topic.clone(),
            batches: all,
            mirror_of: mirror_of.filter(|it| !it.is_empty()),
        })
    }

    pub fn apply(&self, cluster: &mut Cluster) -> Outcome {
        for Batch { plan, search, .. } in &self.batches {
            plan.apply(cluster, Producer::new(cluster.another()), search)?;
        }
        Ok(())
    }

    /// Returns the positions in the request of the keys that `select` takes from each survey.
    pub fn keys(&self, select: fn(&Survey) -> BTreeSet<KeyNumber>) -> BTreeSet<usize> {
        let mut all = BTreeSet::new();
        for batch in &self.batches {
            let numbers = select(&batch.survey).into_iter();
            all.extend(numbers.filter_map(|it| batch.positions.get(it)));
        }
        all
    }
}

/// Adds the stored windows of the keys to their encodings, as far as one search reports them.
/// Returns whether it has found any.
fn add_windows(
    cluster: &mut Cluster,
    empty: &Search,
    keys: &mut [Key],
    level: i16,
) -> Outcome<bool> {
    if level < MANY_KEYS_LEVEL {
        let what = format!("windowed keys are found only from feature level {MANY_KEYS_LEVEL}");
        return Err(Error::new(Reason::StateUnsupported, ErrorKind::Other, what)
            .hint("finalise the cluster's upgrade"));
    }
    let mut has_found = false;
    for positions in batches(keys, level) {
        let batch = Vec::from_iter(positions.iter().map(|at| &keys[*at]));
        let survey = Survey::of(cluster, &search_for(&batch, empty.clone()))?;
        for (number, window) in survey.observations.windows {
            if let Some(at) = positions.get(number) {
                keys[*at].encodings.push(window);
                has_found = true;
            }
        }
    }
    Ok(has_found)
}
