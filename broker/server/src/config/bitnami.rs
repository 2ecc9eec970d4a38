//! SASL and TLS settings in the format of Bitnami's images. Users, passwords and the store type come from dedicated variables,
//! and the stores from a fixed directory. `NAME_FILE` is the path of a file that holds the value of `NAME`.
//!
//! | variable | meaning |
//! |---|---|
//! | `KAFKA_CLIENT_USERS`, `KAFKA_CLIENT_PASSWORDS` | users of every SASL listener, separated by commas, semicolons or spaces |
//! | `KAFKA_INTER_BROKER_USER`, `_PASSWORD`; `KAFKA_CONTROLLER_USER`, `_PASSWORD` | credentials for connections between nodes |
//! | `KAFKA_TLS_TYPE`, `KAFKA_CERTIFICATE_PASSWORD`, `KAFKA_TLS_TRUSTSTORE_FILE`, `KAFKA_TLS_CLIENT_AUTH` | key and trust store |
//!
//! These variables never override keys that the standard variables set. Source: `libkafka.sh` of the images.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context as _, ensure};

use super::environment::Environment;
use super::source::CREATE_USERS;

/// Pairs of a variable name and its older alias (empty if there is none), both without the `KAFKA_` prefix.
const VARIABLES: [(&str, &str); 10] = [
    ("CLIENT_USERS", "BROKER_USER"),
    ("CLIENT_PASSWORDS", "BROKER_PASSWORD"),
    ("INTER_BROKER_USER", ""),
    ("INTER_BROKER_PASSWORD", ""),
    ("CONTROLLER_USER", ""),
    ("CONTROLLER_PASSWORD", ""),
    ("TLS_TYPE", ""),
    ("CERTIFICATE_PASSWORD", ""),
    ("TLS_TRUSTSTORE_FILE", ""),
    ("TLS_CLIENT_AUTH", ""),
];
/// The directories in which the key store and trust store are mounted.
const CERT_DIRS: [&str; 2] = ["/opt/bitnami/kafka/config/certs", "/bitnami/kafka/config/certs"];
const MECHANISMS: &str = "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512";

/// The values of Bitnami variables, by name.
pub(super) type Variables = BTreeMap<&'static str, String>;

/// Stores the variable if it is a Bitnami variable, and returns whether it is one.
pub(super) fn take(variables: &mut Variables, variable: &str, value: &str) -> anyhow::Result<bool> {
    let Some(name) = variable.strip_prefix("KAFKA_") else { return Ok(false) };
    let known = |name: &str| {
        let is_match = |known: &&(&str, &str)| known.0 == name || (known.1 == name && !name.is_empty());
        VARIABLES.iter().find(is_match).map(|known| known.0)
    };
    if let Some(name) = known(name) {
        variables.insert(name, value.to_owned());
        return Ok(true);
    }
    let Some(name) = name.strip_suffix("_FILE").and_then(known) else { return Ok(false) };
    let text = std::fs::read_to_string(value).with_context(|| format!("{variable}: open {value}"))?;
    variables.entry(name).or_insert_with(|| text.trim_end_matches(['\r', '\n']).to_owned());
    Ok(true)
}

/// Sets the keys that are derived from the Bitnami variables. The listeners must already be final.
pub(super) fn complete(environment: &mut Environment) -> anyhow::Result<()> {
    let variables = std::mem::take(&mut environment.bitnami);
    if variables.is_empty() {
        return Ok(());
    }
    let secured = |protocols: [&str; 2]| {
        let listeners = environment.value("listeners").unwrap_or_default();
        let names = listeners.split(',').filter_map(|entry| Some(entry.trim().split_once("://")?.0));
        let names = names.filter(|name| protocols.contains(&&*protocol(environment, name)));
        names.map(ToOwned::to_owned).collect::<Vec<_>>()
    };
    let (sasl_listeners, has_tls) =
        (secured(["SASL_PLAINTEXT", "SASL_SSL"]), !secured(["SSL", "SASL_SSL"]).is_empty());
    if !sasl_listeners.is_empty() {
        add_sasl_configs(environment, &variables, &sasl_listeners)?;
    }
    if has_tls {
        add_stores(environment, &variables, &CERT_DIRS.map(Path::new))?;
    }
    Ok(())
}

/// Returns a listener's security protocol from the protocol map. The default is the listener's name.
fn protocol(environment: &Environment, listener: &str) -> String {
    let map = environment.value("listener.security.protocol.map").unwrap_or_default();
    let mut pairs = map.split(',').filter_map(|pair| pair.trim().split_once(':'));
    let mapped = pairs.find(|(name, _)| name.eq_ignore_ascii_case(listener)).map(|(_, protocol)| protocol);
    mapped.unwrap_or(listener).to_uppercase()
}

