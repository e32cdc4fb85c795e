//! SASL's GSSAPI mechanism (RFC 4752). After the tokens of Kerberos, the two sides agree in signed
//! messages that they use no security layer, as Kafka does.

use std::sync::Arc;

use ottla_gssapi::{Acceptor, Cause, Context, Error, Initiator, Service, TicketSource};

use super::login::JAAS;
use super::short_names::ShortNames;
use super::{ClientAuthError, Lookup, Refusal, SettingError, Step, User, Why};
use crate::Principal;
use crate::jaas::Module;

/// The first byte has a bit for each security layer, and the others are the size of its messages.
const NO_SECURITY_LAYER: [u8; 4] = [1, 0, 0, 0];
const DEFAULT_KEYTAB: &str = "/etc/krb5.keytab";

/// The options of a `Krb5LoginModule`.
struct Options<'a>(&'a Module);

impl Options<'_> {
    fn text(&self, name: &str) -> Option<String> {
        self.0
            .options
            .get(name)
            .filter(|it| !it.is_empty())
            .cloned()
    }

    fn flag(&self, name: &str) -> Option<bool> {
        self.text(name).map(|it| it.eq_ignore_ascii_case("true"))
    }

    fn keytab(&self) -> Option<String> {
        let path = match self.flag("useKeyTab") {
            Some(false) => None,
            Some(true) => Some(self.text("keyTab").unwrap_or_else(|| DEFAULT_KEYTAB.into())),
            None => self.text("keyTab"),
        };
        path.map(without_scheme)
    }

    fn principal(&self) -> Option<String> {
        self.text("principal").filter(|name| name != "*")
    }
}

/// Removes `file:`, `file://` or `FILE:` from a path.
fn without_scheme(path: String) -> String {
    match path.split_once(':') {
        Some(("file" | "FILE", rest)) => rest.strip_prefix("//").unwrap_or(rest).to_owned(),
        _ => path,
    }
}

/// The Kerberos settings of a listener.
#[derive(Debug)]
pub struct KerberosServer {
    acceptor: Acceptor,
    names: ShortNames,
}

impl KerberosServer {
    pub fn new(module: &Module, names: ShortNames) -> Result<KerberosServer, SettingError> {
        let options = Options(module);
        let keytab = options.keytab().ok_or_else(|| {
            let why = "GSSAPI needs Krb5LoginModule required useKeyTab=true keyTab=\"...\" \
                 principal=\"...\"; for other logins, set sasl.enabled.mechanisms";
            SettingError::new(JAAS, why)
        })?;
        let acceptor = Acceptor::new(options.principal(), keytab);
        Ok(KerberosServer { acceptor, names })
    }

    /// Loads the library and reads the keytab. The error is a message for the operator.
    pub fn check(&self) -> Result<(), String> {
        self.acceptor.check().map_err(|error| error.to_string())
    }

    /// Processes a client's message. `accepted` is the state that the previous step has left.
    pub(super) fn step(
        &self,
        accepted: &mut Option<Accepted>,
        message: &[u8],
    ) -> Result<Step, Refusal> {
        let pending = |answer| Ok(Step { answer, user: None });
        let state = match accepted {
            Some(state) => state,
            None => {
                let (context, reply) = self.acceptor.accept(message).map_err(refusal)?;
                let has_offered = false;
                let state = accepted.insert(Accepted {
                    context,
                    has_offered,
                });
                if !reply.is_empty() {
                    return pending(reply);
                }
                state
            }
        };
        if !std::mem::replace(&mut state.has_offered, true) {
            return pending(state.context.sign(&NO_SECURITY_LAYER).map_err(refusal)?);
        }
        // An authorization id may follow the choice. As in Kafka, it is ignored.
        let choice = state.context.verify(message).map_err(refusal)?;
        if !has_no_security_layer(&choice) {
            return Err(Why::Kerberos("the client requires a SASL security layer").into());
        }
        let principal = state.context.peer().map_err(refusal)?;
        let realm = self.acceptor.default_realm().map_err(refusal)?;
        let name = self.names.of(&principal, realm).ok_or_else(|| {
            let why = "no rule of sasl.kerberos.principal.to.local.rules names the principal";
            Why::Kerberos(why).of(&principal)
        })?;
        Ok(Step {
            answer: Vec::new(),
            user: Some(User::named(&name)),
        })
    }
}

