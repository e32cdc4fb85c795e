//! Reads the records of a topic without a group, either as a page or as a stream that follows the
//! topic.

use std::io::{self, Write as _};
use std::time::{Duration, Instant};

use axum::Json;
use axum::body::Body;
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use ottla_broker::observe::panics;
use ottla_client::record::Record;
use ottla_config::memory::Budget;
use schemars::JsonSchema;
use serde::Serialize;
use tokio::sync::mpsc;

use crate::decode::{decoder, formats};
use crate::input::{Path, Query, accepted, within};
use crate::message::RecordSchema;
use crate::problem::{Answer, Problem};
use crate::scan::{Cursor, Scan, ScanKind, Selection};
use crate::session::UserSession;

pub(crate) const EVENTS: &str = "text/event-stream";
pub(crate) const NDJSON: &str = "application/x-ndjson";
pub(crate) const LAST_EVENT_ID: &str = "Last-Event-ID";
/// A page ends early once the search has taken this long, or the page has reached its size.
const PAGE_TIME: Duration = Duration::from_secs(2);
/// An idle stream sends a keep-alive at this interval, so that neither this broker nor a proxy
/// closes it.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);
/// Each event's id has one offset per partition. This limits the total number of such offsets in
/// one chunk of a stream.
const OFFSETS_PER_PIECE: usize = 50_000;

#[derive(Serialize, JsonSchema)]
pub(crate) struct Page {
    /// The records, in offset order within each partition.
    #[schemars(with = "Vec<RecordSchema>")]
    records: Vec<Record>,
    /// The cursor for the next page.
    cursor: String,
    /// Whether the end was reached. Earlier pages may be short or empty.
    done: bool,
    /// The number of records that were examined.
    scanned: usize,
    /// The number of offsets that are left to examine.
    remaining: i64,
    /// Why the page ends: at the `end`, at an `open_transaction`, or because it has reached its
    /// `limit`, `size` or `time`. With the first two, `done` is true.
    ended: &'static str,
    /// The number of further offsets that can be read only after open transactions have ended.
    held_back: i64,
}

pub(crate) async fn page(
    node: UserSession,
    Path(topic): Path<String>,
    Query(selection): Query<Selection>,
) -> Answer<Json<Page>> {
    let limit = within("limit", selection.limit.unwrap_or(100), 1..=u32::MAX)? as usize;
    let decoder = decoder(&node, selection.decode)
        .with_formats(formats(selection.key_format, selection.value_format));
    let page_bytes = node.config.memory.bytes_for(Budget::HTTP_PAGE);
    node.with_client(move |cluster| {
        let mut scan = Scan::begin(cluster, decoder, topic, selection, ScanKind::Page)?;
        scan.portion_bytes = scan.portion_bytes.min(page_bytes);
        let began = Instant::now();
        let mut records = Vec::new();
        let mut size_bytes = 0;
        while !scan.is_done()
            && records.len() < limit
            && size_bytes < page_bytes
            && began.elapsed() < PAGE_TIME
        {
            let found = scan.next(limit - records.len())?;
            let size = |one: &Record| one.size_bytes() + one.decoded.size_bytes();
            size_bytes += found.iter().map(size).sum::<usize>();
            records.extend(found);
        }
        let ended = match scan.is_done() {
            true if scan.held_back > 0 => "open_transaction",
            true => "end",
            false if records.len() >= limit => "limit",
            false if size_bytes >= page_bytes => "size",
            false => "time",
        };
        Ok(Json(Page {
            ended,
            held_back: scan.held_back,
            records,
            cursor: scan.cursor().to_string(),
            done: scan.is_done(),
            scanned: scan.scanned,
            remaining: scan.remaining(),
        }))
    })
    .await
}

