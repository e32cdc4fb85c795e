//! Tests SASL: six clients with every mechanism, malformed exchanges, and inter-broker
//! authentication.

use ottla_testkit::require;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use ottla_compat_tests::cluster::Cluster;
use ottla_compat_tests::issuer::Issuer;
use ottla_compat_tests::wire::{self, Bytes, Raw};
use ottla_testkit::broker::{Broker, Settings, ottla_binary};
use ottla_testkit::process::{Output, cache, root, run, run_ok};
use serde_json::json;

const MECHANISMS: [&str; 4] = ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER"];
const JAAS: &str = "listener.name.plaintext.plain.sasl.jaas.config";
const JWKS: &str = "sasl.oauthbearer.jwks.endpoint.url";
const SESSION_MS: u64 = 3000;
const ALICE: &str = "\0alice\0hush-a";
const ADMIN: &str = "sasl.mechanism=PLAIN\nsasl.username=admin\nsasl.password=hush-0";

fn secured(settings: Settings, keys: &str) -> Settings {
    let users = "org.apache.kafka.common.security.plain.PlainLoginModule required \\\n\
        username=\"admin\" password=\"hush-0\" user_admin=\"hush-0\" user_alice=\"hush-a\";";
    settings
        .with("listener.security.protocol.map", "PLAINTEXT:SASL_PLAINTEXT")
        .with("sasl.enabled.mechanisms", MECHANISMS.join(","))
        .with(JAAS, users)
        .with(JWKS, keys)
        .with("sasl.oauthbearer.expected.audience", "other,ottla")
        .with("sasl.oauthbearer.expected.issuer", "issuer")
        .with(
            "listener.name.plaintext.plain.connections.max.reauth.ms",
            SESSION_MS,
        )
        .with("delegation.token.secret.key", "hush-key")
        .with_env("RUST_LOG", "debug")
}

/// Starts an HTTP server that gives every request this response, and returns its URL.
fn serve(status: &str, body: &str) -> Result<String> {
    let response = (status.to_owned(), body.to_owned());
    serve_with(move || response.clone())
}

/// Like [`serve`], with a function that gives each request its status and body.
fn serve_with(respond: impl Fn() -> (String, String) + Send + 'static) -> Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let url = format!("http://{}/", listener.local_addr()?);
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            for line in BufReader::new(&stream).lines().map_while(Result::ok) {
                if line.is_empty() {
                    let (status, body) = respond();
                    let length = body.len();
                    let answer =
                        format!("HTTP/1.1 {status}\r\nContent-Length: {length}\r\n\r\n{body}");
                    let _ = (&stream).write_all(answer.as_bytes());
                }
            }
        }
    });
    Ok(url)
}

fn start() -> Result<(Broker, Issuer)> {
    let issuer = Issuer::new()?;
    let url = serve("200 OK", &issuer.keys()?)?;
    Ok((
        Broker::start_ours(|settings| secured(settings, &url))?,
        issuer,
    ))
}

fn ottla(bootstrap: &str, login: &str, arguments: &str, input: &str) -> Result<Output> {
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, format!("security.protocol=SASL_PLAINTEXT\n{login}"))?;
    let mut command = Command::new(ottla_binary()?);
    command
        .args(arguments.split(' '))
        .args(["--bootstrap-server", bootstrap]);
    run(
        command.arg("--command-config").arg(file.path()),
        input.as_bytes(),
    )
}

fn succeeded(output: Output) -> Result<String> {
    ensure!(output.status.success(), "{}", output.all());
    Ok(output.stdout)
}

fn client(name: &str) -> Command {
    let (cache, program) = (cache(), |name| {
        root().join("compat-tests/clients").join(name)
    });
    let mut command = match name {
        "java" => ottla_compat_tests::jvm::current(),
        "node" => Command::new(name),
        "franz" | "sarama" => Command::new(cache.join("clients/go/login")),
        _ => Command::new(cache.join("clients/python/bin/python")),
    };
    command.env("NODE_PATH", cache.join("clients/node/node_modules"));
    match name {
        "java" => command.arg("Login"),
        "node" => command.arg(program("login.mjs")),
        "franz" | "sarama" => command.arg(name),
        _ => command.arg(program("login.py")).arg(name),
    };
    command
}

