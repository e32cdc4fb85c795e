//! Finds out what a return would do, and whether it can succeed. It changes nothing.

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::cluster::{Cluster, accepted, name_of};
use ottla_client::configuration::SOURCE_TOPIC;
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::plain::{log_ends, may_write_markers};
use ottla_client::topics;
use ottla_platform::wall_ms;
use ottla_protocol::messages::create_topics_request::CreatableTopic;
use ottla_protocol::types::TopicId;

use super::scan::{Ranges, Scan};
use super::{ReturnOptions, compare, groups, refused, returned_mark, writable};
use crate::admin::fence::{self, Fences};
use crate::admin::quiet::Ends;
use crate::admin::{require_moves, stored};
use crate::definition::{Keys, Link, State};
use crate::follow;
use crate::layout::Layout;
use crate::moved::{Fence, MESSAGE_BYTES, Promoted};

/// Beyond this many empty transactions, which take some minutes, the user must choose.
const LONG_GAP_OFFSETS: i64 = 20_000;
/// The settings that decide which records a topic keeps.
const COMPARED: [&str; 3] = ["cleanup.policy", "retention.bytes", "retention.ms"];
const TIMESTAMP_TYPE: &str = "message.timestamp.type";

pub struct ReturnPlan {
    pub(super) link: Link,
    /// In the order of their names.
    pub topics: Vec<TopicPlan>,
    /// The topics that an earlier run has returned.
    pub returned: BTreeSet<String>,
    /// The fenced topics that were deleted here.
    pub(super) deleted: BTreeSet<String>,
    /// The fences of an unfinished promotion, which are only lifted.
    pub unpromoted: Fences,
    pub groups: Vec<String>,
    /// Sentences about what will differ at the source.
    pub notes: Vec<String>,
    /// The offsets below which both logs are known to be equal.
    pub(super) checked: Ends,
}

pub struct TopicPlan {
    pub name: String,
    pub partitions: i32,
    /// The partitions that the source lacks.
    pub added_partitions: i32,
    /// The committed records that the source lacks, so far.
    pub records: u64,
    /// The offsets between those records.
    pub gap_offsets: i64,
    pub fence: Option<Fence>,
    /// The topic to create, if the source has none.
    pub(super) new: Option<CreatableTopic>,
    pub(super) promoted: Promoted,
    is_recorded: bool,
    pub(super) is_compacted: bool,
    pub(super) may_lack_tombstones: bool,
}

impl TopicPlan {
    /// Whether the offsets that are compared may hold copies of the same records.
    pub(super) fn may_share(&self) -> bool {
        self.promoted.has_appended || self.is_recorded && !self.has_base()
    }

    /// Whether the logs are known to be equal below the ends of the promotion.
    fn has_base(&self) -> bool {
        self.promoted.ends.is_some() && !self.promoted.has_aborts
    }
}

impl ReturnPlan {
    pub(super) fn topic(&self, name: &str) -> Option<&TopicPlan> {
        let found = self
            .topics
            .binary_search_by(|it| it.name.as_str().cmp(name));
        self.topics.get(found.ok()?)
    }
}

/// The settings of a topic.
#[derive(Default)]
struct Settings {
    effective: Keys,
    /// Those that a new topic at the source gets.
    followed: Vec<(String, String)>,
}

impl Settings {
    fn of(cluster: &mut Cluster, topics: &[String]) -> Outcome<BTreeMap<String, Settings>> {
        let mut all = BTreeMap::new();
        for one in stored::describe_topics(cluster, topics, None)? {
            let name = one.resource_name.to_string();
            let doing = format!("reading the settings of topic \"{name}\"");
            accepted(&doing, one.error_code, one.error_message)?;
            let mut settings = Settings::default();
            for config in one.configs {
                let Some(value) = config.value else { continue };
                let pair = (config.name.to_string(), value.to_string());
                let is_own = config.config_source == SOURCE_TOPIC;
                if follow::is_followed(&pair.0, is_own) && !pair.0.starts_with("ottla.") {
                    settings.followed.push(pair.clone());
                }
                settings.effective.extend([pair]);
            }
            all.insert(name, settings);
        }
        Ok(all)
    }

    fn get(&self, key: &str) -> &str {
        self.effective.get(key).map_or("", String::as_str)
    }
}

