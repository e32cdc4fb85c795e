//! Runs the archiver, the links and the tables of a broker as the server does, but in a simulated
//! process and with fake stores.

use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ottla_broker::broker::Broker;
use ottla_broker::services::Services;
use ottla_client::cluster::{Access, ClientOptions};
use ottla_client::error::Outcome;
use ottla_config::Config;
use ottla_host::{Copies, Setup, Stores};
use ottla_link::definition::Link;
use ottla_rows::{NoSchemas, Schemas};
use ottla_store::fake::Fake;
use ottla_table::Tables;

use crate::blocking::{Process, Scheduler};
use crate::clock::SimClock;

/// The address at which a process reaches its own broker. No real socket can have it.
pub(super) const LOOPBACK: &str = "127.0.0.1:0";
/// The client id of a link at its source.
pub(super) const SOURCE_CLIENT: &str = "link-at-source";

/// What the processes of one machine need for their copies.
pub(crate) struct CopyHost {
    pub(super) name: String,
    /// The stores that the machine's configuration may name.
    pub(super) stores: Vec<Fake>,
    pub(super) scheduler: Rc<Scheduler>,
}

/// The copies of one process. Dropping them kills their threads.
pub(crate) struct RunningCopies {
    copies: Copies,
    pub(crate) process: Process,
}

impl CopyHost {
    /// Starts a process for a broker that is about to be assembled.
    pub(crate) fn prepare(
        &self,
        config: &Arc<Config>,
        clock: &Arc<SimClock>,
        seed: u64,
    ) -> RunningCopies {
        let process = self.scheduler.process(&self.name, clock, seed);
        let _entered = process.enter();
        let open = |url: Option<&str>| {
            let mut stores = self.stores.iter().map(|fake| fake.store(&self.name));
            stores.find(|store| Some(store.url()) == url)
        };
        let tables = open(config.table.url.as_deref());
        let copies = Copies::new(Setup {
            config: Arc::clone(config),
            stores: Stores {
                archive: open(config.archive.url.as_deref()),
                tables: tables.map(|store| Tables::new(store.clone(), store.url())),
                catalog: None,
            },
            schemas: Arc::new(|_: &str, _| -> Box<dyn Schemas> { Box::new(NoSchemas) }),
            source_options,
            address: LOOPBACK.parse::<SocketAddr>().ok(),
        });
        RunningCopies { copies, process }
    }
}

impl RunningCopies {
    /// Returns the broker's services, without the archive of past states (`avoided.rs`).
    pub(crate) fn services(&self) -> Services {
        Services {
            archive: None,
            ..self.copies.services()
        }
    }

    pub(crate) fn start(&mut self, broker: &Arc<Broker>) {
        self.copies.start(broker);
    }
}

pub(super) fn client_options(
    bootstrap: Vec<String>,
    client_id: &str,
    timeout: Duration,
) -> ClientOptions {
    ClientOptions {
        bootstrap,
        client_id: client_id.to_owned(),
        timeout,
        access: Access::default(),
        log_notice: |notice| tracing::info!("{notice}"),
    }
}

fn source_options(link: &Link, timeout: Duration) -> Outcome<ClientOptions> {
    let bootstrap = link.from.split(',').map(str::to_owned).collect();
    Ok(client_options(bootstrap, SOURCE_CLIENT, timeout))
}
