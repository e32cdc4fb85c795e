//! Checks what the product says about its copies: their losses, the health of a cluster, and the
//! results of `verify`.

use std::ops::Range;

use serde_json::Value;

use super::backups::list;
use super::{Finding, LONG_RETENTION_MS, Oracle, Reading, Side, TableKind, Verdict};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CopyKind {
    Archive,
    Link,
    Table,
    Tier,
}

impl CopyKind {
    fn of_problem(id: &str) -> Option<CopyKind> {
        match id.split('_').next()? {
            "archive" => Some(CopyKind::Archive),
            "link" => Some(CopyKind::Link),
            "tables" => Some(CopyKind::Table),
            "tier" => Some(CopyKind::Tier),
            _ => None,
        }
    }
}

/// Offsets that a copy says it lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Loss {
    pub(crate) side: Side,
    pub(crate) copy: CopyKind,
    pub(crate) topic: String,
    pub(crate) partition: i32,
    pub(crate) offsets: Range<i64>,
}

/// A problem of a copy that makes `ottla cluster health` fail.
#[derive(Debug)]
pub(crate) struct Problem {
    pub(crate) id: String,
    /// The texts that name what is affected.
    pub(crate) of: Vec<String>,
}

/// What the brokers of a cluster say about its copies.
pub(crate) struct Health {
    pub(super) side: Side,
    problems: Vec<Problem>,
    /// The losses that nobody has acknowledged.
    pub(crate) standing: Vec<Loss>,
    pub(super) acknowledged: Vec<Loss>,
}

/// The result of a `verify`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Claim {
    /// The archive is sound, or the table is equal as far as it was compared.
    Sound,
    Missed,
    Damaged,
}

pub(super) fn offsets_of(range: &Value) -> Range<i64> {
    range["start"].as_i64().unwrap_or(0)..range["end"].as_i64().unwrap_or(0)
}

impl Health {
    pub(crate) fn new(side: Side, problems: Vec<Problem>) -> Health {
        Health {
            side,
            problems,
            standing: Vec::new(),
            acknowledged: Vec::new(),
        }
    }

    /// Adds the losses in one broker's report.
    pub(crate) fn add_report(&mut self, json: &[u8]) -> Verdict {
        let wrong = |what: String| Finding::Wrong(format!("a health report has {what}"));
        let report: Value = serde_json::from_slice(json).map_err(|it| wrong(it.to_string()))?;
        for listed in list(&report["losses"]) {
            let copy = CopyKind::of_problem(listed["problem"].as_str().unwrap_or_default());
            let loss = Loss {
                side: self.side,
                copy: copy.ok_or_else(|| wrong(listed.to_string()))?,
                topic: listed["topic"].as_str().unwrap_or_default().to_owned(),
                partition: listed["partition"].as_i64().unwrap_or(-1) as i32,
                offsets: offsets_of(&listed["offsets"]),
            };
            match listed["is_acknowledged"].as_bool() {
                Some(true) => self.acknowledged.push(loss),
                _ => self.standing.push(loss),
            }
        }
        Ok(())
    }

    pub(super) fn losses(&self) -> impl Iterator<Item = &Loss> {
        self.standing.iter().chain(&self.acknowledged)
    }

    fn problems_of(&self, copy: CopyKind) -> impl Iterator<Item = &Problem> {
        let problems = self.problems.iter();
        problems.filter(move |problem| CopyKind::of_problem(&problem.id) == Some(copy))
    }
}

impl Oracle {
    /// Notes a loss that a copy itself names.
    pub(crate) fn note_loss(&mut self, loss: Loss) {
        if !self.recorded_losses.contains(&loss) {
            self.recorded_losses.push(loss);
        }
    }

    /// Whether a copy has itself named a loss in this topic.
    pub(crate) fn has_loss(&self, side: Side, copy: CopyKind, topic: &str) -> bool {
        !self.losses_of(side, copy, topic).is_empty()
    }

    pub(crate) fn losses_of(&self, side: Side, copy: CopyKind, topic: &str) -> Vec<Loss> {
        let is_its = |loss: &&Loss| loss.side == side && loss.copy == copy && loss.topic == topic;
        Vec::from_iter(self.recorded_losses.iter().filter(is_its).cloned())
    }

