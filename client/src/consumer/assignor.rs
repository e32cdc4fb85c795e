//! How a member that leads its group shares out the partitions: as Kafka's range assignor does. Of
//! each topic every reader gets a run of partitions, and the first ones get one more when they
//! cannot be shared evenly.

use std::collections::{BTreeMap, BTreeSet};

use ottla_protocol::consumer_protocol::Assignment;

/// A group settles on a name that all of its members know. They take whatever the leader gives
/// them, so this member can be in groups of all clients with their defaults: Java's, C's and
/// sarama; aiokafka; kafkajs; franz-go.
pub(super) const NAMES: [&str; 5] = [
    "range",
    "roundrobin",
    "RoundRobinAssigner",
    "sticky",
    COOPERATIVE,
];
/// Members go on reading while the partitions are shared out again.
pub(super) const COOPERATIVE: &str = "cooperative-sticky";

/// Takes out what another member still reads, in a cooperative group: it gives that up when it is
/// not assigned it any more, and joins again so that it can go to somebody else.
pub(super) fn withhold(
    assigned: &mut BTreeMap<String, Assignment>,
    owned: &BTreeMap<String, Assignment>,
) {
    for (member, assignment) in assigned {
        let others = owned.iter().filter(|(owner, _)| *owner != member);
        for (topic, read) in others.flat_map(|(_, theirs)| theirs) {
            if let Some(partitions) = assignment.get_mut(topic) {
                partitions.retain(|partition| !read.contains(partition));
            }
        }
    }
}

/// `readers` are the members with the topics that each reads, `partitions` how many a topic has.
pub(super) fn range(
    readers: &BTreeMap<String, BTreeSet<String>>,
    partitions: &BTreeMap<String, usize>,
) -> BTreeMap<String, Assignment> {
    let none = |member: &String| (member.clone(), Assignment::new());
    let mut assigned: BTreeMap<String, Assignment> = readers.keys().map(none).collect();
    for (topic, count) in partitions {
        let of_topic = readers.iter().filter(|(_, topics)| topics.contains(topic));
        let members: Vec<&String> = of_topic.map(|(member, _)| member).collect();
        let mut next = 0;
        for (index, member) in members.iter().enumerate() {
            let more = usize::from(index < count % members.len());
            let end = next + count / members.len() + more;
            let run: BTreeSet<i32> = (next..end).filter_map(|p| i32::try_from(p).ok()).collect();
            next = end;
            if let Some(assignment) = assigned.get_mut(*member).filter(|_| !run.is_empty()) {
                assignment.insert(topic.clone(), run);
            }
        }
    }
    assigned
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_that_is_still_read_goes_to_nobody_else() {
        let of = |partitions: &[i32]| {
            Assignment::from([("t".to_owned(), partitions.iter().copied().collect())])
        };
        let members = |one: Assignment, two: Assignment| {
            BTreeMap::from([("m1".to_owned(), one), ("m2".to_owned(), two)])
        };
        let mut assigned = members(of(&[0, 1]), of(&[2, 3]));
        withhold(&mut assigned, &members(of(&[1, 2]), Assignment::new()));
        assert_eq!(assigned, members(of(&[0, 1]), of(&[3])));
    }

    #[test]
    fn every_partition_goes_to_one_reader_of_its_topic_in_runs() {
        let reads = |topics: &[&str]| topics.iter().map(|topic| (*topic).to_owned()).collect();
        let readers = BTreeMap::from([
            ("m1".to_owned(), reads(&["a", "b"])),
            ("m2".to_owned(), reads(&["a"])),
            ("m3".to_owned(), reads(&["a"])),
        ]);
        let partitions = BTreeMap::from([("a".to_owned(), 5), ("b".to_owned(), 1)]);
        let assigned = range(&readers, &partitions);
        let runs = |member: &str, topic: &str| assigned[member].get(topic).cloned();
        assert_eq!(runs("m1", "a"), Some(BTreeSet::from([0, 1])));
        assert_eq!(runs("m2", "a"), Some(BTreeSet::from([2, 3])));
        assert_eq!(runs("m3", "a"), Some(BTreeSet::from([4])));
        assert_eq!(runs("m1", "b"), Some(BTreeSet::from([0])));
        assert_eq!(runs("m3", "b"), None);
    }
}
