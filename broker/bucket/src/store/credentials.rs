//! Selects the environment variables that configure a client.
//!
//! Without complete credentials, `object_store` contacts the cloud's metadata server. That must happen only if the user has
//! chosen it. This module therefore rejects incomplete credentials, and passes only selected variables to `object_store`.

use anyhow::{Context as _, ensure};

use crate::Provider;

/// The variables of one provider.
struct Variables {
    /// Complete sets of credentials, in order of preference.
    sets: &'static [&'static [&'static str]],
    /// The variables that are passed to `object_store` whenever they are set.
    optional: &'static [&'static str],
    /// The variables that are passed instead of `sets` if the credentials come from a metadata server.
    instance: &'static [&'static str],
}

const AWS_METADATA_ENDPOINT: &str = "AWS_EC2_METADATA_SERVICE_ENDPOINT";
const AZURE_ACCOUNT: &str = "AZURE_STORAGE_ACCOUNT_NAME";

const S3: Variables = Variables {
    sets: &[
        &["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"],
        &["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"],
    ],
    optional: &[
        "AWS_DEFAULT_REGION",
        "AWS_REGION",
        "AWS_SESSION_TOKEN",
        "AWS_ROLE_SESSION_NAME",
        "AWS_ENDPOINT_URL_STS",
    ],
    instance: &[
        AWS_METADATA_ENDPOINT,
        "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
        "AWS_CONTAINER_CREDENTIALS_FULL_URI",
        "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
    ],
};

const GOOGLE: Variables = Variables {
    sets: &[&["GOOGLE_SERVICE_ACCOUNT_KEY"], &["GOOGLE_APPLICATION_CREDENTIALS"]],
    optional: &[],
    instance: &[],
};

const AZURE: Variables = Variables {
    sets: &[
        &["AZURE_STORAGE_ACCOUNT_KEY"],
        &["AZURE_STORAGE_SAS_TOKEN"],
        &["AZURE_CLIENT_ID", "AZURE_TENANT_ID", "AZURE_FEDERATED_TOKEN_FILE"],
        &["AZURE_CLIENT_ID", "AZURE_TENANT_ID", "AZURE_CLIENT_SECRET"],
    ],
    optional: &[AZURE_ACCOUNT, "AZURE_AUTHORITY_HOST"],
    instance: &["AZURE_CLIENT_ID", "IDENTITY_ENDPOINT"],
};

/// Returns configuration keys of `object_store` with their values from the environment. An empty variable counts as unset.
pub(super) fn select(
    provider: Provider,
    uses_instance: bool,
    variable: &dyn Fn(&str) -> Option<String>,
) -> anyhow::Result<Vec<(String, String)>> {
    let known = match provider {
        Provider::S3 => S3,
        Provider::Google => GOOGLE,
        Provider::Azure => AZURE,
        Provider::Directory => return Ok(Vec::new()),
    };
    // A Kubernetes Secret that was created from a file often ends in a newline.
    let value = |name: &str| variable(name).map(|it| it.trim().to_owned()).filter(|it| !it.is_empty());
    ensure!(
        provider != Provider::Azure || value(AZURE_ACCOUNT).is_some(),
        "an az:// URL needs {AZURE_ACCOUNT}"
    );
    let names = if uses_instance {
        known.instance
    } else {
        let complete = known.sets.iter().copied().find(|set| set.iter().all(|name| value(name).is_some()));
        complete.with_context(|| {
            let sets: Vec<_> = known.sets.iter().map(|set| set.join(" and ")).collect();
            format!("no credentials: set {}, or choose `instance` credentials", sets.join(", or "))
        })?
    };
    Ok(names
        .iter()
        .chain(known.optional)
        .filter_map(|name| Some((library_key(name), value(name)?)))
        .collect())
}

/// Fails if an `AWS_ENDPOINT*` variable is set. Milena does not use these variables, so the requests would go to Amazon instead.
pub(super) fn reject_endpoint_variables(variable: &dyn Fn(&str) -> Option<String>) -> anyhow::Result<()> {
    for name in ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"] {
        ensure!(
            variable(name).is_none_or(|value| value.trim().is_empty()),
            "{name} is not supported: set object.storage.endpoint or --endpoint, or unset the variable"
        );
    }
    Ok(())
}

fn library_key(variable: &str) -> String {
    if variable == AWS_METADATA_ENDPOINT {
        "metadata_endpoint".to_owned()
    } else {
        variable.to_ascii_lowercase()
    }
}

#[cfg(test)]
mod tests {
    use object_store::aws::AmazonS3ConfigKey;
    use object_store::azure::AzureConfigKey;
    use object_store::gcp::GoogleConfigKey;

    use super::*;

    fn keys(provider: Provider, uses_instance: bool, set: &[&str]) -> anyhow::Result<Vec<String>> {
        let variable = |name: &str| Some(if set.contains(&name) { "x" } else { "\n" }.to_owned());
        Ok(select(provider, uses_instance, &variable)?.into_iter().map(|(key, _)| key).collect())
    }

    #[test]
    fn incomplete_credentials_are_rejected() {
        let set =
            ["AWS_ACCESS_KEY_ID", "AWS_ROLE_ARN", AWS_METADATA_ENDPOINT, AZURE_ACCOUNT, "AZURE_CLIENT_ID"];
        for provider in [Provider::S3, Provider::Google, Provider::Azure] {
            assert!(keys(provider, false, &set).unwrap_err().to_string().starts_with("no credentials"));
        }
    }

    #[test]
    fn only_the_chosen_source_is_passed() {
        let set = ["AWS_ACCESS_KEY_ID", "AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN", AWS_METADATA_ENDPOINT];
        assert_eq!(keys(Provider::S3, false, &set).unwrap(), ["aws_web_identity_token_file", "aws_role_arn"]);
        assert_eq!(keys(Provider::S3, true, &set).unwrap(), ["metadata_endpoint"]);
    }

    #[test]
    fn endpoint_in_a_variable_is_rejected() {
        reject_endpoint_variables(&|_| Some(String::new())).unwrap();
        reject_endpoint_variables(&|name| (name == "AWS_ENDPOINT_URL").then(|| "x".to_owned())).unwrap_err();
    }

    #[test]
    fn library_knows_every_variable() {
        fn check<Key: std::str::FromStr>(known: &Variables) {
            for name in known.sets.concat().iter().chain(known.optional).chain(known.instance) {
                assert!(library_key(name).parse::<Key>().is_ok(), "{name}");
            }
        }
        check::<AmazonS3ConfigKey>(&S3);
        check::<GoogleConfigKey>(&GOOGLE);
        check::<AzureConfigKey>(&AZURE);
    }
}
