//! One client's connection to one broker. Requests are passed on as they arrive, unless a rule
//! selects them, and responses keep the order of their requests.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_protocol::api::request_is_flexible;
use ottla_protocol::fetch_view::FETCH_KEY;
use ottla_protocol::frame::FRAME_LEN_BYTES;
use ottla_protocol::header::RequestHeader;
use ottla_protocol::messages::{MetadataResponse, TopicName, decode_response};
use ottla_protocol::metadata_view::METADATA_KEY;
use ottla_protocol::produce_view::{PRODUCE_KEY, ProduceView};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::sync::mpsc::{self, Receiver, Sender};
use uuid::Uuid;

use crate::apis::{self, Amend, FailedFrames, Failure, Topic};
use crate::rule::Action;
use crate::rules::{Entry, Rules};

/// The default of `socket.request.max.bytes`.
const REQUEST_BYTES_MAX: u32 = 100 << 20;
const IN_FLIGHT_MAX: usize = 1024;
const FETCH_SESSIONS_FROM: i16 = 7;
const FETCH_WITHOUT_REPLICA_ID_FROM: i16 = 15;

/// What all connections share.
#[derive(Default)]
pub(crate) struct Shared {
    pub(crate) rules: Rules,
    /// A client learns the id of a topic from a Metadata response, so the proxy does too.
    topic_names: Mutex<BTreeMap<Uuid, TopicName>>,
}

/// What happens to one request.
struct Plan {
    delay: Option<Duration>,
    /// The frame for the broker.
    forwarded: Option<Bytes>,
    response: Response,
}

/// What the client gets for one request.
enum Response {
    Nothing,
    OfBroker,
    Amended(Amend),
    Own(Bytes),
    /// The connection is closed as soon as the broker has answered.
    Lost,
    Close,
}

pub(crate) async fn serve(
    mut client: TcpStream,
    shared: Arc<Shared>,
    broker_id: u16,
    port: u16,
) -> io::Result<()> {
    client.set_nodelay(true)?;
    let mut broker = crate::sockets::connect(port).await?;
    let (from_client, to_client) = client.split();
    let (from_broker, to_broker) = broker.split();
    let (expect, expected) = mpsc::channel(IN_FLIGHT_MAX);
    let requests = pass_requests(from_client, to_broker, expect, &shared, broker_id);
    tokio::select! {
        Err(error) = requests => Err(error),
        ended = pass_responses(from_broker, to_client, expected, &shared) => ended,
    }
}

/// Succeeds after a request whose response will close the connection.
async fn pass_requests(
    mut client: ReadHalf<'_>,
    mut broker: WriteHalf<'_>,
    expect: Sender<(RequestHeader, Response)>,
    shared: &Shared,
    broker_id: u16,
) -> io::Result<()> {
    loop {
        let frame = read_frame(&mut client, REQUEST_BYTES_MAX).await?;
        let (header, plan) = shared
            .plan(frame, broker_id)
            .ok_or(ErrorKind::InvalidData)?;
        if let Some(delay) = plan.delay {
            tokio::time::sleep(delay).await;
        }
        let slot = expect.reserve().await.map_err(io::Error::other)?;
        if let Some(frame) = plan.forwarded {
            broker.write_all(&frame).await?;
        }
        let is_last = matches!(plan.response, Response::Lost | Response::Close);
        slot.send((header, plan.response));
        if is_last {
            return Ok(());
        }
    }
}

async fn pass_responses(
    mut broker: ReadHalf<'_>,
    mut client: WriteHalf<'_>,
    mut expected: Receiver<(RequestHeader, Response)>,
    shared: &Shared,
) -> io::Result<()> {
    let mut byte = [0];
    loop {
        let next = tokio::select! {
            biased;
            next = expected.recv() => next,
            Ok(0) | Err(_) = broker.peek(&mut byte) => None,
        };
        let Some((header, response)) = next else {
            return Ok(());
        };
        let answer = read_frame(&mut broker, u32::MAX);
        let frame = match response {
            Response::Nothing => continue,
            Response::OfBroker => answer.await?.into(),
            Response::Amended(amend) => {
                amend(answer.await?.into()).ok_or(ErrorKind::InvalidData)?
            }
            Response::Own(frame) => frame,
            Response::Lost => return answer.await.map(drop),
            Response::Close => return Ok(()),
        };
        if header.api_key == METADATA_KEY {
            shared.note_topic_ids(&frame, header.api_version);
        }
        client.write_all(&frame).await?;
    }
}

