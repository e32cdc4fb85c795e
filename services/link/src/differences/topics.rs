//! Compares the topics: whether each has a copy, and its partitions, replicas and settings.

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::cluster::Cluster;
use ottla_client::cluster::accepted;
use ottla_client::cluster::offsets::LATEST;
use ottla_client::error::Outcome;
use ottla_client::mirror::MIRROR_OF;
use ottla_protocol::link::{OWN_KEYS, is_kept};
use ottla_protocol::messages::MetadataResponse;
use ottla_protocol::messages::describe_configs_response::DescribeConfigsResult;
use ottla_protocol::schema_id::SCHEMAS_TOPIC;
use ottla_protocol::types::TopicId;

use super::{Accepts, Check, Kind, List, Verdict};
use crate::admin::stored::describe_topics;
use crate::definition::{Keys, link_of, mark};
use crate::follow::{self, MIN_ISR, TIERED};
use crate::layout::{Layout, replication_factors};

const UNCLEAN: &str = "unclean.leader.election.enable";

/// A topic of either cluster.
#[derive(Default)]
struct Described {
    partitions: usize,
    replicas: usize,
    /// All settings that are in effect.
    settings: Keys,
    /// The settings that a new link would copy from it.
    followed: Keys,
}

fn describe(
    cluster: &mut Cluster,
    metadata: &MetadataResponse,
    names: &[String],
) -> Outcome<BTreeMap<String, Outcome<Described>>> {
    let factors = replication_factors(cluster, metadata);
    let layout = Layout::from(metadata.clone());
    let of = |result: &DescribeConfigsResult| {
        let name = result.resource_name.as_str();
        accepted("reading its settings", result.error_code, None)?;
        let values = result.configs.iter();
        let values =
            values.filter_map(|it| Some((it.name.to_string(), it.value.as_ref()?.to_string())));
        Ok(Described {
            partitions: layout.topics.get(name).map_or(0, |it| it.partitions.len()),
            replicas: factors.get(name).copied().unwrap_or(0),
            settings: values.collect(),
            followed: follow::source_settings(&result.configs, true),
        })
    };
    let results = describe_topics(cluster, names, None)?.into_iter();
    Ok(results
        .map(|result| (result.resource_name.to_string(), of(&result)))
        .collect())
}

/// Returns the sum of the end offsets of the registry's topic.
fn schema_records(cluster: &mut Cluster) -> Outcome<i64> {
    let leaders = cluster.leaders(&[SCHEMAS_TOPIC.to_owned()].into())?;
    let ends = cluster.list_offsets_at(&leaders, &leaders.keys().cloned().collect(), LATEST)?;
    Ok(ends.into_values().fold(0, i64::saturating_add))
}

