//! Changes to ACLs, SCRAM users, delegation tokens and quotas. Each change of a command is decided
//! independently against the same image, so two filters that match the same ACL both report it, as
//! in Kafka.

use std::sync::Arc;

use ottla_security::credential::DelegationToken;

use super::Decision;
use crate::command::{CommandReply, SecurityChange, SecurityChanged, SecurityError};
use crate::image::MetadataImage;
use crate::record::{MetadataRecord, SecurityRecord};

const CHANGES_MAX: usize = 10_000;
const TOO_MANY: SecurityError = SecurityError::TooManyChanges { max: CHANGES_MAX };
/// The number of tokens is limited because any user may create tokens and every node stores all of
/// them.
const TOKENS_MAX: usize = 10_000;
const TOKENS_PER_REQUESTER_MAX: usize = 1_000;

pub(super) fn alter(image: &MetadataImage, changes: &[SecurityChange], now_ms: i64) -> Decision {
    let mut records = Vec::new();
    let results = changes.iter().map(|change| match changes.len() {
        ..=CHANGES_MAX => one(image, change.clone(), now_ms, &mut records),
        _ => Err(TOO_MANY),
    });
    let reply = CommandReply::SecurityAltered(results.collect());
    let records = records.into_iter().map(MetadataRecord::Security).collect();
    Decision { records, reply }
}

fn one(
    image: &MetadataImage,
    change: SecurityChange,
    now_ms: i64,
    records: &mut Vec<SecurityRecord>,
) -> Result<SecurityChanged, SecurityError> {
    let mut changed = SecurityChanged::default();
    match change {
        SecurityChange::CreateAcl(acl) if image.acls.contains(&acl) => {}
        SecurityChange::CreateAcl(acl) => records.push(SecurityRecord::Acl(acl)),
        SecurityChange::DeleteAcls(filter) => {
            let matching = || image.acls.iter().filter(|acl| filter.matches(acl));
            if records.len() + matching().count() > CHANGES_MAX {
                return Err(TOO_MANY);
            }
            changed.deleted_acls = matching().cloned().collect();
            records.extend(
                changed
                    .deleted_acls
                    .iter()
                    .cloned()
                    .map(SecurityRecord::RemoveAcl),
            );
        }
        SecurityChange::Scram {
            user,
            mechanism,
            credential,
        } => {
            let known = image.credentials.scram.get(&user);
            if credential.is_none() && !known.is_some_and(|all| all.contains_key(&mechanism)) {
                return Err(SecurityError::NoCredential);
            }
            records.push(SecurityRecord::Scram(user, mechanism, credential));
        }
        SecurityChange::CreateToken { id, token } => {
            records.extend(make_room(image, &token, now_ms)?);
            records.push(SecurityRecord::Token(id, Some(token)));
        }
        SecurityChange::ExpireToken { id, by, period_ms } => {
            let known = image.credentials.tokens.get(&id);
            let mut token = known.ok_or(SecurityError::NoToken)?.clone();
            if !token.is_managed_by(&by) {
                return Err(SecurityError::NotARenewer);
            }
            if period_ms >= 0 && token.is_expired(now_ms) {
                return Err(SecurityError::TokenExpired);
            }
            token.expiry_ms = now_ms.saturating_add(period_ms.max(0)).min(token.max_ms);
            changed.expiry_ms = Some(token.expiry_ms);
            records.push(SecurityRecord::Token(id, (period_ms >= 0).then_some(token)));
        }
        SecurityChange::Quotas { entity, mut rates } => {
            rates.retain(|(kind, rate)| image.quotas.get(&entity, *kind) != *rate);
            let record = |(kind, rate)| SecurityRecord::Quota(entity.clone(), kind, rate);
            records.extend(rates.into_iter().map(record));
        }
    }
    Ok(changed)
}

/// Returns the records that remove expired tokens, and checks the token limits. Expired tokens are
/// removed when a new one is created, so no timer is needed.
fn make_room(
    image: &MetadataImage,
    new: &DelegationToken,
    now_ms: i64,
) -> Result<Vec<SecurityRecord>, SecurityError> {
    let tokens = image.credentials.tokens.iter();
    let (expired, valid): (Vec<_>, Vec<_>) = tokens.partition(|(_, one)| one.is_expired(now_ms));
    let own = valid
        .iter()
        .filter(|(_, one)| one.requester == new.requester);
    if valid.len() >= TOKENS_MAX || own.count() >= TOKENS_PER_REQUESTER_MAX {
        return Err(SecurityError::TooManyTokens);
    }
    let removal = |(id, _)| SecurityRecord::Token(Arc::clone(id), None);
    Ok(expired.into_iter().map(removal).collect())
}
