//! Reads and writes the configuration of groups, for copying it from one cluster to another.

use std::collections::BTreeMap;

use ottla_protocol::messages::ListConfigResourcesRequest;

use crate::cluster::{Cluster, ListedGroup, accepted};
use crate::configuration::{self, Changed, RESOURCE_GROUP, Resource};
use crate::error::{ErrorKind, Outcome};

/// Returns whether this is a share group or a streams group. Their keys hold settings that the
/// clients of other groups have in their own configuration.
pub fn depends_on_keys(listed: &ListedGroup) -> bool {
    let kind = listed.kind.as_deref().unwrap_or_default();
    kind.eq_ignore_ascii_case("share") || kind.eq_ignore_ascii_case("streams")
}

/// Returns the names of the groups on which a key is set. Such a group need not exist yet.
pub fn configured(cluster: &mut Cluster) -> Outcome<Vec<String>> {
    let request = ListConfigResourcesRequest::default().with_resource_types(vec![RESOURCE_GROUP]);
    let response = cluster.any(|_version| request)?;
    accepted("listing the configured groups", response.error_code, None)?;
    let all = response.config_resources.into_iter();
    Ok(all.map(|one| one.resource_name.to_string()).collect())
}

/// Returns every group key that the cluster knows. Only keys set on the group have a value.
pub fn read(cluster: &mut Cluster, group: &str) -> Outcome<BTreeMap<String, Option<String>>> {
    let resource = Resource::Group(group);
    let results = configuration::describe(&resource, cluster)?.into_iter();
    let keys = results.flat_map(|result| result.configs).map(|one| {
        let is_own = one.config_source == resource.own_source();
        let value = one.value.filter(|_| is_own);
        (one.name.to_string(), value.map(|text| text.to_string()))
    });
    Ok(keys.collect())
}

/// Applies the changes that the cluster accepts, and returns a sentence for each of the others. The
/// bounds of group keys differ between clusters.
pub fn change_accepted(
    cluster: &mut Cluster,
    group: &str,
    changed: &Changed,
) -> Outcome<Vec<String>> {
    let mut refusal_of = |changed: &Changed| match configuration::change(
        &Resource::Group(group),
        changed,
        false,
        cluster,
    ) {
        Err(error) if error.kind == ErrorKind::InvalidInput && !error.is_retriable() => {
            Ok(Some(error.why.unwrap_or(error.what)))
        }
        other => other.map(|()| None),
    };
    let mut refused = Vec::new();
    // Some keys are valid only together, so all of them are tried at once first.
    if changed.is_empty() || refusal_of(changed)?.is_none() {
        return Ok(refused);
    }
    for (key, value) in changed {
        if let Some(why) = refusal_of(&[(key.clone(), value.clone())].into())? {
            refused.push(format!(
                "{key:.100} of group \"{group:.200}\" cannot be set: {why:.200}"
            ));
        }
    }
    Ok(refused)
}
