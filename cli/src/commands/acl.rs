//! `ottla acl`: lists, creates, deletes and checks ACLs. `check` runs the broker's authorizer code
//! locally, on the ACLs and settings that the cluster reports.

use ottla_admin::acls::{AccessQuery, check_can_match, principal, words};
use std::net::IpAddr;

use clap::{Args, Subcommand};
use ottla_client::acls;
use ottla_client::cluster::Cluster;
use ottla_config::rights::super_users;
use ottla_security::acl::{Acl, CLUSTER, Operation, PatternType, Permission, Policy, ResourceType};
use ottla_security::filter::{AclFilter, Patterns};

use crate::arguments::ClientArgs;
use crate::commands::may_delete;
use crate::fault::{Exit, Fault, Outcome};
use crate::output::{OutputFormat, Table, cells, log_notice};

#[derive(Debug, Subcommand)]
pub(crate) enum AclCommand {
    /// List ACLs; for a resource, also the prefixed and wildcard ACLs that apply to it
    #[command(visible_alias = "ls")]
    List(Rules),
    /// Allow operations on a resource, or deny them
    Create(Rules),
    /// Delete the ACLs that match all given filters
    Delete {
        #[command(flatten)]
        rules: Rules,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
    /// Check whether a principal may perform an operation, and by which rule; exit code 5 if not
    Check(CheckArgs),
}

#[derive(Debug, Args)]
pub(crate) struct Rules {
    /// A user name, or a principal such as User:billing; * means all users
    principal: Option<String>,
    /// Operations such as read, write, create, describe or all, separated by commas
    #[arg(value_delimiter = ',', value_parser = operation)]
    operations: Vec<Operation>,
    #[command(flatten)]
    resource: Resource,
    /// Treat the resource name as a prefix
    #[arg(long, requires = "Resource", conflicts_with = "cluster")]
    prefixed: bool,
    /// Create or select DENY rules, which take precedence over ALLOW rules
    #[arg(long)]
    deny: bool,
    /// Only for clients at this IP address, or in a network such as 10.0.0.0/8
    #[arg(long, value_name = "ADDRESS")]
    host: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct CheckArgs {
    /// A user name, or a principal such as User:billing
    principal: String,
    /// An operation such as read, write, create or describe
    #[arg(value_parser = operation)]
    operation: Operation,
    #[command(flatten)]
    resource: Resource,
    /// The client's IP address; required if one of the principal's ACLs names a host
    #[arg(long, value_name = "ADDRESS")]
    host: Option<IpAddr>,
}

#[derive(Debug, Args)]
#[group(multiple = false)]
struct Resource {
    /// The topic that the ACL applies to; * means all topics
    #[arg(long, value_name = "NAME")]
    topic: Option<String>,
    /// The consumer group that the ACL applies to
    #[arg(long, value_name = "NAME")]
    group: Option<String>,
    /// The transactional id that the ACL applies to
    #[arg(long, value_name = "ID")]
    transactional_id: Option<String>,
    /// The delegation token that the ACL applies to
    #[arg(long, value_name = "ID")]
    delegation_token: Option<String>,
    /// Apply the ACL to the delegation tokens of this user, written as User:billing
    #[arg(long, value_name = "PRINCIPAL")]
    tokens_of: Option<String>,
    /// Apply the ACL to the cluster resource
    #[arg(long)]
    cluster: bool,
}

impl Resource {
    fn named(&self) -> Outcome<(ResourceType, &str)> {
        let all = [
            (ResourceType::Topic, self.topic.as_deref()),
            (ResourceType::Group, self.group.as_deref()),
            (
                ResourceType::TransactionalId,
                self.transactional_id.as_deref(),
            ),
            (
                ResourceType::DelegationToken,
                self.delegation_token.as_deref(),
            ),
            (ResourceType::User, self.tokens_of.as_deref()),
            (ResourceType::Cluster, self.cluster.then_some(CLUSTER)),
        ];
        let found = all
            .into_iter()
            .find_map(|(resource_type, name)| Some((resource_type, name?)));
        found.ok_or_else(|| {
            Fault::usage("no resource was specified")
                .hint("add --topic, --group, --transactional-id or --cluster")
        })
    }
}

fn operation(typed: &str) -> Result<Operation, String> {
    Operation::from_name(typed).ok_or_else(|| {
        let all = Vec::from_iter(Operation::ALL.iter().map(|one| one.name().to_lowercase()));
        format!("valid operations are {}", all.join(", "))
    })
}

impl Rules {
    /// Returns the matching ACLs. `patterns` selects how the resource name is matched without
    /// `--prefixed`.
    fn find(&self, cluster: &mut Cluster, patterns: Patterns) -> Outcome<Vec<Acl>> {
        let (resource_type, name) = self.resource.named().ok().unzip();
        let filter = AclFilter {
            resource_type,
            patterns: match name {
                _ if self.prefixed => Patterns::Only(PatternType::Prefixed),
                Some(_) => patterns,
                None => Patterns::Any,
            },
            name: name.map(Into::into),
            principal: self.principal.as_deref().map(principal),
            host: self.host.as_deref().map(Into::into),
            operation: None,
            permission: self.deny.then_some(Permission::Deny),
        };
        let mut acls = acls::describe(cluster)?;
        acls.retain(|acl| filter.matches(acl));
        acls.retain(|acl| self.operations.is_empty() || self.operations.contains(&acl.operation));
        Ok(acls)
    }

