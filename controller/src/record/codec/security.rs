//! The binary encoding of ACL, SCRAM user, token and quota records.

use ottla_security::acl::{Acl, Operation, PatternType, Permission, ResourceType};
use ottla_security::credential::{DelegationToken, ScramCredential, ScramMechanism};
use ottla_security::quota::{Entity, Kind, Part};
use ottla_security::{Principal, Secret};

use super::field::{Field, Reader, RecordError, put, put_bytes, struct_fields};
use super::{ACL, QUOTA, RECORD_VERSION, REMOVE_ACL, SCRAM, TOKEN};
use crate::record::SecurityRecord;

pub(super) fn encode(out: &mut Vec<u8>, record: &SecurityRecord) {
    match record {
        SecurityRecord::Acl(acl) => put!(out, ACL, acl),
        SecurityRecord::RemoveAcl(acl) => put!(out, REMOVE_ACL, acl),
        SecurityRecord::Scram(user, mechanism, credential) => {
            put!(out, SCRAM, user, mechanism, credential)
        }
        SecurityRecord::Token(id, token) => put!(out, TOKEN, id, token),
        SecurityRecord::Quota(entity, kind, rate) => {
            let bits = rate.map(|rate| rate.per_second().to_bits());
            put!(out, QUOTA, entity, kind, bits);
        }
    }
}

pub(super) fn decode(r: &mut Reader<'_>, record_type: u8) -> Result<SecurityRecord, RecordError> {
    Ok(match record_type {
        ACL => SecurityRecord::Acl(r.read()?),
        REMOVE_ACL => SecurityRecord::RemoveAcl(r.read()?),
        SCRAM => SecurityRecord::Scram(r.read()?, r.read()?, r.read()?),
        TOKEN => SecurityRecord::Token(r.read()?, r.read()?),
        QUOTA => {
            let entity = r.read()?;
            let kind: Kind = r.read()?;
            let bits: Option<u64> = r.read()?;
            let rate = bits.map(|bits| kind.rate(f64::from_bits(bits))).transpose();
            let rate = rate.or(Err(RecordError::InvalidValue("rate")))?;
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

struct_fields! {
    Principal { 0 }
    Acl { resource_type, pattern_type, name, principal, host, operation, permission }
    ScramCredential { salt, stored_key, server_key, iterations }
    DelegationToken { owner, requester, renewers, issued_ms, expiry_ms, max_ms }
    Entity { user, client_id, ip }
}

/// Implements [`Field`] for enums that are stored as their one-byte code. `$what` names the enum in
/// errors.
macro_rules! code_fields {
    ($($name:ident: $what:literal,)+) => {$(
        impl Field for $name {
            fn write_to(&self, out: &mut Vec<u8>) {
                out.push(*self as u8);
            }

            fn read_from(r: &mut Reader<'_>) -> Result<Self, RecordError> {
                let code = r.read::<u8>()?.cast_signed();
                $name::from_code(code).ok_or(RecordError::InvalidValue($what))
            }
        }
    )+};
}
code_fields! {
    ResourceType: "resource type",
    PatternType: "pattern type",
    Operation: "operation",
    Permission: "permission",
    ScramMechanism: "mechanism",
    Kind: "quota",
}

impl Field for Secret {
    fn write_to(&self, out: &mut Vec<u8>) {
        put_bytes(out, self.expose());
    }

    fn read_from(r: &mut Reader<'_>) -> Result<Self, RecordError> {
        r.byte_string().map(Secret::new)
    }
}

impl Field for Part {
    fn write_to(&self, out: &mut Vec<u8>) {
        match self {
            Part::Absent => out.push(0),
            Part::Default => out.push(1),
            Part::Named(name) => put!(out, 2u8, name),
        }
    }

    fn read_from(r: &mut Reader<'_>) -> Result<Self, RecordError> {
        match r.read::<u8>()? {
            0 => Ok(Part::Absent),
            1 => Ok(Part::Default),
            2 => Ok(Part::Named(r.read()?)),
            _ => Err(RecordError::InvalidValue("entity")),
        }
    }
}