#[test]
fn every_client_logs_in_with_every_mechanism_and_understands_a_refusal() -> Result<()> {
    require!(
        GO_CLIENTS,
        JAVA,
        NODE_CLIENTS,
        NODE,
        OPENSSL,
        PYTHON_CLIENTS
    );
    let (broker, issuer) = start()?;
    let bootstrap = broker.bootstrap();
    succeeded(ottla(
        bootstrap,
        ADMIN,
        "user create alice --password-from -",
        "hush-a\n",
    )?)?;
    let mut lines = String::new();
    for (password, audience) in [("hush-a", "ottla"), ("hush-wrong", "elsewhere")] {
        let token = issuer.token("RS256", &json!({"aud": audience}))?;
        lines += &format!("PLAIN alice {password} {SESSION_MS}\nOAUTHBEARER alice {token} 0\n");
        lines += &format!("SCRAM-SHA-256 alice {password} 0\nSCRAM-SHA-512 alice {password} 0\n");
    }
    let (lines, expected) = (
        lines.as_bytes(),
        &("in\n".repeat(4) + &"refused\n".repeat(4)),
    );
    std::thread::scope(|scope| {
        for name in [
            "java",
            "confluent",
            "franz",
            "sarama",
            "kafka-python",
            "node",
        ] {
            scope.spawn(move || {
                let output = run_ok(client(name).arg(bootstrap), lines).expect("scripts/clients");
                assert_eq!(&output.stdout, expected, "{name}");
            });
        }
    });
    // DescribeConfigs: all keys of broker 1, with synonyms.
    let describe = wire::header(32, 1, 1)
        .i32(1)
        .i8(4)
        .string("1")
        .i32(-1)
        .i8(1);
    let mut raw = Raw::connect(bootstrap)?;
    ensure!(log_in(&mut raw, "PLAIN", ALICE)? == 0);
    let described = String::from_utf8_lossy(&raw.call(&describe.framed())?).into_owned();
    let alter = wire::header(44, 0, 1)
        .i32(1)
        .i8(4)
        .string("1")
        .i32(1)
        .string(JAAS);
    let altered = raw.call(&alter.i8(0).string("hush").i8(0).framed())?;
    ensure!(String::from_utf8_lossy(&altered).contains("is read-only"));
    ensure!(described.contains(JAAS), "{described}");
    let shown = described + &broker.settings().log_text() + &broker.http_get("/metrics")?.1;
    ensure!(
        shown.contains("a login failed") && !shown.contains("hush") && !shown.contains("eyJhbGci")
    );
    Ok(())
}

fn code(answer: &[u8]) -> i16 {
    i16::from_be_bytes([answer[4], answer[5]])
}

fn handshake(version: i16, mechanism: &str) -> Vec<u8> {
    wire::header(17, version, 1).string(mechanism).framed()
}

fn bare(message: &str) -> Vec<u8> {
    Bytes::default().raw(message.as_bytes()).framed()
}

fn authenticate(message: &str) -> Vec<u8> {
    wire::header(36, 1, 2).raw(&bare(message)).framed()
}

fn log_in(raw: &mut Raw, mechanism: &str, message: &str) -> Result<i16> {
    ensure!(code(&raw.call(&handshake(1, mechanism))?) == 0);
    Ok(code(&raw.call(&authenticate(message))?))
}

fn is_served(raw: &mut Raw) -> bool {
    raw.call(&wire::metadata_request(3)).is_ok()
}

