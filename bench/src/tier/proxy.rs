//! A loopback proxy that delays each HTTP request, and passes the bytes on as they arrive.

use std::collections::BTreeSet;
use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

const BUFFER_BYTES: usize = 256 << 10;

pub(crate) struct Proxy {
    pub(crate) port: u16,
    server_port: u16,
    delay: Duration,
    uploaded_bytes: AtomicU64,
    downloaded_bytes: AtomicU64,
    read_paths: Mutex<BTreeSet<String>>,
    request_lines: Mutex<Vec<String>>,
}

impl Proxy {
    /// Starts the proxy, which listens until the process exits.
    pub(crate) fn start(server_port: u16, delay: Duration) -> io::Result<Arc<Proxy>> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let proxy = Arc::new(Proxy {
            port: listener.local_addr()?.port(),
            server_port,
            delay,
            uploaded_bytes: AtomicU64::new(0),
            downloaded_bytes: AtomicU64::new(0),
            read_paths: Mutex::default(),
            request_lines: Mutex::default(),
        });
        let serving = Arc::clone(&proxy);
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let serving = Arc::clone(&serving);
                std::thread::spawn(move || serving.serve(&client));
            }
        });
        Ok(proxy)
    }

    pub(crate) fn uploaded_bytes(&self) -> u64 {
        self.uploaded_bytes.load(SeqCst)
    }

    pub(crate) fn downloaded_bytes(&self) -> u64 {
        self.downloaded_bytes.load(SeqCst)
    }

    /// Returns the paths of the GET requests.
    pub(crate) fn read_paths(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.read_paths.lock().expect("nobody panics with the set")
    }

    /// Returns the first line of each request, in the order of their arrival.
    pub(crate) fn request_lines(&self) -> MutexGuard<'_, Vec<String>> {
        self.request_lines.lock().expect("nobody panics with them")
    }

    /// Clients do not pipeline, so the first bytes after a response begin the next request.
    fn serve(&self, client: &TcpStream) -> io::Result<()> {
        let server = TcpStream::connect(("127.0.0.1", self.server_port))?;
        let has_answered = AtomicBool::new(true);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                relay(&server, client, |bytes| {
                    has_answered.store(true, SeqCst);
                    self.downloaded_bytes.fetch_add(bytes.len() as u64, SeqCst);
                })
            });
            relay(client, &server, |bytes| {
                self.uploaded_bytes.fetch_add(bytes.len() as u64, SeqCst);
                if has_answered.swap(false, SeqCst) {
                    let line = bytes.split(|byte| *byte == b'\r').next();
                    let line = String::from_utf8_lossy(line.unwrap_or_default());
                    self.request_lines().push(line.into_owned());
                    let rest = bytes.strip_prefix(b"GET ");
                    let path = rest.and_then(|rest| rest.split(|byte| *byte == b' ').next());
                    let path = path.map(|path| String::from_utf8_lossy(path).into_owned());
                    self.read_paths().extend(path);
                    std::thread::sleep(self.delay);
                }
            })
        })
    }
}

/// Copies until either side closes, and then closes both.
fn relay(mut from: &TcpStream, mut to: &TcpStream, on_read: impl Fn(&[u8])) -> io::Result<()> {
    to.set_nodelay(true)?;
    let mut buffer = vec![0; BUFFER_BYTES];
    while let Ok(count @ 1..) = from.read(&mut buffer) {
        on_read(&buffer[..count]);
        if to.write_all(&buffer[..count]).is_err() {
            break;
        }
    }
    let closed = to.shutdown(Shutdown::Both);
    from.shutdown(Shutdown::Both).and(closed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_request_on_a_connection_is_delayed() -> io::Result<()> {
        let (listener, delay) = (TcpListener::bind("127.0.0.1:0")?, Duration::from_millis(50));
        let proxy = Proxy::start(listener.local_addr()?.port(), delay)?;
        let mut client = TcpStream::connect(("127.0.0.1", proxy.port))?;
        let (mut server, _) = listener.accept()?;
        for request in [b"GET /a ", b"PUT /b ", b"GET /c "] {
            let began = std::time::Instant::now();
            client.write_all(request)?;
            server.read_exact(&mut [0; 7])?;
            assert!(began.elapsed() >= delay);
            server.write_all(b"ok")?;
            client.read_exact(&mut [0; 2])?;
        }
        assert_eq!(Vec::from_iter(proxy.read_paths().clone()), ["/a", "/c"]);
        assert_eq!((proxy.uploaded_bytes(), proxy.downloaded_bytes()), (21, 6));
        Ok(())
    }
}
