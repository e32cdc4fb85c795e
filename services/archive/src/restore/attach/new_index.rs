//! Writes the indexes of an attached topic, and creates the topic with them. They share no page
//! with the lost indexes, and none is in use before the topic exists, so a repetition is harmless.

use ottla_client::cluster::Cluster;
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::topics;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::create_topics_request::CreatableTopic;
use ottla_protocol::private_tags::ATTACH_TAG;
use ottla_protocol::tiering::{AttachedTier, Attachment};
use ottla_protocol::types::Offset;
use ottla_storage::archive::index::{self, Entry, Page, PageRef, Root};
use ottla_storage::archive::{IndexName, LEFT_OUT_PREFIX, forks_folder, index_folder};
use serde::Serialize;

use super::{AT_ONCE, Attached, PartitionId, Prefix};
use crate::catalog::Catalog;
use crate::parallel::on_threads;
use crate::restore::source::SourceTopic;

const PAGE_ENTRIES: usize = 256;
/// The leader expects its newest entries in the root.
const RECENT_MIN: usize = 32;

/// Creates the topic, or only asks whether that is possible if there is no `catalog` to write the
/// indexes to. Returns the cluster's refusal, if any.
pub(in crate::restore) fn create_topic(
    cluster: &mut Cluster,
    catalog: Option<&Catalog>,
    topic: CreatableTopic,
    source: &SourceTopic,
    attached: &Attached,
) -> Outcome<Option<Error>> {
    let generation = attached.branch.generations().start;
    let all = Vec::from_iter((0..).zip(source.logs.iter().zip(&attached.prefixes)));
    let tiers = on_threads(
        &all,
        AT_ONCE,
        || Ok(()),
        |(), &(partition, (log, prefix))| match catalog {
            Some(catalog) => {
                let of = (source.id, partition);
                note_left_out(catalog, of, attached)?;
                write_index(catalog, of, log.offsets.start, generation, prefix)
            }
            None => Ok(AttachedTier::default()),
        },
    )?;
    let attachment = Attachment {
        topic_id: source.id,
        last_epoch: attached.last_epoch,
        tiers,
    };
    let json = serde_json::to_vec(&attachment).expect("numbers and names serialize to JSON");
    let topic = topic.with_unknown_tagged_field(ATTACH_TAG, json.into());
    let response = topics::create_all(cluster, vec![topic], catalog.is_none())?;
    let refused = |why: String| {
        let what = format!("the objects of \"{}\" cannot be attached", source.name);
        Error::new(Reason::AttachRefused, ErrorKind::Conflict, what)
            .why(why)
            .hint("omit --attach to copy the records")
    };
    Ok(
        match response
            .topics
            .first()
            .map(|it| (topics::created(it), it.topic_id))
        {
            Some((Ok(()), id)) if id == source.id.0 => None,
            Some((Err(error), _)) if error.code == Some(ErrorCode::POLICY_VIOLATION) => {
                Some(refused(error.why.unwrap_or(error.what)))
            }
            Some((Err(error), _)) => Some(error),
            _ => Some(refused("the brokers are of an earlier release".to_owned())),
        },
    )
}

/// Notes the branches that the target follows but that are not restored, so that it keeps their
/// objects.
fn note_left_out(catalog: &Catalog, of: PartitionId, attached: &Attached) -> Outcome {
    let restored = catalog.ancestry();
    for claim in catalog.on_branch(attached.branch).ancestry() {
        if claim.branch != attached.branch && !restored.contains(&claim) {
            let note = format!("{}/{LEFT_OUT_PREFIX}{}", forks_folder(of), claim.branch);
            catalog.store.put(&note, Vec::new())?;
        }
    }
    Ok(())
}

fn write_index(
    catalog: &Catalog,
    of: PartitionId,
    start: i64,
    generation: u32,
    prefix: &Prefix,
) -> Outcome<AttachedTier> {
    let version = prefix.last_version.saturating_add(1);
    let entries = &prefix.entries;
    let Some((first, last)) = entries.first().zip(entries.last()) else {
        return Ok(AttachedTier {
            version,
            ..AttachedTier::default()
        });
    };
    let end = last.end();
    let paged = entries.len().saturating_sub(RECENT_MIN) / PAGE_ENTRIES * PAGE_ENTRIES;
    let write_page = |_: &mut (), entries: &&[Entry]| -> Outcome<PageRef> {
        let largest = |of: fn(&Entry) -> i64| entries.iter().map(of).fold(-1, i64::max);
        let page = Page {
            nonce: nonce(),
            entries: entries.to_vec(),
        };
        Ok(PageRef {
            name: put(catalog, of, &page, version, entries[0].from, false)?,
            end: largest(Entry::end),
            largest_timestamp: largest(|entry| entry.largest_timestamp),
            appended_ms: largest(|entry| entry.appended_ms),
        })
    };
    let pages = Vec::from_iter(entries[..paged].chunks(PAGE_ENTRIES));
    let mut root = Root {
        nonce: nonce(),
        generation,
        start,
        end,
        // No object of the lost cluster may ever count as a duplicate, because its backups need it.
        // The root lists no open transactions, so it is incomplete until it has their markers.
        complete_from: end.max(prefix.unarchived_end),
        size_bytes: entries.iter().map(Entry::size_bytes).sum(),
        objects: entries.len() as u64,
        pages: on_threads(&pages, AT_ONCE, || Ok(()), write_page)?,
        recent: entries[paged..].to_vec(),
        ..Root::default()
    };
    let mut epochs = prefix.epochs.clone();
    epochs.truncate_from_end(Offset(end));
    epochs.truncate_from_start(Offset(start));
    root.set_epoch_history(&epochs);
    Ok(AttachedTier {
        version,
        root: Some(put(catalog, of, &root, version, start, true)?.to_string()),
        start: Offset(start),
        end: Offset(end),
        last_epoch: epochs.epoch_of(Offset(end - 1)),
        size_bytes: root.size_bytes,
        objects: root.objects,
        oldest_ms: first.youngest_ms,
        oldest_bytes: first.size_bytes(),
    })
}

fn put(
    catalog: &Catalog,
    of: PartitionId,
    value: &impl Serialize,
    version: u64,
    from: i64,
    is_root: bool,
) -> Outcome<IndexName> {
    let (name, bytes) = index::encode(value, version, from, is_root);
    let path = format!("{}/{name}", index_folder(of));
    catalog.store.put(&path, vec![bytes])?;
    Ok(name)
}

fn nonce() -> u64 {
    u64::from_le_bytes(ottla_platform::random_bytes())
}