#[test]
fn nothing_is_served_without_a_session() -> Result<()> {
    require!(OPENSSL);
    let (broker, _) = start()?;
    let connect = || Raw::connect(broker.bootstrap());
    let (mut silent, mut lapsed, mut renewed) = (connect()?, connect()?, connect()?);
    ensure!(
        log_in(&mut lapsed, "PLAIN", ALICE)? == 0 && log_in(&mut renewed, "PLAIN", ALICE)? == 0
    );
    let plain = || handshake(1, "PLAIN");
    for (frames, codes) in [
        (vec![], vec![]),
        (vec![plain()], vec![0]),
        (vec![handshake(1, "GSSAPI")], vec![33]),
        (vec![plain(), plain()], vec![0, 34]),
        (vec![authenticate(ALICE)], vec![34]),
        (
            vec![plain(), authenticate("\0alice\0no"), authenticate(ALICE)],
            vec![0, 58],
        ),
        (
            vec![handshake(0, "PLAIN"), bare("\0alice\0no"), bare(ALICE)],
            vec![0],
        ),
        (
            vec![handshake(1, "SCRAM-SHA-256"), authenticate("n,,n=a,r=b")],
            vec![0, 0],
        ),
        (
            vec![
                plain(),
                authenticate(ALICE),
                plain(),
                authenticate("\0admin\0hush-0"),
            ],
            vec![0, 0, 0, 58],
        ),
        (vec![wire::api_versions_request(0); 20], vec![0; 10]),
        (vec![524_289_i32.to_be_bytes().to_vec()], vec![]),
    ] {
        let mut raw = connect()?;
        raw.send(&[frames.concat(), wire::metadata_request(3)].concat())?;
        let answers = std::iter::from_fn(|| raw.receive().ok());
        assert_eq!(
            answers.map(|answer| code(&answer)).collect::<Vec<_>>(),
            codes
        );
        ensure!(raw.is_closed_by_peer());
    }
    // The metric is incremented after the connection is closed.
    ottla_testkit::wait::until_true("the count of bad frames", || {
        let (_, metrics) = broker.http_get("/metrics")?;
        Ok(metrics.contains("\"bad_frame_length\"} 1"))
    })?;
    let began = Instant::now();
    ensure!(log_in(&mut connect()?, "PLAIN", "\0nobody\0")? == 58);
    ensure!(began.elapsed() >= Duration::from_millis(100));
    let mut old = connect()?;
    old.call(&handshake(0, "PLAIN"))?;
    ensure!(old.call(&bare(ALICE))?.is_empty());
    old.call(&wire::produce_request("large", 0, &vec![0; 600_000]))?;
    // This wait is longer than the sessions' lifetime.
    ensure!(silent.is_closed_by_peer());
    ensure!(!is_served(&mut lapsed));
    ensure!(log_in(&mut renewed, "PLAIN", ALICE)? == 0 && is_served(&mut renewed));
    Ok(())
}

fn accepts(broker: &Broker, token: &str) -> Result<bool> {
    let message = format!("n,,\x01auth=Bearer {token}\x01\x01");
    Ok(log_in(
        &mut Raw::connect(broker.bootstrap())?,
        "OAUTHBEARER",
        &message,
    )? == 0)
}

#[test]
fn a_token_needs_a_current_key_and_the_right_claims() -> Result<()> {
    require!(OPENSSL);
    let (issuer, next, file) = (
        Issuer::new()?,
        Issuer::new()?,
        tempfile::NamedTempFile::new()?,
    );
    std::fs::write(&file, format!("\u{feff}{}\r\n", issuer.keys()?))?;
    let url = format!("file://{}", file.path().display());
    let broker = Broker::start_ours(|settings| secured(settings, &url))?;
    let good = issuer.token(
        "RS256",
        &json!({"aud": ["x", "ottla"], "a": "a".repeat(99_000)}),
    )?;
    ensure!(accepts(&broker, &good)?);
    let wrong = json!([
        {"exp": 1000}, {"exp": null}, {"nbf": 1e11}, {"iss": "x"}, {"iss": null}, {"aud": ["x"]},
        {"aud": null}, {"sub": ""}, {"sub": 1}
    ]);
    for claims in wrong.as_array().into_iter().flatten() {
        ensure!(
            !accepts(&broker, &issuer.token("RS256", claims)?)?,
            "{claims}"
        );
    }
    for algorithm in ["none", "HS256", "ES256", "RS256"] {
        ensure!(
            !accepts(&broker, &next.token(algorithm, &json!({}))?)?,
            "{algorithm}"
        );
    }
    std::fs::write(&file, next.keys()?)?;
    let token = next.token("RS256", &json!({}))?;
    ensure!((0..300).any(|_| accepts(&broker, &token).is_ok_and(|is| is)));
    ensure!(!accepts(&broker, &good)?);
    let weak = r#"[{"kid": "weak", "kty": "RSA", "n": "AQAB", "e": "AQAB"},"#;
    std::fs::write(&file, next.keys()?.replacen('[', weak, 1))?;
    ottla_testkit::wait::eventually(|| {
        let log = broker.settings().log_text();
        ensure!(log.contains("is an RSA key outside 2048"), "{log}");
        Ok(())
    })?;
    let list = |url: &str| {
        let login = format!(
            "sasl.mechanism=OAUTHBEARER\nsasl.oauthbearer.token.endpoint.url={url}\n\
             sasl.jaas.config=OAuthBearerLoginModule required clientId=a clientSecret=b;"
        );
        ottla(broker.bootstrap(), &login, "topic list", "")
    };
    let provider = serve("200 OK", &json!({"access_token": token}).to_string())?;
    succeeded(list(&provider)?)?;
    let moved = list(&serve(&format!("302 Found\r\nLocation: {provider}"), "")?)?;
    ensure!(moved.stderr.contains("redirects"), "{}", moved.all());
    Ok(())
}

