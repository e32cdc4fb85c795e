//! A proxy in front of a broker that stops a reader at a chosen record.
//!
//! Until the gate is opened, it holds back every response that contains a given word. It knows only
//! the framing of the protocol, so the word must not be compressed. The broker has to advertise the
//! gate's address, and may be restarted behind it.

use crate::wire::{Bytes, Raw};
use anyhow::Result;
use ottla_testkit::wait::until_true;
use std::io::{self, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

pub struct Gate {
    pub address: SocketAddr,
    broker_port: u16,
    word: &'static str,
    is_reached: AtomicBool,
    is_open: AtomicBool,
}

impl Gate {
    /// Starts a closed gate, which listens until the process exits.
    pub fn start(broker_port: u16, word: &'static str) -> Result<Arc<Gate>> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let gate = Arc::new(Gate {
            address: listener.local_addr()?,
            broker_port,
            word,
            is_reached: AtomicBool::new(false),
            is_open: AtomicBool::new(false),
        });
        let serving = Arc::clone(&gate);
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let serving = Arc::clone(&serving);
                std::thread::spawn(move || {
                    // An error means that one side has closed its connection.
                    let _ = serving.serve(&client);
                    client.shutdown(Shutdown::Both)
                });
            }
        });
        Ok(gate)
    }

    /// Waits until the gate holds a response back.
    pub fn wait_until_reached(&self) -> Result<()> {
        until_true("a reader reaches the gate", || {
            Ok(self.is_reached.load(Ordering::Relaxed))
        })
    }

    pub fn open(&self) {
        self.is_open.store(true, Ordering::Relaxed);
    }

    fn serve(&self, mut client: &TcpStream) -> Result<()> {
        let stream = TcpStream::connect(("127.0.0.1", self.broker_port))?;
        stream.set_nodelay(true)?;
        client.set_nodelay(true)?;
        let (mut from, mut to) = (client.try_clone()?, stream.try_clone()?);
        std::thread::spawn(move || {
            let _ = io::copy(&mut from, &mut to);
            to.shutdown(Shutdown::Both)
        });
        let (mut broker, word) = (Raw { stream }, self.word.as_bytes());
        loop {
            let response = broker.receive()?;
            if response.windows(word.len()).any(|bytes| bytes == word) {
                self.is_reached.store(true, Ordering::Relaxed);
                let is_open = || Ok(self.is_open.load(Ordering::Relaxed));
                until_true("the gate is opened", is_open)?;
            }
            client.write_all(&Bytes(response).framed())?;
        }
    }
}
