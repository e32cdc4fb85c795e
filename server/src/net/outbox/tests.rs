//! Tests of sending over a loopback socket, which count the bytes of a turn and the reads of files.

use std::io::Read;
use std::process::Command;

use ottla_broker::connection::OUTPUT_BYTES_MAX;
use ottla_security::tls::{Material, Settings};
use ottla_storage::disk::memory::{InjectedError, Injection, Operation};
use ottla_storage::disk::{Budget, Disk, MemoryDisk, RealDisk};
use ottla_testkit::require;
use rustls::{ClientConnection, StreamOwned};
use tokio::net::TcpListener;

use super::*;
use crate::net::tls::handshake;

const KIB: usize = 1 << 10;

fn content(len: usize) -> Bytes {
    (0..len).map(|at| (at % 251) as u8).collect()
}

fn in_file(disk: &dyn Disk, name: &str, bytes: &[u8]) -> Piece<RecordData> {
    let file = disk.create(name).unwrap();
    file.write_at(0, &[IoSlice::new(bytes)]).unwrap();
    let range = FileRange::new(&file, 0, bytes.len() as u32).unwrap();
    Piece::Body(RecordData::File(range))
}

#[test]
fn sixty_four_small_file_ranges_fill_the_output_of_a_connection() {
    let folder = tempfile::tempdir().unwrap();
    let disk = RealDisk::open(folder.path(), &Budget::new(16, 16)).unwrap();
    let mut outbox = Outbox::new(MemoryBudget::new(1 << 30));
    outbox.push_all(
        &mut (0..63)
            .map(|i| in_file(&disk, &format!("f{i}"), b"x"))
            .collect(),
    );
    assert!(outbox.backlog_bytes() < OUTPUT_BYTES_MAX);
    outbox.push_all(&mut vec![in_file(&disk, "last", b"x")]);
    assert!(outbox.backlog_bytes() >= OUTPUT_BYTES_MAX);
}

/// Returns a new key with a self-signed certificate.
fn material() -> Material {
    let arguments = "req -config /dev/null -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes \
                     -subj /CN=host -addext subjectAltName=DNS:host -x509 -keyout key -out crt";
    let folder = tempfile::tempdir().unwrap();
    let mut openssl = Command::new("openssl");
    openssl
        .args(arguments.split(' '))
        .current_dir(folder.path());
    assert!(openssl.output().unwrap().status.success());
    let [key, crt] = ["key", "crt"].map(|name| std::fs::read(folder.path().join(name)).unwrap());
    let settings = Settings::new(|key| match key {
        "ssl.keystore.location" => Some("own"),
        "ssl.truststore.location" => Some("trusted"),
        _ => None,
    });
    let read = |name: &str| match name {
        "own" => Ok([&key[..], &crt[..]].concat()),
        _ => Ok(crt.clone()),
    };
    settings.with_files(read).unwrap()
}

/// What [`deliver`] has observed.
struct Delivery {
    received: Vec<u8>,
    turn_bytes_max: usize,
    cold_parts: usize,
}

/// Sends `pieces` to a client that reads on its own thread.
async fn deliver(mut pieces: Vec<Piece<RecordData>>, material: Option<&Material>) -> Delivery {
    let mut outbox = Outbox::new(MemoryBudget::new(1 << 30));
    outbox.push_all(&mut pieces);
    let mut received = vec![0; outbox.pending_bytes];
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let config = material.map(|it| it.broker_as_client().unwrap());
    let client = tokio::task::spawn_blocking(move || {
        let mut stream = std::net::TcpStream::connect(address).unwrap();
        let read = match config {
            None => stream.read_exact(&mut received),
            Some(config) => {
                let tls = ClientConnection::new(config, "host".try_into().unwrap()).unwrap();
                StreamOwned::new(tls, stream).read_exact(&mut received)
            }
        };
        read.map(|()| received)
    });
    let (socket, _) = listener.accept().await.unwrap();
    let (socket, mut tls) = match material {
        None => (socket, None),
        Some(material) => {
            let server = material.server().unwrap();
            let stream = Box::pin(handshake(&server, socket)).await.unwrap();
            let (socket, records) = stream.into_inner();
            (socket, Some(Tls::new(records)))
        }
    };
    let mut turn_bytes_max = 0;
    let mut cold_parts = 0;
    loop {
        let before = outbox.pending_bytes;
        let sent = outbox.send(&socket, tls.as_deref_mut()).unwrap();
        turn_bytes_max = turn_bytes_max.max(before - outbox.pending_bytes);
        match sent {
            Sent::All => break,
            Sent::Blocked => socket.writable().await.unwrap(),
            Sent::Cold => {
                cold_parts += 1;
                outbox.cold_part().await.unwrap();
            }
            Sent::Turn => {}
        }
    }
    assert_eq!(outbox.backlog_bytes(), 0);
    Delivery {
        received: client.await.unwrap().unwrap(),
        turn_bytes_max,
        cold_parts,
    }
}

#[tokio::test]
async fn a_large_response_from_memory_or_a_file_is_sent_in_turns() {
    let folder = tempfile::tempdir().unwrap();
    let disk = RealDisk::open(folder.path(), &Budget::new(16, 16)).unwrap();
    let bytes = content(8 * BYTES_PER_TURN + 7);
    for piece in [Piece::Bytes(bytes.clone()), in_file(&disk, "file", &bytes)] {
        let delivery = deliver(vec![piece], None).await;
        assert!(delivery.received == bytes);
        assert!(delivery.turn_bytes_max < 2 * BYTES_PER_TURN);
    }
}

#[tokio::test]
async fn tls_reads_each_piece_of_a_file_once_and_never_waits_for_the_disk() {
    require!(OPENSSL);
    let material = material();
    let disk = MemoryDisk::new();
    // Each header nearly fills a piece, which leaves rustls the least room for the next one.
    let header = content(128 * KIB - 1);
    let body = content(256 * KIB);
    let mut pieces = Vec::new();
    for index in 0..4 {
        pieces.push(Piece::Bytes(header.clone()));
        pieces.push(in_file(&disk, &format!("file-{index}"), &body));
    }
    disk.inject(Injection::always(Operation::Read, InjectedError::Io).skip(8));
    let delivery = deliver(pieces, Some(&material)).await;
    assert!(delivery.received == [&header[..], &body[..]].concat().repeat(4));
    assert!(delivery.turn_bytes_max < 2 * TLS_BYTES_PER_TURN);
    assert_eq!((delivery.cold_parts, disk.waiting_reads()), (0, 0));

    disk.clear_injections();
    let cold = in_file(&disk, "cold", &body);
    disk.set_resident(false);
    let delivery = deliver(vec![cold], Some(&material)).await;
    assert!(delivery.received == body);
    assert_eq!((delivery.cold_parts, disk.waiting_reads()), (1, 1));
}
