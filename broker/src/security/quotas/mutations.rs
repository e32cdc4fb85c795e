//! The `controller_mutation_rate` quota on the partitions that a client creates and deletes.
//! Mutations are charged after the controller replies, so rejected ones cost nothing.

use std::sync::Arc;

use ottla_controller::{Command, CommandReply, MetadataImage, Refusal};
use ottla_protocol::messages::{
    CreatePartitionsRequest, CreateTopicsRequest, DeleteTopicsRequest, Request as _,
};
use ottla_security::quota::Kind;

use super::{limit_of, spend};
use crate::errors::TimedOut;
use crate::request::context::RequestContext;
use crate::request::reply::Reply;

/// For a mutating API, returns the first version whose clients understand
/// THROTTLING_QUOTA_EXCEEDED. Requests of older versions are executed and throttled afterwards.
pub(super) fn refused_from(key: i16) -> Option<i16> {
    match key {
        CreateTopicsRequest::KEY => Some(6),
        DeleteTopicsRequest::KEY => Some(5),
        CreatePartitionsRequest::KEY => Some(3),
        _ => None,
    }
}

impl RequestContext<'_> {
    /// Like [`RequestContext::submit`], but enforces the client's mutation quota.
    pub(crate) fn mutate<T: Send + 'static>(
        &self,
        command: Command,
        timeout_ms: i32,
        translate: impl FnOnce(Result<CommandReply, TimedOut>) -> T + Send + 'static,
    ) -> Reply<T> {
        let Some(limit) = limit_of(self, Kind::Mutations) else {
            return self.submit(command, timeout_ms, translate);
        };
        let key = match command {
            Command::CreateTopics(_) | Command::AttachTopic(_) | Command::UndeleteTopic { .. } => {
                CreateTopicsRequest::KEY
            }
            Command::DeleteTopics { .. }
            | Command::HideTopics { .. }
            | Command::PurgeTopic { .. } => DeleteTopicsRequest::KEY,
            _ => CreatePartitionsRequest::KEY,
        };
        let may_refuse = refused_from(key).is_some_and(|from| self.version >= from);
        if may_refuse && !spend(self.broker, &limit, 0.0, self.now).is_zero() {
            return Reply::Now(translate(Ok(CommandReply::Refused(Refusal::Throttled))));
        }
        let broker = Arc::downgrade(self.broker);
        let before = self.broker.metadata.image();
        let count = move |reply: &CommandReply| {
            if let Some(broker) = broker.upgrade() {
                let partitions = mutated(reply, &before, &broker.metadata.image());
                spend(&broker, &limit, partitions as f64, broker.clock.now());
            }
        };
        self.submit_watched(command, timeout_ms, count, translate)
    }
}

fn mutated(reply: &CommandReply, before: &MetadataImage, after: &MetadataImage) -> usize {
    let difference = |name: &str| {
        let count = |of: &MetadataImage| of.topics.by_name(name).map_or(0, |t| t.partitions.len());
        count(before).abs_diff(count(after))
    };
    match reply {
        CommandReply::TopicsCreated(all) => all
            .iter()
            .filter(|(_, result)| result.is_ok())
            .map(|(name, _)| difference(name))
            .sum(),
        CommandReply::PartitionsCreated(all) => all
            .iter()
            .filter(|(_, result)| result.is_ok())
            .map(|(name, _)| difference(name))
            .sum(),
        CommandReply::TopicsDeleted(all) => all
            .iter()
            .flat_map(|(_, result)| result)
            .map(|topic| difference(&topic.name))
            .sum(),
        _ => 0,
    }
}
