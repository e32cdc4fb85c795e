//! Submits the changes of all security handlers to the controller.

use ottla_controller::command::{SecurityChange, SecurityChanged};
use ottla_controller::{Command, CommandReply};

use crate::errors::Failure;
use crate::handlers::wire::failure_of;
use crate::request::context::RequestContext;
use crate::request::reply::Reply;

/// How long to wait for the controller. These requests have no timeout field.
const TIMEOUT_MS: i32 = 30_000;
/// A longer name cannot be encoded in older API versions, which would break listings for older
/// clients.
const NAME_BYTES_MAX: usize = i16::MAX as usize;

pub(super) type Outcome = Result<SecurityChanged, Failure>;

/// Submits the changes that passed validation, and returns an outcome for every change in order.
pub(super) fn submit(
    ctx: &RequestContext<'_>,
    checked: impl IntoIterator<Item = Result<SecurityChange, Failure>>,
) -> Reply<Vec<Outcome>> {
    let mut changes = Vec::new();
    let refusals = checked
        .into_iter()
        .map(|one| one.map(|change| changes.push(change)).err());
    let refusals: Vec<Option<Failure>> = refusals.collect();
    if changes.is_empty() {
        return Reply::Now(refusals.into_iter().flatten().map(Err).collect());
    }
    ctx.submit(Command::AlterSecurity { changes }, TIMEOUT_MS, |reply| {
        let (decided, otherwise) = match reply {
            Ok(CommandReply::SecurityAltered(decided)) => (decided, Failure::unanswered()),
            other => (Vec::new(), failure_of(other)),
        };
        let mut decided = decided.into_iter();
        let outcomes = refusals.into_iter().map(|refusal| match refusal {
            Some(failure) => Err(failure),
            None => Ok(decided.next().ok_or_else(|| otherwise.clone())??),
        });
        outcomes.collect()
    })
}

pub(super) fn storable(name: &str) -> Result<&str, Failure> {
    match name.len() {
        ..=NAME_BYTES_MAX => Ok(name),
        _ => Err(Failure::invalid_request(format!(
            "a name must not be longer than {NAME_BYTES_MAX} bytes"
        ))),
    }
}
