//! Decides what happens to a request: which rule selects it, what the broker gets, and what the
//! client gets.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use ottla_protocol::api::request_is_flexible;
use ottla_protocol::fetch_view::FETCH_KEY;
use ottla_protocol::frame::FRAME_LEN_BYTES;
use ottla_protocol::header::RequestHeader;
use ottla_protocol::messages::{self as api, MetadataResponse, TopicName, decode_response};
use ottla_protocol::produce_view::{PRODUCE_KEY, ProduceView};
use parking_lot::Mutex;
use uuid::Uuid;

use crate::apis::{self, Amend, FailedFrames, Failure, Topic, groups};
use crate::rule::Action;
use crate::rules::{Entry, Rules};

const FETCH_SESSIONS_FROM: i16 = 7;
const FETCH_WITHOUT_REPLICA_ID_FROM: i16 = 15;
/// The requests that wait in the broker until there are records.
const FETCHES: [i16; 2] = [FETCH_KEY, <api::ShareFetchRequest as api::Request>::KEY];

/// What all connections share.
#[derive(Default)]
pub(crate) struct Shared {
    pub(crate) rules: Rules,
    /// The ids of the brokers that were stopped, killed or paused on request.
    pub(crate) absent: Mutex<BTreeSet<u16>>,
    /// A client learns the id of a topic from a Metadata response, so the proxy does too.
    topic_names: Mutex<BTreeMap<Uuid, TopicName>>,
}

pub(crate) struct Request {
    pub(crate) header: RequestHeader,
    pub(crate) body: Bytes,
    frame: Bytes,
    broker_id: u16,
    /// The id of the last rule to which the request was offered.
    pub(crate) last_offered: u64,
}

/// The id of a rule, and its delay.
pub(crate) type Delay = (u64, Duration);

/// What happens to one request.
pub(crate) struct Plan {
    pub(crate) delay: Option<Delay>,
    /// The frame for the broker.
    pub(crate) forwarded: Option<Bytes>,
    pub(crate) response: Response,
}

/// What the client gets for one request.
pub(crate) enum Response {
    Nothing,
    OfBroker,
    /// The broker's response, unless a rule that is added meanwhile selects this fetch.
    OfWaiting(Box<Request>),
    Delayed(Delay),
    Amended(Amend),
    Own(Bytes),
    /// The connection is closed as soon as the broker has answered.
    Lost,
    Close,
}

impl Request {
    /// Returns `None` if the frame has no valid header.
    pub(crate) fn parse(mut frame: Vec<u8>, broker_id: u16) -> Option<Request> {
        let request = &mut frame[FRAME_LEN_BYTES..];
        let (key, version, _) = RequestHeader::peek_key_version(request).ok()?;
        let (header, start) =
            RequestHeader::parse(request, request_is_flexible(key, version)).ok()?;
        if key == FETCH_KEY && version >= FETCH_SESSIONS_FROM {
            decline_fetch_session(&mut request[start..], version);
        }
        let frame = Bytes::from(frame);
        Some(Request {
            header,
            body: frame.slice(FRAME_LEN_BYTES + start..),
            frame,
            broker_id,
            last_offered: 0,
        })
    }

    fn expects_response(&self) -> bool {
        let produce = || ProduceView::parse(&self.body, self.header.api_version);
        self.header.api_key != PRODUCE_KEY || !produce().is_ok_and(|it| it.acks == 0)
    }
}

impl Plan {
    pub(crate) fn new(forwarded: Option<Bytes>, response: Response) -> Plan {
        Plan {
            delay: None,
            forwarded,
            response,
        }
    }
}

impl Shared {
    pub(crate) fn plan(&self, mut request: Request) -> Plan {
        let expects_response = request.expects_response();
        let plan = self.offer(&mut request, false);
        let unchanged = || Plan::new(Some(request.frame.clone()), Response::OfBroker);
        let mut plan = plan.unwrap_or_else(unchanged);
        if FETCHES.contains(&request.header.api_key) && matches!(plan.response, Response::OfBroker)
        {
            plan.response = Response::OfWaiting(Box::new(request));
        }
        if !expects_response {
            // As in Kafka, a closed connection is the only sign of a failure without a response.
            plan.response = match plan.response {
                Response::OfBroker | Response::Delayed(_) => Response::Nothing,
                _ => Response::Close,
            };
        }
        plan
    }

    /// Offers the request to the rules that have not seen it, and returns the plan of the first one
    /// that selects it. `is_forwarded` says that the broker already has the whole request.
    pub(crate) fn offer(&self, request: &mut Request, is_forwarded: bool) -> Option<Plan> {
        let Request {
            header,
            body,
            frame,
            broker_id,
            last_offered,
        } = request;
        let (key, version) = (header.api_key, header.api_version);
        let row = apis::find(key);
        let topics = LazyCell::new(|| (row?.topics)(body.clone(), version));
        let groups = LazyCell::new(|| groups::find(key)?(body.clone(), version));
        let whole = |response| Plan::new(Some(frame.clone()), response);
        self.rules.apply_first(last_offered, |entry: &Entry| {
            let rule = &entry.rule;
            let selects = |topic: &Topic| {
                (rule.topic.as_ref()).is_none_or(|it| self.is_named(topic, it))
                    && (rule.partition.is_none() || rule.partition == topic.partition)
            };
            let has_group = |name: &String| groups.iter().flatten().any(|it| **it == **name);
            let client = header.client_id().unwrap_or_default();
            let is_selected = entry.api_key.is_none_or(|it| it == key)
                && rule.broker.is_none_or(|it| it == *broker_id)
                && rule.client.as_ref().is_none_or(|it| it == client)
                && rule.group.as_ref().is_none_or(has_group)
                && (rule.topic.is_none() || topics.iter().flatten().any(selects));
            let action = is_selected.then_some(entry.action)?;
            let acts_after = is_forwarded || rule.acts_after(key, action);
            Some(match action {
                Action::Delay(delay) if acts_after => whole(Response::Delayed((entry.id, delay))),
                Action::Delay(delay) => Plan {
                    delay: Some((entry.id, delay)),
                    ..whole(Response::OfBroker)
                },
                Action::LoseResponse => whole(Response::Lost),
                Action::Close => Plan::new(None, Response::Close),
                Action::Error(error) => {
                    let failure = Failure {
                        code: error.0,
                        version,
                        selects: &selects,
                    };
                    match ((row?.fail)(header, body.clone(), &failure)?, acts_after) {
                        (FailedFrames::Whole(own), false) => Plan::new(None, Response::Own(own)),
                        (FailedFrames::Whole(own), true) => {
                            whole(Response::Amended(Box::new(|_| Some(own))))
                        }
                        (FailedFrames::Part(rest, amend), false) => {
                            Plan::new(Some(rest), Response::Amended(amend))
                        }
                        (FailedFrames::Part(_, amend), true) => whole(Response::Amended(amend)),
                    }
                }
            })
        })
    }

    fn is_named(&self, topic: &Topic, wanted: &str) -> bool {
        let names = self.topic_names.lock();
        names.get(&topic.id).unwrap_or(&topic.name).as_str() == wanted
    }

    pub(crate) fn note_topic_ids(&self, frame: &Bytes, version: i16) {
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
