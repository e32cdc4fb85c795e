//! Finds, for each field of a key's value, the record that last changed it.

use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use ottla_client::cluster::Cluster;
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::record::Text;
use ottla_client::record::brief::quoted;
use ottla_client::transactions;
use ottla_client::value_codec::ValueCodec;
use ottla_state::query::Writer;
use ottla_state::topic::ResolvedCut;
use ottla_state::{Brokers, Offsets};
use serde_json::{Value, json};

use crate::json::{is_same, leaves};
use crate::json_memory::check_fields;
use crate::version::{ORIGINS_LEVEL, Version};

/// At least this many of the most recently removed fields are listed.
const REMOVED_MIN: usize = 1_000;

/// A record that has changed a field.
pub struct Write {
    pub partition: i32,
    pub offset: i64,
    /// The time from which the record is part of the state.
    pub since_ms: Option<i64>,
    pub headers: Vec<(Bytes, Option<Bytes>)>,
    /// The position of the record in the key's history.
    number: u64,
}

pub struct Blamed {
    /// The path of the field. It is empty for the whole value.
    pub field: String,
    /// It is `None` if the write removed the field.
    pub value: Option<Vec<u8>>,
    pub write: Rc<Write>,
    /// It is `None` if the producer was not idempotent, or below feature level 2.
    pub producer_id: Option<i64>,
    /// It is known while the coordinator remembers the id, and the user may describe it.
    pub transactional_id: Option<String>,
    /// It is `None` if the brokers have not kept it.
    pub writer: Option<Rc<Writer>>,
    /// False if records before the write are gone, and one of those may have made the change.
    pub is_exact: bool,
}

impl Blamed {
    pub fn to_json(&self) -> Value {
        let headers = self.write.headers.iter();
        let headers = headers
            .map(|(name, value)| json!({"key": Text(Some(name)), "value": Text(value.as_deref())}));
        json!({
            "field": self.field,
            "value": Text(self.value.as_deref()),
            "partition": self.write.partition,
            "offset": self.write.offset,
            "since": self.write.since_ms,
            "producer_id": self.producer_id,
            "transactional_id": self.transactional_id,
            "headers": Vec::from_iter(headers),
            "exact": self.is_exact,
            "user": self.writer.as_ref().map(|it| &it.principal),
            "client_id": self.writer.as_ref().map(|it| &it.client_id),
        })
    }
}

/// Returns the fields in the order of their paths. `keys` is as in [`ResolvedCut::get`]. A
/// reader of an archive has no `cluster`.
pub fn blame(
    brokers: &mut dyn Brokers,
    mut cluster: Option<&mut Cluster>,
    codec: &mut dyn ValueCodec,
    cut: &ResolvedCut,
    keys: &[&[u8]],
) -> Outcome<Vec<Blamed>> {
    let mut fields = Fields::default();
    let mut history = cut.history(brokers, keys)?;
    let mut number = 0;
    while let Some((entry, since_ms)) = history.next(brokers)? {
        let version = Version::of(entry, &cut.topic, codec)?;
        // Half of the memory is left for the pages of records and for the result.
        check_fields(&version, brokers.memory_bytes() / 2)?;
        let Version { entry, json, .. } = version;
        // Copies do not keep the whole record in memory.
        let copy = Bytes::copy_from_slice;
        let headers = entry.record.headers.iter();
        let write = Write {
            partition: entry.partition,
            offset: entry.record.offset.0,
            since_ms,
            headers: Vec::from_iter(headers.map(|it| (copy(&it.0), it.1.as_deref().map(copy)))),
            number,
        };
        fields.add(json.as_deref(), &Rc::new(write));
        number += 1;
    }
    if number == 0 {
        let key = quoted(keys.first().copied().unwrap_or_default());
        let what = format!("\"{}\" has no record of key {key}", cut.topic);
        return Err(Error::new(Reason::KeyAbsent, ErrorKind::NotFound, what));
    }
    // This is read last, because compaction may have run in the meantime.
    let mut complete_from = cut.complete_from.0.clone();
    if !cut.is_archived {
        let positions = cut.positions(brokers, &cut.offsets().0)?.into_iter();
        let bounds = positions.map(|position| position.bounds);
        complete_from = bounds
            .map(|it| it.kept().exact_from.min(it.compacted_to))
            .collect();
    }
    let is_exact = |write: &Write| {
        let at = write.partition as usize;
        complete_from.get(at) <= Some(&write.offset)
            && (write.number > 0 || cut.bases()[at].start == 0)
            || write.offset == 0
    };
    let present = fields.present.into_iter();
    let present = present.map(|(field, (value, write))| (field, Some(value), write));
    let removed = fields
        .removed
        .into_iter()
        .map(|(field, write)| (field, None, write));
    let mut all = Vec::from_iter(present.chain(removed).map(|(field, value, write)| Blamed {
        field,
        value,
        is_exact: is_exact(&write),
        write,
        producer_id: None,
        transactional_id: None,
        writer: None,
    }));
    all.sort_by(|one, other| one.field.cmp(&other.field));
    let level = cluster.as_mut().map(|it| it.feature_level()).transpose()?;
    if level.is_none_or(|level| level >= ORIGINS_LEVEL) {
        add_producers(brokers, cluster, cut, &mut all)?;
    }
    Ok(all)
}

