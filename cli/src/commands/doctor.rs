//! `ottla doctor`: performs a client's steps one at a time, so that it can report which step fails.
//! Steps that depend on a failed step are skipped.

mod exposure;

use std::sync::atomic::AtomicBool;
use std::time::Instant;

use clap::Args;
use ottla_client::blocking::Client;
use ottla_client::cluster::{ClientOptions, Cluster, Connection};
use ottla_client::consumer::place::ReadPosition;
use ottla_client::error::{ErrorKind, Reason};
use ottla_client::health::find_problems_after_first_checks;
use ottla_client::record::Record;
use ottla_client::topics::{create, new_topic, purge_all};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::health::{NOT_AUTHORIZED, Problem};
use ottla_protocol::messages::MetadataResponse;

use super::consume::feed::{Feed, Step};
use super::produce::counted;
use super::produce::sender::{Sender, SenderOptions};
use super::produce::tally::Tally;
use super::{first_of, scratch_name};
use crate::access::Properties;
use crate::arguments::{BOOTSTRAP, ClientArgs};
use crate::fault::{Exit, Fault, Outcome};
use crate::http::{Address, HttpClient};
use crate::output::{OutputFormat, Table, cells, log_notice, put};

/// Begins the result of a step for which the user lacks the rights.
const NOT_KNOWN: &str = "not known";

#[derive(Debug, Args)]
pub(crate) struct DoctorArgs {
    /// Bootstrap servers; the same as -b
    address: Option<String>,
    /// Skip the steps that create, write, read and delete a test topic
    #[arg(long)]
    read_only: bool,
}

struct Doctor {
    options: ClientOptions,
    output: OutputFormat,
    steps: Table,
    failures: Vec<Fault>,
    has_warned: bool,
    /// Whether the user lacked the rights for a step.
    is_partial: bool,
}

pub(crate) fn run(args: &DoctorArgs, client: &ClientArgs) -> Outcome {
    let mut given = client.given()?;
    given.extend(
        args.address
            .clone()
            .map(|address| (BOOTSTRAP.to_owned(), address)),
    );
    let mut doctor = Doctor {
        options: client.options_of(given)?,
        output: client.output,
        steps: Table::new(&["step", "ok", "ms", "detail"]),
        failures: Vec::new(),
        has_warned: false,
        is_partial: false,
    };
    doctor.examine(args.read_only);
    if client.output != OutputFormat::Table {
        doctor.steps.print(client.output);
    } else if doctor.failures.is_empty() && !doctor.has_warned {
        log_notice(if doctor.is_partial {
            "no step failed, but this user lacks the rights for some of them"
        } else {
            "nothing is wrong"
        });
    }
    first_of(doctor.failures, 0)
}

impl Doctor {
    /// Runs one step. `attempt` returns a description of its result. In table format the result is
    /// printed immediately, because the next step may take long.
    fn step(
        &mut self,
        name: &str,
        attempt: impl FnOnce(&ClientOptions) -> Outcome<String>,
    ) -> bool {
        let began = Instant::now();
        let outcome = attempt(&self.options);
        let ms = began.elapsed().as_millis() as u64;
        let is_ok = outcome.is_ok();
        let (verdict, detail) = match &outcome {
            Ok(found) => ("ok", found),
            Err(fault) => ("FAILED", &fault.what),
        };
        if self.output == OutputFormat::Table {
            put(&format!("{verdict:<6}  {name:<12} {ms:>5} ms  {detail}\n"));
        }
        self.is_partial |= detail.starts_with(NOT_KNOWN);
        self.steps.row(cells![name, is_ok, ms, detail]);
        self.failures.extend(outcome.err());
        is_ok
    }

    fn examine(&mut self, read_only: bool) {
        let mut bootstrap = self.options.bootstrap.clone();
        bootstrap.retain(|address| {
            self.step("name", |_| resolve(address))
                && self.step("tcp", |options| connect(address, options))
                && self.step("api-versions", |options| versions(address, options))
        });
        self.options.bootstrap = bootstrap;
        let mut response = MetadataResponse::default();
        let metadata = |options: &ClientOptions| {
            response = open(options)?.metadata(Some(&[]), false)?;
            let brokers = counted(response.brokers.len() as u64, "broker");
            Ok(format!("cluster {} has {brokers}", cluster_id(&response)))
        };
        if self.options.bootstrap.is_empty() || !self.step("metadata", metadata) {
            return;
        }
        response.brokers.sort_by_key(|broker| broker.node_id);
        let mut are_reached = true;
        for index in 0..response.brokers.len() {
            are_reached &= self.step("advertised", |options| {
                advertised(&response, index, options)
            });
        }
        if !are_reached {
            return;
        }
        response
            .brokers
            .iter()
            .for_each(|one| self.warn(one.node_id.0));
        self.step("health", health);
        if !read_only {
            self.round_trip(response.brokers.len() as i32);
        }
    }

