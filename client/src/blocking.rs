//! A TCP connection to a broker that blocks until each response arrives.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_protocol::messages::{ProduceRequest, ProduceResponse, Request, Response};
use ottla_security::sasl::Login;
use ottla_security::{Identity, Secret};

use crate::stream::Stream;
use crate::{ClientError, Connection, Software};

/// The size of the read buffer.
const READ_BUFFER_BYTES: usize = 64 << 10;
/// A write of this size does not block on a socket that `poll` has found writable.
const WRITABLE_BYTES: usize = 4 << 10;

#[derive(Debug, thiserror::Error)]
pub enum CallError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    Unreachable(io::Error),
    /// Authentication failed. Retrying would not help.
    #[error("{0}")]
    Login(String),
    /// The identity provider or the KDC is unavailable, so a later login may succeed.
    #[error("{0}")]
    NoCredentials(String),
    /// The connection was lost, or a response timed out.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// A handle that closes the connection of a client that is blocked on another thread.
pub struct ShutdownHandle(TcpStream);

impl ShutdownHandle {
    pub fn hang_up(&self) {
        // Ignore the error: the connection may already be closed.
        let _ = self.0.shutdown(Shutdown::Both);
    }
}

/// The TLS configuration and credentials for a listener. The default is plaintext without
/// authentication.
#[derive(Clone, Debug, Default)]
pub struct Access {
    pub tls: Option<Arc<rustls::ClientConfig>>,
    pub login: Option<Login>,
    /// The user on whose behalf the requests are sent, if that is not the authenticated user.
    pub speaks_for: Option<Identity>,
    /// Whether the client is a service inside a broker, which quotas do not limit. The broker
    /// accepts this claim only from a client with a broker's rights.
    pub is_service: bool,
    /// Proves that the client is a broker of the cluster; see [`crate::proxy`].
    pub broker_proof: Option<Secret>,
    /// The address at which a broker reaches itself, and which Kerberos knows by no name.
    pub own_address: Option<String>,
}

impl Access {
    /// Returns this access of a broker for a client that reaches that broker at `address`.
    pub fn with_own_address(self, address: SocketAddr) -> Access {
        Access {
            own_address: Some(address.to_string()),
            ..self
        }
    }
}

/// A blocking connection to one broker, with optional TLS and SASL authentication.
pub struct Client {
    stream: Stream,
    connection: Connection,
    read_buffer: Vec<u8>,
    /// When to re-authenticate, and with which credentials, if the broker limits the session
    /// lifetime.
    session: Option<(Instant, Login)>,
    /// The broker's host for a login, or `None` if a broker is connected to itself.
    host: Option<String>,
    /// Whether a call goes on waiting after a signal. Otherwise it fails, which lets Ctrl-C end a
    /// long wait.
    pub(crate) outlasts_signals: bool,
}

/// Connects to `host:port`. `timeout` limits the attempt, and then becomes the socket's read and
/// write timeout.
fn connect_socket(address: &str, timeout: Duration) -> io::Result<TcpStream> {
    let (host, port) = ottla_net::split(address)?;
    let socket = ottla_net::connect(host, port, timeout)?;
    socket.set_nodelay(true)?;
    socket.set_write_timeout(Some(timeout))?;
    socket.set_read_timeout(Some(timeout))?;
    Ok(socket)
}

impl Client {
    /// Connects to a listener without TLS and SASL.
    pub fn connect(address: &str, client_id: &str, timeout: Duration) -> io::Result<Client> {
        Ok(Client::on(
            Stream::Plain(connect_socket(address, timeout)?),
            client_id,
        ))
    }

    /// Connects to `host:port` and authenticates. `timeout` applies to each step.
    pub fn open(
        address: &str,
        client_id: &str,
        timeout: Duration,
        access: &Access,
    ) -> Result<Client, CallError> {
        let stream = match ottla_platform::connect_simulated(address, timeout) {
            Some(socket) => Stream::Simulated(socket.map_err(CallError::Unreachable)?),
            None => {
                let socket = connect_socket(address, timeout).map_err(CallError::Unreachable)?;
                let (host, _) = ottla_net::split(address)?;
                Stream::new(socket, host, access.tls.as_ref())?
            }
        };
        let mut client = Client::on(stream, client_id);
        if let Some(login) = &access.login {
            if access.own_address.as_deref() != Some(address) {
                client.host = Some(ottla_net::split(address)?.0.to_owned());
            }
            client.log_in(login)?;
        }
        crate::proxy::introduce(&mut client, access)?;
        Ok(client)
    }

    fn on(stream: Stream, client_id: &str) -> Client {
        Client {
            stream,
            connection: Connection::new(client_id),
            read_buffer: vec![0; READ_BUFFER_BYTES],
            session: None,
            host: None,
            outlasts_signals: false,
        }
    }

    fn log_in(&mut self, login: &Login) -> Result<(), CallError> {
        let began = ottla_platform::now();
        let host = self.host.clone();
        let lifetime = crate::login::log_in(self, login, host.as_deref())?;
        self.session = lifetime.map(|lifetime| (began + lifetime * 4 / 5, login.clone()));
        Ok(())
    }

    /// Renews the login if that is due. After an error the connection must not be used.
    pub(crate) fn keep_session(&mut self) -> Result<(), CallError> {
        let due = self
            .session
            .take_if(|(due, _)| *due <= ottla_platform::now());
        due.map_or(Ok(()), |(_, login)| self.log_in(&login))
    }

