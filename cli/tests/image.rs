//! Checks the container image's files against the code: paths, ports, names and variables must
//! agree, and the entry script must start a broker the way Kafka's image does.
//!
//! These tests run the scripts in `docker/` unchanged, outside a container. `scripts/image-test`
//! builds the image and runs it on Docker.

mod other_images;

use ottla_testkit::require;
use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

use ottla_config::load::{Loaded, Sources, key_of_variable};
use ottla_config::{Config, broker_key};

use crate::{OTTLA, free_port};
use serde_norway::Value;

const BASH_CONFIG: &str = "etc/confluent/docker/bash-config";

type Variables = Vec<(String, String)>;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("..")
        .canonicalize()
        .unwrap()
}

fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap()
}

fn variables(pairs: &[(&str, &str)]) -> Variables {
    let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
    pairs.iter().map(owned).collect()
}

/// Returns the Dockerfile's instructions as (keyword, arguments), with continuation lines joined.
fn instructions() -> Vec<(String, String)> {
    let text = read("docker/Dockerfile").replace("\\\n", " ");
    let lines = text.lines().map(str::trim);
    let lines = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines
        .map(|line| {
            let (word, rest) = line.split_once(' ').expect("an instruction has arguments");
            (word.to_owned(), rest.trim().to_owned())
        })
        .collect()
}

fn arguments_of(word: &str) -> Vec<String> {
    let all = instructions().into_iter();
    all.filter(|(one, _)| one == word)
        .map(|(_, rest)| rest)
        .collect()
}

#[test]
fn the_dockerfile_copies_and_runs_only_what_exists() {
    let copies = arguments_of("COPY");
    let mut installed = Vec::new();
    for copy in &copies {
        let words: Vec<&str> = copy.split_whitespace().collect();
        let (target, sources) = words.split_last().unwrap();
        installed.push((*target).to_owned());
        if !sources[0].starts_with("--from") {
            for source in sources.iter().filter(|word| !word.starts_with("--")) {
                assert!(root().join(source).exists(), "COPY {copy}: no {source}");
            }
        }
    }
    let name = Path::new(OTTLA).file_name().unwrap().to_str().unwrap();
    let run = arguments_of("RUN").join(" && ");
    assert!(run.contains(&format!("/release/{name} ")), "{run}");
    assert!(installed.contains(&format!("/usr/local/bin/{name}")));
    for script in run.split(' ').filter(|word| word.starts_with("scripts/")) {
        assert!(root().join(script).exists(), "RUN {script}");
    }
    for command in arguments_of("CMD").into_iter().chain(health_command()) {
        let program = command
            .trim_matches(['[', ']'])
            .trim_matches('"')
            .to_owned();
        let found = installed
            .iter()
            .any(|path| *path == program || path.ends_with(&format!("/{program}")));
        assert!(found, "nothing installs {program}");
    }
}

fn health_command() -> Option<String> {
    let check = arguments_of("HEALTHCHECK").pop()?;
    check
        .split_once("CMD ")
        .map(|(_, command)| command.to_owned())
}

#[test]
fn the_image_builds_with_the_rust_that_the_workspace_asks_for() {
    let manifest = read("Cargo.toml");
    let wanted = manifest
        .lines()
        .find_map(|line| line.strip_prefix("rust-version = "))
        .unwrap()
        .trim_matches('"');
    let first = arguments_of("FROM").remove(0);
    assert!(first.starts_with(&format!("rust:{wanted}-")), "{first}");
    let job = &yaml(".github/workflows/parts.yml")[0]["jobs"]["test"];
    assert_eq!(job["container"]["image"].as_str(), first.split(' ').next());
}

/// Returns the arguments and variables with which `docker/run` starts the broker. A stub with the
/// same name as the binary records them.
fn started_with(file: Option<&str>, given: &[(&str, &str)]) -> (Vec<String>, Variables) {
    let folder = tempfile::tempdir().unwrap();
    let config = folder.path().join("server.properties");
    if let Some(text) = file {
        fs::write(&config, text).unwrap();
    }
    let fake = folder.path().join("ottla");
    fs::write(&fake, "#!/bin/sh\nprintf '%s\\n' \"$@\"\necho --\nenv\n").unwrap();
    let made = Command::new("chmod").arg("+x").arg(&fake).status().unwrap();
    assert!(made.success());
    let output = shell(folder.path(), &config, &variables(given))
        .env("OTTLA_IMAGE_ROOT", "/no-image")
        .arg(root().join("docker/run"))
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    let text = String::from_utf8(output.stdout).unwrap();
    let (arguments, environment) = text.split_once("--\n").unwrap_or((&text, ""));
    let environment = environment.lines().filter_map(|line| line.split_once('='));
    (
        arguments.lines().map(str::to_owned).collect(),
        environment
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect(),
    )
}

