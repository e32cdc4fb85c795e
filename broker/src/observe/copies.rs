//! Turns the status of this broker's backups, links, tables and tiers into health problems.

pub(crate) mod acknowledgements;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use ottla_controller::MetadataImage;
use ottla_controller::Service;
use ottla_controller::record::ConfigResource;
use ottla_protocol::health::losses::{self, MissedRecords};
use ottla_protocol::health::{self, COPY_KINDS, Kind, Problem};
use ottla_protocol::mirror::MIRROR_OF;
use ottla_service::{Condition, CopyKind, Failure, FailureKind, Finding, Remark, Subject};

use crate::broker::Broker;
use crate::services::links;
use crate::services::recovery::{self, Wait};

/// The maximum number of different hints in the next step of one problem.
const HINTS_MAX: usize = 3;
/// How long a broker without a store may keep records that are due for removal. A rolling restart
/// that adds the store's URL reaches every broker sooner.
const HELD_BACK_MAX_MS: i64 = 60 * 60 * 1_000;

pub(super) fn problems(broker: &Broker, image: &MetadataImage, now: Instant) -> Vec<Problem> {
    // The services add their subjects as they start, so the board is read afterwards.
    if is_starting(broker, image) {
        return vec![health::COPIES_UNCHECKED.problem()];
    }
    let mut findings = broker.copies.findings(now);
    findings.extend(tiers_without_store(broker, image));
    findings.extend(never_archived(broker, image));
    // A failure or a missed deadline already says why such copies are not checked.
    let explains =
        |it: &&Finding| matches!(it.condition, Condition::Failing(_) | Condition::Overdue(_));
    let explained = BTreeSet::from_iter(findings.iter().filter(explains).map(|it| it.subject.kind));
    findings
        .retain(|it| it.condition != Condition::Unchecked || !explained.contains(&it.subject.kind));
    let of_kinds = COPY_KINDS.iter().map(|kind| of_progress(*kind, &findings));
    let mut problems = Vec::from_iter(of_kinds.flatten());
    problems.extend(losses::problems(&missed_in(&findings, image)));
    problems.extend(awaited_restore(broker, image, &explained));
    problems.extend(unreleased_holds(broker, image));
    problems.extend(health::STORE_NOT_CONFIGURED.of(missing_keys(broker, image)));
    problems.extend(tables_without_url(broker, image));
    problems
}

/// Names what the cluster has, and no backup contains.
fn never_archived(broker: &Broker, image: &MetadataImage) -> Option<Finding> {
    broker.config.archive.url.as_ref()?;
    // Moves set and remove the throttles by themselves.
    let has_own_keys = |resource: &ConfigResource| {
        let mut keys = image.configs.of(resource).keys();
        matches!(resource, ConfigResource::Broker(_)) && keys.any(|it| !it.contains(".throttled."))
    };
    let kinds = [
        ("links", links::names(image).next().is_some()),
        ("delegation tokens", !image.credentials.tokens.is_empty()),
        (
            "the settings of single brokers",
            image.configs.resources().any(has_own_keys),
        ),
    ];
    let present = Vec::from_iter(kinds.iter().filter(|it| it.1).map(|it| it.0));
    (!present.is_empty()).then(|| Finding {
        subject: Subject {
            kind: CopyKind::Backup,
            duty: "backing up",
            name: String::new(),
        },
        condition: Condition::Remarked(Remark {
            kind: health::ARCHIVE_OMITS,
            text: present.join(", "),
            records: 0,
        }),
    })
}

/// Every new cluster waits for its first look at the archive, so that is reported only if it fails.
fn awaited_restore(
    broker: &Broker,
    image: &MetadataImage,
    failing: &BTreeSet<CopyKind>,
) -> Option<Problem> {
    let cause = match recovery::wait(&broker.config, image)? {
        Wait::ForRestore => "it has found the archive of another cluster",
        Wait::ForArchive if failing.contains(&CopyKind::Backup) => {
            "it cannot tell whose the archive is until the store answers"
        }
        Wait::ForArchive => return None,
    };
    health::AWAITS_RESTORE.of([cause.to_owned()])
}

/// Returns the problems of the read-only topics that no link fills. They follow from the metadata,
/// so all nodes report the same ones.
pub(super) fn unfilled(image: &MetadataImage, now_ms: i64) -> Vec<Problem> {
    let found = Vec::from_iter(image.topics.iter().filter_map(|topic| {
        let settings = image
            .configs
            .of(&ConfigResource::Topic(Arc::clone(&topic.name)));
        let mark = settings.get(MIRROR_OF)?;
        let link = |name: &str| links::keys(image, name);
        let (kind, cause) = health::unfilled::judge(mark, topic.id.created_ms(), link, now_ms)?;
        Some((kind, format!("{}: {cause}", topic.name)))
    }));
    let of_kind = |kind: &Kind| {
        let own = found.iter().filter(|it| it.0 == *kind);
        kind.of(own.map(|it| it.1.clone()))
    };
    COPY_KINDS.iter().filter_map(of_kind).collect()
}

