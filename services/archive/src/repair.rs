//! Repairs an archive: its identity and marker, the indexes of its tiers, and its lost objects.
//!
//! Only a partition's leader can change a tier's index, so this module asks the leaders
//! (`leaders.rs`), and puts into the archive the records that they cannot find (`supply.rs`). It
//! deletes nothing. The design is in `docs/contributing/adr/0038-the-objects-are-the-truth.md`.

mod identity;
mod leaders;
mod supply;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use ottla_client::cluster::offsets::At;
use ottla_client::cluster::{Cluster, name_of};
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::owner::ownership;
use ottla_protocol::tiering::Repaired;
use ottla_protocol::types::TopicId;
use ottla_store::owner::Role;
use ottla_store::{MarkerKind, Store};

use crate::catalog::{Catalog, Cause, Part};
use crate::settings::tiered_among;
use crate::verify::{Finding, note_damage, verify};
use supply::{Lack, Sources};

/// The options of a repair, as given by the user.
pub struct Request<'a> {
    pub wanted: &'a dyn Fn(&str) -> bool,
    /// Another archive of the same cluster.
    pub second: Option<&'a Catalog>,
    /// The offsets of a tiered partition whose lost records are given up.
    pub skip: Option<(At, Range<i64>)>,
}

/// Topic, partition and offsets.
pub type Place = (String, i32, Range<i64>);

/// Something that was repaired, or that is still lost.
pub struct Row {
    pub place: Option<Place>,
    pub is_lost: bool,
    pub detail: String,
}

#[derive(Default)]
pub struct Report {
    pub rows: Vec<Row>,
    /// The offsets at which the readers of a tier still fail.
    pub unreadable: Vec<Place>,
    pub notes: Vec<String>,
}

/// A partition of the cluster.
#[derive(Clone)]
struct Live {
    at: At,
    topic_id: TopicId,
    replicas: Vec<i32>,
}

impl Live {
    fn of(&self) -> (TopicId, i32) {
        (self.topic_id, self.at.1)
    }

    fn place(&self, offsets: &Range<i64>) -> Place {
        (self.at.0.clone(), self.at.1, offsets.clone())
    }
}

impl Report {
    fn add(&mut self, place: Option<Place>, detail: impl Into<String>) {
        self.rows.push(Row {
            place,
            is_lost: false,
            detail: detail.into(),
        });
    }

    fn add_of_leader(&mut self, live: &Live, done: &Repaired) {
        if done.is_index_rebuilt {
            let (topic, partition) = &live.at;
            self.add(None, format!("rebuilt the index of {topic}-{partition}"));
        }
        for offsets in &done.replaced {
            self.add(
                Some(live.place(offsets)),
                "the tier has these records again",
            );
        }
        for offsets in &done.skipped {
            self.add(Some(live.place(offsets)), "readers now skip these offsets");
        }
    }

    /// Fails if anything is still lost.
    pub fn check(&self, url: &str) -> Outcome {
        if !self.rows.iter().any(|row| row.is_lost) {
            return Ok(());
        }
        let mut hint = "if another archive has the lost records, name it with --from".to_owned();
        // A skip keeps what can be read, so one range covers all losses of a partition.
        let mut ranges = BTreeMap::<_, Range<i64>>::new();
        for (topic, partition, offsets) in &self.unreadable {
            let all = ranges
                .entry((topic, partition))
                .or_insert_with(|| offsets.clone());
            *all = all.start.min(offsets.start)..all.end.max(offsets.end);
        }
        let skips = Vec::from_iter(ranges.iter().map(|((topic, partition), all)| {
            format!("--skip {topic}:{partition}:{}-{}", all.start, all.end - 1)
        }));
        if !skips.is_empty() {
            hint += &format!(
                "; if they are lost for good, give them up with {}; a skip keeps the records that \
                 can be read, but it is final: no later repair brings the others back",
                skips.join(", then in another run with ")
            );
        }
        let what = format!("{url} is still damaged");
        Err(Error::new(Reason::RepairIncomplete, ErrorKind::Corrupt, what).hint(hint))
    }
}

