//! Changes to ACLs, SCRAM users, delegation tokens and quotas. The requesting broker validates
//! their syntax; the controller makes the checks that depend on cluster state.

use std::sync::Arc;

use ottla_security::Principal;
use ottla_security::acl::Acl;
use ottla_security::credential::{DelegationToken, ScramCredential, ScramMechanism};
use ottla_security::filter::AclFilter;
use ottla_security::quota::{Entity, Kind, Rate};
use serde::{Deserialize, Serialize};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum SecurityChange {
    CreateAcl(Acl),
    DeleteAcls(AclFilter),
    /// Sets a SCRAM credential, or deletes it if `credential` is `None`.
    Scram {
        user: Arc<str>,
        mechanism: ScramMechanism,
        credential: Option<ScramCredential>,
    },
    CreateToken {
        id: Arc<str>,
        token: DelegationToken,
    },
    /// Expires the token after `period_ms`, or immediately if that is negative.
    ExpireToken {
        id: Arc<str>,
        by: Principal,
        period_ms: i64,
    },
    /// Sets quotas. A rate of `None` deletes that quota.
    Quotas {
        entity: Entity,
        rates: Vec<(Kind, Option<Rate>)>,
    },
}

/// The result of a successful security change.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SecurityChanged {
    pub deleted_acls: Vec<Acl>,
    pub expiry_ms: Option<i64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum SecurityError {
    #[error("the user has no SCRAM credential for this mechanism")]
    NoCredential,
    #[error("the delegation token does not exist")]
    NoToken,
    #[error("the delegation token has expired")]
    TokenExpired,
    #[error("only its owner and renewers may change a delegation token")]
    NotARenewer,
    #[error("there are too many delegation tokens; expire some")]
    TooManyTokens,
    #[error("one request may change at most {max} entries; split it into several requests")]
    TooManyChanges { max: usize },
}
