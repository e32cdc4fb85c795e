//! Answers a search for the stored values of a key; see [`ottla_state::key_search`].

mod deadlines;
mod files;
mod reader;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use ottla_controller::version::Level;
use ottla_controller::{MetadataImage, Service};
use ottla_replica::cleaner::YieldPolicy;
use ottla_replica::log_dirs::LogDir;
use ottla_state::Refusal;
use ottla_state::key_search::{
    ENCODINGS_MAX, Finding, Gone, Hit, LEVEL, Observations, Place, Report, Scope, Search, Status,
};
use ottla_storage::journal;

use super::keeper::expire_snapshots;
use super::replica::Watch;
use super::{States, not_now};
use deadlines::Deadlines;
use files::{File, Kind, Owners};
use reader::Reader;

/// How often the files are listed again because some were renamed or replaced during the search.
const PASSES_MAX: usize = 16;
const UNUSED: &str = "--yes and --check drop this copy";

pub(super) fn answer(
    states: &States,
    search: &Search,
    watch: Watch<'_>,
) -> Result<Report, Refusal> {
    let image = states.metadata.image();
    if Level::of(&image) < Level(LEVEL) || search.keys.len() > ENCODINGS_MAX {
        return Err(Refusal::Failed(format!(
            "a search needs feature level {LEVEL}, and at most {ENCODINGS_MAX} encodings of its keys"
        )));
    }
    let yield_policy = YieldPolicy::default();
    let is_wanted = || {
        yield_policy.let_others_run(&*states.clock);
        watch(0)
    };
    let report = match (search.scope, &states.stores) {
        (Scope::Disks, _) => on_disks(states, &image, search, &is_wanted).map_err(not_now)?,
        (_, Some(stores)) => stores.search(search, &is_wanted).map_err(not_now)?,
        (_, None) => return Err(not_now("the broker has no stores")),
    };
    Ok(Report {
        node_id: states.node_id.0,
        now_ms: states.clock.wall_ms(),
        ..report
    })
}

fn on_disks(
    states: &States,
    image: &MetadataImage,
    search: &Search,
    is_wanted: &dyn Fn() -> bool,
) -> io::Result<Report> {
    let mut report = describe_cluster(states, image, &search.topic);
    let mut dirs = Vec::new();
    for dir in states.log_dirs.iter() {
        if dir.is_hung(states.clock.now()) {
            return Err(io::Error::other(format!("{} does not respond", dir.path)));
        }
        match dir.failure() {
            Some(why) => {
                report
                    .hits
                    .push(Hit::new(Place::Broker, &dir.path, Status::NotReached, why))
            }
            None => dirs.push(Arc::clone(dir)),
        }
    }
    if let Some(topic) = states
        .partitions
        .topic(&search.topic)
        .filter(|_| search.drops_unused)
    {
        topic
            .partitions
            .iter()
            .flatten()
            .for_each(|one| expire_snapshots(states, one));
    }
    let reader = Reader {
        search,
        owners: Owners {
            image,
            topic: &search.topic,
        },
        limits: states.live_config.get().record_limits,
        is_wanted,
    };
    let deadlines = Deadlines::before_search(states, image, &search.topic, &mut report);
    let mut found = read_all(&reader, &dirs)?;
    let mut observations = Observations::default();
    for (_, finding) in &found {
        observations.add(&finding.observations);
    }
    report.observations = Some(observations);
    for (file, finding) in found.extract_if(.., |it| it.0.kind == Kind::TierCache) {
        // A reader that misses the file downloads the records again.
        let is_dropped = || search.drops_unused && dirs[file.dir].disk.remove(&file.path).is_ok();
        if !finding.is_clean() && !is_dropped() {
            let location = format!("{}/{}", dirs[file.dir].path, file.path);
            report.hits.extend(finding.hits(
                Place::TierCache,
                &location,
                Gone::AfterTombstone(0),
                UNUSED,
            ));
        }
    }
    deadlines.report(&dirs, &found, &mut report);
    // A journal gets its records after their log, so it is searched last.
    for dir in &dirs {
        let finding = in_journal(&reader, dir)?;
        report.hits.extend(finding.hits(
            Place::Journal,
            &dir.path,
            Gone::AfterTombstone(0),
            UNUSED,
        ));
    }
    Ok(report)
}

fn describe_cluster(states: &States, image: &MetadataImage, name: &str) -> Report {
    let config = states.live_config.get();
    let topic = image.topics.by_name(name);
    let mut report = Report {
        knows_topic: topic.is_some() || image.topics.hidden_with_name(name).next().is_some(),
        brokers: image.brokers.iter().map(|it| it.id.0).collect(),
        ..Report::default()
    };
    let replicas = topic
        .iter()
        .flat_map(|it| &it.partitions)
        .flat_map(|it| &it.replicas);
    report.brokers.extend(replicas.map(|id| id.0));
    for (scope, service, url, id) in [
        (
            Scope::Archive,
            Service::Archive,
            &config.archive.url,
            &config.archive.id,
        ),
        (
            Scope::Tables,
            Service::Tables,
            &config.table.url,
            &config.table.id,
        ),
    ] {
        if url.is_some() || id.is_some() || image.services.is_configured(service) {
            report.stores.insert(scope);
        }
    }
    report
}

/// Reads all files, until a listing shows that no record can have moved to a file that was not
/// read. The result is in the order of the folders and offsets.
fn read_all(reader: &Reader<'_>, dirs: &[Arc<LogDir>]) -> io::Result<Vec<(File, Finding)>> {
    let mut read = BTreeMap::<File, Finding>::new();
    let mut listed = reader.owners.files(dirs)?;
    for pass in 0..PASSES_MAX {
        for file in &listed {
            if !read.contains_key(file) {
                match reader.file(&*dirs[file.dir].disk, file) {
                    Ok(finding) => drop(read.insert(file.clone(), finding)),
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                    Err(error) => return Err(io::Error::other(format!("{}: {error}", file.path))),
                }
            }
        }
        let before = std::mem::replace(&mut listed, reader.owners.files(dirs)?);
        // A file that has changed may have ended in a batch that was being written.
        let is_final = |file: &File| pass >= PASSES_MAX / 2 || pass > 0 && listed.contains(file);
        let is_settled = |file: &File| {
            read.get(file)
                .is_some_and(|it| it.doubt.is_none() || is_final(file))
        };
        if before.iter().all(is_settled) && files::have_only_grown(&before, &listed) {
            return Ok(before
                .iter()
                .filter_map(|it| read.remove_entry(it))
                .collect());
        }
    }
    Err(io::Error::other(
        "the topic's files kept changing during the search",
    ))
}

fn in_journal(reader: &Reader<'_>, dir: &LogDir) -> io::Result<Finding> {
    let read = || {
        let mut finding = Finding::default();
        let mut has_fragments = false;
        for path in journal::FILES {
            if dir.disk.exists(path)? {
                has_fragments |= reader.journal(&*dir.disk, path, &mut finding)?;
            }
        }
        io::Result::Ok((finding, has_fragments))
    };
    let (mut finding, has_fragments) = read()?;
    if has_fragments {
        finding.add_doubt(format_args!("some blocks are partly overwritten; {UNUSED}"));
    }
    if finding.is_clean() || !reader.search.drops_unused {
        return Ok(finding);
    }
    dir.journal
        .erase()
        .inspect_err(|error| dir.suspect(error))?;
    // From now on, a fragment is part of a record that is newer than this search.
    Ok(read()?.0)
}
