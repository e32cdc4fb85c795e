//! Passes an HTTP request to one of several servers. It asks the server to close the connection
//! afterwards, because the next request may be for another one.

use std::io;

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use crate::sockets::connect;

const HEAD_BYTES_MAX: u64 = 512 << 10;
const STOPPED: &[u8] =
    b"HTTP/1.1 503 Service Unavailable\r\nConnection: close\r\n\r\nThis broker is not running.\n";

/// `ports_for` returns the ports of the servers for a path. The first one that is open is used.
pub(crate) async fn serve(
    client: TcpStream,
    ports_for: impl FnOnce(&[u8]) -> Vec<u16>,
) -> io::Result<()> {
    client.set_nodelay(true)?;
    let mut client = BufReader::new(client);
    let head = read_head(&mut client).await?;
    for port in ports_for(head.split(|byte| *byte == b' ').nth(1).unwrap_or_default()) {
        if let Ok(mut server) = connect(port).await {
            server.write_all(&head).await?;
            tokio::io::copy_bidirectional(&mut client, &mut server).await?;
            return Ok(());
        }
    }
    client.write_all(STOPPED).await
}

/// Reads the request line and the headers, and replaces the header `Connection`.
async fn read_head(client: &mut BufReader<TcpStream>) -> io::Result<Vec<u8>> {
    let mut client = client.take(HEAD_BYTES_MAX);
    let mut head = Vec::new();
    loop {
        let mut line = Vec::new();
        if client.read_until(b'\n', &mut line).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if line.trim_ascii().is_empty() {
            head.extend(b"Connection: close\r\n\r\n");
            return Ok(head);
        }
        if !line.to_ascii_lowercase().starts_with(b"connection:") {
            head.extend(line);
        }
    }
}
