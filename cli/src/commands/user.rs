//! `ottla user`: manages SCRAM users. Passwords are salted and hashed locally and never sent. No
//! flag takes a password, because other users of the machine can read command lines.

pub(super) mod import;

use ottla_admin::users;
use ottla_client::error::ErrorKind;
use ottla_client::tokens;
use ottla_client::users::credentials;
use ottla_client::values::show_time;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use ottla_security::Secret;
use ottla_security::credential::{ITERATIONS, ScramMechanism};
use rand::distr::{Alphanumeric, SampleString as _};
use rand::rngs::StdRng;

use crate::arguments::ClientArgs;
use crate::commands::may_delete;
use crate::fault::{Fault, Outcome};
use crate::files::read_text;
use crate::output::{OutputFormat, Table, cells, notice, put};

const PASSWORD_LETTERS: usize = 24;

#[derive(Debug, Subcommand)]
pub(crate) enum UserCommand {
    /// List the users that the cluster stores
    #[command(visible_alias = "ls")]
    List,
    /// Create a user for SCRAM-SHA-256 and SCRAM-SHA-512, and print a random password
    Create(CreateArgs),
    /// Copy the SCRAM users of an Apache Kafka cluster, with their passwords
    ///
    /// The keys are read from a copy of a KRaft node's directory, which may be taken while the node
    /// runs. An existing user keeps its password.
    Import(import::ImportArgs),
    /// Delete a user, end its connections, and list its delegation tokens; its ACLs and quotas
    /// remain
    Delete {
        /// Name of the user
        name: String,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
        /// Also expire the user's delegation tokens, which otherwise still log in; this works for
        /// a user that is already deleted, too
        #[arg(long)]
        expire_tokens: bool,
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
    /// Number of SCRAM hash iterations, up to 16384; the client computes them at each login
    #[arg(long, value_name = "N", default_value_t = *ITERATIONS.start())]
    iterations: u32,
}

pub(crate) fn run(command: &UserCommand, client: &ClientArgs) -> Outcome {
    match command {
        UserCommand::List => list(client),
        UserCommand::Create(args) => create(args, client),
        UserCommand::Import(args) => import::run(args, client),
        UserCommand::Delete {
            name,
            yes,
            expire_tokens,
        } => delete(name, *yes, *expire_tokens, client),
    }
}

fn list(client: &ClientArgs) -> Outcome {
    let mut table = Table::new(&["user", "mechanism", "iterations"]);
    for (name, one) in credentials(&mut client.connect()?)? {
        let mechanism = ScramMechanism::from_code(one.mechanism).map(ScramMechanism::name);
        table.row(cells![name, mechanism, one.iterations]);
    }
    let if_empty = "no users yet; `ottla user create NAME` creates one";
    table.print_or(client.output, if_empty);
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
            Fault::usage(format!("{} does not contain a password", path.display()))
                .why("the file must contain exactly one non-empty line"),
        ),
    }
}

fn create(args: &CreateArgs, client: &ClientArgs) -> Outcome {
    let name = &args.name;
    if !ITERATIONS.contains(&args.iterations) {
        let (min, max) = ITERATIONS.into_inner();
        return Err(Fault::usage(format!(
            "--iterations must be between {min} and {max}"
        )));
    }
    let password = match &args.password_from {
        Some(path) => read_password(path)?,
        None => Alphanumeric.sample_string(&mut rand::make_rng::<StdRng>(), PASSWORD_LETTERS),
    };
    let mut cluster = client.connect()?;
    users::create(
        &mut cluster,
        name,
        &Secret::new(&*password),
        args.iterations,
        args.replace,
    )?;
    if args.password_from.is_some() {
        notice!("stored user \"{name}\"");
    } else if client.output == OutputFormat::Table {
        notice!("stored user \"{name}\"; its password is shown only this once");
        put(&format!("{password}\n"));
    } else {
        let mut table = Table::new(&["user", "password"]);
        table.row(cells![name, password]);
        table.print(client.output);
    }
    Ok(())
}

fn delete(name: &str, yes: bool, expire_tokens: bool, client: &ClientArgs) -> Outcome {
    let mut cluster = client.connect()?;
    let tokens = tokens::of_user(&mut cluster, name)?;
    if expire_tokens && tokens.is_none() {
        return Err(
            Fault::usage("--expire-tokens needs a login that is not a delegation token")
                .why("a broker lists no tokens for an anonymous client, or for the holder of one"),
        );
    }
    let has_work = expire_tokens && tokens.as_ref().is_some_and(|all| !all.is_empty());
    let mechanisms = match users::mechanisms_of(&mut cluster, name) {
        Err(error) if error.kind == ErrorKind::NotFound && has_work => Vec::new(),
        found => found?,
    };
    may_delete(&format!("user \"{name}\""), yes)?;
    // The tokens go first, because a user that deletes itself can do nothing afterwards. They are
    // listed again, because the question may have taken long.
    let tokens = tokens::of_user(&mut cluster, name)?;
    let mut table = Table::new(&["token", "owner", "expires", "state"]);
    for token in tokens.iter().flatten() {
        if expire_tokens {
            tokens::expire(&mut cluster, token)?;
        }
        let state = if expire_tokens { "expired" } else { "valid" };
        let expires = show_time(token.expiry_timestamp);
        table.row(cells![
            &*token.token_id,
            &*token.principal_name,
            expires,
            state
        ]);
    }
    users::delete(&mut cluster, name, &mechanisms)?;
    if !mechanisms.is_empty() {
        notice!("deleted user \"{name}\"");
    }
    match tokens {
        None => notice!("this login cannot list delegation tokens; any of the user's stay valid"),
        Some(all) if all.is_empty() => {}
        Some(_) => {
            table.print(client.output);
            if !expire_tokens {
                notice!("these tokens still log in; repeat the command with --expire-tokens");
            }
        }
    }
    Ok(())
}
