//! The table of the tasks that need sockets, files outside the log directories, or real threads.
//! The simulator does not run them. All other tasks are in `broker/src/tasks.rs`.

pub(crate) mod audit;
mod replica_fetchers;
pub(crate) mod signing_keys;
mod traces;
mod views;

use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;

use ottla_broker::tasks::{Kind, TASKS, TaskContext, TaskSpec, Tasks, one};
use ottla_replica::task;
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::inter_broker::{Connector, SenderTask};
use audit::AuditWriter;
use replica_fetchers::FetcherManager;
use traces::TraceExporter;
use views::ViewTask;

/// The interval for checking the certificate files. They are compared by content, because
/// Kubernetes swaps symlinks and `cp -p` preserves modification times.
const CERTIFICATE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The interval at which an idle network thread is woken to poll the sockets, in case the polling
/// thread is blocked on a disk.
const WAKE_INTERVAL: Duration = Duration::from_millis(50);

/// The context of the rows of [`SERVER_TASKS`].
pub(crate) struct ServerContext {
    pub(crate) core: TaskContext,
    pub(crate) network: Handle,
    pub(crate) audit: Arc<AuditWriter>,
    pub(crate) signing_keys: Vec<signing_keys::JwksRefresher>,
    /// Receives the message of a fatal error.
    pub(crate) failed: watch::Sender<Option<String>>,
}

pub(crate) const SERVER_TASKS: &[TaskSpec<ServerContext>] = &[
    TaskSpec {
        name: "supervisor",
        duty: "Starts the shutdown of the node after a fatal error.",
        kind: Kind::Core,
        build: supervisor,
    },
    TaskSpec {
        name: "audit",
        duty: "Writes the audit file.",
        kind: Kind::Core,
        build: |it| it.audit.file_task(),
    },
    TaskSpec {
        name: "disk-queue",
        duty: "Does the disk work of metadata changes, in each of several log directories.",
        kind: Kind::Core,
        build: |it| {
            let replicas = &it.core.broker.replicas;
            if !replicas.log_dirs.are_several() {
                return Vec::new();
            }
            it.core.per_dir(|dir| replicas.disk_queue_task(dir))
        },
    },
    TaskSpec {
        name: "waker",
        duty: "Keeps one network thread polling while others wait for one of several disks.",
        kind: Kind::Core,
        build: waker,
    },
    TaskSpec {
        name: "inter-broker",
        duty: "Sends requests to other brokers, from a pool of threads.",
        kind: Kind::Normal,
        build: |it| {
            let broker = &it.core.broker;
            one(SenderTask::new(
                Connector::of(broker),
                Arc::clone(&broker.inter_broker),
            ))
        },
    },
    TaskSpec {
        name: "fetchers",
        duty: "Runs the replica fetcher threads for each leader that this broker follows.",
        kind: Kind::Normal,
        build: |it| {
            let broker = &it.core.broker;
            let manager =
                FetcherManager::new(broker.replicas.fetcher_parts(), Connector::of(broker));
            it.core.if_clustered(one(manager))
        },
    },
    TaskSpec {
        name: "views",
        duty: "Resolves the cuts of views and builds their states, on threads of their own.",
        kind: Kind::Normal,
        build: |it| {
            one(ViewTask {
                views: Arc::clone(&it.core.broker.views),
                states: Arc::clone(&it.core.broker.states),
                executor: Default::default(),
            })
        },
    },
    TaskSpec {
        name: "certificates",
        duty: "Reloads certificates whose files have changed.",
        kind: Kind::External,
        build: certificates,
    },
    TaskSpec {
        name: "signing-keys",
        duty: "Refreshes the keys of each OAUTHBEARER identity provider.",
        kind: Kind::External,
        build: |it| it.signing_keys.iter().cloned().flat_map(one).collect(),
    },
    TaskSpec {
        name: "audit-topic",
        duty: "Produces the audit log to its topic.",
        kind: Kind::External,
        build: |it| it.audit.topic_task(&it.core.broker),
    },
    TaskSpec {
        name: "traces",
        duty: "Posts spans to the OTLP collector.",
        kind: Kind::External,
        build: |it| TraceExporter::new(&it.core.broker).map_or_else(Vec::new, one),
    },
];

fn every(interval: Duration, run: impl Fn() + Send + 'static) -> Tasks {
    one(task::from_fn(None, move |executor| {
        run();
        Some(executor.now() + interval)
    }))
}

fn supervisor(context: &ServerContext) -> Tasks {
    let fatal = Arc::clone(&context.core.broker.replicas.fatal);
    let failed = context.failed.clone();
    one(task::from_fn(Some(fatal.notifier()), move |_| {
        if let Some(why) = fatal.get()
            && failed.send_replace(Some(why.to_owned())).is_none()
        {
            tracing::error!("shutting down after a fatal error: {why}");
        }
        None
    }))
}

/// A tokio worker that takes an event and then blocks on its disk does not tell the other workers
/// to poll the sockets. Spawning an empty future wakes one of them, and it polls before it sleeps.
fn waker(context: &ServerContext) -> Tasks {
    if !context.core.broker.replicas.log_dirs.are_several() {
        return Vec::new();
    }
    let network = context.network.clone();
    every(WAKE_INTERVAL, move || {
        drop(network.spawn(std::future::ready(())))
    })
}

fn certificates(context: &ServerContext) -> Tasks {
    let broker = &context.core.broker;
    if broker.config.tls.listeners.is_empty() {
        return Vec::new();
    }
    let certificates = Arc::clone(&broker.certificates);
    let config = Arc::clone(&broker.replicas.live_config);
    every(CERTIFICATE_CHECK_INTERVAL, move || {
        certificates.reload(&config)
    })
}

/// Renders the page `docs/contributing/tasks.md`.
pub fn document() -> String {
    fn table<C>(page: &mut String, title: &str, rows: &[TaskSpec<C>]) {
        let _ = writeln!(
            page,
            "\n## {title}\n\n| Task | Kind | Duty |\n|---|---|---|"
        );
        for row in rows {
            let _ = writeln!(page, "| `{}` | {:?} | {} |", row.name, row.kind, row.duty);
        }
    }
    let mut page = "# Background tasks\n\n\
        This page is generated from `broker/src/tasks.rs` and `server/src/tasks.rs`. \
        [threads.md](threads.md) explains the kinds.\n"
        .to_owned();
    table(
        &mut page,
        "Tasks that the server and the simulator run",
        TASKS,
    );
    table(&mut page, "Tasks that only the server runs", SERVER_TASKS);
    page
}
