//! Binds listening sockets. As with Kafka, an empty host, `0.0.0.0` and `::` all accept both IPv4
//! and IPv6. The first two also work on a machine without IPv6.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::os::fd::OwnedFd;

use socket2::{Domain, Protocol, Socket, Type};

use crate::resolve::resolve;

/// The minimum listen backlog. Kafka's default of 50 overflows if a worker is not scheduled for a
/// few milliseconds, and each excess client then waits a second to retransmit its SYN.
const BACKLOG_MIN: u32 = 1024;

#[derive(Clone, Copy, Debug, Default)]
pub struct BindOptions {
    pub backlog: u32,
    /// `None` keeps the operating system's default.
    pub receive_buffer_bytes: Option<u32>,
    pub send_buffer_bytes: Option<u32>,
    /// Makes a wildcard accept only its own family, because another listener has the same port.
    pub is_single_family: bool,
}

/// A non-blocking listening socket. Pass the addresses of its peers through [`crate::canonical`].
#[derive(Debug)]
pub struct Listening {
    pub socket: TcpListener,
    /// The address with the actual port. It is `0.0.0.0` for an empty host, whichever families the
    /// socket accepts.
    pub address: SocketAddr,
}

/// Listens on the first address of `host` that can be bound.
pub fn bind(host: &str, port: u16, options: &BindOptions) -> io::Result<Listening> {
    let host = if host.is_empty() { "0.0.0.0" } else { host };
    let mut last = io::Error::from(ErrorKind::AddrNotAvailable);
    for mut address in resolve(host, port)? {
        match listen_widely(address, options, listen) {
            Ok(socket) => {
                address.set_port(socket.local_addr()?.port());
                return Ok(Listening { socket, address });
            }
            // An address that the machine lacks must not hide that another one is in use.
            Err(_) if last.kind() == ErrorKind::AddrInUse => {}
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// Finds a free loopback port. While the returned socket is open, Linux assigns the port to nobody
/// else, but lets [`bind`] listen on it. Other systems need the socket closed first.
pub fn reserve_port() -> io::Result<(u16, OwnedFd)> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, Some(Protocol::TCP))?;
    socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).into())?;
    socket.set_reuse_address(true)?;
    let address = socket.local_addr()?.as_socket();
    Ok((
        address.ok_or(ErrorKind::AddrNotAvailable)?.port(),
        socket.into(),
    ))
}

/// Calls `listen` for `address`, or for both families if it is the IPv4 wildcard and the machine
/// has IPv6.
fn listen_widely(
    address: SocketAddr,
    options: &BindOptions,
    listen: impl Fn(SocketAddr, &BindOptions) -> io::Result<TcpListener>,
) -> io::Result<TcpListener> {
    if address.ip() == Ipv4Addr::UNSPECIFIED && !options.is_single_family {
        match listen((Ipv6Addr::UNSPECIFIED, address.port()).into(), options) {
            Err(error) if error.kind() != ErrorKind::AddrInUse => {}
            result => return result,
        }
    }
    listen(address, options)
}

fn listen(address: SocketAddr, options: &BindOptions) -> io::Result<TcpListener> {
    let domain = Domain::for_address(address);
    let socket = Socket::new(domain, Type::STREAM, Some(Protocol::TCP))?;
    socket.set_reuse_address(true)?;
    if address.is_ipv6() {
        // The default depends on `net.ipv6.bindv6only`.
        socket.set_only_v6(options.is_single_family)?;
    }
    // Accepted sockets inherit the buffer sizes, which must be set before the TCP window scale is
    // negotiated.
    if let Some(bytes) = options.receive_buffer_bytes {
        socket.set_recv_buffer_size(bytes as usize)?;
    }
    if let Some(bytes) = options.send_buffer_bytes {
        socket.set_send_buffer_size(bytes as usize)?;
    }
    socket.bind(&address.into())?;
    socket.listen(i32::try_from(options.backlog.max(BACKLOG_MIN)).unwrap_or(i32::MAX))?;
    socket.set_nonblocking(true)?;
    Ok(socket.into())
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;

    use rustix::io::Errno;

    use super::*;
    use crate::canonical;

    /// Connects to the listener at `host`, and returns the client's address as it was accepted.
    fn peer(listening: &Listening, host: &str) -> Option<String> {
        let _client = TcpStream::connect((host, listening.address.port())).ok()?;
        listening.socket.set_nonblocking(false).unwrap();
        let (_, peer) = listening.socket.accept().unwrap();
        Some(canonical(peer).ip().to_string())
    }

    #[test]
    fn a_wildcard_accepts_every_family_of_the_machine_and_ipv4_peers_stay_ipv4() {
        let ipv6 = TcpListener::bind("[::1]:0").ok().map(|_| "::1");
        for host in ["", "0.0.0.0"] {
            let listening = bind(host, 0, &BindOptions::default()).unwrap();
            assert_eq!(listening.address.ip(), Ipv4Addr::UNSPECIFIED);
            assert_eq!(peer(&listening, "127.0.0.1").unwrap(), "127.0.0.1");
            assert_eq!(peer(&listening, "::1").as_deref(), ipv6);
            let second = bind(host, listening.address.port(), &BindOptions::default());
            assert_eq!(second.unwrap_err().kind(), ErrorKind::AddrInUse);
        }
    }

    #[test]
    fn a_wildcard_works_on_a_machine_without_ipv6() {
        let without_ipv6 = |address: SocketAddr, options: &BindOptions| match address {
            SocketAddr::V4(_) => listen(address, options),
            SocketAddr::V6(_) => Err(Errno::AFNOSUPPORT.into()),
        };
        let any = (Ipv4Addr::UNSPECIFIED, 0).into();
        let socket = listen_widely(any, &BindOptions::default(), without_ipv6).unwrap();
        assert!(socket.local_addr().unwrap().is_ipv4());
    }
}