/// Repairs the archive, and adds to `report` as it goes. Without a cluster, it can only write the
/// identity and copy from a second archive. `watcher` is that of [`verify`].
pub fn repair(
    store: Store,
    mut cluster: Option<&mut Cluster>,
    request: &Request<'_>,
    watcher: &(dyn Fn(u64, u64) + Sync),
    report: &mut Report,
) -> Outcome {
    if let Some(cluster) = cluster.as_deref_mut()
        && ownership(cluster, MarkerKind::Archive)?.is_some_and(|it| it.role == Role::Stranger)
    {
        let what = "this cluster does not own the archive that its brokers are given";
        return Err(Error::new(Reason::RepairRefused, ErrorKind::Conflict, what)
            .hint("repair it through the cluster that owns it, or with --no-cluster"));
    }
    let mut all = match cluster.as_deref_mut() {
        Some(cluster) => partitions(cluster)?,
        None => Vec::new(),
    };
    let catalog = identity::open(store, cluster.as_deref_mut(), &all, request.second, report)?;
    if catalog.has_conflict() {
        let what = format!("two clusters have written to {}", catalog.url());
        return Err(Error::new(Reason::RepairRefused, ErrorKind::Conflict, what)
            .hint("end the conflict first; `ottla cluster health` says how"));
    }
    if let Some(cluster) = cluster.as_deref_mut() {
        catalog.check_not_deposed(cluster)?;
    }
    all.retain(|it| (request.wanted)(&it.at.0));
    let mut tiered = Vec::new();
    if let Some(cluster) = cluster.as_deref_mut()
        && identity::restore_marker(&catalog, cluster, report)?
    {
        let names = BTreeSet::from_iter(all.iter().map(|it| it.at.0.clone()));
        let names = BTreeSet::from_iter(tiered_among(cluster, &Vec::from_iter(names)));
        tiered.extend(all.iter().filter(|it| names.contains(&it.at.0)).cloned());
    }
    if let Some((at @ (topic, partition), _)) = &request.skip
        && !tiered.iter().any(|it| it.at == *at)
    {
        let what =
            format!("{topic}-{partition} is no selected partition with a tier in this archive");
        return Err(Error::invalid_input(what));
    }
    // This also marks the damaged objects, so that the leaders and the sources pass over them.
    let mut failures = failures_of(&catalog, request, &tiered, watcher)?;
    let sources = Sources {
        catalog: &catalog,
        second: request.second,
    };
    let known = report.rows.len();
    if let Some(cluster) = cluster.as_deref_mut() {
        repair_tiers(&sources, cluster, tiered.clone(), request, report)?;
    }
    repair_backups(&sources, cluster, &all, request, report)?;
    // A leader may also have repaired its tier before it was asked.
    if !failures.is_empty() && (report.rows.len() > known || !tiered.is_empty()) {
        failures = failures_of(&catalog, request, &tiered, watcher)?;
    }
    let unreadable = report.unreadable.iter().map(|place| Row {
        place: Some(place.clone()),
        is_lost: true,
        detail: "readers of the tier fail here".to_owned(),
    });
    report.rows.extend(unreadable);
    failures.retain(|it| {
        it.place
            .as_ref()
            .is_none_or(|it| !report.unreadable.contains(it))
    });
    report.rows.extend(failures.into_iter().map(|it| Row {
        place: it.place,
        is_lost: true,
        detail: it.detail,
    }));
    Ok(())
}

fn partitions(cluster: &mut Cluster) -> Outcome<Vec<Live>> {
    let mut all = Vec::new();
    for topic in cluster.metadata(None, false)?.topics {
        all.extend(topic.partitions.iter().map(|partition| Live {
            at: (name_of(&topic).to_owned(), partition.partition_index),
            topic_id: TopicId(topic.topic_id),
            replicas: partition.isr_nodes.iter().map(|id| id.0).collect(),
        }));
    }
    Ok(all)
}

