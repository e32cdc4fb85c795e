//! Accepts and opens the proxy's connections, all on loopback.

use std::io;
use std::time::Duration;

use ottla_net::BindOptions;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{AbortHandle, JoinSet};

const HOST: &str = "127.0.0.1";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const ACCEPT_RETRY: Duration = Duration::from_millis(50);

/// An open port of the proxy. Dropping it closes the port and its connections.
pub struct Listener(AbortHandle);

impl Listener {
    pub(crate) fn start<F>(
        port: u16,
        serve: impl Fn(TcpStream) -> F + Send + 'static,
    ) -> io::Result<Listener>
    where
        F: Future<Output = io::Result<()>> + Send + 'static,
    {
        let socket = bind(port)?;
        let task = tokio::spawn(async move {
            let mut connections = JoinSet::new();
            loop {
                match socket.accept().await {
                    Ok((client, _)) => drop(connections.spawn(serve(client))),
                    Err(_) => tokio::time::sleep(ACCEPT_RETRY).await,
                }
                while connections.try_join_next().is_some() {}
            }
        });
        Ok(Listener(task.abort_handle()))
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.0.abort();
    }
}

pub(crate) fn bind(port: u16) -> io::Result<TcpListener> {
    let named = |error: io::Error| io::Error::new(error.kind(), format!("port {port}: {error}"));
    let listening = ottla_net::bind(HOST, port, &BindOptions::default()).map_err(named)?;
    TcpListener::from_std(listening.socket)
}

pub(crate) async fn connect(port: u16) -> io::Result<TcpStream> {
    let connect = move || ottla_net::connect(HOST, port, CONNECT_TIMEOUT);
    let socket = tokio::task::spawn_blocking(connect).await??;
    socket.set_nonblocking(true)?;
    socket.set_nodelay(true)?;
    TcpStream::from_std(socket)
}
