//! Writes an archive's identity file and the brokers' marker again.
//!
//! Both files are guards, against a foreign location and against a mount that is gone. They are
//! therefore written only where the other objects prove whose archive it is. An emptied location
//! proves nothing, so it is filled only from a second archive, and only if the brokers name it.

use std::collections::BTreeSet;

use ottla_client::cluster::Cluster;
use ottla_client::cluster::offsets::EARLIEST;
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_store::{Marker, MarkerKind, Store, owner};
use serde_json::Value;

use super::{Live, Report};
use crate::archiver::FOLDERS;
use crate::catalog::{Catalog, folder};
use crate::format::{FORMAT_WITH_BASES, Manifest, Name, SIZE_BYTES_MAX, VERSION};

/// How many of a branch's newest manifests are tried.
const MANIFESTS_MAX: usize = 20;

/// Opens the archive, which must be that of the cluster. A lost identity file is written first.
pub(super) fn open(
    store: Store,
    mut cluster: Option<&mut Cluster>,
    all: &[Live],
    second: Option<&Catalog>,
    report: &mut Report,
) -> Outcome<Catalog> {
    let own_id = match cluster.as_deref_mut() {
        Some(cluster) => cluster.metadata(Some(&[]), false)?.cluster_id,
        None => None,
    };
    let own_id = own_id.map(|id| id.to_string());
    let catalog = match Catalog::open(store.clone()) {
        Err(error) if matches!(error.reason, Reason::ForeignArchive | Reason::NoArchive) => {
            let mut id = newest_manifest(&store)?.map(|(id, _)| id);
            if let (None, Some(cluster)) = (&id, cluster)
                && (has_start_of_a_log(&store, cluster, all)?
                    || may_refill(&store, cluster, own_id.as_deref(), second)?)
            {
                id.clone_from(&own_id);
            }
            let Some(id) = id else {
                return Err(error.hint(
                    "no backup and no first record of this cluster is there, so nothing was \
                     written; check the URL and the mount; if the brokers' own archive was \
                     emptied, --from fills it from a second archive of this cluster",
                ));
            };
            let owner = owner::read(&store, MarkerKind::Archive)?.map(|it| it.cluster_id);
            if own_id.as_ref().is_some_and(|own| *own != id) && own_id != owner {
                let what = format!("{} is the archive of cluster {id:?}", store.url());
                return Err(
                    Error::new(Reason::ForeignArchive, ErrorKind::Conflict, what)
                        .hint("--no-cluster repairs the archive of another cluster"),
                );
            }
            let written = Catalog::write_identity_of_format(&store, &id, format_of(&store)?);
            written.map_err(|error| match error.hint {
                Some(_) => error,
                None => error.hint("check the mount; a repair creates no directory or bucket"),
            })?;
            report.add(None, "wrote the archive's identity");
            Catalog::open(store)?
        }
        other => other?,
    };
    if let Some(id) = own_id {
        let checked = catalog.check(&id);
        checked.map_err(|it| it.hint("--no-cluster repairs the archive of another cluster"))?;
    }
    Ok(catalog)
}

/// Returns the format that keeps earlier releases from pruning what they do not understand.
fn format_of(store: &Store) -> Outcome<u32> {
    // Only clusters of feature level 2 write these folders, and such clusters make bases.
    let folders = store.list("", None)?;
    if folders.iter().any(|it| it == "owner" || it == "branches") {
        return Ok(FORMAT_WITH_BASES);
    }
    for day in store.list("manifests", None)?.iter().rev() {
        for name in store.list(&format!("manifests/{day}"), None)? {
            let bytes = store.get(&format!("manifests/{day}/{name}"), SIZE_BYTES_MAX)?;
            let Some((_, manifest)) = bytes.and_then(|bytes| decode(&name, &bytes)) else {
                continue;
            };
            let mut marks = manifest.topics.iter().flat_map(|topic| &topic.partitions);
            if marks.any(|it| it.base.replaces_ms > 0) {
                return Ok(FORMAT_WITH_BASES);
            }
        }
    }
    Ok(VERSION)
}

