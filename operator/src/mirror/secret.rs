//! Converts the Secrets of a source to Kafka's client keys. This module does no I/O, and its errors never contain a value.
//!
//! The Secret's own keys override those in `client.properties`. Keys that a mirror does not accept are ignored.

use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use milena_client::security::jaas;
use milena_core::config::file;
use milena_core::mirror::is_client_key;
use milena_protocol::STRING_BYTES_MAX;

use super::validate::{Rejection, Settings};

const PROPERTIES: &str = "client.properties";
const PROTOCOL: &str = "security.protocol";
const MECHANISM: &str = "sasl.mechanism";
const JAAS: &str = "sasl.jaas.config";
const TRUSTED: &str = "ssl.truststore.certificates";
const CHAIN: &str = "ssl.keystore.certificate.chain";
const KEY: &str = "ssl.keystore.key";
/// The names that KafkaUsers, cert-manager and librdkafka use.
const ALIASES: [(&str, &str); 8] = [
    ("ca.crt", TRUSTED),
    ("user.crt", CHAIN),
    ("user.key", KEY),
    ("tls.crt", CHAIN),
    ("tls.key", KEY),
    ("sasl.mechanisms", MECHANISM),
    ("sasl.username", "username"),
    ("sasl.password", "password"),
];

/// Returns the TLS and SASL keys of a mirror. Only the trusted certificates are read from `ca`.
pub(super) fn client_settings(
    credentials: Option<&Secret>,
    ca: Option<&Secret>,
) -> Result<Settings, Rejection> {
    let Some(main) = credentials.or(ca) else { return Ok(Settings::new()) };
    let mut keys = credentials.map(entries).transpose()?.unwrap_or_default();
    if let Some(ca) = ca {
        let trusted = entries(ca)?.remove(TRUSTED).ok_or_else(|| invalid(ca, "the key ca.crt is missing"))?;
        keys.insert(TRUSTED.to_owned(), trusted);
    }
    complete(main, keys)
}

fn invalid(secret: &Secret, problem: impl Into<String>) -> Rejection {
    Rejection::InvalidSecret { name: secret.name_any(), problem: problem.into() }
}

fn entries(secret: &Secret) -> Result<Settings, Rejection> {
    let properties = secret.data.as_ref().and_then(|data| data.get(PROPERTIES));
    let properties = properties.map(|bytes| file::entries(&bytes.0)).transpose();
    let properties =
        properties.map_err(|_| invalid(secret, "client.properties is not a valid properties file"))?;
    // A value that was created from a file often ends with a line break.
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim_end_matches(['\r', '\n']).to_owned();
    let own = secret.data.iter().flatten().map(|(key, value)| (key.clone(), text(&value.0)));
    let mut entries = Settings::new();
    for (key, value) in properties.into_iter().flatten().chain(own) {
        let alias = ALIASES.iter().find(|(alias, _)| *alias == key);
        entries.insert(alias.map_or(key, |(_, name)| (*name).to_owned()), value);
    }
    Ok(entries)
}

/// Adds the keys that follow from the others, and removes those that a mirror does not accept.
fn complete(secret: &Secret, mut keys: Settings) -> Result<Settings, Rejection> {
    for (store, inline, files) in
        [("truststore", TRUSTED, "ca.crt"), ("keystore", KEY, "user.crt and user.key")]
    {
        if keys.contains_key(&format!("ssl.{store}.location")) && !keys.contains_key(inline) {
            return Err(invalid(
                secret,
                format!("the brokers cannot read ssl.{store}.location: add {files} in PEM format"),
            ));
        }
        keys.remove(&format!("ssl.{store}.type"));
    }
    if let Some(login) = login(secret, &keys)? {
        let module = jaas::module(&login).map_err(|error| invalid(secret, format!("{JAAS}: {error}")))?;
        let mechanism = if module.class.ends_with(".PlainLoginModule") { "PLAIN" } else { "SCRAM-SHA-512" };
        keys.entry(MECHANISM.to_owned()).or_insert_with(|| mechanism.to_owned());
        keys.insert(JAAS.to_owned(), login);
    }
    keys.retain(|key, _| is_client_key(key));
    if keys.is_empty() {
        return Err(invalid(
            secret,
            format!("expected {JAAS}, username and password, user.crt and user.key, ca.crt or {PROPERTIES}"),
        ));
    }
    if let Some((key, _)) = keys.iter().find(|(_, value)| value.len() > STRING_BYTES_MAX) {
        return Err(invalid(secret, format!("the value for {key} has more than {STRING_BYTES_MAX} bytes")));
    }
    // A password is sent without TLS only on request.
    let protocol = if keys.contains_key(JAAS) { "SASL_SSL" } else { "SSL" };
    keys.entry(PROTOCOL.to_owned()).or_insert_with(|| protocol.to_owned());
    Ok(keys)
}

