//! Shows the lag of groups, resets their offsets, and deletes both. Works for every type of group
//! and for any coordinator.

use std::collections::BTreeSet;
use std::time::SystemTime;

use axum::Json;
use axum::http::StatusCode;
use axum::response::Response;
use ottla_admin::groups::{ask_to_delete, delete_one};
use ottla_client::cluster::offsets::At;
use ottla_client::cluster::{Cluster, ListedGroup};
use ottla_client::group::offsets::OffsetKind;
use ottla_client::group::plan::Target;
use ottla_client::group::view::{GroupView, MemberView, Tasks};
use ottla_client::group::{lag, refused, seek};
use ottla_protocol::consumer_protocol::Assignment;
use ottla_protocol::error::ErrorCode;
use ottla_security::acl::{Operation, ResourceType};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::change::{Change, NoInputs};
use crate::input::{Path, Query, check_topic};
use crate::problem::{Answer, Problem};
use crate::session::UserSession;

/// The page size. Computing the lag of each group takes a few requests.
const GROUPS_PER_PAGE: usize = 100;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Listing {
    /// Only groups with this text in their id.
    #[serde(rename = "match")]
    text: Option<String>,
    /// Only groups that sort after this one. Pass the last group of the previous page.
    after: Option<String>,
    /// Only groups that have committed offsets or assigned partitions of this topic. Their lag is
    /// then that in this topic.
    topic: Option<String>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Groups {
    /// The first 100 groups, sorted by id.
    groups: Vec<GroupRow>,
    /// The number of groups after this page.
    more: usize,
    /// Present if some topics are hidden from the user. The lag then omits them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    filtered: bool,
}

/// A field is `null` if the group's coordinator or a partition leader cannot provide it at the
/// moment.
#[derive(Serialize, JsonSchema)]
struct GroupRow {
    group: String,
    state: Option<String>,
    /// `classic`, `consumer`, `share` or `streams`.
    #[serde(rename = "type")]
    kind: Option<String>,
    members: Option<usize>,
    topics: BTreeSet<String>,
    lag: Option<i64>,
    lag_seconds: Option<f64>,
}

pub(crate) async fn list(
    node: UserSession,
    Query(listing): Query<Listing>,
) -> Answer<Json<Groups>> {
    let filtered = node.has_hidden_topics()?;
    node.ask(move |cluster| {
        let mut listed = cluster.list_groups(&[], &[])?;
        listed.retain(|one| {
            listing
                .text
                .as_ref()
                .is_none_or(|text| one.group.contains(text))
                && listing
                    .after
                    .as_ref()
                    .is_none_or(|after| one.group > *after)
        });
        let topic = listing.topic.as_deref();
        if let Some(topic) = topic {
            listed.retain(|one| reads(cluster, one, topic));
        }
        let more = listed.len().saturating_sub(GROUPS_PER_PAGE);
        let page = listed.into_iter().take(GROUPS_PER_PAGE);
        Ok(Json(Groups {
            groups: page.map(|one| row(cluster, one, topic)).collect(),
            more,
            filtered,
        }))
    })
    .await
}

/// A group whose coordinator cannot tell counts as a reader, so that it is not overlooked.
fn reads(cluster: &mut Cluster, listed: &ListedGroup, topic: &str) -> bool {
    let committed = OffsetKind::of_type(listed.kind.as_deref()).read(cluster, &listed.group);
    if committed.is_err() || committed.iter().flatten().any(|(at, _)| at.0 == topic) {
        return true;
    }
    let is_assigned =
        |member: &MemberView| member.assigned.iter().any(|all| all.contains_key(topic));
    listed.state.as_deref() != Some("Empty")
        && GroupView::of(cluster, &listed.group)
            .is_ok_and(|view| view.members.iter().any(is_assigned))
}

fn row(cluster: &mut Cluster, listed: ListedGroup, topic: Option<&str>) -> GroupRow {
    let view = GroupView::of(cluster, &listed.group).ok();
    let mut rows = view
        .as_ref()
        .and_then(|view| lag::rows(cluster, view).ok())
        .unwrap_or_default();
    rows.retain(|row| topic.is_none_or(|topic| row.topic == topic));
    GroupRow {
        group: listed.group,
        state: listed.state,
        kind: listed.kind,
        members: view.map(|view| view.members.len()),
        lag: rows
            .iter()
            .any(|row| row.lag.is_some())
            .then(|| lag::total(&rows)),
        lag_seconds: lag::max_seconds(&rows),
        topics: rows.into_iter().map(|row| row.topic).collect(),
    }
}

/// Lag is the distance from the committed offset to the end offset. Lag in seconds is the age of
/// the first unread record. Both are 0 if all records are read, and `null` if no offset is
/// committed. For a share group, `committed` is the start offset, and the lag does not count the
/// finished records above it.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Group {
    cluster_id: String,
    /// The group's coordinator.
    node_id: i32,
    group: String,
    /// `classic`, `consumer`, `share` or `streams`.
    #[serde(rename = "type")]
    kind: &'static str,
    state: String,
    protocol_type: String,
    assignor: String,
    members: Vec<Member>,
    offsets: Vec<Offset>,
    lag: i64,
    lag_seconds: Option<f64>,
    /// Known only to the group's coordinator, and only for rebalances since it started.
    last_rebalance: Option<Rebalance>,
    /// Present if some topics are hidden from the user. The offsets and the lag then omit them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    filtered: bool,
}

