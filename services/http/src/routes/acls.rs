//! Lists, creates and deletes ACLs, and explains what they allow.

use std::net::IpAddr;

use axum::Json;
use axum::http::StatusCode;
use axum::response::Response;
use ottla_admin::acls::{AccessQuery, check_can_match, principal, words};
use ottla_client::acls;
use ottla_security::acl::{Acl, Acls, CLUSTER, Operation, PatternType, Permission, ResourceType};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::change::Change;
use crate::input::{Query, check_name};
use crate::problem::{Answer, Problem};
use crate::session::UserSession;

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Rule {
    /// `ALLOW`, which is the default, or `DENY`.
    permission: Option<String>,
    /// A user's name, or a principal such as `User:billing`. `*` means all users.
    principal: String,
    /// `READ`, `WRITE`, `CREATE`, `DESCRIBE`, `ALL` or another of Kafka's operations.
    operation: String,
    /// `TOPIC`, `GROUP`, `CLUSTER`, `TRANSACTIONAL_ID`, `DELEGATION_TOKEN` or `USER`.
    resource: String,
    /// `LITERAL`, which is the default, or `PREFIXED`.
    pattern: Option<String>,
    /// The resource's name, or `*` for all. The cluster needs none.
    name: Option<String>,
    /// The clients' IP address or network. The default `*` means all.
    host: Option<String>,
}

/// Parses one of Kafka's names with `from_name`.
fn named<T>(what: &str, text: &str, from_name: fn(&str) -> Option<T>) -> Answer<T> {
    from_name(text).ok_or_else(|| Problem::usage(format!("\"{text}\" is not a valid {what}")))
}

fn resource(kind: &str, name: Option<String>) -> Answer<(ResourceType, String)> {
    let kind = named("resource", kind, ResourceType::from_name)?;
    let name = name.or_else(|| (kind == ResourceType::Cluster).then(|| CLUSTER.to_owned()));
    Ok((
        kind,
        name.ok_or_else(|| Problem::usage("the resource needs a name"))?,
    ))
}

impl Rule {
    fn acl(self) -> Answer<Acl> {
        let (resource_type, name) = resource(&self.resource, self.name)?;
        let host = self.host.as_deref().unwrap_or("*");
        for (what, text) in [
            ("the name", &*name),
            ("the principal", &self.principal),
            ("the host", host),
        ] {
            check_name(what, text)?;
        }
        Ok(Acl {
            resource_type,
            pattern_type: named(
                "pattern",
                self.pattern.as_deref().unwrap_or("literal"),
                PatternType::from_name,
            )?,
            name: name.into(),
            principal: principal(&self.principal),
            host: host.into(),
            operation: named("operation", &self.operation, Operation::from_name)?,
            permission: named(
                "permission",
                self.permission.as_deref().unwrap_or("allow"),
                Permission::from_name,
            )?,
        })
    }