    /// Whether anything in the run may remove records that an archive or a table still lacks.
    pub(super) fn may_override_hold(&self, side: Side, copy: CopyKind, name: &str) -> bool {
        let events = &self.events;
        let is_tiered = self.find_topic(name).is_some_and(|topic| topic.is_tiered)
            && side == Side::East
            && !events.is_replaced(side, name);
        (events.low_disks.contains(&side) && !is_tiered)
            || events.is_trimmed(side, name)
            || self.has_loss(side, CopyKind::Link, name)
            || (copy == CopyKind::Table && events.paused_tables.contains(name))
    }

    /// Whether anything in the run may make a copy report a loss.
    fn may_report_loss(&self, side: Side, copy: CopyKind, name: &str) -> bool {
        let events = &self.events;
        let topic = self.find_topic(name).unwrap_or_default();
        let is_mirror = topic.is_linked && (side == Side::West || events.failback_ms.is_some());
        // A link has no hold at its source.
        let has_source_compaction = is_mirror && topic.tombstones_ms.is_some();
        match copy {
            _ if events.is_unclean_anywhere(name) || events.is_replaced(side, name) => true,
            CopyKind::Tier => false,
            CopyKind::Link => {
                has_source_compaction
                    || topic.retention_ms.is_some_and(|ms| ms < LONG_RETENTION_MS)
                    || (side == Side::East && topic.copy_retention_ms.is_some())
                    || events.is_trimmed(side.other(), name)
            }
            CopyKind::Archive | CopyKind::Table => {
                has_source_compaction || self.may_override_hold(side, copy, name)
            }
        }
    }

    /// Whether a log table may report a loss although it lacks nothing. The source's compaction may
    /// pass the table's end during a failback, and then nothing rules out a truncation.
    fn may_doubt_rows(&self, side: Side, copy: CopyKind, name: &str) -> bool {
        let topic = self.find_topic(name).unwrap_or_default();
        (side, copy) == (Side::East, CopyKind::Table)
            && topic.table == Some(TableKind::Log)
            && topic.is_linked
            && topic.is_compacted
            && self.events.failback_ms.is_some()
    }

    /// Whether health names a copy of a topic as failing, and the run has a reason for it to stop.
    pub(crate) fn has_stopped(&self, health: &Health, copy: CopyKind, name: &str) -> bool {
        let events = &self.events;
        let may_stop = |text: &str| match copy {
            CopyKind::Archive | CopyKind::Tier => false,
            CopyKind::Table => {
                events.is_unclean(health.side, name) || events.is_replaced(health.side, name)
            }
            CopyKind::Link => {
                events.is_unclean_anywhere(name)
                    || events.deleted.contains(name)
                    || self.may_lack_marker(name, text)
            }
        };
        let names_it = |problem: &Problem| {
            let mut texts = problem.of.iter();
            problem.id.ends_with("_failing") && texts.any(|it| it.contains(name) && may_stop(it))
        };
        health.problems_of(copy).any(names_it)
    }

    /// Whether health names a table as failing, and a failback may have truncated its log among the
    /// records that were removed before. A log table has the only copy of those, so it stops.
    pub(crate) fn is_stopped_by_failback(&self, health: &Health, name: &str) -> bool {
        let topic = self.find_topic(name).unwrap_or_default();
        let removes_records = topic.retention_ms.is_some()
            || topic.is_compacted
            || self.events.is_trimmed(health.side, name);
        removes_records
            && self.events.is_replaced(health.side, name)
            && self.has_stopped(health, CopyKind::Table, name)
    }

    /// Whether a table cannot commit for a reason that the run has. It then deletes no files.
    pub(crate) fn cannot_commit(&self, health: &Health, name: &str) -> bool {
        let problems = health.problems_of(CopyKind::Table);
        let mut texts = problems.flat_map(|problem| &problem.of);
        let waits = |text: &String| {
            text.split(':').next() == Some(name) && self.waits_for_stopped_link(health, text)
        };
        self.has_stopped(health, CopyKind::Table, name) || texts.any(waits)
    }

    /// Whether each table in the problem fails only because its topic's link has stopped.
    fn waits_for_stopped_links(&self, health: &Health, problem: &Problem) -> bool {
        let waits = |text: &String| self.waits_for_stopped_link(health, text);
        !problem.of.is_empty() && problem.of.iter().all(waits)
    }

