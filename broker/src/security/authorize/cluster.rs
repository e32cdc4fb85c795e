//! Authorization guards for cluster-level requests: configurations, replicas, ACLs, users and
//! delegation tokens.

use std::collections::BTreeSet;

use ottla_protocol::error::ErrorCode;
use ottla_protocol::link::{self as links, CHECK_SUFFIX};
use ottla_protocol::messages as api;
use ottla_protocol::private_tags::AS_OWNER_TAG;
use ottla_protocol::private_tags::KEYS_TAG;
use ottla_security::acl::{self, CLUSTER, Operation, PatternType, Permission};

use super::topics::joins_link;
use super::{GuardOutcome, Requester, Right, actions, each, take_refused};
use crate::handlers::configs::resource::ResourceType;
use crate::security::audit::bounded;

/// Any client may list the brokers. The information requested through Ottla's private tagged fields
/// requires the Describe right, and starting the repair of a tier requires Alter.
pub(super) fn describe(
    requester: &Requester,
    [describe]: [Right; 1],
    request: &mut api::DescribeClusterRequest,
) -> GuardOutcome<api::DescribeClusterResponse> {
    let action = || actions::private_fields(request);
    if !request.unknown_tagged_fields.is_empty() && !requester.may_do(describe, CLUSTER, action) {
        request.unknown_tagged_fields.clear();
    }
    let alter = Right(Operation::Alter, describe.1);
    if actions::tier_repair(request).is_some_and(|it| !requester.may_do(alter, CLUSTER, || it)) {
        request.unknown_tagged_fields.clear();
    }
    GuardOutcome::Amend(Box::new(move |response, requester| {
        requester.narrow_cluster(&mut response.cluster_authorized_operations, describe);
    }))
}

/// Returns the right that the principal lacks for a config resource, if any.
fn lacking(
    requester: &Requester,
    [topic, group, cluster, link]: [Right; 4],
    resource_type: i8,
    name: &str,
    joins_link: bool,
    action: impl FnOnce() -> String,
) -> Option<Right> {
    let (right, name) = match ResourceType::from_wire(resource_type) {
        Some(ResourceType::Topic) if joins_link && requester.has(topic, name) => {
            requester.record_action(topic, name, true, action);
            let may_join = requester.may_do(link, CLUSTER, || actions::joining_link(name));
            return (!may_join).then_some(link);
        }
        Some(ResourceType::Topic) => (topic, name),
        Some(ResourceType::Group) => (group, name),
        None if resource_type == links::RESOURCE_TYPE && name.ends_with(CHECK_SUFFIX) => {
            (Right(Operation::Alter, acl::ResourceType::Cluster), CLUSTER)
        }
        None if resource_type == links::RESOURCE_TYPE => (link, CLUSTER),
        None if resource_type == ottla_protocol::owner::RESOURCE_TYPE => (link, CLUSTER),
        _ => (cluster, CLUSTER),
    };
    (!requester.may_do(right, name, action)).then_some(right)
}

/// Returns why the principal may not set this key of a link. A link copies ACLs and quotas with the
/// brokers' rights.
fn link_key_refusal(requester: &Requester, key: &str) -> Option<api::StrBytes> {
    let alter = |operation| Right(operation, acl::ResourceType::Cluster);
    let super_users = &requester.broker.config.rights.policy.super_users;
    let (right, message) = match key {
        links::ACLS if !super_users.contains(&requester.who.principal) => {
            let message = "not authorized: only a super user may make a link copy ACLs";
            (alter(Operation::Alter), message.into())
        }
        links::QUOTAS if !requester.has(alter(Operation::AlterConfigs), CLUSTER) => {
            let right = alter(Operation::AlterConfigs);
            (right, right.message())
        }
        _ => return None,
    };
    requester.record_action(right, CLUSTER, false, || format!("make a link copy {key}"));
    Some(message)
}

