//! Tests Kerberos with MIT's KDC: clients, nodes, the command line, backups and links.

use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use ottla_compat_tests::cluster::Cluster;
use ottla_compat_tests::kdc::Kdc;
use ottla_testkit::broker::{Broker, Settings, ottla_binary};
use ottla_testkit::needs::faketime_library;
use ottla_testkit::process::{Output, cache, run, run_ok};
use ottla_testkit::require;
use ottla_testkit::wait::{eventually, let_pass};

const SERVICE: &str = "kafka/localhost";
const JAAS: &str = "listener.name.plaintext.gssapi.sasl.jaas.config";
const LIBRARY: &str = "libgssapi_krb5.so.2";
const TICKET_SECONDS: u64 = 20;
const PLAIN: &str = "sasl.mechanism=PLAIN\nsasl.username=web\nsasl.password=hush";

/// The settings are Kafka's. The brokers' addresses are numeric, so Java's reverse lookup is needed
/// to find the service `kafka/localhost`.
fn secured(settings: Settings, kdc: &Kdc) -> Settings {
    let protocols = "PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT";
    let plain = "org.apache.kafka.common.security.plain.PlainLoginModule required user_web=hush;";
    settings
        .with("listener.security.protocol.map", protocols)
        .with(
            "listener.name.plaintext.sasl.enabled.mechanisms",
            "PLAIN,SCRAM-SHA-256,GSSAPI",
        )
        .with("listener.name.plaintext.plain.sasl.jaas.config", plain)
        .with(JAAS, kdc.jaas(SERVICE))
        .with(
            "listener.name.controller.gssapi.sasl.jaas.config",
            kdc.jaas(SERVICE),
        )
        .with("sasl.kerberos.service.name", "kafka")
        .with("delegation.token.secret.key", "hush")
        .with_env(
            "KAFKA_OPTS",
            format!("-Djava.security.krb5.conf={}", kdc.configuration()),
        )
}

fn with_keytab(kdc: &Kdc, principal: &str) -> String {
    format!("sasl.jaas.config={}", kdc.jaas(principal))
}

fn ottla(kdc: &Kdc, bootstrap: &str, login: &str, line: &str) -> Result<Command> {
    let mut command = Command::new(ottla_binary()?);
    kdc.configure(&mut command)
        .args(line.split(' '))
        .args(["-b", bootstrap]);
    let properties = ["security.protocol=SASL_PLAINTEXT"]
        .into_iter()
        .chain(login.lines());
    command.args(properties.map(|one| format!("-X{one}")));
    Ok(command)
}

fn says(output: &Output, words: &str) -> Result<()> {
    ensure!(
        !output.status.success() && output.all().contains(words),
        "{}",
        output.all()
    );
    Ok(())
}

fn kcat(kdc: &Kdc, bootstrap: &str) -> Command {
    let mut kcat = kdc.command("kcat");
    kcat.args(["-b", &bootstrap.replace("127.0.0.1", "localhost")]);
    kcat.args([
        "-Xsecurity.protocol=SASL_PLAINTEXT",
        "-Xsasl.kerberos.min.time.before.relogin=0",
    ]);
    kcat
}

