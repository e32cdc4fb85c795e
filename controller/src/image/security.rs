//! Applies ACL, SCRAM user, token and quota records to an image, and converts that state back to
//! records.

use std::sync::Arc;

use super::MetadataImage;
use crate::record::{MetadataRecord, SecurityRecord};

pub(super) fn apply(image: &mut MetadataImage, record: SecurityRecord) {
    match record {
        SecurityRecord::Acl(acl) => Arc::make_mut(&mut image.acls).insert(acl),
        SecurityRecord::RemoveAcl(acl) => Arc::make_mut(&mut image.acls).remove(&acl),
        SecurityRecord::Scram(user, mechanism, credential) => {
            let users = &mut Arc::make_mut(&mut image.credentials).scram;
            let own = users.entry(Arc::clone(&user)).or_default();
            match credential {
                Some(credential) => own.insert(mechanism, credential),
                None => own.remove(&mechanism),
            };
            if own.is_empty() {
                users.remove(&user);
            }
        }
        SecurityRecord::Token(id, token) => {
            let tokens = &mut Arc::make_mut(&mut image.credentials).tokens;
            match token {
                Some(token) => tokens.insert(id, token),
                None => tokens.remove(&id),
            };
        }
        SecurityRecord::Quota(entity, kind, rate) => {
            Arc::make_mut(&mut image.quotas).set(&entity, kind, rate);
        }
    }
}

pub(super) fn snapshot(image: &MetadataImage, records: &mut Vec<MetadataRecord>) {
    let mut push = |record| records.push(MetadataRecord::Security(record));
    for acl in image.acls.iter() {
        push(SecurityRecord::Acl(acl.clone()));
    }
    for (user, own) in &image.credentials.scram {
        for (mechanism, credential) in own {
            push(SecurityRecord::Scram(
                Arc::clone(user),
                *mechanism,
                Some(credential.clone()),
            ));
        }
    }
    for (id, token) in &image.credentials.tokens {
        push(SecurityRecord::Token(Arc::clone(id), Some(token.clone())));
    }
    for (entity, rates) in image.quotas.iter() {
        for (kind, rate) in rates {
            push(SecurityRecord::Quota(entity.clone(), *kind, Some(*rate)));
        }
    }
}
