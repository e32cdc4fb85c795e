//! Failback: handles a topic that exists before its link is created, as on the old source after a
//! failover. If the topic is a prefix of the source's topic, copying resumes at its end. Otherwise
//! its diverging records are moved to another topic first. Its older records and its settings stay.

use std::collections::BTreeMap;
use std::ops::Range;

use ottla_client::cluster::offsets::{At, LATEST, Leaders};
use ottla_client::cluster::{Cluster, accepted};
use ottla_client::configuration::{self, Changed, Resource, SOURCE_TOPIC};
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::mirror::{BatchRange, Limits, MIRROR_OF};
use ottla_client::retry::Backoff;
use ottla_client::state::bounds_of;
use ottla_client::topics;
use ottla_protocol::continuity::{self, Comparison, Continuity, Evidence, Position};
use ottla_protocol::link::{KEPT_PREFIX, OWN_KEYS, frozen_mark, has_own_retention};
use ottla_protocol::schema_id::SCHEMAS_TOPIC;
use ottla_protocol::types::{Offset, TopicId};

use super::stored::{self, set_mark, timed_out};
use super::truncate;
use crate::compare::{Batch, batches, divergence};
use crate::definition::{CHECKED_PREFIX, Keys, mark};
use crate::follow;
use crate::layout::{Layout, Topic};

pub(super) struct ClusterPair<'a> {
    pub(super) here: &'a mut Cluster,
    pub(super) source: &'a mut Cluster,
    /// The source's bootstrap addresses.
    pub(super) from: String,
    pub(super) ours: Layout,
    pub(super) theirs: Layout,
    /// Whether this cluster's feature level allows truncations and lists of own keys.
    pub(super) can_truncate: bool,
}

/// The result of the comparison of one partition.
pub(super) struct Part {
    /// The first offset of the diverging records, or else the end of the log.
    own_from: i64,
    start: i64,
    /// The end of the log after a truncation. It is 0 if a diverged log keeps nothing.
    kept_to: i64,
    was_written: bool,
    /// Whether the log has records below the source's log start offset.
    has_older: bool,
    /// Whether the batch at the log's last offset was found in the source's log.
    has_same_end: bool,
}

impl Part {
    /// The log had the offsets `ours` before the comparison, and began at `start_now` after it.
    fn new(ours: Range<i64>, start_now: i64, diverges_at: Option<i64>, has_older: bool) -> Part {
        let own_from = diverges_at.unwrap_or(ours.end);
        let keeps_nothing = diverges_at.is_some() && own_from <= start_now;
        Part {
            own_from,
            start: ours.start,
            kept_to: if keeps_nothing { 0 } else { own_from },
            was_written: ours.end > 0,
            has_older,
            has_same_end: false,
        }
    }
}

#[derive(Default)]
pub(super) struct Existing {
    pub(super) name: String,
    /// The reasons why copying cannot resume at the end of this topic.
    pub(super) objections: Vec<String>,
    pub(super) parts: Vec<Part>,
    /// Whether the comparison has found records in this cluster's topic.
    pub(super) has_records: bool,
    /// Whether the topic already has the link's mark. The link then appends to it as soon as it
    /// exists, and checks by itself that the source continues it.
    pub(super) is_copy: bool,
}

