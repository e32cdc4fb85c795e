//! Parses the value of `--add-scram`, such as `SCRAM-SHA-256=[name=admin,password=secret]`. Errors
//! never quote the input, because any part of it may belong to a password.

use std::collections::BTreeMap;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use ottla_controller::record::{MetadataRecord, SecurityRecord};
use ottla_security::Secret;
use ottla_security::credential::{ITERATIONS, ScramCredential, ScramMechanism};
use rand::RngExt as _;
use rand::rngs::StdRng;

use crate::fault::{Fault, Outcome};

const KEYS: [&str; 5] = ["name", "password", "iterations", "salt", "saltedpassword"];

type Fields<'a> = BTreeMap<&'a str, &'a str>;

pub(super) fn record(argument: &str) -> Outcome<MetadataRecord> {
    let (mechanism, fields) = parse(argument).ok_or_else(|| {
        refused("invalid syntax").why(format!(
            "the mechanism must be SCRAM-SHA-256 or SCRAM-SHA-512, the valid keys are {}, and a \
             value must not contain a comma",
            KEYS.join(", ")
        ))
    })?;
    let name = fields.get("name").filter(|name| !name.is_empty());
    let name = *name.ok_or_else(|| refused("the name is missing"))?;
    let credential = credential(mechanism, &fields)?;
    let record = SecurityRecord::Scram(name.into(), mechanism, Some(credential));
    Ok(MetadataRecord::Security(record))
}

fn refused(problem: &str) -> Fault {
    Fault::usage(format!("invalid --add-scram value: {problem}"))
        .hint("write it as 'SCRAM-SHA-256=[name=admin,password=secret]'")
}

fn parse(argument: &str) -> Option<(ScramMechanism, Fields<'_>)> {
    let (name, list) = argument.trim().strip_suffix(']')?.split_once("=[")?;
    let mechanism = ScramMechanism::ALL
        .into_iter()
        .find(|one| one.name() == name)?;
    let fields = list.split_terminator(',').map(|field| {
        let (key, value) = field.split_once('=')?;
        let unquoted = value
            .strip_prefix('"')
            .and_then(|rest| rest.strip_suffix('"'));
        KEYS.contains(&key)
            .then(|| (key, unquoted.unwrap_or(value)))
    });
    Some((mechanism, fields.collect::<Option<_>>()?))
}

fn credential(mechanism: ScramMechanism, fields: &Fields<'_>) -> Outcome<ScramCredential> {
    let (min, max) = ITERATIONS.into_inner();
    let iterations = fields
        .get("iterations")
        .map_or(Some(min), |text| text.parse().ok());
    let iterations = iterations
        .filter(|count| ITERATIONS.contains(count))
        .ok_or_else(|| refused(&format!("iterations must be between {min} and {max}")))?;
    let bytes = |key: &str| {
        let decoded = fields.get(key).map(|text| {
            let bytes = BASE64_STANDARD.decode(text).ok();
            let bytes = bytes.filter(|bytes| !bytes.is_empty());
            bytes.ok_or_else(|| refused(&format!("{key} is empty or not in Base64")))
        });
        decoded.transpose()
    };
    match (
        fields.get("password"),
        bytes("saltedpassword")?,
        bytes("salt")?,
    ) {
        (Some(password), _, salt) if !password.is_empty() => {
            let salt =
                salt.unwrap_or_else(|| rand::make_rng::<StdRng>().random::<[u8; 24]>().into());
            let password = Secret::new(*password);
            Ok(ScramCredential::new(
                mechanism, &password, &salt, iterations,
            ))
        }
        (None, Some(salted), Some(salt)) => Ok(ScramCredential::from_salted(
            mechanism, &salted, &salt, iterations,
        )),
        _ => Err(refused(
            "a password, or a saltedpassword and its salt, is required",
        )),
    }
}
