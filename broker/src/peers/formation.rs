//! Quorum formation. A node with an empty disk never forms a cluster on its own: a new cluster
//! requires all configured voters to be reachable and to have no metadata. The voter with the
//! lowest id chooses the cluster id, and the others adopt it. If a quorum already exists, the node
//! joins it.

use std::collections::BTreeMap;

use ottla_protocol::types::BrokerId;

use super::{Greeting, MembershipState};

/// How a node without metadata starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Formation {
    /// The node helps to form the cluster with this id. With `None`, it generates the id.
    Found(Option<String>),
    Join(String),
}

/// Decides how a node without metadata starts, or returns `None` if it must wait for other nodes.
/// `greetings` holds the state of the currently connected nodes.
pub fn begin(
    node: BrokerId,
    voters: &[BrokerId],
    greetings: &BTreeMap<BrokerId, Greeting>,
) -> Option<Formation> {
    let cluster_of = |standing: MembershipState| {
        let mut said = greetings.values();
        let said = said.find(|greeting| greeting.standing == standing)?;
        said.cluster_id.clone()
    };
    if let Some(cluster_id) = cluster_of(MembershipState::Member) {
        return Some(Formation::Join(cluster_id));
    }
    let is_there = |voter: &BrokerId| {
        let greeting = greetings.get(voter);
        *voter == node
            || greeting.is_some_and(|greeting| greeting.standing != MembershipState::Starting)
    };
    if !voters.contains(&node) || !voters.iter().all(is_there) {
        return None;
    }
    let founded = cluster_of(MembershipState::Founded);
    if voters.iter().min() == Some(&node) {
        Some(Formation::Found(founded))
    } else {
        founded.map(|cluster_id| Formation::Found(Some(cluster_id)))
    }
}

#[cfg(test)]
mod tests {
    use ottla_controller::version::Version;
    use uuid::Uuid;

    use super::*;

    const VOTERS: [BrokerId; 3] = [BrokerId(1), BrokerId(2), BrokerId(3)];

    fn greetings(said: &[(i32, MembershipState, Option<&str>)]) -> BTreeMap<BrokerId, Greeting> {
        let greeting = |(node, standing, cluster): &(i32, MembershipState, Option<&str>)| {
            let node = BrokerId(*node);
            let greeting = Greeting {
                node,
                incarnation: Uuid::nil(),
                cluster_id: cluster.map(str::to_owned),
                standing: *standing,
                votes: true,
                quorum: None,
                answers_at: None,
                heartbeat: None,
                log_end: None,
                version: Version::current(),
                settings: None,
                voter_addresses: Vec::new(),
            };
            (node, greeting)
        };
        said.iter().map(greeting).collect()
    }

    #[test]
    fn a_cluster_is_founded_when_all_voters_are_there_and_empty() {
        use MembershipState::{Empty, Founded, Starting};
        let begins = |node, said: &[_]| begin(BrokerId(node), &VOTERS, &greetings(said));
        assert_eq!(begins(1, &[(2, Empty, None)]), None, "one is missing");
        let starting = [(2, Empty, None), (3, Starting, None)];
        assert_eq!(begins(1, &starting), None, "one may have data");
        let empty = [(2, Empty, None), (3, Empty, None)];
        assert_eq!(begins(1, &empty), Some(Formation::Found(None)));
        let others = [(1, Empty, None), (3, Empty, None)];
        assert_eq!(begins(2, &others), None, "the first gives the name");
        let founded = [(1, Founded, Some("c")), (3, Empty, None)];
        let found = Some(Formation::Found(Some("c".to_owned())));
        assert_eq!(begins(2, &founded), found);
        // The first voter lost its disk before anything was committed.
        let again = [(2, Founded, Some("c")), (3, Empty, None)];
        assert_eq!(begins(1, &again), found);
    }

    #[test]
    fn where_a_quorum_is_a_node_joins_it_whoever_is_missing() {
        let member = [(3, MembershipState::Member, Some("c"))];
        let joins = Some(Formation::Join("c".to_owned()));
        assert_eq!(begin(BrokerId(1), &VOTERS, &greetings(&member)), joins);
        // A broker that is not a voter never forms a cluster.
        assert_eq!(begin(BrokerId(9), &VOTERS, &greetings(&member)), joins);
        let empty: Vec<_> = (1..=3)
            .map(|id| (id, MembershipState::Empty, None))
            .collect();
        assert_eq!(begin(BrokerId(9), &VOTERS, &greetings(&empty)), None);
    }
}
