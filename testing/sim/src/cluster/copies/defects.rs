//! Plants defects in the copies from outside: in requests, responses, objects and the progress that
//! the services report. Each defect runs in a scenario that has only what shows it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use ottla_archive::format::Manifest;
use ottla_controller::Command;
use ottla_controller::command::{ConfigAlteration, ConfigChange, ConfigOp};
use ottla_controller::record::ConfigResource;
use ottla_protocol::api::request_is_flexible;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::link::STORED_PREFIX;
use ottla_protocol::messages::{self as api, Request as _};
use ottla_protocol::mirror::Order;
use ottla_protocol::private_tags::{ORDERS_TAG, REPORT_TAG};
use ottla_protocol::types::Offset;
use ottla_protocol::wire::Reader;
use ottla_service::{CopyKind, Failure, FailureKind, Reporter};
use ottla_store::fake::{Objects, apply};
use ottla_store::{Operation, Request, Response};
use serde_json::Value;

use super::host::SOURCE_CLIENT;
use super::mishaps::Mishap;
use super::oracle::{Side, TableKind, Topic};
use super::scenario::{Overthrow, RETENTION_MS, Scenario, expiring_topic, unclean_topic};
use super::site::Site;
use crate::cluster::Defect;
use crate::cluster::defects::apply_to_store;
use crate::cluster::machine::Machine;

/// The client id of the backup that meets an unclean election.
pub(super) const SLOW_BACKUP: &str = "slow-backup";
/// The offsets that a link does not get with `LinksSkipRecords`.
const SKIPPED: Range<i64> = 20..30;

pub(super) fn scenario_for(defect: Defect) -> Scenario {
    let mut topic = expiring_topic();
    let mut scenario = Scenario {
        is_archived: true,
        ..Scenario::default()
    };
    match defect {
        Defect::HoldsIgnoreTruncations => {
            topic = Topic {
                retention_ms: Some(RETENTION_MS),
                ..unclean_topic()
            };
            // An archive that works usually copies the new records before they expire.
            scenario.overthrow = Some(Overthrow {
                meets_outage: true,
                ..Overthrow::default()
            });
        }
        Defect::TableHoldsIgnoreTruncations => {
            topic = Topic {
                retention_ms: Some(RETENTION_MS),
                table: Some(TableKind::Log),
                ..unclean_topic()
            };
            // The archive's hold would keep the records, and a table that works reads them in time.
            scenario.is_archived = false;
            scenario.overthrow = Some(Overthrow {
                meets_outage: true,
                ..Overthrow::default()
            });
        }
        Defect::BackupsAreNotConfirmed
        | Defect::TruncationsAreForgotten
        | Defect::EarlierStartsAreIgnored => {
            topic = unclean_topic();
            scenario.overthrow = Some(Overthrow {
                meets_backup: defect == Defect::BackupsAreNotConfirmed,
                meets_outage: false,
                is_reversed: defect == Defect::TruncationsAreForgotten,
                follows_trim: defect == Defect::EarlierStartsAreIgnored,
            });
        }
        Defect::LinksDeleteWithoutWaiting => {
            topic.is_linked = true;
            topic.table = Some(TableKind::Log);
            scenario.long_outage = Some(Side::West);
        }
        Defect::LinksSkipRecords => topic.is_linked = true,
        Defect::LinksStopWithoutNeed => {
            topic.is_linked = true;
            topic.retention_ms = None;
            topic.is_compacted = true;
            topic.tombstones_ms = Some(RETENTION_MS);
        }
        Defect::HealthOmitsLosses | Defect::TablesForgetLosses | Defect::VerifyOverlooksLosses => {
            topic.table = Some(TableKind::Log);
            scenario.has_trims = true;
        }
        Defect::CopiesListNoAborts => scenario.has_transactions = true,
        Defect::DeletionsTakeTheNextObject => scenario.has_prunes = true,
        Defect::OwnersAreForgotten => {
            topic.retention_ms = None;
            scenario.mishap = Some(Mishap::LostDisks { attaches: false });
        }
        _ => {}
    }
    scenario.topics.push(topic);
    scenario
}

/// The defects that act on the brokers.
pub(super) struct Planted {
    defect: Option<Defect>,
    /// The highest offset up to which the copy has released the unclean topic on any broker.
    released_to: Offset,
    /// It keeps a failure on a broker's board.
    reporter: Option<Reporter>,
    /// Whether the copies have begun, and the link must stop.
    stops_link: bool,
}

