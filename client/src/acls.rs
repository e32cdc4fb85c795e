//! Describes, creates and deletes ACLs. A deletion uses one exact filter per ACL, so that it
//! removes only the ACLs that were shown to the user.

use ottla_protocol::messages::create_acls_request::AclCreation;
use ottla_protocol::messages::delete_acls_request::DeleteAclsFilter;
use ottla_protocol::messages::{CreateAclsRequest, DeleteAclsRequest, DescribeAclsRequest};
use ottla_security::Principal;
use ottla_security::acl::{Acl, Operation, PatternType, Permission, ResourceType};
use ottla_security::filter::ANY;

use crate::cluster::{Cluster, accepted, str_bytes};
use crate::error::{Error, ErrorKind, Outcome, Reason};

/// The maximum number of filters per DeleteAcls request. The controller scans all ACLs for each
/// filter, and is blocked while it does.
const FILTERS_MAX: usize = 100;

/// Returns all ACLs of the cluster, sorted.
pub fn describe(cluster: &mut Cluster) -> Outcome<Vec<Acl>> {
    describe_on(cluster, None)
}

/// Like [`describe`], as far as one broker knows, if one is given.
pub fn describe_on(cluster: &mut Cluster, broker: Option<i32>) -> Outcome<Vec<Acl>> {
    let request = DescribeAclsRequest::default()
        .with_resource_type_filter(ANY)
        .with_resource_name_filter(None)
        .with_pattern_type_filter(ANY)
        .with_principal_filter(None)
        .with_host_filter(None)
        .with_operation(ANY)
        .with_permission_type(ANY);
    let response = match broker {
        Some(id) => cluster.on_broker(id, i16::MAX, |_| request)?,
        None => cluster.on_controller(|_| request)?,
    };
    accepted(
        "cannot list ACLs",
        response.error_code,
        response.error_message,
    )?;
    let acls = response.resources.iter().flat_map(|resource| {
        resource.acls.iter().map(|entry| {
            Some(Acl {
                resource_type: ResourceType::from_code(resource.resource_type)?,
                pattern_type: PatternType::from_code(resource.pattern_type)?,
                name: resource.resource_name.as_str().into(),
                principal: Principal(entry.principal.as_str().into()),
                host: entry.host.as_str().into(),
                operation: Operation::from_code(entry.operation)?,
                permission: Permission::from_code(entry.permission_type)?,
            })
        })
    });
    let mut acls = acls.collect::<Option<Vec<Acl>>>().ok_or_else(|| {
        let what = "the cluster has an ACL of an unknown kind";
        Error::new(Reason::BrokerError, ErrorKind::Other, what)
            .hint("use the tools that come with that cluster's release")
    })?;
    acls.sort();
    Ok(acls)
}

pub fn create(cluster: &mut Cluster, acls: &[Acl]) -> Outcome {
    let creations = acls.iter().map(|acl| {
        AclCreation::default()
            .with_resource_type(acl.resource_type as i8)
            .with_resource_pattern_type(acl.pattern_type as i8)
            .with_resource_name(str_bytes(&acl.name))
            .with_principal(str_bytes(&acl.principal.0))
            .with_host(str_bytes(&acl.host))
            .with_operation(acl.operation as i8)
            .with_permission_type(acl.permission as i8)
    });
    let request = CreateAclsRequest::default().with_creations(creations.collect());
    for one in cluster.on_controller(|_| request)?.results {
        accepted("cannot create the ACL", one.error_code, one.error_message)?;
    }
    Ok(())
}

pub fn delete(cluster: &mut Cluster, acls: &[Acl]) -> Outcome {
    for some in acls.chunks(FILTERS_MAX) {
        let filters = some.iter().map(|acl| {
            DeleteAclsFilter::default()
                .with_resource_type_filter(acl.resource_type as i8)
                .with_pattern_type_filter(acl.pattern_type as i8)
                .with_resource_name_filter(Some(str_bytes(&acl.name)))
                .with_principal_filter(Some(str_bytes(&acl.principal.0)))
                .with_host_filter(Some(str_bytes(&acl.host)))
                .with_operation(acl.operation as i8)
                .with_permission_type(acl.permission as i8)
        });
        let request = DeleteAclsRequest::default().with_filters(filters.collect());
        for one in cluster.on_controller(|_| request)?.filter_results {
            accepted("cannot delete the ACL", one.error_code, one.error_message)?;
        }
    }
    Ok(())
}
