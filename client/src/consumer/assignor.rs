//! The partition assignment that this client computes as group leader. It matches Kafka's range
//! assignor: each subscriber gets a contiguous range of each topic's partitions, and the first
//! members get one more if the partitions do not divide evenly.

use std::collections::{BTreeMap, BTreeSet};

use ottla_protocol::consumer_protocol::Assignment;

/// The assignor names that this member advertises. A group needs a name that all members support,
/// but members accept any assignment from the leader. With these names, this member can join groups
/// of other clients with default settings: Java, librdkafka, sarama, aiokafka, kafkajs and
/// franz-go.
pub(super) const NAMES: [&str; 5] = [
    "range",
    "roundrobin",
    "RoundRobinAssigner",
    "sticky",
    COOPERATIVE,
];
/// With this assignor, members keep consuming during a rebalance.
pub(super) const COOPERATIVE: &str = "cooperative-sticky";

/// For a cooperative rebalance, removes from each assignment the partitions that another member
/// still owns. That member revokes them and rejoins, and the next rebalance assigns them.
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

/// Computes a range assignment. `readers` has each member's subscribed topics, and `partitions`
/// each topic's partition count.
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