pub fn plan_return(
    here: &mut Cluster,
    source: &mut Cluster,
    name: &str,
    options: &ReturnOptions,
) -> Outcome<ReturnPlan> {
    require_moves(here, "`link return`")?;
    let link = stored::existing(here, name)?;
    if link.state == State::Promoting {
        let what = format!("the promotion of link \"{name}\" has not finished");
        return Err(refused(what).hint(format!("`ottla link promote {name}` finishes it")));
    }
    let theirs = fence::layout_of(source, &link)?;
    let copies = stored::copies(here, name)?;
    let unpromoted = copies.keys().filter(|it| options.selection.has(it));
    let mut plan = ReturnPlan {
        unpromoted: fence::recorded(&link, unpromoted),
        link,
        topics: Vec::new(),
        returned: BTreeSet::new(),
        deleted: BTreeSet::new(),
        groups: Vec::new(),
        notes: Vec::new(),
        checked: Ends::new(),
    };
    add_topics(here, source, &theirs, options, &mut plan)?;
    let has_fences = !plan.unpromoted.is_empty() || !plan.deleted.is_empty();
    if plan.topics.is_empty() && plan.returned.is_empty() && !has_fences {
        let what = format!("link \"{name}\" has no promoted topic to return");
        let error = Error::new(Reason::ReturnRefused, ErrorKind::NotFound, what);
        return Err(error.why("a copy has nothing that its source lacks"));
    }
    let names = BTreeSet::from_iter(plan.topics.iter().map(|it| it.name.clone()));
    let mut existing = names.clone();
    existing.retain(|topic| theirs.topics.contains_key(topic));
    let stable = |cluster: &mut Cluster, topics| {
        let ends = log_ends(cluster, topics)?.into_iter();
        Ok::<_, Error>(Ends::from_iter(ends.map(|(at, end)| (at, end.stable))))
    };
    let their_ends = stable(source, &existing)?;
    let mut checked = Ends::new();
    for at in their_ends.keys() {
        let base = plan.topic(&at.0).filter(|it| it.has_base());
        let base = base.and_then(|it| it.promoted.end(at.1));
        checked.insert(at.clone(), base.unwrap_or(0).min(their_ends[at]));
    }
    compare::extend(here, source, &plan, &their_ends, &mut checked)?;
    plan.checked = checked;
    let our_ends = stable(here, &names)?;
    plan.groups = groups::check(here, source, &names)?;
    count_tails(here, source, &their_ends, &our_ends, options, &mut plan)?;
    let writable = writable(source, &existing)?;
    let keeps_acl = |it: &TopicPlan| {
        writable.contains(&it.name) && it.fence.as_ref().is_some_and(|fence| fence.has_acl)
    };
    if (plan.topics.iter()).any(|it| it.new.is_none() && !keeps_acl(it)) {
        plan.notes.push(
            "the source is not fenced while the records are appended, so first stop every \
             producer that still sends there; its records would take their offsets, and the \
             return would fail"
                .to_owned(),
        );
    }
    plan.notes.extend(groups::still_active(here, &names)?);
    Ok(plan)
}

/// Adds the selected topics that were promoted, or were created here since.
fn add_topics(
    here: &mut Cluster,
    source: &mut Cluster,
    theirs: &Layout,
    options: &ReturnOptions,
    plan: &mut ReturnPlan,
) -> Outcome {
    let link = &plan.link;
    let is_candidate = |topic: &str| {
        let is_new = link.state == State::Promoted && link.matches(topic);
        (link.promoted.contains_key(topic) || is_new) && options.selection.has(topic)
    };
    let mut described = here.metadata(None, false)?.topics;
    described.retain(|it| is_candidate(name_of(it)));
    described.sort_by(|a, b| name_of(a).cmp(name_of(b)));
    let mut names = Vec::from_iter(described.iter().map(|it| name_of(it).to_owned()));
    for topic in link
        .fences
        .keys()
        .filter(|it| is_candidate(it) && !names.contains(it))
    {
        plan.notes.push(format!(
            "topic \"{topic}\" was deleted here; the source keeps it, and its fence is lifted"
        ));
        plan.deleted.insert(topic.clone());
    }
    let marks = stored::marks(here, &names)?;
    let ours = Settings::of(here, &names)?;
    names.retain(|topic| theirs.topics.contains_key(topic));
    let mut at_source = Settings::of(source, &names)?;
    for topic in &described {
        let name = name_of(topic).to_owned();
        let recorded = Promoted::of(link, &name);
        match marks.get(&name) {
            Some(mark) if *mark != returned_mark(&link.name) => continue,
            Some(_) if recorded.as_ref().is_some_and(|it| it.is_returned) => {
                plan.returned.insert(name);
                continue;
            }
            _ => {}
        }
        let (Some(ours), partitions) = (ours.get(&name), topic.partitions.len() as i32) else {
            continue;
        };
        let there = theirs.topics.get(&name);
        let settings = at_source.remove(&name);
        plan.notes
            .extend(differences(&name, ours, settings.as_ref()));
        let id = TopicId(topic.topic_id).to_string();
        // If either topic was created again, nothing is known about their common records.
        let is_of_both = |it: &Promoted| {
            it.id == id && there.is_some_and(|there| there.id.to_string() == it.source_id)
        };
        let recorded = recorded.filter(is_of_both);
        let is_recorded = recorded.is_some();
        let promoted = recorded.unwrap_or_else(|| Promoted {
            id,
            ..Promoted::default()
        });
        let replicas = topic
            .partitions
            .first()
            .map_or(1, |it| it.replica_nodes.len());
        let replicas = replicas.min(theirs.addresses.len()) as i16;
        let new = there
            .is_none()
            .then(|| topics::new_topic(&name, partitions, replicas, &ours.followed));
        if let Some(new) = &new {
            topics::create(source, new.clone(), true)?;
        }
        let mut both = [ours].into_iter().chain(&settings);
        let is_compacted = |it: &Settings| it.get("cleanup.policy").contains("compact");
        let tombstone_ms = ours.get("delete.retention.ms").parse().unwrap_or(0_i64);
        let mut fence = Fence::of(link, &name);
        if let Some(fence) = fence.as_mut().filter(|_| new.is_some()) {
            fence.has_limit = false;
        }
        let limit = fence.as_ref().and_then(|it| it.effective_limit);
        let ours_max = ours.get(MESSAGE_BYTES).parse::<usize>().ok();
        if let Some(limit) = limit.filter(|it| new.is_none() && Some(*it) < ours_max) {
            plan.notes.push(format!(
                "topic \"{name}\" has a higher {MESSAGE_BYTES} here than the source's {limit}; a \
                 larger record makes the return fail"
            ));
        }
        plan.topics.push(TopicPlan {
            partitions,
            added_partitions: (partitions - there.map_or(0, |it| it.count())).max(0),
            records: 0,
            gap_offsets: 0,
            fence,
            new,
            is_compacted: both.any(is_compacted),
            // Half of the time allows for the difference of the clocks, and for the return itself.
            may_lack_tombstones: is_compacted(ours)
                && wall_ms().saturating_sub(promoted.at_ms) >= tombstone_ms / 2,
            promoted,
            is_recorded,
            name,
        });
    }
    Ok(())
}

