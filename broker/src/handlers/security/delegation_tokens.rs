//! CreateDelegationToken, RenewDelegationToken, ExpireDelegationToken and DescribeDelegationToken.
//! A token's HMAC is its password. It is computed from the token id when needed and is never sent
//! to the controller. The guards in `authorize.rs` decide which principals may create and describe
//! other users' tokens.

use std::collections::BTreeSet;
use std::sync::Arc;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use bytes::Bytes;
use ottla_controller::command::SecurityChange;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::describe_delegation_token_response::{
    DescribedDelegationToken, DescribedDelegationTokenRenewer,
};
use ottla_protocol::messages::{
    CreateDelegationTokenRequest, CreateDelegationTokenResponse, DescribeDelegationTokenRequest,
    DescribeDelegationTokenResponse, ExpireDelegationTokenRequest, ExpireDelegationTokenResponse,
    RenewDelegationTokenRequest, RenewDelegationTokenResponse, StrBytes,
};
use ottla_protocol::private_tags::AS_OWNER_TAG;
use ottla_security::credential::{DelegationToken, token_hmac};
use ottla_security::{Principal, Secret};
use rand::RngExt as _;

use super::change::submit;
use crate::broker::Cluster;
use crate::handlers::wire::text;
use crate::request::context::RequestContext;
use crate::request::reply::Reply;

const NO_TIME: i64 = -1;
/// The first version whose responses include the token's requester.
const REQUESTER_FROM: i16 = 3;
/// The limit on the combined size of a token's owner and renewer principals.
const PRINCIPALS_BYTES_MAX: usize = 4096;

/// Returns the key that signs tokens, if the client may make delegation token requests. A client
/// that logged in with a delegation token may not create one: the new token could outlive the old.
fn secret_key<'a>(ctx: &RequestContext<'a>) -> Result<&'a Secret, ErrorCode> {
    let identity = ctx.client.identity();
    if identity.by_token || identity.principal == Principal::anonymous() {
        return Err(ErrorCode::DELEGATION_TOKEN_REQUEST_NOT_ALLOWED);
    }
    let key = ctx.broker.config.tokens.secret_key.as_ref();
    key.ok_or(ErrorCode::DELEGATION_TOKEN_AUTH_DISABLED)
}

fn user(principal_type: &str, name: &str) -> Result<Principal, ErrorCode> {
    match principal_type {
        "User" => Ok(Principal::user(name)),
        _ => Err(ErrorCode::INVALID_PRINCIPAL_TYPE),
    }
}

fn type_and_name(principal: &Principal) -> (StrBytes, StrBytes) {
    let (principal_type, name) = principal.0.split_once(':').unwrap_or_default();
    (text(principal_type), text(name))
}

/// Caps a requested duration at `max_ms`. A duration of zero or less means the maximum.
fn at_most(asked_ms: i64, max_ms: i64) -> i64 {
    if asked_ms > 0 {
        asked_ms.min(max_ms)
    } else {
        max_ms
    }
}

/// Submits one change and returns its error code and the token's expiry time, if the change reports
/// one.
fn submit_one(ctx: &RequestContext<'_>, change: SecurityChange) -> Reply<(ErrorCode, i64)> {
    submit(ctx, [Ok(change)]).map(|mut outcomes| match outcomes.pop() {
        Some(Ok(changed)) => (ErrorCode::NONE, changed.expiry_ms.unwrap_or(NO_TIME)),
        Some(Err(failure)) => (failure.code, NO_TIME),
        None => (ErrorCode::UNKNOWN_SERVER_ERROR, NO_TIME),
    })
}

