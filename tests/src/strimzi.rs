//! Runs `milena migrate strimzi` on the manifests in `tests/strimzi`.

use std::fs;
use std::process::Command;

use anyhow::Result;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};

use crate::ca::TestCa;
use crate::paths;

/// The names of the manifests. Each has the cluster `shop` with a listener on port 9092, and the topic `orders`.
pub const MANIFESTS: [&str; 3] = ["zookeeper", "pools", "secured"];

/// The result of a conversion.
#[derive(Debug, PartialEq)]
pub struct Converted {
    /// The exit code.
    pub code: Option<i32>,
    /// Standard output.
    pub yaml: String,
    /// The resources in `yaml`.
    pub resources: Vec<Value>,
    /// Standard error.
    pub findings: String,
}

impl Converted {
    /// Returns the spec of the last resource of a kind, or null.
    pub fn spec(&self, kind: &str) -> &Value {
        self.resources.iter().rfind(|it| it["kind"] == kind).map_or(&Value::Null, |it| &it["spec"])
    }
}

/// Reads one of [`MANIFESTS`].
pub fn manifest(name: &str) -> Result<String> {
    Ok(fs::read_to_string(paths::repository().join(format!("tests/strimzi/{name}.yaml")))?)
}

/// Returns the Secrets in which Strimzi would keep `ca`, as further documents.
pub fn ca_secrets(ca: &TestCa) -> String {
    let secret = |name: &str, key: &str, text: &str| {
        let data = json!({key: BASE64_STANDARD.encode(text)});
        format!(
            "---\n{}\n",
            json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "data": data})
        )
    };
    secret("shop-cluster-ca", "ca.key", &ca.key())
        + &secret("shop-cluster-ca-cert", "ca.crt", &ca.certificate)
}

/// Converts `input`, which is passed on standard input.
pub fn convert(input: impl AsRef<[u8]>, options: &[&str]) -> Result<Converted> {
    let file = tempfile::NamedTempFile::new()?;
    fs::write(&file, input)?;
    let mut command = Command::new(paths::binary("milena"));
    let output = command.args(["migrate", "strimzi"]).args(options).stdin(file.reopen()?).output()?;
    let (yaml, findings) = (String::from_utf8(output.stdout)?, String::from_utf8(output.stderr)?);
    let resources = serde_saphyr::from_str_multiple::<Value, _>(&yaml)?;
    Ok(Converted { code: output.status.code(), yaml, resources, findings })
}
