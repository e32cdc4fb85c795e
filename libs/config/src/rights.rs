//! The authorization settings: whether ACLs are enforced, and where decisions are audited.

use std::path::PathBuf;

use ottla_protocol::topic_name;
use ottla_security::Principal;
use ottla_security::acl::Policy;

use crate::key::GrammarError;

/// Kafka's built-in authorizers, for KRaft and for ZooKeeper.
const CLASSES: [&str; 2] = [
    "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "kafka.security.authorizer.AclAuthorizer",
];

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rights {
    /// Without an authorizer, all operations are allowed.
    pub has_authorizer: bool,
    pub policy: Policy,
    pub audit_file: Option<PathBuf>,
    pub audit_topic: Option<String>,
}

/// Rejects other authorizer classes. Ignoring one would allow the access that it is meant to deny.
pub(crate) fn check_class(class: &str) -> Result<(), GrammarError> {
    let is_known = class.is_empty() || CLASSES.contains(&class);
    is_known.then_some(()).ok_or(GrammarError(
        "org.apache.kafka.metadata.authorizer.StandardAuthorizer or empty, since Java classes \
         cannot be loaded",
    ))
}

pub fn super_users(text: &str) -> impl Iterator<Item = Principal> {
    let names = text.split(';').map(str::trim);
    names
        .filter(|name| !name.is_empty())
        .map(|name| Principal(name.into()))
}

pub(crate) fn check_audit_topic(name: &str) -> Result<(), GrammarError> {
    let is_name = name.is_empty() || topic_name::validate(name).is_ok();
    is_name.then_some(()).ok_or(GrammarError(
        "a name of up to 249 letters, digits, '.', '_' and '-'",
    ))
}
