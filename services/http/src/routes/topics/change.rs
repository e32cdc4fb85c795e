//! Adds partitions to a topic, and deletes its records.

use std::collections::BTreeSet;

use axum::http::StatusCode;
use axum::response::Response;
use ottla_admin::trim::{self, Before};
use ottla_client::topics;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::types::TopicId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::refuse_own;
use crate::change::Change;
use crate::input::Path;
use crate::problem::{Answer, Problem};
use crate::scan::Cursor;
use crate::session::UserSession;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Partitions {
    /// The new number of partitions. Keys may belong to other partitions afterwards.
    total: i32,
}

pub(crate) async fn add_partitions(
    node: UserSession,
    Path(topic): Path<String>,
    Change(Partitions { total }, dry_run): Change<Partitions>,
) -> Answer<Response> {
    node.ask(move |cluster| {
        refuse_own(cluster, "adding partitions to", &topic)?;
        topics::add_partitions(cluster, &topic, total, dry_run.0).map_err(|error| {
            match error.code {
                Some(ErrorCode::POLICY_VIOLATION) => error.hint("ask for fewer partitions"),
                _ => cluster.lacking(error, "ALTER", &topic),
            }
        })?;
        Ok(dry_run.done())
    })
    .await
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Trim {
    /// Keeps the records from these offsets on, such as the `before` of a dry run. A partition that
    /// is not listed keeps all its records. By default all records are deleted.
    before: Option<String>,
    /// The `topic_id` of a dry run. Nothing is deleted if another topic has the name now.
    topic_id: Option<String>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Trimmed {
    /// The number of deleted offsets. After compaction or transactions this exceeds the number of
    /// records.
    records: i64,
    /// The new start offset of each partition, as in `0:120,1:98`.
    before: String,
    topic_id: String,
    /// The errors of the partitions that were not trimmed, if others were.
    refused: Vec<String>,
}

pub(crate) async fn trim(
    node: UserSession,
    Path(topic): Path<String>,
    Change(asked, dry_run): Change<Trim>,
) -> Answer<Response> {
    let before = asked.before.as_deref().map(Cursor::parse).transpose()?;
    node.ask(move |cluster| {
        let found = refuse_own(cluster, "trimming", &topic)?;
        let topic_id = TopicId(found.topic_id).to_string();
        if asked.topic_id.is_some_and(|seen| seen != topic_id) {
            let detail = format!("{topic} has been deleted and created again");
            return Err(Problem::new(
                StatusCode::CONFLICT,
                "E1205",
                detail,
                "nothing was deleted",
            ));
        }
        let partitions = found
            .partitions
            .iter()
            .map(|one| (topic.clone(), one.partition_index))
            .collect();
        let leaders = cluster.leaders(&BTreeSet::from([topic]))?;
        let mut cuts = trim::plan(cluster, &leaders, &partitions, Before::End)?;
        for ((_, index), cut) in &mut cuts {
            if let Some(Cursor(before)) = &before {
                cut.new_start = before
                    .get(index)
                    .map_or(cut.start, |offset| cut.start.max(*offset));
            }
        }
        let mut failures = if dry_run.0 {
            trim::predict_errors(cluster, &cuts)?
        } else {
            trim::delete(cluster, &leaders, &mut cuts)?
        };
        cuts.retain(|at, _| !failures.contains_key(at));
        if cuts.is_empty()
            && let Some((_, error)) = failures.pop_first()
        {
            return Err(error.into());
        }
        let starts = cuts.iter().map(|((_, index), cut)| (*index, cut.new_start));
        Ok(dry_run.answer(Trimmed {
            records: cuts.values().map(|cut| cut.new_start - cut.start).sum(),
            before: Cursor(starts.collect()).to_string(),
            topic_id,
            refused: failures.values().map(|error| error.summary()).collect(),
        }))
    })
    .await
}
