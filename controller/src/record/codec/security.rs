//! The binary encoding of ACL, SCRAM user, token and quota records.

use ottla_security::acl::{Acl, Operation, PatternType, Permission, ResourceType};
use ottla_security::credential::{DelegationToken, ScramCredential, ScramMechanism};
use ottla_security::quota::{Entity, Kind, Part};
use ottla_security::{Principal, Secret};

use super::{
    ACL, QUOTA, RECORD_VERSION, REMOVE_ACL, Reader, RecordError, SCRAM, TOKEN, put_option, put_str,
    put_varint,
};
use crate::record::SecurityRecord;

pub(super) fn encode(out: &mut Vec<u8>, record: &SecurityRecord) {
    match record {
        SecurityRecord::Acl(acl) => put_acl(out, ACL, acl),
        SecurityRecord::RemoveAcl(acl) => put_acl(out, REMOVE_ACL, acl),
        SecurityRecord::Scram(user, mechanism, credential) => {
            out.push(SCRAM);
            put_str(out, user);
            out.push(*mechanism as u8);
            put_option(out, credential.as_ref(), put_credential);
        }
        SecurityRecord::Token(id, token) => {
            out.push(TOKEN);
            put_str(out, id);
            put_option(out, token.as_ref(), put_token);
        }
        SecurityRecord::Quota(entity, kind, rate) => {
            out.push(QUOTA);
            for part in [&entity.user, &entity.client_id, &entity.ip] {
                put_part(out, part);
            }
            out.push(*kind as u8);
            put_option(out, *rate, |out, rate| {
                out.extend(rate.per_second().to_be_bytes())
            });
        }
    }
}

pub(super) fn decode(r: &mut Reader<'_>, record_type: u8) -> Result<SecurityRecord, RecordError> {
    Ok(match record_type {
        ACL => SecurityRecord::Acl(acl(r)?),
        REMOVE_ACL => SecurityRecord::RemoveAcl(acl(r)?),
        SCRAM => {
            let (user, mechanism) = (r.str()?, coded(r, "mechanism", ScramMechanism::from_code)?);
            SecurityRecord::Scram(user, mechanism, r.option(credential)?)
        }
        TOKEN => SecurityRecord::Token(r.str()?, r.option(token)?),
        QUOTA => {
            let entity = Entity {
                user: part(r)?,
                client_id: part(r)?,
                ip: part(r)?,
            };
            let kind = coded(r, "quota", Kind::from_code)?;
            let rate = r
                .option(Reader::u64)?
                .map(|bits| kind.rate(f64::from_bits(bits)));
            let rate = rate
                .transpose()
                .or(Err(RecordError::InvalidValue("rate")))?;
            SecurityRecord::Quota(entity, kind, rate)
        }
        _ => {
            return Err(RecordError::UnknownRecord {
                record_type,
                version: RECORD_VERSION,
            });
        }
    })
}

fn coded<T>(
    r: &mut Reader<'_>,
    what: &'static str,
    from_code: fn(i8) -> Option<T>,
) -> Result<T, RecordError> {
    from_code(r.u8()?.cast_signed()).ok_or(RecordError::InvalidValue(what))
}

fn put_acl(out: &mut Vec<u8>, record_type: u8, acl: &Acl) {
    out.extend([record_type, acl.resource_type as u8, acl.pattern_type as u8]);
    for text in [&acl.name, &acl.principal.0, &acl.host] {
        put_str(out, text);
    }
    out.extend([acl.operation as u8, acl.permission as u8]);
}

fn acl(r: &mut Reader<'_>) -> Result<Acl, RecordError> {
    Ok(Acl {
        resource_type: coded(r, "resource type", ResourceType::from_code)?,
        pattern_type: coded(r, "pattern type", PatternType::from_code)?,
        name: r.str()?,
        principal: Principal(r.str()?),
        host: r.str()?,
        operation: coded(r, "operation", Operation::from_code)?,
        permission: coded(r, "permission", Permission::from_code)?,
    })
}

fn put_credential(out: &mut Vec<u8>, one: &ScramCredential) {
    for bytes in [&*one.salt, one.stored_key.expose(), one.server_key.expose()] {
        put_varint(out, bytes.len() as u64);
        out.extend_from_slice(bytes);
    }
    out.extend(one.iterations.to_be_bytes());
}

fn credential(r: &mut Reader<'_>) -> Result<ScramCredential, RecordError> {
    let mut bytes = || r.count(1).and_then(|length| r.take(length));
    Ok(ScramCredential {
        salt: bytes()?.to_vec(),
        stored_key: Secret::new(bytes()?),
        server_key: Secret::new(bytes()?),
        iterations: u32::from_be_bytes(r.array()?),
    })
}

fn put_token(out: &mut Vec<u8>, token: &DelegationToken) {
    put_str(out, &token.owner.0);
    put_str(out, &token.requester.0);
    put_varint(out, token.renewers.len() as u64);
    for renewer in &token.renewers {
        put_str(out, &renewer.0);
    }
    for time_ms in [token.issued_ms, token.expiry_ms, token.max_ms] {
        out.extend(time_ms.to_be_bytes());
    }
}

fn token(r: &mut Reader<'_>) -> Result<DelegationToken, RecordError> {
    Ok(DelegationToken {
        owner: Principal(r.str()?),
        requester: Principal(r.str()?),
        renewers: (0..r.count(1)?)
            .map(|_| r.str().map(Principal))
            .collect::<Result<_, _>>()?,
        issued_ms: r.i64()?,
        expiry_ms: r.i64()?,
        max_ms: r.i64()?,
    })
}

fn put_part(out: &mut Vec<u8>, part: &Part) {
    match part {
        Part::Absent => out.push(0),
        Part::Default => out.push(1),
        Part::Named(name) => {
            out.push(2);
            put_str(out, name);
        }
    }
}

fn part(r: &mut Reader<'_>) -> Result<Part, RecordError> {
    match r.u8()? {
        0 => Ok(Part::Absent),
        1 => Ok(Part::Default),
        2 => Ok(Part::Named(r.str()?)),
        _ => Err(RecordError::InvalidValue("entity")),
    }
}