impl Planted {
    pub(super) fn new(defect: Option<Defect>) -> Planted {
        Planted {
            defect,
            released_to: Offset::ZERO,
            reporter: None,
            stops_link: false,
        }
    }

    /// Plants the defects that need only one action.
    pub(super) fn plant(&mut self, east: &Site) {
        self.stops_link = self.defect == Some(Defect::LinksStopWithoutNeed);
        let Some(up) = east.world.machines.iter().find_map(Machine::up) else {
            return;
        };
        let _entered = up.copies.as_ref().map(|it| it.process.enter());
        if self.defect == Some(Defect::HealthNeverRecovers) {
            let board = &up.node.broker.copies;
            let reporter = board.reporter(CopyKind::Backup, "writing backups", "");
            let failure = Failure {
                kind: FailureKind::Permanent,
                id: "store_failed",
                cause: "the store was down".to_owned(),
                hint: None,
            };
            reporter.failed(failure, ottla_platform::now());
            self.reporter.get_or_insert(reporter);
        } else if self.defect == Some(Defect::ThreadsAreNotEnded) {
            let sleep = || ottla_platform::sleep(Duration::MAX);
            ottla_platform::spawn("link-copier", sleep).expect("a thread can be started");
        }
    }

    /// Overwrites the progress that the services have reported, before the brokers use it.
    pub(super) fn step(&mut self, sites: &[Site]) {
        if let (true, [_, west]) = (self.stops_link, sites) {
            stop_link(west);
        }
        let brokers = sites[0].world.machines.iter().filter_map(Machine::broker);
        if self.defect == Some(Defect::HoldsAreNeverReleased) {
            for broker in brokers {
                broker.replicas.hold.release(std::iter::empty());
            }
        } else if matches!(
            self.defect,
            Some(Defect::HoldsIgnoreTruncations | Defect::TableHoldsIgnoreTruncations)
        ) {
            for broker in brokers {
                let replicas = &broker.replicas;
                if let Some(replica) = replicas.partitions.get(unclean_topic().name, 0)
                    && let Ok(guards) = replica.guards()
                    && let Ok(marks) = replica.marks()
                {
                    let id = replica.topic_id;
                    let hold = &replicas.hold;
                    // The topic has only one of the two copies.
                    let released = guards.table.or_else(|| hold.archived_end((id, 0)));
                    self.released_to = self.released_to.max(released.unwrap_or_default());
                    // The present epoch makes the old offsets count for the present log.
                    let epoch = marks.leader_epoch;
                    if guards.table.is_some() {
                        hold.release_table(id, vec![(self.released_to, epoch)]);
                    } else {
                        let ends = vec![(self.released_to, Some(epoch))];
                        hold.release(std::iter::once((id, broker.clock.wall_ms(), ends)));
                    }
                }
            }
        }
    }
}

/// Stores the key with which a link stops a topic, although no transaction is open. It does so
/// again after the operator has resumed the link.
fn stop_link(west: &Site) {
    let (Some(image), Some(topic)) = (&west.image, west.topic(expiring_topic().name)) else {
        return;
    };
    let resource = ConfigResource::Group(format!("{STORED_PREFIX}from-east").into());
    let key = format!("stopped.{}", topic.id);
    let keys = image.configs.of(&resource);
    if keys.is_empty() || keys.contains_key(key.as_str()) {
        return;
    }
    let cause = "partition 0 may lack a transaction's marker from offset 5 on";
    west.world.command(Command::AlterConfigs {
        resources: vec![ConfigAlteration {
            resource,
            change: ConfigChange::Incremental(vec![(key.into(), ConfigOp::Set(cause.into()))]),
        }],
        validate_only: false,
    });
}

/// Makes a link believe that its source has removed the offsets [`SKIPPED`].
fn hide_records(header: &Header, frame: &Bytes) -> Option<Bytes> {
    let fetched = edit(header, frame, |response: &mut api::FetchResponse| {
        for data in response
            .responses
            .iter_mut()
            .flat_map(|it| &mut it.partitions)
        {
            let base_offset = data.records.as_ref().and_then(|bytes| bytes.first_chunk());
            if base_offset.is_some_and(|bytes| SKIPPED.contains(&i64::from_be_bytes(*bytes))) {
                data.records = Some(Bytes::new());
                data.error_code = match data.high_watermark < SKIPPED.end {
                    true => ErrorCode::OFFSET_NOT_AVAILABLE.0,
                    false => ErrorCode::OFFSET_OUT_OF_RANGE.0,
                };
            }
        }
    });
    fetched.or_else(|| {
        edit(header, frame, |response: &mut api::ListOffsetsResponse| {
            for data in response.topics.iter_mut().flat_map(|it| &mut it.partitions) {
                data.offset = data.offset.max(SKIPPED.end);
            }
        })
    })
}

