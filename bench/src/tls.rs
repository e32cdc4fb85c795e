//! Produce and fetch over TLS and without it, on the same process of each broker. Both use TLS 1.3
//! with AES-256-GCM, which each would choose by itself.

use std::process::Command;

use anyhow::Result;
use ottla_client::blocking::Access;
use ottla_security::tls::Settings;

use crate::http::printed;
use crate::peer::{Kind, Peer, Places, free_port};
use crate::runner::{COLD_FACTOR, Run};
use crate::target::Target;
use crate::{drain, replay};

/// A listener of the broker.
struct Way {
    name: &'static str,
    address: String,
    access: Access,
}

pub(crate) fn measure(run: &mut Run<'_>) -> Result<()> {
    let (peer, secure) = start(run.kind, run.places)?;
    let plain = Way {
        name: "without TLS",
        address: peer.bootstrap.clone(),
        access: Access::default(),
    };
    let target = Target::of(&peer, run.durability);
    let both = |run: &mut Run<'_>| {
        for way in [&plain, &secure] {
            target.cleaned_after(produce_and_fetch(run, &target, way))?;
        }
        Ok(())
    };
    run.warm_up *= COLD_FACTOR;
    run.warm(both)?;
    run.settle(&target)?;
    both(run)
}

fn produce_and_fetch(run: &mut Run<'_>, target: &Target, way: &Way) -> Result<()> {
    for (size, batch_bytes) in [("16 KB", 16_384), ("1 MB", 1_000_000)] {
        let (topic, bytes) = (target.topic(1, &[])?, run.amount(2e9));
        let load = replay::Load::new(&way.address, &topic, batch_bytes, bytes);
        let write = || target.cpu_of(|| replay::run_with(&load, &way.access));
        let (written, cpu) = target.writing(bytes, write)?;
        let row = format!("produce {size} {}", way.name);
        run.moved(&row, written.bytes, written.elapsed.as_secs_f64(), cpu);
        let all = drain::Load::whole(&way.address, &topic, batch_bytes, written.records)?;
        let (read, cpu) = target.cpu_of(|| drain::run_with(&all, &way.access))?;
        let row = format!("fetch {size} {}", way.name);
        run.moved(&row, read.bytes, read.elapsed.as_secs_f64(), cpu);
    }
    Ok(())
}

/// Starts a broker with a plain listener and a TLS listener, which it returns too.
fn start(kind: Kind, places: &Places) -> Result<(Peer, Way)> {
    let words = "req -x509 -newkey rsa:2048 -nodes -keyout - -subj /CN=broker -addext \
                 subjectAltName=IP:127.0.0.1";
    let pem = printed(Command::new("openssl").args(words.split(' ')))?;
    let trust = Settings::new(|key| (key == "ssl.ca.pem").then_some(&*pem));
    let secure = Way {
        name: "over TLS",
        address: format!("127.0.0.1:{}", free_port()?),
        access: Access {
            tls: Some(trust.with_files(|path| Err(path.to_owned()))?.client()?),
            ..Access::default()
        },
    };
    let store = tempfile::NamedTempFile::new()?;
    std::fs::write(&store, &pem)?;
    let (port, second_port) = (free_port()?, free_port()?);
    let clients = format!("PLAINTEXT://127.0.0.1:{port},SSL://{}", secure.address);
    let settings = vec![
        match kind {
            Kind::Ottla => format!("listeners={clients}"),
            Kind::ApacheKafka => {
                format!("listeners={clients},CONTROLLER://127.0.0.1:{second_port}")
            }
        },
        format!("advertised.listeners={clients}"),
        "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SSL:SSL".into(),
        "ssl.cipher.suites=TLS_AES_256_GCM_SHA384".into(),
        "ssl.keystore.type=PEM".into(),
        "log.segment.delete.delay.ms=100".into(),
        format!("ssl.keystore.location={}", store.path().display()),
    ];
    let mut peer = Peer::start_at(kind, places, port, second_port, settings)?;
    peer.key_store = Some(store);
    Ok((peer, secure))
}