#[test]
fn nodes_and_running_clients_outlast_their_tickets_and_a_new_keytab() -> Result<()> {
    require!(JAVA, KCAT, KERBEROS);
    let (kdc, folder) = (Kdc::start(TICKET_SECONDS)?, tempfile::tempdir()?);
    let mut cluster = Cluster::planned_on(folder.path(), 3, |mut settings| {
        settings.host = "localhost".to_owned();
        Ok(secured(settings, &kdc).with("connections.max.reauth.ms", 3000))
    })?;
    (1..=3).try_for_each(|number| cluster.begin(number))?;
    cluster.wait_until_ready()?;
    let (bootstrap, app) = (cluster.bootstrap.clone(), with_keytab(&kdc, "app"));
    let call = |line: &str| run_ok(&mut ottla(&kdc, &bootstrap, &app, line)?, b"");
    call("topic create orders -p 1 -c min.insync.replicas=3")?;
    call("produce orders first")?;

    let mut java = ottla_compat_tests::jvm::current();
    java.arg(format!("-Djava.security.krb5.conf={}", kdc.configuration()));
    let pause_ms = (TICKET_SECONDS + 2) * 1000;
    let line = format!("GSSAPI app {} {pause_ms}\n", kdc.keytab("app").display());
    let mut reader = ottla(&kdc, &bootstrap, &app, "consume orders -n 2")?;
    let mut with_kinit = kcat(&kdc, &bootstrap);
    with_kinit.arg("-Xsasl.kerberos.min.time.before.relogin=3000");
    with_kinit.arg("-Xsasl.kerberos.principal=app");
    with_kinit.arg(format!(
        "-Xsasl.kerberos.keytab={}",
        kdc.keytab("app").display()
    ));
    std::thread::scope(|scope| {
        let readers = [&mut reader, with_kinit.args(["-CEt", "orders", "-c2"])];
        let readers = readers.map(|command| scope.spawn(|| run_ok(command, b"")));
        let java = run_ok(java.args(["Login", &bootstrap]), line.as_bytes());
        call("produce orders second")?;
        ensure!(java?.stdout == "in\n");
        for reader in readers {
            let read = reader.join().unwrap()?.stdout;
            ensure!(read.contains("first") && read.contains("second"), "{read}");
        }
        Ok(())
    })?;

    // The restarted node must log in to the others, and they to it, with the new key.
    kdc.replace_key(SERVICE)?;
    cluster.take(2)?.stop()?;
    cluster.begin(2)?;
    cluster.wait_until_ready()?;
    eventually(|| call("produce orders third"))?;
    kdc.kinit("app")?;
    let read = run_ok(kcat(&kdc, &bootstrap).args(["-Cet", "orders"]), b"")?.stdout;
    ensure!(read.contains("third"), "{read}");
    Ok(())
}