impl Check<'_> {
    /// A registry's topic that the link copies is compared like any other.
    pub(super) fn schemas(&mut self) -> Outcome {
        let link = self.link;
        if !self.theirs.topics.contains_key(SCHEMAS_TOPIC) {
            if self.assessment.is_some() {
                let text = format!(
                    "no topic {SCHEMAS_TOPIC} is visible at the source; the schemas of a registry \
                     that stores them elsewhere are not copied"
                );
                self.list.add(Verdict::Note, Kind::Schemas, None, &text);
            }
            return Ok(());
        }
        if link.matches(SCHEMAS_TOPIC) || link.promoted.contains_key(SCHEMAS_TOPIC) {
            return Ok(());
        }
        let ours = self.here.as_deref_mut().map_or(Ok(0), schema_records)?;
        // Another link may copy them.
        if ![0, ours].contains(&schema_records(self.source)?) {
            let text = format!(
                "the source's schemas are not copied, because the link's patterns leave out the \
                 topic {SCHEMAS_TOPIC}"
            );
            self.list.add(Verdict::Differs, Kind::Schemas, None, &text);
        }
        Ok(())
    }

    pub(super) fn topics(&mut self, metadata: &MetadataResponse) -> Outcome {
        let names = Vec::from_iter(self.theirs.topics.keys().cloned());
        let theirs = describe(self.source, metadata, &names)?;
        let mut ours = BTreeMap::new();
        let mut brokers = None;
        if let Some(here) = self.here.as_deref_mut() {
            let metadata = here.metadata(None, false)?;
            let layout = Layout::from(metadata.clone());
            if layout.cluster_id == self.theirs.cluster_id {
                let text = "both clusters have the same id, so no link can connect them";
                self.list.add(Verdict::Differs, Kind::Cluster, None, text);
                return Ok(());
            }
            brokers = Some(layout.addresses.len());
            let names = layout.topics.into_keys().filter(|it| self.link.matches(it));
            ours = describe(here, &metadata, &Vec::from_iter(names))?;
        }
        for (name, theirs) in theirs {
            let compared = match (theirs, ours.remove(&name).transpose()) {
                (Ok(theirs), Ok(ours)) => (theirs, ours),
                (Err(error), _) | (_, Err(error)) => {
                    let what = format!("topic \"{name}\"");
                    self.list.unknown(Kind::Topic, Some(&name), &what, &error);
                    continue;
                }
            };
            let (theirs, ours) = compared;
            match self.assessment {
                Some(accepts) => {
                    forecast(&mut self.list, &name, &theirs, brokers, accepts);
                    self.taken(&name, ours.as_ref());
                }
                None => self.topic(&name, &theirs, ours.as_ref()),
            }
        }
        for (name, ours) in ours {
            if ours.is_ok_and(|it| link_of(mark_of(&it)) == Some(&self.link.name)) {
                let text = format!("topic \"{name}\" is deleted or hidden at the source");
                (self.list).add(self.pending(), Kind::Topic, Some(&name), &text);
            }
        }
        Ok(())
    }

    fn taken(&mut self, name: &str, ours: Option<&Described>) {
        if ours.is_some() {
            let text = format!(
                "topic \"{name}\" exists in both clusters; a link continues it only if the source \
                 has all its records"
            );
            (self.list).add(Verdict::Differs, Kind::Topic, Some(name), &text);
        }
    }

    fn topic(&mut self, name: &str, theirs: &Described, ours: Option<&Described>) {
        let link = self.link;
        let ids = BTreeSet::from_iter(self.theirs.topics.get(name).map(|it| it.id));
        let is_copy = |ours: &Described| {
            let mut ids = ids.iter().chain([&TopicId::ZERO]);
            ids.any(|id| mark_of(ours) == mark(&link.name, *id))
                || link.state.has_ended() && link.followed.contains_key(name)
        };
        let text = match ours {
            Some(ours) if is_copy(ours) => {
                self.copied.insert(name.to_owned());
                return compare_copy(&mut self.list, name, theirs, ours);
            }
            Some(_) => format!("topic \"{name}\" in this cluster is no copy of the source's topic"),
            None => format!("topic \"{name}\" has no copy"),
        };
        (self.list).add(Verdict::Differs, Kind::Topic, Some(name), &text);
    }
}

fn mark_of(topic: &Described) -> &str {
    topic.settings.get(MIRROR_OF).map_or("", String::as_str)
}

fn is_on(topic: &Described, key: &str) -> bool {
    topic.settings.get(key).is_some_and(|value| value == "true")
}

/// Notes the two settings that are this cluster's own choice.
fn note_local_choices(list: &mut List, name: &str, theirs: &Described, ours: &Described) {
    for (key, rule) in [
        (TIERED, "a copy is tiered only if its cluster has a tier"),
        (
            UNCLEAN,
            "a link does not copy it, because it can lose records",
        ),
    ] {
        if is_on(theirs, key) && !is_on(ours, key) {
            let text = format!("topic \"{name}\" has {key}=true at the source; {rule}");
            list.add(Verdict::Note, Kind::Setting, Some(name), &text);
        }
    }
}

