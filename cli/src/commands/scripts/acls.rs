//! `kafka-acls`.

use std::collections::{BTreeMap, BTreeSet};

use clap::{ArgGroup, Args, ValueEnum};
use ottla_client::acls;
use ottla_security::Principal;
use ottla_security::acl::{Acl, CLUSTER, Operation, PatternType, Permission, ResourceType};
use ottla_security::filter::{AclFilter, Patterns};

use super::{AdminConnect, commas};
use crate::fault::{Fault, Outcome};
use crate::output::{confirmed, put};

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("action").required(true)))]
#[command(group(ArgGroup::new("role").multiple(true).requires("topic")
    .conflicts_with_all(["list", "operation", "deny_principal", "deny_host"])))]
pub(super) struct AclsArgs {
    #[command(flatten)]
    connect: AdminConnect,
    /// Add ACLs
    #[arg(long, group = "action")]
    add: bool,
    /// Remove ACLs; without a principal, all ACLs of the resources
    #[arg(long, group = "action")]
    remove: bool,
    /// List the ACLs of the resources, or all ACLs
    #[arg(long, group = "action")]
    list: bool,
    /// A topic; * means all topics
    #[arg(long)]
    topic: Vec<String>,
    /// A group; * means all groups
    #[arg(long)]
    group: Vec<String>,
    /// The cluster resource; a name given here is ignored
    #[arg(long, value_name = "NAME", num_args = 0..=1, default_missing_value = CLUSTER)]
    cluster: Option<String>,
    /// A transactional id; * means all ids
    #[arg(long, value_name = "ID")]
    transactional_id: Vec<String>,
    /// A delegation token; * means all tokens
    #[arg(long, value_name = "ID")]
    delegation_token: Vec<String>,
    /// The delegation tokens of this user
    #[arg(long, value_name = "PRINCIPAL")]
    user_principal: Vec<String>,
    /// How resource names are matched
    #[arg(
        long,
        value_name = "TYPE",
        ignore_case = true,
        default_value = "literal"
    )]
    resource_pattern_type: Pattern,
    /// An operation such as Read, Write or DescribeConfigs
    #[arg(long, value_parser = operation, default_value = "All")]
    operation: Vec<Operation>,
    /// The principal to allow, such as User:billing
    #[arg(long, value_name = "PRINCIPAL", value_parser = principal, conflicts_with = "list")]
    allow_principal: Vec<Principal>,
    /// The principal to deny
    #[arg(long, value_name = "PRINCIPAL", value_parser = principal, conflicts_with = "list")]
    deny_principal: Vec<Principal>,
    /// The host from which access is allowed
    #[arg(
        long,
        value_name = "ADDRESS",
        default_value = "*",
        conflicts_with = "list"
    )]
    allow_host: Vec<String>,
    /// The host from which access is denied
    #[arg(
        long,
        value_name = "ADDRESS",
        default_value = "*",
        conflicts_with = "list"
    )]
    deny_host: Vec<String>,
    /// List only the ACLs of this principal
    #[arg(long, value_parser = principal, conflicts_with_all = ["add", "remove"])]
    principal: Vec<Principal>,
    /// Use the operations that a producer needs on topics and transactional ids
    #[arg(long, group = "role")]
    producer: bool,
    /// With --producer: also IdempotentWrite on the cluster
    #[arg(long)]
    idempotent: bool,
    /// Use the operations that a consumer needs on topics and groups
    #[arg(long, group = "role", requires = "group")]
    consumer: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    force: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Pattern {
    Literal,
    Prefixed,
    Any,
    Match,
}

/// A resource type and name, as given by the flags.
type Resource<'a> = (ResourceType, &'a str);

fn operation(typed: &str) -> Result<Operation, &'static str> {
    Operation::from_name(typed.trim()).ok_or("there is no such operation")
}

fn principal(typed: &str) -> Result<Principal, &'static str> {
    if typed.contains(':') {
        Ok(Principal(typed.trim().into()))
    } else {
        Err("a principal must have a type and a name, as in User:billing")
    }
}

/// Returns the operations that are valid for a resource type, other than `All`.
fn operations_of(resource_type: ResourceType) -> &'static [Operation] {
    use Operation as O;
    match resource_type {
        ResourceType::Topic => &[
            O::Read,
            O::Write,
            O::Create,
            O::Delete,
            O::Alter,
            O::Describe,
            O::DescribeConfigs,
            O::AlterConfigs,
        ],
        ResourceType::Group => &[
            O::Read,
            O::Delete,
            O::Describe,
            O::DescribeConfigs,
            O::AlterConfigs,
        ],
        ResourceType::Cluster => &[
            O::Create,
            O::Alter,
            O::Describe,
            O::ClusterAction,
            O::DescribeConfigs,
            O::AlterConfigs,
            O::IdempotentWrite,
        ],
        ResourceType::TransactionalId => &[O::Write, O::Describe, O::TwoPhaseCommit],
        ResourceType::DelegationToken => &[O::Describe],
        ResourceType::User => &[O::CreateTokens, O::DescribeTokens],
    }
}

