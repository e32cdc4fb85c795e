//! `ottla user`: manages SCRAM users. Passwords are salted and hashed locally and never sent. No
//! flag takes a password, because other users of the machine can read command lines.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::{Args, Subcommand};
use ottla_client::cluster::str_bytes;
use ottla_client::users::{alter, credentials};
use ottla_protocol::messages::AlterUserScramCredentialsRequest;
use ottla_protocol::messages::alter_user_scram_credentials_request::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use ottla_security::Secret;
use ottla_security::credential::{ITERATIONS, ScramMechanism};
use rand::distr::{Alphanumeric, SampleString as _};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use serde_json::json;

use crate::arguments::ClientArgs;
use crate::commands::may_delete;
use crate::fault::{Exit, Fault, Outcome};
use crate::files::read_text;
use crate::output::{OutputFormat, Table, log_notice, put};

const PASSWORD_LETTERS: usize = 24;

#[derive(Debug, Subcommand)]
pub(crate) enum UserCommand {
    /// List the users that the cluster stores
    #[command(visible_alias = "ls")]
    List,
    /// Create a user for SCRAM-SHA-256 and SCRAM-SHA-512, and print a random password
    Create(CreateArgs),
    /// Delete a user; its ACLs, quotas, tokens and open connections remain
    Delete {
        /// Name of the user
        name: String,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    /// Name of the user
    name: String,
    /// Read the new password from this one-line file; - reads standard input
    #[arg(long, value_name = "FILE")]
    password_from: Option<PathBuf>,
    /// Replace the password of an existing user
    #[arg(long)]
    replace: bool,
    /// Hash iterations, up to 16384; the client computes them at each login
    #[arg(long, value_name = "N", default_value_t = *ITERATIONS.start())]
    iterations: u32,
}

pub(crate) fn run(command: &UserCommand, client: &ClientArgs) -> Outcome {
    match command {
        UserCommand::List => list(client),
        UserCommand::Create(args) => create(args, client),
        UserCommand::Delete { name, yes } => delete(name, *yes, client),
    }
}

fn list(client: &ClientArgs) -> Outcome {
    let mut table = Table::new(&["user", "mechanism", "iterations"]);
    for (name, one) in credentials(&mut client.connect()?)? {
        let mechanism = ScramMechanism::from_code(one.mechanism).map(ScramMechanism::name);
        table.row(vec![json!(name), json!(mechanism), json!(one.iterations)]);
    }
    table.print(client.output);
    if table.is_empty() && client.output == OutputFormat::Table {
        log_notice("no users yet; `ottla user create NAME` makes one");
    }
    Ok(())
}

fn read_password(path: &Path) -> Outcome<String> {
    match Vec::from_iter(
        read_text(path)?
            .split(['\r', '\n'])
            .filter(|line| !line.is_empty()),
    )[..]
    {
        [line] => Ok(line.to_owned()),
        _ => Err(
            Fault::usage(format!("{} holds no password", path.display()))
                .why("a password is exactly one line"),
        ),
    }
}

fn create(args: &CreateArgs, client: &ClientArgs) -> Outcome {
    let (name, mut rng) = (&args.name, StdRng::from_os_rng());
    if !ITERATIONS.contains(&args.iterations) {
        let (min, max) = ITERATIONS.into_inner();
        return Err(Fault::usage(format!("--iterations is from {min} to {max}")));
    }
    let password = match &args.password_from {
        Some(path) => read_password(path)?,
        None => Alphanumeric.sample_string(&mut rng, PASSWORD_LETTERS),
    };
    let mut cluster = client.connect()?;
    if !args.replace && credentials(&mut cluster)?.iter().any(|one| one.0 == *name) {
        let what = format!("user \"{name}\" exists already");
        return Err(Fault::new("E1820", Exit::Conflict, what).hint("--replace sets a new password"));
    }
    for mechanism in ScramMechanism::ALL {
        let salt: [u8; 24] = rng.random();
        let salted = mechanism.salted(&Secret::new(&*password), &salt, args.iterations);
        let given = ScramCredentialUpsertion::default()
            .with_name(str_bytes(name))
            .with_mechanism(mechanism as i8)
            .with_iterations(args.iterations.cast_signed())
            .with_salt(Bytes::copy_from_slice(&salt))
            .with_salted_password(Bytes::copy_from_slice(salted.expose()));
        alter(
            &mut cluster,
            AlterUserScramCredentialsRequest::default().with_upsertions(vec![given]),
        )?;
    }
    if args.password_from.is_some() {
        log_notice(&format!("stored user \"{name}\""));
    } else if client.output == OutputFormat::Table {
        log_notice(&format!(
            "stored user \"{name}\"; its password is shown only this once"
        ));
        put(&format!("{password}\n"));
    } else {
        let mut table = Table::new(&["user", "password"]);
        table.row(vec![json!(name), json!(password)]);
        table.print(client.output);
    }
    Ok(())
}

fn delete(name: &str, yes: bool, client: &ClientArgs) -> Outcome {
    let mut cluster = client.connect()?;
    let mut own = credentials(&mut cluster)?;
    own.retain(|one| one.0 == name);
    if own.is_empty() {
        let what = format!("user \"{name}\" does not exist");
        return Err(Fault::new("E1821", Exit::NotFound, what).hint("`ottla user list` shows all"));
    }
    may_delete(&format!("user \"{name}\""), yes)?;
    for (_, one) in own {
        let gone = ScramCredentialDeletion::default()
            .with_name(str_bytes(name))
            .with_mechanism(one.mechanism);
        alter(
            &mut cluster,
            AlterUserScramCredentialsRequest::default().with_deletions(vec![gone]),
        )?;
    }
    log_notice(&format!("deleted user \"{name}\""));
    Ok(())
}