/// Returns the last intact manifest of the last branch that has one, and its cluster's id.
fn newest_manifest(store: &Store) -> Outcome<Option<(String, Manifest)>> {
    let branches = store.list("branches", None)?.into_iter();
    let mut numbers = Vec::from_iter(branches.filter_map(|name| name.parse::<u16>().ok()));
    numbers.sort_unstable();
    let tops = numbers.iter().rev();
    let tops = tops.map(|number| format!("branches/{number}/manifests"));
    for top in tops.chain(["manifests".to_owned()]) {
        for day in store.list(&top, None)?.iter().rev().take(MANIFESTS_MAX) {
            let names = store.list(&format!("{top}/{day}"), None)?;
            for name in names.iter().rev().take(MANIFESTS_MAX) {
                let bytes = store.get(&format!("{top}/{day}/{name}"), SIZE_BYTES_MAX)?;
                if let Some(found) = bytes.and_then(|bytes| decode(name, &bytes)) {
                    return Ok(Some(found));
                }
            }
        }
    }
    Ok(None)
}

fn decode(name: &str, bytes: &[u8]) -> Option<(String, Manifest)> {
    let time_ms = name.strip_suffix(".json")?.parse().ok()?;
    let envelope: Value = serde_json::from_slice(bytes).ok()?;
    let id = envelope["cluster_id"].as_str()?;
    Some((id.to_owned(), Manifest::decode(bytes, id, time_ms).ok()?))
}

/// Whether the store has the first record of a log. The writes that end below a lost mount leave
/// only later records.
fn has_start_of_a_log(store: &Store, cluster: &mut Cluster, all: &[Live]) -> Outcome<bool> {
    let leaders = cluster.leaders(&all.iter().map(|it| it.at.0.clone()).collect())?;
    let partitions = BTreeSet::from_iter(leaders.keys().cloned());
    let starts = cluster.list_offsets_at(&leaders, &partitions, EARLIEST)?;
    for live in all {
        let Some(start) = starts.get(&live.at) else {
            continue;
        };
        let texts = store.list(&folder(live.of()), None)?;
        let mut names = texts.iter().filter_map(|text| Name::parse(text));
        if names.any(|name| name.size_bytes().is_some() && name.offsets.contains(start)) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether the store is the brokers' own, has at most what their last writes left, and the second
/// archive is this cluster's.
fn may_refill(
    store: &Store,
    cluster: &mut Cluster,
    own_id: Option<&str>,
    second: Option<&Catalog>,
) -> Outcome<bool> {
    let (Some(id), Some(second)) = (own_id, second) else {
        return Ok(false);
    };
    second.check(id)?;
    let names = store.list("", None)?;
    Ok(names.iter().all(|name| FOLDERS.contains(&name.as_str()))
        && location(&brokers_url(cluster)?) == location(store.url()))
}

fn brokers_url(cluster: &mut Cluster) -> Outcome<String> {
    let broker = cluster.broker_ids()?.first().copied().unwrap_or_default();
    let url = cluster.broker_config(broker, "ottla.archive.url")?;
    Ok(url.unwrap_or_default())
}

/// Returns whether the brokers write to this archive, and writes their marker if it is lost.
pub(super) fn restore_marker(
    catalog: &Catalog,
    cluster: &mut Cluster,
    report: &mut Report,
) -> Outcome<bool> {
    let broker = cluster.broker_ids()?.first().copied().unwrap_or_default();
    let id = cluster.broker_config(broker, "ottla.archive.id")?;
    let Some(id) = id.filter(|id| !id.is_empty()) else {
        return Ok(false);
    };
    let marker = Marker::archive(&id);
    if catalog.store.get(&marker.path(), 1)?.is_some() {
        return Ok(true);
    }
    // A second archive of the same cluster must not get the marker.
    let url = brokers_url(cluster)?;
    if location(&url) != location(catalog.url()) {
        report.notes.push(format!(
            "no marker and no tier is repaired, because the brokers write to {}",
            location(&url)
        ));
        return Ok(false);
    }
    marker.create(&catalog.store)?;
    report.add(None, "wrote the brokers' marker");
    Ok(true)
}

fn location(url: &str) -> &str {
    let url = url.split('?').next().unwrap_or(url);
    let url = url.strip_prefix("file://").unwrap_or(url);
    url.trim_end_matches('/')
}
