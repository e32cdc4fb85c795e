//! Authorization decisions, by the rules of Kafka's StandardAuthorizer.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::{Acl, Acls, Operation, PatternType, Permission, ResourceType, WILDCARD};
use crate::filter::is_mapped_network;
use crate::{Identity, Principal};

/// The authorization settings from the broker's configuration that apply in addition to the ACLs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    pub super_users: BTreeSet<Principal>,
    /// `allow.everyone.if.no.acl.found`
    pub allows_without_acl: bool,
}

/// An authorization decision with its reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision<'a> {
    SuperUser,
    /// This ACL allows or denies the operation.
    By(&'a Acl),
    /// The resource has no ACL for any principal.
    NoAcl {
        is_allowed: bool,
    },
    NoneAllows,
}

impl Decision<'_> {
    pub fn is_allowed(self) -> bool {
        match self {
            Decision::SuperUser => true,
            Decision::By(acl) => acl.permission == Permission::Allow,
            Decision::NoAcl { is_allowed } => is_allowed,
            Decision::NoneAllows => false,
        }
    }

    /// Whether somebody has chosen to allow the operation, which the mere lack of ACLs is not.
    pub fn is_granted(self) -> bool {
        self.is_allowed() && !matches!(self, Decision::NoAcl { .. })
    }

    /// Whether an ACL denies the operation.
    pub fn is_denied(self) -> bool {
        matches!(self, Decision::By(acl) if acl.permission == Permission::Deny)
    }
}

impl Acls {
    pub fn denies_anything_to(&self, identity: &Identity) -> bool {
        let mut denials = self.iter().filter(|acl| acl.permission == Permission::Deny);
        denials.any(|acl| acl.applies_to(identity, acl.operation))
    }
}

impl Policy {
    pub fn decide<'a>(
        &self,
        acls: &'a Acls,
        identity: &Identity,
        operation: Operation,
        resource_type: ResourceType,
        name: &str,
    ) -> Decision<'a> {
        if self.super_users.contains(&identity.principal) {
            return Decision::SuperUser;
        }
        let is_allowed = self.allows_without_acl;
        let mut allowing = None;
        let mut otherwise = Decision::NoAcl { is_allowed };
        for acl in acls.of(resource_type, name) {
            otherwise = Decision::NoneAllows;
            match acl.permission {
                _ if !acl.applies_to(identity, operation) => {}
                Permission::Deny => return Decision::By(acl),
                Permission::Allow => allowing = allowing.or(Some(acl)),
            }
        }
        allowing.map_or(otherwise, Decision::By)
    }

    /// Returns true if the operation is allowed on at least one resource of this type.
    pub fn allows_some(
        &self,
        acls: &Acls,
        identity: &Identity,
        operation: Operation,
        resource_type: ResourceType,
    ) -> bool {
        let allows = |name: &str| {
            self.decide(acls, identity, operation, resource_type, name)
                .is_allowed()
        };
        let mut own = acls.iter().filter(|acl| {
            acl.resource_type == resource_type && acl.applies_to(identity, operation)
        });
        // NUL stands for a name, or a suffix, that no ACL mentions.
        allows("\0")
            || own.any(|acl| match acl.pattern_type {
                PatternType::Literal => allows(&acl.name),
                PatternType::Prefixed => allows(&format!("{}\0", acl.name)),
            })
    }
}

impl Acl {
    fn applies_to(&self, identity: &Identity, asked: Operation) -> bool {
        use Operation::{All, Alter, AlterConfigs, Delete, Describe, DescribeConfigs, Read, Write};
        let covers_operation = match (self.operation, asked) {
            (All, _) => true,
            (Read | Write | Delete | Alter, Describe) | (AlterConfigs, DescribeConfigs) => {
                self.permission == Permission::Allow
            }
            (own, _) => own == asked,
        };
        covers_operation
            && (self.principal == identity.principal || &*self.principal.0 == "User:*")
            && self.applies_to_host(identity.host)
    }

    fn applies_to_host(&self, host: IpAddr) -> bool {
        // An ALLOW for an IPv4-mapped network has never admitted a client, and an upgrade must not
        // change that.
        &*self.host == WILDCARD
            || (includes(&self.host, host)
                && (self.permission == Permission::Deny || !is_mapped_network(&self.host)))
    }
}

/// Returns true if `hosts`, an address or a network such as `10.0.0.0/8`, contains `host`. It is
/// parsed rather than compared as text, because an IPv6 address has many spellings.
fn includes(hosts: &str, host: IpAddr) -> bool {
    let Some((network, bits)) = hosts.split_once('/') else {
        return hosts
            .parse()
            .is_ok_and(|one: IpAddr| one.to_canonical() == host);
    };
    let equal_bits = match (network.parse(), host) {
        (Ok(IpAddr::V4(network)), IpAddr::V4(host)) => {
            (network.to_bits() ^ host.to_bits()).leading_zeros()
        }
        (Ok(IpAddr::V6(network)), IpAddr::V6(host)) => {
            (network.to_bits() ^ host.to_bits()).leading_zeros()
        }
        // Such a network cannot be created any more, but earlier releases have stored it.
        (Ok(IpAddr::V6(network)), IpAddr::V4(host)) if network.to_ipv4_mapped().is_some() => {
            (network.to_bits() ^ host.to_ipv6_mapped().to_bits()).leading_zeros()
        }
        _ => return false,
    };
    bits.parse().is_ok_and(|bits: u32| bits <= equal_bits)
}
