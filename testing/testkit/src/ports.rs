//! Ports for servers that a test starts later, or starts again on the same port.

use anyhow::{Context as _, Result};
use rand::{RngExt as _, rngs::StdRng};
use socket2::{Domain, Socket, Type};
use std::collections::VecDeque;
use std::net::UdpSocket;
use std::sync::{Mutex, PoisonError};

/// The lowest port that is handed out. Browsers refuse port 10080.
const LOWEST: u16 = 10_081;
/// The maximum number of ports that stay reserved. Each reservation holds a file descriptor, and
/// `cargo test` runs many tests in one process.
const RESERVED_MAX: usize = 256;

/// Returns a free TCP port that no other test gets while this process runs.
///
/// The port is below the kernel's ephemeral port range. A UDP socket with the same number reserves
/// it against other test processes while no server listens on it.
pub fn free_port() -> Result<u16> {
    free_ports(&[0])
}

/// Returns a number whose sums with all `offsets` are reserved like a [`free_port`].
pub fn free_ports(offsets: &[u16]) -> Result<u16> {
    static RESERVED: Mutex<VecDeque<UdpSocket>> = Mutex::new(VecDeque::new());
    let range = std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range")?;
    let ephemeral = range.split_whitespace().next().context("a range")?;
    // If the ephemeral range covers nearly all ports, choose from all ports.
    let end = Some(ephemeral.parse::<u16>()?).filter(|first| *first > LOWEST + 1_000);
    let end = end.unwrap_or(u16::MAX) - offsets.iter().max().context("no offsets")?;
    let reserve_all = |first: u16| -> Option<Vec<_>> {
        offsets
            .iter()
            .map(|offset| reserve(first + offset))
            .collect()
    };
    let mut rng = rand::make_rng::<StdRng>();
    let (first, reservations) = (0..1_000)
        .map(|_| rng.random_range(LOWEST..end))
        .find_map(|first| Some((first, reserve_all(first)?)))
        .context("no free port")?;
    let mut reserved = RESERVED.lock().unwrap_or_else(PoisonError::into_inner);
    reserved.extend(reservations);
    let excess = reserved.len().saturating_sub(RESERVED_MAX);
    reserved.drain(..excess);
    Ok(first)
}

fn reserve(port: u16) -> Option<UdpSocket> {
    let reservation = UdpSocket::bind(("127.0.0.1", port)).ok()?;
    // The probe must not listen. A process that another thread is starting holds a copy of it for a
    // moment, and a listening copy would keep the test's server from binding.
    let probe = Socket::new(Domain::IPV4, Type::STREAM, None).ok()?;
    probe.set_reuse_address(true).ok()?;
    probe.bind(&reservation.local_addr().ok()?.into()).ok()?;
    Some(reservation)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    #[test]
    fn a_port_cannot_be_reserved_twice_and_a_server_can_listen_on_it() {
        let port = free_port().unwrap();
        assert!(reserve(port).is_none());
        TcpListener::bind(("127.0.0.1", port)).unwrap();
        assert!(reserve(free_ports(&[0, 100]).unwrap() + 100).is_none());
    }

    #[test]
    fn a_server_can_listen_on_a_port_while_another_thread_starts_processes() {
        let starter = std::thread::spawn(|| {
            for _ in 0..200 {
                std::process::Command::new("true").status().unwrap();
            }
        });
        let reserved = (LOWEST..LOWEST + 1_000).cycle().filter_map(reserve);
        for reservation in reserved.take_while(|_| !starter.is_finished()) {
            TcpListener::bind(reservation.local_addr().unwrap()).unwrap();
        }
    }

    #[test]
    fn a_port_with_a_listener_is_not_reserved() {
        let server = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        assert!(reserve(server.local_addr().unwrap().port()).is_none());
    }
}
