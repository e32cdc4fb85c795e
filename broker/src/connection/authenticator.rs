//! The SASL authenticator for one connection on a SASL listener. Every frame passes through it
//! first, and until the client is authenticated only ApiVersions reaches a handler. An
//! authentication failure is the last response on the connection.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::header::RequestHeader;
use ottla_protocol::messages::{
    ApiVersionsRequest, ApiVersionsResponse, Request, SaslAuthenticateRequest,
    SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse, StrBytes,
    decode_request,
};
use ottla_replica::clock::Clock;
use ottla_replica::purgatory::Waiter;
use ottla_security::sasl::{Exchange, Mechanism, Offer, Refusal, User, Why};
use ottla_security::{Identity, Principal};

use super::input::Input;
use crate::api::{self, Api, Caller};
use crate::request::protocol_mismatch::ProtocolMismatch;
use crate::request::reply::{Answer, CloseReason, Reply};
use crate::security::login::revocations::CredentialWatch;
use crate::security::login::{self, Admitted};

/// The time allowed from accepting the connection to the first successful authentication.
const LOGIN_MAX: Duration = Duration::from_secs(10);
/// The maximum number of frames accepted without a valid session. SCRAM after two ApiVersions
/// attempts needs five.
const FRAMES_MAX: u8 = 10;
/// How long a connection stays open after its credential has been deleted. It starts no request in
/// this time, but gets its responses, also the one to a request that deleted the credential.
const REVOKED_GRACE: Duration = Duration::from_secs(1);
/// The first byte of a Kerberos token. No Kafka request begins with it.
const KERBEROS_TOKEN_START: u8 = 0x60;

