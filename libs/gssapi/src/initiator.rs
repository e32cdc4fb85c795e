//! The client side: gets tickets from the KDC, and keeps them for later connections.
//!
//! The library waits for a KDC for half a minute or longer, and cannot be interrupted. So each of
//! its calls runs on a thread of its own, for which the caller waits only briefly, and no lock is
//! held during a call. A login with a ticket that is still valid never waits for the KDC.

use std::collections::BTreeMap;
use std::ffi::CStr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::time::{Duration, Instant, SystemTime};

use crate::error::{Cause, Error};
use crate::library::{self, Context, Credential, Name, Usage};

/// How long a login waits for its ticket. A broker waits twice as long for the login.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// While this many calls for one service are overdue, a login to it fails at once.
const OVERDUE_MAX: usize = 8;
const SHARED_MAX: usize = 64;
const RENEWAL_AFTER_REFUSAL: Duration = Duration::from_secs(1);
const RENEWAL_RETRY: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TicketSource {
    /// The tickets are requested with the key in this file, and renewed before they expire.
    Keytab(String),
    /// Another program, such as `kinit`, fills this ticket cache. `None` is the default one.
    Cache(Option<String>),
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Service {
    /// The service with the first name, on the host with the second name or address.
    OnHost(String, String),
    Principal(String),
}

/// The ways to name a service on a host, in the order in which they are tried.
#[derive(Clone)]
enum ServiceName {
    /// Java takes the host name as it is, or finds it for an address.
    Principal(String),
    /// librdkafka leaves the name and the realm to `krb5.conf`.
    HostBased(String, String),
}

#[derive(Debug)]
pub struct Initiator {
    principal: Option<String>,
    /// The first source that has a valid ticket is used.
    sources: Vec<TicketSource>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    tickets: Option<Arc<Tickets>>,
    /// When to request new tickets, while the present ones stay in use.
    renew_at: Option<SystemTime>,
    /// The name under which the KDC knows each service.
    names: BTreeMap<Service, ServiceName>,
    /// When each of the calls in progress began.
    calls: BTreeMap<Service, Vec<Instant>>,
}

impl std::fmt::Debug for State {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("State").finish_non_exhaustive()
    }
}

/// A ticket cache in memory.
struct Tickets {
    cache: String,
    expires: SystemTime,
}

impl Drop for Tickets {
    fn drop(&mut self) {
        library::destroy_cache(&self.cache);
    }
}

impl Initiator {
    /// Returns the initiator for these credentials. The process shares it, so that a link which
    /// reads its settings again still has its tickets.
    pub fn shared(principal: Option<String>, sources: Vec<TicketSource>) -> Arc<Initiator> {
        static KNOWN: Mutex<Vec<Arc<Initiator>>> = Mutex::new(Vec::new());
        let mut known = KNOWN.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(same) = known
            .iter()
            .find(|it| it.principal == principal && it.sources == sources)
        {
            return Arc::clone(same);
        }
        if known.len() >= SHARED_MAX {
            known.remove(0);
        }
        let new = Arc::new(Initiator {
            principal,
            sources,
            state: Mutex::default(),
        });
        known.push(Arc::clone(&new));
        new
    }

    pub fn principal(&self) -> Option<&str> {
        self.principal.as_deref()
    }

    /// Begins an authentication, and returns its first token.
    pub fn initiate(self: &Arc<Self>, service: &Service) -> Result<(Context, Vec<u8>), Error> {
        let silent = || Error::new(Cause::Unreachable, "the KDC does not answer");
        let began = Instant::now();
        {
            let mut state = self.state();
            let calls = state.calls.entry(service.clone()).or_default();
            if calls.iter().filter(|at| at.elapsed() >= WAIT_MAX).count() >= OVERDUE_MAX {
                return Err(silent());
            }
            calls.push(began);
        }
        let (sender, result) = mpsc::channel();
        let (initiator, asked) = (Arc::clone(self), service.clone());
        let spawned = spawn(move || {
            let _caller_gone = sender.send(initiator.with_any_source(&asked));
            initiator.end_call(&asked, began);
        });
        if let Err(error) = spawned {
            self.end_call(service, began);
            return Err(Error::new(Cause::Unreachable, error.to_string()));
        }
        result.recv_timeout(WAIT_MAX).map_err(|_| silent())?
    }