pub(crate) async fn stream(
    node: UserSession,
    Path(topic): Path<String>,
    Query(mut selection): Query<Selection>,
    headers: HeaderMap,
) -> Answer<Response> {
    within("limit", selection.limit.unwrap_or(1), 1..=u32::MAX)?;
    let limit = selection.limit.map_or(usize::MAX, |limit| limit as usize);
    if let Some(last) = headers.get(LAST_EVENT_ID).filter(|last| !last.is_empty()) {
        selection.cursor = Some(String::from_utf8_lossy(last.as_bytes()).into_owned());
    }
    let busy = || format!("this broker already serves {} streams", node.streams.count);
    let permit = node.streams.try_take(busy)?;
    let decoder = decoder(&node, selection.decode)
        .with_formats(formats(selection.key_format, selection.value_format));
    let begin = move |cluster| Scan::begin(cluster, decoder, topic, selection, ScanKind::Stream);
    let scan = node.with_client(begin).await?;
    let has_events = accepted(&headers).contains(EVENTS);
    // The channel's capacity of one makes a slow reader apply backpressure to the scan.
    let (pieces, mut body) = mpsc::channel(1);
    let stream = Stream { pieces, has_events };
    tokio::task::spawn_blocking(move || {
        let _held_until_done = permit;
        let end = panics::catch(|| stream.follow(&node, scan, limit).err());
        stream.end(end.unwrap_or_else(|| Some(Problem::internal())));
    });
    let body = Body::from_stream(futures_util::stream::poll_fn(move |context| {
        body.poll_recv(context)
    }));
    let kind = if has_events { EVENTS } else { NDJSON };
    Ok(([(header::CONTENT_TYPE, kind)], body).into_response())
}

struct Stream {
    pieces: mpsc::Sender<io::Result<Vec<u8>>>,
    /// Whether to send server-sent events. Otherwise, one record is sent per line.
    has_events: bool,
}

impl Stream {
    fn send(&self, piece: impl Into<Vec<u8>>) {
        let _reader_gone = self.pieces.blocking_send(Ok(piece.into()));
    }

    /// Sends the current position, so that a client that is disconnected before the first record
    /// can resume without missing any.
    fn mark(&self, cursor: &Cursor) {
        self.send(format!("id: {cursor}\n\n"));
    }

    fn follow(&self, node: &UserSession, mut scan: Scan, mut left: usize) -> Answer<()> {
        if self.has_events {
            self.mark(&scan.cursor());
        }
        let mut last_sent = Instant::now();
        while left > 0 && !scan.is_done() && !self.pieces.is_closed() {
            node.must_be_ready()?;
            let cursor = scan.cursor();
            let records = scan.next(left.min(OFFSETS_PER_PIECE / cursor.0.len().max(1) + 1))?;
            node.must_last()?;
            left -= records.len();
            match records.is_empty() {
                false => self.send(
                    self.piece(cursor, &records)
                        .expect("writing to a Vec cannot fail"),
                ),
                true if last_sent.elapsed() < KEEP_ALIVE_INTERVAL => continue,
                true if self.has_events => self.mark(&cursor),
                // The keep-alive is a space before the next record, because an empty line is not
                // valid JSON.
                true => self.send(" "),
            }
            last_sent = Instant::now();
        }
        Ok(())
    }

    fn piece(&self, mut cursor: Cursor, records: &[Record]) -> io::Result<Vec<u8>> {
        let mut piece = Vec::new();
        for record in records {
            if self.has_events {
                cursor.0.insert(record.partition, record.offset + 1);
                write!(piece, "id: {cursor}\ndata: ")?;
            }
            serde_json::to_writer(&mut piece, record)?;
            piece.extend_from_slice(if self.has_events { b"\n\n" } else { b"\n" });
        }
        Ok(piece)
    }

    /// Ends the stream with a final event. A browser reconnects when a stream ends, unless the page
    /// is notified of the reason.
    fn end(self, problem: Option<Problem>) {
        let problem = problem.map(|problem| serde_json::json!(problem));
        match (self.has_events, problem) {
            (true, None) => self.send("event: end\ndata: {}\n\n"),
            (true, Some(problem)) => self.send(format!("event: problem\ndata: {problem}\n\n")),
            (false, Some(problem)) => self.send(format!("{{\"error\":{problem}}}\n")),
            (false, None) => {}
        }
    }
}