/// Returns the JAAS configuration, if the keys have one or have a user name and a password.
fn login(secret: &Secret, keys: &Settings) -> Result<Option<String>, Rejection> {
    let escaped = |key: &str| keys.get(key).map(|value| value.replace('\\', "\\\\").replace('"', "\\\""));
    let is_plain = keys.get(MECHANISM).is_some_and(|mechanism| mechanism.trim() == "PLAIN");
    let module = if is_plain { "plain.PlainLoginModule" } else { "scram.ScramLoginModule" };
    match (keys.get(JAAS), escaped("username"), escaped("password")) {
        (Some(login), ..) => Ok(Some(login.clone())),
        (None, Some(user), Some(password)) => Ok(Some(format!(
            "org.apache.kafka.common.security.{module} required username=\"{user}\" password=\"{password}\";"
        ))),
        (None, None, None) => Ok(None),
        _ => Err(invalid(secret, "username and password must be set together")),
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::ByteString;

    use super::*;

    const LOGIN: &str =
        r#"org.apache.kafka.common.security.scram.ScramLoginModule required username="a" password="b\"";"#;

    fn secret(pairs: &[(&str, &str)]) -> Secret {
        let data =
            pairs.iter().map(|(key, value)| ((*key).to_owned(), ByteString(value.as_bytes().to_vec())));
        Secret { data: Some(data.collect()), ..Secret::default() }
    }

    fn check(pairs: &[(&str, &str)], ca: Option<&Secret>, expected: &[(&str, &str)]) {
        let expected: Settings =
            expected.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        assert_eq!(client_settings(Some(&secret(pairs)), ca), Ok(expected));
    }

    #[test]
    fn common_layouts_become_client_keys() {
        assert_eq!(client_settings(None, None), Ok(Settings::new()));
        let scram = [(PROTOCOL, "SASL_SSL"), (MECHANISM, "SCRAM-SHA-512"), (JAAS, LOGIN)];
        check(&[("password", "b"), (JAAS, LOGIN)], None, &scram);
        check(&[("username", "a"), ("password", "b\"\n")], None, &scram);

        let user = [("ca.crt", "clients"), ("user.crt", "c"), ("user.key", "k"), ("user.password", "p")];
        let ca = secret(&[("ca.crt", "cluster"), ("tls.key", "other")]);
        check(&user, Some(&ca), &[(PROTOCOL, "SSL"), (TRUSTED, "cluster"), (CHAIN, "c"), (KEY, "k")]);

        let java =
            "acks=all\nssl.truststore.location=/t.jks\nssl.truststore.type=JKS\nssl.truststore.password=p";
        check(&[(PROPERTIES, java), ("ca.crt", "c")], None, &[(PROTOCOL, "SSL"), (TRUSTED, "c")]);

        let librdkafka =
            "security.protocol=SASL_SSL\nsasl.mechanisms=PLAIN\nsasl.username=a\nsasl.password=b\"";
        let plain = LOGIN.replace("scram.Scram", "plain.Plain");
        let expected = [(PROTOCOL, "SASL_PLAINTEXT"), (MECHANISM, "PLAIN"), (JAAS, plain.as_str())];
        check(&[(PROPERTIES, librdkafka), (PROTOCOL, "SASL_PLAINTEXT")], None, &expected);
    }

    #[test]
    fn errors_name_the_key_and_never_the_value() {
        let long = "hush".repeat(STRING_BYTES_MAX);
        for (key, value, expected) in [
            ("password", "hush", "username"),
            ("token", "hush", "expected"),
            (JAAS, "Module required password=\"hush", JAAS),
            (PROPERTIES, "ssl.keystore.location=/hush", "user.key"),
            (PROPERTIES, "password=\\uhush", "not a valid"),
            ("ca.crt", long.as_str(), "more than"),
        ] {
            let error = client_settings(Some(&secret(&[(key, value)])), None).unwrap_err().to_string();
            assert!(error.contains(expected) && !error.contains("hush"), "{error}");
        }
    }
}
