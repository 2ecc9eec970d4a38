//! `kafka-features`: the feature levels of a cluster.

use std::collections::BTreeMap;
use std::io::Write as _;

use milena_client::{ClientError, Refused};
use milena_protocol::NodeId;
use milena_protocol::messages::UpdateFeaturesRequest;
use milena_protocol::messages::update_features::FeatureUpdateKey;

use crate::connect::Cluster;
use crate::failure::Failure;
use crate::options::{self, Options, Spec, Takes};
use crate::releases::{self, METADATA_VERSION};
use crate::{Out, java};

const ABOUT: &str = "Show and change feature levels.\nCommands: describe, upgrade, downgrade, disable, version-mapping, feature-dependencies.";
const SPECS: &[Spec] = &[
    options::CLUSTER[0],
    ("bootstrap-controller", Takes::Value, "connect to these controllers instead of brokers"),
    options::CLUSTER[1],
    ("node-id", Takes::Value, "describe: query this node"),
    ("metadata", Takes::Value, "the metadata version, such as 4.3-IV0"),
    ("release-version", Takes::Value, "set all features to the levels of this release"),
    ("feature", Takes::Values, "feature=level; for disable, only the feature name"),
    ("unsafe", Takes::Nothing, "allow a downgrade even if metadata is lost"),
    ("dry-run", Takes::Nothing, "only validate the change"),
];
const TIMEOUT_MS: i32 = 60_000;

pub(crate) async fn run(arguments: Vec<String>, out: &mut Out) -> Result<(), Failure> {
    let options = Options::parse(arguments, ABOUT, SPECS)?;
    let command = options.rest.first().map(String::as_str).unwrap_or_default();
    match command {
        "version-mapping" => return releases::show_mapping(options.value("release-version"), out),
        "feature-dependencies" => return releases::show_dependencies(options.values("feature"), out),
        "describe" | "upgrade" | "downgrade" | "disable" => {}
        _ => return Err(Failure::Usage(ABOUT.to_owned())),
    }
    let cluster = Cluster::from_server_or_controller(&options, "kafka-features").await?;
    if command == "describe" {
        return describe(&options, &cluster, out).await;
    }
    let kind = match (command, options.has("unsafe")) {
        ("upgrade", _) => 1,
        (_, false) => 2,
        (_, true) => 3,
    };
    update(&options, &cluster, command, kind, out).await
}

async fn describe(options: &Options, cluster: &Cluster, out: &mut Out) -> Result<(), Failure> {
    let node: Option<i32> = options.number("node-id")?;
    let response = cluster.retry(async || {
        let connection = cluster.node(node.map(NodeId)).await?;
        connection.send(&milena_client::api_versions_request()).await
    });
    let response = response.await?;
    Refused::check(response.error_code, None)?;
    let finalized: BTreeMap<_, _> =
        response.finalized_features.iter().map(|it| (&it.name, it.max_version_level)).collect();
    let mut supported = response.supported_features;
    supported.sort_by(|one, other| one.name.cmp(&other.name));
    let epoch = match response.finalized_features_epoch {
        -1 => "-".to_owned(),
        epoch => epoch.to_string(),
    };
    for feature in supported {
        let name = feature.name.to_string();
        let text = |level: i16| match releases::name(level).filter(|_| name == METADATA_VERSION) {
            Some(release) => release.to_owned(),
            None if name == METADATA_VERSION => format!("UNKNOWN {level}"),
            None => level.to_string(),
        };
        let level = text(finalized.get(&feature.name).copied().unwrap_or(0));
        let (min, max) = (text(feature.min_version), text(feature.max_version));
        writeln!(
            out,
            "Feature: {name:<40}  SupportedMinVersion: {min:<15}  SupportedMaxVersion: {max:<15}  \
             FinalizedVersionLevel: {level:<15}  Epoch: {epoch}"
        )?;
    }
    Ok(())
}

/// Returns the feature levels that the options request.
fn requested_levels(options: &Options, command: &str) -> Result<BTreeMap<String, i16>, Failure> {
    let mut requested = BTreeMap::new();
    if let Some(release) = options.value("release-version") {
        if options.has("metadata") || options.has("feature") {
            let message = "Can not specify `release-version` with other feature flags.";
            return Err(Failure::Failed(message.to_owned()));
        }
        let level = releases::level(release)?;
        requested.insert(METADATA_VERSION.to_owned(), level);
        let features = releases::features(level).filter(|(_, level)| command != "upgrade" || *level > 0);
        requested.extend(features.map(|(name, level)| (name.to_owned(), level)));
    }
    if let Some(release) = options.value("metadata") {
        requested.insert(METADATA_VERSION.to_owned(), releases::level(release)?);
    }
    for feature in options.values("feature") {
        let (name, level) =
            if command == "disable" { (feature.to_owned(), 0) } else { releases::parse(feature)? };
        if requested.insert(name.clone(), level).is_some() {
            return Err(Failure::Failed(format!("Feature {name} was specified more than once.")));
        }
    }
    if requested.is_empty() {
        return Err(Failure::Failed(format!("You must specify at least one feature to {command}")));
    }
    Ok(requested)
}

async fn update(
    options: &Options,
    cluster: &Cluster,
    command: &str,
    upgrade_type: i8,
    out: &mut Out,
) -> Result<(), Failure> {
    let requested = requested_levels(options, command)?;
    let update = |(name, level): (&String, &i16)| FeatureUpdateKey {
        feature: name.as_str().into(),
        max_version_level: *level,
        allow_downgrade: upgrade_type > 1,
        upgrade_type,
    };
    let is_dry = options.has("dry-run");
    let request = UpdateFeaturesRequest {
        timeout_ms: TIMEOUT_MS,
        feature_updates: requested.iter().map(update).collect(),
        validate_only: is_dry,
    };
    let response = cluster.retry(async || cluster.admin.connection().await?.send(&request).await).await;
    let rejection = match response {
        // Before version 2, each feature has an error of its own.
        Ok(response) => {
            Refused::check(response.error_code, response.error_message.as_ref()).err().or_else(|| {
                response
                    .results
                    .iter()
                    .find_map(|it| Refused::check(it.error_code, it.error_message.as_ref()).err())
            })
        }
        Err(ClientError::Refused(rejection)) => Some(rejection),
        Err(error) => return Err(error.into()),
    };
    for (name, level) in &requested {
        let target = if command == "disable" { String::new() } else { format!(" to {level}") };
        match &rejection {
            Some(rejection) => {
                let helper = if is_dry { "Can not" } else { "Could not" };
                writeln!(out, "{helper} {command} {name}{target}. {}", java::message(rejection))?;
            }
            None => {
                let verb = if is_dry { "can be" } else { "was" };
                writeln!(out, "{name} {verb} {command}d{target}.")?;
            }
        }
    }
    match rejection {
        Some(_) => {
            let count = requested.len();
            Err(Failure::Failed(format!("{count} out of {count} operation(s) failed.")))
        }
        None => Ok(()),
    }
}
