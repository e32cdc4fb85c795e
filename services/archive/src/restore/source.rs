//! Reads what the archive contains for the chosen time: cuts, objects, settings and groups.

mod positions;
mod share_state;
mod unarchived;

use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;

use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_protocol::types::TopicId;
use ottla_state::query::Basis;
use ottla_state::topic::Window;
use ottla_state::{Offsets, time_text};

use super::RestoreRequest;
use super::choice::{Choice, is_wanted};
use crate::as_of::{Archived, TopicCut};
use crate::catalog::{Catalog, Cause, Object, Part};
use crate::format::{Manifest, Topic, batches, left_out};
use crate::parallel::{SMALL_READS, on_threads};
use crate::settings::{Configs, Groups, Settings, TopicSettings};
pub(super) use unarchived::{Index, Tiers};

/// How many backups are searched, in each direction, for one that has the settings.
const BACKUPS_MAX: usize = 200;
/// A partition's reader has two objects in flight, or as many small ones as fit into this size.
const AHEAD_BYTES: u64 = 16 << 20;

#[derive(Debug, Default)]
pub struct Source {
    pub time_ms: i64,
    pub topics: Vec<SourceTopic>,
    /// The tiers without backups that are restored in full, with the index of each partition.
    pub indexes: BTreeMap<TopicId, Vec<Index>>,
    pub groups: Groups,
    pub share_groups: Groups,
    pub group_configs: BTreeMap<String, Configs>,
    /// The cluster-wide settings, if they are to be restored.
    pub settings: Settings,
    pub notes: Vec<String>,
    /// The cluster-wide settings that the backup could not read.
    pub missing: Vec<String>,
    pub obstacles: Vec<Error>,
}

#[derive(Debug, Default)]
pub struct SourceTopic {
    pub id: TopicId,
    pub name: String,
    pub settings: TopicSettings,
    pub settings_ms: i64,
    pub logs: Vec<Log>,
    /// The partitions with missing records, each with a description.
    pub flaws: Vec<(i32, String)>,
    /// If records are missing, the oldest and the newest time at which none are.
    pub window: Option<Window>,
}

/// The data to restore for one partition.
#[derive(Debug, Default)]
pub struct Log {
    pub offsets: Range<i64>,
    /// The offsets of commit markers whose transaction ended after the time of the cut.
    pub torn: Offsets,
    /// From this offset on, only transactional records are restored.
    pub plain_end: Option<i64>,
    /// Contiguous parts, trimmed to `offsets`.
    pub parts: Vec<Part>,
    /// The timestamp of the first batch, which time-based retention would delete first. `None` if
    /// unknown.
    pub timestamp_ms: Option<i64>,
}

impl Log {
    pub(super) fn objects(&self) -> impl Iterator<Item = &Object> {
        self.parts.iter().filter_map(|part| match part {
            Part::Object(object) => Some(object),
            Part::Hole(_) => None,
        })
    }

    /// Returns the total size of the objects that are read for this partition.
    pub fn size_bytes(&self) -> u64 {
        self.objects().map(|object| object.size_bytes).sum()
    }

    fn new(basis: &Basis, mut parts: Vec<Part>, all_records: bool) -> Log {
        let mut offsets = basis.start.min(basis.end)..basis.end;
        let was_archived =
            |part: &&Part| !matches!(part, Part::Hole(hole) if hole.cause == Cause::Removed);
        if all_records && let Some(first) = parts.iter().find(was_archived) {
            offsets.start = offsets.start.min(first.offsets().start);
        }
        parts.retain_mut(|part| {
            let own = match part {
                Part::Object(object) => &mut object.offsets,
                Part::Hole(hole) => &mut hole.offsets,
            };
            *own = own.start.max(offsets.start)..own.end.min(offsets.end);
            own.start < own.end
        });
        Log {
            offsets,
            torn: basis.torn.clone(),
            plain_end: basis.plain_end,
            parts,
            timestamp_ms: None,
        }
    }

    fn first_timestamp_ms(&self, catalog: &Catalog) -> Outcome<Option<i64>> {
        let first = self
            .objects()
            .next()
            .map(|first| catalog.read_intact(first));
        let pieces = first.transpose()?.unwrap_or_default();
        let first = pieces
            .iter()
            .find_map(|piece| batches(&piece.batches).next());
        Ok(first.map(|batch| batch.header().max_timestamp))
    }
}

