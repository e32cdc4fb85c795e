//! Baselines for the machine's own cost, called bare loops: blocking threads that do the minimum
//! work of a broker.

use anyhow::{Result, ensure};
use rustix::event::{PollFd, PollFlags, poll};
use std::fs::File;
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use crate::process::thread_cpu_seconds;
use crate::{ballast, joined, replay};

const FETCH_BYTES: usize = 1 << 20;
/// The size of a synced file. It is written before the measurement and then overwritten as a ring,
/// so it never grows.
const RING_BYTES: u64 = 32 << 20;
/// A minimal response: a length prefix, and zeros where the client reads the error code.
const ANSWER: [u8; 60] = {
    let mut answer = [0; 60];
    answer[3] = 56;
    answer
};

/// Returns the CPU-s/GB to receive requests, checksum them, append them to a file and respond.
pub fn produce(folder: &Path, batch_bytes: usize, bytes: u64) -> Result<f64> {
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

/// Returns the records per second achieved by one thread per partition that reads the pending
/// requests, writes them with one call and syncs. `load` builds the load for a given address.
pub fn synced(folder: &Path, load: impl FnOnce(&str) -> replay::Load) -> Result<f64> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let load = load(&listener.local_addr()?.to_string());
    let (batch, _) = replay::batch(load.batch_bytes, load.record_bytes)?;
    let request_bytes = replay::frame(&load.topic, 0, load.acks, &batch)?.len();
    let mut partitions = Vec::new();
    for _ in 0..load.partitions {
        let mut file = tempfile::tempfile_in(folder)?;
        // Write page by page, because a sync writes back the whole of a larger page.
        (0..RING_BYTES / 4096).try_for_each(|_| file.write_all(&[0; 4096]))?;
        file.sync_all()?;
        partitions.push((file, Vec::new()));
    }
    std::thread::scope(|scope| {
        let client = scope.spawn(|| replay::run(&load));
        for n in 0..load.connections {
            let (socket, _) = listener.accept()?;
            socket.set_nodelay(true)?;
            partitions[n % load.partitions as usize].1.push(socket);
        }
        let serve = |(file, sockets)| scope.spawn(move || commit(&file, sockets, request_bytes));
        let servers: Vec<_> = partitions.into_iter().map(serve).collect();
        servers.into_iter().try_for_each(joined)?;
        let done = joined(client)?;
        Ok(done.records as f64 / done.elapsed.as_secs_f64())
    })
}

/// Runs the write and sync loop until all sockets are closed.
fn commit(file: &File, mut sockets: Vec<TcpStream>, request_bytes: usize) -> Result<()> {
    let (mut requests, mut position) = (vec![0; sockets.len() * request_bytes], 0);
    while !sockets.is_empty() {
        let watch = |socket| PollFd::new(socket, PollFlags::IN);
        let mut watched: Vec<_> = sockets.iter().map(watch).collect();
        poll(&mut watched, None)?;
        let mut ready: Vec<_> = (0..sockets.len()).collect();
        ready.retain(|at| !watched[*at].revents().is_empty());
        let mut closed = Vec::new();
        for (at, request) in ready.iter().zip(requests.chunks_mut(request_bytes)) {
            closed.extend(sockets[*at].read_exact(request).is_err().then_some(*at));
        }
        let written = &requests[..ready.len() * request_bytes];
        file.write_all_at(written, position)?;
        file.sync_data()?;
        position = (position + written.len() as u64) % (RING_BYTES - requests.len() as u64);
        for at in ready.into_iter().rev() {
            match closed.contains(&at) {
                true => drop(sockets.remove(at)),
                false => sockets[at].write_all(&ANSWER)?,
            }
        }
    }
    Ok(())
}

/// Returns the CPU-s/GB to answer each request with a megabyte from the page cache, using
/// `sendfile`.
pub fn fetch(folder: &Path, bytes: u64) -> Result<f64> {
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