/// Whether this broker may have copies whose services have not been started yet.
fn is_starting(broker: &Broker, image: &MetadataImage) -> bool {
    let config = &broker.config;
    let has_store = config.archive.url.is_some() || config.table.url.is_some() || config.has_tier();
    let has_links = || links::names(image).next().is_some() || !links::losses(image).is_empty();
    let is_waiting = broker.links.as_ref().is_some_and(|it| !it.has_started());
    config.replication.is_broker && is_waiting && (has_store || has_links())
}

/// Returns the losses that this broker knows of, whether or not they are acknowledged.
pub fn missed_records(broker: &Broker) -> Vec<MissedRecords> {
    let findings = broker.copies.findings(broker.clock.now());
    missed_in(&findings, &broker.metadata.image())
}

fn kind_of(finding: &Finding) -> Kind {
    let [failing, overdue, missed] = match finding.subject.kind {
        CopyKind::Backup => [
            health::ARCHIVE_FAILING,
            health::ARCHIVE_OVERDUE,
            health::ARCHIVE_MISSED_RECORDS,
        ],
        CopyKind::Link => [
            health::LINK_FAILING,
            health::LINK_OVERDUE,
            health::LINK_MISSED_RECORDS,
        ],
        CopyKind::Table => [
            health::TABLES_FAILING,
            health::TABLES_OVERDUE,
            health::TABLES_MISSED_RECORDS,
        ],
        CopyKind::Tier => [
            health::TIER_FAILING,
            health::TIER_UPLOAD_STALLED,
            health::TIER_MISSED_RECORDS,
        ],
    };
    match &finding.condition {
        // A failure may name a more specific kind by its id.
        Condition::Failing(failure) => {
            let named = COPY_KINDS.iter().find(|kind| kind.id == failure.id);
            named.copied().unwrap_or(failing)
        }
        Condition::Paused(_) if finding.subject.kind == CopyKind::Link => health::LINK_PAUSED,
        Condition::Paused(_) | Condition::Overdue(_) => overdue,
        Condition::Unchecked => health::COPIES_UNCHECKED,
        Condition::Missed(_) => missed,
        Condition::Remarked(remark) => remark.kind,
    }
}

/// Combines the findings of one kind that are no losses. A link, topic or partition counts once,
/// however many of its duties are affected, but each damaged object counts.
fn of_progress(kind: Kind, findings: &[Finding]) -> Option<Problem> {
    let mut items = BTreeMap::<(&str, &str), BTreeSet<String>>::new();
    let mut hints = BTreeSet::new();
    for finding in findings.iter().filter(|it| kind_of(it) == kind) {
        let Subject { duty, name, .. } = &finding.subject;
        let (object, text) = match &finding.condition {
            Condition::Failing(failure) if kind == health::TIER_OBJECTS_DAMAGED => {
                (failure.cause.as_str(), failure.cause.clone())
            }
            Condition::Failing(failure) => {
                hints.extend(failure.hint.as_deref());
                ("", format!("{duty}: {}", failure.cause))
            }
            Condition::Overdue(by) => ("", format!("{duty} is overdue by {} s", by.as_secs())),
            Condition::Paused(pause) if pause.stopped_topics.is_empty() => {
                ("", format!("{duty} is paused"))
            }
            Condition::Paused(pause) => {
                let topics = pause.stopped_topics.join(", ");
                let text = format!("{duty} is paused, and topics have stopped: {topics:.300}");
                ("", text)
            }
            Condition::Unchecked => ("", (*duty).to_owned()),
            Condition::Missed(_) => continue,
            Condition::Remarked(remark) => ("", remark.text.clone()),
        };
        let texts = items.entry((name.as_str(), object)).or_default();
        texts.insert(text);
    }
    // The duties of the whole table service have no name. They are listed, but are no topics.
    let is_of_tables = kind == health::TABLES_FAILING || kind == health::TABLES_OVERDUE;
    let topics = items.keys().filter(|it| is_of_tables && !it.0.is_empty());
    let of_topics = kind.of(topics.map(|it| it.0.to_owned()));
    let names = items.into_iter().map(|((name, _), texts)| {
        let separator = if name.is_empty() { "" } else { ": " };
        format!("{name}{separator}{}", Vec::from_iter(texts).join("; "))
    });
    let steps = hints.into_iter().take(HINTS_MAX).chain([kind.next]);
    let mut problem = kind.of(names)?;
    problem.next = Vec::from_iter(steps).join("; ");
    if let Some(of_topics) = of_topics {
        problem.cause = of_topics.cause;
    }
    Some(problem)
}