/// Returns the first parts, which are downloaded at the same time.
pub(super) fn read_together(parts: &[Part]) -> &[Part] {
    let mut size_bytes = 0;
    let fitting = parts.iter().take(SMALL_READS).take_while(|part| {
        if let Part::Object(object) = part {
            size_bytes += object.size_bytes;
        }
        size_bytes <= AHEAD_BYTES
    });
    &parts[..fitting.count().max(2).min(parts.len())]
}

fn logs(
    catalog: &Catalog,
    cut: &mut TopicCut,
    settings: &TopicSettings,
    request: &RestoreRequest,
) -> Outcome<Vec<Log>> {
    // Omit partitions that were added after that time: they would change which partition a key maps
    // to.
    let count = settings.partitions.max(1) as usize;
    if cut.bases.iter().skip(count).all(|basis| basis.end == 0) {
        cut.bases.truncate(count);
    }
    let catalog = &catalog.reusing_memory();
    let may_expire = !request.keep_retention && settings.limit("retention.ms").is_some();
    let read = |_: &mut (), &(partition, basis): &(i32, &Basis)| {
        let mut log = Log::new(
            basis,
            catalog.parts(&cut.topic, partition)?,
            request.all_records,
        );
        if may_expire {
            log.timestamp_ms = log.first_timestamp_ms(catalog)?;
        }
        Ok(log)
    };
    let logs = on_threads(
        &Vec::from_iter((0..).zip(&cut.bases)),
        request.parallel,
        || Ok(()),
        read,
    )?;
    // The cut reports only holes at or after its own log start offset.
    for ((partition, log), basis) in (0..).zip(&logs).zip(&cut.bases) {
        for part in &log.parts {
            if let Part::Hole(hole) = part
                && hole.offsets.end <= basis.start
            {
                cut.flaws.push((partition, hole.to_string()));
            }
        }
    }
    Ok(logs)
}

/// The backups before and after a given time.
struct Backups<'a> {
    catalog: &'a Catalog,
    before: Option<Rc<Manifest>>,
    after: Option<Rc<Manifest>>,
}

impl Backups<'_> {
    /// Returns the last backup up to the time that satisfies `fits`, or else the first one after
    /// it.
    fn nearest(
        &self,
        fits: impl Fn(&Manifest) -> bool,
        since_ms: i64,
    ) -> Outcome<Option<Rc<Manifest>>> {
        let mut next = self.before.clone();
        for _ in 0..BACKUPS_MAX {
            match next.filter(|one| one.time_ms >= since_ms) {
                Some(one) if fits(&one) => return Ok(Some(one)),
                Some(one) => next = self.catalog.at_or_before(one.time_ms - 1)?.map(Rc::new),
                None => break,
            }
        }
        next = self.after.clone();
        for _ in 0..BACKUPS_MAX {
            let Some(one) = next.as_ref().filter(|one| !fits(one)) else {
                return Ok(next);
            };
            next = self
                .catalog
                .at_or_after(since_ms.max(one.time_ms + 1))?
                .map(Rc::new);
        }
        Ok(None)
    }

    fn of_topic(&self, topic: &Topic) -> Outcome<Rc<Manifest>> {
        let has_it = |one: &Manifest| {
            one.settings
                .topics
                .get(&topic.name)
                .is_some_and(|its| its.id == topic.id.0)
        };
        self.nearest(has_it, topic.since_ms)?.ok_or_else(|| {
            let what = format!(
                "no backup near that time has the settings of \"{}\"",
                topic.name
            );
            Error::new(Reason::NoBackupAtTime, ErrorKind::NotFound, what)
                .hint("choose the time of one of its backups")
        })
    }
}

impl Source {
    fn read(catalog: &Catalog, choice: Choice, request: &RestoreRequest) -> Outcome<Source> {
        let time_ms = choice.time_ms;
        let mut source = Source {
            time_ms,
            ..Source::default()
        };
        let archived = Archived::open(catalog.clone())?;
        let backups = Backups {
            catalog,
            before: catalog.at_or_before(time_ms)?.map(Rc::new),
            after: catalog.at_or_after(time_ms)?.map(Rc::new),
        };
        let whole = if request.is_whole() || !choice.ended.is_empty() {
            backups.nearest(|one| one.settings.is_whole, 0)?
        } else {
            None
        };
        for topic in &choice.ended {
            source.leave_out(topic, whole.as_deref());
        }
        let backup = whole.as_deref().filter(|one| one.time_ms <= time_ms);
        if let Some(backup) = backup.or(backups.before.as_deref()) {
            source.refuse_unarchived(backup, &choice, request);
        }
        for topic in &choice.topics {
            match source.read_topic(&archived, &backups, topic, request) {
                Err(error) if error.is_unavailable() => return Err(error),
                read => source.obstacles.extend(read.err()),
            }
        }
        if !request.no_groups {
            source.read_groups(&archived, backups.before.as_deref())?;
            source.read_share_groups(&archived, &backups)?;
            let whole = whole.as_deref().filter(|_| request.is_whole());
            source.choose_group_configs(&backups, whole);
        }
        if request.is_whole() {
            source.take_settings(whole.as_deref());
        }
        Ok(source)
    }

