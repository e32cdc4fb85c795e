//! `ottla profile`: shows and changes the profiles that `profiles.rs` stores. It contacts no
//! cluster.

use std::path::PathBuf;

use clap::Subcommand;

use crate::arguments::{BOOTSTRAP, CLIENT_ID, ClientArgs, client_options};
use crate::fault::{Exit, Fault, Outcome};
use crate::output::{log_notice, notice, table};
use crate::profiles::{Profile, Profiles};

#[derive(Debug, Subcommand)]
pub(crate) enum ProfileCommand {
    /// Save -b, --registry, -X client.id and the path of --command-config under a name
    Create {
        /// Name of the profile
        name: String,
    },
    /// Select the profile for commands that do not name a cluster
    Use {
        /// Name of the profile
        #[arg(required_unless_present = "none")]
        name: Option<String>,
        /// Select no profile: commands connect to localhost:9092 again
        #[arg(long, conflicts_with = "name")]
        none: bool,
    },
    /// List profiles and the files that define them
    #[command(visible_alias = "ls")]
    List,
    /// Delete a profile
    #[command(visible_alias = "rm")]
    Delete {
        /// Name of the profile
        name: String,
    },
}

pub(crate) fn run(command: &ProfileCommand, client: &ClientArgs) -> Outcome {
    match command {
        ProfileCommand::Create { name } => create(name, client),
        ProfileCommand::Use { name, .. } => choose(name.as_deref()),
        ProfileCommand::List => list(client),
        ProfileCommand::Delete { name } => delete(name),
    }
}

fn create(name: &str, client: &ClientArgs) -> Outcome {
    let mut given = client.given()?;
    if !given.contains_key(BOOTSTRAP) {
        return Err(Fault::usage("a profile needs a bootstrap server").hint("add -b HOST:PORT"));
    }
    let bootstrap = client_options(&given, client.timeout)?.bootstrap.join(",");
    let profile = Profile {
        bootstrap,
        client_id: given.remove(CLIENT_ID),
        registry: client.registry_to_save()?,
        command_config: client.file_to_save()?,
        folder: client.folder_to_save()?,
        file: PathBuf::new(),
        name: name.to_owned(),
    };
    let mut own = Profiles::of_user()?;
    if own.profiles.insert(name.to_owned(), profile).is_some() {
        let what = format!("profile \"{name}\" already exists");
        return Err(Fault::new("E1007", Exit::Conflict, what)
            .hint(format!("`ottla profile delete {name}` removes it")));
    }
    own.save()?;
    notice!("created; `ottla profile use {name}` makes it the current one");
    Ok(())
}

fn choose(name: Option<&str>) -> Outcome {
    let mut own = Profiles::of_user()?;
    let chosen = name
        .map(|name| take_own(&mut Profiles::of_user()?, name))
        .transpose()?;
    own.current = name.map(str::to_owned);
    own.save()?;
    log_notice(&match chosen {
        Some(profile) => format!("commands now connect to {}", profile.bootstrap),
        None => "no profile is current now".to_owned(),
    });
    for variable in ["OTTLA_BOOTSTRAP", "OTTLA_PROFILE"] {
        if std::env::var_os(variable).is_some() {
            notice!("but {variable} is set here, and takes precedence");
        }
    }
    if let Some(other) = Profiles::of_project()?.current {
        notice!("but .ottla.toml chooses \"{other}\" here, and takes precedence");
    }
    Ok(())
}

fn delete(name: &str) -> Outcome {
    let mut own = Profiles::of_user()?;
    take_own(&mut own, name)?;
    own.current.take_if(|current| current == name);
    own.save()
}

fn take_own(own: &mut Profiles, name: &str) -> Outcome<Profile> {
    own.take(name).or_else(|_| {
        let file = Profiles::of_project()?.take(name)?.file;
        let what = format!("profile \"{name}\" is defined in the project's .ottla.toml");
        Err(Fault::new("E1007", Exit::Usage, what).hint(format!("edit {}", file.display())))
    })
}

fn list(client: &ClientArgs) -> Outcome {
    let all = Profiles::all()?;
    let current = client.profile.as_ref().or(all.current.as_ref());
    let table = table! {
        for (name, profile) in &all.profiles;
        "profile" => name,
        "current" => current == Some(name),
        "bootstrap" => profile.bootstrap,
        "client_id" => profile.client_id,
        "file" => profile.file.to_string_lossy(),
    };
    let if_empty = "no profiles yet; `ottla profile create NAME -b HOST:PORT` creates one";
    table.print_or(client.output, if_empty);
    Ok(())
}