/// Returns a shell whose environment has only `PATH` and the given variables.
fn shell(program: &Path, config: &Path, given: &Variables) -> Command {
    let path = std::env::var("PATH").unwrap();
    let mut command = Command::new("bash");
    command
        .env_clear()
        .env("PATH", format!("{}:{path}", program.display()))
        .env("OTTLA_CONFIG", config)
        .envs(given.iter().cloned());
    command
}

fn configured(file: Option<&str>, environment: Variables) -> Config {
    let sources = Sources {
        file: file.map(|text| ("server.properties".to_owned(), text.into())),
        environment,
        insecure: true,
        hostname: Some("container".to_owned()),
        ..Sources::default()
    };
    let Loaded { config, .. } = sources.load().unwrap();
    config
}

fn shown(listeners: &[impl ToString]) -> Vec<String> {
    listeners.iter().map(ToString::to_string).collect()
}

#[test]
fn without_any_variable_the_exposed_ports_are_open_on_all_interfaces() {
    let (arguments, environment) = started_with(None, &[]);
    assert_eq!(arguments, ["server", "--insecure"]);
    let config = configured(None, environment);
    assert_eq!(shown(&config.listeners), ["PLAINTEXT://:9092"]);
    let advertised = shown(&config.advertised_listeners);
    assert_eq!(advertised, ["PLAINTEXT://localhost:9092"]);
    let ports = [config.listeners[0].port, config.http_listeners[0].port];
    assert!(config.listeners[0].is_wildcard());
    assert_eq!(config.http_listeners[0].host, "");
    let exposed: Vec<u16> = arguments_of("EXPOSE")
        .iter()
        .flat_map(|line| line.split_whitespace())
        .map(|port| port.parse().unwrap())
        .collect();
    assert_eq!(exposed, ports);
    let data = config.log_dirs[0].display().to_string();
    let data = data.strip_prefix("/no-image").unwrap();
    assert!(arguments_of("VOLUME")[0].contains(&format!("\"{data}\"")));
}

#[test]
fn an_advertised_listener_alone_decides_what_is_bound() {
    let address = ("KAFKA_ADVERTISED_LISTENERS", "PLAINTEXT://broker:19092");
    let (_, environment) = started_with(None, &[address]);
    let config = configured(None, environment);
    assert_eq!(shown(&config.listeners), ["PLAINTEXT://0.0.0.0:19092"]);
    let advertised = shown(&config.advertised_listeners);
    assert_eq!(advertised, ["PLAINTEXT://broker:19092"]);
}

#[test]
fn a_mounted_file_is_read_and_variables_are_merged_into_it() {
    let file = "\u{feff}listeners = PLAINTEXT://:9192\radvertised.listeners: PLAINTEXT://b:9192\n\
                log.dirs /data\r\nnum.partitions=3\n";
    let given = [
        ("KAFKA_LOG_RETENTION_MS", "5000"),
        ("KAFKA_HEAP_OPTS", "-Xmx1G"),
    ];
    let (arguments, environment) = started_with(Some(file), &given);
    assert_eq!(arguments[..2], ["server", "--insecure"]);
    assert_eq!(arguments[2], "--config");
    assert!(arguments[3].ends_with("/server.properties"));
    let config = configured(Some(file), environment);
    assert_eq!(shown(&config.listeners), ["PLAINTEXT://:9192"]);
    assert_eq!(config.log_dirs, [Path::new("/data")]);
    assert_eq!(config.num_partitions, 3);
    assert_eq!(config.topic_defaults.retention_ms, Some(5000));
}

#[test]
fn an_empty_variable_turns_http_off() {
    let (_, environment) = started_with(None, &[("KAFKA_OTTLA_HTTP_LISTENERS", "")]);
    assert!(configured(None, environment).http_listeners.is_empty());
    let no_port = healthy(&[("KAFKA_OTTLA_HTTP_LISTENERS", "")]);
    assert!(no_port.status.success(), "nothing to ask: {no_port:?}");
}