    fn of(acl: &Acl) -> Rule {
        let [
            permission,
            principal,
            operation,
            resource,
            pattern,
            name,
            host,
        ] = words(acl);
        Rule {
            permission: Some(permission),
            principal,
            operation,
            resource,
            pattern: Some(pattern),
            name: Some(name),
            host: Some(host),
        }
    }
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Rules {
    acls: Vec<Rule>,
}

fn must_have_authorizer(node: &UserSession) -> Answer<()> {
    if node.config.rights.has_authorizer {
        return Ok(());
    }
    let detail = "the broker has no authorizer, so every user may do everything";
    Err(Problem::new(
        StatusCode::CONFLICT,
        "E1200",
        detail,
        "set authorizer.class.name",
    ))
}

pub(crate) async fn list(node: UserSession) -> Answer<Json<Rules>> {
    must_have_authorizer(&node)?;
    node.ask(|cluster| {
        Ok(Json(Rules {
            acls: acls::describe(cluster)?.iter().map(Rule::of).collect(),
        }))
    })
    .await
}

/// The result of a dry run.
#[derive(Default, Serialize)]
struct Plan {
    warnings: Vec<String>,
}

impl Plan {
    /// Warns of `effect` if `acl` matches a resource that none of the `others` matches.
    fn note_only_acl(&mut self, acl: &Acl, others: Vec<Acl>, effect: &str) {
        let mut rest = Acls::default();
        for other in others {
            rest.insert(other);
        }
        let (kind, name) = (acl.resource_type.name(), &*acl.name);
        // NUL stands for a name, or a suffix, that no ACL mentions.
        let (sample, what) = match (acl.pattern_type, name) {
            (PatternType::Prefixed, _) => (
                format!("{name}\0"),
                format!("each {kind} with the prefix {name} and no other ACL"),
            ),
            (_, "*") => ("\0".to_owned(), format!("each {kind} with no other ACL")),
            _ => (name.to_owned(), format!("{kind} {name}")),
        };
        let is_only = rest.of(acl.resource_type, &sample).next().is_none();
        if is_only {
            let text = format!("with allow.everyone.if.no.acl.found=true, {what} {effect}");
            self.warnings.push(text);
        }
    }
}

pub(crate) async fn create(
    node: UserSession,
    Change(rule, dry_run): Change<Rule>,
) -> Answer<Response> {
    let acl = rule.acl()?;
    check_can_match(&acl)?;
    must_have_authorizer(&node)?;
    if !dry_run.0 {
        node.ask(|cluster| Ok(acls::create(cluster, &[acl])?))
            .await?;
        return Ok(dry_run.done());
    }
    let mut plan = Plan::default();
    if node.config.rights.policy.allows_without_acl {
        let all = node.ask(|cluster| Ok(acls::describe(cluster)?)).await?;
        let effect = "is open to everyone now; after this first ACL, everyone but super users is \
                      locked out of whatever no ACL allows";
        plan.note_only_acl(&acl, all, effect);
    }
    Ok(dry_run.answer(plan))
}

pub(crate) async fn delete(
    node: UserSession,
    Change(rule, dry_run): Change<Rule>,
) -> Answer<Response> {
    let acl = rule.acl()?;
    must_have_authorizer(&node)?;
    let allows_without_acl = node.config.rights.policy.allows_without_acl;
    node.ask(move |cluster| {
        let mut all = acls::describe(cluster)?;
        if !all.contains(&acl) {
            let hint = "GET /admin/acls lists the ACLs";
            return Err(Problem::new(
                StatusCode::NOT_FOUND,
                "E1821",
                "there is no such ACL",
                hint,
            ));
        }
        if !dry_run.0 {
            acls::delete(cluster, &[acl])?;
            return Ok(dry_run.done());
        }
        let mut plan = Plan::default();
        if allows_without_acl {
            all.retain(|other| *other != acl);
            plan.note_only_acl(&acl, all, "loses its last ACL, and opens to everyone");
        }
        Ok(dry_run.answer(plan))
    })
    .await
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Check {
    /// A user's name, or a principal such as `User:billing`.
    principal: String,
    /// An operation such as `READ`.
    operation: String,
    /// A resource type such as `TOPIC`.
    resource: String,
    /// The resource's name. The cluster needs none.
    name: Option<String>,
    /// The client's IP address. It is required if one of the principal's ACLs names a host.
    #[schemars(with = "Option<String>")]
    host: Option<IpAddr>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Decision {
    allowed: bool,
    /// The ACL or the setting that decides.
    rule: String,
}

pub(crate) async fn check(node: UserSession, Query(asked): Query<Check>) -> Answer<Json<Decision>> {
    let (resource_type, name) = resource(&asked.resource, asked.name)?;
    let query = AccessQuery {
        who: principal(&asked.principal),
        host: asked.host,
        operation: named("operation", &asked.operation, Operation::from_name)?,
        resource_type,
        name: &name,
    };
    let rights = &node.config.rights;
    let (allowed, rule) = if rights.has_authorizer {
        let all = node.ask(|cluster| Ok(acls::describe(cluster)?)).await?;
        query.decide(&rights.policy, all)?
    } else {
        (true, "the broker has no authorizer".to_owned())
    };
    Ok(Json(Decision { allowed, rule }))
}
