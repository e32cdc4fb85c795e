//! Tests TLS with key stores made by openssl and keytool, against kcat, Java and the CLI.

use ottla_testkit::ports::free_port;
use ottla_testkit::require;
use ottla_testkit::wait::eventually;
use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_compat_tests::cluster::Cluster;
use ottla_compat_tests::tools::Tools;
use ottla_testkit::broker::{Broker, Settings, ottla_binary};
use ottla_testkit::process::{Output, run};

const MAKE: &str = r#"
new="openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256"
signed() {
    name=$1; shift
    $new -CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE -subj "/O=Test/CN=$name" \
        -keyout $name.key -out $name.crt "$@"
    cat $name.key $name.crt > $name.pem
    openssl pkcs12 -export -in $name.pem -certfile ca.crt -passout pass:secret -out $name.p12
}
$new -subj /CN=authority -days 900 -keyout ca.key -out ca.crt
$new -subj /O=Test/CN=shop -keyout - > forged.pem
signed broker -addext subjectAltName=IP:127.0.0.1
signed localhost -days 90
signed shop
signed guest
signed 42
openssl pkcs8 -topk8 -in shop.key -passout pass:secret -out locked.key
printf '%s\n' security.protocol=SSL ssl.truststore.type=PEM ssl.truststore.location=$PWD/ca.crt \
    ssl.keystore.location=$PWD/shop.p12 ssl.keystore.password=secret > java
printf '%s\n' security.protocol=ssl ssl.ca.location=ca.crt ssl.certificate.location=shop.crt \
    ssl.key.location=locked.key ssl.key.password=secret > rdkafka
"#;
const SERVER: &str = "
ssl.keystore.location=@/broker.p12
ssl.keystore.password=secret
ssl.truststore.location=@/ca.crt
ssl.client.auth=required
ssl.principal.mapping.rules=RULE:^CN=([a-z]+),O=Test$/$1/
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:broker;User:shop";

/// A directory with keys, which is the working directory of the commands.
struct Keys(tempfile::TempDir);

impl Keys {
    fn new() -> Result<Keys> {
        let keys = Keys(tempfile::tempdir()?);
        keys.ok(MAKE)?;
        Ok(keys)
    }

    fn run(&self, script: &str) -> Result<Output> {
        let mut shell = Command::new("sh");
        shell.args(["-ec", &format!("ottla() {{ \"$0\" \"$@\"; }}\n{script}")]);
        shell.arg(ottla_binary()?).current_dir(self.0.path());
        // cargo puts the tests' librdkafka, which has no TLS, on `LD_LIBRARY_PATH`, and kcat would
        // load it.
        shell.env_remove("LD_LIBRARY_PATH");
        run(shell.env("XDG_CONFIG_HOME", self.0.path()), b"")
    }

    fn ok(&self, script: &str) -> Result<String> {
        let output = self.run(script)?;
        ensure!(output.status.success(), "{script}: {}", output.all());
        Ok(output.stdout)
    }

    fn fails(&self, script: &str, why: &str) -> Result<()> {
        let output = self.run(script)?;
        ensure!(!output.status.success(), "{script}: {}", output.all());
        has(&output.all(), why)
    }

    /// Adds the property `lines` to `settings`. `@` is replaced by the key directory.
    fn with(&self, settings: Settings, lines: &str) -> Settings {
        let lines = lines.replace('@', &self.0.path().to_string_lossy());
        let pairs = lines.lines().filter_map(|line| line.trim().split_once('='));
        pairs.fold(settings, |all, (key, value)| all.with(key, value))
    }

    /// Starts a TLS broker and makes it the CLI's current profile.
    fn broker(&self, more: &str) -> Result<Broker> {
        let broker = Broker::start_ours(|settings| {
            let listener = format!("listeners=SSL://127.0.0.1:{}", settings.port);
            self.with(settings, &format!("{listener}{SERVER}\n{more}"))
        })?;
        self.choose(broker.bootstrap(), "java")?;
        Ok(broker)
    }

    fn choose(&self, address: &str, file: &str) -> Result<String> {
        self.ok(&format!(
            "ottla profile create it -b {address} --command-config {file}; ottla profile use it"
        ))
    }
}

fn has(text: &str, part: &str) -> Result<()> {
    ensure!(text.contains(part), "no {part:?} in {text}");
    Ok(())
}

fn metric(broker: &Broker, name: &str) -> Result<f64> {
    let page = broker.http_get("/metrics")?.1;
    let line = page.lines().find(|line| line.starts_with(name));
    let value = line.and_then(|line| line.rsplit(' ').next());
    Ok(value.with_context(|| format!("no {name}"))?.parse()?)
}

