//! Baselines for the machine's own cost, called bare loops: blocking threads that do the minimum
//! work of a broker.

use anyhow::{Result, ensure};
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use crate::process::thread_cpu_seconds;
use crate::{ballast, joined, replay};

const FETCH_BYTES: usize = 1 << 20;
/// A minimal response: a length prefix, and zeros where the client reads the error code.
const ANSWER: [u8; 60] = {
    let mut answer = [0; 60];
    answer[3] = 56;
    answer
};

/// Returns the CPU-s/GB to receive requests, checksum them, append them to a file and respond.
pub(crate) fn produce(folder: &Path, batch_bytes: usize, bytes: u64) -> Result<f64> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?.to_string();
    let load = replay::Load::new(&address, "", batch_bytes, bytes);
    let (batch, _) = replay::batch(batch_bytes, load.record_bytes)?;
    let mut request = replay::frame("", 0, 1, &batch)?.to_vec();
    let file = tempfile::tempfile_in(folder)?;
    let serve = || {
        let (mut socket, _) = listener.accept()?;
        socket.set_nodelay(true)?;
        let (mut position, before) = (0, thread_cpu_seconds()?);
        while socket.read_exact(&mut request).is_ok() {
            std::hint::black_box(crc32c::crc32c(&request));
            file.write_all_at(&request, position)?;
            position += request.len() as u64;
            socket.write_all(&ANSWER)?;
        }
        Ok((thread_cpu_seconds()? - before) * 1e9 / position as f64)
    };
    ballast::during(folder, bytes, || {
        std::thread::scope(|scope| {
            let server = scope.spawn(serve);
            replay::run(&load)?;
            joined(server)
        })
    })
}

/// Returns the CPU-s/GB to answer each request with a megabyte from the page cache, using
/// `sendfile`.
pub(crate) fn fetch(folder: &Path, bytes: u64) -> Result<f64> {
    let mut file = tempfile::tempfile_in(folder)?;
    let mut chunk = vec![1; FETCH_BYTES];
    let requests = bytes.div_ceil(FETCH_BYTES as u64);
    // Far more than the processor's caches hold.
    let chunks = requests.min(256);
    (0..chunks).try_for_each(|_| file.write_all(&chunk))?;
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let mut client = TcpStream::connect(listener.local_addr()?)?;
    let (mut socket, _) = listener.accept()?;
    socket.set_nodelay(true)?;
    let serve = move || {
        let before = thread_cpu_seconds()?;
        for request in 0..requests {
            socket.read_exact(&mut [0])?;
            let mut position = request % chunks * FETCH_BYTES as u64;
            let sent = rustix::fs::sendfile(&socket, &file, Some(&mut position), FETCH_BYTES)?;
            ensure!(sent == FETCH_BYTES, "sendfile stopped after {sent} bytes");
        }
        Ok((thread_cpu_seconds()? - before) * 1e9 / (requests as f64 * FETCH_BYTES as f64))
    };
    std::thread::scope(move |scope| {
        let server = scope.spawn(serve);
        for _ in 0..requests {
            client.write_all(&[0])?;
            client.read_exact(&mut chunk)?;
        }
        joined(server)
    })
}
