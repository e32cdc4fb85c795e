//! The flags of `kafka-storage format` that choose the feature levels of a new cluster.

use std::collections::BTreeMap;

use clap::Args;
use ottla_controller::MetadataRecord;
use ottla_controller::decide::{ELR_VERSION, FEATURES, METADATA_VERSION};
use ottla_controller::version::OTTLA_VERSION;

use crate::fault::{Fault, Outcome};
use crate::output::log_notice;

/// Kafka's names for the levels of `metadata.version`, from [`FIRST_LEVEL`] on.
const RELEASES: [&str; 27] = [
    "3.3-IV3", "3.4-IV0", "3.5-IV0", "3.5-IV1", "3.5-IV2", "3.6-IV0", "3.6-IV1", "3.6-IV2",
    "3.7-IV0", "3.7-IV1", "3.7-IV2", "3.7-IV3", "3.7-IV4", "3.8-IV0", "3.9-IV0", "4.0-IV0",
    "4.0-IV1", "4.0-IV2", "4.0-IV3", "4.1-IV0", "4.1-IV1", "4.2-IV0", "4.2-IV1", "4.3-IV0",
    "4.4-IV0", "4.4-IV1", "4.4-IV2",
];
const FIRST_LEVEL: i16 = 7;

/// For each level of a feature, the first `metadata.version` at which Kafka turns it on.
const DEFAULT_FROM: [(&str, &[i16]); 4] = [
    ("group.version", &[22]),
    ("share.version", &[28, 31]),
    ("streams.version", &[29]),
    ("transaction.version", &[24, 24]),
];

#[derive(Debug, Args)]
pub(super) struct FeatureArgs {
    /// Start with the features of this Kafka release, such as 4.1 or 4.1-IV1
    #[arg(short, long, value_name = "RELEASE")]
    release_version: Option<String>,
    /// Start with this level of a feature; may be repeated
    #[arg(short, long, value_name = "NAME=LEVEL")]
    feature: Vec<String>,
}

impl FeatureArgs {
    /// Returns the records for the levels that differ from those of any new cluster.
    pub(super) fn records(&self, has_dynamic_quorum: bool) -> Outcome<Vec<MetadataRecord>> {
        let mut levels = BTreeMap::new();
        for argument in &self.feature {
            let (name, level) = parse_feature(argument)?;
            if levels.insert(name, level).is_some() {
                return Err(Fault::usage(format!(
                    "Feature {name} was specified more than once"
                )));
            }
        }
        if let Some(release) = &self.release_version
            && levels
                .insert(METADATA_VERSION, release_level(release)?)
                .is_some()
        {
            let what = "--release-version and --feature both set metadata.version";
            return Err(Fault::usage(what));
        }
        if let Some(&release) = levels.get(METADATA_VERSION) {
            for (name, firsts) in DEFAULT_FROM {
                let reached = firsts.iter().map(|first| i16::from(release >= *first));
                levels.entry(name).or_insert_with(|| reached.sum());
            }
        }
        levels
            .entry("kraft.version")
            .or_insert_with(|| has_dynamic_quorum.into());
        if levels.get(ELR_VERSION) == Some(&0) {
            log_notice("eligible leader replicas are always enabled");
        }
        // The epochs follow those of the cluster's first records.
        let records =
            FEATURES
                .iter()
                .zip(FEATURES.len() as i64..)
                .filter_map(|(feature, epoch)| {
                    let level = *levels.get(feature.name)?;
                    let name = feature.name.into();
                    (level != feature.bootstrap).then_some(MetadataRecord::Feature {
                        name,
                        level,
                        epoch,
                    })
                });
        Ok(records.collect())
    }
}

fn parse_feature(argument: &str) -> Outcome<(&str, i16)> {
    let parsed = argument.split_once('=');
    let parsed = parsed.and_then(|(name, level)| Some((name.trim(), level.trim().parse().ok()?)));
    let (name, level) = parsed.ok_or_else(|| {
        Fault::usage(format!(
            "--feature: \"{argument}\" is not of the form NAME=LEVEL"
        ))
    })?;
    // The first nodes agree on ottla.version by themselves.
    let known = FEATURES.iter().filter(|it| it.name != OTTLA_VERSION);
    let known = known.map(|it| (it.name, (it.min, it.max)));
    let known = BTreeMap::from_iter(known.chain([(ELR_VERSION, (0, 1))]));
    match known.get(name) {
        Some(&(min, max)) if (min..=max).contains(&level) => Ok((name, level)),
        Some((min, max)) => Err(Fault::usage(format!(
            "No feature:{name} with feature level {level}"
        ))
        .hint(format!("its levels are {min} to {max}"))),
        None => Err(
            Fault::usage(format!("Unsupported feature: {name}")).hint(format!(
                "the features are {}",
                Vec::from_iter(known.into_keys()).join(", ")
            )),
        ),
    }
}

/// As in Kafka, `4.1` and `4.1.2` mean the last level of that release.
fn release_level(release: &str) -> Outcome<i16> {
    let wanted = Vec::from_iter(release.trim().split('.').take(2)).join(".");
    let is_wanted = |name: &str| name == wanted || name.split('-').next() == Some(&wanted);
    let levels = (FIRST_LEVEL..)
        .zip(RELEASES)
        .filter(|(_, name)| is_wanted(name));
    levels.map(|(level, _)| level).max().ok_or_else(|| {
        let [first, .., last] = RELEASES;
        Fault::usage(format!("Unknown metadata.version '{release}'"))
            .hint(format!("the releases are {first} to {last}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changes(release: Option<&str>, features: &[&str]) -> Option<String> {
        let args = FeatureArgs {
            release_version: release.map(str::to_owned),
            feature: features.iter().map(ToString::to_string).collect(),
        };
        let shown = args
            .records(false)
            .ok()?
            .into_iter()
            .map(|record| match record {
                MetadataRecord::Feature { name, level, .. } => format!("{name}={level}"),
                other => panic!("{other:?}"),
            });
        Some(Vec::from_iter(shown).join(" ").replace(".version", ""))
    }

    #[test]
    fn a_release_implies_its_features_unless_they_are_named() {
        for (release, features, expected) in [
            (None, &[][..], ""),
            (RELEASES.last().copied(), &[], ""),
            (Some("4.2.1"), &[], "metadata=29 share=1"),
            (
                Some("4.0-IV1"),
                &["share.version=1"],
                "metadata=23 share=1 streams=0 transaction=0",
            ),
            (
                None,
                &["group.version=0", "eligible.leader.replicas.version=1"],
                "group=0",
            ),
        ] {
            assert_eq!(changes(release, features).as_deref(), Some(expected));
        }
    }

    #[test]
    fn unknown_releases_features_and_levels_are_refused() {
        for release in ["", "4", "3.2", "4.4-IV9"] {
            assert_eq!(changes(Some(release), &[]), None, "{release}");
        }
        for feature in [
            "group.version",
            "group.version=2",
            "other=1",
            "ottla.version=0",
        ] {
            assert_eq!(changes(None, &[feature]), None, "{feature}");
        }
        assert_eq!(changes(None, &["group.version=0", "group.version=1"]), None);
    }
}