/// Parses all documents of a YAML file.
fn yaml(path: &str) -> Vec<Value> {
    let parse = |text| {
        let mut document: Value = serde_norway::from_str(text).unwrap();
        document.apply_merge().unwrap();
        document
    };
    let text = read(path);
    text.split("\n---\n").map(parse).collect()
}

fn typed<T: serde::de::DeserializeOwned>(value: &Value) -> T {
    serde_norway::from_value(value.clone()).unwrap()
}

#[test]
fn the_compose_file_sets_keys_that_exist_and_publishes_ports_that_are_open() {
    let services = &yaml("docker/compose.yaml")[0]["services"];
    let scraped = &yaml("docker/prometheus/prometheus.yml")[0]["scrape_configs"][0];
    let targets: [String; 3] = typed(&scraped["static_configs"][0]["targets"]);
    for target in targets {
        let service = &services[target.strip_suffix(":8080").unwrap()];
        let mut environment: BTreeMap<String, String> = typed(&service["environment"]);
        // Commands in a container must use the listener whose addresses reach the other containers.
        let bootstrap = environment.remove("OTTLA_BOOTSTRAP").unwrap();
        let listener = &environment["KAFKA_INTER_BROKER_LISTENER_NAME"];
        let inside = bootstrap.replace("localhost", &format!("{listener}://"));
        assert!(environment["KAFKA_LISTENERS"].contains(&inside), "{inside}");
        check_service(
            &environment.into_iter().collect(),
            &typed::<Vec<String>>(&service["ports"]),
        );
    }
    for service in ["prometheus", "grafana"] {
        for volume in typed::<Vec<String>>(&services[service]["volumes"]) {
            let (source, _) = volume.split_once(':').unwrap();
            assert!(
                !source.starts_with('.') || root().join("docker").join(source).is_dir(),
                "{volume}"
            );
        }
    }
    assert_eq!(services["ottla"]["build"]["context"], "..");
    assert_eq!(
        services["ottla"]["build"]["dockerfile"],
        "docker/Dockerfile"
    );
}

fn check_service(environment: &Variables, ports: &[String]) {
    assert!(environment.len() >= 4 && ports.len() == 3);
    for (variable, _) in environment {
        let key = key_of_variable(variable).expect(variable);
        assert!(broker_key(&key).is_some(), "{variable} sets no key: {key}");
    }
    let pairs: Vec<(&str, &str)> = environment
        .iter()
        .map(|(name, value)| (name.as_str(), value.as_str()))
        .collect();
    let (_, environment) = started_with(None, &pairs);
    let config = configured(None, environment);
    let mut open: Vec<u16> = config.listeners.iter().map(|one| one.port).collect();
    open.extend(config.all_http_listeners().map(|one| one.port));
    for published in ports {
        let inside: u16 = published.rsplit(':').next().unwrap().parse().unwrap();
        assert!(open.contains(&inside), "{published}: only {open:?} listen");
    }
}

fn healthy(given: &[(&str, &str)]) -> Output {
    let program = Path::new(OTTLA).parent().unwrap();
    shell(program, Path::new("no.properties"), &variables(given))
        .arg(root().join("docker/healthy"))
        .output()
        .unwrap()
}

struct Started {
    process: Child,
}

impl Drop for Started {
    fn drop(&mut self) {
        let _already_gone = self.process.kill();
        let _reaped = self.process.wait();
    }
}

/// Installs the scripts that the Dockerfile copies to `/etc` under `folder`.
fn install_scripts(folder: &Path) {
    for copy in arguments_of("COPY") {
        if let Some((rest, target)) = copy.split_once(" /etc/") {
            let (source, target) = (
                rest.rsplit(' ').next().unwrap(),
                folder.join("etc").join(target),
            );
            fs::create_dir_all(target.parent().unwrap()).unwrap();
            // Copy in a child process: a file that this process has open for writing cannot be
            // executed.
            let copied = Command::new("cp")
                .arg("-R")
                .args([root().join(source), target])
                .status();
            assert!(copied.unwrap().success());
        }
    }
    assert!(arguments_of("RUN").contains(&format!("touch /{BASH_CONFIG}")));
    fs::write(folder.join(BASH_CONFIG), "").unwrap();
}

