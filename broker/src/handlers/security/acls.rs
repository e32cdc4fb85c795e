//! DescribeAcls, CreateAcls and DeleteAcls. As in Kafka, all three are rejected if no authorizer is
//! configured, so that operators do not rely on ACLs that are not enforced.

use ottla_controller::command::SecurityChange;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::create_acls_request::AclCreation;
use ottla_protocol::messages::create_acls_response::AclCreationResult;
use ottla_protocol::messages::delete_acls_request::DeleteAclsFilter;
use ottla_protocol::messages::delete_acls_response::{
    DeleteAclsFilterResult, DeleteAclsMatchingAcl,
};
use ottla_protocol::messages::describe_acls_response::{AclDescription, DescribeAclsResource};
use ottla_protocol::messages::{
    CreateAclsRequest, CreateAclsResponse, DeleteAclsRequest, DeleteAclsResponse,
    DescribeAclsRequest, DescribeAclsResponse,
};
use ottla_security::Principal;
use ottla_security::acl::{Acl, CLUSTER, Operation, PatternType, Permission, ResourceType};
use ottla_security::filter::{ANY, AclFilter, MATCH, Patterns, can_match, is_mapped_network};

use super::change::{storable, submit};
use crate::broker::Cluster;
use crate::errors::Failure;
use crate::handlers::wire::{code_and_message, owned, text};
use crate::request::context::RequestContext;
use crate::request::reply::Reply;

pub fn describe(
    cluster: Cluster<'_>,
    _ctx: &RequestContext<'_>,
    request: DescribeAclsRequest,
) -> Reply<DescribeAclsResponse> {
    let asked = DeleteAclsFilter::default()
        .with_resource_type_filter(request.resource_type_filter)
        .with_resource_name_filter(request.resource_name_filter)
        .with_pattern_type_filter(request.pattern_type_filter)
        .with_principal_filter(request.principal_filter)
        .with_host_filter(request.host_filter)
        .with_operation(request.operation)
        .with_permission_type(request.permission_type);
    let mut response = DescribeAclsResponse::default();
    (response.error_code, response.error_message) = code_and_message(&needs_authorizer(cluster));
    // As in Kafka, a filter with a code from a newer release matches nothing.
    if let Ok(filter) = filter(cluster, &asked) {
        let image = cluster.metadata.image();
        let found = Vec::from_iter(image.acls.iter().filter(|acl| filter.matches(acl)));
        let alike = found.chunk_by(|a, b| {
            (a.resource_type, a.pattern_type, &a.name) == (b.resource_type, b.pattern_type, &b.name)
        });
        response.resources = alike.map(resource).collect();
    }
    Reply::Now(response)
}

fn resource(acls: &[&Acl]) -> DescribeAclsResource {
    let entries = acls.iter().map(|acl| {
        AclDescription::default()
            .with_principal(text(&acl.principal))
            .with_host(text(&acl.host))
            .with_operation(acl.operation as i8)
            .with_permission_type(acl.permission as i8)
    });
    DescribeAclsResource::default()
        .with_resource_type(acls[0].resource_type as i8)
        .with_resource_name(text(&acls[0].name))
        .with_pattern_type(acls[0].pattern_type as i8)
        .with_acls(entries.collect())
}

pub fn create(
    cluster: Cluster<'_>,
    ctx: &RequestContext<'_>,
    request: CreateAclsRequest,
) -> Reply<CreateAclsResponse> {
    let change = |asked| acl(cluster, asked).map(SecurityChange::CreateAcl);
    submit(ctx, request.creations.iter().map(change)).map(|outcomes| {
        let results = outcomes.iter().map(|outcome| {
            let mut result = AclCreationResult::default();
            (result.error_code, result.error_message) = code_and_message(outcome);
            result
        });
        CreateAclsResponse::default().with_results(results.collect())
    })
}

pub fn delete(
    cluster: Cluster<'_>,
    ctx: &RequestContext<'_>,
    request: DeleteAclsRequest,
) -> Reply<DeleteAclsResponse> {
    let change = |asked| filter(cluster, asked).map(SecurityChange::DeleteAcls);
    submit(ctx, request.filters.iter().map(change)).map(|outcomes| {
        let results = outcomes.iter().map(|outcome| {
            let mut result = DeleteAclsFilterResult::default();
            (result.error_code, result.error_message) = code_and_message(outcome);
            let acls = outcome.iter().flat_map(|changed| &changed.deleted_acls);
            result.with_matching_acls(acls.map(deleted).collect())
        });
        DeleteAclsResponse::default().with_filter_results(results.collect())
    })
}