pub(super) fn apply_to_archive(
    defect: Option<Defect>,
    objects: &mut Objects,
    request: &Request,
) -> Response {
    if defect == Some(Defect::DeletionsTakeTheNextObject) {
        take_next_records(objects, request);
        return apply(objects, request);
    }
    let response = apply_to_store(defect, objects, request);
    let edit: fn(&mut Manifest, &Objects) = match defect {
        Some(Defect::TruncationsAreForgotten) => |manifest, _| {
            manifest.diverged.clear();
            let all = manifest.topics.iter_mut().flat_map(|it| &mut it.partitions);
            all.for_each(|marks| marks.generation = 0);
        },
        Some(Defect::EarlierStartsAreIgnored) => keep_first_generations,
        _ => return response,
    };
    if request.path.starts_with("manifests/")
        && matches!(request.operation, Operation::Put(_))
        && let Some(json) = objects.get(&request.path)
    {
        let (mut manifest, cluster_id) = decode_manifest(json).expect("the manifest is intact");
        edit(&mut manifest, objects);
        let json = manifest.encode(&cluster_id).expect("a manifest is JSON");
        objects.insert(request.path.clone(), Bytes::from(json));
    }
    response
}

/// Removes all that shows an empty cluster that the archive is not its own.
pub(super) fn forget_owner(defect: Option<Defect>, objects: &mut Objects) {
    if defect == Some(Defect::OwnersAreForgotten) {
        let prefixes = ["owner/", "keeper/mark-", "manifests/"];
        objects.retain(|path, _| !prefixes.iter().any(|prefix| path.starts_with(prefix)));
    }
}

/// If the request deletes an object of records, removes the next one of its partition.
fn take_next_records(objects: &mut Objects, request: &Request) {
    let path = &request.path;
    let has_records = |path: &str| path.ends_with(".records");
    if matches!(request.operation, Operation::Delete)
        && has_records(path)
        && let Some((folder, _)) = path.rsplit_once('/')
    {
        let prefix = format!("{folder}/");
        let is_later = |it: &&String| *it > path && it.starts_with(&prefix) && has_records(it);
        let next = objects.keys().find(is_later).cloned();
        if let Some(next) = next {
            objects.remove(&next);
        }
    }
}

/// Returns a manifest and the id of its cluster.
fn decode_manifest(json: &[u8]) -> Option<(Manifest, String)> {
    let file: Value = serde_json::from_slice(json).ok()?;
    let cluster_id = file["cluster_id"].as_str()?;
    let time_ms = file["manifest"]["time_ms"].as_i64()?;
    let manifest = Manifest::decode(json, cluster_id, time_ms).ok()?;
    Some((manifest, cluster_id.to_owned()))
}

/// Resets the generation of each partition that starts lower than in a stored manifest.
fn keep_first_generations(manifest: &mut Manifest, objects: &Objects) {
    let stored = objects.iter().filter(|it| it.0.starts_with("manifests/"));
    let stored = stored.filter_map(|(_, json)| decode_manifest(json));
    for earlier in stored.flat_map(|(stored, _)| stored.topics) {
        for topic in manifest.topics.iter_mut().filter(|it| it.id == earlier.id) {
            for (marks, before) in topic.partitions.iter_mut().zip(&earlier.partitions) {
                if marks.start < before.start {
                    marks.generation = 0;
                }
            }
        }
    }
}

pub(super) fn apply_to_tables(
    defect: Option<Defect>,
    objects: &mut Objects,
    request: &Request,
) -> Response {
    let response = apply(objects, request);
    if defect == Some(Defect::TablesForgetLosses)
        && matches!(request.operation, Operation::Create(_))
        && let Some(json) = objects.get_mut(&request.path)
    {
        forget_losses(json);
    }
    response
}

