//! The requests that read and change links ([`ottla_protocol::link`]) and find their topics.

use ottla_client::cluster::{Cluster, accepted, str_bytes};
use ottla_client::configuration::{self, Resource};
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::mirror::MIRROR_OF;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::link::{REPORT, RESOURCE_TYPE};
use ottla_protocol::messages as api;
use ottla_protocol::messages::describe_configs_request::DescribeConfigsResource;
use ottla_protocol::messages::describe_configs_response::DescribeConfigsResult;

use crate::definition::{Keys, Link};
use crate::gaps::Gap;
use crate::report::Line;

/// What to do about a topic of this cluster that has the name of a source topic.
pub(crate) const NAME_TAKEN_HINT: &str = "leave the topic out with `ottla link alter NAME \
    --exclude`, or delete the link and create it again with --set-aside, which keeps the records \
    of the topic in this cluster; deleting that topic instead also deletes its own records";

const RESOURCE_TOPIC: i8 = 2;
const SET: i8 = 0;
const DELETE: i8 = 1;
pub(super) const TOPICS_PER_REQUEST: usize = 200;

fn resource(kind: i8, name: &str, key: Option<&str>) -> DescribeConfigsResource {
    DescribeConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(str_bytes(name))
        .with_configuration_keys(key.map(|key| vec![str_bytes(key)]))
}

/// Reads the keys of a link and the report of `broker`. Without `broker`, asks the broker that
/// receives this client's changes.
pub(super) fn read(
    here: &mut Cluster,
    broker: Option<i32>,
    name: &str,
) -> Outcome<(Keys, Vec<Line>)> {
    let (keys, lines) = read_lines(here, broker, name)?;
    // Ignore lines that do not parse: a later version may add more kinds.
    let lines = lines.iter().flat_map(|line| serde_json::from_str(line));
    Ok((keys, lines.collect()))
}

/// Like [`read`], but does not parse the report.
pub(super) fn read_lines(
    here: &mut Cluster,
    broker: Option<i32>,
    name: &str,
) -> Outcome<(Keys, Vec<String>)> {
    let resources = vec![resource(RESOURCE_TYPE, name, None)];
    let request = |_| api::DescribeConfigsRequest::default().with_resources(resources);
    let response = match broker {
        Some(id) => here.on_broker(id, i16::MAX, request)?,
        None => here.any(request)?,
    };
    let mut keys = Keys::new();
    let mut lines = Vec::new();
    for result in response.results {
        if result.error_code == ErrorCode::INVALID_REQUEST.0 {
            return Err(Error::new(
                Reason::LinksUnsupported,
                ErrorKind::Other,
                "this cluster does not support links",
            )
            .why("the cluster runs an older version of Ottla, or another kind of broker"));
        }
        accepted("asking for links", result.error_code, result.error_message)?;
        for row in result.configs {
            match (row.name.as_str(), row.value.as_deref().unwrap_or("")) {
                (REPORT, line) if !name.is_empty() => lines.push(line.to_owned()),
                (key, value) => drop(keys.insert(key.to_owned(), value.to_owned())),
            }
        }
    }
    Ok((keys, lines))
}

pub fn names(here: &mut Cluster) -> Outcome<Vec<String>> {
    Ok(read(here, None, "")?.0.into_keys().collect())
}

/// Returns a link without its client properties.
pub fn existing(here: &mut Cluster, name: &str) -> Outcome<Link> {
    let (keys, _) = read(here, None, name)?;
    if keys.is_empty() || name.is_empty() {
        let what = format!("link \"{name}\" does not exist");
        return Err(Error::new(Reason::UnknownLink, ErrorKind::NotFound, what));
    }
    Ok(Link::from_keys(name, &keys))
}

pub(super) fn replace(here: &mut Cluster, name: &str, keys: &Keys, validate_only: bool) -> Outcome {
    use api::alter_configs_request::{AlterConfigsResource, AlterableConfig};
    let configs = keys.iter().map(|(key, value)| {
        AlterableConfig::default()
            .with_name(str_bytes(key))
            .with_value(Some(str_bytes(value)))
    });
    let resource = AlterConfigsResource::default()
        .with_resource_type(RESOURCE_TYPE)
        .with_resource_name(str_bytes(name))
        .with_configs(configs.collect());
    let request = api::AlterConfigsRequest::default()
        .with_resources(vec![resource])
        .with_validate_only(validate_only);
    let doing = format!("link \"{name}\"");
    let mut results = here.any(|_| request)?.responses.into_iter();
    results.try_for_each(|one| accepted(&doing, one.error_code, one.error_message))
}

