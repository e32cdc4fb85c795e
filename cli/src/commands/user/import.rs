//! `ottla user import`: copies SCRAM users, with their passwords, from Kafka's metadata log.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::Args;
use ottla_client::cluster::Cluster;
use ottla_client::users::{self, User};
use ottla_controller::kafka::KafkaMetadata;
use ottla_storage::layout::{self, KAFKA_METADATA_DIR, Owner};

use crate::arguments::ClientArgs;
use crate::commands::storage::open_unlocked;
use crate::fault::{Exit, Fault, Outcome};
use crate::output::table;

#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// A copy of the directory in which a KRaft broker or controller has __cluster_metadata-0
    dir: PathBuf,
    /// Give this existing user the password that it has in Kafka; may be repeated
    #[arg(long, value_name = "USER")]
    replace: Vec<String>,
}

/// The users in a directory of Kafka.
pub(crate) struct KafkaUsers {
    /// `None` if the copy lacks `meta.properties`.
    pub(crate) cluster_id: Option<String>,
    by_name: BTreeMap<String, Vec<User>>,
}

#[derive(Clone, Copy, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Imported {
    Created,
    Replaced,
    Unchanged,
    /// The user exists with other keys, which may or may not be of the same password.
    Kept,
}

fn by_name(users: impl IntoIterator<Item = User>) -> BTreeMap<String, Vec<User>> {
    let mut all = BTreeMap::<_, Vec<_>>::new();
    for user in users {
        all.entry(user.name.clone()).or_default().push(user);
    }
    all
}

impl KafkaUsers {
    /// Reads the directory without locking or changing it.
    pub(crate) fn read(dir: &Path) -> Outcome<KafkaUsers> {
        let dir = match dir.parent().filter(|_| dir.ends_with(KAFKA_METADATA_DIR)) {
            Some(parent) => Path::new(".").join(parent),
            None => dir.to_owned(),
        };
        if !dir.join(KAFKA_METADATA_DIR).is_dir() {
            let what = format!("{} has no {KAFKA_METADATA_DIR}", dir.display());
            let hint = "pass a copy of a KRaft node's metadata.log.dir, which is the first of its \
                log.dirs by default; a cluster with ZooKeeper has none";
            return Err(Fault::new("E1501", Exit::NotFound, what).hint(hint));
        }
        let disk = open_unlocked(&dir)?;
        let metadata = KafkaMetadata::read(&*disk).map_err(|error| {
            Fault::new("E1508", Exit::Failed, "Kafka's metadata cannot be read")
                .why(error.to_string())
                .hint("if Kafka has changed its files while they were copied, copy them again")
        })?;
        let users = metadata.users().into_iter();
        Ok(KafkaUsers {
            cluster_id: match layout::owner(&*disk) {
                Ok(Owner::Kafka(identity)) => Some(identity.cluster_id.to_string()),
                _ => None,
            },
            by_name: by_name(users.map(|(name, mechanism, credential)| User {
                name,
                mechanism,
                credential,
            })),
        })
    }

    /// Stores the users. One that exists with other keys is changed only if `replace` names it.
    pub(crate) fn import(
        &self,
        cluster: &mut Cluster,
        replace: &[String],
    ) -> Outcome<Vec<(&str, Imported)>> {
        let existing = users::export(cluster)?.ok_or_else(|| {
            Fault::usage("this cluster cannot import users").why("it does not run Ottla")
        })?;
        let mut existing = by_name(existing);
        let mut outcomes = Vec::new();
        for (name, theirs) in &self.by_name {
            let ours = existing.remove(name).unwrap_or_default();
            let is_missing = |one: &&User| !ours.contains(one);
            let missing = Vec::from_iter(theirs.iter().filter(is_missing));
            let outcome = if missing.is_empty() {
                Imported::Unchanged
            } else if ours.iter().all(|one| theirs.contains(one)) {
                Imported::Created
            } else if replace.contains(name) {
                // Otherwise the old password would still work with a mechanism that Kafka lacks.
                let is_stale = |it: &_| theirs.iter().all(|one| one.mechanism != *it);
                let stale = ours.iter().map(|one| one.mechanism).filter(is_stale);
                let stale = Vec::from_iter(stale.map(|mechanism| mechanism as i8));
                missing
                    .iter()
                    .try_for_each(|one| users::import(cluster, one))?;
                ottla_admin::users::delete(cluster, name, &stale)?;
                Imported::Replaced
            } else {
                Imported::Kept
            };
            if outcome == Imported::Created {
                missing
                    .iter()
                    .try_for_each(|one| users::import(cluster, one))?;
            }
            outcomes.push((name.as_str(), outcome));
        }
        Ok(outcomes)
    }
}

pub(super) fn run(args: &ImportArgs, client: &ClientArgs) -> Outcome {
    let users = KafkaUsers::read(&args.dir)?;
    let mut named = args.replace.iter();
    if let Some(name) = named.find(|name| !users.by_name.contains_key(*name)) {
        let what = format!("{} has no user \"{name}\"", args.dir.display());
        return Err(Fault::new("E1821", Exit::NotFound, what));
    }
    let outcomes = users.import(&mut client.connect()?, &args.replace)?;
    let table = table! {
        for (name, outcome) in &outcomes;
        "user" => name,
        "state" => outcome,
    };
    table.print_or(client.output, "Kafka's metadata has no SCRAM users");
    match outcomes.iter().filter(|it| it.1 == Imported::Kept).count() {
        0 => Ok(()),
        kept => {
            let what = format!("{kept} user(s) exist already, and keep their passwords");
            let hint = "add --replace USER for each one that should get its password from Kafka";
            Err(Fault::new("E1820", Exit::Partial, what).hint(hint))
        }
    }
}