#[test]
fn clients_with_certificates_get_back_what_they_wrote_and_a_slow_handshake_ends() -> Result<()> {
    require!(JAVA, KCAT, OPENSSL);
    let keys = Keys::new()?;
    let broker = keys.broker("")?;
    let address = broker.bootstrap();
    let mut slow = TcpStream::connect(address)?;
    slow.write_all(&[22, 3, 1, 2, 0, 1])?;
    keys.ok(&format!(
        "head -c 15000000 /dev/urandom | base64 -w 2000 > sent
         ottla topic create t --partitions 1
         kcat -F rdkafka -b {address} -P -t t < sent
         kcat -F rdkafka -b {address} -C -t t -e -X fetch.message.max.bytes=30000000 | cmp - sent
         ottla topic list -b {address} --command-config rdkafka -X ssl.enabled.protocols=TLSv1.2"
    ))?;
    let renegotiate = format!(
        "mkfifo typed; exec 3<>typed; echo R >&3
         timeout 60 openssl s_client -tls1_2 -cert shop.pem -connect {address} <&3"
    );
    keys.fails(&renegotiate, "no renegotiation")?;
    let mut java = Tools::start(address)?;
    let folder = keys.0.path().display();
    let config = format!("--command-config {folder}/java");
    let last = "--topic t --partition 0 --offset 9999 --max-messages 1";
    has(
        &java.call("console", &format!("{config} {last}"))?,
        &keys.ok("tail -1 sent")?,
    )?;
    let change = format!("listener.name.ssl.ssl.keystore.location={folder}/localhost.p12");
    java.call(
        "configs",
        &format!("{config} --broker 1 --alter --add-config {change}"),
    )?;
    eventually(|| keys.fails("ottla topic list", "subjectAltName"))?;
    slow.set_read_timeout(Some(Duration::from_secs(60)))?;
    ensure!(slow.read(&mut [0])? == 0);
    Ok(())
}

