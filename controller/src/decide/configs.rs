//! Changes to dynamic configuration. The controller itself appends to and subtracts from lists,
//! based on the committed value, so that concurrent appends by two clients both succeed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rand::Rng;

use crate::command::{
    AlterConfigsError, BrokerNotRegistered, CommandReply, ConfigAlteration, ConfigChange, ConfigOp,
    LimitExceeded,
};
use crate::decide::{Decision, Limits, first_of_each, random_step};
use crate::image::MetadataImage;
use crate::record::{ConfigResource, MetadataRecord};

const CORDONED: &str = "cordoned.log.dirs";

pub(super) type Configs = BTreeMap<Arc<str>, Arc<str>>;

pub(super) fn alter(
    image: &MetadataImage,
    limits: &Limits,
    resources: &[ConfigAlteration],
    validate_only: bool,
    rng: &mut impl Rng,
) -> Decision {
    let mut releases_mirror = false;
    let mut records = Vec::new();
    let mut results = Vec::new();
    for (alteration, is_duplicate) in first_of_each(resources, |one| &one.resource) {
        let resource = &alteration.resource;
        let result = if is_duplicate {
            Err(AlterConfigsError::DuplicateResource)
        } else {
            target(image, limits, alteration)
        };
        let result = result.and_then(|mut target| {
            super::links::forget_credentials(alteration, &mut target);
            super::links::note_own_keys(image, alteration, &mut target);
            let truncations = super::links::take_truncations(image, resource, &mut target)?;
            let epochs = super::mirrors::epochs(image, resource, &target)?;
            if !validate_only {
                append_difference(resource, image.configs.of(resource), &target, &mut records);
                releases_mirror |= epochs.iter().any(super::mirrors::is_release);
                records.extend(epochs);
                records.extend(truncations);
                if let ConfigResource::Broker(id) = resource
                    && let Some(dirs) = target.get(CORDONED)
                    && image.configs.of(resource).get(CORDONED) != Some(dirs)
                {
                    records.extend(super::nodes::cordon(image, *id, dirs));
                }
            }
            Ok(())
        });
        results.push((resource.clone(), result));
    }
    // Every promotion and restore ends with a release, after which another cluster's producers may
    // write to the topic.
    if releases_mirror {
        let next_producer_id = random_step(image.next_producer_id, rng);
        records.push(MetadataRecord::ProducerIds { next_producer_id });
    }
    Decision {
        records,
        reply: CommandReply::ConfigsAltered(results),
    }
}

/// Returns the resource's configuration after the alteration.
fn target(
    image: &MetadataImage,
    limits: &Limits,
    alteration: &ConfigAlteration,
) -> Result<Configs, AlterConfigsError> {
    check_exists(image, &alteration.resource)?;
    let current = image.configs.of(&alteration.resource);
    let target = match &alteration.change {
        ConfigChange::Replace(pairs) => {
            check_keys(pairs.iter().map(|(name, _)| name))?;
            pairs.iter().cloned().collect()
        }
        ConfigChange::Incremental(ops) => {
            check_keys(ops.iter().map(|(name, _)| name))?;
            let mut target = current.clone();
            for (name, op) in ops {
                match resolve(current.get(name), op) {
                    Some(value) => target.insert(name.clone(), value),
                    None => target.remove(name),
                };
            }
            target
        }
        ConfigChange::Swap {
            name,
            expected,
            value,
        } => {
            if current.get(name) != expected.as_ref() {
                return Err(AlterConfigsError::UnexpectedValue);
            }
            let mut target = current.clone();
            target.insert(name.clone(), value.clone());
            target
        }
    };
    // A link has several keys for each of its topics and partitions.
    let config_keys_max = match super::links::is_link(&alteration.resource) {
        true => limits.partitions_max.max(limits.config_keys_max),
        false => limits.config_keys_max,
    };
    check_values(
        &Limits {
            config_keys_max,
            ..*limits
        },
        &target,
    )?;
    Ok(target)
}

fn check_exists(image: &MetadataImage, resource: &ConfigResource) -> Result<(), AlterConfigsError> {
    match resource {
        ConfigResource::Topic(name) if image.topics.by_name(name).is_none() => {
            Err(AlterConfigsError::UnknownTopic { name: name.clone() })
        }
        ConfigResource::Broker(id)
            if image.brokers.get(*id).is_none()
                && image.nodes.of(*id).controller_address.is_none() =>
        {
            Err(BrokerNotRegistered(*id).into())
        }
        ConfigResource::Group(name) if name.is_empty() => Err(AlterConfigsError::EmptyGroupName),
        _ => Ok(()),
    }
}

fn check_keys<'a>(names: impl Iterator<Item = &'a Arc<str>>) -> Result<(), AlterConfigsError> {
    let mut seen = BTreeSet::new();
    for name in names {
        if !seen.insert(name) {
            return Err(AlterConfigsError::DuplicateKey { name: name.clone() });
        }
    }
    Ok(())
}

/// Checks that the keys and values of one resource are within the limits.
pub(super) fn check_values(limits: &Limits, configs: &Configs) -> Result<(), LimitExceeded> {
    for (name, value) in configs {
        if name.len().max(value.len()) > limits.config_value_bytes_max {
            return Err(LimitExceeded::ConfigValueSize {
                max: limits.config_value_bytes_max,
            });
        }
    }
    if configs.len() > limits.config_keys_max {
        return Err(LimitExceeded::ConfigKeys {
            max: limits.config_keys_max,
        });
    }
    Ok(())
}

fn resolve(current: Option<&Arc<str>>, op: &ConfigOp) -> Option<Arc<str>> {
    match op {
        ConfigOp::Set(value) => Some(value.clone()),
        ConfigOp::Delete => None,
        ConfigOp::Append { elements, default } => {
            let mut list = list(current.unwrap_or(default));
            for element in elements {
                if !list.contains(&&**element) {
                    list.push(element);
                }
            }
            Some(Arc::from(list.join(",")))
        }
        ConfigOp::Subtract { elements, default } => {
            let mut list = list(current.unwrap_or(default));
            list.retain(|element| !elements.iter().any(|gone| &**gone == *element));
            Some(Arc::from(list.join(",")))
        }
    }
}

fn list(value: &str) -> Vec<&str> {
    value
        .split(',')
        .map(str::trim)
        .filter(|element| !element.is_empty())
        .collect()
}

fn append_difference(
    resource: &ConfigResource,
    current: &Configs,
    target: &Configs,
    records: &mut Vec<MetadataRecord>,
) {
    let mut push = |name: &Arc<str>, value: Option<&Arc<str>>| {
        records.push(MetadataRecord::Config {
            resource: resource.clone(),
            name: name.clone(),
            value: value.cloned(),
        });
    };
    for name in current.keys().filter(|name| !target.contains_key(*name)) {
        push(name, None);
    }
    for (name, value) in target {
        if current.get(name) != Some(value) {
            push(name, Some(value));
        }
    }
}
