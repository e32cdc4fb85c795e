//! Restores an archive into a running cluster, as of one point in time.
//!
//! [`source`] and [`target`] inspect the archive and the cluster, [`choice`] and [`plan`] decide,
//! and [`execute`] writes. A restore keeps no progress file: the progress of an interrupted restore
//! is read from the cluster.

pub mod attach;
pub mod branch;
pub mod choice;
mod clients;
mod copy;
mod kafka;
pub mod plan;
mod schemas;
pub mod source;
mod steps;
pub mod target;
mod tiering;

use std::collections::BTreeMap;

use ottla_client::cluster::Cluster;
use ottla_client::error::Outcome;

use crate::catalog::Catalog;
use crate::format::left_out;
use crate::settings::is_tiered;
use attach::LostTiers;
use plan::Plan;
use source::Tiers;
pub use steps::{Event, execute};
use target::Target;

pub type Matcher = Box<dyn Fn(&str) -> bool + Sync>;

/// The options of a restore, as given by the user.
#[derive(Default)]
pub struct RestoreRequest {
    /// The time to restore. `None` means the time of an interrupted restore, or else that of the
    /// last backup of these topics.
    pub time_ms: Option<i64>,
    /// The topic patterns, each with its source text. If there are none, the renamed topics are
    /// restored, or all topics if none is renamed.
    pub topics: Vec<(String, Matcher)>,
    pub exclude: Option<Matcher>,
    pub renames: BTreeMap<String, String>,
    pub suffix: String,
    pub group_suffix: String,
    pub no_groups: bool,
    pub replication_factor: Option<i16>,
    /// Also restore the records below the log start offset of that time.
    pub all_records: bool,
    pub keep_retention: bool,
    pub allow_missing: bool,
    /// Tiered topics read their old records in place. They must keep their names, and
    /// `all_records` must be false.
    pub attach: bool,
    /// The number of partitions that are restored concurrently.
    pub parallel: usize,
}

impl RestoreRequest {
    /// Returns whether the cluster-wide settings are restored too.
    fn is_whole(&self) -> bool {
        self.topics.is_empty() && self.renames.is_empty() && self.suffix.is_empty()
    }

    fn new_name(&self, name: &str) -> String {
        let renamed = self.renames.get(name).cloned();
        renamed.unwrap_or_else(|| format!("{name}{}", self.suffix))
    }
}

/// Plans a restore without changing anything.
pub fn prepare(
    catalog: &Catalog,
    cluster: &mut Cluster,
    request: &RestoreRequest,
    now_ms: i64,
) -> Outcome<Plan> {
    let (tiers, newest) = Tiers::find(catalog, request, now_ms)?;
    let mut target = Target::of(cluster, request.is_whole())?;
    let choice =
        choice::choose(catalog, &newest.topics, &target, request).map_err(|mut error| {
            let lacks = newest.lacks.iter();
            let lacks = lacks.filter(|it| choice::is_wanted(left_out(it), request));
            let lines = Vec::from_iter(error.why.iter().chain(lacks).map(String::as_str));
            error.why = (!lines.is_empty()).then(|| lines.join("\n"));
            error
        })?;
    if target.is_kafka {
        kafka::admit_empty_topics(cluster, &mut target, &choice, request)?;
    }
    let mut plan = if request.attach {
        let mut lost = LostTiers::find(catalog, cluster, &choice)?;
        let mut source = tiers.read(&catalog.above(lost.floors()), choice, request)?;
        lost.join(catalog, &mut source, request.parallel)?;
        lost.add_unarchived(catalog, &mut source)?;
        let mut plan = Plan::new(source, &target, request, now_ms);
        for topic in plan.topics.iter_mut().filter(|it| is_tiered(&it.configs)) {
            let (attached, note) = lost.take(&topic.source).unzip();
            topic.attached = attached;
            plan.notes.extend(note);
        }
        plan.obstacles
            .extend(steps::attach(cluster, None, &plan.topics)?);
        plan
    } else {
        let source = tiers.read(catalog, choice, request)?;
        Plan::new(source, &target, request, now_ms)
    };
    if !catalog.is_of_cluster(cluster.metadata(Some(&[]), false)?.cluster_id.as_deref()) {
        plan.notes.extend(schemas::warning(catalog, &plan.topics)?);
    }
    clients::fit(cluster, &mut plan, &newest.topics, &target, request)?;
    if target.is_kafka {
        kafka::fit(cluster, &target, &mut plan)?;
        return Ok(plan);
    }
    tiering::fit(cluster, &mut plan)?;
    plan.obstacles
        .extend(steps::create(cluster, &plan.topics, true)?);
    Ok(plan)
}
