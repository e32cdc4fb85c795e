//! Plans for the clients that keep running while their topics are gone.

use ottla_client::cluster::Cluster;
use ottla_client::error::{ErrorKind, Outcome};
use ottla_client::owner::awaits_restore;
use ottla_coordinator::{OFFSETS_TOPIC, SHARE_STATE_TOPIC};
use ottla_state::time_text;

use super::RestoreRequest;
use super::plan::{Plan, Wait};
use super::target::Target;
use crate::format::Topic;

pub(super) fn fit(
    cluster: &mut Cluster,
    plan: &mut Plan,
    archived: &[Topic],
    target: &Target,
    request: &RestoreRequest,
) -> Outcome {
    if request.time_ms.is_none() {
        name_predecessors(plan, archived);
    }
    if target.is_kafka {
        return Ok(());
    }
    let is_waiting = match awaits_restore(cluster) {
        // A restore of single topics needs no right to the settings of the cluster.
        Err(error) if error.kind == ErrorKind::AccessDenied && !request.is_whole() => false,
        answer => answer?,
    };
    if is_waiting {
        plan_wait(plan, archived, target, request);
    }
    Ok(())
}

/// The wait ends once the cluster has all topics and its settings, also after several restores
/// that attach. A topic that has only the name may have been created by a client.
fn plan_wait(plan: &mut Plan, archived: &[Topic], target: &Target, request: &RestoreRequest) {
    let is_left_out = |topic: &Topic| {
        let name = &topic.name;
        (topic.created_ms()..=topic.until_ms).contains(&plan.time_ms)
            && ![OFFSETS_TOPIC, SHARE_STATE_TOPIC].contains(&name.as_str())
            && !target.topic_ids.contains(&topic.id)
            && !plan.topics.iter().any(|planned| planned.name == *name)
    };
    let note = if request.is_whole() && !archived.iter().any(is_left_out) {
        plan.wait = Wait::Ends;
        "clients wait for this restore, and continue when it is complete"
    } else {
        plan.wait = Wait::Continues;
        "clients go on waiting after this restore, until you restore the rest of the cluster or \
         run `ottla backup release`"
    };
    plan.notes.push(note.to_owned());
}

/// A client that auto-creates a deleted topic gives its name to another one, whose backups are then
/// the last of that name.
fn name_predecessors(plan: &mut Plan, archived: &[Topic]) {
    for topic in &plan.topics {
        let name = &topic.source.name;
        let earlier = archived.iter().filter(|it| {
            it.name == *name
                && it.id != topic.source.id
                && it.partitions.iter().any(|marks| marks.end > marks.start)
        });
        if let Some(until_ms) = earlier.map(|it| it.until_ms).max() {
            let until = time_text(until_ms);
            plan.notes.push(format!(
                "\"{name}\" was deleted and created again, perhaps by a running client, and this \
                 restores the later topic; --at {until} restores the earlier one"
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use ottla_protocol::types::TopicId;
    use uuid::Uuid;

    use super::super::source::{Source, SourceTopic};
    use super::*;
    use crate::format::PartitionOffsets;

    fn topic(id: u128, name: &str, until_ms: i64) -> Topic {
        Topic {
            id: TopicId(Uuid::from_u128(id)),
            name: name.to_owned(),
            since_ms: 1000,
            until_ms,
            partitions: vec![PartitionOffsets {
                end: 5,
                ..PartitionOffsets::default()
            }],
        }
    }

    fn plan_of(topic: &Topic) -> Plan {
        let source = Source {
            time_ms: topic.until_ms,
            topics: vec![SourceTopic {
                id: topic.id,
                name: topic.name.clone(),
                ..SourceTopic::default()
            }],
            ..Source::default()
        };
        let mut plan = Plan::new(source, &Target::default(), &RestoreRequest::default(), 0);
        plan.notes.clear();
        plan
    }

    #[test]
    fn the_wait_ends_only_when_the_cluster_gets_its_last_topic() {
        let archived = [
            topic(1, "a", 3000),
            topic(2, "b", 3000),
            topic(3, "deleted", 2000),
            topic(4, OFFSETS_TOPIC, 3000),
        ];
        let wait = |id_of_b: u128, suffix: &str| {
            let mut plan = plan_of(&archived[0]);
            let target = Target {
                topics: ["b".to_owned()].into(),
                topic_ids: [TopicId(Uuid::from_u128(id_of_b))].into(),
                ..Target::default()
            };
            let request = RestoreRequest {
                suffix: suffix.to_owned(),
                ..RestoreRequest::default()
            };
            plan_wait(&mut plan, &archived, &target, &request);
            plan.wait
        };
        assert_eq!(wait(2, ""), Wait::Ends);
        assert_eq!(wait(9, ""), Wait::Continues);
        assert_eq!(wait(2, "-copy"), Wait::Continues);
    }

    #[test]
    fn a_topic_that_has_replaced_another_is_not_restored_silently() {
        let archived = [
            topic(1, "a", 2000),
            topic(2, "a", 3000),
            topic(3, "b", 3000),
        ];
        let notes = |topic: &Topic| {
            let mut plan = plan_of(topic);
            name_predecessors(&mut plan, &archived);
            plan.notes.concat()
        };
        assert!(notes(&archived[1]).contains(&format!("--at {}", time_text(2000))));
        assert_eq!(notes(&archived[2]), "");
    }
}