pub fn create(
    _cluster: Cluster<'_>,
    ctx: &RequestContext<'_>,
    request: CreateDelegationTokenRequest,
) -> Reply<CreateDelegationTokenResponse> {
    let refused = |code: ErrorCode| {
        CreateDelegationTokenResponse::default()
            .with_error_code(code.0)
            .with_issue_timestamp_ms(NO_TIME)
            .with_expiry_timestamp_ms(NO_TIME)
            .with_max_timestamp_ms(NO_TIME)
    };
    let (key, token) = match secret_key(ctx).and_then(|key| Ok((key, new_token(ctx, &request)?))) {
        Ok(made) => made,
        Err(code) => return Reply::Now(refused(code)),
    };
    // Clear the top bit so that the encoded id cannot start with a dash, which would look like a
    // command-line flag.
    let random = ctx.broker.rng.lock().random::<u128>() >> 1;
    let id: Arc<str> = BASE64_URL_SAFE_NO_PAD.encode(random.to_be_bytes()).into();
    let info = described(key, &id, &token, ctx.version);
    submit_one(ctx, SecurityChange::CreateToken { id, token }).map(move |(code, _)| match code {
        ErrorCode::NONE => CreateDelegationTokenResponse::default()
            .with_principal_type(info.principal_type)
            .with_principal_name(info.principal_name)
            .with_token_requester_principal_type(info.token_requester_principal_type)
            .with_token_requester_principal_name(info.token_requester_principal_name)
            .with_issue_timestamp_ms(info.issue_timestamp)
            .with_expiry_timestamp_ms(info.expiry_timestamp)
            .with_max_timestamp_ms(info.max_timestamp)
            .with_token_id(info.token_id)
            .with_hmac(info.hmac),
        code => refused(code),
    })
}

fn new_token(
    ctx: &RequestContext<'_>,
    request: &CreateDelegationTokenRequest,
) -> Result<DelegationToken, ErrorCode> {
    let identity = ctx.client.identity();
    let config = &ctx.broker.config.tokens;
    let owner = match request.owner_principal_name.as_deref() {
        None | Some("") => identity.principal.clone(),
        Some(name) => user(request.owner_principal_type.as_deref().unwrap_or(""), name)?,
    };
    let renewers = request
        .renewers
        .iter()
        .map(|one| user(&one.principal_type, &one.principal_name));
    let renewers = renewers.collect::<Result<Vec<_>, _>>()?;
    let sizes = renewers.iter().chain([&owner]).map(|one| one.0.len());
    if sizes.sum::<usize>() > PRINCIPALS_BYTES_MAX {
        return Err(ErrorCode::INVALID_REQUEST);
    }
    let issued_ms = ctx.broker.clock.wall_ms();
    let max_ms = issued_ms.saturating_add(at_most(request.max_lifetime_ms, config.max_lifetime_ms));
    Ok(DelegationToken {
        owner,
        requester: identity.principal.clone(),
        renewers,
        issued_ms,
        expiry_ms: issued_ms.saturating_add(config.expiry_time_ms).min(max_ms),
        max_ms,
    })
}

pub fn renew(
    cluster: Cluster<'_>,
    ctx: &RequestContext<'_>,
    request: RenewDelegationTokenRequest,
) -> Reply<RenewDelegationTokenResponse> {
    let period_ms = at_most(
        request.renew_period_ms,
        cluster.config.tokens.expiry_time_ms,
    );
    end_after(ctx, &request.hmac, period_ms, false).map(|(code, expiry_ms)| {
        RenewDelegationTokenResponse::default()
            .with_error_code(code.0)
            .with_expiry_timestamp_ms(expiry_ms)
    })
}

pub fn expire(
    _cluster: Cluster<'_>,
    ctx: &RequestContext<'_>,
    request: ExpireDelegationTokenRequest,
) -> Reply<ExpireDelegationTokenResponse> {
    // Another period could prolong the token, which only its owner and renewers may do.
    let period_ms = request.expiry_time_period_ms;
    let as_owner = period_ms < 0 && request.unknown_tagged_fields.contains_key(&AS_OWNER_TAG);
    end_after(ctx, &request.hmac, period_ms, as_owner).map(|(code, expiry_ms)| {
        ExpireDelegationTokenResponse::default()
            .with_error_code(code.0)
            .with_expiry_timestamp_ms(expiry_ms)
    })
}