fn differences(topic: &str, ours: &Settings, theirs: Option<&Settings>) -> Vec<String> {
    let mut notes = Vec::new();
    if theirs.unwrap_or(ours).get(TIMESTAMP_TYPE) == "LogAppendTime" {
        notes.push(format!(
            "topic \"{topic}\" has LogAppendTime, so the source replaces the timestamps of the \
             returned records"
        ));
    }
    for (key, theirs) in COMPARED.iter().zip(std::iter::repeat(theirs)) {
        if let Some(theirs) = theirs
            .map(|it| it.get(key))
            .filter(|it| *it != ours.get(key))
        {
            notes.push(format!(
                "topic \"{topic}\" has {key}={} here, and keeps {theirs} at the source",
                ours.get(key)
            ));
        }
    }
    notes
}

/// Counts the records and gaps of the tails, and refuses gaps that would take too long.
fn count_tails(
    here: &mut Cluster,
    source: &mut Cluster,
    theirs: &Ends,
    ours: &Ends,
    options: &ReturnOptions,
    plan: &mut ReturnPlan,
) -> Outcome {
    let mut ranges = Ranges::from_iter(
        ours.iter()
            .map(|(at, end)| (at.clone(), theirs.get(at).copied().unwrap_or(0)..*end)),
    );
    ranges.retain(|_, range| !range.is_empty());
    let mut counts = BTreeMap::<_, i64>::new();
    let mut scan = Scan::new(here, &ranges)?;
    while let Some(record) = scan.next()? {
        *counts.entry((record.topic, record.partition)).or_default() += 1;
    }
    let mut longest = 0;
    for topic in &mut plan.topics {
        let of_topic = (topic.name.clone(), 0)..(topic.name.clone(), i32::MAX);
        for (at, range) in ranges.range(of_topic) {
            let records = counts.get(at).copied().unwrap_or(0);
            topic.records += records.unsigned_abs();
            topic.gap_offsets += range.end - range.start - records;
            longest = longest.max(range.end - range.start - records);
        }
    }
    if options.has_fillers && longest > 0 {
        plan.notes.push(
            "long gaps get aborted records with a key that begins with \"ottla-filler-\"; \
             consumers read them unless they have isolation.level=read_committed, which is not \
             Java's default"
                .to_owned(),
        );
    } else if longest > LONG_GAP_OFFSETS && !may_write_markers(source)? {
        return Err(refused("filling the gaps would stop the producers for too long")
            .why(format!(
                "a partition has {longest} offsets without a committed record, and this user needs \
                 one transaction for each"
            ))
            .hint(
                "use a user with ALTER and CLUSTER_ACTION on the source cluster, who may write \
                 markers directly, or add --fillers",
            ));
    }
    Ok(())
}
