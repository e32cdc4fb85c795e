//! Quorum formation. A new cluster requires all its first voters to be reachable and to have no
//! metadata. The voter with the lowest id chooses the cluster id, and the others adopt it. If a
//! quorum already exists, the node joins it.
//!
//! A quorum may have grown beyond the nodes that a configuration names. Its other voters keep
//! connecting to a node that has lost its disk, so a node listens for them before it forms a
//! cluster. `claims.rs` covers voters that arrive later.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_config::Config;
use ottla_controller::raft::InitialController;
use ottla_protocol::types::BrokerId;

use super::{Greeting, MembershipState};

/// How long the only first voter listens. A peer tries to connect every 50 ms, but an attempt that
/// began while this machine was off takes a second to time out.
const LISTEN_ALONE: Duration = Duration::from_millis(1_500);
/// How long one of several first voters listens. All the others are known to be empty as well, so
/// an existing quorum is much less likely.
const LISTEN_TOGETHER: Duration = Duration::from_millis(300);

/// How a node without metadata starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Formation {
    /// The node helps to form the cluster with this id. With `None`, it generates the id.
    Found(Option<String>),
    Join(String),
}

/// The conditions under which a node without metadata forms a cluster.
#[derive(Clone, Debug)]
pub struct Founding {
    node: BrokerId,
    /// The first voters. With `None`, they are the nodes at the bootstrap addresses.
    pub voters: Option<Vec<BrokerId>>,
    /// Whether the node listens for an existing quorum before it forms a cluster.
    pub listens: bool,
}

impl Founding {
    /// `formatted` is the list that `kafka-storage format` has stored. As in Kafka,
    /// `controller.quorum.voters` takes precedence over it.
    pub fn of(config: &Config, formatted: Option<&[InitialController]>) -> Founding {
        let replication = &config.replication;
        let node = BrokerId(config.node_id);
        let formatted = formatted.map(|list| Vec::from_iter(list.iter().map(|one| one.id)));
        let voters = match &formatted {
            _ if !replication.voters.is_empty() => {
                Some(replication.voters.iter().map(|voter| voter.id).collect())
            }
            _ if !replication.is_controller => Some(Vec::new()),
            Some(ids) => Some(ids.clone()),
            None => replication.bootstrap.is_empty().then(|| vec![node]),
        };
        let is_standalone = formatted == Some(vec![node]) && voters == formatted;
        let listener = config.controller_listeners.first();
        let has_fixed_port = listener.is_some_and(|listener| listener.port != 0);
        Founding {
            node,
            voters,
            listens: has_fixed_port && !is_standalone && !replication.skips_listening,
        }
    }

    /// Whether the node can only join a cluster that others have formed.
    pub fn only_joins(&self) -> bool {
        let voters = self.voters.as_ref();
        voters.is_some_and(|voters| !voters.contains(&self.node))
    }

    /// Decides how the node starts, or returns `None` if it must wait. `voters` are the first
    /// voters, or none while some are unknown. `greetings` holds the state of the currently
    /// connected nodes, and `listened` is the time since the controller listener was opened.
    pub fn decide(
        &self,
        voters: &[BrokerId],
        greetings: &BTreeMap<BrokerId, Greeting>,
        listened: Duration,
    ) -> Option<Formation> {
        let enough = match voters {
            _ if !self.listens => Duration::ZERO,
            [_] => LISTEN_ALONE,
            _ => LISTEN_TOGETHER,
        };
        let formation = begin(self.node, voters, greetings)?;
        (formation != Formation::Found(None) || listened >= enough).then_some(formation)
    }
}

/// Decides from the connected nodes alone.
fn begin(
    node: BrokerId,
    voters: &[BrokerId],
    greetings: &BTreeMap<BrokerId, Greeting>,
) -> Option<Formation> {
    let cluster_of = |membership: MembershipState| {
        let mut said = greetings.values();
        let said = said.find(|greeting| greeting.membership == membership)?;
        said.cluster_id.clone()
    };
    if let Some(cluster_id) = cluster_of(MembershipState::Member) {
        return Some(Formation::Join(cluster_id));
    }
    let is_there = |voter: &BrokerId| {
        let greeting = greetings.get(voter);
        *voter == node
            || greeting.is_some_and(|greeting| greeting.membership != MembershipState::Starting)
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
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const VOTERS: [BrokerId; 3] = [BrokerId(1), BrokerId(2), BrokerId(3)];

    fn greetings(said: &[(i32, MembershipState, Option<&str>)]) -> BTreeMap<BrokerId, Greeting> {
        let greeting = |(node, membership, cluster): &(i32, MembershipState, Option<&str>)| {
            (BrokerId(*node), Greeting::of(*node, *membership, *cluster))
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

    const STATIC: &str = "controller.quorum.voters";
    const BOOTSTRAP: &str = "controller.quorum.bootstrap.servers";

    fn config(key: &str, value: &str, port: u16) -> Config {
        let listeners = format!("PLAINTEXT://localhost:9092,CONTROLLER://localhost:{port}");
        let pairs = [
            ("node.id", "1"),
            ("listeners", listeners.as_str()),
            ("controller.listener.names", "CONTROLLER"),
            (key, value),
        ];
        Config::from_pairs(pairs).unwrap()
    }

    fn formatted(config: &Config, ids: &[i32]) -> Founding {
        let controller = |id: &i32| InitialController {
            id: BrokerId(*id),
            address: None,
        };
        Founding::of(config, Some(&Vec::from_iter(ids.iter().map(controller))))
    }

    #[test]
    fn the_format_flags_name_the_first_voters_unless_the_voters_are_static() {
        let ids = |ids: &[i32]| Some(Vec::from_iter(ids.iter().copied().map(BrokerId)));
        for servers in ["localhost:9093", "localhost:9093,two:9093"] {
            let dynamic = config(BOOTSTRAP, servers, 9093);
            for list in [&[][..], &[1], &[1, 2, 3], &[2, 3]] {
                let founding = formatted(&dynamic, list);
                assert_eq!(founding.voters, ids(list));
                assert_eq!(founding.only_joins(), !list.contains(&1));
                assert_eq!(founding.listens, list != [1]);
            }
        }
        let fixed = config(STATIC, "1@localhost:9093,2@two:9093", 9093);
        for list in [&[][..], &[1]] {
            assert_eq!(formatted(&fixed, list).voters, ids(&[1, 2]));
        }
    }

    #[test]
    fn a_node_that_names_only_itself_listens_before_it_forms_a_cluster() {
        let decide = |config: &Config, said: &[_], ms| {
            let founding = Founding::of(config, None);
            let voters = founding.voters.clone().unwrap();
            founding.decide(&voters, &greetings(said), Duration::from_millis(ms))
        };
        let founds = Some(Formation::Found(None));
        let member = MembershipState::Member;
        for (key, value) in [(STATIC, "1@localhost:9093"), (BOOTSTRAP, "localhost:9093")] {
            let mut config = config(key, value, 9093);
            assert_eq!(decide(&config, &[], 1_100), None);
            assert_eq!(decide(&config, &[], 1_500), founds);
            let joins = Some(Formation::Join("c".to_owned()));
            assert_eq!(decide(&config, &[(2, member, Some("c"))], 0), joins);
            config.replication.skips_listening = true;
            assert_eq!(decide(&config, &[], 0), founds);
        }
        let unreachable = config(STATIC, "1@localhost:9093", 0);
        assert_eq!(decide(&unreachable, &[], 0), founds);
    }
}
