//! One client's connection to one broker. Requests are passed on as they arrive, unless a rule
//! selects them, and responses keep the order of their requests.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use bytes::Bytes;
use ottla_protocol::messages::{self as api, Request as _};
use ottla_protocol::metadata_view::METADATA_KEY;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::sync::mpsc::{self, Receiver, Sender};

use crate::plan::{Plan, Request, Response, Shared};

/// The default of `socket.request.max.bytes`.
const REQUEST_BYTES_MAX: u32 = 100 << 20;
const IN_FLIGHT_MAX: usize = 1024;

/// A response that the client waits for, with its version if it is one of Metadata.
type Expected = (Response, Option<i16>);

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
    expect: Sender<Expected>,
    shared: &Shared,
    broker_id: u16,
) -> io::Result<()> {
    let mut bare_frames = 0;
    loop {
        let frame = read_frame(&mut client, REQUEST_BYTES_MAX).await?;
        let mut metadata_version = None;
        let plan = if bare_frames > 0 {
            bare_frames -= 1;
            Plan::new(Some(frame.into()), Response::OfBroker)
        } else {
            let request = Request::parse(frame, broker_id).ok_or(ErrorKind::InvalidData)?;
            let header = &request.header;
            metadata_version = (header.api_key == METADATA_KEY).then_some(header.api_version);
            bare_frames = bare_frames_after(&request);
            shared.plan(request)
        };
        if let Some((id, delay)) = plan.delay {
            shared.rules.delay(id, delay).await;
        }
        let slot = expect.reserve().await.map_err(io::Error::other)?;
        if let Some(frame) = plan.forwarded {
            broker.write_all(&frame).await?;
        }
        let is_last = matches!(plan.response, Response::Lost | Response::Close);
        slot.send((plan.response, metadata_version));
        if is_last {
            return Ok(());
        }
    }
}

/// After version 0 of SaslHandshake, the messages of PLAIN and SCRAM have no header.
fn bare_frames_after(request: &Request) -> u8 {
    match (request.header.api_key, request.header.api_version) {
        (api::SaslHandshakeRequest::KEY, 0) if request.body.ends_with(b"PLAIN") => 1,
        (api::SaslHandshakeRequest::KEY, 0) => 2,
        _ => 0,
    }
}

async fn pass_responses(
    mut broker: ReadHalf<'_>,
    mut client: WriteHalf<'_>,
    mut expected: Receiver<Expected>,
    shared: &Shared,
) -> io::Result<()> {
    let mut byte = [0];
    loop {
        let next = tokio::select! {
            biased;
            next = expected.recv() => next,
            Ok(0) | Err(_) = broker.peek(&mut byte) => None,
        };
        let Some((mut response, metadata_version)) = next else {
            return Ok(());
        };
        if let Response::OfWaiting(request) = &mut response {
            response = wait_for_fetch(&mut broker, request, shared).await;
        }
        let answer = read_frame(&mut broker, u32::MAX);
        let frame: Bytes = match response {
            Response::Nothing => continue,
            Response::OfBroker | Response::OfWaiting(_) => answer.await?.into(),
            Response::Delayed((id, delay)) => {
                let frame = answer.await?;
                shared.rules.delay(id, delay).await;
                frame.into()
            }
            Response::Amended(amend) => {
                amend(answer.await?.into()).ok_or(ErrorKind::InvalidData)?
            }
            Response::Own(frame) => frame,
            Response::Lost => return answer.await.map(drop),
            Response::Close => return Ok(()),
        };
        if let Some(version) = metadata_version {
            shared.note_topic_ids(&frame, version);
        }
        client.write_all(&frame).await?;
    }
}

/// Offers a fetch to each new rule, until one selects it or the broker answers.
async fn wait_for_fetch(
    broker: &mut ReadHalf<'_>,
    request: &mut Request,
    shared: &Shared,
) -> Response {
    let mut byte = [0];
    loop {
        tokio::select! {
            // A record that was written after a rule was added must not pass.
            biased;
            () = shared.rules.added_after(request.last_offered) => {}
            _ = broker.peek(&mut byte) => return Response::OfBroker,
        }
        if let Some(plan) = shared.offer(request, true) {
            return plan.response;
        }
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
