//! A proxy in front of a single broker that stops a writer after a chosen number of writes.
//!
//! A write is a Produce request of more than 1,000 bytes. A restore also sends smaller ones, which
//! only ask for end offsets. The broker may be restarted behind the gate. It must advertise
//! `localhost`, as `ottla dev` does on a fixed port.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::thread;

const QUERY_BYTES_MAX: usize = 1_000;

pub(crate) struct WriteGate {
    pub(crate) address: SocketAddr,
    broker: SocketAddr,
    writes: AtomicUsize,
    writes_max: usize,
    opened: OnceLock<()>,
}

impl WriteGate {
    /// Starts a gate that passes `writes_max` writes, and holds the others until it is opened. It
    /// listens until the process exits.
    pub(crate) fn start(broker: &str, writes_max: usize) -> Arc<WriteGate> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let gate = Arc::new(WriteGate {
            address: listener.local_addr().unwrap(),
            broker: broker.parse().unwrap(),
            writes: AtomicUsize::new(0),
            writes_max,
            opened: OnceLock::new(),
        });
        let serving = Arc::clone(&gate);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let serving = Arc::clone(&serving);
                thread::spawn(move || serving.serve(&client));
            }
        });
        gate
    }

    pub(crate) fn is_reached(&self) -> bool {
        self.writes.load(SeqCst) > self.writes_max
    }

    pub(crate) fn open(&self) {
        self.opened.set(()).unwrap();
    }

    fn serve(&self, client: &TcpStream) -> io::Result<()> {
        let broker = TcpStream::connect(self.broker)?;
        thread::scope(|scope| {
            scope.spawn(|| {
                let _closed = self.pass_responses(&broker, client);
                client.shutdown(Shutdown::Both)
            });
            let _closed = self.pass_requests(client, &broker);
            broker.shutdown(Shutdown::Both)
        })
    }

    fn pass_requests(&self, client: &TcpStream, mut broker: &TcpStream) -> io::Result<()> {
        loop {
            let request = frame(client)?;
            let is_write = request.len() > QUERY_BYTES_MAX && request[4..6] == [0, 0];
            if is_write && self.writes.fetch_add(1, SeqCst) >= self.writes_max {
                self.opened.wait();
            }
            broker.write_all(&request)?;
        }
    }

    fn pass_responses(&self, broker: &TcpStream, mut client: &TcpStream) -> io::Result<()> {
        // The writer would bypass the gate if it learned the broker's own port.
        let [theirs, ours] = [self.broker, self.address].map(|address| {
            let mut bytes = b"localhost".to_vec();
            bytes.extend(i32::from(address.port()).to_be_bytes());
            bytes
        });
        loop {
            let mut response = frame(broker)?;
            while let Some(at) = response.windows(theirs.len()).position(|it| it == theirs) {
                response[at..at + ours.len()].copy_from_slice(&ours);
            }
            client.write_all(&response)?;
        }
    }
}

fn frame(mut from: &TcpStream) -> io::Result<Vec<u8>> {
    let mut size = [0; 4];
    from.read_exact(&mut size)?;
    let mut frame = size.to_vec();
    frame.resize(4 + u32::from_be_bytes(size) as usize, 0);
    from.read_exact(&mut frame[4..])?;
    Ok(frame)
}