/// Runs a container script, with `/etc` redirected to a directory under `folder`.
fn begin(folder: &Path, script: &str, given: &Variables) -> Started {
    install_scripts(folder);
    let script = script.replace("/etc/", &format!("{}/etc/", folder.display()));
    let program = Path::new(OTTLA).parent().unwrap();
    let mut bash = shell(program, &folder.join("no.properties"), given);
    let process = bash
        .env("OTTLA_IMAGE_ROOT", folder)
        .args(["-ec", &script])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    Started { process }
}

/// Returns standard output up to the line that reports the broker as running.
fn said_until_ready(Started { process }: &mut Started) -> String {
    let mut lines = BufReader::new(process.stdout.take().unwrap());
    let mut said = String::new();
    while !said.contains("RUNNING") && lines.read_line(&mut said).unwrap() > 0 {}
    // The remaining output is not needed, but the pipe must stay open.
    std::thread::spawn(move || lines.read_to_end(&mut Vec::new()));
    said
}

/// Returns the variables that test modules set for Kafka's image, with this test's ports.
fn test_module_variables(folder: &Path, kafka: u16, http: u16) -> Variables {
    let listeners = format!(
        "PLAINTEXT://0.0.0.0:{kafka},BROKER://127.0.0.1:0,CONTROLLER://127.0.0.1:{}",
        free_port()
    );
    let protocols = "BROKER:PLAINTEXT,PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT";
    let mut given = variables(&[
        ("CLUSTER_ID", "4L6g3nShT-eMCtK--X86sw"),
        ("KAFKA_BROKER_ID", "1"),
        ("KAFKA_CONTROLLER_LISTENER_NAMES", "CONTROLLER"),
        ("KAFKA_CONTROLLER_QUORUM_VOTERS", "1@localhost:9094"),
        ("KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS", "0"),
        ("KAFKA_INTER_BROKER_LISTENER_NAME", "BROKER"),
        ("KAFKA_LISTENER_SECURITY_PROTOCOL_MAP", protocols),
        ("KAFKA_LOG_FLUSH_INTERVAL_MESSAGES", "9223372036854775807"),
        ("KAFKA_NODE_ID", "1"),
        ("KAFKA_OFFSETS_TOPIC_NUM_PARTITIONS", "1"),
        ("KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR", "1"),
        ("KAFKA_PROCESS_ROLES", "broker,controller"),
        ("KAFKA_TRANSACTION_STATE_LOG_MIN_ISR", "1"),
        ("KAFKA_TRANSACTION_STATE_LOG_REPLICATION_FACTOR", "1"),
    ]);
    let own: BTreeMap<&str, String> = BTreeMap::from([
        ("KAFKA_LISTENERS", listeners),
        (
            "KAFKA_ADVERTISED_LISTENERS",
            format!("PLAINTEXT://127.0.0.1:{kafka},BROKER://container:9093"),
        ),
        ("KAFKA_LOG_DIRS", folder.join("data").display().to_string()),
        (
            "KAFKA_OTTLA_HTTP_LISTENERS",
            format!("http://127.0.0.1:{http}"),
        ),
    ]);
    given.extend(own.into_iter().map(|(name, value)| (name.into(), value)));
    given
}

#[test]
fn the_variables_of_test_modules_start_a_broker_that_becomes_healthy_and_stops_cleanly() {
    check_test_module("exec /etc/kafka/docker/run");
}

#[test]
fn test_modules_may_edit_and_run_the_scripts_of_confluents_image() {
    check_test_module(
        "cd /etc/confluent/docker; . ./bash-config; sed -i /ZOOKEEPER/d configure
         echo 'kafka-storage format' >> configure; ./configure; ./ensure; exec ./launch",
    );
}