/// Empties the list of missed offsets, if the object is the metadata of a table.
pub(super) fn forget_losses(object: &mut Bytes) {
    let rewritten = std::str::from_utf8(object).ok().and_then(|text| {
        let (before, rest) = text.split_once("\"ottla.missing\"")?;
        let (_, after) = rest.split_once("]\"")?;
        Some(format!("{before}\"ottla.missing\":\"[]\"{after}"))
    });
    if let Some(rewritten) = rewritten {
        *object = Bytes::from(rewritten);
    }
}

/// The header of a request.
struct Header {
    key: i16,
    version: i16,
    correlation_id: i32,
    client_id: String,
    /// The position of the body in the frame.
    body_at: usize,
}

fn header_of(frame: &[u8]) -> Option<Header> {
    let mut reader = Reader::new(frame);
    let _size_bytes = reader.i32().ok()?;
    let key = reader.i16().ok()?;
    let version = reader.i16().ok()?;
    let correlation_id = reader.i32().ok()?;
    let length = usize::try_from(reader.i16().ok()?).ok()?;
    let client_id = String::from_utf8_lossy(reader.take(length).ok()?).into_owned();
    if request_is_flexible(key, version) {
        reader.skip_tagged_fields().ok()?;
    }
    Some(Header {
        key,
        version,
        correlation_id,
        client_id,
        body_at: reader.position(),
    })
}

/// Returns the frame that replaces a request, if the defect changes it.
pub(super) fn rewrite_request(defect: Defect, frame: &Bytes) -> Option<Bytes> {
    let header = header_of(frame)?;
    if defect != Defect::LinksDeleteWithoutWaiting || header.key != api::ProduceRequest::KEY {
        return None;
    }
    let body = frame.slice(header.body_at..);
    let mut request: api::ProduceRequest = api::decode_request(body, header.version).ok()?;
    let tags = &mut request.unknown_tagged_fields;
    let orders = tags.remove(&(ORDERS_TAG as i32))?;
    let mut reader = Reader::new(&orders);
    let mut rewritten = BytesMut::new();
    while reader.remaining() > 0 {
        let mut order = Order::read(&mut reader)?;
        // An order without records only moves the log start offset. After a gap that never waits.
        if let Order::Append(placement) = &mut order {
            placement.is_lost |= placement.from == placement.end;
        }
        order.put(&mut rewritten);
    }
    tags.insert(ORDERS_TAG as i32, rewritten.freeze());
    let client_id = &header.client_id;
    api::encode_request(header.correlation_id, client_id, header.version, &request).ok()
}

/// Returns the frame that replaces a response, if the defect changes it.
pub(super) fn rewrite_response(defect: Defect, request: &Bytes, frame: &Bytes) -> Option<Bytes> {
    let header = header_of(request)?;
    match defect {
        // The backup sees no election, so it has no reason to ask the new leader.
        Defect::BackupsAreNotConfirmed if header.client_id == SLOW_BACKUP => {
            edit(&header, frame, |response: &mut api::MetadataResponse| {
                for topic in &mut response.topics {
                    for partition in &mut topic.partitions {
                        partition.leader_epoch = 0;
                    }
                }
            })
        }
        Defect::LinksSkipRecords if header.client_id == SOURCE_CLIENT => {
            hide_records(&header, frame)
        }
        Defect::CopiesListNoAborts => edit(&header, frame, |response: &mut api::FetchResponse| {
            for topic in &mut response.responses {
                for partition in &mut topic.partitions {
                    partition.aborted_transactions = None;
                }
            }
        }),
        Defect::HealthOmitsLosses => edit(
            &header,
            frame,
            |response: &mut api::DescribeClusterResponse| {
                if let Some(json) = response.unknown_tagged_fields.get_mut(&REPORT_TAG)
                    && let Ok(mut report) = serde_json::from_slice::<BTreeMap<String, Value>>(json)
                {
                    report.remove("losses");
                    *json = Bytes::from(serde_json::to_vec(&report).expect("it was JSON"));
                }
            },
        ),
        _ => None,
    }
}

/// Changes a response, if it has the type `R`.
fn edit<R: api::Response>(
    header: &Header,
    frame: &Bytes,
    change: impl FnOnce(&mut R),
) -> Option<Bytes> {
    if header.key != R::KEY {
        return None;
    }
    let (_, mut response) = api::decode_response::<R>(frame.slice(4..), header.version).ok()?;
    change(&mut response);
    api::encode_response(header.correlation_id, header.version, &response).ok()
}
