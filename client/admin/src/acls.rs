//! Validates new ACLs, and explains the authorizer's decisions.

use std::net::{IpAddr, Ipv4Addr};

use ottla_client::error::{Error, Outcome};
use ottla_security::acl::{Acl, Acls, Decision, Operation, PatternType, Policy, ResourceType};
use ottla_security::filter::can_match;
use ottla_security::{Identity, Principal};

/// Parses a principal such as `User:billing`, or only a user's name.
pub fn principal(typed: &str) -> Principal {
    if typed.contains(':') {
        Principal(typed.into())
    } else {
        Principal::user(typed)
    }
}

/// Returns the parts of an ACL in the order in which they are shown.
pub fn words(acl: &Acl) -> [String; 7] {
    [
        acl.permission.name(),
        acl.principal.to_string(),
        acl.operation.name(),
        acl.resource_type.name(),
        acl.pattern_type.name(),
        acl.name.to_string(),
        acl.host.to_string(),
    ]
}

/// Rejects an ACL that could never apply. A DENY rule like that would protect nothing.
pub fn check_can_match(
    Acl {
        name,
        host,
        resource_type,
        pattern_type,
        ..
    }: &Acl,
) -> Outcome {
    if *resource_type == ResourceType::Topic
        && name.contains('*')
        && (&**name != "*" || *pattern_type == PatternType::Prefixed)
    {
        return Err(
            Error::invalid_input(format!("\"{name}\" would match no topic"))
                .hint("write the prefix without *, and add --prefixed"),
        );
    }
    if !can_match(host) {
        let what = format!("\"{host}\" is neither an IP address nor a network");
        return Err(Error::invalid_input(what)
            .why("host names are not resolved, so the rule would match no client"));
    }
    Ok(())
}

/// Asks whether a principal may perform an operation on a resource.
pub struct AccessQuery<'a> {
    pub who: Principal,
    /// The client's address. It is required if one of the principal's ACLs names a host.
    pub host: Option<IpAddr>,
    pub operation: Operation,
    pub resource_type: ResourceType,
    pub name: &'a str,
}

impl AccessQuery<'_> {
    /// Returns whether the operation is allowed, and the rule that decides it.
    pub fn decide(self, policy: &Policy, all: Vec<Acl>) -> Outcome<(bool, String)> {
        let mut acls = Acls::default();
        for acl in all {
            let is_own = acl.principal == self.who || acl.principal == Principal::user("*");
            if is_own
                && acl.resource_type == self.resource_type
                && &*acl.host != "*"
                && self.host.is_none()
            {
                let what = format!(
                    "the permissions of {} depend on the client's IP address",
                    self.who
                );
                return Err(Error::invalid_input(what).hint("add --host"));
            }
            acls.insert(acl);
        }
        let identity = Identity::new(
            self.who,
            self.host.unwrap_or_else(|| Ipv4Addr::LOCALHOST.into()),
        );
        let decision = policy.decide(
            &acls,
            &identity,
            self.operation,
            self.resource_type,
            self.name,
        );
        let rule = match decision {
            Decision::SuperUser => "super.users".to_owned(),
            Decision::By(acl) => words(acl).join(" "),
            Decision::NoAcl { is_allowed } => {
                format!("allow.everyone.if.no.acl.found={is_allowed}")
            }
            Decision::NoneAllows => "the resource has ACLs, and none allows this".to_owned(),
        };
        Ok((decision.is_allowed(), rule))
    }
}