/// Removes the unauthorized resources from a config request and returns their error results. It is
/// a macro because the three config APIs have the same fields in different types.
macro_rules! take_refused_configs {
    (
        $requester:ident, $rights:ident, $request:ident, $verb:ident, $result:ty
        $(, $configs:ident)?
    ) => {
        take_refused(&mut $request.resources, |one| {
            let name = &one.resource_name;
            let joins = [$(one.$configs.iter().any(|set| {
                joins_link($requester, name, &set.name, set.value.as_deref())
            }))?].contains(&true);
            let keys = std::iter::empty()$(.chain(one.$configs.iter().map(|set| &*set.name)))?;
            let action = || actions::config(&$verb, one.resource_type, name, keys);
            let mut link_keys = std::iter::empty::<&str>()$(.chain(
                one.$configs.iter().filter(|set| set.value.is_some()).map(|set| &*set.name)
            ))?.filter(|_| one.resource_type == links::RESOURCE_TYPE);
            let (code, message) = match link_keys.find_map(|it| link_key_refusal($requester, it)) {
                Some(message) => (ErrorCode::CLUSTER_AUTHORIZATION_FAILED.0, message),
                None => lacking($requester, $rights, one.resource_type, name, joins, action)
                    .map(|right| (right.code(), right.message()))?,
            };
            let result = <$result>::default()
                .with_resource_type(one.resource_type)
                .with_resource_name(one.resource_name.clone())
                .with_error_code(code);
            Some(result.with_error_message(Some(message)))
        })
    };
}

pub(super) fn describe_configs(
    requester: &Requester,
    [topic, group, cluster]: [Right; 3],
    request: &mut api::DescribeConfigsRequest,
) -> GuardOutcome<api::DescribeConfigsResponse> {
    use api::describe_configs_response as response_types;
    let rights = [topic, group, cluster, cluster];
    let verb = actions::verb("read", false);
    let refused = take_refused_configs!(
        requester,
        rights,
        request,
        verb,
        response_types::DescribeConfigsResult
    );
    GuardOutcome::adding(refused, |response| &mut response.results)
}

pub(super) fn replace_configs(
    requester: &Requester,
    rights: [Right; 4],
    request: &mut api::AlterConfigsRequest,
) -> GuardOutcome<api::AlterConfigsResponse> {
    use api::alter_configs_response as response_types;
    let verb = actions::verb("replace", request.validate_only);
    let refused = take_refused_configs!(
        requester,
        rights,
        request,
        verb,
        response_types::AlterConfigsResourceResponse,
        configs
    );
    GuardOutcome::adding(refused, |response| &mut response.responses)
}

pub(super) fn alter_configs(
    requester: &Requester,
    rights: [Right; 4],
    request: &mut api::IncrementalAlterConfigsRequest,
) -> GuardOutcome<api::IncrementalAlterConfigsResponse> {
    use api::incremental_alter_configs_response as response_types;
    let verb = actions::verb("change", request.validate_only);
    let refused = take_refused_configs!(
        requester,
        rights,
        request,
        verb,
        response_types::AlterConfigsResourceResponse,
        configs
    );
    GuardOutcome::adding(refused, |response| &mut response.responses)
}

pub(super) fn move_replicas(
    requester: &Requester,
    [alter]: [Right; 1],
    request: &mut api::AlterReplicaLogDirsRequest,
) -> GuardOutcome<api::AlterReplicaLogDirsResponse> {
    use api::alter_replica_log_dirs_response as response_types;
    let refusal = requester.refusal_of_changes(alter, actions::log_dirs(request));
    GuardOutcome::unless(refusal, |code| {
        let topics = request.dirs.iter().flat_map(|dir| &dir.topics);
        let results = topics.map(|topic| {
            let partitions = each(&topic.partitions, |index| {
                response_types::AlterReplicaLogDirPartitionResult::default()
                    .with_partition_index(*index)
                    .with_error_code(code)
            });
            response_types::AlterReplicaLogDirTopicResult::default()
                .with_topic_name(topic.name.clone())
                .with_partitions(partitions)
        });
        api::AlterReplicaLogDirsResponse::default().with_results(results.collect())
    })
}

pub(super) fn elect_leaders(
    requester: &Requester,
    [alter]: [Right; 1],
    request: &mut api::ElectLeadersRequest,
) -> GuardOutcome<api::ElectLeadersResponse> {
    use api::elect_leaders_response as response_types;
    let refusal = requester.refusal_of_changes(alter, actions::elections(request));
    GuardOutcome::unless(refusal, |code| {
        let results = request.topic_partitions.iter().flatten().map(|topic| {
            let partitions = each(&topic.partitions, |index| {
                response_types::PartitionResult::default()
                    .with_partition_id(*index)
                    .with_error_code(code)
                    .with_error_message(None)
            });
            response_types::ReplicaElectionResult::default()
                .with_topic(topic.topic.clone())
                .with_partition_result(partitions)
        });
        // Version 0 has no top-level error code.
        api::ElectLeadersResponse::default()
            .with_error_code(if requester.version > 0 { code } else { 0 })
            .with_replica_election_results(results.collect())
    })
}

