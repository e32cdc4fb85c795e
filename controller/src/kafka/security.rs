//! Decodes Kafka's records for ACLs, SCRAM credentials, delegation tokens and quotas, and
//! accumulates their state.

use std::collections::{BTreeMap, BTreeSet};

use ottla_protocol::error::DecodeError;
use ottla_protocol::types::TopicId;
use ottla_protocol::wire::Reader;
use ottla_security::acl::{Acl, Operation, PatternType, Permission, ResourceType};
use ottla_security::credential::{DelegationToken, ScramCredential, ScramMechanism};
use ottla_security::quota::Entity;
use ottla_security::{Principal, Secret};

use super::Adopted;
use super::record::{KafkaRecordError, list};
use crate::image::MetadataImage;
use crate::record::{MetadataRecord, SecurityRecord};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Change {
    /// Adds an ACL, or removes it if `None`. Kafka identifies ACLs by id.
    Acl(TopicId, Option<Acl>),
    Ours(SecurityRecord),
    /// A quota that Ottla does not support, such as one for a host name.
    Unsupported {
        what: String,
        is_set: bool,
    },
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Security {
    acls: BTreeMap<TopicId, Option<Acl>>,
    records: Vec<SecurityRecord>,
    unsupported: BTreeSet<String>,
}

impl Security {
    pub(super) fn apply(&mut self, change: Change) {
        match change {
            Change::Acl(id, acl) => drop(self.acls.insert(id, acl)),
            Change::Ours(record) => self.records.push(record),
            Change::Unsupported { what, is_set } => {
                self.unsupported.remove(&what);
                self.unsupported.extend(is_set.then_some(what));
            }
        }
    }

    /// Replays the records, so that deleted credentials are gone.
    pub(super) fn image(&self) -> MetadataImage {
        let acls = self
            .acls
            .values()
            .flatten()
            .cloned()
            .map(SecurityRecord::Acl);
        let mut image = MetadataImage::empty();
        for record in acls.chain(self.records.iter().cloned()) {
            image.apply(&MetadataRecord::Security(record));
        }
        image
    }

    pub(super) fn adopt(&self, leave_out: bool, adopted: &mut Adopted) {
        let image = self.image();
        adopted.records.extend(image.snapshot());
        if image.acls.iter().next().is_some() {
            let note = "the ACLs protect nothing unless authorizer.class.name is set, as in Kafka";
            adopted.notes.push(note.to_owned());
        }
        let messages = if leave_out {
            &mut adopted.notes
        } else {
            &mut adopted.refusals
        };
        messages.extend(self.unsupported.iter().cloned());
    }
}

pub(super) fn decode(
    key: u32,
    version: u32,
    body: &mut Reader<'_>,
) -> Result<Change, KafkaRecordError> {
    Ok(match (key, version) {
        (_, 1..) => return Err(KafkaRecordError::Version { key, version }),
        (10, _) => Change::Ours(token(body)?),
        (26, _) => Change::Ours(SecurityRecord::Token(body.string(true)?.into(), None)),
        (11 | 22, _) => {
            let user = body.string(true)?;
            let mechanism = coded(body, ScramMechanism::from_code)?;
            let credential = (key == 11).then(|| credential(body)).transpose()?;
            Change::Ours(SecurityRecord::Scram(user.into(), mechanism, credential))
        }
        (14, _) => quota(body)?,
        (18, _) => Change::Acl(body.topic_id()?, Some(acl(body)?)),
        (19, _) => Change::Acl(body.topic_id()?, None),
        _ => return Err(KafkaRecordError::Unknown(key)),
    })
}

fn coded<T>(body: &mut Reader<'_>, from_code: fn(i8) -> Option<T>) -> Result<T, KafkaRecordError> {
    let code = body.i8()?;
    from_code(code).ok_or(KafkaRecordError::Code(code))
}

fn principal(body: &mut Reader<'_>) -> Result<Principal, DecodeError> {
    Ok(Principal(body.string(true)?.into()))
}

fn acl(body: &mut Reader<'_>) -> Result<Acl, KafkaRecordError> {
    Ok(Acl {
        resource_type: coded(body, ResourceType::from_code)?,
        name: body.string(true)?.into(),
        pattern_type: coded(body, PatternType::from_code)?,
        principal: principal(body)?,
        host: body.string(true)?.into(),
        operation: coded(body, Operation::from_code)?,
        permission: coded(body, Permission::from_code)?,
    })
}

fn credential(body: &mut Reader<'_>) -> Result<ScramCredential, DecodeError> {
    let mut bytes = || list(body, 1, Reader::u8).map(Option::unwrap_or_default);
    Ok(ScramCredential {
        salt: bytes()?,
        stored_key: Secret::new(bytes()?),
        server_key: Secret::new(bytes()?),
        iterations: body.i32()?.unsigned_abs(),
    })
}

fn token(body: &mut Reader<'_>) -> Result<SecurityRecord, DecodeError> {
    let token = DelegationToken {
        owner: principal(body)?,
        requester: principal(body)?,
        renewers: list(body, 1, principal)?.unwrap_or_default(),
        issued_ms: body.i64()?,
        max_ms: body.i64()?,
        expiry_ms: body.i64()?,
    };
    Ok(SecurityRecord::Token(
        body.string(true)?.into(),
        Some(token),
    ))
}

fn quota(body: &mut Reader<'_>) -> Result<Change, DecodeError> {
    let pairs = list(body, 3, |body| {
        let pair = (body.string(true)?, body.nullable_string(true)?);
        body.skip_tagged_fields().map(|()| pair)
    })?;
    let key = body.string(true)?;
    let value = f64::from_bits(body.i64()?.cast_unsigned());
    let is_set = body.u8()? == 0;
    let ours = Entity::parse(pairs.unwrap_or_default()).and_then(|entity| {
        let kind = entity.kind(key)?;
        let rate = is_set.then(|| kind.rate(value)).transpose()?;
        Ok(Change::Ours(SecurityRecord::Quota(entity, kind, rate)))
    });
    Ok(ours.unwrap_or_else(|error| {
        let what = format!("a quota {key} would be lost: {error}");
        Change::Unsupported { what, is_set }
    }))
}