impl AclsArgs {
    fn resources(&self) -> BTreeSet<Resource<'_>> {
        let named = [
            (ResourceType::Topic, &self.topic),
            (ResourceType::Group, &self.group),
            (ResourceType::TransactionalId, &self.transactional_id),
            (ResourceType::DelegationToken, &self.delegation_token),
            (ResourceType::User, &self.user_principal),
        ];
        let named = named
            .into_iter()
            .flat_map(|(kind, names)| names.iter().map(move |name| (kind, name.trim())));
        // As in Kafka, --cluster applies only with the literal pattern type.
        let is_literal = self.resource_pattern_type == Pattern::Literal;
        let has_cluster = self.idempotent || (self.cluster.is_some() && is_literal);
        named
            .chain(has_cluster.then_some((ResourceType::Cluster, CLUSTER)))
            .collect()
    }

    fn patterns(&self, resource_type: ResourceType) -> Patterns {
        match self.resource_pattern_type {
            _ if resource_type == ResourceType::Cluster => Patterns::Only(PatternType::Literal),
            Pattern::Literal => Patterns::Only(PatternType::Literal),
            Pattern::Prefixed => Patterns::Only(PatternType::Prefixed),
            Pattern::Any => Patterns::Any,
            Pattern::Match => Patterns::Covering,
        }
    }

    /// Returns a filter that matches all ACLs of the resource.
    fn filter(&self, (resource_type, name): Resource<'_>) -> AclFilter {
        AclFilter {
            resource_type: Some(resource_type),
            patterns: self.patterns(resource_type),
            name: Some(name.into()),
            principal: None,
            host: None,
            operation: None,
            permission: None,
        }
    }

    /// Returns the operations for a resource type. Empty if `--producer` or `--consumer` needs none
    /// on that type.
    fn operations(&self, resource_type: ResourceType) -> Vec<Operation> {
        use Operation::{Create, Describe, IdempotentWrite, Read, Write};
        use ResourceType::{Cluster, Group, Topic, TransactionalId};
        if !self.producer && !self.consumer {
            return self.operation.clone();
        }
        let roles: [(bool, ResourceType, &[Operation]); 5] = [
            (self.producer, Topic, &[Write, Describe, Create]),
            (self.producer, TransactionalId, &[Write, Describe]),
            (self.idempotent, Cluster, &[IdempotentWrite]),
            (self.consumer, Topic, &[Read, Describe]),
            (self.consumer, Group, &[Read]),
        ];
        roles
            .into_iter()
            .filter(|(is_asked, kind, _)| *is_asked && *kind == resource_type)
            .flat_map(|(_, _, operations)| operations.iter().copied())
            .collect()
    }

    /// Returns the ACLs that the flags specify for one resource. Empty if they name no principal.
    fn acls(&self, (resource_type, name): Resource<'_>) -> BTreeSet<Acl> {
        let pattern_type = match self.patterns(resource_type) {
            Patterns::Only(pattern_type) => pattern_type,
            // Reached only with --remove, which takes the pattern type from the filter.
            Patterns::Any | Patterns::Covering => PatternType::Literal,
        };
        let mut acls = BTreeSet::new();
        for (permission, principals, hosts) in [
            (Permission::Allow, &self.allow_principal, &self.allow_host),
            (Permission::Deny, &self.deny_principal, &self.deny_host),
        ] {
            for operation in self.operations(resource_type) {
                for principal in principals {
                    acls.extend(hosts.iter().map(|host| Acl {
                        resource_type,
                        pattern_type,
                        name: name.into(),
                        principal: principal.clone(),
                        host: host.trim().into(),
                        operation,
                        permission,
                    }));
                }
            }
        }
        acls
    }

    /// Returns the ACLs to add or remove, by resource.
    fn changes(&self) -> Outcome<Vec<(Resource<'_>, BTreeSet<Acl>)>> {
        let names_more = self.cluster.is_some() || !self.transactional_id.is_empty();
        if self.consumer && !self.producer && names_more {
            let what = "--cluster and --transactional-id cannot be used with --consumer unless \
                 --producer is given too";
            return Err(Fault::usage(what));
        }
        let mut changes = Vec::new();
        for resource @ (resource_type, _) in self.resources() {
            let acls = self.acls(resource);
            let known = operations_of(resource_type);
            let fits =
                |acl: &Acl| acl.operation == Operation::All || known.contains(&acl.operation);
            if !acls.iter().all(fits) {
                let known = commas(known.iter().map(|one| one.name()));
                let what = format!(
                    "resource type {} supports only the operations ALL,{known}",
                    resource_type.name()
                );
                return Err(Fault::usage(what));
            }
            if !self.operations(resource_type).is_empty() {
                changes.push((resource, acls));
            }
        }
        if changes.is_empty() {
            return Err(Fault::usage("no resource was specified")
                .hint("add --topic, --group, --transactional-id or --cluster"));
        }
        Ok(changes)
    }
}

