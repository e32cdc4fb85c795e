//! Describes and alters client quotas.

use ottla_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use ottla_protocol::messages::{AlterClientQuotasRequest, DescribeClientQuotasRequest};
use ottla_security::quota::{ENTITY_TYPES, Entity, Part};
use serde::{Deserialize, Serialize};

use crate::cluster::{Cluster, accepted, str_bytes};
use crate::error::Outcome;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Quota {
    pub entity: Entity,
    pub key: String,
    pub value: f64,
}

pub fn all(cluster: &mut Cluster) -> Outcome<Vec<Quota>> {
    let response = cluster.on_controller(|_| DescribeClientQuotasRequest::default())?;
    accepted(
        "cannot list quotas",
        response.error_code,
        response.error_message,
    )?;
    let mut all = Vec::new();
    for entry in response.entries.unwrap_or_default() {
        // Do not validate the entity: Kafka also allows quotas for host names.
        let [user, client_id, ip] = ENTITY_TYPES.map(|wanted| {
            let part = entry
                .entity
                .iter()
                .find(|part| &*part.entity_type == wanted);
            match part.map(|part| part.entity_name.as_deref()) {
                None => Part::Absent,
                Some(None) => Part::Default,
                Some(Some(name)) => Part::Named(name.into()),
            }
        });
        let entity = Entity {
            user,
            client_id,
            ip,
        };
        all.extend(entry.values.iter().map(|one| Quota {
            entity: entity.clone(),
            key: one.key.to_string(),
            value: one.value,
        }));
    }
    all.sort_by_key(|one| (one.entity.clone(), one.key.clone()));
    Ok(all)
}

pub fn alter(cluster: &mut Cluster, entity: &Entity, quotas: &[Quota], remove: bool) -> Outcome {
    let values = quotas
        .iter()
        .map(|one| (one.key.as_str(), (!remove).then_some(one.value)));
    change(cluster, entity, values)
}

/// Sets quotas of an entity, and removes those without a value, in one request.
pub fn change<'a>(
    cluster: &mut Cluster,
    entity: &Entity,
    values: impl IntoIterator<Item = (&'a str, Option<f64>)>,
) -> Outcome {
    let parts = entity.pairs().map(|(entity_type, name)| {
        EntityData::default()
            .with_entity_type(str_bytes(entity_type))
            .with_entity_name(name.map(str_bytes))
    });
    let ops = values.into_iter().map(|(key, value)| {
        OpData::default()
            .with_key(str_bytes(key))
            .with_value(value.unwrap_or_default())
            .with_remove(value.is_none())
    });
    let entry = EntryData::default()
        .with_entity(parts.collect())
        .with_ops(ops.collect());
    let request = AlterClientQuotasRequest::default().with_entries(vec![entry]);
    for one in cluster.on_controller(|_| request)?.entries {
        accepted("cannot change quotas", one.error_code, one.error_message)?;
    }
    Ok(())
}
