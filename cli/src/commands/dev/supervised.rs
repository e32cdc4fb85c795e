//! `ottla dev` as a supervisor. It checks its inputs, starts the brokers, loads the seed, activates
//! the fault rules and runs the user's command, in this order.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::{Duration, Instant};

use ottla_client::cluster::{Access, ClientOptions};
use ottla_faults::{BrokerAction, Listener, Proxy, Rule};
use ottla_server::signals::Signals;

use super::addresses::Addresses;
use super::cluster::Cluster;
use super::command::UserCommand;
use super::layout::{self, Layout, PROXY_KEYS};
use super::seed::Seed;
use super::{DevArgs, demo, name_build, name_registry};
use crate::commands::produce::counted;
use crate::commands::server::signals;
use crate::fault::{Exit, Fault, Outcome};
use crate::output::{log_notice, notice};
use crate::tips::program;

const START_POLL_INTERVAL: Duration = Duration::from_millis(1);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const READY_MAX: Duration = Duration::from_secs(60);
const METADATA_TIMEOUT: Duration = Duration::from_secs(2);

/// A request over HTTP to stop or start a broker.
struct Order {
    broker: u16,
    action: BrokerAction,
    received: Instant,
    reply: Sender<Result<(), String>>,
}

pub(super) fn run(args: &DevArgs, brokers: u16, prints_json: bool) -> Outcome {
    match run_to_end(args, brokers, prints_json)? {
        0 => Ok(()),
        code => std::process::exit(code),
    }
}

/// Returns the exit code of the command, after everything has been stopped and removed.
fn run_to_end(args: &DevArgs, brokers: u16, prints_json: bool) -> Outcome<i32> {
    let began = Instant::now();
    let seed = args
        .seed
        .as_ref()
        .map(|it| Seed::read(it, args.memory))
        .transpose()?;
    let rules = seed.iter().flat_map(|it| &it.faults).chain(&args.rules);
    let rules = Vec::from_iter(rules.cloned());
    let has_faults = args.faults || !rules.is_empty();
    if has_faults {
        check_faults(args, &rules, brokers)?;
    }
    let mut signals = signals()?;
    let layout = Layout::new(args, brokers, has_faults).map_err(not_started)?;
    let (order, orders) = mpsc::channel();
    let proxy = has_faults.then(|| start_proxy(&layout, order));
    let (proxy, _http_ports) = proxy.transpose().map_err(not_started)?.unzip();
    // The proxy waits for its requests when it is dropped, so their queue must be dropped first.
    let mut orders = Orders {
        new: orders,
        begun: VecDeque::new(),
    };
    let mut cluster = Cluster::start(&layout, proxy.as_ref()).map_err(not_started)?;
    let addresses = wait_until_ready(&mut cluster, &mut signals)?;
    if let Some(seed) = &seed {
        seed.load(&addresses)?;
    }
    if let Some(proxy) = &proxy {
        rules
            .into_iter()
            .try_for_each(|rule| proxy.add(rule))
            .map_err(Fault::usage)?;
    }
    if prints_json {
        addresses.print();
    } else if args.command.is_empty() {
        print_banner(&layout, &addresses, began.elapsed().as_millis());
    }
    if args.demo {
        let bootstrap = addresses.brokers.iter().map(|it| it.address.clone());
        let replicas = brokers.min(3).cast_signed();
        demo::start(bootstrap.collect(), addresses.registry.as_slice(), replicas);
    }
    let mut command = None;
    if let Some((program, arguments)) = args.command.split_first() {
        match UserCommand::start(program, arguments, &addresses) {
            Ok(started) => command = Some(started),
            Err(error) => {
                let what = format!("cannot run {}", program.display());
                notice!(
                    "{}",
                    Fault::new("E1412", Exit::Failed, what).why(error.to_string())
                );
                // These are the codes of a shell.
                return Ok(if error.kind() == ErrorKind::NotFound {
                    127
                } else {
                    126
                });
            }
        }
    }
    loop {
        match (signals.wait_for(POLL_INTERVAL), &mut command) {
            (Some(signal), Some(command)) => command.forward(signal),
            (Some(_), None) => return Ok(0),
            (None, _) => {}
        }
        if let Some(code) = command.as_mut().and_then(UserCommand::exit_code) {
            return Ok(code);
        }
        // An order comes first, so that a port that is closed in this round is free in the next.
        orders.advance(&mut cluster);
        cluster.supervise();
    }
}

fn check_faults(args: &DevArgs, rules: &[Rule], brokers: u16) -> Outcome {
    for (number, rule) in (1..).zip(rules) {
        let refused = |why| Fault::usage(format!("fault rule {number} is invalid")).why(why);
        rule.check(brokers).map_err(refused)?;
    }
    let mut keys = args.overrides.iter().filter_map(|it| it.split('=').next());
    keys.find(|key| PROXY_KEYS.contains(&key.trim()))
        .map_or(Ok(()), |key| {
            Err(
                Fault::usage(format!("{key} cannot be set together with --faults"))
                    .why("a proxy on loopback injects the faults, without TLS or SASL")
                    .hint("choose the ports with --port and --http-port"),
            )
        })
}