fn check_test_module(script: &str) {
    let folder = tempfile::tempdir().unwrap();
    let (kafka, http) = (free_port(), free_port());
    let address = format!("http://127.0.0.1:{http}");
    let health = || healthy(&[("KAFKA_OTTLA_HTTP_LISTENERS", &address)]);
    assert!(!health().status.success(), "nothing runs yet");

    let given = test_module_variables(folder.path(), kafka, http);
    let mut broker = begin(folder.path(), script, &given);
    let said = said_until_ready(&mut broker);
    for line in [
        "Transitioning from RECOVERY to RUNNING",
        "Kafka Server started",
        "[KafkaServer id=1] started",
    ] {
        assert!(said.contains(line), "{line}: {said}");
    }
    assert!(health().status.success(), "{:?}", health());
    let listed = Command::new(OTTLA)
        .args(["topic", "create", "orders", "-o", "json", "-b"])
        .arg(format!("127.0.0.1:{kafka}"))
        .output()
        .unwrap();
    assert!(listed.status.success(), "{listed:?}");

    let id = broker.process.id().to_string();
    let stopped = Command::new("bash")
        .args(["-c", &format!("kill -TERM {id}")])
        .status()
        .unwrap();
    assert!(stopped.success());
    assert!(broker.process.wait().unwrap().success(), "a clean shutdown");
    assert!(!health().status.success(), "and nothing answers any more");
}

#[test]
fn the_tls_variables_of_kafkas_image_name_files_in_the_folder_of_secrets() {
    let secrets = tempfile::tempdir().unwrap();
    for (name, text) in [("store", "a b\n"), ("key", "c$d\r\n"), ("trust", "e")] {
        fs::write(secrets.path().join(name), text).unwrap();
    }
    let folder = secrets.path().to_str().unwrap();
    let given = [
        ("OTTLA_SECRETS", folder),
        ("KAFKA_SSL_KEYSTORE_FILENAME", "broker.jks"),
        ("KAFKA_SSL_KEYSTORE_CREDENTIALS", "store"),
        ("KAFKA_SSL_KEY_CREDENTIALS", "key"),
        ("KAFKA_SSL_TRUSTSTORE_FILENAME", "unused.jks"),
        ("KAFKA_SSL_TRUSTSTORE_LOCATION", "/own/trust.jks"),
        ("KAFKA_SSL_TRUSTSTORE_CREDENTIALS", "trust"),
    ];
    let (_, mut environment) = started_with(None, &given);
    environment.retain(|(name, _)| name.starts_with("KAFKA_SSL_"));
    environment.sort();
    let wanted = [
        (
            "KAFKA_SSL_KEYSTORE_LOCATION",
            &*format!("{folder}/broker.jks"),
        ),
        ("KAFKA_SSL_KEYSTORE_PASSWORD", "a b"),
        ("KAFKA_SSL_KEY_PASSWORD", "c$d"),
        ("KAFKA_SSL_TRUSTSTORE_LOCATION", "/own/trust.jks"),
        ("KAFKA_SSL_TRUSTSTORE_PASSWORD", "e"),
    ];
    assert_eq!(environment, variables(&wanted));
}

#[test]
fn the_health_check_asks_an_https_listener_that_the_mounted_file_sets() {
    require!(OPENSSL);
    let folder = tempfile::tempdir().unwrap();
    let (path, file) = (
        folder.path().display(),
        folder.path().join("server.properties"),
    );
    let properties = format!(
        "listeners=PLAINTEXT://127.0.0.1:0\nlog.dirs={path}/data\n\
         ssl.truststore.type=PEM\nssl.truststore.location={path}/certificate\n\
         listener.name.https.ssl.client.auth=required\n\
         ottla.http.listeners : \\\n  https://127.0.0.2:{}\n",
        free_port()
    );
    fs::write(&file, properties).unwrap();
    let given = variables(&[
        ("OTTLA_CONFIG", file.to_str().unwrap()),
        ("OTTLA_SECRETS", &path.to_string()),
        ("KAFKA_SSL_KEYSTORE_FILENAME", "broker.p12"),
        ("KAFKA_SSL_KEYSTORE_CREDENTIALS", "password"),
        ("KAFKA_SSL_KEY_CREDENTIALS", "password"),
    ]);
    let is_healthy = |certificate: &str| {
        let config = ("OTTLA_CONFIG", file.to_str().unwrap());
        let output = healthy(&[config, ("OTTLA_HEALTH_CERTIFICATE", certificate)]);
        output.status.success()
    };
    let script = r#"cd "$OTTLA_SECRETS"; echo secret > password
        openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=broker -keyout key -out certificate \
            -addext basicConstraints=CA:FALSE 2> /dev/null
        cat certificate key > client.pem
        openssl pkcs12 -export -inkey key -in certificate -passout file:password -out broker.p12
        exec /etc/kafka/docker/run"#;
    let mut broker = begin(folder.path(), script, &given);
    let said = said_until_ready(&mut broker);
    assert!(said.contains("https://127.0.0.2:"), "{said}");
    assert!(is_healthy(&format!("{path}/client.pem")));
    assert!(!is_healthy(""), "the listener requires a certificate");
}

