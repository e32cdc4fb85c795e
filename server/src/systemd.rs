//! Notifies systemd that the broker is ready (`Type=notify`), with a single datagram.

use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// Sends `READY=1` to the socket in `NOTIFY_SOCKET`, if set. The value is a path, or `@` and an
/// abstract name.
pub fn ready() {
    let Some(name) = std::env::var_os("NOTIFY_SOCKET") else {
        return;
    };
    let send = || -> io::Result<usize> {
        let address = match name.as_bytes().strip_prefix(b"@") {
            Some(name) => ottla_os::abstract_socket_address(name)?,
            None => SocketAddr::from_pathname(&name)?,
        };
        UnixDatagram::unbound()?.send_to_addr(b"READY=1", &address)
    };
    if let Err(error) = send() {
        let name = name.display();
        tracing::warn!("could not notify systemd that the broker is ready: {name}: {error}");
    }
}