    /// Warns about listeners without authentication. This is not a failure, because the network may
    /// be trusted. Prints nothing if the user may not read the broker's configuration.
    fn warn(&mut self, broker: i32) {
        let found =
            open(&self.options).and_then(|mut one| exposure::open_listeners(&mut one, broker));
        let Some(open) = found.ok().filter(|open| !open.is_empty()) else {
            return;
        };
        let detail = format!(
            "broker {broker} lets other machines in without authentication: {}",
            open.join(", ")
        );
        if self.output == OutputFormat::Table {
            put(&format!("{:<7} {:<22} {detail}\n", "WARNING", "open"));
        }
        self.steps.row(cells!["open", true, 0, detail]);
        self.has_warned = true;
    }

    /// Creates, writes, reads and deletes a test topic. With one partition per broker, each broker
    /// leads one.
    fn round_trip(&mut self, partitions: i32) {
        let topic = scratch_name("doctor");
        let is_made = self.step("create", |options| {
            let new = new_topic(&topic, partitions, -1, &[]);
            let made = create(&mut open(options)?, new, false);
            made.map_err(|fault| match fault.reason {
                Reason::InvalidReplicationFactor => {
                    fault.hint("start the missing brokers, or lower default.replication.factor")
                }
                _ => fault.hint("use --read-only to skip the steps that write"),
            })?;
            Ok(format!("topic {topic}"))
        });
        if is_made {
            if self.step("produce", |options| produce(&topic, partitions, options)) {
                self.step("consume", |options| consume(&topic, partitions, options));
            }
            self.step("delete", |options| delete(&topic, options));
        }
        self.step("groups", |options| groups(&topic, options));
    }
}

fn groups(group: &str, options: &ClientOptions) -> Outcome<String> {
    let mut cluster = open(options)?;
    match cluster.coordinator(group) {
        Ok(id) => Ok(format!("broker {id} would coordinate a new group")),
        // An application's user is usually authorized only for its own groups.
        Err(fault) if fault.kind == ErrorKind::AccessDenied => {
            let why = cluster.lacking(fault, "DESCRIBE", group).why;
            Ok(format!("{NOT_KNOWN}: {}", why.unwrap_or_default()))
        }
        Err(fault) if fault.code == Some(ErrorCode::COORDINATOR_NOT_AVAILABLE) => Err(fault
            .hint("check that there are at least offsets.topic.replication.factor brokers")
            .into()),
        Err(fault) => Err(fault.into()),
    }
}

fn open(options: &ClientOptions) -> Outcome<Cluster> {
    Ok(Cluster::connect(options.clone())?)
}

fn cluster_id(response: &MetadataResponse) -> &str {
    response.cluster_id.as_deref().unwrap_or("-")
}

fn resolve(address: &str) -> Outcome<String> {
    let found = ottla_net::split(address).and_then(|(host, port)| ottla_net::resolve(host, port));
    let found = found.map_err(|error| {
        let what = format!("{address} does not resolve from here");
        Fault::new("E1101", Exit::Unreachable, what)
            .why(error.to_string())
            .hint("check the spelling; a container's name resolves only inside its own network")
    })?;
    let found: Vec<String> = found.iter().map(|one| one.ip().to_string()).collect();
    Ok(format!("{address} is {}", found.join(", ")))
}

fn connect(address: &str, options: &ClientOptions) -> Outcome<String> {
    Client::connect(address, &options.client_id, options.timeout).map_err(|why| {
        let what = format!("cannot connect to {address}");
        let hint = "start the broker; if it is running, compare its `listeners` setting with this \
                    address, and check that the port is published and not blocked by a firewall";
        Fault::new("E1101", Exit::Unreachable, what)
            .why(why.to_string())
            .hint(hint)
    })?;
    Ok(format!("{address} accepts connections"))
}

fn speaks_http(address: &str, options: &ClientOptions) -> bool {
    let open = |address| HttpClient::new(address, &Properties::new(), options.timeout);
    let site = Address::named(address).and_then(open);
    site.is_ok_and(|site| site.ask("GET", "/live", None).is_ok())
}

fn versions(address: &str, options: &ClientOptions) -> Outcome<String> {
    let opened = Connection::open(address, options);
    let connection = opened.map_err(|fault| {
        if speaks_http(address, options) {
            Fault::new("E1104", Exit::Failed, format!("{address} speaks HTTP"))
                .hint("Kafka clients need the port in the `listeners` setting, by default 9092")
        } else {
            fault.into()
        }
    })?;
    let served = ottla_protocol::api::all()
        .iter()
        .filter(|api| connection.serves(api.key));
    Ok(format!("{address} serves {} APIs", served.count()))
}