    /// Renews the tickets early. A service that has refused one may have got a new key.
    pub fn note_refusal(&self) {
        let soon = SystemTime::now() + RENEWAL_AFTER_REFUSAL;
        let mut state = self.state();
        state.renew_at = state.renew_at.map(|at| at.min(soon));
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn end_call(&self, service: &Service, began: Instant) {
        if let Some(calls) = self.state().calls.get_mut(service) {
            calls.retain(|at| *at != began);
        }
    }

    fn with_any_source(self: &Arc<Self>, service: &Service) -> Result<(Context, Vec<u8>), Error> {
        let mut result = Err(Error::new(Cause::Other, "no source of tickets is set"));
        for source in &self.sources {
            result = match source {
                TicketSource::Cache(None) => self.with_store(&[], service),
                TicketSource::Cache(Some(cache)) => self.with_store(&[(c"ccache", cache)], service),
                TicketSource::Keytab(keytab) => self.tickets(keytab).and_then(|tickets| {
                    // With an empty keytab, the library does not try to renew the tickets itself.
                    let no_keys = (c"client_keytab", "MEMORY:ottla-empty");
                    self.with_store(&[(c"ccache", &tickets.cache), no_keys], service)
                }),
            };
            if result.is_ok() {
                break;
            }
        }
        result
    }

    fn with_store(
        &self,
        store: &[(&CStr, &str)],
        service: &Service,
    ) -> Result<(Context, Vec<u8>), Error> {
        let attempt = |name: &ServiceName| {
            // A credential is locked while it waits for the KDC, so each login has its own.
            let credential = Credential::acquire(Usage::Initiate, self.principal(), store)
                .map_err(|error| error.within("there is no valid ticket (kinit gets one)"))?;
            let name = match name {
                ServiceName::Principal(principal) => Name::principal(principal),
                ServiceName::HostBased(service, host) => Name::host_service(service, host),
            };
            Context::initiate(credential, name?)
        };
        let known = self.state().names.get(service).cloned();
        let mut unknown = None;
        for name in known.map_or_else(|| names_of(service), |name| vec![name]) {
            match attempt(&name) {
                Err(error) if error.cause == Cause::UnknownService => {
                    unknown = unknown.or(Some(error));
                }
                Err(error) => return Err(error),
                Ok(begun) => {
                    self.state().names.insert(service.clone(), name);
                    return Ok(begun);
                }
            }
        }
        self.state().names.remove(service);
        Err(unknown.unwrap_or_else(|| Error::new(Cause::Other, "the service has no name")))
    }

    fn tickets(self: &Arc<Self>, keytab: &str) -> Result<Arc<Tickets>, Error> {
        let kept = self.state().tickets.clone();
        match kept.filter(|tickets| SystemTime::now() < tickets.expires) {
            Some(tickets) => {
                self.renew_if_due();
                Ok(tickets)
            }
            None => self.request_tickets(keytab),
        }
    }

    fn renew_if_due(self: &Arc<Self>) {
        let now = SystemTime::now();
        let mut state = self.state();
        if state.tickets.is_none() || state.renew_at.is_some_and(|at| now < at) {
            return;
        }
        state.renew_at = Some(now + RENEWAL_RETRY);
        let initiator = Arc::clone(self);
        // If the renewal never succeeds, the first login after the expiry reports the cause.
        let _retried_later = spawn(move || {
            for source in &initiator.sources {
                if let TicketSource::Keytab(keytab) = source {
                    let _retried_later = initiator.request_tickets(keytab);
                }
            }
        });
    }

    /// Asks the KDC for a ticket-granting ticket, and keeps it in a new cache.
    fn request_tickets(&self, keytab: &str) -> Result<Arc<Tickets>, Error> {
        static NEXT_NUMBER: AtomicU64 = AtomicU64::new(0);
        let principal = self.principal().unwrap_or("its first principal");
        let what = format!("the keytab {keytab} gives no ticket for {principal}");
        let file = format!("FILE:{keytab}");
        // For an initiator, the library would report a missing file or key as an empty cache.
        Credential::acquire(Usage::Accept, self.principal(), &[(c"keytab", &file)])
            .map_err(|error| error.within(&what))?;
        let number = NEXT_NUMBER.fetch_add(1, Ordering::Relaxed);
        let began = SystemTime::now();
        let mut tickets = Tickets {
            cache: format!("MEMORY:ottla-{number}"),
            expires: began,
        };
        let store = [(c"client_keytab", &*file), (c"ccache", &*tickets.cache)];
        let credential = Credential::acquire(Usage::Initiate, self.principal(), &store);
        let lifetime = credential.map_err(|error| error.within(&what))?.lifetime;
        // The margin keeps a ticket from expiring during a login.
        tickets.expires += lifetime - (lifetime / 5).min(WAIT_MAX);
        let tickets = Arc::new(tickets);
        let mut state = self.state();
        state.renew_at = Some(began + lifetime / 2);
        state.tickets = Some(Arc::clone(&tickets));
        Ok(tickets)
    }
}

fn names_of(service: &Service) -> Vec<ServiceName> {
    let (service, host) = match service {
        Service::Principal(principal) => return vec![ServiceName::Principal(principal.clone())],
        Service::OnHost(service, host) => (service, host),
    };
    let of_address = host.parse().ok().and_then(ottla_os::host_name_of);
    let literal = |host: &str| {
        // An empty realm lets the client's KDC refer it to the realm of the service.
        let realm = library::realm_of(host).unwrap_or_default();
        ServiceName::Principal(format!("{service}/{}@{realm}", host.to_lowercase()))
    };
    let names = of_address.iter().chain([host]).map(|host| literal(host));
    let host_based = ServiceName::HostBased(service.clone(), host.clone());
    names.chain([host_based]).collect()
}

fn spawn(work: impl FnOnce() + Send + 'static) -> std::io::Result<()> {
    let builder = std::thread::Builder::new().name("kerberos".to_owned());
    builder.spawn(work).map(drop)
}
