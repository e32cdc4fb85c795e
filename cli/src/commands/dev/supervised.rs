//! `ottla dev` as a supervisor. It checks its inputs, starts the brokers, adds the users, loads the
//! seed, activates the fault rules and runs the user's command, in this order.

use std::io::{self, ErrorKind};
use std::time::{Duration, Instant};

use ottla_faults::{Controls, Listener, Proxy, Rule};
use ottla_server::signals::Signals;

use super::addresses::{Addresses, connect};
use super::cluster::Cluster;
use super::command::UserCommand;
use super::layout::{LISTENER_KEYS, Layout};
use super::orders::{self, Orders, READY_MAX, Supervisor};
use super::seed::Seed;
use super::{DevArgs, HTTP_KEY, banner, demo, environment, orphans, users};
use crate::commands::server::signals;
use crate::fault::{Exit, Fault, Outcome};
use crate::output::notice;

const START_POLL_INTERVAL: Duration = Duration::from_millis(1);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const METADATA_TIMEOUT: Duration = Duration::from_secs(2);

/// What the brokers get at their first start, and after each reset.
struct Setup<'a> {
    layout: &'a Layout<'a>,
    proxy: Option<&'a Proxy>,
    seed: Option<Seed>,
    rules: Vec<Rule>,
}

pub(super) fn run(args: &DevArgs, brokers: u16, prints_json: bool) -> Outcome {
    let run = || run_to_end(args, brokers, prints_json);
    let code = if args.command.is_empty() {
        run()
    } else {
        orphans::adopt_during(run)
    };
    match code? {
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
    check(args, &rules, brokers, has_faults)?;
    let mut signals = signals()?;
    let layout = Layout::new(args, brokers, has_faults).map_err(not_started)?;
    let sources = (1..=brokers).map(|id| args.sources(&layout.overrides(id)));
    let sources = sources.collect::<Outcome<_>>()?;
    let skipped = environment::review(sources, !args.command.is_empty());
    let (supervisor, orders) = orders::queue();
    let proxy = (has_faults || layout.can_reset()).then(|| start_proxy(&layout, supervisor));
    let (proxy, _http_ports) = proxy.transpose().map_err(not_started)?.unzip();
    let setup = Setup {
        layout: &layout,
        proxy: proxy.as_ref(),
        seed,
        rules,
    };
    // The proxy waits for its requests when it is dropped, so their queue must be dropped first.
    let mut orders = orders;
    let for_kafka = proxy.as_ref().filter(|_| has_faults);
    let mut cluster = Cluster::start(&layout, for_kafka, skipped).map_err(not_started)?;
    let addresses = setup.apply(&mut cluster, &mut signals)?;
    if prints_json {
        addresses.print();
    } else if args.command.is_empty() {
        banner::print_of_supervised(&layout, &addresses, began.elapsed().as_millis());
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
    let code = setup.serve(&mut cluster, &mut signals, &mut orders, command);
    proxy.iter().for_each(Proxy::clear);
    code
}

impl Setup<'_> {
    /// Waits for new brokers, gives them their contents, and returns their addresses.
    fn apply(&self, cluster: &mut Cluster<'_>, signals: &mut Signals) -> Outcome<Addresses> {
        let layout = self.layout;
        let mut addresses = wait_until_ready(layout, cluster, signals)?;
        if let Some(port) = layout.shared_registry {
            addresses.registry = Some(format!("http://127.0.0.1:{port}"));
        }
        addresses.reset = self
            .proxy
            .filter(|_| layout.can_reset())
            .map(Proxy::reset_url);
        let direct = layout.direct(&addresses);
        users::store(&layout.args.users, &direct)?;
        if let Some(seed) = &self.seed {
            let addresses = Addresses {
                bootstrap: direct.join(","),
                ..addresses.clone()
            };
            seed.load(&addresses, layout.args.users.first())?;
        }
        if let Some(proxy) = self.proxy {
            let mut rules = self.rules.iter().cloned();
            rules
                .try_for_each(|rule| proxy.add(rule))
                .map_err(Fault::usage)?;
        }
        cluster.admit_clients();
        Ok(addresses)
    }

    /// Supervises the brokers until the command ends or, without one, until a signal arrives.
    fn serve(
        &self,
        cluster: &mut Cluster<'_>,
        signals: &mut Signals,
        orders: &mut Orders,
        mut command: Option<UserCommand>,
    ) -> Outcome<i32> {
        loop {
            match (signals.wait_for(POLL_INTERVAL), &mut command) {
                (Some(signal), Some(command)) => command.forward(signal),
                (Some(_), None) => return Ok(0),
                (None, _) => {}
            }
            if let Some(code) = command.as_mut().and_then(UserCommand::exit_code) {
                return Ok(code);
            }
            // An order comes first, so that a port that is closed now is free in the next round.
            orders.advance(cluster, |cluster| {
                self.proxy.into_iter().for_each(Proxy::clear);
                cluster.replace_all().map_err(not_started)?;
                self.apply(cluster, signals).map(drop)
            })?;
            cluster.supervise();
        }
    }
}

fn check(args: &DevArgs, rules: &[Rule], brokers: u16, has_faults: bool) -> Outcome {
    for (number, rule) in (1..).zip(rules) {
        let refused = |why| Fault::usage(format!("fault rule {number} is invalid")).why(why);
        rule.check(brokers).map_err(refused)?;
    }
    let flag = match (has_faults, args.users.is_empty()) {
        (true, _) => "--faults",
        (false, false) => "--user",
        (false, true) => return Ok(()),
    };
    let mut keys = args.overrides.iter().filter_map(|it| it.split('=').next());
    let is_taken = |key: &str| LISTENER_KEYS.contains(&key) || has_faults && key == HTTP_KEY;
    keys.find(|key| is_taken(key.trim())).map_or(Ok(()), |key| {
        Err(
            Fault::usage(format!("{key} cannot be set together with {flag}"))
                .why("that flag needs its own listeners on loopback, without TLS")
                .hint("choose the ports with --port and --http-port, and add logins with --user"),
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

fn start_proxy(layout: &Layout<'_>, supervisor: Supervisor) -> io::Result<(Proxy, Vec<Listener>)> {
    let proxied = layout.ports.iter().filter(|_| layout.has_faults);
    if layout.has_faults {
        // Each client connection takes two descriptors.
        let _ = ottla_os::raise_open_files_limit();
    }
    let proxy = Proxy::start(Controls {
        direct: proxied
            .clone()
            .map(|it| layout.address(it.internal))
            .collect(),
        can_reset: layout.can_reset(),
        report_unused: |rule| {
            notice!("warning: the fault rule {rule} has not selected any request")
        },
        supervisor,
    })?;
    let registries = Vec::from_iter(proxied.clone().map(|it| it.registry));
    let registry = layout
        .shared_registry
        .map(|port| proxy.serve_registry(port, registries));
    let http = proxied.map(|it| proxy.serve_http(it.http)).chain(registry);
    let http = http.collect::<io::Result<_>>()?;
    Ok((proxy, http))
}

fn wait_until_ready(
    layout: &Layout<'_>,
    cluster: &mut Cluster<'_>,
    signals: &mut Signals,
) -> Outcome<Addresses> {
    let failed = |what: &str| Fault::new("E1410", Exit::Failed, what);
    let give_up_at = Instant::now() + READY_MAX;
    while Instant::now() < give_up_at {
        if signals.wait_for(START_POLL_INTERVAL).is_some() {
            return Err(failed("interrupted before the cluster was ready"));
        }
        let addresses = cluster.addresses().map_err(|id| {
            failed(&format!("broker {id} did not start")).hint("see the broker's own output above")
        })?;
        if let Some(addresses) = addresses.filter(|it| know_each_other(&layout.direct(it))) {
            return Ok(addresses);
        }
    }
    Err(failed("the brokers did not form a cluster in time")
        .hint("`ottla dev --brokers 3 --data DIR` with a new DIR starts an empty cluster"))
}

/// Whether every broker lists all brokers, so that a client's first request finds the whole
/// cluster. A broker that cannot be asked, because it needs a login, does not delay the start.
fn know_each_other(brokers: &[String]) -> bool {
    let known_to = |address: &String| {
        let mut client = connect(address, METADATA_TIMEOUT).ok()?;
        Some(client.metadata(Some(&[]), false).ok()?.brokers.len())
    };
    let mut counts = brokers.iter().map_while(known_to);
    brokers.len() == 1 || counts.all(|count| count >= brokers.len())
}