/// Checks a broker's advertised address. After bootstrapping, clients use only the addresses in the
/// metadata.
fn advertised(
    response: &MetadataResponse,
    index: usize,
    options: &ClientOptions,
) -> Outcome<String> {
    let broker = &response.brokers[index];
    let id = broker.node_id.0;
    let address = ottla_net::join(&broker.host, broker.port);
    let wrong = |which: &str, why: Option<String>| {
        let what = format!("broker {id} advertises {address}, which {which}");
        let reachable = match response.brokers.len() {
            1 => options.bootstrap[0].as_str(),
            _ => "HOST:PORT",
        };
        let listener = match (&options.access.tls, &options.access.login) {
            (None, None) => "PLAINTEXT",
            _ => "NAME-OF-THIS-LISTENER",
        };
        let mut fault = Fault::new("E1108", Exit::Unreachable, what).hint(format!(
            "if broker {id} is running, set advertised.listeners={listener}://{reachable} on it \
             (in a container: KAFKA_ADVERTISED_LISTENERS), or connect from inside its network"
        ));
        fault.why = why;
        fault
    };
    let mut before = response.brokers[..index].iter();
    if let Some(twin) =
        before.find(|other| (&other.host, other.port) == (&broker.host, broker.port))
    {
        return Err(wrong(
            &format!("broker {} advertises too", twin.node_id.0),
            None,
        ));
    }
    resolve(&address).map_err(|fault| wrong("does not resolve from here", fault.why))?;
    let there = ClientOptions {
        bootstrap: vec![address.clone()],
        ..options.clone()
    };
    let found = open(&there).and_then(|mut there| Ok(there.metadata(Some(&[]), false)?));
    let found = found.map_err(|mut fault| match fault.exit {
        // The broker is reachable, and TLS and SASL errors carry their own hints.
        Exit::Auth => {
            fault.what = format!("broker {id} advertises {address}: {}", fault.what);
            fault
        }
        _ => wrong("does not answer from here", fault.why),
    })?;
    if found.cluster_id != response.cluster_id {
        let why = format!("cluster {} answers there", cluster_id(&found));
        return Err(wrong("leads to another cluster from here", Some(why)));
    }
    Ok(format!("broker {id} answers at {address}"))
}

fn health(options: &ClientOptions) -> Outcome<String> {
    let problems = find_problems_after_first_checks(&mut open(options)?)?.problems;
    match &problems[..] {
        [] => return Ok("every partition has a leader and all replicas in sync".to_owned()),
        // An application's user may lack an operator's permissions.
        [only] if only.is(NOT_AUTHORIZED) => {
            return Ok(format!("{NOT_KNOWN}: {}", only.summary(1)));
        }
        _ => {}
    }
    let lines = problems.iter().map(Problem::title);
    Err(
        Fault::new("E1217", Exit::Unhealthy, "the cluster is not healthy")
            .why(Vec::from_iter(lines).join("\n"))
            .hint("`ottla cluster health` shows the details of each problem"),
    )
}

fn produce(topic: &str, partitions: i32, options: &ClientOptions) -> Outcome<String> {
    let tally = Tally::new(OutputFormat::Table, "record").with_progress(false);
    let mut sender = Sender::start(open(options)?, SenderOptions::to(topic), tally)?;
    for partition in 0..partitions {
        // Set a key, in case the cluster's topics are compacted by default.
        let mut record = Record::new(Some(topic.into()), Some(topic.into()));
        record.partition = partition;
        sender.add(partition as u64 + 1, record)?;
    }
    sender.flush()?;
    sender.tally.outcome(sender.produced())?;
    Ok(format!(
        "{} confirmed with acks=all",
        counted(sender.produced(), "record")
    ))
}

fn consume(topic: &str, partitions: i32, options: &ClientOptions) -> Outcome<String> {
    let feed = Feed {
        topics: vec![topic.to_owned()],
        until: Some(ReadPosition::End),
        ..Feed::default()
    };
    let mut same = 0;
    feed.open(open(options)?)?
        .run(&AtomicBool::new(false), |step| {
            if let Step::Records(records) = step {
                same += records
                    .iter()
                    .filter(|one| one.value.as_deref() == Some(topic.as_bytes()))
                    .count();
            }
            Ok(())
        })?;
    if same != partitions as usize {
        let what = format!("only {same} of {partitions} produced records were consumed");
        return Err(Fault::new("E1310", Exit::Unhealthy, what));
    }
    Ok(format!("{} read back", counted(same as u64, "record")))
}

fn delete(topic: &str, options: &ClientOptions) -> Outcome<String> {
    let results =
        open(options).and_then(|mut cluster| Ok(purge_all(&mut cluster, &[topic.to_owned()])?));
    let deleted = results.and_then(|all| all.into_iter().try_for_each(|(_, outcome)| Ok(outcome?)));
    deleted.map_err(|fault| {
        fault.hint(format!(
            "the test topic still exists: `ottla topic delete {topic}`"
        ))
    })?;
    Ok(format!("topic {topic}"))
}
