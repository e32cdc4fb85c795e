//! Warns about records that refer to schemas by id, because the ids have a different meaning in
//! another cluster.

use ottla_client::error::Outcome;
use ottla_protocol::record::{Record, RecordLimits, Records};
use ottla_protocol::schema_id::{Part, SCHEMAS_TOPIC, SchemaId};

use super::plan::TopicPlan;
use crate::catalog::Catalog;
use crate::format::batches;
use crate::parallel::in_parallel;

const NAMED_MAX: usize = 5;

/// Returns the warning, if any, for a restore into a cluster other than the archive's own.
pub(super) fn warning(catalog: &Catalog, topics: &[TopicPlan]) -> Outcome<Option<String>> {
    if topics.iter().any(|topic| topic.name == SCHEMAS_TOPIC) {
        return Ok(None);
    }
    let found = in_parallel(topics, |topic| names_schemas(catalog, topic))?;
    let named = topics.iter().zip(found).filter(|(_, is_found)| *is_found);
    let names = Vec::from_iter(named.map(|(topic, _)| format!("\"{}\"", topic.name)));
    let more = if names.len() > NAMED_MAX {
        " and more"
    } else {
        ""
    };
    Ok((!names.is_empty()).then(|| {
        format!(
            "warning: records of {}{more} seem to name schemas by the ids of the archive's cluster, \
             and {SCHEMAS_TOPIC} is not restored. This cluster's registry may have other schemas \
             under those ids, and consumers would misread the records",
            names[..names.len().min(NAMED_MAX)].join(", ")
        )
    }))
}

/// Guesses whether a topic uses schema ids, from the first record of each batch in the last object
/// of one partition.
fn names_schemas(catalog: &Catalog, topic: &TopicPlan) -> Outcome<bool> {
    let lasts = topic
        .source
        .logs
        .iter()
        .filter_map(|log| log.objects().last());
    let smallest = lasts.min_by_key(|object| object.size_bytes);
    let pieces = smallest.map(|object| catalog.read_intact(object));
    let pieces = pieces.transpose()?.unwrap_or_default();
    let all = pieces.iter().flat_map(|piece| batches(&piece.batches));
    Ok(all.filter(|batch| !batch.is_control()).any(|batch| {
        let first = Records::open(batch, RecordLimits::default())
            .ok()
            .and_then(|mut all| all.next()?.ok());
        first.is_some_and(|record| has_id(&record))
    }))
}

fn has_id(record: &Record) -> bool {
    let is_header = |name: &[u8]| {
        [Part::Key, Part::Value]
            .iter()
            .any(|part| part.header().as_bytes() == name)
    };
    let mut parts = [&record.key, &record.value].into_iter().flatten();
    record.headers.iter().any(|(name, _)| is_header(name))
        || parts.any(|bytes| matches!(SchemaId::split(bytes), Some((SchemaId::Number(1..), _))))
}