/// Reads a frame with its length. Memory grows only with the bytes that arrive.
async fn read_frame(from: &mut ReadHalf<'_>, bytes_max: u32) -> io::Result<Vec<u8>> {
    let len = from.read_u32().await?;
    let mut frame = len.to_be_bytes().to_vec();
    if len > bytes_max || from.take(len.into()).read_to_end(&mut frame).await? < len as usize {
        return Err(ErrorKind::InvalidData.into());
    }
    Ok(frame)
}

impl Shared {
    /// Returns `None` if the frame has no valid header.
    fn plan(&self, mut frame: Vec<u8>, broker_id: u16) -> Option<(RequestHeader, Plan)> {
        let request = &mut frame[FRAME_LEN_BYTES..];
        let (key, version, _) = RequestHeader::peek_key_version(request).ok()?;
        let (header, start) =
            RequestHeader::parse(request, request_is_flexible(key, version)).ok()?;
        if key == FETCH_KEY && version >= FETCH_SESSIONS_FROM {
            decline_fetch_session(&mut request[start..], version);
        }
        let frame = Bytes::from(frame);
        let body = frame.slice(FRAME_LEN_BYTES + start..);
        let row = apis::find(key);
        let topics = LazyCell::new(|| row.and_then(|row| (row.topics)(body.clone(), version)));
        let unchanged = |delay, response| Plan {
            delay,
            forwarded: Some(frame.clone()),
            response,
        };
        let replaced = |forwarded, response| Plan {
            delay: None,
            forwarded,
            response,
        };
        let apply = |Entry {
                         rule,
                         api_key,
                         action,
                         ..
                     }: &Entry| {
            let selects = |topic: &Topic| {
                rule.topic
                    .as_ref()
                    .is_none_or(|it| self.is_named(topic, it))
            };
            let is_selected = api_key.is_none_or(|it| it == key)
                && rule.broker.is_none_or(|it| it == broker_id)
                && rule
                    .client
                    .as_ref()
                    .is_none_or(|it| it == header.client_id().unwrap_or_default())
                && (rule.topic.is_none() || topics.iter().flatten().any(selects));
            Some(match *is_selected.then_some(action)? {
                Action::Delay(delay) => unchanged(Some(delay), Response::OfBroker),
                Action::LoseResponse => unchanged(None, Response::Lost),
                Action::Close => replaced(None, Response::Close),
                Action::Error(error) => {
                    let failure = Failure {
                        code: error.0,
                        version,
                        selects: &selects,
                    };
                    match (row?.fail)(&header, body.clone(), &failure)? {
                        FailedFrames::Whole(response) => replaced(None, Response::Own(response)),
                        FailedFrames::Part(rest, amend) => {
                            replaced(Some(rest), Response::Amended(amend))
                        }
                    }
                }
            })
        };
        let plan = self.rules.apply_first(apply);
        let mut plan = plan.unwrap_or_else(|| unchanged(None, Response::OfBroker));
        if key == PRODUCE_KEY && ProduceView::parse(&body, version).is_ok_and(|it| it.acks == 0) {
            // As in Kafka, a closed connection is the only sign of a failure without a response.
            plan.response = match plan.response {
                Response::OfBroker => Response::Nothing,
                _ => Response::Close,
            };
        }
        Some((header, plan))
    }

    fn is_named(&self, topic: &Topic, wanted: &str) -> bool {
        let names = self.topic_names.lock();
        names.get(&topic.id).unwrap_or(&topic.name).as_str() == wanted
    }

    fn note_topic_ids(&self, frame: &Bytes, version: i16) {
        let response = decode_response::<MetadataResponse>(frame.slice(FRAME_LEN_BYTES..), version);
        let topics = response
            .into_iter()
            .flat_map(|(_, response)| response.topics);
        let known = topics.filter(|it| it.error_code == 0 && !it.topic_id.is_nil());
        let names = known.filter_map(|it| Some((it.topic_id, it.name?)));
        self.topic_names.lock().extend(names);
    }
}

/// Turns a request for a new fetch session into one without a session, which a broker may always
/// do. Within a session, a request would not name its topics.
fn decline_fetch_session(body: &mut [u8], version: i16) {
    // The wait, two sizes, the isolation level and the session id precede the epoch.
    let start = if version < FETCH_WITHOUT_REPLICA_ID_FROM {
        21
    } else {
        17
    };
    if let Some(epoch @ [0, 0, 0, 0]) = body.get_mut(start..start + 4) {
        epoch.copy_from_slice(&(-1_i32).to_be_bytes());
    }
}