/// The authenticator's reply to a frame, or `Err` with the frame if it should go to its normal
/// handler.
type Taken = Result<(Option<&'static Api>, Reply<Answer>), BytesMut>;

struct Session {
    principal: Principal,
    mechanism: Mechanism,
    until: Option<Instant>,
    /// The watch of the stored credential, and its value as last seen.
    watch: Option<(Arc<CredentialWatch>, i64)>,
    /// When the connection is closed, because the credential has been deleted or will expire.
    closes_at: Option<Instant>,
}

pub(super) struct SaslAuthenticator {
    offer: Arc<Offer>,
    opened: Instant,
    frames: u8,
    exchange: Option<Exchange>,
    /// After a version 0 SaslHandshake, SASL messages are sent without Kafka request headers.
    is_bare: bool,
    /// The current session. It stays valid until it expires, even during re-authentication.
    session: Option<Session>,
    auth_close_reason: Option<CloseReason>,
}

impl SaslAuthenticator {
    pub(super) fn new(offer: Arc<Offer>, now: Instant) -> SaslAuthenticator {
        SaslAuthenticator {
            offer,
            opened: now,
            frames: 0,
            exchange: None,
            is_bare: false,
            session: None,
            auth_close_reason: None,
        }
    }

    /// Whether the client has never authenticated on this connection.
    fn is_unauthenticated(&self) -> bool {
        self.session.is_none()
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        (self.is_unauthenticated() && self.auth_close_reason.is_none())
            .then(|| self.opened + LOGIN_MAX)
    }

    /// Whether the next frame is a SASL message without a header, which may be empty.
    pub(super) fn is_bare(&self) -> bool {
        self.is_bare
    }

    /// Returns when the connection must be closed because its credential is no longer valid.
    pub(super) fn revocation_deadline(&self) -> Option<Instant> {
        self.session.as_ref()?.closes_at
    }

    /// Shortens the session if its stored credential has been deleted, or now expires earlier.
    pub(super) fn check_credential(&mut self, clock: &dyn Clock, now: Instant) {
        let Some(session) = &mut self.session else {
            return;
        };
        let Some((watch, seen_ms)) = &mut session.watch else {
            return;
        };
        let until_ms = watch.valid_until_ms();
        if std::mem::replace(seen_ms, until_ms) != until_ms {
            let remaining_ms = until_ms
                .saturating_sub(clock.wall_ms())
                .clamp(0, i32::MAX.into());
            let end = now + Duration::from_millis(remaining_ms.unsigned_abs());
            session.until = Some(session.until.map_or(end, |until| until.min(end)));
            session.closes_at = Some(end + REVOKED_GRACE);
        }
    }

    /// The reason for closing the connection once the pending responses are sent. If it is set, no
    /// more frames may be processed.
    pub(super) fn auth_close_reason(&self) -> Option<CloseReason> {
        self.auth_close_reason
    }

    /// Handles one frame. After the first successful authentication, switches `input` to the limits
    /// for authenticated clients.
    pub(super) fn pass(
        &mut self,
        caller: &Caller<'_>,
        frame: BytesMut,
        input: &mut Input,
    ) -> Taken {
        let broker = caller.broker;
        let was_unauthenticated = self.is_unauthenticated();
        let taken = self.take(caller, frame);
        if was_unauthenticated && !self.is_unauthenticated() {
            input.bound(
                broker.config.socket_request_max_bytes,
                &broker.request_memory,
            );
        }
        taken
    }

    fn take(&mut self, caller: &Caller<'_>, frame: BytesMut) -> Taken {
        // Kafka before 4.0 lets a client begin with a Kerberos token, and Sarama has long done so.
        if self.frames == 0
            && self.is_unauthenticated()
            && frame.first() == Some(&KERBEROS_TOKEN_START)
            && !self.is_bare
        {
            self.exchange = self.offer.begin(Mechanism::Gssapi.name());
            self.is_bare = self.exchange.is_some();
        }
        if self.is_bare {
            return Ok((None, self.bare(caller, &frame)));
        }
        let lasts = |session: &Session| session.until.is_none_or(|end| caller.now < end);
        let has_session = self.session.as_ref().is_some_and(lasts);
        self.frames = if has_session { 0 } else { self.frames + 1 };
        let key = RequestHeader::peek_key_version(&frame)
            .ok()
            .map(|(key, ..)| key);
        let reply = match key.filter(|_| self.frames <= FRAMES_MAX) {
            Some(SaslHandshakeRequest::KEY) => self.handshake(caller, frame),
            Some(SaslAuthenticateRequest::KEY) => self.authenticate(caller, frame),
            Some(ApiVersionsRequest::KEY)
                if self.exchange.is_some() && caller.broker.config.strict_requests =>
            {
                self.refuse_api_versions(caller, frame)
            }
            Some(ApiVersionsRequest::KEY) => return Err(frame),
            _ if has_session => return Err(frame),
            _ => {
                self.reject(caller);
                return Ok((None, Reply::NoReply));
            }
        };
        Ok((
            key.and_then(api::find),
            reply.unwrap_or(Reply::Close(CloseReason::BadRequest)),
        ))
    }

    fn reject(&mut self, caller: &Caller<'_>) {
        self.auth_close_reason = Some(if self.is_unauthenticated() {
            caller.broker.protocol_mismatch.note(
                ProtocolMismatch::PlainToSasl,
                &caller.client.peer,
                caller.now,
            );
            CloseReason::NoLogin
        } else {
            CloseReason::SessionExpired
        });
    }

    fn refuse_api_versions(
        &mut self,
        caller: &Caller<'_>,
        frame: BytesMut,
    ) -> Option<Reply<Answer>> {
        let (_, version, id) = decode::<ApiVersionsRequest>(frame)?;
        let code = ErrorCode::ILLEGAL_SASL_STATE.0;
        let response = ApiVersionsResponse::default().with_error_code(code);
        Some(self.reply(caller, code, api::encode(id, version, &response)))
    }

    fn handshake(&mut self, caller: &Caller<'_>, frame: BytesMut) -> Option<Reply<Answer>> {
        let (request, version, id) = decode::<SaslHandshakeRequest>(frame)?;
        let is_misplaced = self.exchange.is_some() || (version == 0 && !self.is_unauthenticated());
        self.exchange = self.offer.begin(&request.mechanism);
        self.is_bare = version == 0;
        let code = match self.exchange {
            _ if is_misplaced => ErrorCode::ILLEGAL_SASL_STATE,
            None => ErrorCode::UNSUPPORTED_SASL_MECHANISM,
            Some(_) => ErrorCode::NONE,
        };
        let offered = self.offer.mechanisms.iter();
        let offered = offered.map(|(one, _)| StrBytes::from_static_str(one.name()));
        let response = SaslHandshakeResponse::default()
            .with_error_code(code.0)
            .with_mechanisms(offered.collect());
        Some(self.reply(caller, code.0, api::encode(id, version, &response)))
    }

    fn authenticate(&mut self, caller: &Caller<'_>, frame: BytesMut) -> Option<Reply<Answer>> {
        let (request, version, id) = decode::<SaslAuthenticateRequest>(frame)?;
        let response = self.step(caller, &request.auth_bytes);
        Some(self.reply(
            caller,
            response.error_code,
            api::encode(id, version, &response),
        ))
    }

    fn bare(&mut self, caller: &Caller<'_>, message: &[u8]) -> Reply<Answer> {
        let is_kerberos = self
            .exchange
            .as_ref()
            .is_some_and(|it| it.mechanism == Mechanism::Gssapi);
        let response = self.step(caller, message);
        // In this format, the last message of Kerberos has no response.
        if is_kerberos && !self.is_unauthenticated() {
            return Reply::NoReply;
        }
        let answer = match (
            response.error_code,
            u32::try_from(response.auth_bytes.len()),
        ) {
            (0, Ok(len)) => {
                Answer::Bytes([&len.to_be_bytes(), &*response.auth_bytes].concat().into())
            }
            // The headerless format has no field for an error code.
            _ => Answer::Close(CloseReason::LoginFailed),
        };
        self.reply(caller, response.error_code, answer)
    }

    /// Builds the reply. A failure response is delayed by
    /// `connection.failed.authentication.delay.ms`.
    fn reply(&mut self, caller: &Caller<'_>, code: i16, answer: Answer) -> Reply<Answer> {
        if code == ErrorCode::NONE.0 {
            return Reply::Now(answer);
        }
        self.auth_close_reason = Some(CloseReason::LoginFailed);
        let delay = Duration::from_millis(caller.broker.config.sasl.failure_delay_ms);
        let mut answer = Some(answer);
        Reply::when(
            Waiter::new(caller.signal),
            caller.now + delay,
            move |late| answer.take_if(|_| late),
        )
    }

    fn step(&mut self, caller: &Caller<'_>, message: &[u8]) -> SaslAuthenticateResponse {
        let Some(mut exchange) = self.exchange.take() else {
            return failure(
                ErrorCode::ILLEGAL_SASL_STATE,
                "SaslHandshake must come first".into(),
            );
        };
        let mechanism = exchange.mechanism;
        let step = login::with_known(
            caller.broker,
            &caller.client.listener,
            &self.offer,
            |known| exchange.step(message, known),
        );
        let response = step.and_then(|step| {
            let mut response = SaslAuthenticateResponse::default().with_error_message(None);
            match step.user {
                Some(user) => response.session_lifetime_ms = self.admit(caller, mechanism, user)?,
                None => self.exchange = Some(exchange),
            }
            Ok(response.with_auth_bytes(Bytes::from(step.answer)))
        });
        response.unwrap_or_else(|refusal| refuse(caller, mechanism, refusal))
    }

    /// Starts a session for the authenticated user and returns its lifetime in milliseconds, or 0
    /// if unlimited.
    fn admit(
        &mut self,
        caller: &Caller<'_>,
        mechanism: Mechanism,
        user: User,
    ) -> Result<i64, Refusal> {
        let differs = |old: &Session| old.principal != user.principal || old.mechanism != mechanism;
        if self.session.as_ref().is_some_and(differs) {
            return Err(Refusal {
                claimed: user.principal,
                ..Why::Changed.into()
            });
        }
        let by_token = user.by_token;
        let Admitted {
            principal,
            lifetime_ms,
            watch,
        } = Admitted::new(caller.broker, user, self.offer.session_ms(mechanism));
        let old = self.session.as_ref().and_then(|old| old.watch.as_ref());
        if let Some(watch) = &watch
            && !old.is_some_and(|(old, _)| Arc::ptr_eq(old, watch))
        {
            watch.wake_on_change(caller.signal);
        }
        let identity = Identity {
            by_token,
            ..Identity::new(principal.clone(), caller.client.peer.ip())
        };
        caller.broker.audit.login(&identity, mechanism.name(), true);
        caller.client.set_identity(identity);
        let until = lifetime_ms.map(|ms| caller.now + Duration::from_millis(ms));
        self.session = Some(Session {
            principal,
            mechanism,
            until,
            watch: watch.map(|watch| (watch, i64::MAX)),
            closes_at: None,
        });
        self.is_bare = false;
        self.frames = 0;
        Ok(lifetime_ms.map_or(0, u64::cast_signed))
    }
}

fn refuse(caller: &Caller<'_>, mechanism: Mechanism, refusal: Refusal) -> SaslAuthenticateResponse {
    let broker = caller.broker;
    let peer = caller.client.peer;
    let mechanism = mechanism.name();
    let why = refusal.why;
    broker.logins.note_refusal(&caller.client.listener, why);
    if let Some(left_out) = broker.logins.failures.admit(caller.now) {
        let user = refusal.claimed.name();
        tracing::warn!(%peer, user, mechanism, left_out, "a login failed: {refusal}");
    }
    broker
        .audit
        .login(&Identity::new(refusal.claimed, peer.ip()), mechanism, false);
    failure(
        ErrorCode::SASL_AUTHENTICATION_FAILED,
        format!("Authentication failed: {why}"),
    )
}

fn failure(code: ErrorCode, why: String) -> SaslAuthenticateResponse {
    let response = SaslAuthenticateResponse::default().with_error_code(code.0);
    response.with_error_message(Some(StrBytes::from_string(why)))
}

/// Decodes a request and returns it with its version and correlation id.
fn decode<R: Request>(mut frame: BytesMut) -> Option<(R, i16, i32)> {
    let (_, version, id) = RequestHeader::peek_key_version(&frame).ok()?;
    api::find(R::KEY).filter(|api| api.serve.contains(version))?;
    let flexible = version >= ottla_protocol::api::facts(R::KEY)?.flexible_from;
    let (_, body_start) = RequestHeader::parse(&frame, flexible).ok()?;
    let request = decode_request(frame.split_off(body_start).freeze(), version).ok()?;
    Some((request, version, id))
}