    fn acls(&self) -> Outcome<Vec<Acl>> {
        let (Some(who), [_, ..]) = (&self.principal, &self.operations[..]) else {
            return Err(Fault::usage("an ACL needs a principal and an operation")
                .hint("for example: `ottla acl create billing read --topic orders`"));
        };
        let (resource_type, name) = self.resource.named()?;
        let host = self.host.as_deref().unwrap_or("*");
        let acls = self.operations.iter().map(|&operation| Acl {
            resource_type,
            pattern_type: if self.prefixed {
                PatternType::Prefixed
            } else {
                PatternType::Literal
            },
            name: name.into(),
            principal: principal(who),
            host: host.into(),
            operation,
            permission: if self.deny {
                Permission::Deny
            } else {
                Permission::Allow
            },
        });
        let acls = Vec::from_iter(acls);
        acls.iter().try_for_each(check_can_match)?;
        Ok(acls)
    }
}

pub(crate) fn run(command: &AclCommand, client: &ClientArgs) -> Outcome {
    let acls = match command {
        AclCommand::Check(query) => return check(query, client),
        AclCommand::Delete { rules, yes } => return delete(rules, *yes, client),
        AclCommand::List(rules) => rules.find(&mut client.connect()?, Patterns::Covering)?,
        AclCommand::Create(rules) => {
            let acls = rules.acls()?;
            acls::create(&mut client.connect()?, &acls)?;
            acls
        }
    };
    show(&acls, client.output);
    Ok(())
}

fn show(acls: &[Acl], output: OutputFormat) {
    let mut table = Table::new(&[
        "permission",
        "principal",
        "operation",
        "resource",
        "pattern",
        "name",
        "host",
    ]);
    for acl in acls {
        table.row(words(acl).map(Into::into).into());
    }
    table.print(output);
}

fn delete(rules: &Rules, yes: bool, client: &ClientArgs) -> Outcome {
    if rules.principal.is_none() {
        rules.resource.named()?;
    }
    let mut cluster = client.connect()?;
    let acls = rules.find(&mut cluster, Patterns::Only(PatternType::Literal))?;
    if acls.is_empty() {
        return Err(Fault::new("E1821", Exit::NotFound, "there is no such ACL")
            .hint("`ottla acl list` shows all ACLs; add --prefixed to match a prefixed ACL"));
    }
    show(&acls, client.output);
    may_delete("these ACLs", yes)?;
    acls::delete(&mut cluster, &acls)?;
    log_notice("deleted");
    Ok(())
}

fn check(query: &CheckArgs, client: &ClientArgs) -> Outcome {
    let (resource_type, name) = query.resource.named()?;
    let mut cluster = client.connect()?;
    let acls = acls::describe(&mut cluster)?;
    let node = cluster.metadata(Some(&[]), false)?.controller_id.0;
    let named = cluster.broker_config(node, "super.users")?;
    let open = cluster.broker_config(node, "allow.everyone.if.no.acl.found")?;
    if named.is_none() && open.is_none() {
        log_notice(
            "the broker reports neither super.users nor allow.everyone.if.no.acl.found: assuming \
             that they are unset",
        );
    }
    let policy = Policy {
        super_users: super_users(&named.unwrap_or_default()).collect(),
        allows_without_acl: open.is_some_and(|open| open.eq_ignore_ascii_case("true")),
    };
    let query = AccessQuery {
        who: principal(&query.principal),
        host: query.host,
        operation: query.operation,
        resource_type,
        name,
    };
    let (is_allowed, rule) = query.decide(&policy, acls)?;
    let mut table = Table::new(&["allowed", "rule"]);
    table.row(cells![is_allowed, rule]);
    table.print(client.output);
    if is_allowed {
        Ok(())
    } else {
        Err(Fault::new("E1206", Exit::Auth, "not allowed").told())
    }
}
