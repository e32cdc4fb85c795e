//! Named cluster profiles. They come from two files of the same format: the user's file and the
//! project's `.ottla.toml`, which takes precedence. Only the user's file is ever written.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::fault::{Exit, Fault, Outcome};
use crate::files::{not_made, read_text};

const PROJECT_FILE: &str = ".ottla.toml";
const HEAD: &str = "# `ottla profile` rewrites this file, and keeps no comments.\n";

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Profile {
    pub(crate) bootstrap: String,
    pub(crate) client_id: Option<String>,
    /// The URL of the cluster's schema registry.
    pub(crate) registry: Option<String>,
    /// A client properties file with TLS settings and credentials.
    pub(crate) command_config: Option<PathBuf>,
    /// The base directory for relative paths in that file, if it is not the file's own directory.
    pub(crate) folder: Option<PathBuf>,
    /// The file that this profile was read from.
    #[serde(skip)]
    pub(crate) file: PathBuf,
    #[serde(skip)]
    pub(crate) name: String,
}

impl Profile {
    pub(crate) fn is_from_project(&self) -> bool {
        self.file.ends_with(PROJECT_FILE)
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Profiles {
    /// The profile to use when none is named.
    pub(crate) current: Option<String>,
    #[serde(default)]
    pub(crate) profiles: BTreeMap<String, Profile>,
}

/// Returns the profile called `name`, or else the current profile.
pub(crate) fn chosen(name: Option<&str>) -> Outcome<Option<Profile>> {
    let mut all = Profiles::all()?;
    let current = all.current.take();
    name.or(current.as_deref())
        .map(|name| all.take(name))
        .transpose()
}

impl Profiles {
    pub(crate) fn all() -> Outcome<Self> {
        let mut all = Self::of_user()?;
        let project = Self::of_project()?;
        all.current = project.current.or(all.current);
        all.profiles.extend(project.profiles);
        Ok(all)
    }

    pub(crate) fn of_user() -> Outcome<Self> {
        Self::read(user_file())
    }

    pub(crate) fn of_project() -> Outcome<Self> {
        let read = Self::read(project_file())?;
        // Otherwise a repository could send the passwords of any user who clones it to a host of
        // its choice.
        if read
            .profiles
            .values()
            .any(|one| one.command_config.is_some())
        {
            let what = format!("{PROJECT_FILE} must not contain command_config");
            return Err(Fault::new("E1007", Exit::Usage, what).hint(
                "use `ottla profile create NAME --command-config FILE` to create a personal \
                     profile instead",
            ));
        }
        Ok(read)
    }

    fn read(path: Option<PathBuf>) -> Outcome<Self> {
        let Some(path) = path.filter(|path| path.exists()) else {
            return Ok(Self::default());
        };
        let mut read: Self = toml::from_str(&read_text(&path)?).map_err(|error| {
            let what = format!("{} is not a valid profiles file", path.display());
            Fault::new("E1007", Exit::Usage, what)
                .why(error.to_string().trim_end())
                .hint("correct the file, or name the cluster with -b")
        })?;
        for (name, profile) in &mut read.profiles {
            profile.name.clone_from(name);
            profile.file.clone_from(&path);
            if let Some(file) = profile.command_config.as_mut().filter(|it| !it.exists()) {
                *file = path.with_file_name(&*file);
            }
        }
        Ok(read)
    }

    pub(crate) fn take(&mut self, name: &str) -> Outcome<Profile> {
        let what = format!("profile \"{name}\" does not exist");
        let missing = || Fault::new("E1007", Exit::NotFound, what);
        self.profiles.remove(name).ok_or_else(missing)
    }

    /// Replaces the user's file atomically, so that a concurrent command never reads a partial
    /// file.
    pub(crate) fn save(&self) -> Outcome {
        let path = user_file().ok_or_else(|| {
            Fault::new(
                "E1006",
                Exit::Failed,
                "cannot determine the directory for the profiles file",
            )
            .hint("set HOME or XDG_CONFIG_HOME")
        })?;
        // Resolve symlinks, so that a link into a dotfiles repository is preserved.
        let path = path.canonicalize().unwrap_or(path);
        let beside = path.with_extension(std::process::id().to_string());
        let write = || {
            let text = toml::to_string(self).map_err(std::io::Error::other)?;
            path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
            std::fs::write(&beside, format!("{HEAD}{text}"))?;
            std::fs::rename(&beside, &path)
        };
        write().map_err(|error| not_made(&path, &error))
    }
}

fn user_file() -> Option<PathBuf> {
    let named = std::env::var_os("XDG_CONFIG_HOME").map(PathBuf::from);
    let folder = named.filter(|folder| folder.is_absolute());
    let folder = folder.or_else(|| Some(std::env::home_dir()?.join(".config")))?;
    Some(folder.join("ottla").join("config.toml"))
}

/// Searches for `.ottla.toml` from the current directory up to the repository root. Outside a
/// repository, only the current directory is searched, because a parent directory may belong to
/// another user.
fn project_file() -> Option<PathBuf> {
    let here = std::env::current_dir().ok()?;
    let is_root = |folder: &Path| folder.join(".git").exists();
    let steps = here.ancestors().position(is_root).unwrap_or(0);
    let mut files = here
        .ancestors()
        .take(steps + 1)
        .map(|folder| folder.join(PROJECT_FILE));
    files.find(|file| file.exists())
}