    /// Adds an obstacle for each selected topic that the cluster had but no backup could copy.
    fn refuse_unarchived(&mut self, backup: &Manifest, choice: &Choice, request: &RestoreRequest) {
        for lack in &backup.lacks {
            let name = left_out(lack);
            let mut known = choice.topics.iter().chain(&choice.ended);
            if is_wanted(name, request) && !known.any(|topic| topic.name == name) {
                let what = format!(
                    "the cluster had topic \"{name}\", but the archive does not contain it"
                );
                let error = Error::new(Reason::NoBackupAtTime, ErrorKind::NotFound, what).why(lack);
                self.obstacles
                    .push(error.hint("skip that topic with --exclude to restore the rest"));
            }
        }
    }

    /// Handles a topic whose last backup is before the chosen time. It is left out automatically
    /// only if it is known to have been deleted by then.
    fn leave_out(&mut self, topic: &Topic, whole: Option<&Manifest>) {
        let name = format!("\"{}\"", topic.name);
        let until = time_text(topic.until_ms);
        let is_gone = whole.is_some_and(|whole| {
            (topic.until_ms + 1..=self.time_ms).contains(&whole.time_ms)
                && whole.lack_of(&topic.name).is_none()
                && !whole.excluded.contains(&topic.id)
        });
        if is_gone {
            return self.notes.push(format!(
                "{name} is left out: its last backup is from {until}"
            ));
        }
        let what = format!("{name} is archived only up to {until}");
        let hint = "pass that time to --at, or --exclude the topic and restore it separately";
        self.obstacles
            .push(Error::new(Reason::NoBackupAtTime, ErrorKind::NotFound, what).hint(hint));
    }

    fn read_topic(
        &mut self,
        archived: &Archived,
        backups: &Backups<'_>,
        topic: &Topic,
        request: &RestoreRequest,
    ) -> Outcome {
        let name = &topic.name;
        let catalog = backups.catalog;
        let backup = backups.of_topic(topic)?;
        let settings = backup.settings.topics[name].clone();
        archived.preload(topic, self.time_ms, false)?;
        let mut cut = archived.cut(topic.id, self.time_ms)?;
        let is_last = archived.is_last_of_its_name(topic);
        let window = (is_last && !cut.flaws.is_empty())
            .then(|| archived.window(name).ok())
            .flatten();
        self.note_cut(name, &cut);
        let logs = logs(catalog, &mut cut, &settings, request)?;
        if !request.no_groups {
            self.take_groups(&backup, name);
        }
        self.topics.push(SourceTopic {
            id: topic.id,
            name: name.clone(),
            settings,
            settings_ms: backup.time_ms,
            logs,
            flaws: cut.flaws,
            window,
        });
        Ok(())
    }

    fn note_cut(&mut self, name: &str, cut: &TopicCut) {
        let mut note = |text: &str| self.notes.push(format!("\"{name}\" {text}"));
        if cut.by_timestamps {
            note("is cut by its records' timestamps: append times are unknown");
        }
        if cut.time_ms < self.time_ms {
            let time = time_text(cut.time_ms);
            note(&format!(
                "is cut at {time}: a later cut could split a transaction that Apache Kafka wrote"
            ));
        }
        if cut.may_have_expired {
            note(
                "may get old records that retention had removed by then; a backup's time is exact",
            );
        }
    }

    fn take_settings(&mut self, whole: Option<&Manifest>) {
        let what = "cluster settings, users, ACLs and quotas";
        let Some(backup) = whole else {
            self.notes
                .push(format!("no backup near that time has {what}"));
            return;
        };
        self.notes
            .push(format!("{what} are as of {}", time_text(backup.time_ms)));
        for lack in backup.lacks.iter().chain(&backup.settings.lacks) {
            if Settings::is_lack_of_cluster(lack) {
                self.missing.push(format!("the backup has {lack}"))
            } else {
                self.notes
                    .push(format!("that backup is incomplete: {lack}"))
            }
        }
        self.settings = backup.settings.clone();
    }
}
