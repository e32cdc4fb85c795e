//! A fault-injecting proxy in front of an S3 server. It handles one request per connection.

use ottla_testkit::wait::let_pass;
use std::collections::VecDeque;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

#[derive(Clone, Copy, Debug)]
pub enum Mishap {
    /// The last byte of the request is dropped.
    CutRequest,
    /// The last byte of the response is dropped.
    CutAnswer,
    LoseAnswer,
    /// The request stalls until the client times out.
    Stall,
    Slow,
    Status(u16),
    /// The server gets the request twice, and the client gets the second response.
    Double,
    /// The server gets the request again when the test calls [`Proxy::replay`].
    Replay,
}

#[derive(Default)]
pub struct Plan {
    /// The fault to apply to every request.
    pub always: Option<Mishap>,
    /// One-off faults. Each applies to the next request whose request line contains both words.
    pub once: VecDeque<([&'static str; 2], Mishap)>,
    /// The requests that wait for [`Proxy::replay`].
    replays: Vec<Vec<u8>>,
}

impl Plan {
    fn next(&mut self, line: &str) -> Option<Mishap> {
        let fits = |(words, _): &([&str; 2], _)| words.iter().all(|word| line.contains(word));
        let at = self.once.iter().position(fits);
        self.always.or_else(|| Some(self.once.remove(at?)?.1))
    }
}

#[derive(Clone)]
pub struct Proxy {
    pub port: u16,
    server_port: u16,
    plan: Arc<Mutex<Plan>>,
}

impl Proxy {
    /// Starts the proxy, which listens until the process exits.
    pub fn start(server_port: u16) -> io::Result<Proxy> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let proxy = Proxy {
            port: listener.local_addr()?.port(),
            server_port,
            plan: Arc::default(),
        };
        let serving = proxy.clone();
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let serving = serving.clone();
                std::thread::spawn(move || serving.serve(client));
            }
        });
        Ok(proxy)
    }

    pub fn plan(&self) -> MutexGuard<'_, Plan> {
        self.plan.lock().expect("nobody panics with the plan")
    }

    /// Sends the requests that met [`Mishap::Replay`] again, and waits for the server's responses.
    /// Returns their number.
    pub fn replay(&self) -> io::Result<usize> {
        let requests = std::mem::take(&mut self.plan().replays);
        for request in &requests {
            self.ask(request)?;
        }
        Ok(requests.len())
    }

    fn connect(&self) -> io::Result<TcpStream> {
        TcpStream::connect(("127.0.0.1", self.server_port))
    }

    fn ask(&self, request: &[u8]) -> io::Result<Vec<u8>> {
        let (mut server, mut answer) = (self.connect()?, Vec::new());
        server.write_all(request)?;
        server.read_to_end(&mut answer).map(|_| answer)
    }

    fn serve(&self, mut client: TcpStream) -> io::Result<()> {
        let (line, request) = read_request(&client)?;
        let ask = || self.ask(&request);
        let cut = |bytes: &[u8]| bytes[..bytes.len().saturating_sub(1)].to_vec();
        let mishap = self.plan().next(&line);
        match mishap {
            None => client.write_all(&ask()?),
            Some(Mishap::CutRequest) => self.connect()?.write_all(&cut(&request)),
            Some(Mishap::CutAnswer) => client.write_all(&cut(&ask()?)),
            Some(Mishap::LoseAnswer) => ask().map(drop),
            Some(Mishap::Stall) => io::copy(&mut client, &mut io::sink()).map(drop),
            Some(Mishap::Slow) => {
                let_pass(Duration::from_millis(300));
                client.write_all(&ask()?)
            }
            Some(Mishap::Status(status)) => write!(
                client,
                "HTTP/1.1 {status} No\r\ncontent-length: 0\r\nconnection: close\r\n\r\n"
            ),
            Some(Mishap::Double) => client.write_all(&ask().and_then(|_| ask())?),
            Some(Mishap::Replay) => {
                self.plan().replays.push(request.clone());
                client.write_all(&ask()?)
            }
        }
    }
}

/// Returns the request line, and the whole request with a header that makes the server close the
/// connection after responding.
fn read_request(client: &TcpStream) -> io::Result<(String, Vec<u8>)> {
    let (mut reader, mut head) = (BufReader::new(client), String::new());
    while !head.ends_with("\r\n\r\n") {
        if reader.read_line(&mut head)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    let length = |line: &str| line.strip_prefix("content-length: ")?.parse().ok();
    let mut body = vec![0; head.to_lowercase().lines().find_map(length).unwrap_or(0)];
    reader.read_exact(&mut body)?;
    let line = head.lines().next().unwrap_or_default().to_owned();
    head.insert_str(head.len() - 2, "connection: close\r\n");
    Ok((line, [head.into_bytes(), body].concat()))
}
