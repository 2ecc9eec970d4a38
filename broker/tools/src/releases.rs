//! Parses release names and feature levels, and runs the commands that print them.

use std::io::Write as _;

use milena_core::metadata::features::METADATA_VERSION_LEVEL;
use milena_core::metadata::releases::{FEATURES, NAMES};
pub(crate) use milena_core::metadata::releases::{features, name};

use crate::Out;
use crate::failure::Failure;

/// The feature that sets the version of the metadata records.
pub(crate) const METADATA_VERSION: &str = "metadata.version";

/// Returns the `metadata.version` level of a release, such as `4.3-IV0` or `4.3`.
pub(crate) fn level(release: &str) -> Result<i16, Failure> {
    milena_core::metadata::releases::level(release).ok_or_else(|| {
        Failure::Failed(format!(
            "Version {release} is not a valid version. The minimum version is {}",
            NAMES[0]
        ))
    })
}

/// Parses `feature=level`.
pub(crate) fn parse(text: &str) -> Result<(String, i16), Failure> {
    let wrong = |reason: &str| Failure::Failed(format!("Can't parse feature=level string {text}: {reason}"));
    let (name, level) = text.split_once('=').ok_or_else(|| wrong("equals sign not found."))?;
    let level = level.trim();
    let level = level.parse().map_err(|_| wrong(&format!("unable to parse {level} as a short.")))?;
    Ok((name.trim().to_owned(), level))
}

/// Runs the `version-mapping` command.
pub(crate) fn show_mapping(release: Option<&str>, out: &mut Out) -> Result<(), Failure> {
    let level = release.map_or(Ok(METADATA_VERSION_LEVEL), level)?;
    let release = release.or(name(level)).unwrap_or_default();
    writeln!(out, "{METADATA_VERSION}={level} ({release})")?;
    for (name, level) in features(level) {
        writeln!(out, "{name}={level}")?;
    }
    Ok(())
}

/// Runs the `feature-dependencies` command.
pub(crate) fn show_dependencies<'a>(
    features: impl Iterator<Item = &'a str>,
    out: &mut Out,
) -> Result<(), Failure> {
    for feature in features {
        let (feature, level) = parse(feature)?;
        if feature == METADATA_VERSION {
            let unknown = || Failure::Failed(format!("Unknown {METADATA_VERSION} {level}"));
            let name = name(level).ok_or_else(unknown)?;
            writeln!(out, "{feature}={level} ({name}) has no dependencies.")?;
            continue;
        }
        let known = FEATURES.iter().find(|(name, ..)| *name == feature);
        let (_, levels) = known.ok_or_else(|| Failure::Failed(format!("Unknown feature: {feature}")))?;
        if !usize::try_from(level).is_ok_and(|level| level <= levels.len()) {
            return Err(Failure::Failed(format!("No feature:{feature} with feature level {level}")));
        }
        if feature == "eligible.leader.replicas.version" && level == 1 {
            writeln!(out, "{feature}={level} requires:\n    {METADATA_VERSION}=23 (4.0-IV1)")?;
        } else {
            writeln!(out, "{feature}={level} has no dependencies.")?;
        }
    }
    Ok(())
}