/// Formats an ACL or an ACL filter for the audit log.
fn acl_text(
    [permission, operation, resource, pattern]: [i8; 4],
    texts: [Option<&api::StrBytes>; 3],
) -> String {
    let words = [
        Permission::from_code(permission).map(Permission::name),
        Operation::from_code(operation).map(Operation::name),
        acl::ResourceType::from_code(resource).map(acl::ResourceType::name),
        PatternType::from_code(pattern).map(PatternType::name),
    ];
    let [permission, operation, resource, pattern] =
        words.map(|word| word.unwrap_or_else(|| "ANY".to_owned()));
    let [user, name, host] = texts.map(|text| text.map_or("ANY", |text| bounded(text)));
    format!("{permission} {user} {operation} on {resource} {pattern} {name} from {host}")
}

pub(super) fn create_acls(
    requester: &Requester,
    [alter]: [Right; 1],
    request: &mut api::CreateAclsRequest,
) -> GuardOutcome<api::CreateAclsResponse> {
    use api::create_acls_response as response_types;
    let details = request.creations.iter().map(|one| {
        acl_text(
            [
                one.permission_type,
                one.operation,
                one.resource_type,
                one.resource_pattern_type,
            ],
            [&one.principal, &one.resource_name, &one.host].map(Some),
        )
    });
    GuardOutcome::unless(requester.refusal_of_changes(alter, details), |code| {
        let result = response_types::AclCreationResult::default()
            .with_error_code(code)
            .with_error_message(Some(alter.message()));
        api::CreateAclsResponse::default().with_results(vec![result; request.creations.len()])
    })
}

pub(super) fn delete_acls(
    requester: &Requester,
    [alter]: [Right; 1],
    request: &mut api::DeleteAclsRequest,
) -> GuardOutcome<api::DeleteAclsResponse> {
    use api::delete_acls_response as response_types;
    let details = request.filters.iter().map(|one| {
        acl_text(
            [
                one.permission_type,
                one.operation,
                one.resource_type_filter,
                one.pattern_type_filter,
            ],
            [
                &one.principal_filter,
                &one.resource_name_filter,
                &one.host_filter,
            ]
            .map(Option::as_ref),
        )
    });
    GuardOutcome::unless(requester.refusal_of_changes(alter, details), |code| {
        let result = response_types::DeleteAclsFilterResult::default()
            .with_error_code(code)
            .with_error_message(Some(alter.message()));
        api::DeleteAclsResponse::default().with_filter_results(vec![result; request.filters.len()])
    })
}

pub(super) fn alter_quotas(
    requester: &Requester,
    [alter]: [Right; 1],
    request: &mut api::AlterClientQuotasRequest,
) -> GuardOutcome<api::AlterClientQuotasResponse> {
    use api::alter_client_quotas_response as response_types;
    let refusal = requester.refusal_of_changes(alter, actions::quotas(request));
    GuardOutcome::unless(refusal, |code| {
        let entries = each(&request.entries, |entry| {
            let entity = each(&entry.entity, |part| {
                response_types::EntityData::default()
                    .with_entity_type(part.entity_type.clone())
                    .with_entity_name(part.entity_name.clone())
            });
            response_types::EntryData::default()
                .with_entity(entity)
                .with_error_code(code)
                .with_error_message(Some(alter.message()))
        });
        api::AlterClientQuotasResponse::default().with_entries(entries)
    })
}

/// Reading a user's stored SCRAM keys requires ClusterAction, because the keys allow guessing the
/// password and impersonating a broker to that user.
pub(super) fn describe_users(
    requester: &Requester,
    [describe, as_broker]: [Right; 2],
    request: &mut api::DescribeUserScramCredentialsRequest,
) -> GuardOutcome<api::DescribeUserScramCredentialsResponse> {
    let wants_keys = request.unknown_tagged_fields.contains_key(&KEYS_TAG);
    let (right, action) = if wants_keys {
        (as_broker, "read the stored keys of users")
    } else {
        (describe, "list users")
    };
    let is_allowed = requester.may_do(right, CLUSTER, || action.to_owned());
    GuardOutcome::unless((!is_allowed).then(|| right.error()), |code| {
        api::DescribeUserScramCredentialsResponse::default()
            .with_error_code(code)
            .with_error_message(Some(right.message()))
    })
}