/// Starts a broker that accepts unsigned tokens, with sessions of one second.
fn with_unsigned_tokens() -> Result<Broker> {
    let jaas = "OAuthBearerLoginModule required unsecuredLoginStringClaim_sub=broker;";
    Broker::start_ours(|settings| {
        settings
            .with("listener.security.protocol.map", "PLAINTEXT:SASL_PLAINTEXT")
            .with("sasl.enabled.mechanisms", "OAUTHBEARER")
            .with("listener.name.plaintext.oauthbearer.sasl.jaas.config", jaas)
            .with("connections.max.reauth.ms", 1000)
            .with("ottla.sasl.allow.unsigned.tokens", true)
    })
}

const UNSIGNED: &str = "sasl.mechanism=OAUTHBEARER\n\
    sasl.jaas.config=OAuthBearerLoginModule required unsecuredLoginStringClaim_sub=app;";

#[test]
fn the_log_and_health_warn_of_unsigned_tokens() -> Result<()> {
    let broker = with_unsigned_tokens()?;
    let health = ottla(broker.bootstrap(), UNSIGNED, "cluster health", "")?.all();
    for text in [health, broker.settings().log_text()] {
        ensure!(text.contains("anybody can log in as any user"), "{text}");
    }
    Ok(())
}

#[test]
fn a_command_outlasts_a_failing_provider_and_a_refused_renewal() -> Result<()> {
    use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
    use std::sync::atomic::{AtomicUsize, Ordering};
    static REQUESTS: AtomicUsize = AtomicUsize::new(0);
    const OUTAGE: std::ops::Range<usize> = 1..15;
    let broker = with_unsigned_tokens()?;
    // After the outage each token has another user, so the broker refuses every renewal.
    let url = serve_with(|| {
        let number = REQUESTS.fetch_add(1, Ordering::SeqCst);
        let part = |json: serde_json::Value| BASE64_URL_SAFE_NO_PAD.encode(json.to_string());
        let claims = part(json!({"sub": format!("session-{number}"), "exp": 1e10}));
        let token = format!("{}.{claims}.", part(json!({"alg": "none"})));
        let status = if OUTAGE.contains(&number) {
            "503 Unavailable"
        } else {
            "200 OK"
        };
        (
            status.to_owned(),
            json!({"access_token": token}).to_string(),
        )
    })?;
    let login = format!(
        "sasl.mechanism=OAUTHBEARER\nsasl.oauthbearer.token.endpoint.url={url}\n\
         sasl.jaas.config=OAuthBearerLoginModule required clientId=a clientSecret=b;"
    );
    let bootstrap = broker.bootstrap();
    succeeded(ottla(bootstrap, UNSIGNED, "topic create orders -p 1", "")?)?;
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| ottla(bootstrap, &login, "consume orders -n 1", ""));
        ottla_testkit::wait::until(|| {
            reader.is_finished() || REQUESTS.load(Ordering::SeqCst) > OUTAGE.end + 6
        });
        succeeded(ottla(bootstrap, UNSIGNED, "produce orders", "paid\n")?)?;
        ensure!(succeeded(reader.join().unwrap()?)?.contains("paid"));
        ensure!(
            broker
                .settings()
                .log_text()
                .contains("must not change the connection's user")
        );
        Ok(())
    })
}