    /// Sets how long to wait for a response.
    pub fn set_response_timeout(&self, timeout: Duration) -> io::Result<()> {
        self.stream.set_read_timeout(timeout)
    }

    /// Returns a handle with which another thread can interrupt a blocked call.
    pub fn hang_up(&self) -> io::Result<ShutdownHandle> {
        self.stream.socket()?.try_clone().map(ShutdownHandle)
    }

    /// Returns the protocol state. It has the broker's API versions after
    /// [`Client::learn_versions`].
    pub fn connection(&self) -> &Connection {
        &self.connection
    }

    pub fn learn_versions(&mut self, software: Software) -> Result<(), CallError> {
        loop {
            let frame = self.connection.ask_versions(software)?;
            self.stream.write_all(&frame)?;
            if self.wait_for(Connection::learn_versions)? {
                return Ok(());
            }
        }
    }

    /// Sends `request` at `version` and waits for the response.
    pub fn call<R>(&mut self, version: i16, request: &R) -> Result<R::Response, CallError>
    where
        R: Request,
        R::Response: Response,
    {
        self.keep_session()?;
        let frame = self.connection.request(version, request)?;
        self.stream.write_all(&frame)?;
        self.wait_for(|connection| connection.answer(version))
    }

    /// Sends all requests before reading any response. There must be only a few, because a broker
    /// stops reading from a client that does not read its responses.
    pub fn produce(
        &mut self,
        version: i16,
        requests: &[ProduceRequest],
    ) -> Result<Vec<ProduceResponse>, CallError> {
        self.keep_session()?;
        for request in requests {
            for part in self.connection.produce(version, request)? {
                self.stream.write_all(&part)?;
            }
        }
        requests
            .iter()
            .map(|_| self.wait_for(|connection| connection.answer(version)))
            .collect()
    }

    /// Sends requests and waits for none. Each comes with whether it gets a response, which
    /// [`Client::receive`] returns. The login is not renewed: see [`Client::is_login_due`].
    ///
    /// `is_writable` must wait until the socket is writable or readable. While it is only readable,
    /// responses are buffered, because a broker reads no requests while its responses are blocked.
    pub fn send<'a, R: Request + 'a>(
        &mut self,
        version: i16,
        requests: impl IntoIterator<Item = (&'a R, bool)>,
        is_writable: impl Fn(&TcpStream) -> io::Result<bool>,
    ) -> Result<(), CallError> {
        let mut frames = Vec::new();
        for (request, has_response) in requests {
            let frame = if has_response {
                self.connection.request(version, request)?
            } else {
                self.connection.notice(version, request)?
            };
            frames.extend_from_slice(&frame);
        }
        for part in frames.chunks(WRITABLE_BYTES) {
            while !is_writable(self.stream.socket()?)? {
                match self.stream.read(&mut self.read_buffer)? {
                    0 => return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
                    read => self.connection.received(&self.read_buffer[..read]),
                }
            }
            self.stream.write_all(part)?;
        }
        Ok(())
    }

    /// Waits for the response to the oldest unanswered request of [`Client::send`].
    pub fn receive<R: Response>(&mut self, version: i16) -> Result<R, CallError> {
        self.wait_for(|connection| connection.answer(version))
    }

    /// Whether the login will soon expire. It cannot be renewed while responses are outstanding.
    pub fn is_login_due(&self) -> bool {
        let due = self.session.as_ref().map(|(due, _)| *due);
        due.is_some_and(|due| due <= ottla_platform::now())
    }

    /// Returns the socket, to poll it for a response. Check [`Client::has_input`] first.
    pub fn socket(&self) -> io::Result<&TcpStream> {
        self.stream.socket()
    }

    /// Whether a part of the next response has already been read from the socket.
    pub fn has_input(&self) -> bool {
        self.connection.has_input() || self.stream.has_input()
    }

    /// Sends a request that gets no response.
    pub fn send_oneway<R: Request>(&mut self, version: i16, request: &R) -> Result<(), CallError> {
        self.keep_session()?;
        let frame = self.connection.notice(version, request)?;
        Ok(self.stream.write_all(&frame)?)
    }

    /// Sends an encoded request and returns the response frame without its length. No other
    /// request may be in flight.
    pub fn exchange(&mut self, frame: &[u8]) -> Result<bytes::Bytes, CallError> {
        self.keep_session()?;
        self.stream.write_all(frame)?;
        self.wait_for(Connection::frame)
    }

    fn wait_for<T>(
        &mut self,
        mut answer: impl FnMut(&mut Connection) -> Result<Option<T>, ClientError>,
    ) -> Result<T, CallError> {
        loop {
            if let Some(answer) = answer(&mut self.connection)? {
                return Ok(answer);
            }
            let read = match &mut self.stream {
                Stream::Plain(socket) if self.connection.missing_bytes() > READ_BUFFER_BYTES => {
                    self.connection.read_missing(socket)?
                }
                stream => {
                    let is_signal = |error: &io::Error| error.kind() == io::ErrorKind::Interrupted;
                    let read = match stream.read(&mut self.read_buffer) {
                        Err(error) if self.outlasts_signals && is_signal(&error) => continue,
                        read => read?,
                    };
                    self.connection.received(&self.read_buffer[..read]);
                    read
                }
            };
            if read == 0 {
                return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
            }
        }
    }
}
