//! Imports a CA that the user provides. It is accepted only if nodes would trust the certificates that it signs.

use k8s_openapi::jiff::Timestamp;
use milena_client::security::TlsSettings;
use rcgen::KeyPair;
use x509_parser::pem::Pem;

use super::{Ca, CaError, Certificate, parse_certificate};

const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
const END: &str = "-----END CERTIFICATE-----";

impl Ca {
    /// Imports the CA whose private key is `key` (PKCS #1, SEC 1 or PKCS #8, in PEM). `certificates` holds its certificate and
    /// those of its issuers, in any order. The CA must be able to sign a node certificate for `names`. `now` must be the real
    /// time, because the TLS library verifies that certificate with the system clock.
    pub(crate) fn import(
        certificates: &str,
        key: &str,
        names: &[String],
        now: Timestamp,
    ) -> Result<Self, CaError> {
        let key = private_key(key)
            .ok_or_else(|| unusable("its private key is missing, encrypted or of an unsupported type"))?;
        let mut others = split(certificates);
        // A renewed certificate can have the same key as an expired one.
        others.sort_by_key(|(_, parsed)| !parsed.is_valid_at(now));
        let own = others.iter().position(|(_, parsed)| parsed.has_key(&key));
        let (mut chain, mut last) =
            others.remove(own.ok_or_else(|| unusable("no certificate matches the private key"))?);
        check_certificate(&last, now)?;
        let ca = Self::from_pem(&chain, &key)?;
        ca.check_signing(names, now)?;
        others.retain(|(_, parsed)| parsed.is_valid_at(now));
        while last.issuer != last.subject {
            let Some(index) = others.iter().position(|(_, parsed)| parsed.is_issuer_of(&last)) else {
                break;
            };
            let (pem, issuer) = others.remove(index);
            chain.push_str(&pem);
            last = issuer;
        }
        Ok(ca.with_chain(&chain))
    }

    /// Issues a node certificate and verifies it as a node would. This detects name constraints, for example.
    pub(crate) fn check_signing(&self, names: &[String], now: Timestamp) -> Result<(), CaError> {
        let issued = self.issue_to_node("check", names, now, 1)?;
        // rcgen keeps only one value of each attribute when it writes the issuer name.
        if !parse_certificate(&issued.certificate)?.is_signed_by(self) {
            return Err(unusable(
                "its subject repeats an attribute such as DC or OU, which is not supported",
            ));
        }
        let settings = TlsSettings::read(&|key| match key {
            "ssl.keystore.key" => Some(issued.key.clone()),
            "ssl.keystore.certificate.chain" => Some(issued.certificate.clone()),
            "ssl.truststore.certificates" => Some(self.certificate.clone()),
            _ => None,
        });
        settings
            .and_then(|settings| settings.check_among_equals())
            .map_err(|error| CaError::Unusable(error.0))
    }
}

fn check_certificate(certificate: &Certificate, now: Timestamp) -> Result<(), CaError> {
    let (from, until) = (certificate.not_before, certificate.not_after);
    if !certificate.is_ca {
        Err(unusable("it lacks CA:TRUE or the key usage keyCertSign"))
    } else if certificate.key_id.is_empty() {
        Err(unusable("it has no subject key identifier"))
    } else if !certificate.is_valid_at(now) {
        Err(CaError::Unusable(format!("it is valid only from {from} to {until}")))
    } else {
        Ok(())
    }
}

fn unusable(reason: &str) -> CaError {
    CaError::Unusable(reason.to_owned())
}

/// Returns the private key without other PEM sections, such as the parameters that `openssl ecparam` writes.
fn private_key(pem: &str) -> Option<String> {
    let mut sections = Pem::iter_from_buffer(pem.as_bytes()).map_while(Result::ok);
    let section = sections.find(|section| section.label.ends_with("PRIVATE KEY"))?;
    Some(KeyPair::try_from(section.contents.as_slice()).ok()?.serialize_pem())
}

/// Returns each certificate with its PEM text, from which comments and carriage returns are removed.
fn split(pem: &str) -> Vec<(String, Certificate)> {
    let read = |section: &str| {
        let lines: Vec<_> = section.split_once(END)?.0.split_whitespace().collect();
        let pem = format!("{BEGIN}\n{}\n{END}\n", lines.join("\n"));
        let parsed = Certificate::read(&pem)?;
        Some((pem, parsed))
    };
    pem.split(BEGIN).filter_map(read).collect()
}
