//! The topics that the brokers of the cluster archive, according to the metadata.
//!
//! Each broker reports the patterns in its file. Dynamic values are taken from the metadata here,
//! so that a change of them also applies to a broker that is down.

use std::collections::BTreeSet;
use std::sync::Arc;

use ottla_config::archive::{EXCLUDE_KEY, TOPICS_KEY, TopicSelection};
use ottla_controller::MetadataImage;
use ottla_controller::record::ConfigResource;
use ottla_controller::services::Service;

/// The values of the two keys that are in force on one broker.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Patterns {
    topics: Arc<str>,
    excluded: Arc<str>,
}

#[derive(Default)]
pub(crate) struct ArchivedTopics {
    patterns: BTreeSet<Patterns>,
    selections: Vec<TopicSelection>,
}

impl ArchivedTopics {
    /// Returns the archived topics of `image`, or `None` if they are the same as these. Compiling
    /// the patterns is too slow to do for every image.
    pub(crate) fn changed_by(&self, image: &MetadataImage) -> Option<ArchivedTopics> {
        let all_brokers = image.configs.of(&ConfigResource::BrokerDefault);
        let mut patterns = BTreeSet::new();
        for (id, report) in image.services.configured(Service::Archive) {
            let broker = image.configs.of(&ConfigResource::Broker(id));
            let value = |key: &str, in_file: &Option<Arc<str>>| {
                let dynamic = broker.get(key).or_else(|| all_brokers.get(key));
                dynamic.or(in_file.as_ref()).cloned().unwrap_or_default()
            };
            patterns.insert(Patterns {
                topics: value(TOPICS_KEY, &report.archive_topics),
                excluded: value(EXCLUDE_KEY, &report.archive_excluded),
            });
        }
        if patterns == self.patterns {
            return None;
        }
        let compile = |it: &Patterns| TopicSelection::parse(&it.topics, &it.excluded);
        let selections = patterns.iter().map(compile).collect();
        Some(ArchivedTopics {
            patterns,
            selections,
        })
    }

    pub(crate) fn includes(&self, topic: &str) -> bool {
        self.selections.iter().any(|it| it.includes(topic))
    }
}

#[cfg(test)]
mod tests {
    use ottla_controller::MetadataRecord;
    use ottla_controller::services::{BrokerServices, ServiceState};
    use ottla_protocol::types::BrokerId;

    use super::*;
    use crate::metadata::MetadataCache;

    fn report(id: i32, archive: ServiceState, topics: &str) -> MetadataRecord {
        MetadataRecord::Services {
            broker_id: BrokerId(id),
            services: BrokerServices {
                archive,
                archive_topics: Some(topics.into()),
                ..BrokerServices::default()
            },
        }
    }

    fn set(resource: ConfigResource, key: &str, value: &str) -> MetadataRecord {
        MetadataRecord::Config {
            resource,
            name: key.into(),
            value: Some(value.into()),
        }
    }

    #[test]
    fn a_topic_is_archived_if_the_patterns_in_force_on_any_broker_select_it() {
        let mut image = MetadataImage::empty();
        image.apply(&report(1, ServiceState::On, "a"));
        let cache = MetadataCache::new(Arc::new(image.clone()));
        assert!(cache.is_archived("a") && !cache.is_archived("b"));
        let mut archived_after = |record: MetadataRecord| {
            image.apply(&record);
            cache.publish(Arc::new(image.clone()));
            let topics = ["a", "b", "c"].into_iter();
            String::from_iter(topics.filter(|topic| cache.is_archived(topic)))
        };
        assert_eq!(archived_after(report(2, ServiceState::Failing, "b")), "ab");
        assert_eq!(archived_after(report(3, ServiceState::Off, "c")), "ab");
        let all = ConfigResource::BrokerDefault;
        assert_eq!(archived_after(set(all.clone(), EXCLUDE_KEY, "b")), "a");
        assert_eq!(archived_after(set(all, TOPICS_KEY, "")), "ac");
        let second = ConfigResource::Broker(BrokerId(2));
        assert_eq!(archived_after(set(second, EXCLUDE_KEY, "x")), "abc");
        let broker_id = BrokerId(2);
        let unregistered = MetadataRecord::BrokerUnregistered { broker_id };
        assert_eq!(archived_after(unregistered), "ac");
    }
}
