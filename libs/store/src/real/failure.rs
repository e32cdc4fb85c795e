//! Classifies a bucket's errors by the store's error code, and by the HTTP status if the code is
//! unknown. object_store reveals both only in the text of an error.

use object_store::Error;

use super::options::Options;
use crate::{StoreError, StoreErrorKind};

const WHY_CHARS_MAX: usize = 600;
pub(super) const TRUST_HINT: &str =
    "set SSL_CERT_FILE to a PEM file with the certificate authorities to trust";
const STORAGE_CLASS_HINT: &str = "restore the object in the store, and keep the bucket's objects \
    in a storage class that can be read at once: not Glacier Flexible Retrieval, Deep Archive or \
    Azure's Archive tier";

/// Returns the text of an error and of its causes.
pub(super) fn causes(error: &(dyn std::error::Error + 'static)) -> String {
    let all = std::iter::successors(error.source(), |&cause| cause.source());
    all.map(ToString::to_string)
        .fold(error.to_string(), |text, cause| {
            if text.contains(&cause) {
                text
            } else {
                format!("{text}: {cause}")
            }
        })
}

fn element<'a>(text: &'a str, tag: &str) -> Option<&'a str> {
    Some(text.split_once(tag)?.1.split_once('<')?.0)
}

fn has_code(error: &Error, codes: &[&str]) -> bool {
    element(&causes(error), "<Code>").is_some_and(|code| codes.contains(&code))
}

/// A missing bucket has the same status, but says nothing about the object.
pub(super) fn is_missing_object(error: &Error) -> bool {
    matches!(error, Error::NotFound { .. })
        && !has_code(error, &["NoSuchBucket", "ContainerNotFound"])
}

/// Returns whether a conditional write has found an object. object_store takes every status 409 for
/// that, but the status has other causes too.
pub(super) fn is_existing_object(error: &Error) -> bool {
    matches!(error, Error::AlreadyExists { .. })
        && !is_transient(error)
        && !has_code(error, &["ContainerBeingDeleted", "ContainerDisabled"])
}

/// HTTP allows a store to answer a range with the whole object. Alibaba OSS does that if the range
/// ends beyond the object.
pub(super) fn has_ignored_range(error: &Error) -> bool {
    causes(error).contains("non-partial response")
}

/// A bucket with Object Lock refuses a write without a checksum.
pub(super) fn asks_for_checksum(error: &Error) -> bool {
    causes(error).to_lowercase().contains("content-md5")
}

/// Returns whether the request should be repeated although its status is 400 or 409.
pub(super) fn is_transient(error: &Error) -> bool {
    let codes = [
        "RequestTimeout",
        "IncompleteBody",
        "ConditionalRequestConflict",
        "OperationAborted",
        "KMS.ThrottlingException",
    ];
    has_code(error, &codes)
}

pub(super) fn explained(error: &Error, options: &Options) -> StoreError {
    if let Some(cause) = ottla_security::tls::cause(error) {
        let why = ottla_security::tls::describe(cause);
        let why = format!("TLS with the store failed: {why}");
        return StoreError::new(StoreErrorKind::Unavailable, why).hint(format!(
            "the store's certificate must be valid now, and for the endpoint's host; {TRUST_HINT}"
        ));
    }
    // A store that rejects a signature quotes the request, including its session token.
    let hide = |text: String, secret: &str| text.replace(secret, "[hidden]");
    let text = options.secrets().fold(causes(error), hide);
    let code = element(&text, "<Code>");
    let why = match code.zip(element(&text, "<Message>")) {
        Some((code, message)) => format!("the store answers {code}: {message}"),
        None => text.clone(),
    };
    let why = why.replace('\n', " ");
    let printable = why.chars().filter(|c| !c.is_control());
    let why: String = printable.take(WHY_CHARS_MAX).collect();
    let (kind, hint) = classify(code.unwrap_or_default(), &text);
    let why = match kind {
        StoreErrorKind::Denied => format!("the credentials are refused; {why}"),
        _ => why,
    };
    StoreError {
        hint: hint.map(str::to_owned),
        ..StoreError::new(kind, why)
    }
}

fn classify(code: &str, text: &str) -> (StoreErrorKind, Option<&'static str>) {
    let refused = |hint| (StoreErrorKind::Refused, Some(hint));
    // The last form is that of a deletion in Azure.
    let denials = ["403 Forbidden", "401 Unauthorized", "(code: 403)"];
    match code {
        "InvalidObjectState" | "BlobArchived" | "BlobBeingRehydrated" => {
            refused(STORAGE_CLASS_HINT)
        }
        "RequestTimeTooSkewed" => refused("correct the clock of this machine"),
        "KMS.DisabledException" | "KMS.NotFoundException" | "KMS.KMSInvalidStateException" => {
            refused("enable the KMS key, or correct sse_kms_key_id")
        }
        "NoSuchBucket" | "ContainerNotFound" => (
            StoreErrorKind::Unavailable,
            Some("create the bucket, or correct its name in the URL"),
        ),
        "ExpiredToken" | "InvalidToken" => (StoreErrorKind::Denied, None),
        "RequestTimeout" | "OperationTimedOut" => (StoreErrorKind::TimedOut, None),
        _ if denials.iter().any(|status| text.contains(status)) => (StoreErrorKind::Denied, None),
        _ if text.contains("timed out") => (StoreErrorKind::TimedOut, None),
        _ => (StoreErrorKind::Unavailable, None),
    }
}
