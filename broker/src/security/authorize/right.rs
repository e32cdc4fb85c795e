//! An operation on a type of resource, and the error for a client that may not perform it.

use std::fmt;

use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::StrBytes;
use ottla_security::acl::{Operation, ResourceType};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Right(pub(crate) Operation, pub(crate) ResourceType);

impl Right {
    /// The error code returned to a client that lacks this right.
    pub(super) fn error(self) -> ErrorCode {
        match self.1 {
            ResourceType::Topic => ErrorCode::TOPIC_AUTHORIZATION_FAILED,
            ResourceType::Group => ErrorCode::GROUP_AUTHORIZATION_FAILED,
            ResourceType::Cluster => ErrorCode::CLUSTER_AUTHORIZATION_FAILED,
            ResourceType::TransactionalId => ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
            ResourceType::DelegationToken | ResourceType::User => {
                ErrorCode::DELEGATION_TOKEN_AUTHORIZATION_FAILED
            }
        }
    }

    pub(super) fn code(self) -> i16 {
        self.error().0
    }

    pub(super) fn message(self) -> StrBytes {
        StrBytes::from_string(format!("not authorized: this needs {self}"))
    }
}

impl fmt::Display for Right {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let resource = self.1.name().to_lowercase().replace('_', " ");
        write!(f, "{} on the {resource}", self.0.name())
    }
}

macro_rules! rights {
    ($($operation:ident $resource:ident),*) => {
        [$(Right(Operation::$operation, ResourceType::$resource)),*]
    };
}
pub(super) use rights;

pub(crate) const PRODUCE: [Right; 3] =
    rights![Write Topic, Write TransactionalId, ClusterAction Cluster];
pub(crate) const FETCH: [Right; 2] = rights![Read Topic, ClusterAction Cluster];
pub(crate) const METADATA: [Right; 4] =
    rights![Describe Topic, Create Topic, Create Cluster, Describe Cluster];
/// The rights for Ottla's state queries, which are sent in tagged fields of ListOffsets.
pub(super) const STATES: [Right; 3] = rights![Describe Topic, Read Topic, Alter Topic];
pub(super) const PAST: [Right; 3] =
    rights![DescribeConfigs Topic, DescribeConfigs Group, DescribeConfigs Cluster];