    /// A link that has stopped may leave the mirror with parts of transactions. Compaction may have
    /// passed the last time at which they were whole. `text` is health's line about one table.
    fn waits_for_stopped_link(&self, health: &Health, text: &str) -> bool {
        let name = text.split(':').next().unwrap_or_default();
        let is_compacted = self.find_topic(name).unwrap_or_default().is_compacted;
        let has_no_time =
            text.contains("no running link has shown that this copy has whole transactions");
        let is_too_old =
            text.contains("the last time at which this copy had whole transactions cannot be");
        (has_no_time || (is_compacted && is_too_old))
            && self.has_stopped(health, CopyKind::Link, name)
    }

    /// Whether the problem names only topics whose promotion has said that it may leave records at
    /// the source. Health reports those until a failback, or until the link is deleted.
    fn is_about_records_left_behind(&self, side: Side, problem: &Problem) -> bool {
        let was_reported = |name: &str| self.events.left_behind.keys().any(|it| it.0 == name);
        let is_explained = |text: &String| {
            text.split_once("the source has records that were not copied, in: ")
                .is_some_and(|(_, names)| names.split(", ").all(was_reported))
        };
        side == Side::West
            && self.events.failback_ms.is_none()
            && !problem.of.is_empty()
            && problem.of.iter().all(is_explained)
    }

    /// Checks that every reported loss has a cause, and that health has no other problem than a
    /// loss that stands, records that a promotion has left behind, or a copy that has stopped for
    /// good.
    pub(crate) fn check_health(&self, health: &Health) -> Verdict {
        let side = health.side;
        let recorded = self.recorded_losses.iter().filter(|loss| loss.side == side);
        for loss in recorded.chain(health.losses()) {
            if !self.may_report_loss(side, loss.copy, &loss.topic)
                && !self.may_doubt_rows(side, loss.copy, &loss.topic)
            {
                return Err(Finding::Wrong(format!("{loss:?} has no cause")));
            }
        }
        if let Some(loss) = health.acknowledged.first()
            && !self.events.has_acknowledged_losses
        {
            return Err(Finding::Wrong(format!("nobody has acknowledged {loss:?}")));
        }
        let is_about_losses = |problem: &Problem| problem.id.ends_with("_missed_records");
        for loss in &health.standing {
            if !health.problems_of(loss.copy).any(is_about_losses) {
                return Err(Finding::NotYet(format!("health passes despite {loss:?}")));
            }
        }
        let unclean = self.events.unclean.iter().map(|(_, name)| name.as_str());
        let names = Vec::from_iter(self.topics.iter().map(|topic| topic.name));
        for problem in &health.problems {
            let mut names = unclean.clone().chain(names.iter().copied());
            let is_explained = match CopyKind::of_problem(&problem.id) {
                None => false,
                Some(copy) if is_about_losses(problem) => {
                    health.standing.iter().any(|loss| loss.copy == copy)
                }
                Some(CopyKind::Table) if self.waits_for_stopped_links(health, problem) => true,
                Some(CopyKind::Link) if self.is_about_records_left_behind(side, problem) => true,
                Some(copy) => names.any(|name| self.has_stopped(health, copy, name)),
            };
            if !is_explained {
                let what = format!("health in {side} still reports {problem:?}");
                return Err(Finding::NotYet(what));
            }
        }
        Ok(())
    }

    /// Checks the result of verifying the copies that `readings` show. They lack `missed` records.
    pub(crate) fn check_claim(
        &self,
        copy: CopyKind,
        readings: &[Reading],
        missed: u64,
        claim: Claim,
    ) -> Verdict {
        let mut all = readings.iter();
        let is_true = match claim {
            Claim::Sound => missed == 0,
            Claim::Missed => all.any(|it| {
                self.may_report_loss(it.side, copy, it.topic)
                    || (missed == 0 && self.may_doubt_rows(it.side, copy, it.topic))
            }),
            Claim::Damaged => all.any(|it| self.events.is_unclean_anywhere(it.topic)),
        };
        if is_true {
            return Ok(());
        }
        let names = Vec::from_iter(readings.iter().map(Reading::to_string));
        Err(Finding::NotYet(format!(
            "verify says {claim:?} about {names:?} with {missed} missed records"
        )))
    }
}