#[test]
fn who_is_refused_is_told_why() -> Result<()> {
    require!(JAVA, KCAT, OPENSSL);
    let keys = Keys::new()?;
    let broker = keys.broker("ssl.cipher.suites=TLS_AES_128_GCM_SHA256,TLS_RSA_WITH_NULL_MD5")?;
    keys.ok("openssl req -new -key shop.key -subj /CN=shop |
                 openssl x509 -req -CA ca.crt -CAkey ca.key -days -1 | cat - shop.key > over.pem
             cat shop.key guest.crt > mixed.pem")?;
    for (property, why) in [
        ("ssl.keystore.location=", "requires a certificate"),
        ("ssl.keystore.location=forged.pem", "does not accept"),
        ("ssl.keystore.location=over.pem", "renew"),
        ("ssl.keystore.location=guest.pem", "AUTHORIZATION_FAILED"),
        ("ssl.keystore.location=42.pem", "lost the connection"),
        (
            "ssl.keystore.location=mixed.pem",
            "belongs to the private key",
        ),
        ("ssl.keystore.location=shop.crt", "has no private key"),
        ("ssl.keystore.location=locked.key", "needs ssl.key.password"),
        ("ssl.keystore.password=wrong", "cannot be opened with"),
        (
            "ssl.truststore.location=forged.pem",
            "not signed by a trusted",
        ),
        ("ssl.enabled.protocols=TLSv1.2", "ssl.cipher.suites"),
        ("ssl.enabled.protocols=TLSv1.1", "must name TLSv1.2"),
        ("security.protocol=PLAINTEXT", "security.protocol"),
    ] {
        keys.fails(&format!("ottla topic create t -X {property}"), why)?;
    }
    has(&keys.run("ottla topic list")?.stderr, "--profile it")?;
    let by_name = format!(
        "ottla topic list -b localhost:{} --profile it",
        broker.settings().port
    );
    keys.fails(&by_name, "subjectAltName")?;
    keys.ok(&format!(
        "{by_name} -X ssl.endpoint.identification.algorithm="
    ))?;
    eventually(|| has(&broker.settings().log_text(), "secure connection"))?;
    let without = keys.broker("ssl.truststore.location=").err();
    has(
        &without.context("it has started")?.to_string(),
        "needs a trust store",
    )
}

#[test]
fn new_stores_count_without_a_restart_unless_they_are_bad() -> Result<()> {
    require!(JAVA, KCAT, OPENSSL);
    let keys = Keys::new()?;
    let broker = keys.broker("")?;
    let expiry = || metric(&broker, "ottla_tls_certificate_expiry_timestamp_seconds");
    let failed = |is| has(&metric(&broker, "ottla_tls_reload_failed")?.to_string(), is);
    let before = expiry()?;
    keys.ok("truncate -s 100 broker.p12")?;
    eventually(|| failed("1"))?;
    keys.fails("ottla cluster health", "tls_reload_failed")?;
    keys.ok("ottla topic list
             cat forged.pem >> ca.crt
             sed 's/$/\r/' localhost.pem | iconv -t UTF-16 > broker.p12")?;
    eventually(|| failed("0"))?;
    ensure!(((expiry()? - before) / 86_400.0).round() == 60.0);
    // The host is in the CN alone, and the client's certificate is itself in the trust store.
    keys.ok(&format!(
        "ottla topic list --profile it -b localhost:{} -X ssl.keystore.location= \
         -X \"ssl.keystore.key=$(tr '\n' ' ' < forged.pem)\"",
        broker.settings().port
    ))?;
    Ok(())
}

#[test]
fn a_key_and_a_certificate_that_placeholders_read_from_files_are_renewed() -> Result<()> {
    require!(OPENSSL);
    let keys = Keys::new()?;
    let broker = keys.broker(
        "config.providers=dir
         config.providers.dir.class=org.apache.kafka.common.config.provider.DirectoryConfigProvider
         ssl.keystore.location=
         ssl.keystore.key=${dir:@:broker.key}
         ssl.keystore.certificate.chain=${dir:@:broker.crt}",
    )?;
    let expiry = || metric(&broker, "ottla_tls_certificate_expiry_timestamp_seconds");
    let failed = |is| has(&metric(&broker, "ottla_tls_reload_failed")?.to_string(), is);
    let before = expiry()?;
    // The old pair stays in use while the files do not match.
    keys.ok("cp localhost.key broker.key")?;
    eventually(|| failed("1"))?;
    keys.ok("ottla topic list; cp localhost.crt broker.crt")?;
    eventually(|| failed("0"))?;
    ensure!(((expiry()? - before) / 86_400.0).round() == 60.0);
    ensure!(!broker.settings().log_text().contains("PRIVATE KEY"));
    Ok(())
}

#[test]
fn a_bad_key_store_does_not_keep_a_client_trusted() -> Result<()> {
    require!(JAVA, KCAT, OPENSSL);
    let keys = Keys::new()?;
    keys.ok("cat ca.crt forged.pem > wide.crt")?;
    let settings = keys.with(Settings::new(keys.0.path())?, SERVER);
    let listener = format!("SSL://127.0.0.1:{}", settings.port);
    let settings = settings.with("listeners", listener).with("node.id", 7);
    let settings = keys.with(settings, "ssl.truststore.location=@/wide.crt");
    let broker = Broker::start(settings.clone())?;
    keys.choose(broker.bootstrap(), "java")?;
    let distrusted = "ottla topic list -X ssl.keystore.location=forged.pem";
    keys.ok(distrusted)?;
    let prefix = "listener.name.ssl.ssl";
    keys.ok(&format!(
        "ottla kafka-configs --bootstrap-server {} --command-config java --alter --broker 7 \
         --add-config {prefix}.truststore.location=$PWD/ca.crt,{prefix}.keystore.location=missing",
        broker.bootstrap()
    ))?;
    eventually(|| keys.fails(distrusted, "certificate"))?;
    broker.stop()?;
    let _broker = Broker::start(settings)?;
    keys.fails(distrusted, "certificate")?;
    keys.fails("ottla cluster health", "tls_reload_failed")
}

/// Up to OpenSSL 3.1, certificates without extensions are X.509 version 1.
#[test]
fn certificates_without_extensions_count_if_an_authority_has_signed_them() -> Result<()> {
    require!(JAVA, KCAT, OPENSSL);
    let keys = Keys::new()?;
    keys.ok("bare() {
                 openssl req -new -key $1.key -subj /O=Test/CN=$1 |
                     openssl x509 -req -CA $2.crt -CAkey $2.key | cat - $1.key > $3.pem
             }
             openssl genrsa -traditional -out shop.key
             openssl req -x509 -key 42.key -subj /CN=authority -out 42.crt
             bare localhost ca server; bare shop ca good; bare shop 42 twin; bare shop guest user
             cat guest.crt >> ca.crt")?;
    let broker = keys.broker("ssl.keystore.location=@/server.pem")?;
    keys.fails("ottla topic list", "subjectAltName")?;
    for version in ["TLSv1.2", "TLSv1.3"] {
        let list = format!(
            "ottla topic list --profile it -b localhost:{} -X ssl.enabled.protocols={version} \
             -X ssl.keystore.location",
            broker.settings().port
        );
        keys.ok(&format!("{list}=good.pem"))?;
        keys.fails(&format!("{list}=twin.pem"), "does not accept")?;
        keys.fails(&format!("{list}=user.pem"), "does not accept")?;
    }
    Ok(())
}

#[test]
fn keys_of_curves_are_read_as_keytool_writes_them() -> Result<()> {
    require!(JAVA, KCAT, OPENSSL);
    let keys = Keys::new()?;
    keys.ok(
        "new='keytool -genkeypair -keyalg EC -dname CN=shop,O=Test -storepass secret'
             rm broker.p12 shop.p12
             $new -groupname secp384r1 -keystore broker.p12 -ext san=ip:127.0.0.1
             $new -groupname secp256r1 -keystore shop.p12",
    )?;
    let _broker =
        keys.broker("ssl.truststore.location=@/shop.p12\nssl.truststore.password=secret")?;
    let trust = "-X ssl.truststore.location=broker.p12 -X ssl.truststore.password=secret";
    keys.ok(&format!("ottla topic create t {trust}")).map(drop)
}

#[test]
fn brokers_and_the_command_line_read_jks() -> Result<()> {
    require!(JAVA, KCAT, OPENSSL);
    let keys = Keys::new()?;
    keys.ok("tool='keytool -noprompt -storetype JKS -storepass secret'
             $tool -importcert -file ca.crt -keystore trust.jks
             $tool -genkeypair -keyalg RSA -dname CN=broker,O=Test -keystore own.jks \
                 -keypass another
             $tool -importcert -alias ca -file ca.crt -keystore own.jks
             $tool -certreq -ext san=ip:127.0.0.1 -keystore own.jks -keypass another |
                 openssl x509 -req -CA ca.crt -CAkey ca.key -copy_extensions copy |
                 $tool -importcert -keystore own.jks -keypass another")?;
    let stores = "ssl.keystore.location=@/own.jks\nssl.key.password=another\n\
                  ssl.truststore.location=@/trust.jks\nssl.truststore.password=secret";
    let _broker = keys.broker(stores)?;
    let properties = stores.replace("@/", "").replace('\n', " -X ");
    keys.ok(&format!("ottla topic create t -X {properties}"))
        .map(drop)
}

const LOGINS: &str = r#"
listener.security.protocol.map=PLAINTEXT:SASL_SSL,CONTROLLER:SASL_SSL
listener.name.controller.ssl.client.auth=required
security.inter.broker.protocol=SASL_SSL
sasl.enabled.mechanisms=PLAIN
sasl.mechanism.inter.broker.protocol=PLAIN
sasl.mechanism.controller.protocol=PLAIN"#;

fn logging_in(settings: Settings, user: &str, password: &str) -> Settings {
    let line = format!(
        "org.apache.kafka.common.security.plain.PlainLoginModule required username=\"{user}\" \
         password=\"{password}\" user_broker=\"b\" user_shop=\"s\" user_guest=\"g\";"
    );
    settings
        .with("listener.name.plaintext.plain.sasl.jaas.config", &line)
        .with("listener.name.controller.plain.sasl.jaas.config", &line)
}

#[test]
fn the_controller_listener_serves_tools_with_its_login_and_the_acls() -> Result<()> {
    require!(OPENSSL);
    let keys = Keys::new()?;
    let place = |settings| {
        let settings = keys
            .with(settings, &format!("{SERVER}{LOGINS}"))
            .with("listener.name.controller.ssl.client.auth", "none")
            .with(
                "authorizer.class.name",
                "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            )
            .with("super.users", "User:broker");
        Ok(logging_in(settings, "broker", "b"))
    };
    let mut cluster = Cluster::planned_on(keys.0.path(), 2, place)?;
    (1..=2).try_for_each(|number| cluster.begin(number))?;
    cluster.wait_until_ready()?;
    let mut properties = cluster.settings(1).properties.iter();
    let voters = properties.find(|(key, _)| key == "controller.quorum.voters");
    let controller = voters
        .and_then(|(_, all)| all.rsplit('@').next())
        .context("a voter")?;
    let run = |user: &str, password: &str, command: &str| {
        let login = format!(
            "security.protocol=sasl_ssl\nssl.ca.location=ca.crt\nsasl.mechanism=PLAIN\n\
             sasl.username={user}\nsasl.password={password}\n"
        );
        fs::write(keys.0.path().join("login"), login)?;
        keys.ok(&format!(
            "ottla {command} --bootstrap-controller {controller} --command-config login 2>&1 ||
             echo exit $?"
        ))
    };
    has(&run("shop", "wrong", "kafka-acls --list")?, "exit 1")?;
    has(&run("shop", "s", "kafka-acls --list")?, "needs ALTER")?;
    let grant = "kafka-acls --add --cluster --operation Alter --allow-principal User:shop";
    run("broker", "b", grant)?;
    eventually(|| has(&run("shop", "s", "kafka-acls --list")?, "User:shop"))?;
    let change = "kafka-configs --alter --broker 2 --add-config log.cleaner.threads=2";
    has(&run("shop", "s", change)?, "ALTER_CONFIGS")?;
    has(&run("broker", "b", change)?, "Completed updating")
}

#[test]
fn three_brokers_with_every_listener_secured_survive_a_failover() -> Result<()> {
    require!(JAVA, KCAT, OPENSSL);
    let keys = Keys::new()?;
    let secured = |settings| keys.with(settings, &format!("{SERVER}{LOGINS}"));
    let place = |settings| Ok(logging_in(secured(settings), "broker", "b"));
    let mut cluster = Cluster::planned_on(keys.0.path(), 3, place)?;
    (1..=3).try_for_each(|number| cluster.begin(number))?;
    cluster.wait_until_ready()?;
    let client = "security.protocol=sasl_ssl\nssl.ca.location=ca.crt\nsasl.mechanism=PLAIN\n\
                  sasl.username=shop\nsasl.password=s\n";
    fs::write(keys.0.path().join("login"), client)?;
    keys.choose(&cluster.bootstrap, "login")?;
    eventually(|| keys.ok("ottla topic create t --partitions 3"))?;
    let kcat = format!("kcat -F login -b {} -t t", cluster.bootstrap);
    let produce =
        format!("{kcat} -P -X sticky.partitioning.linger.ms=0 -X enable.idempotence=true");
    keys.ok(&format!("seq 1 500 | {produce} -X transactional.id=one"))?;
    let leader = eventually(|| cluster.controller().context("no controller"))?;
    cluster.take(leader)?.kill()?;
    keys.ok(&format!("seq 501 1000 | {produce}"))?;
    eventually(|| {
        keys.ok(&format!(
            "seq 1000 > all; {kcat} -C -e | sort -n | cmp - all"
        ))
    })?;
    cluster.begin(leader)?;
    cluster.wait_until_ready()?;
    eventually(|| {
        has(
            &keys.ok(&format!("{kcat} -L | grep -c 'isrs: .,.,.'"))?,
            "3",
        )
    })
}

#[test]
fn a_controller_lets_in_only_nodes_that_are_known_and_allowed() -> Result<()> {
    require!(JAVA, KCAT, OPENSSL);
    let keys = Keys::new()?;
    for (protocol, store, (user, password), refusal) in [
        ("SSL", "broker", ("", ""), None),
        ("SSL", "forged", ("", ""), Some("not signed by a trusted")),
        ("SSL", "guest", ("", ""), Some("lacks CLUSTER_ACTION")),
        (
            "SASL_SSL",
            "broker",
            ("guest", "g"),
            Some("lacks CLUSTER_ACTION"),
        ),
        (
            "SASL_PLAINTEXT",
            "broker",
            ("broker", "x"),
            Some("login was refused"),
        ),
    ] {
        let (folder, port) = (tempfile::tempdir()?, free_port()?);
        let node = |settings| {
            keys.with(settings, &format!("{SERVER}{LOGINS}"))
                .with("security.inter.broker.protocol", "PLAINTEXT")
                .with(
                    "listener.security.protocol.map",
                    format!("CONTROLLER:{protocol}"),
                )
                .with("controller.listener.names", "CONTROLLER")
                .with("controller.quorum.voters", format!("1@127.0.0.1:{port}"))
        };
        let first = Broker::start_ours(|settings| {
            let all =
                format!("PLAINTEXT://127.0.0.1:0,SSL://127.0.0.1:0,CONTROLLER://127.0.0.1:{port}");
            logging_in(node(settings), "broker", "b").with("listeners", all)
        })?;
        let second = logging_in(node(Settings::new(folder.path())?), user, password);
        let own = format!("node.id=2\nprocess.roles=broker\nssl.keystore.location=@/{store}.pem");
        let mut second = Broker::begin(keys.with(second, &own))?;
        match refusal {
            None => second.wait_until_ready()?,
            Some(why) => {
                eventually(|| has(&first.settings().log_text(), why))?;
                ensure!(second.http_get("/ready")?.0 != 200);
            }
        }
    }
    Ok(())
}
