//! The HTTP listeners on a thread of their own: they never take a worker from the data path, and
//! answer while the broker still starts.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::JoinHandle;

use ottla_broker::broker::Broker;
use ottla_broker::start::Starting;
use tokio::sync::oneshot;

use crate::{HttpBindError, HttpServer, HttpState, Limits};

#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    #[error(transparent)]
    Bind(#[from] HttpBindError),
    #[error("the thread for HTTP cannot be started: {0}")]
    Thread(#[from] io::Error),
}

/// The running listeners; stopped by dropping.
pub struct Http {
    state: Arc<HttpState>,
    addresses: Vec<SocketAddr>,
    thread: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl Http {
    /// Returns when all listeners are bound. An unchanged Kafka file says nothing of HTTP: where
    /// its port is taken, such a broker starts without.
    pub fn start(starting: &Starting) -> Result<Http, HttpError> {
        let config = &starting.config;
        let limits = Limits {
            partitions: config.metrics_partition_limit,
            groups: config.metrics_group_limit,
        };
        let mut http = Http {
            state: Arc::new(HttpState::new(
                Arc::clone(&starting.readiness),
                Arc::clone(&starting.metrics),
                limits,
            )),
            addresses: Vec::new(),
            thread: None,
        };
        if config.http_listeners.is_empty() {
            return Ok(http);
        }
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.thread_name("http-work").enable_all().build()?;
        let bound = HttpServer::start(&config.http_listeners, Arc::clone(&http.state));
        let wanted = config
            .static_values
            .named_by_operator("ottla.http.listeners");
        let server = match runtime.block_on(bound) {
            Err(HttpBindError { listener, error }) if wanted.is_none() => {
                tracing::warn!(
                    "there is no HTTP, so no /metrics and no /ready: {listener} cannot be used \
                     ({error}); ottla.http.listeners chooses another address"
                );
                return Ok(http);
            }
            bound => bound?,
        };
        http.addresses = server.addresses().to_vec();
        let (stop, stopped) = oneshot::channel();
        let run = move || {
            runtime.block_on(async {
                let _ = stopped.await;
                server.stop().await;
            });
            runtime.shutdown_background();
        };
        let thread = std::thread::Builder::new().name("http".to_owned());
        http.thread = Some((stop, thread.spawn(run)?));
        Ok(http)
    }

    /// From now on the routes tell of this broker, for as long as it is there.
    pub fn show(&self, broker: &Arc<Broker>) {
        self.state.show(broker);
    }

    /// In the order of the configuration, with the port that the system chose for 0.
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }
}

impl Drop for Http {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.thread.take() {
            drop(stop);
            if thread.join().is_err() {
                tracing::error!("the HTTP thread ended by a defect");
            }
        }
    }
}
