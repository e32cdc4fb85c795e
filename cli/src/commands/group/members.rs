//! `ottla group members`, and the members as `ottla group describe` shows them.

use std::iter::repeat;

use clap::Args;
use ottla_client::group::view::{GroupView, MemberView};
use ottla_protocol::consumer_protocol::Assignment;
use serde_json::{Value, json};

use super::describe::GroupNames;
use super::resolve;
use crate::arguments::ClientArgs;
use crate::commands::first_of;
use crate::fault::Outcome;
use crate::output::{Table, table};

#[derive(Debug, Args)]
pub(crate) struct MembersArgs {
    #[command(flatten)]
    names: GroupNames,
}

pub(super) fn run(args: &MembersArgs, client: &ClientArgs) -> Outcome {
    let mut cluster = client.connect()?;
    let groups = resolve(&mut cluster, &args.names.groups, args.names.regex)?;
    let mut views = Vec::new();
    let mut failures = Vec::new();
    for group in &groups {
        match GroupView::of(&mut cluster, group) {
            Ok(view) => views.push(view),
            Err(fault) => failures.push(fault),
        }
    }
    if !views.is_empty() {
        members_table(&views).print(client.output);
    }
    first_of(failures, groups.len())
}

pub(super) fn members_table(views: &[GroupView]) -> Table {
    let members = views
        .iter()
        .flat_map(|view| repeat(view).zip(&view.members));
    table! {
        for (view, member) in members;
        let assigned = member.assigned.as_ref();
        let partitions = |all: &Assignment| all.values().map(|one| one.len()).sum::<usize>();
        "group" => view.group,
        "member_id" => member.member_id,
        "instance_id" => member.instance_id,
        "client_id" => member.client_id,
        "host" => member.host,
        "protocol" => member.protocol,
        "epoch" => member.epoch,
        "partitions" => assigned.map(partitions),
        "assignment" => assigned.map_or(Value::Null, names),
    }
}

/// Lists the tasks of the members of a streams group.
pub(super) fn tasks_table(view: &GroupView) -> Table {
    let members = view.members.iter();
    table! {
        for (member, tasks) in members.filter_map(|it| Some((it, it.tasks.as_ref()?)));
        let listed = |all: &Assignment| (!all.is_empty()).then(|| task_ids(all));
        "member_id" => member.member_id,
        "process_id" => tasks.process_id,
        "active_tasks" => listed(&tasks.active),
        "standby_tasks" => listed(&tasks.standby),
        "warmup_tasks" => listed(&tasks.warmup),
    }
}

/// Names tasks as Kafka Streams does in its log: `0_2` is partition 2 of subtopology 0.
fn task_ids(tasks: &Assignment) -> Value {
    let ids = tasks.iter().flat_map(|(subtopology, partitions)| {
        let id = move |partition| json!(format!("{subtopology}_{partition}"));
        partitions.iter().map(id)
    });
    Value::Array(ids.collect())
}

/// Formats an assignment as one entry per topic, such as `orders:0,2`.
fn names(assignment: &Assignment) -> Value {
    let topics = assignment.iter().map(|(topic, partitions)| {
        let partitions: Vec<String> = partitions.iter().map(ToString::to_string).collect();
        json!(format!("{topic}:{}", partitions.join(",")))
    });
    match topics.collect::<Vec<Value>>() {
        none if none.is_empty() => Value::Null,
        topics => Value::Array(topics),
    }
}

fn partitions_json(assignment: Option<&Assignment>) -> Value {
    let Some(assignment) = assignment else {
        return Value::Null;
    };
    let topics = assignment
        .iter()
        .map(|(topic, partitions)| json!({ "topic": topic, "partitions": partitions }));
    Value::Array(topics.collect())
}

pub(super) fn member_json(member: &MemberView) -> Value {
    let mut object = json!({
        "member_id": member.member_id,
        "instance_id": member.instance_id,
        "client_id": member.client_id,
        "host": member.host,
        "protocol": member.protocol,
        "epoch": member.epoch,
        "subscribed_topics": member.subscribed,
        "subscribed_regex": member.subscribed_regex,
        "assignment": partitions_json(member.assigned.as_ref()),
        "target_assignment": partitions_json(member.target.as_ref()),
    });
    if let Some(tasks) = &member.tasks {
        object["process_id"] = json!(tasks.process_id);
        object["active_tasks"] = task_ids(&tasks.active);
        object["standby_tasks"] = task_ids(&tasks.standby);
        object["warmup_tasks"] = task_ids(&tasks.warmup);
    }
    object
}