/// The state of the server side after the client's first token.
pub(super) struct Accepted {
    context: Context,
    has_offered: bool,
}

fn has_no_security_layer(message: &[u8]) -> bool {
    message.len() >= NO_SECURITY_LAYER.len() && message[0] & NO_SECURITY_LAYER[0] != 0
}

/// The client learns the cause. The library's text, which can name files, is only for the log.
fn refusal(error: Error) -> Refusal {
    let why = match error.cause {
        Cause::Clock | Cause::Expired => {
            "the ticket has expired, or the clocks of the client, the broker and the KDC differ"
        }
        Cause::Key => "the broker's keytab lacks the principal or the key of the ticket",
        _ => "the broker cannot accept the Kerberos ticket; its log has the cause",
    };
    Refusal {
        claimed: Principal::anonymous(),
        why: Why::Kerberos(why),
        detail: Some(error.to_string()),
    }
}

/// The Kerberos credentials of a client.
#[derive(Clone, Debug)]
pub struct KerberosLogin {
    initiator: Arc<Initiator>,
    service_name: String,
}

impl KerberosLogin {
    /// Reads Java's options and librdkafka's keys. Without any, it uses the default ticket cache.
    pub(super) fn new(module: &Module, get: Lookup<'_>) -> KerberosLogin {
        let options = Options(module);
        let keytab = get("sasl.kerberos.keytab").map(without_scheme);
        let keytab = keytab.or_else(|| options.keytab());
        let uses_cache = keytab.is_none() || options.flag("useTicketCache") == Some(true);
        let cache = uses_cache.then(|| TicketSource::Cache(options.text("ticketCache")));
        // librdkafka uses its principal only to request tickets with the keytab.
        let principal = get("sasl.kerberos.principal").filter(|_| keytab.is_some());
        let principal = principal.or_else(|| options.principal());
        let sources = cache.into_iter().chain(keytab.map(TicketSource::Keytab));
        let service_name =
            get("sasl.kerberos.service.name").or_else(|| options.text("serviceName"));
        KerberosLogin {
            initiator: Initiator::shared(principal, sources.collect()),
            service_name: service_name.unwrap_or_else(|| "kafka".to_owned()),
        }
    }

    /// Gets a ticket for the broker on `host`, or else for the node whose credentials these are.
    pub(super) fn begin(
        &self,
        host: Option<&str>,
    ) -> Result<(Initiated, Vec<u8>), ClientAuthError> {
        let service = match (host, self.initiator.principal()) {
            (None, Some(own)) => Service::Principal(own.to_owned()),
            (host, _) => {
                let host = host.unwrap_or("localhost").to_owned();
                Service::OnHost(self.service_name.clone(), host)
            }
        };
        let (context, token) = self.initiator.initiate(&service)?;
        let is_server_verified = false;
        Ok((
            Initiated {
                context,
                is_server_verified,
            },
            token,
        ))
    }

    /// Replaces the tickets soon, because the broker may have refused one for an old key.
    pub(super) fn note_refusal(&self) {
        self.initiator.note_refusal();
    }
}

/// The state of the client side after its first token.
pub(super) struct Initiated {
    context: Context,
    is_server_verified: bool,
}

impl Initiated {
    /// Returns the next message, and whether it is the last.
    pub(super) fn step(&mut self, answer: &[u8]) -> Result<(Vec<u8>, bool), ClientAuthError> {
        if !std::mem::replace(&mut self.is_server_verified, true) {
            self.context.verify_server(answer)?;
            return Ok((Vec::new(), false));
        }
        if !has_no_security_layer(&self.context.verify(answer)?) {
            return Err("the server requires a SASL security layer".into());
        }
        Ok((self.context.sign(&NO_SECURITY_LAYER)?, true))
    }
}

impl From<Error> for ClientAuthError {
    fn from(error: Error) -> ClientAuthError {
        ClientAuthError {
            is_transient: error.cause == Cause::Unreachable,
            text: error.to_string(),
        }
    }
}