/// The loopback ports that stand in for a pod's ports 9092, 9093 and 8080.
type Pod = [u16; 3];

/// Returns a pod's variables as Kubernetes would set them, with this test's addresses and volume.
fn pod_variables(container: &Value, pods: &[Pod], number: usize, volume: &Path) -> Variables {
    let local = |port: u16| format!("127.0.0.1:{port}");
    let [clients, controller, http] = pods[number];
    let mut changes = vec![
        (
            format!("ottla-{number}.ottla.shop.svc:9092"),
            local(clients),
        ),
        ("//:9092".to_owned(), format!("//{}", local(clients))),
        ("//:9093".to_owned(), format!("//{}", local(controller))),
        ("//:8080".to_owned(), format!("//{}", local(http))),
        (
            typed(&container["volumeMounts"][0]["mountPath"]),
            volume.display().to_string(),
        ),
    ];
    changes.extend(
        (0..)
            .zip(pods)
            .map(|(n, pod)| (format!("ottla-{n}.ottla:9093"), local(pod[1]))),
    );
    let mut given = Variables::new();
    for variable in container["env"].as_sequence().unwrap() {
        let name: String = typed(&variable["name"]);
        let value = match variable["valueFrom"]["fieldRef"]["fieldPath"].as_str() {
            Some("metadata.name") => format!("ottla-{number}"),
            Some("metadata.namespace") => "shop".to_owned(),
            _ => typed(&variable["value"]),
        };
        let value = changes
            .iter()
            .fold(value, |value, (from, to)| value.replace(from, to));
        let is_local = !value.contains(".ottla") || name == "KAFKA_OTTLA_HTTP_HOSTS";
        assert!(is_local, "{value} is no address of a pod");
        changes.insert(0, (format!("$({name})"), value.clone()));
        given.push((name, value));
    }
    given
}

#[test]
fn the_pods_of_the_stateful_set_become_a_cluster_with_their_numbers_as_ids() {
    require!(CURL);
    let set = yaml("packaging/kubernetes.yaml").pop().unwrap();
    let container = &set["spec"]["template"]["spec"]["containers"][0];
    let [_bash, _option, script]: [String; 3] = typed(&container["command"]);
    // One more pod than there are voters.
    let pods = [(); 4].map(|()| [(); 3].map(|()| free_port()));
    let folders = pods.map(|_| tempfile::tempdir().unwrap());
    let start = |number: usize| {
        let folder = folders[number].path();
        begin(
            folder,
            &script,
            &pod_variables(container, &pods, number, folder),
        )
    };
    let passes = |number: usize, probe: &str, retries: &str| {
        let path: String = typed(&container[probe]["httpGet"]["path"]);
        let mut curl = Command::new("curl");
        curl.args(["-f", "--retry-connrefused", "--retry", retries]);
        curl.arg(format!("http://127.0.0.1:{}{path}", pods[number][2]));
        curl.output().unwrap().status.success()
    };
    let mut started = vec![start(0)];
    assert!(passes(0, "livenessProbe", "6"), "it lives while it waits");
    assert!(!passes(0, "readinessProbe", "0"));
    started.extend((1..pods.len()).map(start));
    for (number, pod) in started.iter_mut().enumerate() {
        assert!(passes(number, "readinessProbe", "6"), "pod {number}");
        let said = said_until_ready(pod);
        assert!(said.contains(&format!("\"node_id\":{number}")), "{said}");
    }
    for (host, is_admitted) in [
        ("ottla.shop", true),
        ("ottla-0.ottla", true),
        ("ottla.org", false),
    ] {
        let mut curl = Command::new("curl");
        curl.args(["-f", "-H", &format!("Host: {host}:8080")]);
        curl.arg(format!("http://127.0.0.1:{}/admin/topics", pods[0][2]));
        assert_eq!(
            curl.output().unwrap().status.success(),
            is_admitted,
            "{host}"
        );
    }
    let created = Command::new(OTTLA)
        .args([
            "topic",
            "create",
            "orders",
            "--replication-factor",
            "4",
            "-b",
        ])
        .arg(format!("127.0.0.1:{}", pods[3][0]))
        .output()
        .unwrap();
    assert!(created.status.success(), "{created:?}");
}
