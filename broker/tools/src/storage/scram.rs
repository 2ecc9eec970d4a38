//! Parses `--add-scram`, such as `SCRAM-SHA-256=[name=alice,password=secret]`. A salted password may be given instead of the
//! password. The error messages are copied from Apache Kafka's `ScramParser`.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use milena_client::security::Mechanism;
use milena_client::security::scram::{Hash, ITERATIONS_MIN};
use milena_protocol::STRING_BYTES_MAX;
use milena_protocol::messages::metadata_records::UserScramCredentialRecord;

/// Maximum number of SCRAM iterations that a client has to compute.
const ITERATIONS_MAX: u32 = 16_384;

/// Why an `--add-scram` argument is invalid.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ScramError {
    #[error("Failed to find equals sign in SCRAM argument '{0}'")]
    NoEqualsSign(String),
    #[error("The add-scram mechanism {0} is not supported.")]
    UnsupportedMechanism(String),
    #[error("Expected configuration string to start with [")]
    NoOpeningBracket,
    #[error("Expected configuration string to end with ]")]
    NoClosingBracket,
    #[error("No equals sign found in SCRAM component: {0}")]
    InvalidComponent(String),
    #[error("You must supply 'name' to add-scram")]
    NoName,
    #[error("The 'name' of add-scram may have at most {STRING_BYTES_MAX} bytes")]
    LongName,
    #[error("Failed to decode given {field}: {text}")]
    InvalidBase64 { field: &'static str, text: String },
    #[error("Failed to parse iterations count: {0}")]
    InvalidIterations(String),
    #[error("Unknown SCRAM configurations: {}", .0.join(", "))]
    UnknownKeys(Vec<String>),
    #[error("The 'iterations' value must be >= {ITERATIONS_MIN} for add-scram using {mechanism}")]
    TooFewIterations { mechanism: String },
    #[error("The 'iterations' value must be <= {ITERATIONS_MAX} for add-scram using {mechanism}")]
    TooManyIterations { mechanism: String },
    #[error("You must supply 'salt' with 'saltedpassword' to add-scram")]
    NoSalt,
    #[error("You must supply one of 'password' or 'saltedpassword' to add-scram")]
    NoPassword,
}

/// Parses an `--add-scram` argument into the credential record that the cluster stores.
pub(super) fn credential(argument: &str) -> Result<UserScramCredentialRecord, ScramError> {
    let (mechanism, rest) =
        argument.trim().split_once('=').ok_or_else(|| ScramError::NoEqualsSign(argument.to_owned()))?;
    let Some(Mechanism::Scram(hash)) = Mechanism::from_name(mechanism) else {
        return Err(ScramError::UnsupportedMechanism(mechanism.to_owned()));
    };
    let rest = rest.strip_prefix('[').ok_or(ScramError::NoOpeningBracket)?;
    let rest = rest.strip_suffix(']').ok_or(ScramError::NoClosingBracket)?;
    let parts = rest.split(',').map(|part| {
        let (name, value) =
            part.split_once('=').ok_or_else(|| ScramError::InvalidComponent(part.to_owned()))?;
        let bare = value.strip_prefix('"').and_then(|value| value.strip_suffix('"'));
        Ok((name, bare.unwrap_or(value)))
    });
    from_parts(mechanism, hash, parts.collect::<Result<_, ScramError>>()?)
}

fn from_parts(
    mechanism: &str,
    hash: Hash,
    mut parts: BTreeMap<&str, &str>,
) -> Result<UserScramCredentialRecord, ScramError> {
    let name = parts.remove("name").ok_or(ScramError::NoName)?;
    if name.len() > STRING_BYTES_MAX {
        return Err(ScramError::LongName);
    }
    let decode = |field: &'static str, text: &str| {
        STANDARD.decode(text).map_err(|_| ScramError::InvalidBase64 { field, text: text.to_owned() })
    };
    let salt = parts.remove("salt").map(|text| decode("salt", text)).transpose()?;
    let iterations = match parts.remove("iterations") {
        Some(text) => text.parse().map_err(|_| ScramError::InvalidIterations(text.to_owned()))?,
        None => ITERATIONS_MIN,
    };
    let (password, salted) = (parts.remove("password"), parts.remove("saltedpassword"));
    if !parts.is_empty() {
        return Err(ScramError::UnknownKeys(parts.into_keys().map(str::to_owned).collect()));
    }
    if iterations < ITERATIONS_MIN {
        return Err(ScramError::TooFewIterations { mechanism: mechanism.to_owned() });
    }
    if iterations > ITERATIONS_MAX {
        return Err(ScramError::TooManyIterations { mechanism: mechanism.to_owned() });
    }
    let (salt, salted) = match (password, salted, salt) {
        (Some(password), _, salt) => {
            let salt = salt.unwrap_or_else(|| hash.new_credential("").salt);
            let salted = hash.salted_password(password, &salt, iterations);
            (salt, salted)
        }
        (None, Some(salted), Some(salt)) => (salt, decode("saltedPassword", salted)?),
        (None, Some(_), None) => {
            return Err(ScramError::NoSalt);
        }
        (None, None, _) => {
            return Err(ScramError::NoPassword);
        }
    };
    let (stored_key, server_key) = hash.keys(&salted);
    Ok(UserScramCredentialRecord {
        name: name.into(),
        mechanism: hash as i8,
        salt: salt.into(),
        stored_key: stored_key.into(),
        server_key: server_key.into(),
        iterations: i32::try_from(iterations).unwrap_or(i32::MAX),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn salted_password_and_password_are_the_same_credential() {
        let salt = STANDARD.encode("salt");
        let salted = STANDARD.encode(Hash::Sha512.salted_password("secret", b"salt", 5000));
        let one = format!("SCRAM-SHA-512=[name=alice,iterations=5000,salt=\"{salt}\",password=secret]");
        let other =
            format!("SCRAM-SHA-512=[name=alice,iterations=5000,salt={salt},saltedpassword=\"{salted}\"]");
        assert_eq!(credential(&one), credential(&other));
    }
}