/// Reads the whole archive, and returns what is missing or damaged in it.
fn failures_of(
    catalog: &Catalog,
    request: &Request<'_>,
    tiered: &[Live],
    watcher: &(dyn Fn(u64, u64) + Sync),
) -> Outcome<Vec<Finding>> {
    // A verification knows a topic without backups only by its id.
    let id_of = |it: &Live| it.topic_id.0.to_string();
    let ids = BTreeSet::from_iter(tiered.iter().map(id_of));
    let wanted = |name: &str| (request.wanted)(name) || ids.contains(name);
    let mut findings = match verify(catalog, &wanted, watcher) {
        Err(error) if error.reason == Reason::NoArchive => {
            for live in tiered {
                note_damage(catalog, live.of())?;
            }
            return Ok(Vec::new());
        }
        other => other?.findings,
    };
    findings.retain(|it| it.is_failure && it.cause != Cause::Removed);
    for (topic, ..) in findings.iter_mut().filter_map(|it| it.place.as_mut()) {
        if let Some(live) = tiered.iter().find(|it| id_of(it) == *topic) {
            topic.clone_from(&live.at.0);
        }
    }
    Ok(findings)
}

fn repair_tiers(
    sources: &Sources<'_>,
    cluster: &mut Cluster,
    tiered: Vec<Live>,
    request: &Request<'_>,
    report: &mut Report,
) -> Outcome {
    let mut damaged = Vec::new();
    for (live, done) in leaders::ask(cluster, tiered, None)? {
        report.add_of_leader(&live, &done);
        for lost in &done.lost {
            let lack = Lack {
                topic: &live.at.0,
                of: live.of(),
                generation: lost.generation,
                offsets: lost.offsets.clone(),
                leader_epoch: lost.last_epoch.map(|epoch| epoch.0),
            };
            sources.fill(&lack, Some((&mut *cluster, &live)), report)?;
        }
        damaged.extend((!done.lost.is_empty()).then_some(live));
    }
    // Offsets are skipped only now, when no source is left that could have them.
    for (live, done) in leaders::ask(cluster, damaged, request.skip.as_ref())? {
        report.add_of_leader(&live, &done);
        let lost = done.lost.iter().map(|it| live.place(&it.offsets));
        report.unreadable.extend(lost);
    }
    Ok(())
}

/// Fills the holes of each topic's last backup, and so those of its generation's earlier ones.
fn repair_backups(
    sources: &Sources<'_>,
    mut cluster: Option<&mut Cluster>,
    all: &[Live],
    request: &Request<'_>,
    report: &mut Report,
) -> Outcome {
    let topics = sources.catalog.last_intact(i64::MAX)?.topics;
    for topic in topics.iter().filter(|it| (request.wanted)(&it.name)) {
        for (partition, marks) in (0..).zip(&topic.partitions) {
            let of = (topic.id, partition);
            let parts = sources.catalog.parts(topic, partition)?;
            for hole in parts.into_iter().filter(Part::needs_copy) {
                let lack = Lack {
                    topic: &topic.name,
                    of,
                    generation: marks.generation,
                    offsets: hole.offsets().clone(),
                    leader_epoch: marks.leader_epoch,
                };
                let live = all.iter().find(|it| it.of() == of);
                sources.fill(&lack, cluster.as_deref_mut().zip(live), report)?;
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hint_covers_every_lost_range_and_says_that_a_skip_is_final() {
        let lost = [(0, 0..350), (0, 1400..1500), (1, 5..10)];
        let report = Report {
            rows: vec![Row {
                place: None,
                is_lost: true,
                detail: String::new(),
            }],
            unreadable: lost
                .map(|(partition, offsets)| ("t".to_owned(), partition, offsets))
                .into(),
            notes: Vec::new(),
        };
        let hint = report.check("a").unwrap_err().hint.unwrap();
        for part in ["--skip t:0:0-1499", "--skip t:1:5-9", "is final"] {
            assert!(hint.contains(part), "{hint}");
        }
    }
}