pub(super) fn run(args: &AclsArgs) -> Outcome {
    if args.idempotent && !args.producer {
        return Err(Fault::usage("--idempotent needs --producer"));
    }
    match (args.add, args.remove) {
        (true, _) => add(args),
        (_, true) => remove(args),
        _ => list(args),
    }
}

fn add(args: &AclsArgs) -> Outcome {
    if matches!(args.resource_pattern_type, Pattern::Any | Pattern::Match) {
        return Err(Fault::usage(
            "the pattern type of a new ACL must be literal or prefixed",
        ));
    }
    if args.allow_principal.is_empty() && args.deny_principal.is_empty() {
        return Err(Fault::usage(
            "--add needs --allow-principal or --deny-principal",
        ));
    }
    let changes = args.changes()?;
    let cluster = &mut args.connect.open()?.0;
    let existing = acls::describe(cluster)?;
    for (_, wanted) in changes {
        let (old, new): (Vec<_>, Vec<_>) =
            wanted.into_iter().partition(|acl| existing.contains(acl));
        for acl in &old {
            let pattern = pattern_text(acl);
            let entry = entry_text(acl);
            put(&format!(
                "Acl (pattern={pattern}, entry={entry}) already exists.\n"
            ));
        }
        if let Some(first) = new.first() {
            let pattern = pattern_text(first);
            let entries = entry_lines(&new);
            put(&format!(
                "Adding ACLs for resource `{pattern}`: \n {entries}\n"
            ));
            acls::create(cluster, &new)?;
        }
    }
    Ok(())
}

fn remove(args: &AclsArgs) -> Outcome {
    let changes = args.changes()?;
    let cluster = &mut args.connect.open()?.0;
    let mut found = acls::describe(cluster)?;
    found.retain(|acl| {
        changes.iter().any(|(resource, named)| {
            let is_named = |one: &Acl| entry_text(one) == entry_text(acl);
            args.filter(*resource).matches(acl) && (named.is_empty() || named.iter().any(is_named))
        })
    });
    if !args.force && !found.is_empty() {
        put(&listing(&found));
        if !confirmed("Remove these ACLs?") {
            return Err(Fault::usage("nothing was removed").hint("--force removes without asking"));
        }
    }
    Ok(acls::delete(cluster, &found)?)
}

fn list(args: &AclsArgs) -> Outcome {
    let filters = Vec::from_iter(args.resources().into_iter().map(|one| args.filter(one)));
    let mut found = acls::describe(&mut args.connect.open()?.0)?;
    found.retain(|acl| filters.is_empty() || filters.iter().any(|filter| filter.matches(acl)));
    if args.principal.is_empty() {
        put(&listing(&found));
    }
    for principal in &args.principal {
        let own = listing(found.iter().filter(|acl| acl.principal == *principal));
        put(&format!("ACLs for principal `{principal}`\n{own}"));
    }
    Ok(())
}

fn listing<'a>(acls: impl IntoIterator<Item = &'a Acl>) -> String {
    let mut by_pattern: BTreeMap<String, Vec<&Acl>> = BTreeMap::new();
    for acl in acls {
        by_pattern.entry(pattern_text(acl)).or_default().push(acl);
    }
    let block = |(pattern, acls): (String, Vec<&Acl>)| {
        format!(
            "Current ACLs for resource `{pattern}`:\n{}\n",
            entry_lines(acls)
        )
    };
    by_pattern.into_iter().map(block).collect()
}

fn entry_lines<'a>(acls: impl IntoIterator<Item = &'a Acl>) -> String {
    let line = |acl| format!("\t{}\n", entry_text(acl));
    acls.into_iter().map(line).collect()
}

fn pattern_text(acl: &Acl) -> String {
    format!(
        "ResourcePattern(resourceType={}, name={}, patternType={})",
        acl.resource_type.name(),
        acl.name,
        acl.pattern_type.name()
    )
}

fn entry_text(acl: &Acl) -> String {
    format!(
        "(principal={}, host={}, operation={}, permissionType={})",
        acl.principal,
        acl.host,
        acl.operation.name(),
        acl.permission.name()
    )
}