#[test]
fn the_rules_name_the_user_for_every_kind_of_login() -> Result<()> {
    require!(GO_CLIENTS, KERBEROS);
    let kdc = Kdc::start(3600)?;
    let rules = r"RULE:[2:$2@$1](.*@ops)s/@.*//U,RULE:[2:$2](localhost)s/.*/broker/,RULE:[1:$1]";
    let broker = Broker::start_ours(|settings| {
        secured(settings, &kdc)
            .with("sasl.kerberos.principal.to.local.rules", rules)
            .with(
                "authorizer.class.name",
                "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            )
            .with("super.users", "User:broker;User:ALICE")
    })?;
    let command = |login: &str, line: &str| ottla(&kdc, broker.bootstrap(), login, line);
    let alice = with_keytab(&kdc, "ops/alice");
    run_ok(&mut command(&alice, "topic create orders")?, b"")?;
    run_ok(&mut command(&alice, "produce orders paid")?, b"")?;
    let unnamed = run(
        &mut command(&with_keytab(&kdc, "kafka/admin"), "topic list")?,
        b"",
    )?;
    says(
        &unnamed,
        "no rule of sasl.kerberos.principal.to.local.rules",
    )?;

    // The default ticket cache has a ticket of `app`.
    says(
        &run(&mut command("", "consume orders -e")?, b"")?,
        "needs READ",
    )?;
    run_ok(
        &mut command(&alice, "acl create app read --topic orders")?,
        b"",
    )?;
    let cached = "sasl.jaas.config=Krb5LoginModule required useTicketCache=true;";
    let keytab = kdc.keytab("app").display().to_string();
    let of_librdkafka = format!("sasl.kerberos.keytab={keytab}\nsasl.kerberos.principal=app");
    for login in ["", cached, &of_librdkafka] {
        ensure!(
            run_ok(&mut command(login, "consume orders -e")?, b"")?
                .stdout
                .contains("paid")
        );
    }

    let folder = tempfile::tempdir()?;
    let file = folder.path().join("jaas.conf");
    std::fs::write(
        &file,
        format!("KafkaClient {{\r\n{}\r\n}};", kdc.jaas("ops/alice")),
    )?;
    let archive = folder.path().join("archive").display().to_string();
    let mut backup = command("", &format!("backup create {archive}"))?;
    backup.env(
        "KAFKA_OPTS",
        format!("-Djava.security.auth.login.config={}", file.display()),
    );
    run_ok(&mut backup, b"")?;

    let copy = Broker::start_ours(|it| it.with_env("KRB5_CONFIG", kdc.configuration()))?;
    let at_copy = |line: &str| {
        let mut command = Command::new(ottla_binary()?);
        kdc.configure(&mut command).args(line.split(' '));
        run_ok(command.args(["-b", copy.bootstrap()]), b"")
    };
    std::fs::write(&file, format!("security.protocol=SASL_PLAINTEXT\n{alice}"))?;
    let (source, file) = (broker.bootstrap(), file.display());
    at_copy(&format!(
        "link create old --from {source} --topics orders --source-config {file}"
    ))?;
    eventually(|| {
        let status = at_copy("link status old")?.all();
        ensure!(
            at_copy("consume orders -e")?.stdout.contains("paid"),
            "{status}"
        );
        Ok(())
    })?;

    // With its SASL version 0, Sarama sends its tokens without Kafka's headers.
    let mut sarama = kdc.command(&cache().join("clients/go/login").to_string_lossy());
    sarama.args([
        "sarama",
        &broker.bootstrap().replace("127.0.0.1", "localhost"),
    ]);
    let lines = format!("GSSAPI app {keytab} 0\nGSSAPI-0 app {keytab} 0\n");
    let said = run_ok(&mut sarama, lines.as_bytes())?;
    ensure!(said.stdout == "in\nin\n", "{}", said.all());
    Ok(())
}

#[test]
fn a_missing_library_a_wrong_keytab_and_a_skewed_clock_are_named() -> Result<()> {
    require!(FAKETIME, KERBEROS);
    let (kdc, broken) = (Kdc::start(3600)?, tempfile::tempdir()?);
    std::fs::write(broken.path().join(LIBRARY), "")?;
    let without_library = |it: Settings| it.with_env("LD_LIBRARY_PATH", broken.path().display());
    let plain = Broker::start_ours(without_library)?;
    let loaded = std::fs::read_to_string(format!("/proc/{}/maps", plain.pid()?))?;
    ensure!(!loaded.contains("krb5"));

    let refuses_start = |change: &dyn Fn(Settings) -> Settings, words: &str| {
        let folder = tempfile::tempdir()?;
        let settings = change(secured(Settings::new(folder.path())?, &kdc));
        ensure!(Broker::start(settings.clone()).is_err());
        ensure!(
            settings.log_text().contains(words),
            "{}",
            settings.log_text()
        );
        Ok(())
    };
    refuses_start(&without_library, "install the package libgssapi-krb5-2")?;
    let of_another = kdc.jaas("app").replace("app@", "kafka/localhost@");
    refuses_start(
        &|it| it.with(JAAS, &of_another),
        "No key table entry found for kafka/",
    )?;
    let absent = kdc.jaas(SERVICE).replace(".keytab", ".absent");
    refuses_start(&|it| it.with(JAAS, &absent), "kafka-localhost.absent")?;

    let broker = Broker::start_ours(|settings| secured(settings, &kdc))?;
    let list = |broker: &Broker, login: &str| {
        run(
            &mut ottla(&kdc, broker.bootstrap(), login, "topic list")?,
            b"",
        )
    };
    let app = with_keytab(&kdc, "app");
    let mut command = ottla(&kdc, broker.bootstrap(), &app, "topic list")?;
    says(
        &run(command.env("LD_LIBRARY_PATH", broken.path()), b"")?,
        "libgssapi-krb5-2",
    )?;
    says(
        &list(&broker, &app.replace(".keytab", ".absent"))?,
        "app.absent",
    )?;
    says(
        &list(&broker, &format!("{app}\nsasl.kerberos.service.name=other"))?,
        "other/localhost",
    )?;
    // The client's own realm has this service too, but krb5.conf assigns the host to another.
    let mapping = broken.path().join("mapping.conf");
    std::fs::write(&mapping, "[domain_realm]\nlocalhost = ELSEWHERE.TEST\n")?;
    let by_name = broker.bootstrap().replace("127.0.0.1", "localhost");
    let mut command = ottla(&kdc, &by_name, &app, "topic list")?;
    command.env(
        "KRB5_CONFIG",
        format!("{}:{}", mapping.display(), kdc.configuration()),
    );
    says(&run(&mut command, b"")?, "ELSEWHERE.TEST")?;
    for (principal, words) in [(SERVICE, "keytab lacks"), ("app", "compare the keytab")] {
        let old = std::fs::read(kdc.keytab(principal))?;
        kdc.replace_key(principal)?;
        let new = std::fs::read(kdc.keytab(principal))?;
        std::fs::write(kdc.keytab(principal), old)?;
        says(&list(&broker, &app)?, words)?;
        std::fs::write(kdc.keytab(principal), new)?;
        ensure!(list(&broker, &app)?.status.success());
    }
    let log = broker.settings().log_text();
    ensure!(log.contains("kvno 3"), "{log}");

    let ahead = Broker::start_ours(|settings| {
        secured(settings, &kdc)
            .with_env("LD_PRELOAD", faketime_library().unwrap().display())
            .with_env("FAKETIME", "+10m")
            .with_env("FAKETIME_DONT_FAKE_MONOTONIC", 1)
    })?;
    says(
        &list(&ahead, &app)?,
        "the clocks of the client, the broker and the KDC differ",
    )
}

#[test]
fn a_running_command_waits_for_a_late_kinit() -> Result<()> {
    require!(KERBEROS);
    let kdc = Kdc::start(3600)?;
    let broker = Broker::start_ours(|it| secured(it, &kdc).with("connections.max.reauth.ms", 500))?;
    let (bootstrap, app) = (broker.bootstrap(), with_keytab(&kdc, "app"));
    run_ok(
        &mut ottla(&kdc, bootstrap, &app, "topic create orders -p 1")?,
        b"",
    )?;
    let mut reader = ottla(
        &kdc,
        bootstrap,
        "",
        "consume orders -n 1 --group g --timeout 150s",
    )?;
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| run_ok(&mut reader, b""));
        eventually(|| run_ok(&mut ottla(&kdc, bootstrap, &app, "group describe g")?, b""))?;
        run_ok(&mut kdc.command("kdestroy"), b"")?;
        let_pass(Duration::from_secs(2));
        kdc.kinit("app")?;
        run_ok(
            &mut ottla(&kdc, bootstrap, &app, "produce orders paid")?,
            b"",
        )?;
        ensure!(reader.join().unwrap()?.stdout.contains("paid"));
        Ok(())
    })
}

#[test]
fn a_kdc_that_hangs_stops_only_those_who_need_a_ticket() -> Result<()> {
    require!(CURL, KERBEROS);
    let kdc = Kdc::start(3600)?;
    let broker = Broker::start_ours(|settings| secured(settings, &kdc))?;
    let list = |login: &str| {
        run(
            &mut ottla(&kdc, broker.bootstrap(), login, "topic list")?,
            b"",
        )
    };
    // The HTTP service logs in to its broker with Kerberos, for each request.
    let url = format!("http://{}/admin/topics", broker.http_address());
    let over_http = || run_ok(Command::new("curl").args(["-fsS", "-uweb:hush", &url]), b"");
    ensure!(list("")?.status.success());
    over_http()?;

    kdc.signal("-STOP")?;
    let app = with_keytab(&kdc, "app");
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| list(&app));
        while !waiting.is_finished() {
            ensure!(list("")?.status.success() && list(PLAIN)?.status.success());
            over_http()?;
            let_pass(Duration::from_millis(200));
        }
        says(&waiting.join().unwrap()?, "the KDC does not answer")
    })?;
    kdc.signal("-CONT")?;
    ensure!(list(&app)?.status.success());
    Ok(())
}
