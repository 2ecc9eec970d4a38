//! `kafka-storage`: formats log directories, shows their metadata, and generates ids.

use std::io::Write as _;

use milena_broker::storage_tool::{self, FormatRequest};
use milena_protocol::Uuid;
use milena_protocol::ids::base64;

use crate::Out;
use crate::failure::Failure;
use crate::options::{Options, Spec, Takes};
use crate::releases::{self, METADATA_VERSION};

mod scram;

const ABOUT: &str = "Format and inspect log directories.\nCommands: format, info, random-uuid, version-mapping, feature-dependencies.";
const SPECS: &[Spec] = &[
    ("config", Takes::Value, "-c: the broker's configuration file"),
    ("cluster-id", Takes::Value, "-t, format: the cluster id"),
    ("ignore-formatted", Takes::Nothing, "-g, format: skip directories that are already formatted"),
    ("standalone", Takes::Nothing, "-s, format: this controller is the only initial voter"),
    ("no-initial-controllers", Takes::Nothing, "-N, format: this node joins an existing quorum"),
    ("initial-controllers", Takes::Value, "-I, format: id@host:port:directory of each initial voter"),
    ("release-version", Takes::Value, "-r: the release whose feature levels to use"),
    ("feature", Takes::Values, "-f: feature=level"),
    (
        "add-scram",
        Takes::Values,
        "-S, format: the password of a user, SCRAM-SHA-512=[name=alice,password=secret]",
    ),
];
const SHORT: [(&str, &str); 9] = [
    ("-c", "--config"),
    ("-t", "--cluster-id"),
    ("-g", "--ignore-formatted"),
    ("-s", "--standalone"),
    ("-N", "--no-initial-controllers"),
    ("-I", "--initial-controllers"),
    ("-r", "--release-version"),
    ("-f", "--feature"),
    ("-S", "--add-scram"),
];

pub(crate) async fn run(arguments: Vec<String>, out: &mut Out) -> Result<(), Failure> {
    let long = |argument: String| match SHORT.iter().find(|(short, _)| *short == argument) {
        Some((_, long)) => (*long).to_owned(),
        None => argument,
    };
    let options = Options::parse(arguments.into_iter().map(long).collect(), ABOUT, SPECS)?;
    match options.rest.first().map(String::as_str) {
        Some("random-uuid") => {
            // Like Kafka, skip ids that start with a dash, because command-line tools would parse them as options.
            let ids = std::iter::repeat_with(|| base64(Uuid::new_v4()));
            let id = ids.into_iter().find(|id| !id.starts_with('-')).unwrap_or_default();
            Ok(writeln!(out, "{id}")?)
        }
        Some("format") => format(&options, out),
        Some("info") => {
            let info = storage_tool::info(options.required("config")?.as_ref());
            let (lines, is_valid) = info.map_err(|error| Failure::Failed(format!("{error:#}")))?;
            lines.iter().try_for_each(|line| writeln!(out, "{line}"))?;
            if is_valid { Ok(()) } else { Err(Failure::Reported) }
        }
        Some("version-mapping") => releases::show_mapping(options.value("release-version"), out),
        Some("feature-dependencies") => releases::show_dependencies(options.values("feature"), out),
        _ => Err(Failure::Usage(ABOUT.to_owned())),
    }
}

fn format(options: &Options, out: &mut Out) -> Result<(), Failure> {
    let quorum_options: Vec<&str> = ["standalone", "no-initial-controllers", "initial-controllers"]
        .into_iter()
        .filter(|it| options.has(it))
        .collect();
    if let [one, other, ..] = *quorum_options {
        return Err(Failure::Usage(format!("argument --{other}: not allowed with argument --{one}")));
    }
    let mut features: Vec<(String, i16)> = Vec::new();
    if let Some(release) = options.value("release-version") {
        features.push((METADATA_VERSION.to_owned(), releases::level(release)?));
    }
    for feature in options.values("feature") {
        features.push(releases::parse(feature)?);
    }
    if features.iter().filter(|(name, _)| name == METADATA_VERSION).count() > 1 {
        return Err(Failure::Failed(format!(
            "{METADATA_VERSION} is given twice. Set it only with --release-version."
        )));
    }
    let credentials: Result<_, scram::ScramError> =
        options.values("add-scram").map(scram::credential).collect();
    let request = FormatRequest {
        properties: options.required("config")?.into(),
        cluster_id: options.required("cluster-id")?.to_owned(),
        ignore_formatted: options.has("ignore-formatted"),
        standalone: options.has("standalone"),
        joins: options.has("no-initial-controllers"),
        initial_controllers: options.value("initial-controllers").map(ToOwned::to_owned),
        features,
        credentials: credentials.map_err(|error| Failure::Failed(error.to_string()))?,
    };
    let lines = storage_tool::format(&request).map_err(|error| Failure::Failed(format!("{error:#}")))?;
    lines.iter().try_for_each(|line| writeln!(out, "{line}"))?;
    Ok(())
}
