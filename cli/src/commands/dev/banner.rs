//! The banner of `ottla dev`: the addresses of the brokers, and commands to try.

use ottla_server::node::{Node, log_dirs};
use ottla_server::start::Storage;

use super::addresses::Addresses;
use super::layout::{self, Layout};
use crate::commands::produce::counted;
use crate::output::{log_notice, notice};
use crate::profiles;
use crate::tips::program;

pub(super) fn print_of_supervised(layout: &Layout<'_>, addresses: &Addresses, ready_ms: u128) {
    let kept = match (layout.args.memory, layout.has_faults) {
        (true, false) => "data in memory (gone at the end)".to_owned(),
        (true, true) => "data in a temporary folder (gone at the end)".to_owned(),
        (false, _) => format!("data in {} (kept)", layout::data(layout.args, 1)),
    };
    let version = env!("CARGO_PKG_VERSION");
    let brokers = &addresses.brokers;
    let count = counted(brokers.len() as u64, "broker");
    notice!("  ottla {version}  {count}, {kept}, {ready_ms} ms to ready");
    for it in brokers {
        let http = it.http.as_deref().unwrap_or_default();
        notice!(
            "  Broker {}  {}  {http}  process {}",
            it.id,
            it.address,
            it.pid
        );
    }
    log_notice("  Console  at each of these HTTP addresses, in a browser");
    name_registry(&match layout.shared_registry {
        Some(_) => Vec::from_iter(addresses.registry.clone()),
        None => Vec::from_iter(brokers.iter().filter_map(|it| it.registry.clone())),
    });
    if let Some(url) = &addresses.reset {
        notice!("  Reset    curl -X POST {url}");
    }
    if let Some(http) = addresses.http.as_ref().filter(|_| layout.has_faults) {
        notice!(
            "  Faults   {} faults --http {http} add api=Produce close",
            program()
        );
    }
    name_build();
    let mut client = format!("{} -b {}", program(), addresses.bootstrap);
    if let Some(user) = layout.args.users.first() {
        client += &user.example_flags();
    }
    notice!("  Try:     echo hello | {client} produce greetings");
    if let [_, .., last] = &brokers[..] {
        notice!("           kill -9 {}", last.pid);
    }
    notice!("           {client} topic describe greetings");
    log_notice("  Ctrl-C stops them cleanly");
}

pub(super) fn print_of_node(Node { running, http, .. }: &Node, storage: Storage, ready_ms: u128) {
    let kept = match storage {
        Storage::Disk => format!("data in {} (kept)", log_dirs(&running.broker().config)),
        Storage::Memory => "data in memory (gone at the end)".to_owned(),
    };
    log_notice(&format!(
        "  ottla {}  single node, {kept}, {ready_ms} ms to ready",
        env!("CARGO_PKG_VERSION")
    ));
    let kafka = running.kafka_addresses();
    let addresses: Vec<_> = kafka
        .iter()
        .map(|(_, address)| address.to_string())
        .collect();
    log_notice(&format!("  Kafka    {}", addresses.join(", ")));
    for address in http.addresses() {
        log_notice(&format!(
            "  HTTP     http://{address}  the console, in a browser; also /ready  /metrics"
        ));
    }
    name_registry(http.registry_urls());
    name_build();
    let client = client_command(&addresses);
    log_notice(&format!(
        "  Try:     echo hello | {client} produce greetings"
    ));
    log_notice(&format!("           {client} consume greetings -n 1"));
    log_notice("  Ctrl-C stops it cleanly");
}

fn name_build() {
    if cfg!(debug_assertions) {
        log_notice("  Build    for development, and slow; to measure, use scripts/run --release");
    }
}

fn name_registry(urls: &[String]) {
    if !urls.is_empty() {
        log_notice(&format!(
            "  Schemas  {}  the schema registry",
            urls.join(",")
        ));
    }
}

/// Returns the command that invokes this program, with `-b` unless the broker is at the default
/// address.
fn client_command(addresses: &[String]) -> String {
    let program = program();
    let asks_elsewhere = !matches!(profiles::chosen(None), Ok(None))
        || ["OTTLA_PROFILE", "OTTLA_BOOTSTRAP"]
            .iter()
            .any(|name| std::env::var_os(name).is_some());
    match addresses.first() {
        Some(address) if asks_elsewhere || !address.ends_with(":9092") => {
            format!("{program} -b {address}")
        }
        _ => program,
    }
}