fn deleted(acl: &Acl) -> DeleteAclsMatchingAcl {
    DeleteAclsMatchingAcl::default()
        .with_error_message(None)
        .with_resource_type(acl.resource_type as i8)
        .with_resource_name(text(&acl.name))
        .with_pattern_type(acl.pattern_type as i8)
        .with_principal(text(&acl.principal))
        .with_host(text(&acl.host))
        .with_operation(acl.operation as i8)
        .with_permission_type(acl.permission as i8)
}

fn needs_authorizer(cluster: Cluster<'_>) -> Result<(), Failure> {
    if cluster.config.rights.has_authorizer {
        return Ok(());
    }
    let message = "no authorizer is configured on the broker; set authorizer.class.name";
    Err(Failure::new(ErrorCode::SECURITY_DISABLED, message))
}

fn one<T>(what: &str, code: i8, from_code: fn(i8) -> Option<T>) -> Result<T, Failure> {
    from_code(code)
        .ok_or_else(|| Failure::invalid_request(format!("{code} is not a valid ACL {what}")))
}

fn any<T>(what: &str, code: i8, from_code: fn(i8) -> Option<T>) -> Result<Option<T>, Failure> {
    (code != ANY)
        .then(|| one(what, code, from_code))
        .transpose()
}

fn acl(cluster: Cluster<'_>, asked: &AclCreation) -> Result<Acl, Failure> {
    needs_authorizer(cluster)?;
    let acl = Acl {
        resource_type: one(
            "resource type",
            asked.resource_type,
            ResourceType::from_code,
        )?,
        pattern_type: one(
            "pattern type",
            asked.resource_pattern_type,
            PatternType::from_code,
        )?,
        name: storable(&asked.resource_name)?.into(),
        principal: Principal(storable(&asked.principal)?.into()),
        host: storable(&asked.host)?.into(),
        operation: one("operation", asked.operation, Operation::from_code)?,
        permission: one("permission", asked.permission_type, Permission::from_code)?,
    };
    if acl.name.is_empty() {
        return Err(Failure::invalid_request(
            "the resource name must not be empty; use * for all resources",
        ));
    }
    if acl.resource_type == ResourceType::Cluster && *acl.name != *CLUSTER {
        return Err(Failure::invalid_request(format!(
            "the name of the cluster resource must be {CLUSTER}"
        )));
    }
    if !acl.principal.0.contains(':') {
        return Err(Failure::invalid_request(
            "a principal must have a type and a name, as in User:billing",
        ));
    }
    if acl.host.is_empty() {
        return Err(Failure::invalid_request(
            "the host must not be empty; use * for all hosts",
        ));
    }
    if is_mapped_network(&acl.host) {
        return Err(Failure::invalid_request(
            "an IPv4 network must be written in IPv4 notation, such as 10.0.0.0/8",
        ));
    }
    if acl.host.contains('/') && !can_match(&acl.host) {
        return Err(Failure::invalid_request(
            "a host that contains '/' must be a network in CIDR notation, such as 10.0.0.0/8",
        ));
    }
    Ok(acl)
}

fn filter(cluster: Cluster<'_>, asked: &DeleteAclsFilter) -> Result<AclFilter, Failure> {
    needs_authorizer(cluster)?;
    Ok(AclFilter {
        resource_type: any(
            "resource type",
            asked.resource_type_filter,
            ResourceType::from_code,
        )?,
        patterns: match asked.pattern_type_filter {
            ANY => Patterns::Any,
            MATCH => Patterns::Covering,
            code => Patterns::Only(one("pattern type", code, PatternType::from_code)?),
        },
        name: asked.resource_name_filter.as_deref().map(owned),
        principal: asked.principal_filter.as_deref().map(owned).map(Principal),
        host: asked.host_filter.as_deref().map(owned),
        operation: any("operation", asked.operation, Operation::from_code)?,
        permission: any("permission", asked.permission_type, Permission::from_code)?,
    })
}