/// Changes keys of a link. A key whose value is `None` is deleted.
pub(crate) fn change(
    here: &mut Cluster,
    name: &str,
    changes: impl IntoIterator<Item = (String, Option<String>)>,
) -> Outcome {
    alter(here, name, changes, false)
}

/// Checks whether [`change`] would be accepted.
pub(crate) fn validate(
    here: &mut Cluster,
    name: &str,
    changes: impl IntoIterator<Item = (String, Option<String>)>,
) -> Outcome {
    alter(here, name, changes, true)
}

fn alter(
    here: &mut Cluster,
    name: &str,
    changes: impl IntoIterator<Item = (String, Option<String>)>,
    validate_only: bool,
) -> Outcome {
    use api::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
    let configs = changes.into_iter().map(|(key, value)| {
        AlterableConfig::default()
            .with_name(str_bytes(&key))
            .with_config_operation(if value.is_some() { SET } else { DELETE })
            .with_value(value.as_deref().map(str_bytes))
    });
    let resource = AlterConfigsResource::default()
        .with_resource_type(RESOURCE_TYPE)
        .with_resource_name(str_bytes(name))
        .with_configs(configs.collect());
    let request = api::IncrementalAlterConfigsRequest::default()
        .with_resources(vec![resource])
        .with_validate_only(validate_only);
    let doing = format!("link \"{name}\"");
    let mut results = here.any(|_| request)?.responses.into_iter();
    results.try_for_each(|one| accepted(&doing, one.error_code, one.error_message))
}

/// Like [`change`], with as many requests as the keys need. It is atomic only for a few.
pub(super) fn change_many(
    here: &mut Cluster,
    name: &str,
    changes: impl Iterator<Item = (String, Option<String>)>,
) -> Outcome {
    let changes = Vec::from_iter(changes);
    let mut requests = changes.chunks(TOPICS_PER_REQUEST);
    requests.try_for_each(|some| change(here, name, some.to_vec()))
}

/// Describes one configuration key of the topics, or all keys. Each topic's result has its own
/// error code.
pub(crate) fn describe_topics(
    cluster: &mut Cluster,
    names: &[String],
    key: Option<&str>,
) -> Outcome<Vec<DescribeConfigsResult>> {
    let mut results = Vec::new();
    for some in names.chunks(TOPICS_PER_REQUEST) {
        let resources = some.iter().map(|name| resource(RESOURCE_TOPIC, name, key));
        let request = api::DescribeConfigsRequest::default().with_resources(resources.collect());
        results.extend(cluster.any(|_| request)?.results);
    }
    Ok(results)
}

/// Returns the value of `ottla.mirror.of` for each of the topics that has it.
pub(crate) fn marks(cluster: &mut Cluster, names: &[String]) -> Outcome<Keys> {
    let mut marks = Keys::new();
    for result in describe_topics(cluster, names, Some(MIRROR_OF))? {
        let name = result.resource_name.to_string();
        let doing = format!("reading the settings of topic \"{name}\"");
        accepted(&doing, result.error_code, result.error_message)?;
        let set = result
            .configs
            .into_iter()
            .find(|one| &*one.name == MIRROR_OF);
        let mark = set
            .and_then(|one| one.value)
            .filter(|mark| !mark.is_empty());
        marks.extend(mark.map(|mark| (name, mark.to_string())));
    }
    Ok(marks)
}

pub(super) fn set_mark(here: &mut Cluster, topic: &str, mark: String) -> Outcome {
    let marked = [(MIRROR_OF.to_owned(), Some(mark))].into();
    configuration::change(&Resource::Topic(topic), &marked, false, here)
}

/// Returns the ids, by name, of the topics whose `ottla.mirror.of` names the link. The link itself
/// may no longer exist.
pub(super) fn copies(here: &mut Cluster, link: &str) -> Outcome<Keys> {
    let copies = report(here, link)?.filter_map(|line| match line {
        Line::Copy { id, name } => Some((name, id)),
        _ => None,
    });
    Ok(copies.collect())
}

/// Returns the offsets that the link's topics have missed. The link itself may no longer exist.
pub(super) fn gaps(here: &mut Cluster, link: &str) -> Outcome<Vec<Gap>> {
    let gaps = report(here, link)?.filter_map(|line| match line {
        Line::Gap(gap) => Some(gap),
        _ => None,
    });
    Ok(gaps.collect())
}

fn report(here: &mut Cluster, link: &str) -> Outcome<std::vec::IntoIter<Line>> {
    let (_, lines) = read(here, None, link)?;
    if lines.is_empty() && !link.is_empty() {
        return Err(timed_out("the broker is still starting"));
    }
    Ok(lines.into_iter())
}

pub(crate) fn timed_out(what: impl Into<String>) -> Error {
    Error::new(Reason::LinkTimedOut, ErrorKind::Unavailable, what)
}