#[derive(Serialize, JsonSchema)]
struct Member {
    member_id: String,
    instance_id: Option<String>,
    client_id: String,
    host: String,
    assignment: Vec<Assigned>,
    /// Only the members of a streams group have tasks.
    #[serde(skip_serializing_if = "Option::is_none")]
    tasks: Option<MemberTasks>,
}

#[derive(Serialize, JsonSchema)]
struct MemberTasks {
    process_id: String,
    active: Vec<SubtopologyTasks>,
    standby: Vec<SubtopologyTasks>,
    warmup: Vec<SubtopologyTasks>,
}

#[derive(Serialize, JsonSchema)]
struct SubtopologyTasks {
    subtopology: String,
    partitions: BTreeSet<i32>,
}

#[derive(Serialize, JsonSchema)]
struct Assigned {
    topic: String,
    partitions: BTreeSet<i32>,
}

#[derive(Serialize, JsonSchema)]
struct Offset {
    topic: String,
    partition: i32,
    committed: Option<i64>,
    end: Option<i64>,
    lag: Option<i64>,
    lag_seconds: Option<f64>,
    /// `null` in a share group, whose members share the partitions.
    member_id: Option<String>,
}

#[derive(Serialize, JsonSchema)]
struct Rebalance {
    at_ms: i64,
    cause: &'static str,
    reason: String,
}

pub(crate) async fn describe(node: UserSession, Path(group): Path<String>) -> Answer<Json<Group>> {
    let cluster_id = node.broker()?.metadata.image().cluster_id.to_string();
    let last = node.metrics.groups.last_rebalance(&group);
    let here = node.config.node_id;
    let filtered = node.has_hidden_topics()?;
    node.ask(move |cluster| {
        let view = GroupView::of(cluster, &group)?;
        let rows = lag::rows(cluster, &view)?;
        let offsets = rows.iter().map(|row| Offset {
            topic: row.topic.clone(),
            partition: row.partition,
            committed: row.committed,
            end: row.end,
            lag: row.lag,
            lag_seconds: row.lag_seconds,
            member_id: view
                .owner(&row.topic, row.partition)
                .filter(|_| !view.is_share())
                .map(|owner| owner.member_id.clone()),
        });
        let last = last.filter(|_| view.coordinator == here);
        Ok(Json(Group {
            offsets: offsets.collect(),
            cluster_id,
            filtered,
            node_id: view.coordinator,
            group,
            kind: view.kind,
            state: view.state,
            protocol_type: view.protocol_type,
            assignor: view.protocol,
            members: view.members.into_iter().map(member).collect(),
            lag: lag::total(&rows),
            lag_seconds: lag::max_seconds(&rows),
            last_rebalance: last.map(|last| Rebalance {
                at_ms: last.at_ms,
                cause: last.cause.name(),
                reason: last.reason,
            }),
        }))
    })
    .await
}