fn add_sasl_configs(
    environment: &mut Environment,
    variables: &Variables,
    listeners: &[String],
) -> anyhow::Result<()> {
    let list = |name: &str| -> Vec<String> {
        let text = variables.get(name).map_or("", String::as_str);
        let parts = text.split([',', ';', ' ']).filter(|part| !part.is_empty());
        parts.map(ToOwned::to_owned).collect()
    };
    let (users, passwords) = (list("CLIENT_USERS"), list("CLIENT_PASSWORDS"));
    ensure!(
        users.len() == passwords.len(),
        "KAFKA_CLIENT_USERS has {} users, KAFKA_CLIENT_PASSWORDS has {} passwords",
        users.len(),
        passwords.len()
    );
    let users: Vec<_> = users.into_iter().zip(passwords).collect();
    let own = |user: &str, password: &str, default_user: &str| {
        let password = variables.get(password)?.clone();
        Some((variables.get(user).map_or(default_user, String::as_str).to_owned(), password))
    };
    let between_brokers = own("INTER_BROKER_USER", "INTER_BROKER_PASSWORD", "user");
    let to_controllers = own("CONTROLLER_USER", "CONTROLLER_PASSWORD", "controller_user");
    set_if_absent(environment, "sasl.enabled.mechanisms", MECHANISMS);
    let text = |environment: &Environment, key: &str| environment.value(key).unwrap_or_default().to_owned();
    let (controllers, brokers) =
        (text(environment, "controller.listener.names"), text(environment, "inter.broker.listener.name"));
    for listener in listeners {
        let is_controller = controllers.split(',').any(|name| name.trim() == listener);
        let (own, mechanisms) = if is_controller {
            (&to_controllers, text(environment, "sasl.mechanism.controller.protocol"))
        } else {
            let own = if *listener == brokers { &between_brokers } else { &None };
            (own, text(environment, "sasl.enabled.mechanisms"))
        };
        let clients = if is_controller { &[][..] } else { &users };
        for mechanism in mechanisms.split(',').map(|name| name.trim().to_lowercase()) {
            let key = format!("listener.name.{}.{mechanism}.sasl.jaas.config", listener.to_lowercase());
            set_if_absent(environment, &key, &entry(&mechanism, own.as_ref(), clients));
        }
    }
    let stored = users.iter().chain(&between_brokers).map(|(user, password)| format!("{user}:{password}"));
    let stored = stored.collect::<Vec<_>>().join("\n");
    if text(environment, "sasl.enabled.mechanisms").contains("SCRAM") && !stored.is_empty() {
        set_if_absent(environment, CREATE_USERS, &stored);
    }
    Ok(())
}

/// Builds a JAAS entry with this node's credentials and the users that may authenticate.
fn entry(mechanism: &str, own: Option<&(String, String)>, clients: &[(String, String)]) -> String {
    let quoted = |text: &str| format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""));
    let login =
        own.map(|(user, password)| format!(" username={} password={}", quoted(user), quoted(password)));
    let login = login.unwrap_or_default();
    if mechanism != "plain" {
        return format!("org.apache.kafka.common.security.scram.ScramLoginModule required{login};");
    }
    let users = clients.iter().chain(own);
    let users: String = users.map(|(user, password)| format!(" user_{user}={}", quoted(password))).collect();
    format!("org.apache.kafka.common.security.plain.PlainLoginModule required{login}{users};")
}

fn add_stores(environment: &mut Environment, variables: &Variables, dirs: &[&Path]) -> anyhow::Result<()> {
    let is_pem = variables.get("TLS_TYPE").is_some_and(|kind| kind.eq_ignore_ascii_case("PEM"));
    let (kind, extension) = if is_pem { ("PEM", "pem") } else { ("JKS", "jks") };
    let found = |name: &str| {
        let mut paths = dirs.iter().map(|dir| dir.join(name));
        paths.find(|path| path.is_file()).map(|path| path.display().to_string())
    };
    let key_store = found(&format!("kafka.keystore.{extension}"));
    let trust_store = variables.get("TLS_TRUSTSTORE_FILE").filter(|path| !path.is_empty()).cloned();
    let trust_store = trust_store.or_else(|| found(&format!("kafka.truststore.{extension}")));
    match (key_store, found("kafka.keystore.key")) {
        (Some(certificate), Some(key)) if is_pem => {
            let read = |path: &str| std::fs::read_to_string(path).with_context(|| format!("open {path}"));
            set_if_absent(environment, "ssl.keystore.certificate.chain", &read(&certificate)?);
            set_if_absent(environment, "ssl.keystore.key", &read(&key)?);
        }
        (Some(store), _) => set_if_absent(environment, "ssl.keystore.location", &store),
        (None, _) => {}
    }
    set_if_absent(environment, "ssl.keystore.type", kind);
    set_if_absent(environment, "ssl.truststore.type", kind);
    if let Some(store) = trust_store {
        set_if_absent(environment, "ssl.truststore.location", &store);
    }
    let client_auth = variables.get("TLS_CLIENT_AUTH").map_or("required", String::as_str);
    set_if_absent(environment, "ssl.client.auth", client_auth);
    if let Some(password) = variables.get("CERTIFICATE_PASSWORD").filter(|password| !password.is_empty()) {
        set_if_absent(environment, "ssl.key.password", password);
        if !is_pem {
            set_if_absent(environment, "ssl.keystore.password", password);
            set_if_absent(environment, "ssl.truststore.password", password);
        }
    }
    Ok(())
}

