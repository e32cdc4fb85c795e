//! Parses schema names on the command line: `SUBJECT`, `SUBJECT:VERSION`, or an id.

use std::str::FromStr;

use ottla_registry::Subject as Qualified;
use ottla_registry::bodies::Version;

use crate::http::path_segment;

#[derive(Clone, Debug)]
pub(crate) struct Subject {
    pub(crate) name: String,
    pub(crate) version: Option<Version>,
}

#[derive(Clone, Debug)]
pub(crate) enum Named {
    Id(i32),
    Subject(Subject),
}

impl FromStr for Subject {
    type Err = String;

    /// The subject name may itself contain colons.
    fn from_str(text: &str) -> Result<Subject, String> {
        let split = text
            .rsplit_once(':')
            .and_then(|(name, version)| Some((name, version.parse().ok()?)));
        let split = split.filter(|(name, _)| !Qualified::parse(name).name.is_empty());
        match split.map_or((text, None), |(name, version)| (name, Some(version))) {
            ("", _) => Err("the subject name is empty".to_owned()),
            (name, version) => Ok(Subject {
                name: name.to_owned(),
                version,
            }),
        }
    }
}

impl FromStr for Named {
    type Err = String;

    fn from_str(text: &str) -> Result<Named, String> {
        text.parse()
            .map(Named::Id)
            .or_else(|_| text.parse().map(Named::Subject))
    }
}

impl Subject {
    pub(crate) fn whole(name: &str) -> Subject {
        Subject {
            name: name.to_owned(),
            version: None,
        }
    }

    pub(crate) fn at(name: &str, version: i32) -> Subject {
        Subject {
            name: name.to_owned(),
            version: Some(Version::Number(version)),
        }
    }

    /// Qualifies this subject with the context of `other`, unless it names its own context.
    pub(crate) fn beside(mut self, other: &str) -> Subject {
        self.name = Qualified::parse(other)
            .in_same_context(&self.name)
            .to_string();
        self
    }

    pub(crate) fn path(&self) -> String {
        format!("/subjects/{}", path_segment(&self.name))
    }

    pub(crate) fn versions_path(&self) -> String {
        self.path() + "/versions"
    }

    pub(crate) fn version_path(&self) -> String {
        format!(
            "{}/{}",
            self.versions_path(),
            self.version.unwrap_or(Version::Latest)
        )
    }

    pub(crate) fn config_path(&self) -> String {
        format!("/config/{}", path_segment(&self.name))
    }
}