#[test]
fn brokers_replicate_over_scram_before_any_user_is_stored() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let entry = "org.apache.kafka.common.security.scram.ScramLoginModule required username=admin";
    let file = folder.path().join("jaas.conf");
    std::fs::write(
        &file,
        format!("\u{feff}KafkaServer {{\r\n{entry} password='hush';\r\n}};"),
    )?;
    let options = format!(
        "-Xmx1g -Djava.security.auth.login.config=file:{}",
        file.display()
    );
    let mut cluster = Cluster::planned_on(folder.path(), 2, |settings| {
        let protocols = "PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT";
        Ok(settings
            .with("listener.security.protocol.map", protocols)
            .with("sasl.enabled.mechanisms", "SCRAM-SHA-512")
            .with_env("KAFKA_OPTS", &options))
    })?;
    (1..=2).try_for_each(|number| cluster.begin(number))?;
    cluster.wait_until_ready()?;
    let mut check = Command::new(ottla_binary()?);
    let properties = cluster.settings(1).folder.join("server.properties");
    run_ok(
        check
            .env("KAFKA_OPTS", &options)
            .args(["config", "check"])
            .arg(properties),
        b"",
    )?;
    let call = |password: &str, arguments: &str| {
        let login =
            format!("sasl.mechanism=SCRAM-SHA-512\nsasl.jaas.config={entry} password={password};");
        ottla(&cluster.bootstrap, &login, arguments, "one\n")
    };
    succeeded(call("hush", "topic create both")?)?;
    // The record is acknowledged only after the follower has replicated it.
    succeeded(call("hush", "produce both")?)?;
    let refused = call("hush-wrong", "topic list")?.stderr;
    ensure!(
        refused.contains("Invalid username or password") && !refused.contains("hush"),
        "{refused}"
    );
    Ok(())
}

#[test]
fn what_cannot_be_honoured_refuses_the_start_and_shows_no_secret() -> Result<()> {
    let handler = "listener.name.plaintext.plain.sasl.server.callback.handler.class";
    for (key, value, why) in [
        (handler, "com.example.Ldap", "cannot load the Java class"),
        (
            "sasl.enabled.mechanisms",
            "PLAIN,DIGEST-MD5",
            "'DIGEST-MD5' is not a supported mechanism",
        ),
        (
            JAAS,
            "com.example.Ldap required a=hush;",
            "must name Kafka's PlainLoginModule",
        ),
        (
            JAAS,
            "PlainLoginModule required user_a=hush hush;",
            "is missing",
        ),
        (
            JAAS,
            "PlainLoginModule required user_a=hush;",
            "needs username",
        ),
        (
            JAAS,
            "PlainLoginModule required user_a='${env:A}';",
            "cannot be resolved",
        ),
        (
            "sasl.oauthbearer.expected.audience",
            "",
            "allow.unverified.audience",
        ),
        (JWKS, "", "anybody can write an unsigned token"),
        (JWKS, "ftp://keys", "needs an https:"),
        (JWKS, "file:/dev/null", "could not read signing keys from"),
    ] {
        let folder = tempfile::tempdir()?;
        let settings = secured(Settings::new(folder.path())?, "file:/dev/null").with(key, value);
        ensure!(Broker::start(settings.clone()).is_err());
        let mut check = Command::new(ottla_binary()?);
        check
            .args(["config", "check"])
            .arg(folder.path().join("server.properties"));
        let (said, checked) = (settings.log_text(), run(&mut check, b"")?.all());
        ensure!(
            said.contains(key) && said.contains(why) && !said.contains("hush"),
            "{said}"
        );
        ensure!(
            checked.contains(JAAS) && !checked.contains("hush"),
            "{checked}"
        );
    }
    Ok(())
}
