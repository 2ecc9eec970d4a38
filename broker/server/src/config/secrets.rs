//! Key stores and their passwords as the images of Apache Kafka and Confluent take them: the variables hold names of files in
//! a folder, and files hold the passwords.

use std::path::Path;

const FOLDER: &str = "/etc/kafka/secrets";

/// Variables that name a store, and the keys that they set.
const STORES: [(&str, &str); 2] = [
    ("KAFKA_SSL_KEYSTORE_FILENAME", "ssl.keystore.location"),
    ("KAFKA_SSL_TRUSTSTORE_FILENAME", "ssl.truststore.location"),
];
/// Variables that name a file with a password, and the keys that they set.
const PASSWORDS: [(&str, &str); 3] = [
    ("KAFKA_SSL_KEYSTORE_CREDENTIALS", "ssl.keystore.password"),
    ("KAFKA_SSL_KEY_CREDENTIALS", "ssl.key.password"),
    ("KAFKA_SSL_TRUSTSTORE_CREDENTIALS", "ssl.truststore.password"),
];

/// Whether a variable names such a file.
pub(super) fn is_one(variable: &str) -> bool {
    STORES.iter().chain(&PASSWORDS).any(|(known, _)| *known == variable)
}

/// The key that a variable sets, and its value. A password that cannot be read is missed only where a listener needs it.
pub(super) fn setting(variable: &str, value: &str) -> Option<(&'static str, String)> {
    let key =
        |table: &[(&str, &'static str)]| table.iter().find(|(known, _)| *known == variable).map(|it| it.1);
    let path = Path::new(FOLDER).join(value.trim());
    if let Some(key) = key(&STORES) {
        return Some((key, path.display().to_string()));
    }
    let key = key(&PASSWORDS)?;
    match std::fs::read_to_string(&path) {
        Ok(password) => Some((key, password.trim_end_matches(['\r', '\n']).to_owned())),
        Err(error) => {
            tracing::warn!(variable, path = %path.display(), %error, "cannot read a password");
            None
        }
    }
}
