//! A new cluster's wait for a restore.
//!
//! Applications outlive their brokers. In the empty cluster that replaces them, they would create
//! the topics that are to be restored, and consume without their offsets. A cluster with an archive
//! therefore holds them off with retriable errors until it has looked at the archive. If that is
//! another cluster's, it goes on until a restore or an operator ends the wait.

use ottla_config::Config;
use ottla_controller::record::ConfigResource;
use ottla_controller::version::Level;
use ottla_controller::{MetadataImage, Service};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::mirror::MIRROR_OF;
use ottla_protocol::owner::{ARCHIVE, OWN_CLIENT_PREFIX, RECOVERY, WAITING};

use super::owners::resource;
use crate::broker::Groups;
use crate::handlers::wire::is_internal;
use crate::request::context::RequestContext;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// The cluster is empty, and no broker has reached the archive yet.
    ForArchive,
    ForRestore,
}

/// Returns what the cluster's clients must wait for.
pub fn wait(config: &Config, image: &MetadataImage) -> Option<Wait> {
    let has_url = config.archive.url.is_some();
    if !has_url && image.services.is_empty() || Level::of(image) < Level::RECOVERY {
        return None;
    }
    let has_archive = has_url || image.services.is_configured(Service::Archive);
    match image.configs.of(&resource(ARCHIVE)).get(RECOVERY) {
        Some(state) => (&**state == WAITING).then_some(Wait::ForRestore),
        None => (has_archive && is_empty(config, image)).then_some(Wait::ForArchive),
    }
}

/// The topics that the brokers create for themselves do not count, nor do those of a restore.
fn is_empty(config: &Config, image: &MetadataImage) -> bool {
    image.topics.iter().all(|topic| {
        let name = &topic.name;
        let keys = image.configs.of(&ConfigResource::Topic(name.clone()));
        is_internal(name)
            || config.rights.audit_topic.as_deref() == Some(&**name)
            || keys
                .get(MIRROR_OF)
                .is_some_and(|of| of.starts_with("restore:"))
    })
}

/// The error for a request that must wait. Clients repeat the request after a pause.
pub(crate) const RETRY: ErrorCode = ErrorCode::COORDINATOR_LOAD_IN_PROGRESS;

pub(crate) fn holds_groups(groups: &Groups<'_>) -> bool {
    wait(groups.config, &groups.metadata.image()).is_some()
}

/// Returns the error for a heartbeat of a consumer, share or streams group. A member of the lost
/// cluster must give up its partitions, or it would read them while they are being restored.
pub(crate) fn heartbeat_error(groups: &Groups<'_>, member_epoch: i32) -> Option<ErrorCode> {
    let error = match member_epoch {
        ..0 => return None,
        0 => RETRY,
        1.. => ErrorCode::UNKNOWN_MEMBER_ID,
    };
    holds_groups(groups).then_some(error)
}

/// The restore itself commits the offsets of the groups.
pub(crate) fn holds_commit(groups: &Groups<'_>, ctx: &RequestContext<'_>) -> bool {
    let is_own = |id: &str| id.starts_with(OWN_CLIENT_PREFIX);
    !ctx.client_id.is_some_and(is_own) && holds_groups(groups)
}

#[cfg(test)]
mod tests;
