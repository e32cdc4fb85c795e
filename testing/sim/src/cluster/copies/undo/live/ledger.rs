//! The oracle of a live undo. It consumes the topic, and replays the changes of the shop.

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::consumer::reader::{Reader, ReaderOptions, Span};
use ottla_client::error::{Error, Outcome};
use ottla_client::record::Record;
use ottla_client::state::Remote;
use ottla_state::At;
use ottla_state::topic::ResolvedCut;

use super::super::connect;
use super::super::model::TOPIC;
use super::super::writers::retried;
use super::shop::{Account, SHOP, UNDO_HEADER};
use crate::cluster::copies::shared::Shared;

type Histories = BTreeMap<Vec<u8>, Vec<Record>>;

/// The keys that the undo has `left` may still have faulty values.
pub(super) fn check(left: &BTreeSet<Vec<u8>>, shared: &Shared) -> Outcome {
    let committed = retried(|| consume(true))?;
    for (key, all) in retried(|| consume(false))? {
        let records = committed.get(&key).map_or(&[][..], Vec::as_slice);
        // The two isolation levels differ only in the transactions that the shop has aborted.
        let mut aborted = all.iter().filter(|it| !records.contains(it));
        let outcome = match aborted.find(|it| is_correction(it)) {
            Some(record) => Err(format!("offset {} is an aborted correction", record.offset)),
            None => check_key(records, left.contains(&key)),
        };
        let kind = outcome.map_err(|why| {
            let records = Vec::from_iter(records.iter().map(describe));
            let key = key.escape_ascii();
            Error::invalid_input(format!("{key}: {why}:\n{}", records.join("\n")))
        })?;
        shared.count(kind, 1);
    }
    Ok(())
}

fn consume(read_committed: bool) -> Outcome<Histories> {
    let mut cluster = connect()?;
    let cut = ResolvedCut::at(&mut Remote::new(&mut cluster), TOPIC, &At::Latest)?;
    let options = ReaderOptions {
        read_committed,
        has_end: true,
        endless: false,
        lost: None,
    };
    let mut reader = Reader::new(cluster, options);
    let span = |stop_offset| Span {
        next_offset: 0,
        stop_offset,
    };
    reader.assign_topic(TOPIC, cut.offsets().0.into_iter().map(span))?;
    let mut histories = Histories::new();
    while !reader.reached_end() {
        for record in reader.poll()? {
            let key = record.key.clone().unwrap_or_default();
            histories.entry(key).or_default().push(record);
        }
    }
    Ok(histories)
}

fn is_correction(record: &Record) -> bool {
    record.headers.iter().any(|(name, _)| name == UNDO_HEADER)
}

fn describe(record: &Record) -> String {
    let text = |bytes: &Option<Vec<u8>>| {
        String::from_utf8_lossy(bytes.as_deref().unwrap_or_default()).into_owned()
    };
    let headers = record.headers.iter();
    let headers =
        Vec::from_iter(headers.map(|it| format!("{}={}", it.0.escape_ascii(), text(&it.1))));
    format!(
        "{} {} {}",
        record.offset,
        text(&record.value),
        headers.join(" ")
    )
}

/// Returns the kind of the key's history.
fn check_key(records: &[Record], is_left: bool) -> Result<&'static str, String> {
    let fields = |it: Account| (it.balance, it.limit, it.note);
    let [mut actual, mut expected] = [Account::default(); 2];
    let (mut is_corrected, mut is_stale) = (false, false);
    for record in records {
        let mut before = std::mem::replace(&mut actual, Account::parse(record.value.as_deref()));
        let offset = record.offset;
        if is_correction(record) {
            is_corrected = true;
            if (actual.note, actual.updated) != (before.note, before.updated) {
                return Err(format!("offset {offset} has overwritten a good write"));
            } else if actual.version <= before.version {
                return Err(format!("offset {offset} has not raised the version"));
            } else if !is_stale && fields(actual) != fields(expected) {
                return Err(format!("offset {offset} should be {expected:?}"));
            }
        } else if let [(user, Some(change))] = &record.headers[..]
            && user == SHOP.as_bytes()
        {
            let change = serde_json::from_slice(change).expect("the header is a change");
            expected.apply(change);
            before.apply(change);
            // The writer read the key before its correction, and wrote it afterwards.
            is_stale |= is_corrected && fields(before) != fields(actual);
        }
    }
    match (is_stale, is_left) {
        (true, _) => Ok("keys that a stale writer wrote"),
        (_, true) => Ok("keys that are listed"),
        _ if fields(actual) != fields(expected) => Err(format!("it should be {expected:?}")),
        _ if is_corrected => Ok("keys that equal the replay"),
        _ => Ok("keys that need no correction"),
    }
}
