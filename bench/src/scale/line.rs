//! A connection with separate send and receive steps, so that one thread can keep many requests in
//! flight and control which of them arrive together.

use anyhow::{Result, ensure};
use ottla_client::Connection;
use ottla_protocol::messages::{Request, Response};
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use crate::peer::Peer;

pub(super) struct Line {
    stream: TcpStream,
    connection: Connection,
    unsent: Vec<u8>,
    piece: Vec<u8>,
}

impl Line {
    pub(super) fn to(peer: &Peer) -> Result<Line> {
        let stream = TcpStream::connect(&peer.bootstrap)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(Duration::from_secs(120)))?;
        Ok(Line {
            stream,
            connection: Connection::new("ottla-bench"),
            unsent: Vec::new(),
            piece: vec![0; 64 << 10],
        })
    }

    /// Buffers a request, to be written together with the next one that is sent.
    pub(super) fn queue(&mut self, version: i16, request: &impl Request) -> Result<()> {
        let frame = self.connection.request(version, request)?;
        self.unsent.extend_from_slice(&frame);
        Ok(())
    }

    pub(super) fn send(&mut self, version: i16, request: &impl Request) -> Result<()> {
        self.queue(version, request)?;
        self.stream.write_all(&self.unsent)?;
        self.unsent.clear();
        Ok(())
    }

    pub(super) fn answer<A: Response>(&mut self, version: i16) -> Result<A> {
        loop {
            if let Some(answer) = self.connection.answer(version)? {
                return Ok(answer);
            }
            let count = self.stream.read(&mut self.piece)?;
            ensure!(count > 0, "the broker closed the connection");
            self.connection.received(&self.piece[..count]);
        }
    }

    pub(super) fn call<Q: Request>(&mut self, version: i16, request: &Q) -> Result<Q::Response>
    where
        Q::Response: Response,
    {
        self.send(version, request)?;
        self.answer(version)
    }
}
