//! The states of the nodes in an image. Nodes in the default state are omitted.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use ottla_protocol::types::BrokerId;

use crate::record::{MetadataRecord, NodeState};

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct NodesImage {
    by_id: BTreeMap<BrokerId, NodeState>,
}

static DEFAULT: LazyLock<NodeState> = LazyLock::new(NodeState::default);

impl NodesImage {
    pub fn of(&self, id: BrokerId) -> &NodeState {
        self.by_id.get(&id).unwrap_or(&DEFAULT)
    }

    pub fn iter(&self) -> impl Iterator<Item = (BrokerId, &NodeState)> {
        self.by_id.iter().map(|(id, state)| (*id, state))
    }

    pub(super) fn set(&mut self, id: BrokerId, state: &NodeState) {
        if *state == *DEFAULT {
            self.by_id.remove(&id);
        } else {
            self.by_id.insert(id, state.clone());
        }
    }

    pub(super) fn snapshot(&self, records: &mut Vec<MetadataRecord>) {
        records.extend(self.iter().map(|(node_id, state)| MetadataRecord::Node {
            node_id,
            state: state.clone(),
        }));
    }
}