fn missed_in(findings: &[Finding], image: &MetadataImage) -> Vec<MissedRecords> {
    let missed = findings.iter().filter_map(|finding| {
        let Condition::Missed(loss) = &finding.condition else {
            return None;
        };
        let mut missed = MissedRecords {
            problem: kind_of(finding).id.to_owned(),
            topic: loss.topic.clone(),
            topic_id: loss.topic_id,
            partition: loss.partition,
            offsets: loss.offsets.clone(),
            is_acknowledged: false,
        };
        missed.is_acknowledged = acknowledgements::covers(image, &missed);
        Some(missed)
    });
    losses::merged(missed.collect())
}

/// Whether another broker has the store of a service, and this broker does not.
fn lacks_store(broker: &Broker, image: &MetadataImage, service: Service) -> bool {
    let config = &broker.config;
    let has_store = match service {
        Service::Archive => config.archive.url.is_some(),
        Service::Tables => config.table.url.is_some(),
        Service::Tier => config.has_tier(),
    };
    let mut configured = image.services.configured(service);
    config.replication.is_broker && !has_store && configured.any(|(id, _)| id != broker.node_id)
}

fn missing_keys(broker: &Broker, image: &MetadataImage) -> impl Iterator<Item = String> {
    let keys = [
        (Service::Archive, "ottla.archive.url"),
        (Service::Tables, "ottla.table.url"),
        (Service::Tier, "remote.log.storage.system.enable"),
    ];
    let keys = keys.into_iter();
    keys.filter(move |(service, _)| lacks_store(broker, image, *service))
        .map(|(_, key)| key.to_owned())
}

/// A broker without a store never learns how far the copies have come, so its logs only grow.
fn unreleased_holds(broker: &Broker, image: &MetadataImage) -> Option<Problem> {
    let lacks_archive = lacks_store(broker, image, Service::Archive);
    let lacks_tables = lacks_store(broker, image, Service::Tables);
    if !lacks_archive && !lacks_tables {
        return None;
    }
    let due_ms = broker.clock.wall_ms() - HELD_BACK_MAX_MS;
    let partitions = broker.replicas.partitions.all();
    let names = partitions.iter().filter_map(|partition| {
        let topic = image.topics.visible_by_id(partition.topic_id)?;
        partition.held_back_since_ms().filter(|ms| *ms < due_ms)?;
        let guards = partition.guards().ok()?;
        let is_held =
            lacks_archive && guards.archive.is_some() || lacks_tables && guards.table.is_some();
        is_held.then(|| topic.name.to_string())
    });
    health::HOLDS_UNRELEASED.of(BTreeSet::from_iter(names))
}

fn tables_without_url(broker: &Broker, image: &MetadataImage) -> Option<Problem> {
    if broker.config.table.url.is_some() {
        return None;
    }
    let partitions = broker.replicas.partitions.all();
    let with_tables = partitions
        .iter()
        .filter(|it| it.config().table.kind.is_some());
    let topics = with_tables.filter_map(|it| image.topics.visible_by_id(it.topic_id));
    health::TABLES_WITHOUT_URL.of(BTreeSet::from_iter(topics.map(|it| it.name.to_string())))
}

/// Another broker takes over the backups and the tables of a broker without a store. A tier has
/// stopped, because only the partition's leader copies to it.
fn tiers_without_store(broker: &Broker, image: &MetadataImage) -> Vec<Finding> {
    if !lacks_store(broker, image, Service::Tier) {
        return Vec::new();
    }
    let partitions = broker.replicas.partitions.all();
    let stopped = partitions.iter().filter_map(|partition| {
        let topic = image.topics.visible_by_id(partition.topic_id)?;
        let is_leader = topic.partition(partition.index)?.leader == broker.node_id;
        let config = partition.config();
        let is_tiered = config.tiering.is_requested && !config.cleanup_policy.compact;
        (is_leader && is_tiered).then(|| Finding {
            subject: Subject {
                kind: CopyKind::Tier,
                duty: "copying to the tier",
                name: format!("{}-{}", topic.name, partition.index),
            },
            condition: Condition::Failing(Failure {
                kind: FailureKind::Permanent,
                id: health::TIER_FAILING.id,
                cause: "tiered storage is off on this broker".to_owned(),
                hint: Some(health::STORE_NOT_CONFIGURED.next.to_owned()),
            }),
        })
    });
    stopped.collect()
}

#[cfg(test)]
mod tests;