fn member(view: MemberView) -> Member {
    let assigned = view.assigned.unwrap_or_default().into_iter();
    Member {
        member_id: view.member_id,
        instance_id: view.instance_id,
        client_id: view.client_id,
        host: view.host,
        assignment: assigned
            .map(|(topic, partitions)| Assigned { topic, partitions })
            .collect(),
        tasks: view.tasks.map(member_tasks),
    }
}

fn member_tasks(tasks: Tasks) -> MemberTasks {
    let listed = |of: Assignment| {
        Vec::from_iter(
            of.into_iter()
                .map(|(subtopology, partitions)| SubtopologyTasks {
                    subtopology,
                    partitions,
                }),
        )
    };
    MemberTasks {
        process_id: tasks.process_id,
        active: listed(tasks.active),
        standby: listed(tasks.standby),
        warmup: listed(tasks.warmup),
    }
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Reset {
    /// `start`, `end`, an offset, or a time: `@2026-11-24T09:00:00Z`, `@-2h`.
    to: Option<String>,
    /// Instead of `to`: the `offsets` of a dry run, which are then committed exactly.
    offsets: Option<Vec<Move>>,
    /// Resets all partitions of this topic. By default, the partitions that have a committed offset
    /// are reset.
    topic: Option<String>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Moves {
    moved: bool,
    offsets: Vec<Move>,
    /// After a dry run: why the reset would be refused now.
    #[serde(skip_serializing_if = "Option::is_none")]
    obstacle: Option<String>,
    /// Present if some topics are hidden from the user. Their offsets are not reset.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    filtered: bool,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Move {
    topic: String,
    partition: i32,
    from: Option<i64>,
    to: i64,
}

pub(crate) async fn reset(
    node: UserSession,
    Path(group): Path<String>,
    Change(reset, dry_run): Change<Reset>,
) -> Answer<Response> {
    let target = match (&reset.to, reset.offsets) {
        (Some(to), None) => seek::parse_to(to, SystemTime::now())?,
        (None, Some(offsets)) if reset.topic.is_none() && !offsets.is_empty() => {
            offsets.iter().try_for_each(|one| check_topic(&one.topic))?;
            let pairs = offsets
                .into_iter()
                .map(|one| ((one.topic, one.partition), one.to));
            Target::Each(pairs.collect())
        }
        _ => return Err(Problem::usage("give either to, or offsets without a topic")),
    };
    reset
        .topic
        .iter()
        .try_for_each(|topic| check_topic(topic))?;
    let session = node.clone();
    let is_for_all = reset.to.is_some() && reset.topic.is_none();
    let filtered = is_for_all && node.has_hidden_topics()?;
    node.ask(move |cluster| {
        let view = GroupView::of(cluster, &group)?;
        let kind = view.offset_kind();
        let current = kind.read(cluster, &group)?;
        let partitions: BTreeSet<At> = match reset.topic {
            None => match &target {
                Target::Each(listed) => listed.keys().cloned().collect(),
                _ => current.keys().cloned().collect(),
            },
            Some(topic) => {
                let metadata = cluster.existing_topics(std::slice::from_ref(&topic))?;
                let partitions = metadata.iter().flat_map(|metadata| &metadata.partitions);
                partitions
                    .map(|one| (topic.clone(), one.partition_index))
                    .collect()
            }
        };
        if partitions.is_empty() {
            return Err(Problem::usage(
                "the group has no committed offsets, so a topic must be named",
            ));
        }
        let moves = seek::plan(cluster, &target, &partitions, &current)?;
        let mut obstacle = None;
        if dry_run.0 {
            session.would_be_allowed(Operation::Read, ResourceType::Group, &group)?;
            for topic in BTreeSet::from_iter(moves.keys().map(|(topic, _)| topic)) {
                session.would_be_allowed(Operation::Read, ResourceType::Topic, topic)?;
            }
            let is_empty = must_be_empty(cluster, &view, "resetting offsets");
            obstacle = is_empty.err().map(|problem| problem.detail.into());
        } else {
            seek::commit(cluster, &group, kind, &moves)?;
        }
        let moves = moves.into_iter();
        let moves = moves.map(|((topic, partition), one)| Move {
            topic,
            partition,
            from: one.from,
            to: one.to,
        });
        Ok(dry_run.answer(Moves {
            moved: !dry_run.0,
            obstacle,
            filtered,
            offsets: moves.collect(),
        }))
    })
    .await
}

/// Returns the error with which the coordinator would refuse `doing` because of a group's members.
fn must_be_empty(cluster: &mut Cluster, view: &GroupView, doing: &str) -> Answer<()> {
    if view.members.is_empty() {
        return Ok(());
    }
    Err(refused(cluster, &view.group, doing, ErrorCode::NON_EMPTY_GROUP.0).into())
}

pub(crate) async fn delete(
    node: UserSession,
    Path(group): Path<String>,
    Change(NoInputs {}, dry_run): Change,
) -> Answer<Response> {
    if dry_run.0 {
        node.would_be_allowed(Operation::Delete, ResourceType::Group, &group)?;
    }
    node.ask(move |cluster| {
        if dry_run.0 {
            let view = GroupView::of(cluster, &group)?;
            must_be_empty(cluster, &view, "deletion")?;
        } else {
            let deleted = delete_one(cluster, &group);
            deleted.map_err(|error| cluster.lacking(error, "DELETE", &group))?;
        }
        Ok(dry_run.done())
    })
    .await
}

pub(crate) async fn delete_offsets(
    node: UserSession,
    Path((group, topic)): Path<(String, String)>,
    Change(NoInputs {}, dry_run): Change,
) -> Answer<Response> {
    if dry_run.0 {
        node.would_be_allowed(Operation::Delete, ResourceType::Group, &group)?;
        node.would_be_allowed(Operation::Read, ResourceType::Topic, &topic)?;
    }
    node.ask(move |cluster| {
        let view = GroupView::of(cluster, &group)?;
        let kind = view.offset_kind();
        let committed = kind.read(cluster, &group)?.into_keys();
        let partitions = BTreeSet::from_iter(committed.filter(|at| at.0 == topic));
        if partitions.is_empty() {
            let detail = format!("group \"{group}\" has no committed offset for \"{topic}\"");
            let hint = "GET /admin/consumer-groups/{group} shows its offsets";
            return Err(Problem::new(StatusCode::NOT_FOUND, "E1213", detail, hint));
        }
        if dry_run.0 {
            let doing = "deleting offsets";
            let reads = |member: &MemberView| {
                let is_assigned = member.assigned.iter().any(|all| all.contains_key(&topic));
                is_assigned || member.subscribed.contains(&topic)
            };
            if view.is_share() {
                must_be_empty(cluster, &view, doing)?;
            } else if view.members.iter().any(reads) {
                let code = ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC.0;
                return Err(refused(cluster, &group, doing, code).into());
            }
            return Ok(dry_run.done());
        }
        let codes = ask_to_delete(cluster, &group, kind, &partitions);
        let codes = codes.map_err(|error| cluster.lacking(error, "DELETE", &group))?;
        match codes.into_values().find(|code| *code != 0) {
            None => Ok(dry_run.done()),
            Some(code) => {
                let error = refused(cluster, &group, "deleting offsets", code);
                Err(cluster.lacking(error, "READ", &topic).into())
            }
        }
    })
    .await
}