fn end_after(
    ctx: &RequestContext<'_>,
    hmac: &[u8],
    period_ms: i64,
    as_owner: bool,
) -> Reply<(ErrorCode, i64)> {
    let found = secret_key(ctx).and_then(|key| {
        let image = ctx.broker.metadata.image();
        let given = Secret::new(hmac);
        // The metadata keeps an expired token until the next one is created.
        let kept_ms = ctx.broker.config.tokens.expiry_check_interval_ms;
        let oldest_ms = ctx.broker.clock.wall_ms().saturating_sub(kept_ms);
        let tokens = image.credentials.tokens.iter();
        let mut tokens = tokens.filter(|(_, token)| token.expiry_ms >= oldest_ms);
        // Compare the lengths first, because comparing secrets hashes everything that the client
        // sent.
        let is_given = |own: Secret| own.expose().len() == hmac.len() && own == given;
        let found = tokens.find(|(id, _)| is_given(token_hmac(key, id)));
        let (id, token) = found.ok_or(ErrorCode::DELEGATION_TOKEN_NOT_FOUND)?;
        let by = match as_owner {
            true => token.owner.clone(),
            false => ctx.client.identity().principal.clone(),
        };
        Ok((Arc::clone(id), by))
    });
    match found {
        Ok((id, by)) => submit_one(ctx, SecurityChange::ExpireToken { id, by, period_ms }),
        Err(code) => Reply::Now((code, NO_TIME)),
    }
}

pub fn describe(
    cluster: Cluster<'_>,
    ctx: &RequestContext<'_>,
    request: DescribeDelegationTokenRequest,
) -> Reply<DescribeDelegationTokenResponse> {
    let response = DescribeDelegationTokenResponse::default();
    let key = match secret_key(ctx) {
        Ok(key) => key,
        Err(code) => return Reply::Now(response.with_error_code(code.0)),
    };
    let owners: Option<BTreeSet<Principal>> = request.owners.map(|owners| {
        owners
            .iter()
            .filter_map(|one| user(&one.principal_type, &one.principal_name).ok())
            .collect()
    });
    let is_asked = |token: &DelegationToken| {
        let mut named = token
            .renewers
            .iter()
            .chain([&token.owner, &token.requester]);
        owners
            .as_ref()
            .is_none_or(|owners| named.any(|one| owners.contains(one)))
    };
    let image = cluster.metadata.image();
    let now_ms = ctx.broker.clock.wall_ms();
    let tokens = image
        .credentials
        .tokens
        .iter()
        .filter(|(_, token)| !token.is_expired(now_ms) && is_asked(token))
        .map(|(id, token)| described(key, id, token, ctx.version));
    Reply::Now(response.with_tokens(tokens.collect()))
}

fn described(
    key: &Secret,
    id: &str,
    token: &DelegationToken,
    version: i16,
) -> DescribedDelegationToken {
    let renewers = token.renewers.iter().map(|renewer| {
        let mut info = DescribedDelegationTokenRenewer::default();
        (info.principal_type, info.principal_name) = type_and_name(renewer);
        info
    });
    let mut info = DescribedDelegationToken::default()
        .with_issue_timestamp(token.issued_ms)
        .with_expiry_timestamp(token.expiry_ms)
        .with_max_timestamp(token.max_ms)
        .with_token_id(text(id))
        .with_hmac(Bytes::copy_from_slice(token_hmac(key, id).expose()))
        .with_renewers(renewers.collect());
    (info.principal_type, info.principal_name) = type_and_name(&token.owner);
    if version >= REQUESTER_FROM {
        (
            info.token_requester_principal_type,
            info.token_requester_principal_name,
        ) = type_and_name(&token.requester);
    }
    info
}
