//! Key stores and passwords in the format of the Apache Kafka and Confluent images. The variables contain names of files in a
//! fixed directory, and passwords are read from such files.

use std::path::Path;

const SECRETS_DIR: &str = "/etc/kafka/secrets";

/// Variables that contain the file name of a store, and the keys that they set.
const STORES: [(&str, &str); 2] = [
    ("KAFKA_SSL_KEYSTORE_FILENAME", "ssl.keystore.location"),
    ("KAFKA_SSL_TRUSTSTORE_FILENAME", "ssl.truststore.location"),
];
/// Variables that contain the name of a password file, and the keys that they set.
const PASSWORDS: [(&str, &str); 3] = [
    ("KAFKA_SSL_KEYSTORE_CREDENTIALS", "ssl.keystore.password"),
    ("KAFKA_SSL_KEY_CREDENTIALS", "ssl.key.password"),
    ("KAFKA_SSL_TRUSTSTORE_CREDENTIALS", "ssl.truststore.password"),
];

/// Returns true if the variable contains the name of a store or of a password file.
pub(super) fn is_secret_variable(variable: &str) -> bool {
    STORES.iter().chain(&PASSWORDS).any(|(known, _)| *known == variable)
}

/// Returns the key that a variable sets, and its value. An unreadable password file is an error only if a listener needs the
/// password.
pub(super) fn setting(variable: &str, value: &str) -> Option<(&'static str, String)> {
    let key =
        |table: &[(&str, &'static str)]| table.iter().find(|(known, _)| *known == variable).map(|it| it.1);
    let path = Path::new(SECRETS_DIR).join(value.trim());
    if let Some(key) = key(&STORES) {
        return Some((key, path.display().to_string()));
    }
    let key = key(&PASSWORDS)?;
    match std::fs::read_to_string(&path) {
        Ok(password) => Some((key, password.trim_end_matches(['\r', '\n']).to_owned())),
        Err(error) => {
            tracing::warn!(variable, path = %path.display(), %error, "cannot read a password file");
            None
        }
    }
}