fn set_if_absent(environment: &mut Environment, key: &str, value: &str) {
    if !environment.keys.contains_key(key) {
        environment.set(key, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn environment(variables: &[(&str, &str)]) -> anyhow::Result<BTreeMap<String, String>> {
        let variables = variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        let mut environment = super::super::environment::read(variables)?;
        complete(&mut environment)?;
        Ok(environment.keys.into_iter().map(|(key, setting_value)| (key, setting_value.value)).collect())
    }

    #[test]
    fn configured_users_are_added_to_every_sasl_listener() {
        let keys = environment(&[
            ("KAFKA_CFG_LISTENERS", "CLIENT://:9092,INTERNAL://:9094,CONTROLLER://:9093"),
            (
                "KAFKA_CFG_LISTENER_SECURITY_PROTOCOL_MAP",
                "CLIENT:SASL_PLAINTEXT,INTERNAL:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT",
            ),
            ("KAFKA_CFG_CONTROLLER_LISTENER_NAMES", "CONTROLLER"),
            ("KAFKA_CFG_INTER_BROKER_LISTENER_NAME", "INTERNAL"),
            ("KAFKA_CFG_SASL_ENABLED_MECHANISMS", "PLAIN,SCRAM-SHA-512"),
            ("KAFKA_CFG_SASL_MECHANISM_CONTROLLER_PROTOCOL", "PLAIN"),
            ("KAFKA_CLIENT_USERS", "alice;bob"),
            ("KAFKA_CLIENT_PASSWORDS", "a\"b,c"),
            ("KAFKA_INTER_BROKER_PASSWORD", "inner"),
            ("KAFKA_CONTROLLER_USER", "control"),
            ("KAFKA_CONTROLLER_PASSWORD", "hidden"),
        ])
        .unwrap();
        let plain = "org.apache.kafka.common.security.plain.PlainLoginModule required";
        let scram = "org.apache.kafka.common.security.scram.ScramLoginModule required";
        let users = "user_alice=\"a\\\"b\" user_bob=\"c\"";
        let jaas = |listener: &str| keys[&format!("listener.name.{listener}.sasl.jaas.config")].clone();
        assert_eq!(jaas("client.plain"), format!("{plain} {users};"));
        assert_eq!(jaas("client.scram-sha-512"), format!("{scram};"));
        let own = "username=\"user\" password=\"inner\"";
        assert_eq!(jaas("internal.plain"), format!("{plain} {own} {users} user_user=\"inner\";"));
        assert_eq!(jaas("internal.scram-sha-512"), format!("{scram} {own};"));
        let control = "username=\"control\" password=\"hidden\" user_control=\"hidden\"";
        assert_eq!(jaas("controller.plain"), format!("{plain} {control};"));
        assert_eq!(keys[CREATE_USERS], "alice:a\"b\nbob:c\nuser:inner");
    }

    #[test]
    fn users_without_a_password_are_rejected() {
        let error = environment(&[
            ("KAFKA_LISTENERS", "SASL_PLAINTEXT://:9092"),
            ("KAFKA_CLIENT_USERS", "alice,bob"),
            ("KAFKA_CLIENT_PASSWORDS", "a"),
        ]);
        let expected = "KAFKA_CLIENT_USERS has 2 users, KAFKA_CLIENT_PASSWORDS has 1 passwords";
        assert_eq!(error.unwrap_err().to_string(), expected);
    }

    #[test]
    fn stores_are_found_in_their_directory() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["kafka.keystore.jks", "kafka.truststore.jks"] {
            std::fs::write(dir.path().join(name), "").unwrap();
        }
        let mut environment = Environment::default();
        let variables = Variables::from([("CERTIFICATE_PASSWORD", "secret".to_owned())]);
        add_stores(&mut environment, &variables, &[Path::new("/nowhere"), dir.path()]).unwrap();
        let store = dir.path().join("kafka.keystore.jks").display().to_string();
        let expected = [
            ("ssl.keystore.location", &*store),
            ("ssl.keystore.password", "secret"),
            ("ssl.truststore.password", "secret"),
            ("ssl.client.auth", "required"),
        ];
        for (key, value) in expected {
            assert_eq!(environment.value(key), Some(value), "{key}");
        }
    }
}
