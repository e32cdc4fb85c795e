//! DescribeClientQuotas and AlterClientQuotas.

use std::collections::{BTreeMap, BTreeSet};

use ottla_controller::command::SecurityChange;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::alter_client_quotas_request::EntryData;
use ottla_protocol::messages::describe_client_quotas_request::ComponentData;
use ottla_protocol::messages::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, DescribeClientQuotasRequest,
    DescribeClientQuotasResponse, alter_client_quotas_response as altered,
    describe_client_quotas_response as described,
};
use ottla_security::quota::{Entity, Kind, QuotaError, Rate};

use super::change::{storable, submit};
use crate::broker::Cluster;
use crate::errors::Failure;
use crate::handlers::wire::{code_and_message, text};
use crate::request::context::RequestContext;
use crate::request::reply::Reply;

const MATCH_NAME: i8 = 0;
const MATCH_DEFAULT: i8 = 1;
const MATCH_ANY: i8 = 2;

pub fn describe(
    cluster: Cluster<'_>,
    _ctx: &RequestContext<'_>,
    request: DescribeClientQuotasRequest,
) -> Reply<DescribeClientQuotasResponse> {
    let checked = check_components(&request.components);
    let mut response = DescribeClientQuotasResponse::default();
    (response.error_code, response.error_message) = code_and_message(&checked);
    let image = cluster.metadata.image();
    let found = image.quotas.iter().filter(|(entity, _)| {
        let has_more = entity.pairs().count() > request.components.len();
        !(request.strict && has_more) && request.components.iter().all(|asked| has(entity, asked))
    });
    Reply::Now(response.with_entries(checked.is_ok().then(|| found.map(entry).collect())))
}

fn check_components(components: &[ComponentData]) -> Result<(), Failure> {
    match Entity::parse(components.iter().map(|one| (&*one.entity_type, None))) {
        Err(error @ QuotaError::EntityType(_)) => {
            return Err(Failure::new(
                ErrorCode::UNSUPPORTED_VERSION,
                error.to_string(),
            ));
        }
        Err(error) if !components.is_empty() => {
            let message = format!("Invalid entity filter component combination. {error}");
            return Err(Failure::invalid_request(message));
        }
        _ => {}
    }
    components
        .iter()
        .try_for_each(|one| match (one.match_type, &one._match) {
            (MATCH_NAME, Some(_)) | (MATCH_DEFAULT | MATCH_ANY, None) => Ok(()),
            _ => Err(Failure::invalid_request(
                "match type 0 (exact) requires a name; match types 1 (default) and 2 \
                 (any) must not have one",
            )),
        })
}

fn has(entity: &Entity, asked: &ComponentData) -> bool {
    if asked.match_type == MATCH_ANY {
        return entity.pairs().any(|pair| pair.0 == &*asked.entity_type);
    }
    // Parse the entity before comparing, because an IP address can be written in several ways.
    let asked = Entity::parse([(&*asked.entity_type, asked._match.as_deref())]);
    asked.is_ok_and(|asked| entity.pairs().any(|pair| asked.pairs().eq([pair])))
}

fn entry((entity, rates): (&Entity, &BTreeMap<Kind, Rate>)) -> described::EntryData {
    let parts = entity.pairs().map(|(entity_type, name)| {
        described::EntityData::default()
            .with_entity_type(text(entity_type))
            .with_entity_name(name.map(text))
    });
    let values = rates.iter().map(|(kind, rate)| {
        described::ValueData::default()
            .with_key(text(kind.key()))
            .with_value(rate.per_second())
    });
    described::EntryData::default()
        .with_entity(parts.collect())
        .with_values(values.collect())
}

pub fn alter(
    _cluster: Cluster<'_>,
    ctx: &RequestContext<'_>,
    request: AlterClientQuotasRequest,
) -> Reply<AlterClientQuotasResponse> {
    let mut seen = BTreeSet::new();
    let checked = request.entries.iter().map(|asked| change(asked, &mut seen));
    let told: Reply<Vec<_>> = if request.validate_only {
        Reply::Now(checked.map(|one| code_and_message(&one)).collect())
    } else {
        submit(ctx, checked).map(|all| all.iter().map(code_and_message).collect())
    };
    told.map(|told| {
        let entries = request
            .entries
            .into_iter()
            .zip(told)
            .map(|(asked, (code, message))| {
                let entity = asked.entity.into_iter().map(|part| {
                    altered::EntityData::default()
                        .with_entity_type(part.entity_type)
                        .with_entity_name(part.entity_name)
                });
                altered::EntryData::default()
                    .with_error_code(code)
                    .with_error_message(message)
                    .with_entity(entity.collect())
            });
        AlterClientQuotasResponse::default().with_entries(entries.collect())
    })
}

fn change(asked: &EntryData, seen: &mut BTreeSet<Entity>) -> Result<SecurityChange, Failure> {
    let parts = asked.entity.iter();
    let entity =
        Entity::parse(parts.map(|part| (&*part.entity_type, part.entity_name.as_deref())))?;
    for name in entity.pairs().filter_map(|(_, name)| name) {
        storable(name)?;
    }
    if !seen.insert(entity.clone()) {
        return Err(Failure::invalid_request(
            "the quota entity appears more than once in the request",
        ));
    }
    let mut rates = BTreeMap::new();
    for op in &asked.ops {
        let kind = match entity.kind(&op.key) {
            // Removing a key that cannot be set is a no-op.
            Err(_) if op.remove => continue,
            kind => kind?,
        };
        let rate = (!op.remove).then(|| kind.rate(op.value)).transpose()?;
        if rates.insert(kind, rate).is_some() {
            return Err(Failure::invalid_request(format!(
                "quota key {} appears more than once for the entity",
                kind.key()
            )));
        }
    }
    let rates = rates.into_iter().collect();
    Ok(SecurityChange::Quotas { entity, rates })
}