fn not_started(error: io::Error) -> Fault {
    let what = "the brokers cannot be started";
    let fault = match error.kind() {
        ErrorKind::AddrInUse => Fault::new("E1407", Exit::Conflict, what)
            .hint("choose other ports with --port and --http-port"),
        _ => Fault::new("E1409", Exit::Failed, what),
    };
    fault.why(error.to_string())
}

fn start_proxy(layout: &Layout<'_>, orders: Sender<Order>) -> io::Result<(Proxy, Vec<Listener>)> {
    // Each client connection takes two descriptors.
    let _ = ottla_os::raise_open_files_limit();
    let supervisor = move |broker, action| {
        let (reply, result) = mpsc::channel();
        let _ = orders.send(Order {
            broker,
            action,
            received: Instant::now(),
            reply,
        });
        result
            .recv()
            .map_err(|_| "`ottla dev` is stopping".to_owned())?
    };
    let direct = layout.ports.iter().map(|it| layout.address(it.internal));
    let proxy = Proxy::start(direct.collect(), Box::new(supervisor))?;
    let http = layout.ports.iter().map(|it| proxy.serve_http(it.http));
    let http = http.collect::<io::Result<_>>()?;
    Ok((proxy, http))
}

struct Orders {
    new: Receiver<Order>,
    begun: VecDeque<Order>,
}

impl Orders {
    /// Works on the oldest order for each broker.
    fn advance(&mut self, cluster: &mut Cluster<'_>) {
        self.begun.extend(self.new.try_iter());
        let mut busy = Vec::new();
        self.begun.retain(|order| {
            if busy.contains(&order.broker) {
                return true;
            }
            busy.push(order.broker);
            let result = match cluster.advance(order.broker, order.action) {
                Ok(false) if order.received.elapsed() < READY_MAX => return true,
                Ok(false) => Err(format!(
                    "broker {} has not finished within a minute",
                    order.broker
                )),
                result => result.map(drop),
            };
            let _ = order.reply.send(result);
            false
        });
    }
}

fn wait_until_ready(cluster: &mut Cluster<'_>, signals: &mut Signals) -> Outcome<Addresses> {
    let failed = |what: &str| Fault::new("E1410", Exit::Failed, what);
    let give_up_at = Instant::now() + READY_MAX;
    while Instant::now() < give_up_at {
        if signals.wait_for(START_POLL_INTERVAL).is_some() {
            return Err(failed("interrupted before the cluster was ready"));
        }
        let addresses = cluster.addresses().map_err(|id| {
            failed(&format!("broker {id} did not start")).hint("see the broker's own output above")
        })?;
        if let Some(addresses) = addresses.filter(know_each_other) {
            return Ok(addresses);
        }
    }
    Err(failed("the brokers did not form a cluster in time")
        .hint("`ottla dev --brokers 3 --data DIR` with a new DIR starts an empty cluster"))
}

/// Whether every broker lists all brokers, so that a client's first request finds the whole
/// cluster. A broker that cannot be asked, because it needs a login, does not delay the start.
fn know_each_other(Addresses { brokers, .. }: &Addresses) -> bool {
    let known_to = |address: &String| {
        let options = ClientOptions {
            bootstrap: vec![address.clone()],
            client_id: "ottla-dev".to_owned(),
            timeout: METADATA_TIMEOUT,
            access: Access::default(),
            log_notice: |_| {},
        };
        let mut client = ottla_client::cluster::Cluster::connect(options).ok()?;
        Some(client.metadata(Some(&[]), false).ok()?.brokers.len())
    };
    let mut counts = brokers.iter().map_while(|it| known_to(&it.address));
    brokers.len() == 1 || counts.all(|count| count >= brokers.len())
}

/// Prints the banner: the brokers' addresses and commands to try.
fn print_banner(layout: &Layout<'_>, addresses: &Addresses, ready_ms: u128) {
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
    name_registry(&Vec::from_iter(
        brokers.iter().filter_map(|it| it.registry.clone()),
    ));
    if let Some(http) = addresses.http.as_ref().filter(|_| layout.has_faults) {
        notice!(
            "  Faults   {} faults --http {http} add api=Produce close",
            program()
        );
    }
    name_build();
    let client = format!("{} -b {}", program(), addresses.bootstrap);
    notice!("  Try:     echo hello | {client} produce greetings");
    if let [_, .., last] = &brokers[..] {
        notice!("           kill -9 {}", last.pid);
    }
    notice!("           {client} topic describe greetings");
    log_notice("  Ctrl-C stops them cleanly");
}