#[derive(Default)]
struct Fields {
    present: BTreeMap<String, (Vec<u8>, Rc<Write>)>,
    removed: BTreeMap<String, Rc<Write>>,
}

impl Fields {
    fn add(&mut self, json: Option<&[u8]>, write: &Rc<Write>) {
        let mut before = std::mem::take(&mut self.present);
        let deletion = self.removed.remove("");
        if json.is_none() {
            let deletion = deletion.unwrap_or_else(|| Rc::clone(write));
            self.removed = BTreeMap::from([(String::new(), deletion)]);
            return;
        }
        let leaves = leaves(json);
        // A value that has no visible fields does not show that the earlier ones were removed.
        if leaves.get("").is_some_and(|whole| *whole != b"{}") {
            before.retain(|path, _| path.is_empty());
            self.removed.clear();
        }
        for (path, value) in leaves {
            let depth = usize::from(!path.is_empty());
            let unchanged = before.remove(&path);
            let unchanged = unchanged.filter(|(old, _)| is_same(Some(old), Some(value), depth));
            let write = unchanged.map_or_else(|| Rc::clone(write), |(_, write)| write);
            self.removed.remove(&path);
            self.present.insert(path, (value.to_vec(), write));
        }
        self.removed
            .extend(before.into_keys().map(|path| (path, Rc::clone(write))));
        // A field that has become an object is not missing.
        self.removed.retain(|path, _| {
            let inside = format!("{path}.");
            let next = self.present.range(inside.clone()..).next();
            !next.is_some_and(|(other, _)| other.starts_with(&inside))
        });
        if self.removed.len() > 2 * REMOVED_MIN {
            let mut numbers = Vec::from_iter(self.removed.values().map(|write| write.number));
            numbers.sort_unstable();
            let oldest = numbers[numbers.len() - REMOVED_MIN];
            self.removed.retain(|_, write| write.number >= oldest);
        }
    }
}

fn add_producers(
    brokers: &mut dyn Brokers,
    cluster: Option<&mut Cluster>,
    cut: &ResolvedCut,
    all: &mut [Blamed],
) -> Outcome {
    let mut offsets = vec![Offsets::default(); cut.bases().len()];
    for Blamed { write, .. } in &*all {
        offsets[write.partition as usize].insert(write.offset);
    }
    let mut origins = BTreeMap::new();
    cut.origins(brokers, &offsets, |partition, mut origin| {
        let writer = origin.writer.take().map(Rc::new);
        origins.insert((partition as i32, origin.offsets.start), (origin, writer));
    })?;
    let mut names = BTreeMap::new();
    // The names are an addition, so a coordinator that is down does not fail the command.
    if let Some(cluster) = cluster
        && origins
            .values()
            .any(|(origin, _)| origin.transaction.is_some())
    {
        let listed = transactions::list(cluster, &[]).unwrap_or_default();
        names.extend(listed.into_iter().map(|(name, id, ..)| (id, name)));
    }
    for one in all {
        let position = (one.write.partition, one.write.offset);
        if let Some((_, (origin, writer))) = origins.range(..=position).next_back() {
            one.writer.clone_from(writer);
            one.producer_id = Some(origin.producer_id).filter(|id| *id >= 0);
            let name = origin.transaction.and_then(|it| names.get(&it.producer_id));
            one.transactional_id = name.cloned();
        }
    }
    Ok(())
}
