//! The dynamic configuration of topics, brokers and groups in an image, stored as the original
//! strings. Only the broker knows the keys and interprets the values.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::record::{ConfigResource, MetadataRecord};

/// The keys set for one resource.
type ConfigMap = BTreeMap<Arc<str>, Arc<str>>;

/// Dynamic configuration by resource. Resources without any key are omitted.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ConfigsImage {
    by_resource: BTreeMap<ConfigResource, Arc<ConfigMap>>,
}

static NOTHING_SET: ConfigMap = BTreeMap::new();

impl ConfigsImage {
    /// Returns the entries that are set for the resource, ordered by key.
    pub fn of(&self, resource: &ConfigResource) -> &BTreeMap<Arc<str>, Arc<str>> {
        self.by_resource
            .get(resource)
            .map_or(&NOTHING_SET, |configs| configs)
    }

    /// Returns the resources that have at least one key set.
    pub fn resources(&self) -> impl Iterator<Item = &ConfigResource> {
        self.by_resource.keys()
    }

    pub(super) fn set(
        &mut self,
        resource: &ConfigResource,
        name: &Arc<str>,
        value: Option<&Arc<str>>,
    ) {
        let Some(value) = value else {
            return self.unset(resource, name);
        };
        let configs = self.by_resource.entry(resource.clone()).or_default();
        Arc::make_mut(configs).insert(name.clone(), value.clone());
    }

    fn unset(&mut self, resource: &ConfigResource, name: &str) {
        let Some(configs) = self.by_resource.get_mut(resource) else {
            return;
        };
        Arc::make_mut(configs).remove(name);
        if configs.is_empty() {
            self.by_resource.remove(resource);
        }
    }

    pub(super) fn remove_topic(&mut self, name: &Arc<str>) {
        self.by_resource
            .remove(&ConfigResource::Topic(name.clone()));
    }

    pub(super) fn rename_topic(&mut self, from: Arc<str>, to: Arc<str>) {
        if let Some(configs) = self.by_resource.remove(&ConfigResource::Topic(from)) {
            self.by_resource.insert(ConfigResource::Topic(to), configs);
        }
    }

    pub(super) fn snapshot(&self, records: &mut Vec<MetadataRecord>) {
        for (resource, configs) in &self.by_resource {
            for (name, value) in &**configs {
                records.push(MetadataRecord::Config {
                    resource: resource.clone(),
                    name: name.clone(),
                    value: Some(value.clone()),
                });
            }
        }
    }
}