pub(super) fn alter_users(
    requester: &Requester,
    [alter, as_broker]: [Right; 2],
    request: &mut api::AlterUserScramCredentialsRequest,
) -> GuardOutcome<api::AlterUserScramCredentialsResponse> {
    use api::alter_user_scram_credentials_response as response_types;
    let deleted = request.deletions.iter().map(|one| ("delete", &one.name));
    let set = request.upsertions.iter().map(|one| ("set", &one.name));
    let details = deleted
        .chain(set)
        .map(|(verb, name)| format!("{verb} a password of {}", bounded(name)));
    let mut given = request.upsertions.iter();
    let has_keys = given.any(|one| one.unknown_tagged_fields.contains_key(&KEYS_TAG));
    let right = if has_keys && !requester.has(as_broker, CLUSTER) {
        as_broker
    } else {
        alter
    };
    GuardOutcome::unless(requester.refusal_of_changes(right, details), |code| {
        let mut users = BTreeSet::from_iter(request.deletions.iter().map(|one| &one.name));
        users.extend(request.upsertions.iter().map(|one| &one.name));
        let results = users.into_iter().map(|user| {
            response_types::AlterUserScramCredentialsResult::default()
                .with_user(user.clone())
                .with_error_code(code)
                .with_error_message(Some(right.message()))
        });
        api::AlterUserScramCredentialsResponse::default().with_results(results.collect())
    })
}

/// Only an administrator may expire a token in the name of its owner.
pub(super) fn expire_token(
    requester: &Requester,
    [alter]: [Right; 1],
    request: &mut api::ExpireDelegationTokenRequest,
) -> GuardOutcome<api::ExpireDelegationTokenResponse> {
    let action = || "expire the delegation token of another user".to_owned();
    let is_refused = request.unknown_tagged_fields.contains_key(&AS_OWNER_TAG)
        && !requester.may_do(alter, CLUSTER, action);
    GuardOutcome::unless(is_refused.then(|| alter.error()), |code| {
        api::ExpireDelegationTokenResponse::default().with_error_code(code)
    })
}

/// A principal needs no right to create a delegation token for itself.
pub(super) fn create_token(
    requester: &Requester,
    [create]: [Right; 1],
    request: &mut api::CreateDelegationTokenRequest,
) -> GuardOutcome<api::CreateDelegationTokenResponse> {
    let own = &*requester.who.principal.0;
    let kind = request.owner_principal_type.as_deref().unwrap_or_default();
    let owner = match request.owner_principal_name.as_deref() {
        None | Some("") => own.to_owned(),
        Some(name) => format!("{kind}:{name}"),
    };
    if requester.record(
        create,
        &owner,
        owner == own || requester.has(create, &owner),
    ) {
        GuardOutcome::Pass
    } else {
        GuardOutcome::Refuse(
            api::CreateDelegationTokenResponse::default()
                .with_error_code(create.code())
                .with_principal_type(request.owner_principal_type.take().unwrap_or_default())
                .with_principal_name(request.owner_principal_name.take().unwrap_or_default()),
        )
    }
}

/// The owner, requester and renewers of a delegation token need no right to describe it.
pub(super) fn describe_tokens(
    requester: &Requester,
    [of_token, of_owner, alter]: [Right; 3],
    request: &mut api::DescribeDelegationTokenRequest,
) -> GuardOutcome<api::DescribeDelegationTokenResponse> {
    // Whoever deletes a user must see all of its tokens, and could grant that right anyway.
    let action = || "list the delegation tokens of other users".to_owned();
    if request.unknown_tagged_fields.contains_key(&AS_OWNER_TAG)
        && requester.may_do(alter, CLUSTER, action)
    {
        return GuardOutcome::Pass;
    }
    GuardOutcome::Amend(Box::new(move |response, requester| {
        let is_own = |kind: &str, name: &str| {
            requester.who.principal.0.split_once(':') == Some((kind, name))
        };
        response.tokens.retain(|token| {
            let kind = &*token.principal_type;
            let name = &*token.principal_name;
            is_own(kind, name)
                || is_own(
                    &token.token_requester_principal_type,
                    &token.token_requester_principal_name,
                )
                || token
                    .renewers
                    .iter()
                    .any(|one| is_own(&one.principal_type, &one.principal_name))
                || requester.may_already(of_token, &token.token_id)
                || requester.may_already(of_owner, &format!("{kind}:{name}"))
        });
    }))
}
