//! The buffers of the audit log. Logins and authorization decisions are queued here, in bounded
//! memory, until the tasks in `server/src/tasks/audit.rs` write them.
//!
//! Every allowed change gets its own line. Any other event gets one line when it first occurs, and
//! another with the number of repetitions at the end of the minute.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_config::Config;
use ottla_replica::clock::Clock;
use ottla_security::Identity;
use ottla_security::acl::Operation;
use ottla_state::time_text;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::security::authorize::right::Right;

/// The limit, per [`Kind`], on queued lines and on distinct events whose repeats are counted.
const EVENTS_MAX: usize = 10_000;
/// The maximum recorded length of a name chosen by a client.
const NAME_BYTES_MAX: usize = 256;

/// The maximum recorded length of an action.
const DETAIL_BYTES_MAX: usize = 1_024;

/// The category of an event. Each category has its own buffer, so that a flood of denials cannot
/// displace the records of allowed operations.
#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Change,
    Use,
    Refusal,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Event {
    /// The resource name, or the mechanism for a login.
    name: String,
    who: Identity,
    request: &'static str,
    /// `None` for a login.
    right: Option<Right>,
    is_allowed: bool,
    /// The action and its object, if the request and the resource do not name them.
    detail: Option<String>,
}

#[derive(Default)]
struct EventBuffer {
    waiting: Vec<(Event, Occurrences)>,
    repeats: BTreeMap<Event, Occurrences>,
    lost: usize,
}

#[derive(Clone, Copy)]
struct Occurrences {
    count: u64,
    last_ms: i64,
}

pub struct Audit {
    is_on: bool,
    node_id: i32,
    clock: Arc<dyn Clock>,
    buffers: [Mutex<EventBuffer>; 3],
}

impl Audit {
    pub(crate) fn new(config: &Config, clock: Arc<dyn Clock>) -> Audit {
        Audit {
            is_on: config.rights.audit_file.is_some() || config.rights.audit_topic.is_some(),
            node_id: config.node_id,
            clock,
            buffers: Default::default(),
        }
    }

    pub fn is_on(&self) -> bool {
        self.is_on
    }

    /// Records a login attempt. If the login failed, `who` is the identity that the client claimed.
    pub fn login(&self, who: &Identity, mechanism: &str, succeeded: bool) {
        self.note(who, "Login", None, mechanism, None, succeeded);
    }

    /// Records the end of an HTTP session.
    pub fn logout(&self, who: &Identity) {
        self.note(who, "Logout", None, "HTTP session", None, true);
    }

    pub(crate) fn decision(
        &self,
        who: &Identity,
        request: &'static str,
        right: Right,
        name: &str,
        is_allowed: bool,
    ) {
        self.note(who, request, Some(right), name, None, is_allowed);
    }

    /// Like [`Audit::decision`], with the action and its object. The caller limits the names in
    /// `action` with [`bounded`], so that a long one cannot displace the rest.
    pub(crate) fn action(
        &self,
        who: &Identity,
        request: &'static str,
        right: Right,
        name: &str,
        is_allowed: bool,
        action: impl FnOnce() -> String,
    ) {
        if self.is_on {
            self.note(who, request, Some(right), name, Some(&action()), is_allowed);
        }
    }

    fn note(
        &self,
        who: &Identity,
        request: &'static str,
        right: Option<Right>,
        name: &str,
        detail: Option<&str>,
        is_allowed: bool,
    ) {
        use Operation::{Alter, AlterConfigs, Create, CreateTokens, Delete};
        if !self.is_on {
            return;
        }
        let kind = match right {
            _ if !is_allowed => Kind::Refusal,
            Some(Right(Create | Delete | Alter | AlterConfigs | CreateTokens, _)) => Kind::Change,
            _ => Kind::Use,
        };
        let mut who = who.clone();
        let name = bounded(name).to_owned();
        if who.principal.0.len() > NAME_BYTES_MAX {
            who.principal.0 = bounded(&who.principal.0).into();
        }
        let event = Event {
            name,
            who,
            request,
            right,
            is_allowed,
            detail: detail
                .map(|text| text[..text.floor_char_boundary(DETAIL_BYTES_MAX)].to_owned()),
        };
        let last_ms = self.clock.wall_ms();
        let mut buffer = self.buffers[kind as usize].lock();
        if let Some(seen) = buffer.repeats.get_mut(&event) {
            seen.count += 1;
            seen.last_ms = last_ms;
        } else if buffer.waiting.len() >= EVENTS_MAX {
            buffer.lost += 1;
        } else {
            if kind != Kind::Change && buffer.repeats.len() < EVENTS_MAX {
                buffer
                    .repeats
                    .insert(event.clone(), Occurrences { count: 0, last_ms });
            }
            buffer
                .waiting
                .push((event, Occurrences { count: 1, last_ms }));
        }
    }

    /// Drains the queued lines. Also returns the number of events dropped since the last call
    /// because a buffer was full.
    pub fn take(&self, with_repeats: bool) -> (Vec<String>, usize) {
        let mut events = Vec::new();
        let mut lost = 0;
        for buffer in &self.buffers {
            let mut buffer = buffer.lock();
            let taken = std::mem::take(&mut *buffer);
            let mut repeats = taken.repeats;
            if !with_repeats {
                std::mem::swap(&mut buffer.repeats, &mut repeats);
            }
            drop(buffer);
            events.extend(taken.waiting);
            events.extend(repeats.into_iter().filter(|(_, seen)| seen.count > 0));
            lost += taken.lost;
        }
        events.sort_by_key(|(_, seen)| seen.last_ms);
        let lines = events.iter().map(|(event, seen)| self.line(event, *seen));
        let gap = (lost > 0).then(|| {
            let time = time_text(self.clock.wall_ms());
            json!({"time": time, "broker": self.node_id, "lost": lost})
        });
        (
            lines.chain(gap).map(|line| line.to_string()).collect(),
            lost,
        )
    }

    fn line(&self, event: &Event, seen: Occurrences) -> Value {
        let mut line = json!({
            "time": time_text(seen.last_ms),
            "broker": self.node_id,
            "principal": &*event.who.principal.0,
            "host": event.who.host,
            "request": event.request,
            "allowed": event.is_allowed,
            "count": seen.count,
        });
        match event.right {
            Some(Right(operation, resource_type)) => {
                line["operation"] = json!(operation.name());
                line["resource_type"] = json!(resource_type.name());
                line["resource"] = json!(event.name);
            }
            None => line["mechanism"] = json!(event.name),
        }
        if let Some(detail) = &event.detail {
            line["detail"] = json!(detail);
        }
        line
    }
}

pub(crate) fn bounded(name: &str) -> &str {
    &name[..name.floor_char_boundary(NAME_BYTES_MAX)]
}