fn forecast(
    list: &mut List,
    name: &str,
    theirs: &Described,
    brokers: Option<usize>,
    accepts: Accepts,
) {
    let replicas = theirs.replicas;
    match brokers {
        Some(brokers) if brokers < replicas => {
            let text = format!(
                "topic \"{name}\" has {replicas} replicas, but this cluster has {brokers} broker(s)"
            );
            list.add(Verdict::Differs, Kind::Replicas, Some(name), &text);
        }
        None if replicas > 1 => {
            let text = format!("topics with {replicas} replicas need as many brokers to keep them");
            list.add(Verdict::Note, Kind::Replicas, None, &text);
        }
        _ => {}
    }
    for (key, value) in &theirs.followed {
        if !accepts(key, value) {
            let text = format!("topic \"{name}\" has {key}={value}, which Ottla does not accept");
            list.add(Verdict::Differs, Kind::Setting, Some(name), &text);
        }
    }
    note_local_choices(list, name, theirs, &Described::default());
}

fn is_same_value(key: &str, theirs: &str, ours: &str) -> bool {
    let words = |text: &str| BTreeSet::from_iter(text.split(',').map(|it| it.trim().to_owned()));
    let number = |text: &str| text.trim().parse::<f64>().ok();
    match key {
        MIN_ISR => number(ours) >= number(theirs),
        "min.cleanable.dirty.ratio" => number(ours) == number(theirs),
        _ => words(ours) == words(theirs),
    }
}

fn compare_copy(list: &mut List, name: &str, theirs: &Described, ours: &Described) {
    for (kind, what, there, here) in [
        (
            Kind::Topic,
            "partitions",
            theirs.partitions,
            ours.partitions,
        ),
        (Kind::Replicas, "replicas", theirs.replicas, ours.replicas),
    ] {
        if here < there {
            let text =
                format!("topic \"{name}\" has {there} {what} at the source, and {here} here");
            list.add(Verdict::Differs, kind, Some(name), &text);
        }
    }
    let own = ours.settings.get(OWN_KEYS).map_or("", String::as_str);
    for (key, there) in &theirs.followed {
        let here = ours.settings.get(key);
        if here.is_some_and(|here| is_same_value(key, there, here)) {
            continue;
        }
        let here = here.map_or("no such setting", String::as_str);
        let mut text = format!("topic \"{name}\" has {key}={there} at the source, and {here} here");
        let mut verdict = Verdict::Differs;
        if is_kept(own, key) {
            text += ", which is the copy's own setting";
            verdict = Verdict::Note;
        }
        list.add(verdict, Kind::Setting, Some(name), &text);
    }
    note_local_choices(list, name, theirs, ours);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topic(replicas: usize, settings: &str) -> Described {
        let pairs = settings.split(' ').filter_map(|pair| pair.split_once('='));
        let settings = Keys::from_iter(pairs.map(|(key, value)| (key.into(), value.into())));
        Described {
            partitions: 1,
            replicas,
            followed: settings.clone(),
            settings,
        }
    }

    fn found(theirs: &Described, ours: &Described) -> Vec<(Verdict, Kind)> {
        let mut list = List::default();
        compare_copy(&mut list, "t", theirs, ours);
        Vec::from_iter(list.finish().iter().map(|it| (it.verdict, it.kind)))
    }

    #[test]
    fn a_copy_may_be_safer_than_its_source_and_spell_a_value_differently() {
        let theirs = topic(2, "min.insync.replicas=2 cleanup.policy=compact,delete");
        let ours = topic(3, "min.insync.replicas=3 cleanup.policy=delete,compact");
        assert_eq!(found(&theirs, &ours), []);
        let weaker = [Kind::Replicas, Kind::Setting].map(|kind| (Verdict::Differs, kind));
        assert_eq!(found(&ours, &theirs), weaker);
    }

    #[test]
    fn a_setting_that_was_chosen_here_is_only_a_note() {
        let theirs = topic(1, "retention.ms=5");
        let own = topic(1, "retention.ms=9 ottla.mirror.own.keys=retention.ms");
        assert_eq!(found(&theirs, &own), [(Verdict::Note, Kind::Setting)]);
        assert_eq!(
            found(&theirs, &topic(1, "")),
            [(Verdict::Differs, Kind::Setting)]
        );
    }
}