impl ClusterPair<'_> {
    /// Compares the topic with the source's. Reads the whole local topic and the same offsets from
    /// the source.
    pub(super) fn compare(&mut self, name: &str, is_writable: bool) -> Outcome<Existing> {
        self.here
            .log_notice(&format!("comparing topic \"{name}\" with the source's"));
        let count = |layout: &Layout| layout.topics.get(name).map_or(0, Topic::count);
        let mut objections = Vec::new();
        let mut parts = Vec::new();
        let mut has_records = false;
        for index in 0..count(&self.ours) {
            let at = (name.to_owned(), index);
            let ours = fetch_when_committed(self.here, &at, self.ours.topics[name].id)?;
            let start = ours.log_start_offset;
            let end = ours.high_watermark;
            has_records |= start < end;
            if is_writable && ours.last_stable_offset < end {
                let what = format!("{name}-{index} has an open transaction");
                return Err(
                    Error::new(Reason::LinkTopicInUse, ErrorKind::Conflict, what).hint(
                        "stop its producer and let it time out; see `ottla transaction list`",
                    ),
                );
            }
            let mut has_older = false;
            let mut objection = if index < count(&self.theirs) {
                let theirs = fetch(self.source, &at, 0)?;
                has_older = start < theirs.log_start_offset.min(end);
                self.objection(&at, start..end, theirs)?
            } else {
                Some((start, "the source has no such partition".to_owned()))
            };
            // Retention goes on, so the comparison may not have read the records below this offset.
            let start_now = fetch(self.here, &at, 0)?.log_start_offset.max(start);
            if objection.is_none() && start < end && end <= start_now {
                let theirs = fetch(self.source, &at, 0)?;
                objection = self.objection(&at, end..end, theirs)?;
            }
            if is_writable && has_older && !self.can_truncate {
                let why = "the source lacks the oldest records, which the topic keeps only after \
                    `ottla cluster upgrade --finalize`";
                objection.get_or_insert_with(|| (end, why.to_owned()));
            }
            let diverges_at = objection.as_ref().map(|(from, _)| *from);
            // The comparison skips the batches that compaction has emptied.
            let has_same_end = objection.is_none()
                && start_now < end
                && batches(fetch(self.here, &at, end - 1)?.batches).any(|it| it.end() == end);
            parts.push(Part {
                has_same_end,
                ..Part::new(start..end, start_now, diverges_at, has_older)
            });
            objections.extend(objection.map(|(_, why)| format!("{name}-{index}: {why}")));
        }
        Ok(Existing {
            name: name.to_owned(),
            objections,
            parts,
            has_records,
            is_copy: false,
        })
    }

    fn objection(
        &mut self,
        at: &At,
        ours: Range<i64>,
        mut theirs: BatchRange,
    ) -> Outcome<Option<(i64, String)>> {
        let end = ours.end;
        if theirs.high_watermark < end {
            theirs.high_watermark = committed_end(self.source, at)?;
        }
        let shared = ours.start..theirs.high_watermark.min(end);
        let diverged_at = divergence(
            read(self.here, at, ours.clone()),
            read(self.source, at, shared),
        )?;
        // Records that cannot be compared are set aside like those that differ, unless the source
        // has removed their offsets. Those are the history that only this cluster keeps.
        if let Some(unproven) = diverged_at {
            let unproven = unproven.max(ours.start);
            let mut from = theirs.log_start_offset.min(end);
            if unproven < from && from < end {
                let first = fetch_some(self.here, at, from)?.headers().next();
                from = first.map_or(from, |batch| from.min(batch.base_offset.0));
            }
            let shared = ours.start..from.max(unproven);
            let from = first_open_transaction_offset(self.here, at, shared)?;
            let mut why = Vec::new();
            if from < end {
                why.push(format!("offsets {from} to {} are only here", end - 1));
            }
            if unproven < from {
                why.push(format!(
                    "offsets {unproven} to {} cannot be compared, because the source has removed \
                     them",
                    from - 1
                ));
            }
            return Ok(Some((from, why.join("; "))));
        }
        let copy = Position {
            start: Offset(ours.start),
            end: Offset(end),
            ..Position::default()
        };
        let log = Evidence {
            start: Offset(theirs.log_start_offset),
            high_watermark: Offset(theirs.high_watermark),
            end: Offset(theirs.high_watermark),
            last_batch: match ours.is_empty() {
                true => Comparison::NotCompared,
                false => Comparison::Same,
            },
            ..Evidence::default()
        };
        Ok(match continuity::check(&copy, &log) {
            Continuity::Continues | Continuity::Gap(_) => None,
            Continuity::LeaderBehind | Continuity::Diverged { .. } | Continuity::Unknown => {
                let why = "has no record there to compare";
                Some((
                    end,
                    format!("the partition ends at offset {end}, and {why}"),
                ))
            }
        })
    }

    /// Makes the topic read-only, and compares it again if its end has moved since the comparison.
    /// A producer moves it, and so does a new leader that has records which its predecessor lacked.
    pub(super) fn freeze(&mut self, topic: &Existing, link: &str) -> Outcome<Option<Existing>> {
        let name = &topic.name;
        self.make_read_only(topic, link)?;
        for (index, part) in (0..).zip(&topic.parts) {
            let at = (name.clone(), index);
            // Waits until the leader refuses producers. A user who may not write to copies cannot
            // ask, and relies on the copier to detect a later record.
            match end_of(self.here, &at) {
                Err(error) if error.kind != ErrorKind::AccessDenied => return Err(error),
                _ => {}
            }
            let ours = fetch_when_committed(self.here, &at, self.ours.topics[name].id)?;
            if ours.high_watermark != part.own_from {
                return self.compare(name, false).map(Some);
            }
        }
        Ok(None)
    }

    /// Gives the topic the link's [`frozen_mark`]. An ordinary topic gets its own keys in the same
    /// change, so that the source's retention never removes its history.
    pub(super) fn make_read_only(&mut self, topic: &Existing, link: &str) -> Outcome {
        let name = &topic.name;
        let settings = settings_of(self.here, name)?;
        let mut changed = Changed::from([(MIRROR_OF.to_owned(), Some(frozen_mark(link)))]);
        let was_written = topic.parts.iter().any(|part| part.was_written);
        let is_ordinary = self.can_truncate && settings.get(MIRROR_OF).is_none_or(String::is_empty);
        let mut notice = None;
        if is_ordinary {
            let (own, kept) = match settings.get(OWN_KEYS) {
                Some(listed) => {
                    let source = read_settings(self.source, name, |_| true)?;
                    let has_older = topic.parts.iter().any(|part| part.has_older);
                    let own = follow::own_again(listed, &settings, &source, has_older);
                    (own, "retention")
                }
                None => (follow::own_at_failback(&settings, was_written), "settings"),
            };
            notice = (was_written && has_own_retention(&own)).then_some(kept);
            changed.insert(OWN_KEYS.to_owned(), Some(own));
        }
        configuration::change(&Resource::Topic(name), &changed, false, self.here)?;
        if let Some(kept) = notice {
            self.here.log_notice(&format!(
                "topic \"{name}\" keeps its {kept}, and does not follow the source's deletions"
            ));
        }
        Ok(())
    }

    /// Marks the topic as a copy of the link.
    pub(super) fn resume(&mut self, topic: &Existing, link: &str) -> Outcome {
        self.store_comparison(topic, link)?;
        let id = self.theirs.topics[&topic.name].id;
        set_mark(self.here, &topic.name, mark(link, id))?;
        self.here.log_notice(&format!(
            "topic \"{}\" is now read-only, and copying resumes at its end",
            topic.name
        ));
        Ok(())
    }

    /// Stores the source's leader epochs for the partitions whose ends are equal. The source may
    /// compact those batches before the link compares them, which would then report a gap.
    fn store_comparison(&mut self, topic: &Existing, link: &str) -> Outcome {
        let name = &topic.name;
        let equal = (0..).zip(&topic.parts).filter(|it| it.1.has_same_end);
        let keys = equal.filter_map(|(index, _)| {
            let epoch = self.theirs.leader(&(name.clone(), index))?.epoch;
            let key = format!("{CHECKED_PREFIX}{}.{index}", self.ours.topics[name].id);
            (epoch >= 0).then(|| (key, Some(format!("{epoch},0,-1"))))
        });
        stored::change_many(self.here, link, keys)
    }

    /// Whether a diverged topic is truncated. Otherwise it is replaced. Fails if that would delete
    /// a tier that has older records.
    pub(super) fn keeps(&mut self, topic: &Existing) -> Outcome<bool> {
        let name = &topic.name;
        let Some((why, step)) = self.obstacle(topic)? else {
            return Ok(topic.parts.iter().any(|part| part.kept_to > 0));
        };
        if !is_tiered(self.here, name)? {
            return Ok(false);
        }
        let what = format!("topic \"{name}\" cannot be truncated, and would lose its tier");
        let hint = step.unwrap_or_else(|| "choose --topics that do not match it".to_owned());
        let error = Error::new(Reason::LinkTopicDiverged, ErrorKind::Conflict, what);
        Err(error.why(why).hint(hint))
    }

    /// Says what `--set-aside` would do with a diverged topic that cannot keep its older records.
    pub(super) fn forecast(&mut self, topic: &Existing) -> Outcome<Option<String>> {
        let name = &topic.name;
        let Some((why, step)) = self.obstacle(topic)? else {
            return Ok(None);
        };
        let outcome = match is_tiered(self.here, name)? {
            true => "refuse to delete the tier of",
            false => "move all records out of",
        };
        let mut text = format!("--set-aside would {outcome} topic \"{name}\", because {why}");
        if let Some(step) = step {
            text = format!("{text}; to continue in place, {step}");
        }
        Ok(Some(text))
    }

    /// Returns why a topic with records to keep cannot be truncated, and the step that allows it.
    fn obstacle(&mut self, topic: &Existing) -> Outcome<Option<(&'static str, Option<String>)>> {
        let name = &topic.name;
        let count = topic.parts.len();
        Ok(if topic.parts.iter().all(|part| part.kept_to == 0) {
            None
        } else if !self.can_truncate {
            let step = "run `ottla cluster upgrade --finalize` first".to_owned();
            Some(("a truncation needs feature level 2", Some(step)))
        } else if count > self.theirs.topics[name].partitions.len() {
            let from = &self.from;
            let step = format!("run `ottla -b {from} topic alter {name} --partitions {count}`");
            Some(("it has more partitions than the source's topic", Some(step)))
        } else if name == SCHEMAS_TOPIC {
            Some(("the registry never reads offsets again", None))
        } else if self.has_compacted_tail(topic)? {
            Some(("compaction has reached its diverging records", None))
        } else {
            None
        })
    }

    /// Stores a first check for each partition that keeps exactly the offsets which the source has
    /// removed, if the source had copied the last of them. The source has then written no record of
    /// its own there. The link could compare nothing, and would report those offsets as a gap.
    fn store_checks(&mut self, topic: &Existing, link: &str) -> Outcome {
        let name = &topic.name;
        let theirs = &self.theirs.topics[name];
        for (index, part) in (0..).zip(&topic.parts) {
            let at = (name.clone(), index);
            let Some(leader) = self.theirs.leader(&at).filter(|_| part.kept_to > 0) else {
                continue;
            };
            let bounds = ask(self.source, &at, |source, leaders| {
                let bounds = match leaders.get(&at) {
                    Some(broker) => bounds_of(source, *broker, theirs.id, index),
                    None => Err(uncommitted(&at)),
                };
                [(at.clone(), bounds)].into()
            })?;
            let last = bounds
                .filter(|bounds| !bounds.is_mirror && bounds.log_start == part.kept_to)
                .and_then(|bounds| bounds.epoch_before_start);
            if let Some(last) = last.filter(|epoch| epoch.is_of_mirror()) {
                let key = format!("{CHECKED_PREFIX}{}.{index}", self.ours.topics[name].id);
                let value = format!("{},{},{}", leader.epoch, part.kept_to, last.0);
                stored::change(self.here, link, [(key, Some(value))])?;
            }
        }
        Ok(())
    }

    /// Whether compaction may have removed older records because of the diverging ones. Only the
    /// source has those older records then.
    fn has_compacted_tail(&mut self, topic: &Existing) -> Outcome<bool> {
        for (index, part) in (0..).zip(&topic.parts) {
            if part.kept_to > 0 {
                let tail = fetch(self.here, &(topic.name.clone(), index), part.kept_to)?;
                if tail
                    .compaction()
                    .is_some_and(|(below, _)| below > part.kept_to)
                {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Moves the topic's diverging records to a new topic, and removes them from its logs.
    pub(super) fn truncate(&mut self, topic: &Existing, link: &str) -> Outcome {
        let name = &topic.name;
        if !topic.is_copy {
            self.store_checks(topic, link)?;
        }
        let aside = self.set_aside(topic, link, |part| part.own_from)?;
        let mut ends = BTreeMap::new();
        for (index, part) in (0..).zip(&topic.parts) {
            let at = (name.clone(), index);
            if end_of(self.here, &at)? > part.kept_to {
                ends.insert(at, part.kept_to);
            }
        }
        truncate::rewind_groups(self.here, &ends)?;
        if self.has_compacted_tail(topic)? {
            let what = format!("topic \"{name}\" was compacted while its records were set aside");
            let error = Error::new(Reason::LinkTopicInUse, ErrorKind::Conflict, what);
            return Err(error.hint("run the command again"));
        }
        truncate::request(self.here, link, self.ours.topics[name].id, &ends)?;
        for (at, end) in &ends {
            let mut backoff = Backoff::within(self.here.timeout());
            while end_of(self.here, at)? > *end {
                if !backoff.wait() {
                    let what = format!("{name}-{} is not truncated at offset {end} yet", at.1);
                    return Err(timed_out(what).hint("run the command again"));
                }
            }
        }
        self.report(topic, "keeps its older records", &aside);
        Ok(())
    }

    /// Moves all records to a new topic. The original topic is deleted last, and the link creates
    /// it again.
    pub(super) fn replace(&mut self, topic: &Existing, link: &str) -> Outcome {
        let name = &topic.name;
        // The source may have compacted any shared record, or may delete it before it is copied.
        let aside = self.set_aside(topic, link, |part| part.start)?;
        keep_settings(self.here, name, link)?;
        // A deleted `_schemas` would be kept, and block the registry. Its records are safe in the
        // source and in the topic that was set aside.
        let delete = match name == SCHEMAS_TOPIC {
            true => topics::purge_all,
            false => topics::delete_all,
        };
        for (_, deleted) in delete(self.here, std::slice::from_ref(name))? {
            deleted?;
        }
        self.report(topic, "is copied again from the start", &aside);
        for (index, part) in topic.parts.iter().enumerate() {
            if part.start < part.own_from {
                self.here.log_notice(&format!(
                    "  {name}-{index}: the older offsets {} to {}, which the source may lack",
                    part.start,
                    part.own_from - 1
                ));
            }
        }
        Ok(())
    }

    fn report(&self, topic: &Existing, outcome: &str, aside: &str) {
        let name = &topic.name;
        self.here.log_notice(&format!(
            "topic \"{name}\" {outcome}; see topic \"{aside}\" for:"
        ));
        for objection in &topic.objections {
            self.here.log_notice(&format!("  {objection}"));
        }
    }

    /// Makes the topic read-only, and copies the end of each partition to a new topic, whose name
    /// it returns.
    fn set_aside(
        &mut self,
        topic: &Existing,
        link: &str,
        from: fn(&Part) -> i64,
    ) -> Outcome<String> {
        let name = &topic.name;
        let mut names = (1..).map(|number| format!("set-aside-{number}.{name}"));
        let aside = names
            .find(|one| !self.ours.topics.contains_key(one))
            .unwrap_or_default();
        let settings = [
            (MIRROR_OF, "restore:set-aside"),
            ("cleanup.policy", "delete"),
            ("retention.bytes", "-1"),
            ("retention.ms", "-1"),
        ];
        let settings = settings.map(|(key, value)| (key.to_owned(), value.to_owned()));
        let count = self.ours.topics[name].count();
        topics::create(
            self.here,
            topics::new_topic(&aside, count, -1, &settings),
            false,
        )?;
        // A user who is not allowed to write to copies fails here, while the topic is still
        // unchanged.
        end_of(self.here, &(aside.clone(), 0))?;
        // A run that is interrupted after the truncation is the only one that knows this name.
        self.here.log_notice(&format!(
            "setting records of topic \"{name}\" aside in topic \"{aside}\""
        ));
        self.make_read_only(topic, link)?;
        for (index, part) in (0..).zip(&topic.parts) {
            copy(
                self.here,
                &(name.clone(), index),
                from(part),
                &(aside.clone(), index),
            )?;
        }
        self.here.release(&aside)?;
        Ok(aside)
    }
}

/// Stores the settings that a topic would keep if copying resumed at its end. The link creates the
/// new copy with them, so the source's retention never applies in between. They also keep
/// the brokers from auto-creating a topic of that name.
fn keep_settings(here: &mut Cluster, name: &str, link: &str) -> Outcome {
    let settings = follow::kept(settings_of(here, name)?);
    let kept = (
        format!("{KEPT_PREFIX}{name}"),
        serde_json::to_string(&settings).ok(),
    );
    stored::change(here, link, [kept])
}

fn is_tiered(here: &mut Cluster, name: &str) -> Outcome<bool> {
    let settings = settings_of(here, name)?;
    let tiered = settings.get(follow::TIERED);
    Ok(tiered.is_some_and(|value| value.eq_ignore_ascii_case("true")))
}

/// Returns the settings made on the topic itself.
fn settings_of(here: &mut Cluster, name: &str) -> Outcome<Keys> {
    read_settings(here, name, |origin| origin == SOURCE_TOPIC)
}

/// Returns the settings of a topic whose origin `is_wanted`.
fn read_settings(cluster: &mut Cluster, name: &str, is_wanted: fn(i8) -> bool) -> Outcome<Keys> {
    let mut settings = Keys::new();
    for result in stored::describe_topics(cluster, &[name.to_owned()], None)? {
        let doing = format!("reading the settings of topic \"{name}\"");
        accepted(&doing, result.error_code, result.error_message)?;
        for one in result.configs {
            let value = one.value.filter(|_| is_wanted(one.config_source));
            settings.extend(value.map(|value| (one.name.to_string(), value.to_string())));
        }
    }
    Ok(settings)
}

/// Sends a request to a partition's leader. Retries while leadership changes or the leader does not
/// know the topic's `ottla.mirror.of` yet.
fn ask<T>(
    cluster: &mut Cluster,
    at: &At,
    request: impl Fn(&mut Cluster, &Leaders) -> BTreeMap<At, Outcome<T>>,
) -> Outcome<T> {
    let mut backoff = Backoff::within(cluster.timeout());
    loop {
        let leaders = cluster.leaders(&[at.0.clone()].into())?;
        let answer = request(cluster, &leaders).remove(at);
        match answer.unwrap_or_else(|| Err(cluster.unknown_topic(&at.0))) {
            Err(error)
                if (error.is_retriable() || error.reason == Reason::MirrorWriteRefused)
                    && backoff.wait() => {}
            // A last append has moved the end that `end_of` has read.
            Err(error) if error.reason == Reason::MirrorEndMismatch && backoff.wait() => {}
            answer => return answer,
        }
    }
}

pub(crate) fn fetch(cluster: &mut Cluster, at: &At, from: i64) -> Outcome<BatchRange> {
    let from = [(at.clone(), from)].into();
    ask(cluster, at, |cluster, leaders| {
        cluster.fetch_ranges(leaders, &from, Limits::default())
    })
}

/// Returns the end of the committed records. A fetch from a new leader may show an earlier high
/// watermark, but ListOffsets has no answer until that has caught up.
fn committed_end(cluster: &mut Cluster, at: &At) -> Outcome<i64> {
    ask(cluster, at, |cluster, leaders| {
        let ends = cluster.list_offsets_at(leaders, &[at.clone()].into(), LATEST);
        let end = ends.and_then(|ends| ends.get(at).copied().ok_or_else(|| uncommitted(at)));
        [(at.clone(), end)].into()
    })
}

/// Fetches from the log start offset, once all records that the log has now are committed. The
/// comparison cannot see the others, and copying would resume after them.
fn fetch_when_committed(here: &mut Cluster, at: &At, id: TopicId) -> Outcome<BatchRange> {
    let mut backoff = Backoff::within(here.timeout());
    let mut end = i64::MAX;
    loop {
        let committed = committed_end(here, at)?;
        let bounds = ask(here, at, |here, leaders| {
            let bounds = match leaders.get(at) {
                Some(leader) => bounds_of(here, *leader, id, at.1),
                None => Err(uncommitted(at)),
            };
            [(at.clone(), bounds)].into()
        })?;
        // A truncation lowers the end, but a producer does not prolong the wait.
        end = end.min(bounds.map_or(committed, |bounds| bounds.log_end));
        let mut range = fetch(here, at, 0)?;
        // Only the response to an offset within the log carries the last stable offset.
        while range.is_lost {
            range = fetch(here, at, range.end)?;
        }
        if range.high_watermark >= end {
            return Ok(range);
        }
        if !backoff.wait() {
            return Err(uncommitted(at));
        }
    }
}

fn uncommitted((topic, index): &At) -> Error {
    timed_out(format!(
        "{topic}-{index} has no leader, or has records that are not committed yet"
    ))
}

/// Fetches at an offset below the log end. An empty response is an error, so that it is not
/// mistaken for the end of the log.
pub(crate) fn fetch_some(cluster: &mut Cluster, at: &At, from: i64) -> Outcome<BatchRange> {
    let mut backoff = Backoff::within(cluster.timeout());
    let mut range = fetch(cluster, at, from)?;
    while range.is_withheld() && backoff.wait() {
        range = fetch(cluster, at, from)?;
    }
    if range.is_empty() {
        let what = format!(
            "{}-{} currently returns no records at offset {from}",
            at.0, at.1
        );
        return Err(timed_out(what));
    }
    Ok(range)
}

fn read(
    cluster: &mut Cluster,
    at: &At,
    mut left: Range<i64>,
) -> impl Iterator<Item = Outcome<Batch>> {
    let pieces = std::iter::from_fn(move || {
        let fetched = (!left.is_empty()).then(|| fetch_some(cluster, at, left.start))?;
        left.start = fetched.as_ref().map_or(left.end, |range| range.end);
        Some(match fetched {
            Ok(range) => batches(range.batches).map(Ok).collect(),
            Err(error) => vec![Err(error)],
        })
    });
    pieces.flatten()
}

/// Returns the first offset of the oldest transaction that is open at the end of `shared`, or else
/// that end. The promotion aborted that transaction, so its records are committed only in this
/// cluster, if at all.
fn first_open_transaction_offset(here: &mut Cluster, at: &At, shared: Range<i64>) -> Outcome<i64> {
    let mut open = BTreeMap::new();
    let mut next = shared.start;
    while next < shared.end {
        let range = fetch_some(here, at, next)?;
        for header in range
            .headers()
            .take_while(|one| one.base_offset.0 < shared.end)
        {
            if header.is_control() {
                open.remove(&header.producer_id.0);
            } else if header.is_transactional() {
                open.entry(header.producer_id.0)
                    .or_insert(header.base_offset.0);
            }
        }
        next = range.end;
    }
    Ok(open
        .into_values()
        .min()
        .unwrap_or(shared.end)
        .max(shared.start))
}

/// Returns the end of a mirror partition. Only a mirror accepts the empty range there, so no
/// producer can append any more.
fn end_of(here: &mut Cluster, at: &At) -> Outcome<i64> {
    ask(here, at, |here, leaders| {
        let ends = here.mirror_ends(leaders, &[at.clone()].into());
        let Some(&Ok(end)) = ends.get(at) else {
            return ends;
        };
        let empty = BatchRange {
            from: end,
            end,
            high_watermark: end,
            ..BatchRange::default()
        };
        let written = here.write_ranges(leaders, &[(at.clone(), empty)].into());
        let written = written.into_iter();
        written.map(|(at, one)| (at, one.map(|()| end))).collect()
    })
}

/// Copies the records from `from` on into an empty partition, preserving their offsets. Names the
/// offsets that the topic has removed since its comparison, because its retention goes on.
fn copy(here: &mut Cluster, at: &At, from: i64, to: &At) -> Outcome {
    let end = end_of(here, at)?;
    let mut next = 0;
    while next < end {
        let range = if next < from {
            BatchRange::lost(0, from)
        } else {
            fetch_some(here, at, next)?
        };
        if range.is_lost && next >= from {
            here.log_notice(&format!(
                "{}-{}: offsets {next} to {} are not set aside, because retention or a trim has \
                 removed them since the comparison",
                at.0,
                at.1,
                range.end - 1
            ));
        }
        next = range.end;
        let one = [(
            to.clone(),
            BatchRange {
                log_start_offset: from,
                ..range
            },
        )]
        .into();
        ask(here, to, |here, leaders| here.write_ranges(leaders, &one))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_diverged_log_does_not_resume_after_offsets_that_expired_during_its_comparison() {
        let kept_to = |start_now: i64, diverges_at: Option<i64>| {
            Part::new(100..109, start_now, diverges_at, false).kept_to
        };
        assert_eq!(kept_to(109, Some(109)), 0);
        assert_eq!(kept_to(105, Some(105)), 0);
        assert_eq!(kept_to(104, Some(105)), 105);
        assert_eq!(kept_to(109, None), 109);
    }
}
