//! Converts a client properties file to the TLS and SASL settings of a mirror.
//!
//! The brokers do not have the files that it names, so its stores become PEM text. Their passwords are not sent.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use milena_client::security::{SecurityError, TlsSettings};
use milena_core::config::mirror::client::{
    SECURITY_PROTOCOL, SSL_KEYSTORE_CERTIFICATE_CHAIN, SSL_KEYSTORE_KEY, SSL_TRUSTSTORE_CERTIFICATES,
};
use milena_core::mirror::is_client_key;
use milena_protocol::STRING_BYTES_MAX;

use crate::connect::{self, Properties};
use crate::failure::Failure;

/// The bytes that fill one line of 64 Base64 characters.
const LINE_BYTES: usize = 48;

pub(super) fn read(path: &str) -> Result<Properties, Failure> {
    let properties = connect::resolve(&connect::read(path)?)?;
    convert(&properties).map_err(|error| Failure::Failed(format!("{path}: {error}")))
}

/// Keeps only the keys that the security protocol uses.
fn convert(properties: &Properties) -> Result<Properties, SecurityError> {
    let protocol =
        properties.get(SECURITY_PROTOCOL.name).map(|it| it.trim().to_uppercase()).unwrap_or_default();
    let (has_tls, has_sasl) = (protocol.ends_with("SSL"), protocol.starts_with("SASL_"));
    let is_used = |key: &str| match key.split_once('.') {
        Some(("ssl", rest)) => has_tls && !rest.starts_with("key") && !rest.starts_with("truststore"),
        Some(("sasl", _)) => has_sasl,
        _ => true,
    };
    let mut settings = properties.clone();
    settings.retain(|key, _| is_client_key(key) && is_used(key));
    if has_tls {
        settings.extend(inline_stores(&TlsSettings::read(&|key| properties.get(key).cloned())?)?);
    }
    Ok(settings)
}

fn inline_stores(tls: &TlsSettings) -> Result<Properties, SecurityError> {
    let mut settings = Properties::new();
    if let Some(trusted) = &tls.trusted {
        // An unreadable store has no certificates, and an empty value would select the system's CAs.
        tls.trust()?;
        let text: String = trusted.iter().map(|der| pem("CERTIFICATE", der)).collect();
        if text.len() > STRING_BYTES_MAX {
            return Err(SecurityError(format!(
                "the trust store has more than {STRING_BYTES_MAX} bytes as PEM: keep only the CA of the source, \
                 or remove the ssl.truststore keys to use the system CAs of the brokers"
            )));
        }
        settings.insert(SSL_TRUSTSTORE_CERTIFICATES.name.to_owned(), text);
    }
    if let Some(identity) = &tls.identity {
        let chain: String = identity.chain.iter().map(|der| pem("CERTIFICATE", der)).collect();
        settings.insert(SSL_KEYSTORE_CERTIFICATE_CHAIN.name.to_owned(), chain);
        // The brokers detect the format of a key from its bytes, so one label fits all formats.
        settings.insert(SSL_KEYSTORE_KEY.name.to_owned(), pem("PRIVATE KEY", identity.key.secret_der()));
    }
    Ok(settings)
}

fn pem(label: &str, der: &[u8]) -> String {
    let lines: Vec<String> = der.chunks(LINE_BYTES).map(|line| STANDARD.encode(line)).collect();
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", lines.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_keys_that_the_protocol_uses_are_kept() {
        let parse = |text: &str| -> Properties { connect::pairs(text.split(' ')).collect() };
        for (kept, dropped) in [
            (
                "security.protocol=sasl_plaintext sasl.mechanism=PLAIN",
                "ssl.keystore.location=missing acks=all",
            ),
            (
                "security.protocol=SSL ssl.endpoint.identification.algorithm=",
                "sasl.mechanism=GSSAPI ssl.keystore.type=JKS",
            ),
            ("security.protocol=PLAINTEXT", "bootstrap.servers=a:1 topics=a sasl.jaas.config=secret"),
        ] {
            assert_eq!(convert(&parse(&format!("{kept} {dropped}"))), Ok(parse(kept)));
        }
    }
}
